//! Querying and moving a subscription's cursor.

use crate::InitialPosition::{Earliest, Latest, Since};
use crate::context::TopicContext;
use crate::error::{Action, Error, ErrorKind, Failure};
use crate::pending::Pending;
use crate::port::{Request, ShardCall, SubscriptionOp, partition};
use crate::{Cancellation, Position, SeekTo};

/// The end of a topic and a subscription's progress, returned by
/// [`Topic::last_position`](crate::Topic::last_position).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LastPosition {
    /// The last durable entry, even if it has since been deleted; `None` if none is known.
    pub last: Option<Position>,
    /// The entry up to which the subscription has acknowledged everything; `None` if none is known.
    pub mark_delete: Option<Position>,
}

/// The entry to report as [`LastPosition::last`].
#[derive(Clone, Copy)]
pub(crate) enum End {
    /// The last entry ever stored.
    Stored,
    /// The last entry that can still be delivered.
    Deliverable,
}

/// Sends requests about one subscription's position.
pub(crate) struct Cursor<'a> {
    topic: &'a TopicContext,
    subscription: &'a str,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(topic: &'a TopicContext, subscription: &'a str) -> Cursor<'a> {
        Cursor {
            topic,
            subscription,
        }
    }

    pub(crate) fn seek(&self, to: SeekTo) -> Pending<Result<(), Error>> {
        let request = Request::Subscription(
            self.topic.id,
            self.subscription.to_owned(),
            SubscriptionOp::SeekExactly(to),
        );
        self.topic.command(request, self.to_error())
    }

    /// Refuses a target that cannot be applied to each of several partitions.
    pub(crate) fn check_for_partitions(&self, to: &SeekTo) -> Result<(), Error> {
        match to {
            SeekTo::Start(Earliest | Latest | Since(_)) => Ok(()),
            _ => Err(self.not_possible(
                "is partitioned, and a position belongs to one partition; use Topic::seek on that",
            )),
        }
    }

    /// Returns an error that names the whole topic of this partition.
    pub(crate) fn not_possible(&self, why: &'static str) -> Error {
        let name = self.topic.name.as_str();
        let topic = partition::parse(name).map_or(name, |it| it.0).to_owned();
        Action::Cursor(topic, self.subscription.to_owned())
            .error(ErrorKind::Unsupported, format_args!("it {why}"))
    }

    pub(crate) fn cancel(&self, position: Position) -> Pending<Result<Cancellation, Error>> {
        let call = ShardCall::cancel_entry(self.topic.id, self.subscription.to_owned(), position);
        let to_error = self.to_error();
        self.topic.request(call, |result| result.map_err(to_error))
    }

    pub(crate) fn last_position(&self, end: End) -> Pending<Result<LastPosition, Error>> {
        let call = ShardCall::last_position(self.topic.id, self.subscription.to_owned());
        let to_error = self.to_error();
        self.topic.request(call, move |result| {
            let found = result.map_err(to_error)?;
            let last = match end {
                End::Stored => found.last,
                End::Deliverable => found.last_deliverable.map(|(position, _)| position),
            };
            let mark_delete = found.mark_delete;
            Ok(LastPosition { last, mark_delete })
        })
    }

    pub(crate) fn wait<T>(
        &self,
        begin: impl FnOnce(&Self) -> Pending<Result<T, Error>>,
    ) -> Result<T, Error> {
        self.topic.wait_policy().call(self.action(), || begin(self))
    }

    fn to_error(&self) -> impl FnOnce(Failure) -> Error + use<> {
        let action = self.action();
        move |failure| action.failed(failure)
    }

    fn action(&self) -> Action {
        Action::Cursor(self.topic.name.clone(), self.subscription.to_owned())
    }
}
