//! The counters of a subscription.

use std::ops::Range;

use pelton_flow::{Bytes, Entries, Messages};
use pelton_metrics::{Lapse, Throttled};
use pelton_storage::EntryBuf;

use crate::api::{
    Chunk, MESSAGES_PER_ENTRY_MAX, SubscriptionStats, Timestamps, Wait, Waited, Waits,
};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::probe;
use crate::subscription::Subscription;
use crate::subscription::members::Members;

/// Why messages ended without an ack.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Removal {
    Expired,
    Late,
    DeadLettered,
    Rejected,
    Evicted,
    Damaged,
    /// Trimmed before a non-durable subscription read them.
    Trimmed,
    /// No consumer of a non-persistent topic could take them.
    Dropped,
}

/// Counts are in messages unless named otherwise. The backlog is the topic's messages minus `acked`
/// and `skipped`.
#[derive(Debug)]
pub(crate) struct Stats {
    delivered: u64,
    delivered_entries: u64,
    delivered_bytes: u64,
    acked: u64,
    /// Messages that are neither backlog nor acked in this run. Negative after a backward seek.
    skipped: i64,
    /// The time of the last delivery, or of creation.
    sent_ns: u64,
    /// The last observed floor, and when acks moved it there.
    floor: u64,
    floor_ns: u64,
    history: History,
    waits: Waits,
}

/// Counters that the hot path does not touch.
#[derive(Debug, Default)]
struct History {
    removed: [u64; Removal::Dropped as usize + 1],
    /// When messages last expired, in Unix milliseconds.
    expired_ms: u64,
    returned_messages: u64,
    failed_attempts: u64,
    chunked_messages: u64,
    read_epoch: u64,
    no_consumer_ns: u64,
    /// When a new active consumer began to wait for the old one.
    failover_ns: Option<u64>,
    // Totals of the attachments that have ended.
    debited: u64,
    revoked_permits: i64,
    flow_ns: u64,
    acked_ns: u64,
}

impl Stats {
    pub(crate) fn new(floor: u64, now_ns: u64) -> Self {
        Self {
            delivered: 0,
            delivered_entries: 0,
            delivered_bytes: 0,
            acked: 0,
            skipped: 0,
            sent_ns: now_ns,
            floor,
            floor_ns: 0,
            history: History {
                no_consumer_ns: now_ns,
                ..History::default()
            },
            waits: Waits::new(now_ns),
        }
    }

    pub(crate) fn acked(&self) -> u64 {
        self.acked
    }

    pub(crate) fn acked_or_expired(&self) -> u64 {
        self.acked + self.history.removed[Removal::Expired as usize]
    }

    pub(crate) fn expired_ms(&self) -> u64 {
        self.history.expired_ms
    }

    pub(crate) fn sent_ns(&self) -> u64 {
        self.sent_ns
    }

    pub(crate) fn no_consumer_ns(&self) -> u64 {
        self.history.no_consumer_ns
    }

    /// Returns since when there have been entries to deliver but no delivery.
    pub(crate) fn stalled_ns(&self) -> u64 {
        self.sent_ns.max(self.waits.behind_ns())
    }

    #[inline(always)]
    pub(crate) fn count_delivered(&mut self, entries: u64, messages: u64, bytes: u64, now_ns: u64) {
        probe!(dispatch, messages, bytes);
        self.sent_ns = now_ns;
        self.delivered = self.delivered.wrapping_add(messages);
        self.delivered_entries = self.delivered_entries.wrapping_add(entries);
        self.delivered_bytes = self.delivered_bytes.wrapping_add(bytes);
    }

    #[inline(always)]
    pub(crate) fn count_acked(&mut self, messages: u64) {
        probe!(ack, messages);
        self.acked = self.acked.wrapping_add(messages);
    }

    pub(crate) fn count_skipped(&mut self, messages: u64) {
        self.skipped += messages.cast_signed();
    }

    pub(crate) fn count_removed(&mut self, cause: Removal, messages: u64) {
        self.history.removed[cause as usize] += messages;
    }

    /// Counts the reject of an entry that is gone already. Its size is not known, so it counts as one message.
    pub(crate) fn count_unkept_reject(&mut self) {
        self.count_removed(Removal::Rejected, 1);
    }

    pub(crate) fn count_returned(&mut self, messages: u32) {
        self.history.returned_messages += u64::from(messages);
    }

    pub(crate) fn count_failed(&mut self, messages: u32) {
        self.history.failed_attempts += u64::from(messages);
    }

    pub(super) fn failed_attempts(&self) -> u64 {
        self.history.failed_attempts
    }

    /// Counts the messages whose last chunk is in `slots`, here and for their consumer.
    #[cold]
    pub(crate) fn count_chunked(
        &mut self,
        consumer: &mut Consumer,
        block: &EntryBuf,
        slots: Range<u32>,
    ) {
        let chunks = slots.filter_map(|slot| Chunk::read(block.properties(slot)));
        let messages = chunks.filter(|chunk| chunk.is_last()).count() as u64;
        self.history.chunked_messages += messages;
        consumer.count_chunked(messages);
    }

    /// Recounts the acks since the total was `before` as removals.
    pub(crate) fn reclassify_acks(&mut self, before: u64, cause: Removal, now_ms: u64) {
        if matches!(cause, Removal::Expired) {
            self.history.expired_ms = now_ms;
        }
        let messages = std::mem::replace(&mut self.acked, before) - before;
        self.count_skipped(messages);
        self.count_removed(cause, messages);
    }

    /// Replaces an estimate of messages that have left the backlog.
    pub(crate) fn recount(&mut self, estimate: u64, exact: u64) {
        self.skipped += exact.cast_signed() - estimate.cast_signed();
    }

    pub(crate) fn set_backlog(&mut self, appended: u64, backlog: u64) {
        self.skipped = appended.saturating_sub(backlog).cast_signed() - self.acked.cast_signed();
    }

    #[inline(always)]
    pub(crate) fn observe_floor(&mut self, floor: u64, now_ns: u64) {
        if floor > self.floor {
            (self.floor, self.floor_ns) = (floor, now_ns);
        }
    }

    pub(crate) fn next_read_epoch(&mut self) {
        self.history.read_epoch += 1;
    }

    /// Records that dispatch stopped outside a pass.
    pub(crate) fn interrupt(&mut self, wait: Wait, now_ns: u64) {
        if wait == Wait::NoConsumer {
            self.history.no_consumer_ns = now_ns;
        }
        self.next_read_epoch();
        self.waits.enter(wait, now_ns);
    }

    pub(crate) fn on_seek(&mut self, floor: u64) {
        self.floor = floor;
        self.next_read_epoch();
    }

    pub(crate) fn on_active_changed(&mut self, is_failover: bool, now_ns: u64) {
        self.next_read_epoch();
        self.history.failover_ns = is_failover.then(|| self.history.failover_ns.unwrap_or(now_ns));
    }

    pub(crate) fn on_failover_complete(&mut self, cx: &mut Ctx) {
        if let Some(since_ns) = self.history.failover_ns.take() {
            cx.metrics
                .lapse_ns(Lapse::FailoverGap, cx.now.mono_ns.saturating_sub(since_ns));
        }
    }

    /// Returns the permits that were debited to the attachments which have ended.
    #[cfg(debug_assertions)]
    pub(crate) fn debited(&self) -> u64 {
        self.history.debited
    }

    /// Adds the totals of an attachment that ends, and returns whether its permits add up: its debt
    /// is less than one entry, and all attachments together were debited what was delivered.
    pub(crate) fn end_attachment(&mut self, consumer: &Consumer, is_last: bool) -> bool {
        let (history, account) = (&mut self.history, consumer.account());
        let (flow_ns, acked_ns) = consumer.last_active_ns();
        history.flow_ns = history.flow_ns.max(flow_ns);
        history.acked_ns = history.acked_ns.max(acked_ns);
        history.revoked_permits = history.revoked_permits.saturating_add(account.available());
        history.debited += account.delivered();
        let mut balanced = account.available() > -i64::from(MESSAGES_PER_ENTRY_MAX);
        if is_last {
            balanced &= std::mem::replace(&mut history.debited, self.delivered) == self.delivered;
        }
        balanced
    }

    #[inline(always)]
    pub(crate) fn is_caught_up(&self) -> bool {
        self.waits.is_caught_up()
    }

    /// Returns whether the subscription is out of tokens only because its consumers take them in bursts.
    pub(crate) fn has_slow_consumers(&self) -> bool {
        self.waits.current() == Wait::ConsumerSlow
    }

    pub(crate) fn enter_wait(&mut self, wait: Wait, now_ns: u64) {
        self.waits.enter(wait, now_ns);
    }

    /// Returns whether every message is either finished or among the `unacked` ones of consumers.
    #[inline(always)]
    pub(super) fn has_sent_all(&self, appended: u64, unacked: u64) -> bool {
        let done = self.acked.wrapping_add(unacked);
        done.wrapping_add_signed(self.skipped) >= appended
    }

    /// Returns the unacked messages, on a topic that has had `appended` messages.
    pub(crate) fn backlog_messages(&self, appended: u64) -> u64 {
        let done = self.skipped + self.acked.cast_signed();
        u64::try_from(appended.cast_signed() - done).unwrap_or(0)
    }

    pub(crate) fn delivered(&self) -> (Entries, Messages, Bytes) {
        (
            Entries(self.delivered_entries),
            Messages(self.delivered),
            Bytes(self.delivered_bytes),
        )
    }

    pub(crate) fn waited(&self, now_ns: u64) -> Waited {
        self.waits.until(now_ns)
    }

    fn timestamps(&self, members: &Members, cx: &Ctx) -> Timestamps {
        let ended = (self.history.flow_ns, self.history.acked_ns);
        let (flow_ns, acked_ns) = members
            .attached(cx)
            .map(Consumer::last_active_ns)
            .fold(ended, |a, b| (a.0.max(b.0), a.1.max(b.1)));
        Timestamps {
            flow_unix_ms: cx.now.unix_ms(flow_ns),
            sent_unix_ms: match self.delivered {
                0 => 0,
                _ => cx.now.wall_ms_at(self.sent_ns),
            },
            acked_unix_ms: cx.now.unix_ms(acked_ns),
        }
    }
}

impl Subscription {
    pub(crate) fn stats(&self, appended: u64, throttled: Throttled, cx: &Ctx) -> SubscriptionStats {
        let floor = self.floor();
        let holes = self.cursor.window().acked_entries();
        let keys = self.drains.stats(&self.selector);
        let removed = |cause: Removal| self.stats.history.removed[cause as usize];
        let due_ms = self.cursor.oldest_due_ms(
            self.slot(),
            self.delayed.next_due_ms(),
            self.members.honors_delays(&self.policy),
            &self.per_entry.history,
            cx,
        );
        SubscriptionStats {
            name: self.info.name.to_string(),
            kind: self.members.kind(),
            active_consumer: self
                .selector
                .active()
                .map(|port| cx.consumers[port].name().to_owned()),
            blocked: self.backpressure.is_at_cap()
                || self.backpressure.has_engine_hold()
                || self.backpressure.has_memory_hold(),
            paused: self.backpressure.is_paused(),
            ack_ranges: self.cursor.window().acked_ranges(),
            mark_delete: cx.log.position_before(self.slot(), floor),
            backlog_entries: cx.log.end(self.slot()).max(floor) - floor - holes,
            backlog_messages: self.stats.backlog_messages(appended),
            backlog_bytes: self.cursor.backlog_bytes(self.slot(), &cx.log).0,
            unacked_messages: self.backpressure.unacked(),
            replay_entries: self.replay_entries(),
            draining_keys: keys.as_ref().map_or(0, |keys| keys.draining.len() as u64),
            delayed_entries: self.delayed.entries() + self.per_entry.history.delayed_entries(),
            delivered_messages: self.stats.delivered,
            delivered_bytes: self.stats.delivered_bytes,
            acked_messages: self.stats.acked,
            durable: self.info.durable,
            seeking: self.seeks.is_pending(),
            jumped_messages: removed(Removal::Trimmed),
            dropped_messages: removed(Removal::Dropped),
            damaged_entries: self.reads.damaged_count() as u64,
            first_damaged: self.reads.first_damaged(self.slot(), cx),
            damaged_skipped_messages: removed(Removal::Damaged),
            expired_messages: removed(Removal::Expired),
            deadline_dropped_messages: removed(Removal::Late),
            dead_lettered_messages: removed(Removal::DeadLettered),
            dead_lettering_entries: cx.dead_letters.pending(self.info.id).count() as u64,
            rejected_messages: removed(Removal::Rejected),
            evicted_messages: removed(Removal::Evicted),
            dispatch_rate: self.rate.own(),
            throttled,
            delayed_messages: self.delayed.messages(),
            delayed_index_bytes: self.delayed.bytes(),
            returned_messages: self.stats.history.returned_messages,
            chunked_messages: self.stats.history.chunked_messages,
            revoked_permits: self.stats.history.revoked_permits,
            read_epoch: self.stats.history.read_epoch,
            wanted: self.is_scheduled(),
            awaits_read: self.reads.is_waiting() && cx.log.is_reading(self.slot()),
            read_position: cx.log.position(self.slot(), self.cursor.first_unread()),
            mark_delete_unix_ms: cx.now.unix_ms(self.stats.floor_ns),
            last: self.stats.timestamps(&self.members, cx),
            waited: self.stats.waited(cx.now.mono_ns),
            failed_attempts: self.stats.failed_attempts(),
            running_jobs: self.running_jobs(cx),
            oldest_due_age_ms: cx.now.wall_ms - due_ms,
            keys,
            keyed_pool: (self.selector.keyed_pool()).map(|it| it.stats(cx.now.mono_ns)),
            latency: self.samples.histograms().cloned(),
            consumers: self
                .ports()
                .iter()
                .map(|&port| cx.consumers[port].stats(cx.now))
                .collect(),
        }
    }
}
