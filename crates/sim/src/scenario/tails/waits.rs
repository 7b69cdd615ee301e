//! The receipts of the entries that producers append to a tail with a watermark.
//!
//! Such an entry counts as stored only once its producer has seen the watermark pass it. A producer that waits looks
//! again only after it is woken.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::task::Waker;

use pelton_broker::storage::{Position, WakerSeat, Watermark};

use super::clients::Sleep;
use super::{Store, World};
use crate::check::{Check, ensure, violation};

/// A producer's appends that have no receipt yet.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// Their ordinals and positions.
    pub(super) entries: VecDeque<(usize, Position)>,
    /// The numbers of the consecutive entries that it has appended last, until a write takes them.
    pub(super) run: Range<u64>,
    sleep: Arc<Sleep>,
    seat: Option<WakerSeat>,
}

impl World {
    /// Returns the topic's watermark, once a producer has it.
    pub(super) fn watermark(&self) -> Option<Arc<Watermark>> {
        (self.producers.iter()).find_map(|it| it.appender.tail().watermark())
    }

    /// Gives the next entry, which the producer in `at` has appended itself, its receipt or lets it wait for one.
    pub(super) fn on_appended(&mut self, at: usize, position: Position) -> Check {
        let ordinal = self.model.entries.len();
        if !self.store.has_watermark() {
            self.totals.mapped += u64::from(self.store == Store::Mapped);
            self.model.note_stored(ordinal);
            return Ok(());
        }
        let watermark = self.watermark().filter(|it| it.ledger() == position.ledger);
        let is_above = watermark.is_some_and(|it| it.end() <= position.entry);
        let Pending { entries, run, .. } = &mut self.producers[at].pending;
        entries.push_back((ordinal, position));
        if run.end != position.entry {
            run.start = position.entry;
        }
        run.end = position.entry + 1;
        ensure("watermark", is_above, || {
            format!("it has passed {position:?} before the append")
        })
    }

    /// Lets the producer in `at` flush, with or without writing.
    pub(super) fn block_for_receipts(&mut self, at: usize) -> Check {
        if self.will_write() && !self.is_writing(at) {
            return self.write_and_wait(at);
        }
        self.flush(at);
        Ok(())
    }

    /// Lets the producer in `at` begin to wait for its receipts, as in a flush that does not write.
    pub(super) fn flush(&mut self, at: usize) {
        if let Some(&(_, last)) = self.producers[at].pending.entries.back() {
            // The flush is on another thread than such a write.
            if self.is_writing(at) {
                self.leave_to_shard(at, last.entry + 1);
            }
            self.wait_for(at, last.entry);
        }
    }

    /// Lets the producer in `at` begin to wait for the receipt of an entry.
    pub(super) fn wait_for(&mut self, at: usize, entry: u64) {
        let tail = self.producers[at].appender.tail();
        let is_undertaken = tail.spooler().is_some_and(|it| it.is_undertaken(entry));
        let is_pending = tail.watermark().is_some_and(|it| it.end() <= entry);
        if is_pending && (is_undertaken || self.store == Store::Written) {
            self.leave_to_shard(at, entry + 1);
        }
        self.poll_receipts(at, true);
    }

    fn leave_to_shard(&mut self, at: usize, end: u64) {
        let producer = &mut self.producers[at];
        let tail = producer.appender.tail();
        tail.spooler().inspect(|it| it.withdraw(end));
        tail.note_wait(end);
        producer.has_appended = true;
    }

    /// Takes the receipts of the producers that are not asleep.
    pub(super) fn collect_receipts(&mut self) {
        for at in 0..self.producers.len() {
            let pending = &self.producers[at].pending;
            if !pending.sleep.is_set() {
                self.poll_receipts(at, pending.seat.is_some());
            }
        }
    }

    pub(super) fn poll_receipts(&mut self, at: usize, will_sleep: bool) {
        let producer = &mut self.producers[at];
        let (Some(watermark), pending) =
            (producer.appender.tail().watermark(), &mut producer.pending)
        else {
            return;
        };
        let end = watermark.end();
        while let Some((ordinal, _)) = pending.entries.pop_front_if(|it| it.1.entry < end) {
            self.model.note_stored(ordinal);
            self.totals.passed += 1;
        }
        let awaited = pending.entries.front().filter(|_| will_sleep);
        pending.sleep.set(awaited.is_some());
        match awaited {
            Some((_, position)) => (pending.seat.get_or_insert_with(|| watermark.join()))
                .register_for(&Waker::from(Arc::clone(&pending.sleep)), position.entry + 1),
            None => pending.seat = None,
        }
    }

    /// Fails if an entry is delivered above the watermark.
    pub(super) fn check_passed(&self, position: Position) -> Check {
        match self.watermark() {
            Some(it) if it.ledger() == position.ledger && it.end() <= position.entry => Err(
                violation("watermark", format!("{position:?} is delivered above it")),
            ),
            _ => Ok(()),
        }
    }

    /// Returns whether any send has yet to get its receipt.
    pub(super) fn owes_receipts(&self) -> bool {
        self.producers.iter().any(|it| it.owes_receipts())
    }

    /// Like [`World::owes_receipts`], except for the sends of the threads that are paused in a write.
    pub(super) fn owes_receipts_now(&self) -> bool {
        self.producers.iter().any(|it| {
            let mut appended = it.pending.entries.iter();
            it.receipts < it.pushed.len()
                || appended.any(|(_, position)| self.left_until_ns(position.entry).is_none())
        })
    }
}
