//! Querying and moving a subscription's cursor.

use crate::error::{Action, Error};
use crate::partitions::Partitions;
use crate::pending::Pending;
use crate::port::{Request, SeekKind, ShardCall, SubscriptionOp};
use crate::{Cancellation, InitialPosition, Position, SeekTo};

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
    topic: Partitions,
    subscription: &'a str,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(topic: Partitions, subscription: &'a str) -> Cursor<'a> {
        Cursor {
            topic,
            subscription,
        }
    }

    pub(crate) fn seek(&self, to: SeekTo) -> Pending<Result<(), Error>> {
        self.move_by(to, SeekKind::Exact)
    }

    pub(crate) fn rewind(&self, to: InitialPosition) -> Pending<Result<(), Error>> {
        self.move_by(to.into(), SeekKind::Rewind)
    }

    fn move_by(&self, to: SeekTo, kind: SeekKind) -> Pending<Result<(), Error>> {
        let suits_all = matches!(&to, SeekTo::Start(it) if !is_of_one_partition(it));
        if !suits_all && let Err(error) = self.topic.only("a seek to a position") {
            return Pending::ready(Err(error));
        }
        let name = self.subscription.to_owned();
        self.topic.begin_each(move |it| {
            let action = Action::Cursor(it.name.clone(), name.clone());
            let op = SubscriptionOp::Seek(to.clone(), kind);
            let request = Request::Subscription(it.id, name.clone(), op);
            it.command(request, move |failure| action.failed(failure))
        })
    }

    pub(crate) fn cancel(&self, position: Position) -> Pending<Result<Cancellation, Error>> {
        let (name, action) = (self.subscription.to_owned(), self.action());
        self.topic.begin_on_only("cancel", |topic| {
            let call = ShardCall::cancel_entry(topic.id, name, position);
            topic.request(call, move |result| result.map_err(|it| action.failed(it)))
        })
    }

    pub(crate) fn last_position(&self, end: End) -> Pending<Result<LastPosition, Error>> {
        let (name, action) = (self.subscription.to_owned(), self.action());
        self.topic.begin_on_only("last_position", |topic| {
            topic.request(ShardCall::last_position(topic.id, name), move |result| {
                let found = result.map_err(|it| action.failed(it))?;
                let last = match end {
                    End::Stored => found.last,
                    End::Deliverable => found.last_deliverable.map(|(position, _)| position),
                };
                let mark_delete = found.mark_delete;
                Ok(LastPosition { last, mark_delete })
            })
        })
    }

    pub(crate) fn wait<T>(
        &self,
        begin: impl FnOnce(&Self) -> Pending<Result<T, Error>>,
    ) -> Result<T, Error> {
        self.topic.wait_policy().call(self.action(), || begin(self))
    }

    fn action(&self) -> Action {
        Action::Cursor(self.topic.name().to_owned(), self.subscription.to_owned())
    }
}

/// Returns whether a start names a position, which means another entry on each partition.
pub(crate) fn is_of_one_partition(start: &InitialPosition) -> bool {
    matches!(start, InitialPosition::At(_))
}
