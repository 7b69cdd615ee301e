//! Per-topic totals, and the load that the balancer takes from them.

use pelton_storage::Log;

use crate::api::{Now, Reason, TopicId, Why};
use crate::context::Ctx;
use crate::subscription::{Subscription, Subscriptions};
use crate::topic::Topic;

/// The work done for a topic since the last [`crate::Broker::take_loads`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicLoad {
    /// The topic's name.
    pub name: String,
    /// Entries published plus entries delivered.
    pub entries: u64,
    /// Bytes of the bodies published.
    pub bytes_in: u64,
    /// Bytes of the entries delivered.
    pub bytes_out: u64,
    /// Time spent in handlers on the shard's thread.
    pub handled_ns: u64,
    /// Bytes that a move would copy now: those of a durable topic that are not in packs.
    pub move_bytes: u64,
    /// Whether an atomic writer or a reserve keeps it on its shard.
    pub is_pinned: bool,
}

/// A topic so busy that no migration would clearly relieve its shard.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HotTopic {
    /// Its load in percent of one shard.
    pub load: f64,
    /// The shard's load minus that of the least busy shard, in percentage points.
    pub gap: f64,
    /// When it became hot, in monotonic nanoseconds.
    pub since_ns: u64,
    /// When this report expires.
    pub until_ns: u64,
}

// The layout keeps the two counters of a publish apart. The compiler would add to neighbours with
// vector instructions, which takes six instead of two.
#[derive(Debug, Default)]
#[repr(C)]
pub(in crate::topic) struct Load {
    entries_in: u64,
    handled_ns: u64,
    bytes_in: u64,
    /// The deliveries of the subscriptions that have ended.
    ended: Delivered,
    /// The totals at the last report.
    reported: Totals,
    queued: bool,
    hot: Option<HotTopic>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    entries: u64,
    bytes_in: u64,
    bytes_out: u64,
}

impl Load {
    pub(super) fn entries_in(&self) -> u64 {
        self.entries_in
    }

    pub(in crate::topic) fn bytes_in(&self) -> u64 {
        self.bytes_in
    }

    #[inline]
    pub(in crate::topic) fn count_published(&mut self, entries: u64, body_bytes: u64) {
        self.entries_in = self.entries_in.wrapping_add(entries);
        self.bytes_in = self.bytes_in.wrapping_add(body_bytes);
    }

    /// Keeps the deliveries of a subscription that ends in the topic's totals.
    pub(in crate::topic) fn keep_deliveries(&mut self, sub: &Subscription) {
        self.ended = add_deliveries(self.ended, sub);
    }

    pub(in crate::topic) fn leave_shard(&mut self, id: TopicId, cx: &mut Ctx) {
        cx.scheduler.active.remove(&id);
        cx.scheduler.may_hold_messages.remove(&id);
        self.queued = false;
        self.hot = None;
    }

    #[cold]
    fn enqueue(&mut self, id: TopicId, cx: &mut Ctx) {
        cx.scheduler.active.insert(id);
        self.queued = true;
    }

    fn hot(&self, now_ns: u64) -> Option<HotTopic> {
        self.hot.filter(|hot| now_ns < hot.until_ns)
    }
}

/// A topic's delivery totals since the engine was opened, including subscriptions that have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Delivered {
    pub(super) entries: u64,
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

fn add_deliveries(total: Delivered, sub: &Subscription) -> Delivered {
    let (entries, messages, bytes) = sub.counters().delivered();
    Delivered {
        entries: total.entries + entries.0,
        messages: total.messages + messages.0,
        bytes: total.bytes + bytes.0,
    }
}

impl Topic {
    pub(super) fn delivered(&self, subs: &Subscriptions) -> Delivered {
        self.subs_in(subs).fold(self.load.ended, add_deliveries)
    }

    /// Includes the topic in the next load report.
    #[inline(always)]
    pub(crate) fn mark_active(&mut self, cx: &mut Ctx) {
        if !self.load.queued {
            self.load.enqueue(self.info.id, cx);
        }
    }

    /// Returns the load since the last call.
    pub(crate) fn take_load(&mut self, subs: &Subscriptions, log: &Log) -> TopicLoad {
        let delivered = self.delivered(subs);
        let totals = Totals {
            entries: self.load.entries_in + delivered.entries,
            bytes_in: self.load.bytes_in,
            bytes_out: delivered.bytes,
        };
        self.load.queued = false;
        let reported = std::mem::replace(&mut self.load.reported, totals);
        TopicLoad {
            name: self.info.name.to_string(),
            entries: totals.entries - reported.entries,
            bytes_in: totals.bytes_in - reported.bytes_in,
            bytes_out: totals.bytes_out - reported.bytes_out,
            handled_ns: std::mem::take(&mut self.load.handled_ns),
            move_bytes: log.copy_bytes(self.info.slot),
            is_pinned: self.access.writers() > 0 || self.has_reserve(log),
        }
    }

    pub(crate) fn add_handler_time(&mut self, took_ns: u64) {
        self.load.handled_ns += took_ns;
    }

    pub(crate) fn set_hot(&mut self, hot: HotTopic) {
        let since_ns = self.load.hot(hot.since_ns).unwrap_or(hot).since_ns;
        self.load.hot = Some(HotTopic { since_ns, ..hot });
    }

    pub(crate) fn hot_reason(&self, now: Now) -> Option<Reason> {
        let HotTopic {
            load,
            gap,
            since_ns,
            ..
        } = self.load.hot(now.mono_ns)?;
        Some(now.reason(since_ns, Why::HotTopic { load, gap }))
    }
}
