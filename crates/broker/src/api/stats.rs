//! Counts of topics and subscriptions. Reading them changes nothing.

use pelton_flow::DispatchRate;
use pelton_metrics::Throttled;
use pelton_storage::Position;

use crate::broker::SubIndex;
use crate::keys::{Draining, KeyRange, Owners};
use crate::selector::Selector;
use crate::subscription::{Consumer, Subscription};
use crate::terminate::End;
use crate::topic::Topic;
use crate::{Broker, ConsumerId, Reply, RequestError, SubscriptionKind, Waited};

/// Statistics of a shard's topics.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize)]
pub struct BrokerStats {
    /// What limits all subscriptions of the engine together.
    pub dispatch_rate: DispatchRate,
    /// Bytes of the read buffers in use.
    pub read_bytes: u64,
    /// How many there may be.
    pub read_bytes_max: u64,
    /// Of its rate limits, by [`pelton_flow::ScopeKind`] and [`pelton_flow::Unit`].
    pub tokens: [[Tokens; 2]; 3],
    /// One per topic, in name order.
    pub topics: Vec<TopicStats>,
}

/// The sum over some token buckets, in messages or bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Tokens {
    /// Handed over ahead of the rate, because entries go whole.
    pub debt: u64,
    /// In hand of limits that span shards.
    pub leased: u64,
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
    /// Reads from disk that are in flight.
    pub reads: u32,
    /// Entries read from disk since it came to its shard.
    pub entries_read: u64,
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
    /// An operator or the policy has paused it.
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
    /// Messages of the backlog that are to be delivered later, as far as a pass has come to them.
    pub delayed_messages: u64,
    /// What the index of their entries takes.
    pub delayed_index_bytes: u64,
    /// Messages that came back unacked, whatever the reason.
    pub returned_messages: u64,
    /// Chunked messages whose last chunk was handed over.
    pub chunked_messages: u64,
    /// Permits that attachments had left at their end; debt counts below zero (rule D14).
    pub revoked_permits: i64,
    /// Rises with each change of the active consumer, rewind, seek and move, and when the last consumer
    /// leaves (rule D59).
    pub read_epoch: u64,
    /// A pass is queued.
    pub wanted: bool,
    /// Its next entry is being read.
    pub awaits_read: bool,
    /// The first entry that was never handed over nor put aside, if it exists yet.
    #[serde(serialize_with = "ledger_and_entry")]
    pub read_position: Option<Position>,
    /// When acks last moved `mark_delete`; 0 if they have not.
    pub mark_delete_unix_ms: u64,
    /// Of all consumers that it has had.
    pub last: Timestamps,
    /// Where its time went.
    pub waited: Waited,
    /// Of a KeyShared subscription.
    pub keys: Option<KeyStats>,
    /// One per consumer.
    pub consumers: Vec<ConsumerStats>,
}

/// When something last happened, Unix milliseconds; 0 if never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Timestamps {
    /// A grant. That of a handle which nobody waited for is dated to the hand-over before it.
    pub flow_unix_ms: u64,
    /// A hand-over.
    pub sent_unix_ms: u64,
    /// An ack.
    pub acked_unix_ms: u64,
}

/// Who has which keys. Consumers are named by the slot of their [`ConsumerStats::id`].
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct KeyStats {
    /// The consumers named their ranges.
    pub sticky: bool,
    /// Entries of a key may overtake each other.
    pub out_of_order: bool,
    /// Hashes with their owner, ascending.
    pub ranges: Vec<(KeyRange, u32)>,
    /// Hashes that a former owner still holds entries of.
    pub draining: Vec<Draining>,
    /// Drains that have ended.
    pub drained_keys: u64,
}

/// Statistics of a consumer.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize)]
pub struct ConsumerStats {
    /// The id that it attached with; names need not be unique.
    pub id: ConsumerId,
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
    /// Bytes of the entries handed over to it.
    pub delivered_bytes: u64,
    /// Messages that were acked while it held them.
    pub acked_messages: u64,
    /// Messages that it gave back.
    pub returned_messages: u64,
    /// Chunked messages whose last chunk it got.
    pub chunked_messages: u64,
    /// Permits that seeks took from it; its other counts begin again with each.
    pub revoked_permits: i64,
    /// Drains of keys that it held and that have ended.
    pub drained_keys: u64,
    /// When it first asked for messages; 0 if it has not.
    pub first_flow_unix_ms: u64,
    /// When it first got some; 0 if it has not.
    pub first_sent_unix_ms: u64,
    /// When it last did.
    pub last: Timestamps,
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
        let (read_bytes, read_bytes_max) = self.log.read_memory();
        BrokerStats {
            read_bytes,
            read_bytes_max,
            dispatch_rate: self.spans.engine_rate,
            tokens: self.tokens(),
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
        let (reads, entries_read) = self.log.reads(topic.slot);
        TopicStats {
            name: topic.name.to_string(),
            reads,
            entries_read,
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
        let keys = key_stats(sub);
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
            replay_entries: sub.owed_entries(),
            draining_keys: keys.as_ref().map_or(0, |keys| keys.draining.len() as u64),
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
            delayed_messages: sub.later_messages(),
            delayed_index_bytes: sub.later.bytes(),
            returned_messages: sub.history.returned_messages,
            chunked_messages: sub.history.chunked_messages,
            revoked_permits: sub.history.revoked_permits,
            read_epoch: sub.history.read_epoch,
            wanted: sub.wanted,
            awaits_read: sub.awaits_ns.is_some() && self.log.is_reading(sub.slot),
            read_position: self.log.position(sub.slot, sub.first_unread()),
            mark_delete_unix_ms: self.unix_ms(sub.history.floor_ns),
            last: self.last_of(sub),
            waited: sub.waits.until(self.now.mono_ns),
            keys,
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

    fn last_of(&self, sub: &Subscription) -> Timestamps {
        let (mut flow_ns, mut acked_ns) = (sub.history.flow_ns, sub.history.acked_ns);
        for activity in self.consumers_of(sub).map(Consumer::activity) {
            flow_ns = flow_ns.max(activity.flow_ns);
            acked_ns = acked_ns.max(activity.acked_ns);
        }
        let sent_ns = (sub.delivered_messages > 0).then_some(sub.moved_ns);
        self.timestamps(flow_ns, sent_ns, acked_ns)
    }

    fn consumer_stats(&self, port: u32) -> ConsumerStats {
        let consumer = self.consumers[port as usize].as_ref().expect("attached");
        let (activity, delivered) = (consumer.activity(), consumer.account.delivered());
        let lost = activity.returned_messages + activity.excused_messages;
        let sent_ns = (delivered > 0).then_some(consumer.moved_ns);
        ConsumerStats {
            id: consumer.first_id(port),
            name: consumer.name.clone(),
            blocked: consumer.blocked,
            writable: consumer.unwritable_ns.is_none(),
            available_permits: consumer.account.available(),
            delivered_messages: delivered,
            unacked_messages: consumer.unacked,
            avg_messages_per_entry: consumer.average.get().unwrap_or(0.0),
            delivered_bytes: activity.delivered_bytes,
            acked_messages: delivered.saturating_sub(consumer.unacked + lost),
            returned_messages: activity.returned_messages,
            chunked_messages: activity.chunked_messages,
            revoked_permits: consumer.revoked_permits,
            drained_keys: activity.drained_keys,
            first_flow_unix_ms: self.unix_ms(activity.first_flow_ns),
            first_sent_unix_ms: self.unix_ms(activity.first_sent_ns),
            last: self.timestamps(activity.flow_ns, sent_ns, activity.acked_ns),
        }
    }

    fn timestamps(&self, flow_ns: u64, sent_ns: Option<u64>, acked_ns: u64) -> Timestamps {
        Timestamps {
            flow_unix_ms: self.unix_ms(flow_ns),
            sent_unix_ms: sent_ns.map_or(0, |ns| self.wall_ms_at(ns)),
            acked_unix_ms: self.unix_ms(acked_ns),
        }
    }

    /// 0 is never, on both clocks.
    fn unix_ms(&self, mono_ns: u64) -> u64 {
        match mono_ns {
            0 => 0,
            _ => self.wall_ms_at(mono_ns),
        }
    }
}

fn key_stats(sub: &Subscription) -> Option<KeyStats> {
    let Selector::KeyShared(order) = &sub.selector else {
        return None;
    };
    Some(KeyStats {
        sticky: matches!(order.owners(), Owners::Sticky(_)),
        out_of_order: order.is_out_of_order(),
        ranges: order.owners().ranges(),
        draining: order.draining().collect(),
        drained_keys: sub.history.drained_keys,
    })
}
