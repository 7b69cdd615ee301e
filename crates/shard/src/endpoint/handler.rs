//! The shard's side of a handler.
//!
//! A handler that cannot take an entry keeps its place: the runs that it has been given wait here,
//! as those of a handle do in its ring, and it is dispatched no more.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Wake, Waker};

use pelton_broker::flow::{Grant, Granter, RunningJob, SLOW_NS};
use pelton_broker::{JobEnd, Run, SlowJob};
use pelton_sys::Clock;

use crate::endpoint::skipped::{Skipped, next_ordinal};
use crate::endpoint::verdicts::Verdicts;
use crate::port::{Called, Forwarding, Handler, HandlerDelivery, Shared, Verdict};

/// Two clock reads cost as much as a short handler, so only one in this many runs is timed.
const TIME_EVERY: u32 = 16;
/// Runs at least this long are all timed.
const LONG_RUN_NS: u64 = 5_000;
/// So are those with this many entries, so that a handler that turns slow loses its large passes.
const LARGE_RUN_ENTRIES: u32 = 64;
/// A handler gets larger passes than the policy's as far as it is expected to finish them in this time.
/// A request that arrives meanwhile waits for the whole turn.
const SHORT_TURN_NS: u64 = 20_000;
/// The calls that are timed together for the flight recorder, while they are too frequent to time
/// each.
const CALLS_PER_READING: u32 = 64;
/// How long a close waits for the outputs that have been sent.
const CLOSE_WAIT_NS: u64 = 1_000_000_000;

#[derive(Debug)]
pub(crate) struct HandlerPort {
    handler: Handler,
    granter: Granter,
    /// The initial grant, in messages.
    window: u32,
    /// Whether a nack rewinds the subscription, so that the entries after it come again.
    rewinds: bool,
    /// Whether a rewind waits for the outputs of earlier entries, which it would otherwise repeat.
    awaits_rewind: bool,
    /// The first may be partly handled, but still has the messages of all its entries.
    runs: VecDeque<Run>,
    skipped: Skipped,
    forwarding: Forwarding,
    postponed_until_ns: Option<u64>,
    /// Whether the call for the next entry has panicked.
    has_panicked: bool,
    closing: Option<Closing>,
    waker: Waker,
    /// The time of the shard's timer for this handler.
    timer_ns: Option<u64>,
    /// Runs since the last timed one.
    untimed: u32,
    /// The current sampling interval, in runs.
    time_every: u32,
    /// How many entries fit in [`SHORT_TURN_NS`], by the last timed run.
    entries_per_turn: u32,
}

/// A close that waits, so that entries whose outputs get stored are acked and not handled again.
#[derive(Debug)]
struct Closing {
    deadline_ns: u64,
    is_due: bool,
}

/// Resumes a handler, as a grant does a consumer.
struct HandlerWaker {
    shard: Arc<Shared>,
    slot: u32,
}

impl Wake for HandlerWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.shard.granted(self.slot);
    }
}

impl HandlerPort {
    pub(super) fn new(handler: Handler, granter: Granter, rewinds: bool) -> HandlerPort {
        granter.ask_always();
        HandlerPort {
            window: u32::try_from(granter.granted()).unwrap_or(u32::MAX),
            handler,
            granter,
            rewinds,
            awaits_rewind: false,
            runs: VecDeque::new(),
            skipped: Skipped::default(),
            forwarding: Forwarding::default(),
            postponed_until_ns: None,
            has_panicked: false,
            closing: None,
            waker: Waker::noop().clone(),
            timer_ns: None,
            untimed: 0,
            time_every: 1,
            entries_per_turn: 0,
        }
    }

    /// Makes `shard` the one that runs the handler.
    pub(crate) fn bind(&mut self, shard: &Arc<Shared>, slot: u32) {
        let shard = Arc::clone(shard);
        self.waker = Arc::new(HandlerWaker { shard, slot }).into();
        self.forget_timer();
        // The previous shard has kept its timer, and drops wake-ups while the topic is detached.
        if self.is_waiting() || self.is_forwarding() {
            self.waker.wake_by_ref();
        }
    }

    pub(super) fn on_gap(&mut self, first: Option<pelton_broker::storage::Position>) {
        self.handler.with(|it| it.on_gap(first));
    }

    /// Grants the window again after a seek. Returns true if the dispatcher must be woken.
    pub(super) fn reset(&mut self, granter: Granter) -> bool {
        self.runs.clear();
        self.skipped = Skipped::default();
        (self.postponed_until_ns, self.awaits_rewind) = (None, false);
        self.handler.with(|it| it.reset());
        granter.ask_always();
        self.granter = granter;
        self.granter.grant(self.window) == Grant::Ring
    }

    #[inline(always)]
    pub(super) fn push(&mut self, run: Run) {
        self.runs.push_back(run);
    }

    /// Returns whether the handler takes no entry now.
    #[inline(always)]
    pub(crate) fn is_waiting(&self) -> bool {
        self.forwarding.is_blocked
            || self.awaits_rewind
            || self.postponed_until_ns.is_some()
            || self.closing.is_some()
    }

    /// Returns whether a shard has yet to store or refuse one of its outputs.
    pub(crate) fn is_forwarding(&self) -> bool {
        self.forwarding.is_pending
    }

    pub(super) fn postponed_until_ns(&self) -> Option<u64> {
        self.postponed_until_ns
    }

    /// Ends a postponement.
    pub(crate) fn wake(&mut self) {
        self.postponed_until_ns = None;
    }

    /// Records when the handler must be resumed. Returns the previous time and the new one.
    #[inline(always)]
    pub(crate) fn update_timer(&mut self) -> [Option<u64>; 2] {
        let closing_ns = self.closing.as_ref().map(|it| it.deadline_ns);
        let next_ns = closing_ns.or(self.postponed_until_ns);
        [mem::replace(&mut self.timer_ns, next_ns), next_ns]
    }

    pub(crate) fn forget_timer(&mut self) {
        self.timer_ns = None;
    }

    /// Returns whether a close waits.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.as_ref().is_some_and(|it| !it.is_due)
    }

    /// Returns whether a close has to wait for [`HandlerPort::end_close`].
    pub(crate) fn begin_close(&mut self, now_ns: u64) -> bool {
        if self.closing.is_none() && self.is_forwarding() {
            self.closing = Some(Closing {
                deadline_ns: now_ns.saturating_add(CLOSE_WAIT_NS),
                is_due: false,
            });
            self.waker.wake_by_ref();
        }
        self.is_closing()
    }

    /// Returns whether the close has waited enough, which it has if waiting `is_pointless`.
    pub(crate) fn end_close(&mut self, is_pointless: bool, now_ns: u64) -> bool {
        self.closing.as_mut().is_some_and(|it| {
            it.is_due = !self.forwarding.is_pending || is_pointless || it.deadline_ns <= now_ns;
            it.is_due
        })
    }

    /// Ends the calls of the handler, and passes on the missed messages that it has not reported. It
    /// must precede the broker's close.
    pub(crate) fn prepare_close(&mut self) {
        // The port stays until the broker's reply, and a timer can resume it before that. Its
        // verdicts would then be ignored, and its entries handled a second time.
        self.closing.get_or_insert(Closing {
            deadline_ns: u64::MAX,
            is_due: true,
        });
        let has_started = self.has_panicked || self.postponed_until_ns.is_some();
        mem::take(&mut self.skipped).close(&self.runs, has_started, &self.granter);
    }

    /// Handles the first run as far as possible, and continues to forward. The verdicts must be applied
    /// next. Returns whether there is more to handle.
    #[inline(never)]
    pub(crate) fn serve(
        &mut self,
        clock: &Clock,
        is_stopping: bool,
        verdicts: &mut Verdicts,
    ) -> bool {
        let is_large = (self.runs.front()).is_some_and(|run| run.count >= LARGE_RUN_ENTRIES);
        self.untimed += u32::from(!is_large);
        let start_ns = (is_large || self.untimed >= self.time_every).then(|| clock.now_ns());
        if !self.is_waiting() {
            match start_ns.filter(|_| self.granter.timings().job_timer().is_some()) {
                Some(start_ns) => self.handle_timed_run(start_ns, clock, is_stopping, verdicts),
                None => self.handle_run(None, clock, is_stopping, verdicts),
            }
        }
        if verdicts.panicked {
            // The run has no time, so these would be left for the next handler's verdicts.
            verdicts.slow.clear();
            return false;
        }
        let ack = &mut |position| verdicts.ack(position);
        match self.handler.with(|it| it.advance(&self.waker, ack)) {
            Some(forwarding) => self.forwarding = forwarding,
            None => verdicts.panicked = true,
        }
        if self.awaits_rewind && !self.forwarding.is_pending {
            (self.awaits_rewind, verdicts.rewinds) = (false, true);
        }
        if let Some(start_ns) = start_ns {
            let took_ns = clock.now_ns() - start_ns;
            let runs = if is_large {
                1
            } else {
                mem::take(&mut self.untimed)
            };
            verdicts.took_ns = took_ns * u64::from(runs);
            let times_all = took_ns >= LONG_RUN_NS || self.granter.timings().job_timer().is_some();
            self.time_every = if times_all { 1 } else { TIME_EVERY };
            if verdicts.entries > 0 {
                let entries = (SHORT_TURN_NS * u64::from(verdicts.entries)).checked_div(took_ns);
                self.entries_per_turn = entries.map_or(0, |it| it.min(u32::MAX.into()) as u32);
            }
            verdicts.entries_per_turn = self.entries_per_turn;
        }
        !self.runs.is_empty() && !self.is_waiting()
    }

    #[inline(never)]
    fn handle_timed_run(
        &mut self,
        start_ns: u64,
        clock: &Clock,
        is_stopping: bool,
        verdicts: &mut Verdicts,
    ) {
        self.handle_run(Some(start_ns), clock, is_stopping, verdicts);
    }

    /// With `read_ns`, which is the time, it also finds the slow calls for the flight recorder.
    #[inline(always)]
    fn handle_run(
        &mut self,
        mut read_ns: Option<u64>,
        clock: &Clock,
        is_stopping: bool,
        verdicts: &mut Verdicts,
    ) {
        let Some(run) = self.runs.front_mut() else {
            return;
        };
        if self.granter.notices().needs_attention() {
            self.skipped.screen(run, &self.granter);
        }
        // The run was sized by an earlier measurement, and they vary.
        let is_short = run.count / 2 < self.entries_per_turn;
        let (timings, end) = (
            self.granter.timings(),
            next_ordinal(run) + u64::from(run.count),
        );
        while run.count > 0 && !self.forwarding.is_blocked {
            // The calls pause after a sampled entry, so that its ack is timed.
            let (first, count) = (end - u64::from(run.count), run.count);
            let mut most = match read_ns.and_then(|ns| Some(timings.job_timer()?.admits_call(ns))) {
                Some(true) => 1,
                Some(false) => count.min(CALLS_PER_READING),
                None => count,
            };
            if let Some(max_lag_ms) = run.max_lag_ms {
                most = most.min(in_time(run, max_lag_ms, clock));
                if most == 0 {
                    verdicts.late.push(first);
                    (run.first_slot, run.count) = (run.first_slot + 1, count - 1);
                    self.skipped
                        .count_missed(mem::take(&mut run.missed), &self.granter);
                    continue;
                }
            }
            run.count = timings.through_next(first, most);
            let mut delivery = HandlerDelivery::new(run, &self.waker, is_stopping, is_short);
            let called = self.handler.with(|it| it.call_while_acked(&mut delivery));
            let (slot, settled) = (delivery.place().1, delivery.into_settled());
            verdicts.ack_slots(&run.block, run.first_slot..slot);
            timings.on_ack(first, slot - run.first_slot, || clock.now_ns());
            if let Some(read_ns) = &mut read_ns {
                let (started_ns, ended_ns) = (*read_ns, clock.now_ns());
                *read_ns = ended_ns;
                if ended_ns - started_ns >= SLOW_NS {
                    // Unless all were acked, the last call was for the entry at `slot`.
                    let calls = slot - run.first_slot + u32::from(!matches!(called, Some(None)));
                    verdicts
                        .slow
                        .push(slow_calls(run, first, calls, started_ns..ended_ns));
                }
            }
            if slot > run.first_slot {
                run.missed = 0;
            }
            (run.first_slot, run.count) = (slot, count - (slot - run.first_slot));
            let Some(called) = called else {
                (verdicts.panicked, self.has_panicked) = (true, true);
                return;
            };
            match called {
                None => continue,
                Some(Called::Settled(verdict)) => {
                    match settled {
                        None => verdicts.record(verdict, &[run.block.position(slot)]),
                        Some(entries) => verdicts.record(verdict, &entries),
                    }
                    if verdict == Verdict::Nack && self.rewinds {
                        self.awaits_rewind = true;
                        self.skipped.truncate(run, 1, &self.granter);
                    }
                }
                Some(Called::Sent) => {}
                Some(Called::Unsent) => self.forwarding.is_blocked = true,
                Some(Called::Postponed(ns)) => {
                    self.postponed_until_ns = Some(clock.now_ns().saturating_add(ns));
                    return;
                }
            }
            (run.first_slot, run.count) = (run.first_slot.wrapping_add(1), run.count - 1);
            run.missed = 0;
            verdicts.entries = verdicts.entries.wrapping_add(1);
        }
        if let Some(run) = self.runs.pop_front_if(|run| run.count == 0) {
            self.granter.received(run.messages);
            verdicts.granted |= self.granter.grant(run.messages) == Grant::Ring;
        }
    }
}

/// Returns how many of the next entries of a run can be handled without another look at the clock, or 0
/// if the first is past its deadline.
#[cold]
fn in_time(run: &Run, max_lag_ms: u64, clock: &Clock) -> u32 {
    let deadline_ms = Run::deadline_ms(&run.block.meta(run.first_slot), max_lag_ms);
    if deadline_ms == u64::MAX {
        return run.before_deadline(max_lag_ms);
    }
    // The handler collects the chunks of a message, and could not drop those that it has.
    let is_chunk = || pelton_broker::Chunk::at(&run.block, run.first_slot).is_some();
    u32::from(clock.wall_ms() < deadline_ms || is_chunk())
}

/// Describes the `calls` for the next entries of a run, of which the first has the ordinal `first`.
#[cold]
fn slow_calls(run: &Run, first: u64, calls: u32, time_ns: Range<u64>) -> SlowJob {
    let position = run.block.position(run.first_slot + calls - 1);
    SlowJob {
        job: RunningJob {
            ordinal: first + u64::from(calls - 1),
            position: [position.ledger, position.entry],
            redeliveries: run.redeliveries,
            started_ns: time_ns.start,
        },
        ended_ns: time_ns.end,
        end: JobEnd::Calls(calls),
    }
}
