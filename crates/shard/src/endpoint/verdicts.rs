//! Collects the verdicts of a handler, and passes them to the broker.

use std::mem;
use std::ops::Range;

use pelton_broker::storage::{EntryBuf, Position};
use pelton_broker::{Broker, ConsumerId, DeliveryId, DeliveryOp, Event, Now, Settlement, SlowJob};

use crate::port::Verdict;

/// A handler's results for one run, buffered until they are applied to the broker.
#[derive(Debug, Default)]
pub(crate) struct Verdicts {
    /// The number of entries that it has handled.
    pub(super) entries: u32,
    /// Runs of acked entries, as the first one and their number.
    acked: Vec<(Position, u32)>,
    nacked: Vec<Position>,
    rejected: Vec<Position>,
    /// The ordinals of the entries that were skipped because their deadlines had passed.
    pub(super) late: Vec<u64>,
    /// The handler has dropped the entries behind a nack, and is done with all others.
    pub(super) rewinds: bool,
    /// The dispatcher was waiting for the permits that the handler returned.
    pub(super) granted: bool,
    pub(super) panicked: bool,
    /// Estimated handler time since the last timed run; 0 if this run was not timed.
    pub(super) took_ns: u64,
    /// How many entries the handler takes in a short turn, if this run was timed.
    pub(super) entries_per_turn: u32,
    /// The slow calls for the flight recorder, if this run was timed.
    pub(super) slow: Vec<SlowJob>,
}

/// The handler panicked and must be detached.
#[derive(Debug)]
pub(crate) struct HandlerPanicked;

impl Verdicts {
    /// Returns the number of entries handled since the last call.
    pub(crate) fn take_entries(&mut self) -> u32 {
        mem::take(&mut self.entries)
    }

    fn is_empty(&self) -> bool {
        self.acked.is_empty()
            && self.nacked.is_empty()
            && self.rejected.is_empty()
            && self.late.is_empty()
            && !self.rewinds
            && !self.granted
            && !self.panicked
    }

    #[inline(always)]
    pub(super) fn record(&mut self, verdict: Verdict, entries: &[Position]) {
        match verdict {
            Verdict::Ack => entries.iter().for_each(|&it| self.ack(it)),
            Verdict::Nack => self.nacked.extend_from_slice(entries),
            Verdict::Reject => self.rejected.extend_from_slice(entries),
        }
    }

    /// Counts the entries in `slots` as handled and acked.
    #[inline(always)]
    pub(super) fn ack_slots(&mut self, block: &EntryBuf, slots: Range<u32>) {
        let entries = slots.end - slots.start;
        self.entries = self.entries.wrapping_add(entries);
        if entries > 1
            && let first = block.position(slots.start)
            && (block.position(slots.end - 1)).is_behind(first, (entries - 1).into())
        {
            return self.acked.push((first, entries));
        }
        slots.for_each(|slot| self.ack(block.position(slot)));
    }

    #[inline(always)]
    pub(super) fn ack(&mut self, position: Position) {
        match self.acked.last_mut() {
            Some((first, entries)) if position.is_behind(*first, (*entries).into()) => {
                *entries += 1;
            }
            _ => self.acked.push((position, 1)),
        }
    }

    /// Passes the verdicts to the broker and clears them.
    pub(crate) fn apply(
        &mut self,
        consumer: ConsumerId,
        broker: &mut Broker,
        now: Now,
    ) -> Result<(), HandlerPanicked> {
        if self.took_ns > 0 {
            let took_ns = mem::take(&mut self.took_ns);
            broker.record_handler_time(consumer, took_ns, self.entries_per_turn);
            while let Some(job) = self.slow.pop() {
                settle(broker, consumer, &Settlement::NoteSlow(Box::new(job)), now);
            }
        }
        for &(first, entries) in &self.acked {
            match entries {
                1 => settle(broker, consumer, &Settlement::Ack(first), now),
                _ => settle(broker, consumer, &Settlement::AckRun(first, entries), now),
            }
        }
        self.acked.clear();
        if self.is_empty() {
            return Ok(());
        }
        for position in self.rejected.drain(..) {
            settle(broker, consumer, &Settlement::Reject(position), now);
        }
        for ordinal in self.late.drain(..) {
            let delivery = DeliveryId { ordinal, number: 0 };
            settle(broker, consumer, &delivery.with(DeliveryOp::Late), now);
        }
        for position in self.nacked.drain(..) {
            settle(broker, consumer, &Settlement::Nack(position), now);
        }
        if mem::take(&mut self.rewinds) {
            settle(broker, consumer, &Settlement::RewindAll, now);
        }
        if mem::take(&mut self.granted) {
            let _ = broker.handle(Event::Granted { consumer }, now);
        }
        if mem::take(&mut self.panicked) {
            return Err(HandlerPanicked);
        }
        Ok(())
    }
}

#[inline(always)]
fn settle(broker: &mut Broker, consumer: ConsumerId, how: &Settlement, now: Now) {
    let _ = broker.handle(Event::Settle { consumer, how }, now);
}
