//! The logical shard of each partition.
//!
//! Partition `i` of a *spread* topic is `i` shards after the topic's home. Any other topic is at its
//! home. A shard knows only of the spread topics of which it holds a partition.

use std::io;
use std::ops::Range;

use arc_swap::ArcSwap;
use pelton_shard::broker::flow::DispatchRate;
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use super::store::{Snapshot, Store};
use crate::error::Refusal;
use crate::member::Member;
use crate::topic::TopicPath;

/// It is inside the table of partition counts, where earlier releases cannot decode it. So a node that
/// has missed the upgrade refuses the shard, instead of creating the partitions of others in it.
const TABLE: &str = "partitions/spread";

/// A shard's record of a spread topic. It outlives the topic, so that late steps are still refused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Spread {
    /// The number of the last step, which never decreases.
    pub(super) step: u64,
    /// Tells the topic from earlier ones of its name.
    pub(crate) incarnation: u64,
    /// Includes the partitions that are being created. It is 0 if the topic is not spread.
    pub(crate) partitions: u32,
    pub(super) fence: Option<Fence>,
}

/// The subject of a deletion, to which no client may attach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Fence {
    Topic,
    Subscription(String),
}

/// The records of a shard. Only the catalog thread changes them.
#[derive(Debug)]
pub(crate) struct Placement {
    member: Option<Member>,
    topics: ArcSwap<RedBlackTreeMapSync<String, Spread>>,
}

impl Placement {
    pub(super) fn load(snapshot: &Snapshot, member: Option<Member>) -> io::Result<Placement> {
        let topics = ArcSwap::from_pointee(snapshot.table(TABLE)?.into_iter().collect());
        Ok(Placement { member, topics })
    }

    pub(super) fn member(&self) -> Option<&Member> {
        self.member.as_ref()
    }

    pub(crate) fn get(&self, topic: &str) -> Spread {
        self.topics.load().get(topic).cloned().unwrap_or_default()
    }

    pub(super) fn topics(&self) -> Vec<String> {
        self.topics.load().keys().cloned().collect()
    }

    pub(super) fn put(&self, store: &Store, topic: &str, record: Spread) -> Result<(), Refusal> {
        if record != self.get(topic) {
            store.put(TABLE, topic, &record)?;
            let changed = self.topics.load().insert(topic.to_owned(), record);
            self.topics.store(changed.into());
        }
        Ok(())
    }

    pub(crate) fn is_spread(&self, topic: &str) -> bool {
        self.get(topic).partitions > 0
    }

    pub(crate) fn is_home(&self, topic: &str) -> bool {
        self.member().is_none_or(|it| it.is_home(topic))
    }

    /// Returns the logical shard of a topic. Only its home and its [`Member::spread_shard`] know it.
    pub(crate) fn shard_of(&self, topic: &TopicPath) -> Option<u32> {
        let member = self.member()?;
        let is_spread = |index: i32| index.cast_unsigned() < self.get(&topic.parent).partitions;
        Some(match topic.partition.is_some_and(is_spread) {
            true => member.spread_shard(topic),
            false => member.home_of(&topic.name),
        })
    }

    /// Returns whether a topic belongs on this server. It need not exist.
    pub(crate) fn holds(&self, topic: &TopicPath) -> bool {
        self.shard_of(topic) == self.member().and_then(Member::own_shard)
    }

    /// Refuses a topic of another server. The client then looks it up again.
    pub(crate) fn check_held(&self, topic: &TopicPath) -> Result<(), Refusal> {
        match self.holds(topic) {
            true => Ok(()),
            false => Err(Refusal::not_ready(format!(
                "topic {} is not served here; look it up",
                topic.name
            ))),
        }
    }

    /// Returns those of the partitions with these numbers that belong on this server.
    pub(crate) fn held(&self, topic: &TopicPath, numbers: Range<u32>) -> Vec<TopicPath> {
        let mut partitions = topic.partitions(numbers);
        partitions.retain(|it| self.holds(it));
        partitions
    }

    /// Returns all partitions of a spread topic that belong on this server.
    pub(super) fn all_held(&self, topic: &TopicPath) -> Vec<TopicPath> {
        self.held(topic, 0..self.get(&topic.name).partitions)
    }

    /// Returns the other logical shards that hold partitions of a topic.
    pub(crate) fn peers(&self, topic: &str) -> Vec<u32> {
        let peers = |it: &Member| it.spread_peers(topic, self.get(topic).partitions);
        self.member().map(peers).unwrap_or_default()
    }

    /// Reduces a rate that all partitions share to the part of those on this server.
    pub(super) fn divide(&self, partition: &TopicPath, rate: &mut DispatchRate) {
        let all = self.get(&partition.parent).partitions;
        if let Some((member, index)) = self.member().zip(partition.partition)
            && rate.whole_topic
            && index.cast_unsigned() < all
        {
            let shards = member.cluster.shards();
            let held = (all - index.cast_unsigned() % shards).div_ceil(shards);
            *rate = share(*rate, held, all);
        }
    }
}

/// Rounds up, because a limit of 0 is none.
fn share(rate: DispatchRate, held: u32, all: u32) -> DispatchRate {
    let part = |total: u64| (u128::from(total) * u128::from(held)).div_ceil(all.into()) as u64;
    let limit = |total: i64| u64::try_from(total).map_or(total, |it| part(it).cast_signed());
    DispatchRate {
        messages: limit(rate.messages),
        bytes: limit(rate.bytes),
        burst_messages: rate.burst_messages.map(part),
        burst_bytes: rate.burst_bytes.map(part),
        ..rate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_of_a_rate_keeps_limits_on_and_off() {
        let part = |total| share(DispatchRate::messages_per_second(total), 2, 12).messages;
        assert_eq!([-1, 0, 1, 600].map(part), [-1, 0, 1, 100]);
        assert_eq!(part(i64::MAX), i64::MAX / 6 + 1);
    }

    /// Clusters store these records, so their encoding cannot change.
    #[test]
    fn stored_records_decode_whole() {
        for fence in ["null", r#""topic""#, r#"{"subscription":"s"}"#] {
            let stored = format!(r#"{{"step":7,"incarnation":3,"partitions":12,"fence":{fence}}}"#);
            let record: Spread = serde_json::from_str(&stored).unwrap();
            assert_eq!(serde_json::to_string(&record).unwrap(), stored);
        }
    }
}
