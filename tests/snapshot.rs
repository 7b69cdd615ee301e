//! Reads all statistics of an engine's shards. Test binaries include this file with `#[path]`.
//!
//! Unlike `Engine::metrics`, it first dispatches what waits for consumers on the fast path, so that
//! the counts are exact. It also tells which shard has which topic.
#![allow(dead_code, reason = "each binary uses a part")]

use pelton::Engine;
use pelton::stats::{ShardMetrics, SubscriptionStats, TopicStats};
use pelton_shard::port::{NoReply, ShardHandle, ShardStats, block_on};

#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) shards: Vec<ShardStats>,
}

pub(crate) trait Stats {
    /// Sends the request to each shard at once.
    fn begin_stats(&self) -> Answer;

    fn stats(&self) -> Result<Snapshot, NoReply> {
        block_on(self.begin_stats())
    }
}

type Answer = std::pin::Pin<Box<dyn Future<Output = Result<Snapshot, NoReply>> + Send>>;

impl Stats for Engine {
    fn begin_stats(&self) -> Answer {
        let target = self.control_target();
        let answers = Vec::from_iter(target.shards().iter().map(ShardHandle::stats));
        Box::pin(async move {
            let mut shards = Vec::new();
            for answer in answers {
                shards.push(answer.await?);
            }
            Ok(Snapshot { shards })
        })
    }
}

impl Snapshot {
    pub(crate) fn topic(&self, name: &str) -> Option<&TopicStats> {
        let topics = || self.shards.iter().flat_map(|shard| &shard.broker.topics);
        let short = pelton_shard::names::short;
        let exact = topics().find(|topic| topic.name == name);
        exact.or_else(|| topics().find(|topic| short(&topic.name) == short(name)))
    }

    pub(crate) fn subscription(&self, topic: &str, name: &str) -> Option<&SubscriptionStats> {
        let mut all = self.topic(topic)?.subscriptions.iter();
        all.find(|it| it.name == name)
    }

    pub(crate) fn merged(&self) -> ShardMetrics {
        let mut all = ShardMetrics::new();
        self.shards.iter().for_each(|it| all.merge(&it.metrics));
        all
    }
}
