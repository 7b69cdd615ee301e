//! A server's place in a cluster, and its calls to the owners of other logical shards.
//!
//! A node runs one server for each logical shard that it owns, and a front server without topics,
//! which has the node's well-known ports.

use std::panic::RefUnwindSafe;
use std::sync::Arc;

use pelton_shard::broker::Letters;
use pelton_shard::cluster::{Cluster, ShardStatus, logical_shard};
use pelton_shard::{Done, LetterRoute, Volume, partition, reply};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use crate::call::{Call, Listing, decode, encode};
use crate::error::Refusal;
use crate::topic::TopicPath;

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) cluster: Arc<dyn Cluster>,
    /// The logical shard that this server runs, or `None` for the front.
    pub(crate) shard: Option<(u32, Arc<dyn Volume>)>,
}

impl Member {
    /// Returns the home of a topic.
    pub(crate) fn home_of(&self, topic: &str) -> u32 {
        logical_shard(topic, self.cluster.shards())
    }

    /// Returns the logical shard that a partition has if its topic is spread, or else the topic's home.
    pub(crate) fn spread_shard(&self, topic: &TopicPath) -> u32 {
        let (index, shards) = (topic.partition.unwrap_or(0), self.cluster.shards());
        (self.home_of(&topic.name) + index.cast_unsigned() % shards) % shards
    }

    /// Returns the other logical shards over which this many partitions of a topic spread.
    pub(crate) fn spread_peers(&self, topic: &str, partitions: u32) -> Vec<u32> {
        let (home, shards) = (self.home_of(topic), self.cluster.shards());
        let all = (0..partitions.min(shards)).map(|index| (home + index) % shards);
        all.filter(|it| Some(*it) != self.own_shard()).collect()
    }

    /// Returns the logical shard of a topic. A partition has two candidates and either of them knows, so
    /// it stays reachable while the other is down.
    pub(crate) async fn find_shard(&self, topic: &TopicPath) -> Result<u32, Refusal> {
        let (home, spread) = (self.home_of(&topic.name), self.spread_shard(topic));
        if home == spread || !self.cluster.spreads_partitions() {
            return Ok(home);
        }
        let (to, mut answers) = mpsc::unbounded_channel();
        for (shard, to) in [(home, to.clone()), (spread, to)] {
            let call = encode(&Call::FindShard {
                topic: topic.name.clone(),
            });
            self.cluster
                .call(shard, call, Box::new(move |it| drop(to.send(it))));
        }
        let mut found = Err(Refusal::stopping());
        while found.is_err()
            && let Some(answer) = answers.recv().await
        {
            found = decode(answer);
        }
        found
    }

    pub(crate) fn own_shard(&self) -> Option<u32> {
        self.shard.as_ref().map(|(own, _)| *own)
    }

    pub(crate) fn is_front(&self) -> bool {
        self.shard.is_none()
    }

    /// Returns whether this server is the home of a topic.
    pub(crate) fn is_home(&self, topic: &str) -> bool {
        self.own_shard() == Some(self.home_of(topic))
    }

    /// Returns the state of a topic's logical shard, or fails while no node serves it.
    pub(crate) fn locate(&self, shard: u32, topic: &str) -> Result<ShardStatus, Refusal> {
        let status = self.cluster.shard_status(shard);
        let ShardStatus {
            shard,
            owner,
            error,
            ..
        } = &status;
        let state = match (status.is_serving, error, owner) {
            (true, ..) => return Ok(status),
            _ if self.cluster.is_full() => "is paused, because JetStream is full".to_owned(),
            _ if !self.cluster.has_ownership_lease() => {
                "is paused, because this node cannot reach JetStream".to_owned()
            }
            _ if status.lacks_room => "is not served, because no node has room for it".to_owned(),
            // The reason can name paths and hosts.
            (_, Some(_), _) => "has failed; see `pelton cluster status`".to_owned(),
            (_, _, Some(owner)) => {
                format!("is assigned to node {owner:?}, which does not serve it now")
            }
            _ => "has no owner now".to_owned(),
        };
        Err(Refusal::not_ready(format!(
            "logical shard {shard} of topic {topic} {state}"
        )))
    }

    /// Sends a call at once, and returns its result.
    pub(crate) fn call<T: DeserializeOwned>(
        &self,
        shard: u32,
        call: &Call,
    ) -> impl Future<Output = Result<T, Refusal>> + use<T> {
        let (to, from) = reply();
        self.cluster
            .call(shard, encode(call), Box::new(|answer| to.send(answer)));
        async move { decode(from.await?) }
    }

    /// Fails if any logical shard does.
    pub(crate) async fn call_all<T: DeserializeOwned>(
        &self,
        call: &Call,
    ) -> Result<Vec<T>, Refusal> {
        self.call_each(0..self.cluster.shards(), call).await
    }

    /// Sends a call to all of `shards` at once. Waits for every answer, also after a failure.
    pub(crate) async fn call_each<T: DeserializeOwned>(
        &self,
        shards: impl IntoIterator<Item = u32>,
        call: &Call,
    ) -> Result<Vec<T>, Refusal> {
        self.answers(shards, call).await.into_iter().collect()
    }

    /// Like [`Self::call_each`], with the result of each shard.
    pub(crate) async fn answers<T: DeserializeOwned>(
        &self,
        shards: impl IntoIterator<Item = u32>,
        call: &Call,
    ) -> Vec<Result<T, Refusal>> {
        let sent = Vec::from_iter(shards.into_iter().map(|shard| self.call(shard, call)));
        let mut answers = Vec::new();
        for answer in sent {
            answers.push(answer.await);
        }
        answers
    }

    /// Lists the topics of the whole cluster.
    pub(crate) async fn list(&self) -> Result<Listing, Refusal> {
        let mut all = Listing::default();
        for listing in self.call_all::<Listing>(&Call::Topics).await? {
            all.topics.extend(listing.topics);
            all.partitioned.extend(listing.partitioned);
            all.partitions.extend(listing.partitions);
            all.deletions.extend(listing.deletions);
        }
        Ok(all)
    }
}

/// It has no state of its own that a panic could leave half changed.
impl RefUnwindSafe for Member {}

impl LetterRoute for Member {
    fn is_local(&self, topic: &str) -> bool {
        // Only the catalog knows where a partition is, so its letters take the way of a call.
        self.is_home(topic) && partition::parse(topic).is_none()
    }

    fn send(&self, letters: Box<Letters>, done: Done<Result<usize, String>>) {
        let (shard, call) = (
            self.home_of(&letters.topic),
            Call::Letter((*letters).into()),
        );
        let done = |answer| {
            let stored = decode::<Option<usize>>(answer).map_err(|it| it.text);
            done(stored.map(|it| it.unwrap_or(1)));
        };
        self.cluster.call(shard, encode(&call), Box::new(done));
    }
}
