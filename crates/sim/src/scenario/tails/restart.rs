//! Ends the process of a durable topic, and starts the next on the same files.

use pelton_broker::fake::Rng;
use pelton_broker::{Request, TopicOp, producer_number};

use super::rules::recovery::Survivors;
use super::{NAMES, Store, World};
use crate::check::{Check, ensure, violation};
use crate::driver::Driver;
use crate::steps::End;

/// Longer than any redelivery delay.
const DOWNTIME_NS: u64 = 1_000_000_000;

impl World {
    pub(super) fn restart(&mut self, end: End, rng: &mut Rng) -> Check {
        if end == End::Stop {
            self.shut_down()?;
        } else if let Some(ns) = self.store.acks_stored_ns().filter(|_| rng.one_in(4)) {
            // The shard learns of acks beside spools only at its next fold.
            self.store_calmly(0, if self.writing_eighths > 0 { 4 } else { 0 })?;
            for at in 0..self.consumers.len() {
                self.receive_all(at)?;
                self.count_acks(at, usize::MAX)?;
            }
            self.pass(ns)?;
        } else if self.writing_eighths > 0 && rng.one_in(2) {
            self.pause_sender(rng.byte())?;
        }
        self.end_process(end)?;
        self.machine.crash(end == End::PowerCut, rng);
        self.advance(DOWNTIME_NS);
        let (opened, replayed) = self.machine.open(self.now, rng)?;
        self.core = opened.core;
        let [found] = &opened.found[..] else {
            return Err(violation("topic", format!("found {:?}", opened.found)));
        };
        self.totals.lives += 1;
        match self.store.has_watermark() {
            true => self.totals.replayed_frames += replayed,
            false => self.totals.replayed += replayed,
        }
        self.totals.recovered += found.positions.len() as u64;
        let log = self.core.broker().log();
        let highest = |name| (name, log.last_sequence(super::SLOT, producer_number(name)));
        let survivors = Survivors {
            found,
            sequences: &NAMES.map(highest),
            keeps_receipts: end != End::PowerCut || self.store == Store::Synced,
        };
        self.model = self.model.recover(&survivors)?;
        self.open_topic()?;
        self.open_producers()?;
        let stats = self.ask(Request::Topic(self.topic, TopicOp::Stats))?;
        self.model.start_counting(&stats);
        self.store_calmly(0, if self.writing_eighths > 0 { 6 } else { 0 })
    }

    /// Stores all entries and acks.
    fn shut_down(&mut self) -> Check {
        self.core.close(self.now);
        self.await_disk("shutdown", |it| it.core.is_stored())?;
        self.machine.remove_leftovers();
        self.model.note_acks_stored(self.model.acks());
        ensure("receipts", !self.owes_receipts(), || {
            "one is missing after a shutdown".to_owned()
        })
    }

    /// Drops the broker and all handles.
    fn end_process(&mut self, end: End) -> Check {
        (0..self.producers.len()).for_each(|at| self.poll_receipts(at, false));
        self.core = Driver::stopped();
        self.abandon_writes(end != End::Stop)?;
        let is_frozen = self.watermark().is_none_or(|it| it.cause().is_some());
        for producer in self.producers.drain(..) {
            self.totals.unknown += producer.pending.entries.len() as u64;
        }
        self.consumers.fill_with(|| None);
        ensure("watermark", is_frozen, || {
            "its receipts stay pending after the shard has gone".to_owned()
        })
    }
}
