//! Blocking waits: spin briefly, then park until woken.
//!
//! Parking and waking a thread takes two system calls and many microseconds, so a short wait is
//! faster if the thread spins. But spinning wastes CPU time when waits are long, and delays other
//! threads when CPUs are scarce. [`Waiter::spin`] adapts to both.
//!
//! Every wait polls a closure that takes an optional [`Waker`], so blocking and async calls share
//! their code. Each thread reuses one waker, so waiting does not allocate.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Waker;
use std::time::Duration;

use pelton_shard::fork::Process;

use crate::port::{Flag, ProducerSignal, nanos, on_shard_thread};
use crate::{Clock, Idle, crowd, job_sends};

/// The default spin time, roughly the cost of a wake-up.
const SPIN_NS_DEFAULT: u64 = 20_000;

const SPINS_PER_CLOCK_READ: u32 = 32;

/// A [crowded](crowd) waiter spins for this long, and then yields its CPU between polls.
const CROWDED_SPIN_NS: u64 = 2_000;

/// A waiter that yields does so at least this many times before it parks. Other threads may use up
/// the whole spin time during one yield, which would otherwise leave it a single poll.
const YIELDS_MIN: u32 = 4;

/// A receiver that has got this many messages since its last wait is in a stream.
const STREAM_MESSAGES: u32 = 8;

/// Spinning is suspended after this many consecutive unsuccessful spins.
const MISSES_MAX: u32 = 8;

/// The number of waits for which spinning stays suspended.
const SKIPPED_WAITS: u32 = 64;

/// The first spin after a suspension may last this many times the usual limit.
///
/// Two threads that answer each other can get stuck parking. Once one has parked, its answer
/// includes the time to wake it. If that is longer than a spin, the other one parks too, and so on.
/// One spin that outlasts a wake-up gets both back to spinning.
const LONG_SPIN_FACTOR: u64 = 5;

/// A worker that never parks gives its wait a waker after this long, because a send tells the job's
/// pool of its wait only then.
const BUSY_WAKER_NS: u64 = 10_000_000;

/// Determines whether and how a thread waits for one engine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitPolicy {
    engine_id: u32,
    process: Process,
    idle: Idle,
}

impl WaitPolicy {
    /// The policy for results that involve no engine.
    pub(crate) const DETACHED: WaitPolicy = WaitPolicy {
        engine_id: 0,
        process: Process::NONE,
        idle: Idle::Park,
    };

    pub(crate) fn for_new_engine(idle: Idle) -> WaitPolicy {
        static NEXT_ID: AtomicU32 = AtomicU32::new(1);
        let engine_id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        WaitPolicy {
            engine_id,
            process: Process::default(),
            idle,
        }
    }

    /// Returns `true` in a child that was forked after the engine was opened. All handles look
    /// closed in such a child, so the fast paths need not check this. It tells a fork from a
    /// shutdown once a call has failed.
    pub(crate) fn is_forked(self) -> bool {
        !self.process.is_current()
    }

    /// Returns the error for an engine that has not answered: `forked` in a forked child, or else `other`.
    pub(crate) fn forked_or<E>(self, forked: E, other: E) -> E {
        if self.is_forked() { forked } else { other }
    }

    /// Returns `false` if waiting for the engine could deadlock the current thread, because it is a
    /// shard's thread or drives this engine.
    ///
    /// A forked child inherits those marks from the thread that forked. Its waits fail at once, so
    /// it is let through and gets `Forked` rather than `WouldBlock`.
    pub(crate) fn may_block(self) -> bool {
        let drives = |ids: &RefCell<Vec<u32>>| ids.borrow().contains(&self.engine_id);
        (!on_shard_thread() && !DRIVES.try_with(drives).unwrap_or(false)) || self.is_forked()
    }

    /// Returns the policy for a receipt that needs a sync. A sync outlasts a spin of the default
    /// length, which would only take the CPU from the threads that the sync waits for.
    pub(crate) fn for_sync(self) -> WaitPolicy {
        let idle = match self.idle {
            Idle::Adaptive {
                ceiling_ns: ..=SPIN_NS_DEFAULT,
            } => Idle::Park,
            idle => idle,
        };
        WaitPolicy { idle, ..self }
    }

    pub(crate) fn engine_id(self) -> u32 {
        self.engine_id
    }

    /// Must be called when a waker is registered for room or a receipt of a producer of this
    /// engine.
    pub(crate) fn note_send_wait(self, producer: &Arc<ProducerSignal>) {
        job_sends::begin_wait(self.engine_id, producer);
    }

    /// Records that the current thread drives the engine.
    pub(crate) fn register_driver(self) {
        DRIVES.with_borrow_mut(|ids| ids.push(self.engine_id));
        crate::coop::reset();
    }

    pub(crate) fn unregister_driver(self) {
        // The thread-local may already be destroyed during thread exit.
        let _ = DRIVES.try_with(|ids| ids.borrow_mut().retain(|id| *id != self.engine_id));
    }
}

/// Blocks on behalf of one handle, and tracks whether spinning has paid off recently.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    policy: WaitPolicy,
    /// The number of consecutive spins that ended without a result.
    misses: u32,
    /// The number of waits that will still park without spinning.
    skip: u32,
    /// Whether the next spin is a [long one](LONG_SPIN_FACTOR).
    is_long_spin_due: bool,
    /// The messages that its handle had received at its last wait, wrapping.
    received: u32,
    /// Whether it [yields](Waiter::yield_in_stream) before it parks.
    is_in_stream: bool,
}

impl Waiter {
    pub(crate) fn new(policy: WaitPolicy) -> Waiter {
        Waiter {
            policy,
            misses: 0,
            skip: 0,
            is_long_spin_due: false,
            received: 0,
            is_in_stream: false,
        }
    }

    /// Tells it how many messages its handle has received so far. A receiver calls this before it waits.
    #[inline]
    pub(crate) fn note_received(&mut self, total: u32) {
        let new = total.wrapping_sub(std::mem::replace(&mut self.received, total));
        self.is_in_stream |= new >= STREAM_MESSAGES;
    }

    pub(crate) fn may_block(&self) -> bool {
        self.policy.may_block()
    }

    /// Returns whether this thread may wait for another by spinning.
    pub(crate) fn may_spin(&self) -> bool {
        !matches!(self.policy.idle, Idle::Park) && self.may_block()
    }

    /// Calls `attempt` until it returns a value or `timeout` elapses. When given a waker, `attempt`
    /// must register it before checking its condition.
    pub(crate) fn wait<T>(
        &mut self,
        timeout: Option<Duration>,
        mut attempt: impl FnMut(Option<&Waker>) -> Option<T>,
    ) -> Option<T> {
        if let Some(value) = attempt(None) {
            return Some(value);
        }
        // Timeouts use real time, even if the engine has a manual clock.
        let clock = Clock::new();
        let deadline_ns = timeout.map(|timeout| clock.now_ns().saturating_add(nanos(timeout)));
        // If this is the last wait of a suspension, time it. A long spin is worth trying next only
        // if it would have covered this wait.
        let last_skip_ns = (self.skip == 1).then(|| clock.now_ns());
        let value = (self.spin(&clock, deadline_ns, &mut attempt))
            .or_else(|| Self::park(&clock, deadline_ns, &mut attempt));
        job_sends::end_wait();
        if let (Some(start_ns), Idle::Adaptive { ceiling_ns }) = (last_skip_ns, self.policy.idle) {
            self.is_long_spin_due = (clock.now_ns() - start_ns) / LONG_SPIN_FACTOR < ceiling_ns;
        }
        value
    }

    /// Like [`Waiter::wait`], for a waiter that is a field of `owner` and an `attempt` that needs
    /// all of `owner`. Both cannot be borrowed at once, so this waits on a copy and writes it back.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn wait_in<O: ?Sized, T>(
        owner: &mut O,
        waiter_of: impl Fn(&mut O) -> &mut Waiter,
        timeout: Option<Duration>,
        mut attempt: impl FnMut(&mut O, Option<&Waker>) -> Option<T>,
    ) -> Option<T> {
        let mut waiter = waiter_of(owner).clone();
        let value = waiter.wait(timeout, |waker| attempt(owner, waker));
        *waiter_of(owner) = waiter;
        value
    }

    /// Sleeps between calls of `attempt`, until that returns a value or the deadline passes.
    fn park<T>(
        clock: &Clock,
        deadline_ns: Option<u64>,
        attempt: &mut impl FnMut(Option<&Waker>) -> Option<T>,
    ) -> Option<T> {
        let waker = this_thread();
        loop {
            // Clear the flag before the attempt registers the waker and checks its condition. A
            // wake-up after that check then leaves the flag set, and is not lost.
            waker.woken.clear();
            if let Some(value) = attempt(Some(&waker.waker)) {
                return Some(value);
            }
            let left_ns = || deadline_ns.map(|it| it.saturating_sub(clock.now_ns()));
            if waker.woken.is_set() {
                if left_ns() == Some(0) {
                    return attempt(None);
                }
                continue;
            }
            // The flag measures time with another clock, which may be slightly faster.
            while !waker.woken.wait(left_ns().map(Duration::from_nanos)) {
                if left_ns() == Some(0) {
                    return attempt(None);
                }
            }
        }
    }

    /// Lets a receiver in a stream look again between a few yields, in place of a spin.
    ///
    /// A receiver that is faster than its sender runs out of messages all the time. If it parked then, the sender
    /// would have to wake it every few messages, which takes longer than sending them. The stream ends with the
    /// first wait that the yields do not cover, so lone messages park at once.
    fn yield_in_stream<T>(
        &mut self,
        clock: &Clock,
        deadline_ns: Option<u64>,
        attempt: &mut impl FnMut(Option<&Waker>) -> Option<T>,
    ) -> Option<T> {
        for _ in (0..YIELDS_MIN).take_while(|_| self.is_in_stream) {
            let now_ns = clock.now_ns();
            if deadline_ns.is_some_and(|it| now_ns >= it) || !crowd::try_yield(clock, now_ns) {
                break;
            }
            if let found @ Some(_) = attempt(None) {
                return found;
            }
        }
        self.is_in_stream = false;
        None
    }

    /// Polls `attempt` without sleeping, for as long as the engine's [`Idle`] setting allows.
    /// Returns `None` if that yields no value, and the caller then parks.
    ///
    /// `attempt` gets no waker here, so the other side does not pay for a wake-up.
    ///
    /// With [`Idle::Adaptive`], two things limit the cost of spinning:
    ///
    /// - If [`MISSES_MAX`] spins in a row end without a value, this handle's waits are evidently
    ///   long, and the next [`SKIPPED_WAITS`] park at once. Then it tries spinning again.
    /// - If as many threads wait as there are CPUs, the thread that would end this wait may need
    ///   this CPU. The spin then yields between polls, or ends if yielding has been slow.
    fn spin<T>(
        &mut self,
        clock: &Clock,
        deadline_ns: Option<u64>,
        attempt: &mut impl FnMut(Option<&Waker>) -> Option<T>,
    ) -> Option<T> {
        let ceiling_ns = match self.policy.idle {
            Idle::Park => return self.yield_in_stream(clock, deadline_ns, attempt),
            Idle::Adaptive { .. } if self.skip > 0 => {
                self.skip -= 1;
                // Spinning is suspended. This thread still counts as a waiter, because it needs a
                // CPU when it is woken, and those that spin must leave it one.
                crowd::join(clock.now_ns());
                return self.yield_in_stream(clock, deadline_ns, attempt);
            }
            // The first spin after a suspension may be a long one; see `LONG_SPIN_FACTOR`.
            Idle::Adaptive { ceiling_ns } => match std::mem::take(&mut self.is_long_spin_due) {
                true => ceiling_ns.saturating_mul(LONG_SPIN_FACTOR),
                false => ceiling_ns,
            },
            Idle::Busy => u64::MAX,
        };
        let start_ns = clock.now_ns();
        let end_ns = start_ns.saturating_add(ceiling_ns);
        // A program that chooses `Idle::Busy` has set a CPU aside for this thread, so it never
        // yields and is not counted.
        let is_crowded = ceiling_ns != u64::MAX && crowd::join(start_ns);
        let (mut now_ns, mut yields) = (start_ns, 0);
        let mut waker_ns = start_ns.saturating_add(BUSY_WAKER_NS);
        loop {
            // Even in a crowd, spin for a moment first: an answer that is already on its way
            // arrives sooner than a yield returns.
            let does_yield = is_crowded && now_ns.saturating_sub(start_ns) >= CROWDED_SPIN_NS;
            if does_yield {
                if !crowd::try_yield(clock, now_ns) {
                    break;
                }
                yields += 1;
            }
            // A clock read costs more than a poll, so poll many times for each. After a yield, poll
            // only once, and then give the CPU away again.
            let polls = if does_yield { 1 } else { SPINS_PER_CLOCK_READ };
            for _ in 0..polls {
                if let Some(value) = attempt(None) {
                    self.misses = 0;
                    return Some(value);
                }
                std::hint::spin_loop();
            }
            now_ns = clock.now_ns();
            if now_ns >= waker_ns {
                waker_ns = u64::MAX;
                if job_sends::is_in_job()
                    && let Some(value) = attempt(Some(&this_thread().waker))
                {
                    return Some(value);
                }
            }
            // The spin ends at its time limit, but not before `YIELDS_MIN` yields if it is
            // yielding. The caller's deadline ends it in any case.
            let is_over = now_ns >= end_ns && (!does_yield || yields >= YIELDS_MIN);
            if is_over || deadline_ns.is_some_and(|deadline_ns| now_ns >= deadline_ns) {
                break;
            }
        }
        (self.misses, self.is_in_stream) = (self.misses + 1, false);
        if self.misses >= MISSES_MAX {
            (self.misses, self.skip) = (0, SKIPPED_WAITS);
        }
        None
    }
}

/// Returns whether [`WaitPolicy::may_block`] holds for every engine.
pub(crate) fn may_always_block() -> bool {
    !on_shard_thread() && DRIVES.try_with(|it| it.borrow().is_empty()).unwrap_or(true)
}

/// Returns the default for handles: spin only if the shards leave a CPU free.
pub(crate) fn default_waiting(shards: usize, cpus: usize) -> Idle {
    if cpus > shards {
        Idle::Adaptive {
            ceiling_ns: SPIN_NS_DEFAULT,
        }
    } else {
        Idle::Park
    }
}

/// A waker that unparks one thread.
#[derive(Clone)]
struct ThreadWaker {
    woken: Arc<Flag>,
    waker: Waker,
}

impl ThreadWaker {
    fn new() -> ThreadWaker {
        let woken = Arc::new(Flag::default());
        let waker = Waker::from(Arc::clone(&woken));
        ThreadWaker { woken, waker }
    }
}

thread_local! {
    static WAKER: ThreadWaker = ThreadWaker::new();
    /// The ids of the engines that this thread drives.
    static DRIVES: RefCell<Vec<u32>> = const { RefCell::new(Vec::new()) };
}

fn this_thread() -> ThreadWaker {
    // The thread-local may already be destroyed during thread exit.
    WAKER
        .try_with(Clone::clone)
        .unwrap_or_else(|_| ThreadWaker::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_that_is_always_woken_ends_at_its_timeout() {
        let timeout = Some(Duration::from_millis(5));
        let found = Waiter::new(WaitPolicy::DETACHED).wait(timeout, |waker| {
            waker.inspect(|it| it.wake_by_ref());
            None::<()>
        });
        assert_eq!(found, None);
    }

    #[test]
    fn only_a_receiver_in_a_stream_looks_again_before_it_parks() {
        let mut waiter = Waiter::new(WaitPolicy::DETACHED);
        // Returns whether the wait has ended before it registered a waker. It ends at the second look.
        let mut looks_again = |total, is_late: bool| {
            waiter.note_received(total);
            let mut looks = 0..;
            let attempt = |waker: Option<&Waker>| {
                (waker.is_some() || (looks.next() == Some(1) && !is_late))
                    .then_some(waker.is_none())
            };
            waiter.wait(None, attempt).unwrap()
        };
        let steps = [(1, false), (9, false), (10, false), (11, true), (12, false)];
        assert_eq!(
            steps.map(|(total, is_late)| looks_again(total, is_late)),
            [false, true, true, false, false]
        );
    }
}
