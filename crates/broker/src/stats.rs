//! Counts of topics and subscriptions. Reading them changes nothing.

use pelton_flow::DispatchRate;
use pelton_metrics::Throttled;
use pelton_storage::Position;

use crate::broker::SubIndex;
use crate::subscription::{Consumer, Subscription};
use crate::terminate::End;
use crate::topic::Topic;
use crate::{Broker, ConsumerId, Reply, RequestError, SubscriptionKind};

/// Statistics of a shard's topics.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize)]
pub struct BrokerStats {
    /// What limits all subscriptions of the engine together.
    pub dispatch_rate: DispatchRate,
    /// One per topic, in name order.
    pub topics: Vec<TopicStats>,
}

/// Statistics of a topic.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize)]
pub struct TopicStats {
    /// Its name.
    pub name: String,
    /// Producers attached.
    pub producers: usize,
    /// Messages appended since the engine was opened, those found then included.
    pub messages: u64,
    /// Bytes of the bodies published since the engine was opened.
    pub published_bytes: u64,
    /// Entries that exist, acked ones that are kept as well.
    pub entries: u64,
    /// Bytes of their properties and bodies.
    pub bytes: u64,
    /// It takes nothing more.
    pub terminated: bool,
    /// One per subscription.
    pub subscriptions: Vec<SubscriptionStats>,
}

/// Statistics of a subscription.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize)]
pub struct SubscriptionStats {
    /// Its name.
    pub name: String,
    /// How its consumers share its entries; as the last ones did while there are none.
    #[serde(rename = "type")]
    pub kind: SubscriptionKind,
    /// The consumer that gets everything, of an Exclusive or Failover one.
    pub active_consumer: Option<String>,
    /// At its cap of unacked messages.
    pub blocked: bool,
    /// An operator has paused it.
    pub paused: bool,
    /// Runs of acked entries behind the first one that is not.
    pub ack_ranges: u64,
    /// Everything up to this entry is acked.
    #[serde(serialize_with = "ledger_and_entry")]
    pub mark_delete: Option<Position>,
    /// Entries not yet acked.
    pub backlog_entries: u64,
    /// Messages not yet acked.
    pub backlog_messages: u64,
    /// Bytes of the topic's entries from the first one on that is not acked: what `backlogQuota` limits.
    pub backlog_bytes: u64,
    /// Messages handed over and not yet acked.
    pub unacked_messages: u64,
    /// Entries owed again.
    pub replay_entries: u64,
    /// Key hashes that have another owner while a former one still holds entries of them (KeyShared).
    pub draining_keys: u64,
    /// Entries that wait for the time they are to be delivered at, or to be delivered again.
    pub delayed_entries: u64,
    /// Messages handed over since the engine was opened.
    pub delivered_messages: u64,
    /// Bytes of their entries.
    pub delivered_bytes: u64,
    /// Messages acked since the engine was opened.
    pub acked_messages: u64,
    /// Kept when its last consumer leaves.
    pub durable: bool,
    /// A seek is not yet durable: nothing is handed over.
    pub seeking: bool,
    /// Messages that were removed before a subscription that is not durable had read them.
    pub jumped_messages: u64,
    /// Messages of a non-persistent topic that no consumer could take.
    pub dropped_messages: u64,
    /// Entries that could not be read and were passed over, and are not acked (rule D6). They stay
    /// in its backlog.
    pub damaged_entries: u64,
    /// The first of them.
    #[serde(serialize_with = "ledger_and_entry")]
    pub first_damaged: Option<Position>,
    /// Messages of damaged entries that the engine acked (`autoSkipNonRecoverableData`).
    pub damaged_skipped_messages: u64,
    /// Messages that outlived the topic's time to live, handed over or not.
    pub expired_messages: u64,
    /// Messages whose deadline passed before they were handed over, and that were dropped.
    pub deadline_dropped_messages: u64,
    /// Messages of which a copy is in the dead-letter topic.
    pub dead_lettered_messages: u64,
    /// Entries whose copy is on its way there.
    pub dead_lettering_entries: u64,
    /// Messages that were rejected and, for want of a dead-letter topic, dropped.
    pub rejected_messages: u64,
    /// Messages that were acked because the backlog was too large (`consumer_backlog_eviction`).
    pub evicted_messages: u64,
    /// Its own rate limit; none: that of the topic's policy holds.
    pub dispatch_rate: Option<DispatchRate>,
    /// What rate limits did to it, since it was made or the engine was opened.
    #[serde(flatten, serialize_with = "crate::throttled::by_name")]
    pub throttled: Throttled,
    /// One per consumer.
    pub consumers: Vec<ConsumerStats>,
}

/// Statistics of a consumer.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize)]
pub struct ConsumerStats {
    /// Its name.
    pub name: String,
    /// At its cap of unacked messages.
    pub blocked: bool,
    /// There is room on the way to it.
    pub writable: bool,
    /// Permits in messages; below zero is debt.
    pub available_permits: i64,
    /// Messages handed over to it.
    pub delivered_messages: u64,
    /// Messages it holds.
    pub unacked_messages: u64,
    /// Moving average, 0 before the first delivery.
    pub avg_messages_per_entry: f64,
}

/// A position as the array `[ledger, entry]`.
fn ledger_and_entry<S: serde::Serializer>(
    position: &Option<Position>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let pair = position.map(|position| [position.ledger, position.entry]);
    serde::Serialize::serialize(&pair, serializer)
}

impl Broker {
    pub(crate) fn stats(&self) -> BrokerStats {
        let topics = self
            .names
            .values()
            .map(|&index| self.topic_stats(self.topic_at(index)));
        BrokerStats {
            dispatch_rate: self.engine.rate,
            topics: topics.collect(),
        }
    }

    pub(crate) fn stats_of(&self, id: ConsumerId) -> Result<Reply, RequestError> {
        let missing = || RequestError::NotFound {
            what: "consumer",
            name: format!("{id:?}"),
        };
        let sub = self.sub(self.attachment(id).ok_or_else(missing)?.sub);
        Ok(Reply::ConsumerStats {
            stats: Box::new(self.consumer_stats(id.slot)),
            backlog_messages: sub.backlog_messages(self.topic_at(sub.topic).messages),
        })
    }

    fn topic_stats(&self, topic: &Topic) -> TopicStats {
        TopicStats {
            name: topic.name.to_string(),
            producers: topic.access.attached(),
            messages: topic.messages,
            published_bytes: topic.load.bytes_in,
            entries: self.log.end(topic.slot) - self.log.first(topic.slot),
            bytes: self.log.bytes_from(topic.slot, 0),
            terminated: topic.end != End::Open,
            subscriptions: topic
                .subs
                .iter()
                .map(|&sub| self.sub_stats(sub, topic))
                .collect(),
        }
    }

    fn sub_stats(&self, index: SubIndex, topic: &Topic) -> SubscriptionStats {
        let sub = self.sub(index);
        let floor = sub.window.floor();
        let holes = sub.window.acked_entries();
        SubscriptionStats {
            name: sub.name.to_string(),
            kind: sub.kind,
            active_consumer: self.active_of(sub).map(|consumer| consumer.name.clone()),
            blocked: sub.is_at_cap() || sub.holds.engine_ns.is_some(),
            paused: sub.paused_ns.is_some(),
            ack_ranges: sub.window.acked_ranges(),
            mark_delete: self.log.position_before(topic.slot, floor),
            backlog_entries: self.log.end(topic.slot).max(floor) - floor - holes,
            backlog_messages: sub.backlog_messages(topic.messages),
            backlog_bytes: self.log.bytes_from(topic.slot, floor),
            unacked_messages: sub.unacked,
            replay_entries: sub.replay.entries() + sub.chunks.aside(),
            draining_keys: sub.selector.draining_keys(),
            delayed_entries: sub.later.len() + sub.delays.len(),
            delivered_messages: sub.delivered_messages,
            delivered_bytes: sub.handed_over.bytes_out,
            acked_messages: sub.acked_messages,
            durable: sub.durable,
            seeking: sub.seeks > 0,
            jumped_messages: sub.jumped_messages,
            dropped_messages: sub.dropped_messages,
            damaged_entries: sub.damaged.len() as u64,
            first_damaged: self.first_damaged(sub),
            damaged_skipped_messages: sub.gone.damaged,
            expired_messages: sub.gone.expired,
            deadline_dropped_messages: sub.gone.late,
            dead_lettered_messages: sub.gone.dead_lettered,
            dead_lettering_entries: self.dead_letters.count_of(index),
            rejected_messages: sub.gone.rejected,
            evicted_messages: sub.gone.evicted,
            dispatch_rate: sub.limits.as_ref().and_then(|limits| limits.own),
            throttled: self.throttled(sub),
            consumers: sub
                .consumers
                .iter()
                .map(|&port| self.consumer_stats(port))
                .collect(),
        }
    }

    fn active_of(&self, sub: &Subscription) -> Option<&Consumer> {
        let slot = sub.selector.active()?;
        self.consumers[slot as usize].as_ref()
    }

    fn consumer_stats(&self, port: u32) -> ConsumerStats {
        self.consumers[port as usize]
            .as_ref()
            .map_or_else(ConsumerStats::default, |consumer| ConsumerStats {
                name: consumer.name.clone(),
                blocked: consumer.blocked,
                writable: consumer.unwritable_ns.is_none(),
                available_permits: consumer.account.available(),
                delivered_messages: consumer.account.delivered(),
                unacked_messages: consumer.unacked,
                avg_messages_per_entry: consumer.average.get().unwrap_or(0.0),
            })
    }
}
