//! Runs handlers, and resumes those that wait.

use pelton_broker::{ConsumerId, ConsumerOp, Now, Obstacle, Request, Stall};
use pelton_ordered::OrderedSet;

use crate::endpoint::producers::Stopped;
use crate::endpoint::verdicts::{HandlerPanicked, Verdicts};
use crate::event_loop::requests::Pending;
use crate::health::FailureKind;
use crate::port::{CloseReason, Shared};
use crate::stats::TurnWork;
use crate::turn::Shard;

/// The state that a shard's handlers share.
#[derive(Debug, Default)]
pub(super) struct Handlers {
    /// Empty between runs.
    verdicts: Verdicts,
    /// The times at which to resume handlers, with their slots. A timer is not removed when its
    /// handler leaves, so a slot may have no handler any more.
    timers: OrderedSet<(u64, u32)>,
    /// The first of those times.
    next_due_ns: Option<u64>,
}

impl Handlers {
    #[inline(always)]
    pub(super) fn next_due_ns(&self) -> Option<u64> {
        self.next_due_ns
    }

    fn move_timer(&mut self, slot: u32, from_ns: Option<u64>, to_ns: Option<u64>) {
        if let Some(ns) = from_ns {
            self.timers.remove(&(ns, slot));
        }
        self.timers.extend(to_ns.map(|ns| (ns, slot)));
        // A postponement without end needs no timer.
        self.next_due_ns = (self.timers.first().map(|&(ns, _)| ns)).filter(|&ns| ns < u64::MAX);
    }
}

impl Shard {
    /// Calls a handler for its runs until it has to wait. It is not dispatched to while it does.
    #[inline(never)]
    pub(super) fn serve_handler(&mut self, consumer: ConsumerId, now: Now, work: &mut TurnWork) {
        let Some(handler) = self.consumers.handler(consumer.slot) else {
            return;
        };
        let (verdicts, mut has_more) = (&mut self.handlers.verdicts, true);
        while has_more {
            has_more = handler.serve(&self.clock, self.shutdown.is_some(), verdicts);
            work.handled += verdicts.take_entries();
            if let Err(HandlerPanicked) = verdicts.apply(consumer, &mut self.broker, now) {
                return self.detach_handler(consumer, now);
            }
        }
        let [from_ns, to_ns] = handler.update_timer();
        if from_ns != to_ns {
            self.handlers.move_timer(consumer.slot, from_ns, to_ns);
        }
        let event = match handler.is_waiting() {
            true => self.consumers.pause(consumer.slot),
            false => self.consumers.update_writable(consumer.slot),
        };
        if let Some(event) = event {
            let _ = self.broker.handle(event, now);
        }
    }

    /// Serves a handler that was woken, and closes it if that has become due.
    pub(super) fn resume_handler(&mut self, slot: u32, now: Now, work: &mut TurnWork) {
        let consumer = self.consumers.id_of(slot);
        let Some((consumer, handler)) = consumer.zip(self.consumers.handler(slot)) else {
            return;
        };
        handler.wake();
        self.serve_handler(consumer, now, work);
        if !(self.consumers.handler(slot)).is_some_and(|it| it.is_closing()) {
            return;
        }
        // A closing handler waits for its outputs, unless their destination is blocked for a reason
        // that waiting does not cure. `Full` is not one: a destination is also full for a moment
        // while its entries wait for the disk.
        let is_pointless = matches!(
            self.consumers.stall(slot),
            Some(Stall::Destination { cause: Some(cause), .. }) if cause != Obstacle::Full
        );
        let handler = self.consumers.handler(slot);
        if handler.is_some_and(|it| it.end_close(is_pointless, now.mono_ns)) {
            self.retry_after_close(now);
        }
    }

    #[inline(never)]
    pub(super) fn resume_due_handlers(&mut self, now: Now, work: &mut TurnWork) {
        // Collected first, because a handler may set a timer that is due at once.
        let due = self.handlers.timers.range(..=(now.mono_ns, u32::MAX));
        for (ns, slot) in Vec::from_iter(due.copied()) {
            self.handlers.move_timer(slot, Some(ns), None);
            if let Some(handler) = self.consumers.handler(slot) {
                handler.forget_timer();
                work.data += 1;
                self.resume_handler(slot, now, work);
            }
        }
    }

    /// Stops the forwarders during a shutdown, once no shard's handlers need them. Returns whether
    /// those of this shard are done.
    pub(super) fn drain_handlers(&mut self) -> bool {
        if !self.shared.stop.has_forwarded_all() {
            if !self.migrations.none_in_transit() || self.consumers.any_forwarding() {
                return false;
            }
            self.shared.stop.set_forwarded_all();
        }
        let is_done = |peer: &Shared| peer.stop.has_forwarded_all() || peer.inbox.is_closed();
        let mut peers = (0..self.outbox.shards()).filter_map(|it| self.outbox.peer(it));
        if self.inbox.producers().stopped() != Stopped::All && peers.all(is_done) {
            self.inbox.stop(Stopped::All, false);
        }
        true
    }

    /// Detaches a handler that panicked. Its unacked entries are redelivered.
    #[cold]
    fn detach_handler(&mut self, consumer: ConsumerId, now: Now) {
        let note = format!("the handler of consumer {consumer:?} panicked and was detached");
        self.shared
            .monitor
            .report(FailureKind::HandlerPanicked, format_args!("{note}"));
        self.observer.note(note);
        self.consumers.prepare_close(consumer);
        self.consumers.close(consumer, CloseReason::HandlerPanicked);
        self.requests.submit(
            &mut self.broker,
            Request::Consumer(consumer, ConsumerOp::Close),
            Pending::Internal,
            now,
        );
        self.retry_after_close(now);
    }
}
