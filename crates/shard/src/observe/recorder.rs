//! The flight recorder: fixed rings of a shard's recent turns, parks and disk operations.

use std::collections::VecDeque;

use pelton_broker::MetaOp;
use pelton_broker::storage::{DiskOp, DiskOpKind};
use pelton_sys::{ThreadTimer, thread_switches};

use crate::backend::BackendDone;
use crate::observe::off_cpu::Window;
use crate::stats::{Activity, DiskOperation, RECENT_SPANS, SLOW_SPANS, Span, TurnWork};
use crate::trace::StallAlarm;

/// A span this long outlives the recent ones, and a turn this long is split by cause.
const SLOW_NS: u64 = 1_000_000;

/// Shorter turns are only counted. Writing a span for each would slow them down by 5%.
const SHORT_NS: u64 = 10_000;

/// Shorter interruptions are not recorded. Interrupts and ordinary wake-ups take less.
const LOST_NS_MIN: u64 = 100_000;

/// Keeps the last `N` spans.
#[derive(Debug)]
struct Ring<const N: usize> {
    spans: Box<[Span; N]>,
    pushed: usize,
}

impl<const N: usize> Ring<N> {
    fn new() -> Self {
        let spans = vec![Span::EMPTY; N].try_into().expect("it has N items");
        Ring { spans, pushed: 0 }
    }

    #[inline(always)]
    fn push(&mut self, span: Span) {
        self.spans[self.pushed % N] = span;
        self.pushed = self.pushed.wrapping_add(1);
    }

    fn unordered(&self) -> &[Span] {
        &self.spans[..self.pushed.min(N)]
    }
}

/// Disk operations and metadata transactions are numbered separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OperationId {
    Disk(u64),
    Meta(u64),
}

#[derive(Debug)]
struct Operation {
    id: OperationId,
    kind: DiskOperation,
    bytes: u64,
    started_ns: u64,
}

impl Operation {
    fn span(&self, now_ns: u64, is_complete: bool) -> Span {
        let activity = Activity::Disk {
            operation: self.kind,
            bytes: self.bytes,
            is_complete,
        };
        let took_ns = now_ns.saturating_sub(self.started_ns);
        Span::new(self.started_ns, took_ns, activity)
    }
}

#[derive(Debug)]
pub(crate) struct FlightRecorder {
    recent: Ring<RECENT_SPANS>,
    /// Separate, so that the commits of a slow disk do not displace the rarer slow turns.
    slow_thread: Ring<SLOW_SPANS>,
    slow_disk: Ring<SLOW_SPANS>,
    /// Oldest first, which is mostly the order of completion.
    in_flight: VecDeque<Operation>,
    /// When the thread was last known to be running.
    seen_ns: u64,
    /// Whether the thread does nothing else. That of a driven shard runs the application between turns.
    owns_thread: bool,
    /// The short turns since the end of the thread's last span.
    short_turns: u64,
    recorded_ns: u64,
    last_park: Span,
    timer: ThreadTimer,
    window: Window,
    /// A copy of [`Window::ends_ns`], for the check in every turn.
    window_ends_ns: u64,
    alarm: Option<StallAlarm>,
}

impl FlightRecorder {
    /// Must be called on the shard's thread.
    pub(crate) fn new(now_ns: u64, alarm: Option<StallAlarm>) -> FlightRecorder {
        let timer = ThreadTimer::current();
        FlightRecorder {
            recent: Ring::new(),
            slow_thread: Ring::new(),
            slow_disk: Ring::new(),
            in_flight: VecDeque::new(),
            seen_ns: now_ns,
            owns_thread: false,
            short_turns: 0,
            recorded_ns: now_ns,
            last_park: Span::EMPTY,
            window: Window::new(now_ns, timer.read()),
            window_ends_ns: 0,
            timer,
            alarm,
        }
    }

    /// Begins the run of a shard that has its own thread. It leaves out the wait for the other shards to
    /// recover, which would otherwise look like a stall.
    pub(crate) fn record_start(&mut self, now_ns: u64) {
        self.owns_thread = true;
        (self.seen_ns, self.recorded_ns) = (now_ns, now_ns);
        self.window = Window::new(now_ns, self.timer.read());
    }

    #[inline(always)]
    pub(super) fn record_turn(&mut self, started_ns: u64, now_ns: u64, work: &TurnWork) {
        if now_ns.wrapping_sub(started_ns) < SHORT_NS && now_ns < self.window_ends_ns {
            self.short_turns = self.short_turns.wrapping_add(1);
        } else {
            self.record_turn_out_of_line(started_ns, now_ns, work);
        }
        self.seen_ns = now_ns;
    }

    /// Records a preemption just before a turn or a park. The window would otherwise charge it to the next
    /// slow turn, whose own work would then look like lost time.
    fn record_gap_until(&mut self, ns: u64) {
        if self.owns_thread {
            self.record_spin(ns);
        }
    }

    #[cold]
    fn record_turn_out_of_line(&mut self, started_ns: u64, now_ns: u64, work: &TurnWork) {
        self.record_gap_until(started_ns.max(self.seen_ns));
        let turn = Span::new(
            started_ns,
            now_ns.saturating_sub(started_ns),
            Activity::Turn(*work),
        );
        if turn.took_ns < SHORT_NS {
            self.short_turns += 1;
            self.end_short_turns(now_ns);
        } else {
            self.push_thread_span(turn);
            self.window.add_turn(turn.took_ns);
        }
        if now_ns >= self.window.ends_ns() {
            self.close_window(turn);
        }
        self.window_ends_ns = self.window.ends_ns();
    }

    fn short_turns_until(&self, ns: u64) -> Option<Span> {
        let (took_ns, activity) = (
            ns.saturating_sub(self.recorded_ns),
            Activity::ShortTurns(self.short_turns),
        );
        (self.short_turns > 0).then(|| Span::new(self.recorded_ns, took_ns, activity))
    }

    fn end_short_turns(&mut self, ns: u64) {
        if let Some(span) = self.short_turns_until(ns) {
            self.recent.push(span);
        }
        (self.short_turns, self.recorded_ns) = (0, ns);
    }

    /// Adds the next span of the thread, after the short turns that came before it.
    fn push_thread_span(&mut self, span: Span) {
        self.end_short_turns(span.started_ns);
        self.recent.push(span);
        self.recorded_ns = span.ended_ns();
    }

    /// Records a preceding turn that found no work, if it was slow nevertheless.
    #[inline]
    pub(super) fn begin_idle(&mut self, now_ns: u64) {
        if now_ns.saturating_sub(self.seen_ns) >= SLOW_NS {
            self.record_turn(self.seen_ns, now_ns, &TurnWork::default());
        }
        self.seen_ns = now_ns;
    }

    /// Notes that the idle thread is running. It does no work, so a gap is time without a CPU.
    #[inline(always)]
    pub(crate) fn record_spin(&mut self, now_ns: u64) {
        let seen_ns = std::mem::replace(&mut self.seen_ns, now_ns);
        if now_ns.wrapping_sub(seen_ns) >= LOST_NS_MIN {
            self.record_lost_spinning(seen_ns, now_ns.saturating_sub(seen_ns));
        }
    }

    #[cold]
    fn record_lost_spinning(&mut self, started_ns: u64, took_ns: u64) {
        self.window.add_lost_spinning(took_ns);
        let span = Span::new(started_ns, took_ns, Activity::LostCpu);
        self.push_thread_span(span);
        self.keep_if_slow(span);
    }

    pub(super) fn record_park(&mut self, started_ns: u64, now_ns: u64) {
        self.record_gap_until(started_ns.max(self.seen_ns));
        let activity = match self.in_flight.iter().any(|it| it.kind.delays_messages()) {
            true => Activity::AwaitingDisk,
            false => Activity::Parked,
        };
        self.last_park = Span::new(started_ns, now_ns - started_ns, activity);
        self.push_thread_span(self.last_park);
        self.window
            .add_park(self.last_park.took_ns, || thread_switches().voluntary);
        self.window_ends_ns = self.window.ends_ns();
        self.seen_ns = now_ns;
    }

    pub(crate) fn begin_disk(&mut self, op: &DiskOp, now_ns: u64) {
        let (kind, bytes) = match &op.kind {
            DiskOpKind::Write { buffer, .. } => (DiskOperation::Write, buffer.len()),
            DiskOpKind::Commit { buffer, .. } => (DiskOperation::Commit, buffer.len()),
            DiskOpKind::Sync { .. } => (DiskOperation::Sync, 0),
            DiskOpKind::Read { buffer, .. } => (DiskOperation::Read, buffer.len()),
            DiskOpKind::Store { buffer, .. } => (DiskOperation::Maintenance, buffer.len()),
            _ => (DiskOperation::Maintenance, 0),
        };
        self.begin_operation(OperationId::Disk(op.id), kind, bytes as u64, now_ns);
    }

    pub(crate) fn begin_meta(&mut self, op: &MetaOp, now_ns: u64) {
        let id = OperationId::Meta(op.token);
        self.begin_operation(id, DiskOperation::Metadata, 0, now_ns);
    }

    fn begin_operation(&mut self, id: OperationId, kind: DiskOperation, bytes: u64, now_ns: u64) {
        self.in_flight.push_back(Operation {
            id,
            kind,
            bytes,
            started_ns: now_ns,
        });
    }

    pub(crate) fn end_operation(&mut self, done: &BackendDone, now_ns: u64) {
        let id = match done {
            BackendDone::Disk(done) => OperationId::Disk(done.id),
            BackendDone::Meta(done) => OperationId::Meta(done.token),
            BackendDone::Letter { .. } => return,
        };
        let index = self.in_flight.iter().position(|it| it.id == id);
        let Some(operation) = index.and_then(|index| self.in_flight.remove(index)) else {
            return;
        };
        let span = operation.span(now_ns, true);
        self.recent.push(span);
        if span.took_ns >= SLOW_NS && span.activity.is_delay() {
            self.slow_disk.push(span);
            self.raise_alarm(span);
        }
    }

    /// Replaces the contents of `spans` by everything recorded, and the operations in flight.
    pub(crate) fn copy_into(&self, mut spans: Vec<Span>, now_ns: u64) -> Vec<Span> {
        spans.clear();
        spans.extend_from_slice(self.recent.unordered());
        spans.extend_from_slice(self.slow_thread.unordered());
        spans.extend_from_slice(self.slow_disk.unordered());
        spans.extend(self.short_turns_until(now_ns));
        spans.extend(self.in_flight.iter().map(|it| it.span(now_ns, false)));
        spans
    }

    /// Charges the time off the CPU to the turn that has just ended and to the park before it.
    fn close_window(&mut self, turn: Span) {
        let Span {
            started_ns,
            took_ns,
            ..
        } = turn;
        let off = self.window.close(turn.ended_ns(), self.timer.read());
        let park = std::mem::replace(&mut self.last_park, Span::EMPTY);
        let late_ns = off.woken_late_ns.min(park.took_ns);
        if late_ns >= LOST_NS_MIN {
            let span = Span::new(park.ended_ns() - late_ns, late_ns, Activity::LostCpu);
            self.recent.push(span);
            self.keep_if_slow(span);
        }
        if took_ns < SLOW_NS {
            return;
        }
        self.slow_thread.push(turn);
        let lost_ns = off.lost_ns.min(took_ns);
        let blocked_ns = off.blocked_ns.min(took_ns - lost_ns);
        let mut at_ns = started_ns;
        let mut longest = Span::EMPTY;
        for (activity, ns) in [
            (Activity::OwnWork, took_ns - lost_ns - blocked_ns),
            (Activity::Blocked, blocked_ns),
            (Activity::LostCpu, lost_ns),
        ] {
            let part = Span::new(at_ns, ns, activity);
            at_ns += ns;
            if ns > 0 {
                self.slow_thread.push(part);
            }
            longest = std::cmp::max_by_key(longest, part, |it| it.took_ns);
        }
        // The whole turn counts as the stall, and its largest part names the cause.
        self.raise_alarm(Span::new(started_ns, took_ns, longest.activity));
    }

    fn keep_if_slow(&mut self, span: Span) {
        if span.took_ns >= SLOW_NS {
            self.slow_thread.push(span);
            self.raise_alarm(span);
        }
    }

    fn raise_alarm(&self, span: Span) {
        if let Some(alarm) = &self.alarm {
            alarm.check(span);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_a_slow_turn_outlives_the_recent_ones() {
        let mut recorder = FlightRecorder::new(0, None);
        recorder.record_turn(0, 5 * SLOW_NS, &TurnWork::default());
        for n in 0..3 * RECENT_SPANS as u64 {
            let started_ns = 5 * SLOW_NS + n * SHORT_NS;
            recorder.record_turn(started_ns, started_ns + SHORT_NS, &TurnWork::default());
        }
        let spans = recorder.copy_into(Vec::new(), 6 * SLOW_NS);
        let turns = spans.iter().filter(|it| it.activity.name() == "turn");
        assert_eq!(turns.clone().count(), RECENT_SPANS + 1);
        assert_eq!(turns.map(|it| it.took_ns).max(), Some(5 * SLOW_NS));
        let parts = spans.iter().filter(|it| it.activity.is_delay());
        assert_eq!(parts.map(|it| it.took_ns).sum::<u64>(), 5 * SLOW_NS);
    }

    #[test]
    fn short_turns_are_counted_between_the_other_spans() {
        let (mut recorder, work) = (FlightRecorder::new(0, None), TurnWork::default());
        for (started_ns, took_ns) in [
            (0, SHORT_NS),
            (20_000, 500),
            (21_000, 500),
            (30_000, SHORT_NS),
            (50_000, 1),
        ] {
            recorder.record_turn(started_ns, started_ns + took_ns, &work);
        }
        let expected = [
            Span::new(0, SHORT_NS, Activity::Turn(work)),
            Span::new(SHORT_NS, 20_000, Activity::ShortTurns(2)),
            Span::new(30_000, SHORT_NS, Activity::Turn(work)),
            Span::new(40_000, 20_000, Activity::ShortTurns(1)),
        ];
        assert_eq!(recorder.copy_into(Vec::new(), 60_000), expected);
    }

    #[test]
    fn a_gap_before_a_turn_or_a_park_is_lost_cpu_on_a_shards_own_thread() {
        let (mut recorder, work) = (FlightRecorder::new(0, None), TurnWork::default());
        recorder.record_start(0);
        recorder.record_turn(200_000, 250_000, &work);
        recorder.begin_idle(250_000);
        recorder.record_park(600_000, 900_000);
        let expected = [
            Span::new(0, 200_000, Activity::LostCpu),
            Span::new(200_000, 50_000, Activity::Turn(work)),
            Span::new(250_000, 350_000, Activity::LostCpu),
            Span::new(600_000, 300_000, Activity::Parked),
        ];
        assert_eq!(recorder.copy_into(Vec::new(), SLOW_NS), expected);
    }

    #[test]
    fn a_gap_in_spinning_is_lost_cpu_and_a_park_is_not() {
        let mut recorder = FlightRecorder::new(0, None);
        recorder.begin_idle(10);
        recorder.record_spin(20);
        recorder.record_spin(20 + LOST_NS_MIN);
        recorder.record_park(200_000, 900_000);
        recorder.record_spin(900_010);
        let expected = [
            Span::new(20, LOST_NS_MIN, Activity::LostCpu),
            Span::new(200_000, 700_000, Activity::Parked),
        ];
        assert_eq!(recorder.copy_into(Vec::new(), SLOW_NS), expected);
    }
}
