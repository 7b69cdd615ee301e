//! The shared tail of a durable topic that is not mapped. It has a watermark, and is open while its topic is busy.
//!
//! An open tail keeps blocks and log space, which thousands of idle topics could not afford. So a topic gets its tail
//! only after a number of entries without a pause between them, and a sweep closes it after such a pause. If many tails
//! are open, only streams get and keep one.
//!
//! The shard has to learn of each append that needs a commit, and of each ack within the ack delay. It needs no notice
//! of them while it will reconcile the tail anyway:
//!
//! | While | It looks again at |
//! |---|---|
//! | It is writing the topic's entries | The completion of that write |
//! | A producer is in a [burst](super::burst) | Its flush, or a timer |
//! | Senders write to spools, or lessees take entries | The next *fold*. It still watches for appends that no sender undertakes. |
//!
//! If the disk is behind, the tail stays open without spare blocks, and its producers wait for the next.

use pelton_storage::{Log, SharedTail, TailSize};

use super::slot::{Tail, TailSlot};
use crate::context::Ctx;
use crate::subscription::Subscriptions;
use crate::topic::Topic;

/// A topic without an entry for this long is no longer busy.
const PAUSE_MS: u64 = 1_000;

/// The most tails with a watermark that are open for topics without a stream.
const SLOW_TAILS_MAX: usize = 64;

impl Topic {
    /// Handles a commit that has made `entries` ready. `last_ms` is the time of the topic's previous write.
    ///
    /// The first commit that finds the topic busy gives it its tail, which producers get with their next entries, and a
    /// later one opens it.
    #[inline]
    pub(in crate::topic) fn count_towards_tail(
        &mut self,
        (entries, last_ms): (u64, Option<u64>),
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let needed = (cx.scheduler.tails.opening_entries).filter(|_| self.has_library_producer);
        let Some(needed) = needed else { return };
        if last_ms.is_none_or(|it| cx.now.wall_ms.abs_diff(it) > PAUSE_MS) {
            self.busy_entries = 0;
        }
        let entries = u8::try_from(entries).unwrap_or(u8::MAX);
        self.busy_entries = self.busy_entries.saturating_add(entries);
        if self.busy_entries >= needed && !self.has_open_tail() {
            self.open_busy_tail(entries >= needed, subs, cx);
        }
    }

    #[inline(never)]
    fn open_busy_tail(&mut self, is_stream: bool, subs: &mut Subscriptions, cx: &mut Ctx) {
        // The other half of the log's room is for streams.
        let is_crowded = cx.scheduler.tails.watermarked.len() >= SLOW_TAILS_MAX
            || cx.log.stored_tails().take_half_their_room();
        if is_crowded && !is_stream || cx.scheduler.tails.is_disabled() {
            return;
        }
        if self.tail.is_none() {
            self.tail = Some(Tail::new(SharedTail::with_watermark()));
        } else if self.tail.has_watermark() && self.access.attached() > 0 {
            self.open_tail_if_due(subs, cx);
        }
    }

    /// Handles entries that their senders have written to spools, or are writing.
    #[inline(never)]
    pub(super) fn on_spooled(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.tail.expect_fold(cx);
        let took_ns = cx.log.watermarks().spool_write_ns(self.info.slot);
        self.sample_commit(took_ns, subs, cx);
        self.schedule_subs(subs, cx);
    }

    pub(crate) fn on_log_room(&mut self, cx: &mut Ctx) {
        if let Some(tail) = &mut self.tail {
            tail.awaits_room = false;
            self.queue_renewal(cx);
        }
    }

    /// Returns the number of entries that producers have appended themselves, and that are not stored.
    pub(crate) fn unstored_appends(&self, log: &Log) -> u64 {
        let unstored = self.tail.as_ref().and_then(|it| it.unstored.as_ref());
        unstored.map_or(0, |it| it.count(log.ready_end(self.info.slot)))
    }
}

/// Returns the monotonic time at which a sweep closes an open tail of this `size`, unless it gets more entries.
pub(super) fn closing_ns(tail: &impl TailSlot, size: TailSize, cx: &Ctx) -> u64 {
    let is_crowded = cx.scheduler.tails.watermarked.len() > SLOW_TAILS_MAX;
    match tail.opened() {
        Some(open) if tail.has_watermark() && size != TailSize::Grown => match is_crowded {
            true => 0,
            false => open.appended_ns.saturating_add(PAUSE_MS * 1_000_000),
        },
        _ => u64::MAX,
    }
}
