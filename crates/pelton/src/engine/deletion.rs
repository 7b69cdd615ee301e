//! Deletes topics, with or without partitions.

use super::Engine;
use crate::error::{DeleteError, Failure};
use crate::link::then_report;
use crate::pending::Pending;
use crate::port::{
    CallError, NamedOp, Request, RequestError, ShardCall, ShardOp, partition, reply,
};
use crate::shards::Shards;

impl Engine {
    /// Deletes a topic with its subscriptions and entries. Blocks until the deletion is durable.
    ///
    /// Of a partitioned topic, it deletes all partitions or none, also if the process crashes
    /// meanwhile.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or it or a partition still has producers or consumers.
    pub fn delete_topic(&self, name: &str) -> Result<(), DeleteError> {
        let would_block = DeleteError::new("topic", name.to_owned(), Failure::WouldBlock);
        self.wait_policy()
            .call(would_block, || self.begin_delete_topic(name))
    }

    /// The non-blocking form of [`Engine::delete_topic`].
    pub fn begin_delete_topic(&self, name: &str) -> Pending<Result<(), DeleteError>> {
        let (shards, wait) = (self.context.shards.clone(), self.wait_policy());
        let (link, topic) = (self.context.link.clone(), name.to_owned());
        let to_error = {
            let name = name.to_owned();
            |failure| DeleteError::new("topic", name, failure)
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
        // Other requests wait for a prepared deletion, so it cannot depend on the caller's polls.
        let (done, result) = reply();
        let delete = async move { done.send(delete_all(&shards, names).await) };
        drop(Pending::of_future(wait, delete).complete_on_drop());
        let shards = self.context.shards.clone();
        let deleted = Pending::of_future(wait, async move {
            let result = result.await.unwrap_or(Err(CallError::NoReply));
            result.map_err(|it| to_error(shards.failure(it)))
        });
        then_report(wait, deleted, move || link.deleted(&topic))
    }
}

/// Deletes topics of any shards atomically, by a two-phase commit.
async fn delete_all(shards: &Shards, names: Vec<String>) -> Result<(), CallError> {
    let mut prepared = Vec::new();
    let result = prepare_and_commit(shards, names, &mut prepared).await;
    let is_committed = result.is_ok();
    let finish = |name: String| {
        let shard = shards.owner_of(&name);
        shard.call(Request::Named(name, NamedOp::FinishDelete { is_committed }))
    };
    for finished in Vec::from_iter(prepared.into_iter().map(finish)) {
        // Only a shard that has stopped fails, and the records decide what it has after a restart.
        let _ = finished.await;
    }
    result
}

/// Adds the topics that are prepared to `prepared`, even if it fails.
async fn prepare_and_commit(
    shards: &Shards,
    names: Vec<String>,
    prepared: &mut Vec<String>,
) -> Result<(), CallError> {
    let (mut stored, mut not_found) = (Vec::new(), Ok(()));
    // One at a time and in order, so that two deletions cannot wait for each other.
    for name in names {
        let shard = shards.owner_of(&name);
        match shard.call(ShardCall::prepare_delete(name)).await {
            Ok(found) => {
                let record = (found.name.clone(), found.amendments);
                stored.extend(found.durability.is_stored().then_some(record));
                prepared.push(found.name);
            }
            Err(error @ CallError::Refused(RequestError::NotFound { .. })) => {
                not_found = Err(error)
            }
            Err(error) => return Err(error),
        }
    }
    let Some(first) = prepared.first() else {
        return not_found;
    };
    if !stored.is_empty() {
        // This shard does not stop before its partition is finished.
        let commit = Request::Shard(ShardOp::DeleteRecords(stored));
        shards.owner_of(first).call(commit).await?;
    }
    Ok(())
}
