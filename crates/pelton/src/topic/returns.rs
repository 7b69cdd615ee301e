//! Returning dead letters to their source.

use std::convert::identity;

use crate::context::TopicContext;
use pelton_shard::returns::{Caller, return_letters};

use super::Topic;
use crate::Position;
use crate::error::{Action, Error, ErrorKind, Failure};
use crate::pending::Pending;
use crate::port::ShardCall;
use crate::shards::Shards;

/// The entries that [`Topic::return_dead_letters`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Letters<'a> {
    /// All that are in the backlog when the call starts.
    All,
    /// Those at these positions of the dead-letter topic, which needs [one partition](Topic#partitions).
    At(&'a [Position]),
}

impl Topic {
    /// Moves [dead letters](crate::policy#dead-letters) from this dead-letter topic back to their source, and
    /// returns the number of entries. Blocks until that is durable.
    ///
    /// The letters are the backlog of `subscription`, which is `"dlq"` unless the policy names
    /// [another](crate::DeadLetter::initial_subscription). Each becomes a new entry of its source, without
    /// attempts, a delay or a deadline. Only the subscription that gave it up receives it: it counts as
    /// acked for the others, which see it only in a replay.
    ///
    /// A letter is acked here once its copy is stored, and synced if the source is durable. So a crash
    /// or a power cut loses none, but it can leave one in both topics. Concurrent calls can
    /// return a letter twice.
    ///
    /// A returned entry also counts as acked for the compacted view, and counts among the newest
    /// messages of a lossy subscription. [`Letters::All`] leaves damaged letters where they are. A
    /// letter cannot be returned if its subscription is gone, non-durable or lossy, or if its
    /// source is compacted and its subscription has no consumer or reads the compacted view.
    ///
    /// # Errors
    /// Fails, after returning the others, if a position is not in the
    /// backlog or a source is gone, terminated or full. It also fails for an entry that is not a
    /// dead letter, and for a Pulsar message with chunks or a schema.
    ///
    /// # Examples
    /// ```no_run
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// let dead = engine.topic("jobs-workers-DLQ").open()?;
    /// let count = dead.return_dead_letters("dlq", pelton::policy::Letters::All)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn return_dead_letters(
        &self,
        subscription: &str,
        letters: Letters<'_>,
    ) -> Result<u64, Error> {
        self.call(Action::ReturnLetters, || {
            self.begin_return_dead_letters(subscription, letters)
        })
    }

    /// The non-blocking form of [`Topic::return_dead_letters`]. It advances while it is polled, and
    /// completes by itself if it is dropped.
    pub fn begin_return_dead_letters(
        &self,
        subscription: &str,
        letters: Letters<'_>,
    ) -> Pending<Result<u64, Error>> {
        let only = match letters {
            Letters::All => None,
            Letters::At(positions) => match self.all.only("a list of positions") {
                Ok(_) => Some(positions.to_vec()),
                Err(error) => return Pending::ready(Err(error)),
            },
        };
        let (all, subscription) = (self.all.clone(), subscription.to_owned());
        let work = async move {
            let mut returned = return_from(all.first(), &subscription, only.as_deref()).await?;
            let mut index = 1;
            while only.is_none()
                && let Some(partition) = all.get(index).await
            {
                returned += match return_from(&partition, &subscription, None).await {
                    // Letters go to the first partition, so the others may never have got the subscription.
                    Err(error) if error.kind() == ErrorKind::NotFound => 0,
                    result => result?,
                };
                index += 1;
            }
            Ok(returned)
        };
        Pending::of_future(self.all.wait_policy(), work).complete_on_drop()
    }
}

async fn return_from(
    partition: &TopicContext,
    subscription: &str,
    only: Option<&[Position]>,
) -> Result<u64, Error> {
    let only = only.map(|it| it.iter().copied().collect());
    let topic = partition.name.clone();
    let outcome = return_letters(partition.shards(), &topic, subscription, only).await;
    let outcome = outcome.map_err(|it| Action::ReturnLetters(topic.clone()).failed(it))?;
    let (returned, failed) = (outcome.returned, outcome.failed);
    match outcome.failure {
        None => Ok(returned),
        Some((position, why)) => {
            let (action, all) = (Action::ReturnLetters(topic), failed + returned);
            let text = format!("{action} failed for {failed} of {all}, such as {position}: {why}");
            Err(Error::new(ErrorKind::Refused, text))
        }
    }
}

impl Caller for Shards {
    type Error = Failure;

    fn call<T: Send + 'static>(
        &self,
        topic: &str,
        call: ShardCall<T>,
    ) -> impl Future<Output = Result<T, Failure>> {
        self.request(self.owner_of(topic), call, identity)
    }

    fn describe(error: Failure) -> String {
        error.describe()
    }
}
