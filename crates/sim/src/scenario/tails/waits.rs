//! The receipts of the entries that producers append to a tail with a watermark.
//!
//! Such an entry counts as stored only once its producer has seen the watermark pass it. A producer that waits looks
//! again only after it is woken.

use std::collections::VecDeque;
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
        (self.producers[at].pending.entries).push_back((ordinal, position));
        ensure("watermark", is_above, || {
            format!("it has passed {position:?} before the append")
        })
    }

    /// Lets the producer in `at` begin to wait for its receipts, as in a flush.
    pub(super) fn flush(&mut self, at: usize) {
        let producer = &mut self.producers[at];
        if let (Some(&(_, last)), Store::Written) = (producer.pending.entries.back(), self.store) {
            producer.appender.tail().note_wait(last.entry + 1);
            producer.has_appended = true;
        }
        self.poll_receipts(at, true);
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

    fn poll_receipts(&mut self, at: usize, will_sleep: bool) {
        let producer = &mut self.producers[at];
        let (Some(watermark), pending) =
            (producer.appender.tail().watermark(), &mut producer.pending)
        else {
            return;
        };
        pending.sleep.set(will_sleep);
        if will_sleep {
            let seat = pending.seat.get_or_insert_with(|| watermark.join());
            seat.register(&Waker::from(Arc::clone(&pending.sleep)));
        }
        let end = watermark.end();
        while let Some((ordinal, _)) = pending.entries.pop_front_if(|it| it.1.entry < end) {
            self.model.note_stored(ordinal);
            self.totals.passed += 1;
        }
        if pending.entries.is_empty() {
            pending.sleep.set(false);
            pending.seat = None;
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
}
