//! Deletes topics, with or without partitions.

use super::Engine;
use crate::error::{Action, Error, Failure};
use crate::link::then_report;
use crate::pending::Pending;
use crate::port::{CallError, NamedOp, Request, delete_topics, partition, reply};

impl Engine {
    /// Deletes a topic with its subscriptions and entries. Blocks until the deletion is durable.
    ///
    /// Of a partitioned topic, it deletes all partitions or none, also if the process crashes
    /// meanwhile.
    ///
    /// A deleted topic takes 16 bytes outside the memory limit until the next start, and its name
    /// if it has moved.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or it or a partition still has producers or consumers.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// engine.topic("orders").open()?;
    /// engine.delete_topic("orders")?;
    /// assert!(engine.topics()?.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn delete_topic(&self, name: &str) -> Result<(), Error> {
        let action = Action::Delete("topic", name.to_owned());
        self.wait_policy()
            .call(action, || self.begin_delete_topic(name))
    }

    /// The non-blocking form of [`Engine::delete_topic`].
    pub fn begin_delete_topic(&self, name: &str) -> Pending<Result<(), Error>> {
        let (shards, wait) = (self.context.shards.clone(), self.wait_policy());
        let (link, topic) = (self.context.link.clone(), name.to_owned());
        let to_error = {
            let name = name.to_owned();
            |failure| Action::Delete("topic", name).failed(failure)
        };
        if wait.is_forked() {
            // Looking for partitions takes a lock, which a shard may have held during the fork.
            return Pending::ready(Err(to_error(Failure::Forked)));
        }
        let indices = self.context.router.partitions_of(name);
        if indices.is_empty() || shards.ownership().is_standby() {
            let request = Request::Named(name.to_owned(), NamedOp::Delete);
            let deleted = shards.command(self.owner(name), request, to_error);
            return then_report(wait, deleted, move || link.deleted(&topic));
        }
        let names = Vec::from_iter(indices.iter().map(|&it| partition::name(name, it)));
        // Deleting partitions takes several steps, and other requests to them wait in between. The
        // deletion must not stall if the caller stops polling, so it runs as a dropped `Pending`,
        // which the shards' replies drive. The caller only waits for its result.
        let (done, result) = reply();
        let delete = async move {
            let deleted = delete_topics(names, |it| shards.owner_of(it), |_| true).await;
            done.send(deleted.map(drop));
        };
        drop(Pending::of_future(wait, delete).complete_on_drop());
        let shards = self.context.shards.clone();
        let deleted = Pending::of_future(wait, async move {
            let result = result.await.unwrap_or(Err(CallError::NoReply));
            result.map_err(|it| to_error(shards.failure(it)))
        });
        then_report(wait, deleted, move || link.deleted(&topic))
    }
}
