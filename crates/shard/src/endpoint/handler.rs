//! Consumers that run on the shard's thread.

use std::mem;

use pelton_broker::flow::{Grant, Granter};
use pelton_broker::storage::Position;
use pelton_broker::{Broker, ConsumerId, Event, Now, Run, Settlement};
use pelton_sys::Clock;

use crate::port::{Forwards, Handler, HandlerDelivery, Verdict};

/// Two clock reads cost as much as a short handler, so only one in this many runs is timed.
const TIME_EVERY: u32 = 16;
/// Runs at least this long are all timed.
const LONG_RUN_NS: u64 = 5_000;

#[derive(Debug)]
pub(super) struct HandlerPort {
    handler: Handler,
    granter: Granter,
    /// The initial grant, in messages.
    window: u32,
    /// Whether a nack rewinds the subscription, so that the entries after it come again.
    rewinds: bool,
    /// Runs since the last timed one.
    untimed: u32,
    /// The current sampling interval, in runs.
    time_every: u32,
}

/// A handler's results for one run, buffered until they are applied to the broker.
#[derive(Debug, Default)]
pub(crate) struct Verdicts {
    /// The handler that has run, and on how many entries.
    pending: Option<(ConsumerId, u32)>,
    /// Runs of acked entries, as the first one and their number.
    acked: Vec<(Position, u32)>,
    nacked: Vec<Position>,
    rejected: Vec<Position>,
    /// A nack has ended the run early.
    rewinds: bool,
    /// The dispatcher was waiting for the permits that the handler returned.
    granted: bool,
    panicked: bool,
    /// Estimated handler time since the last timed run; 0 if this run was not timed.
    took_ns: u64,
}

/// The handler panicked and must be detached.
#[derive(Debug)]
pub(crate) struct HandlerPanicked;

impl Verdicts {
    #[inline(always)]
    pub(crate) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns the handler that has run and its number of entries. [`Verdicts::apply`] must follow.
    pub(crate) fn take_pending(&mut self) -> Option<(ConsumerId, u32)> {
        self.pending.take()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.acked.is_empty()
            && self.nacked.is_empty()
            && self.rejected.is_empty()
            && !self.rewinds
            && !self.granted
            && !self.panicked
    }

    #[inline(always)]
    fn record(
        &mut self,
        verdict: Verdict,
        consumer: ConsumerId,
        entries: &[Position],
        forwards: &mut Forwards,
    ) {
        let list = match verdict {
            Verdict::Ack if forwards.commit(consumer, entries) => return,
            Verdict::Ack => return entries.iter().for_each(|&it| self.ack(it)),
            Verdict::Nack => &mut self.nacked,
            Verdict::Reject => &mut self.rejected,
        };
        forwards.rollback();
        list.extend_from_slice(entries);
    }

    #[inline(always)]
    fn ack(&mut self, position: Position) {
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
            broker.record_handler_time(consumer, mem::take(&mut self.took_ns));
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
        if mem::take(&mut self.rewinds) {
            let rewind = match self.nacked[..] {
                // Earlier entries may be acked already, and only wait for their forwards.
                [position] => Settlement::RewindFrom(position),
                // The chunks of other messages may lie between these.
                _ => Settlement::Rewind { is_forced: true },
            };
            self.nacked.clear();
            settle(broker, consumer, &rewind, now);
        }
        for position in self.nacked.drain(..) {
            settle(broker, consumer, &Settlement::Nack(position), now);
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

impl HandlerPort {
    pub(super) fn new(handler: Handler, granter: Granter, rewinds: bool) -> HandlerPort {
        granter.ask_always();
        HandlerPort {
            window: u32::try_from(granter.granted()).unwrap_or(u32::MAX),
            handler,
            granter,
            rewinds,
            untimed: 0,
            time_every: 1,
        }
    }

    /// Grants the window again after a seek. Returns true if the dispatcher must be woken.
    pub(super) fn reset(&mut self, granter: Granter) -> bool {
        granter.ask_always();
        self.granter = granter;
        self.granter.grant(self.window) == Grant::Ring
    }

    /// Calls the handler for each entry.
    #[inline(never)]
    pub(super) fn deliver(
        &mut self,
        clock: &Clock,
        consumer: ConsumerId,
        run: &Run,
        forwards: &mut Forwards,
        verdicts: &mut Verdicts,
    ) {
        self.untimed += 1;
        let start_ns = (self.untimed >= self.time_every).then(|| clock.now_ns());
        let (count, messages) = (run.count, run.messages);
        verdicts.pending = Some((consumer, count));
        // A rewind leaves no run partly stale.
        let fresh = if self.granter.is_next_stale() {
            0
        } else {
            count
        };
        for index in 0..fresh {
            let delivery = HandlerDelivery::new(run, run.first_slot + index, forwards);
            let (position, verdict) = (delivery.position(), self.handler.call(&delivery));
            let instead = delivery.into_settled();
            let Some(verdict) = verdict else {
                forwards.rollback();
                verdicts.panicked = true;
                return;
            };
            match instead {
                None => verdicts.record(verdict, consumer, &[position], forwards),
                Some(entries) => verdicts.record(verdict, consumer, &entries, forwards),
            }
            if verdict == Verdict::Nack && self.rewinds {
                verdicts.rewinds = true;
                break;
            }
        }
        self.granter.received(messages);
        verdicts.granted |= self.granter.grant(messages) == Grant::Ring;
        if let Some(start_ns) = start_ns {
            let took_ns = clock.now_ns() - start_ns;
            verdicts.took_ns = took_ns * u64::from(std::mem::take(&mut self.untimed));
            self.time_every = if took_ns < LONG_RUN_NS { TIME_EVERY } else { 1 };
        }
    }
}
