//! Runs shards on the caller's thread.

use std::cell::Cell;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use pelton_broker::earlier;
use pelton_sys::fork::Process;
use pelton_sys::{Poller, nanos};

use crate::backend::simulated::World;
use crate::event_loop::shutdown::ShardReport;
use crate::lifecycle::runtime::ExitGuard;
use crate::port::ON_SHARD_THREAD;
use crate::turn::{Shard, Work};

/// Enough turns to fill the default windows of a few consumers.
const DISPATCH_TURNS_MAX: u32 = 64;

/// Owns the single shard of a driven engine, or all shards of a simulated one. It is not `Send`,
/// because an io_uring is bound to the thread that created it.
///
/// The engine makes progress only in [`Driver::run_once`]. Dropping the driver aborts it. In a forked
/// child the driver leaks the shards, because their rings and files are the parent's.
///
/// ```compile_fail,E0277
/// fn can_move_to_another_thread<T: Send>() {}
/// can_move_to_another_thread::<pelton_shard::Driver>();
/// ```
pub struct Driver {
    shards: Vec<DrivenShard>,
    /// Set for a simulated engine. Its generator picks the shard that runs next.
    world: Option<World>,
    /// What the caller's own poller waits for. The shards' pollers are nested in it.
    descriptor: Poller,
    watch: Cell<Watch>,
    process: Process,
    /// `process` while [`Driver::run_once`] needs only a turn: there is no disk, and nobody has the
    /// descriptor. One comparison then also rules out a fork.
    plain_in: Cell<Process>,
}

/// The state of a driver's descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Watch {
    /// Nobody has asked for it, so it is not kept up to date.
    Unused,
    /// It stays readable until the next [`Driver::run_once`].
    Readable,
    /// New work or a deadline makes it readable.
    Armed { was_idle: bool },
}

/// One shard of a driver.
pub(super) struct DrivenShard {
    /// `Drop` takes the shard out. Without `ManuallyDrop`, every crate that holds a driver would
    /// still compile the code that drops a whole broker.
    shard: ManuallyDrop<Option<Shard>>,
    guard: ExitGuard,
    /// When its simulated sleep times out, in monotonic nanoseconds.
    wake_ns: Option<u64>,
}

impl Driver {
    pub(super) fn new(
        shards: Vec<DrivenShard>,
        world: Option<World>,
        has_disk: bool,
    ) -> io::Result<Driver> {
        let descriptor = Poller::new()?;
        for shard in shards.iter().flat_map(|it| &*it.shard) {
            descriptor.nest(shard.poller())?;
        }
        let process = Process::default();
        Ok(Driver {
            shards,
            world,
            descriptor,
            watch: Cell::new(Watch::Unused),
            process,
            plain_in: Cell::new(if has_disk { Process::NONE } else { process }),
        })
    }

    /// Runs one turn, which never blocks and takes at most 64 lane items. Does nothing after
    /// shutdown.
    ///
    /// Call it until [`Work::items`] is 0 and [`Work::more`] is false. Then wait for input or for
    /// [`Work::next_deadline_ns`], with [`Driver::park`] or the driver's descriptor.
    #[inline]
    pub fn run_once(&mut self) -> Work {
        match &mut self.shards[..] {
            [shard] if self.plain_in.get().is_current() => shard.turn(),
            _ if self.watch.get() == Watch::Unused || !self.process.is_current() => self.step(),
            _ => self.run_watched(),
        }
    }

    /// Like [`Driver::run_once`], for a loop that waits with [`Driver::park`]. It leaves the
    /// descriptor readable.
    pub fn step(&mut self) -> Work {
        self.take_over();
        let mut work = match &mut self.shards[..] {
            [driven] => {
                let mut work = driven.turn();
                let poll_ns = driven.shard.as_ref().and_then(Shard::poll_deadline);
                work.next_deadline_ns = earlier(work.next_deadline_ns, poll_ns);
                work
            }
            _ => self.run_one_of_several(),
        };
        if let Some(world) = &self.world {
            work.next_deadline_ns = earlier(work.next_deadline_ns, world.next_alarm_ns());
        }
        work
    }

    /// Runs a turn, and then leaves the shards as if they were parked. Work that remains raises a new
    /// event, so an edge-triggered caller may stop after any turn.
    #[inline(never)]
    fn run_watched(&mut self) -> Work {
        const BROKEN: &str = "the driver's own descriptors are open";
        let watch = self.watch.replace(Watch::Readable);
        if self.world.is_some() && watch == (Watch::Armed { was_idle: true }) {
            self.park(Duration::MAX);
        }
        for shard in self.running() {
            shard.disarm();
            // An entry that bypassed the shard would reach the loop's consumers without an event.
            shard.disable_tails();
        }
        self.descriptor.wait(Some(0)).expect(BROKEN);
        let work = self.step();
        // Simulated time passes only in the next call, so that is due at once.
        let is_due = work.more || (self.world.is_some() && work.next_deadline_ns.is_some());
        let timeout_ns = match is_due {
            true => Some(0),
            false => (self.running())
                .filter_map(|shard| shard.arm(shard.next_deadline(), None))
                .min(),
        };
        self.descriptor.set_timeout(timeout_ns).expect(BROKEN);
        let was_idle = work.items == 0 && !work.more;
        self.watch.set(Watch::Armed { was_idle });
        work
    }

    /// Precedes every use of the shards outside [`Driver::run_once`]. Such a use consumes wake-ups and
    /// changes deadlines, so the descriptor has to ask for that call.
    fn take_over(&mut self) {
        if !self.process.is_current() {
            self.shards.iter_mut().for_each(DrivenShard::leak);
        } else if let Watch::Armed { .. } = self.watch.get() {
            self.make_readable();
        }
    }

    fn make_readable(&self) {
        self.watch.set(Watch::Readable);
        self.descriptor.notifier().wake();
    }

    fn running(&mut self) -> impl Iterator<Item = &mut Shard> {
        self.shards.iter_mut().flat_map(|it| &mut *it.shard)
    }

    /// Runs the turns that dispatch what producers have appended to shared tails, if a pass waits for
    /// that. A receipt from the shard would have followed those turns. Also runs the passes that a turn has
    /// left out because a request was waiting.
    pub fn dispatch_appends(&mut self) {
        self.take_over();
        for driven in &mut self.shards {
            if driven.shard.as_mut().is_some_and(Shard::take_undispatched) {
                let _ = (0..DISPATCH_TURNS_MAX).all(|_| driven.turn().more);
                driven.wake_ns = Some(0);
            }
        }
    }

    fn run_one_of_several(&mut self) -> Work {
        let Some(world) = &self.world else {
            return self.shards[0].turn();
        };
        let now_ns = world.now_ns();
        let (mut due, mut idle) = (Vec::new(), Work::default());
        for driven in &mut self.shards {
            match driven.turn_ns() {
                Some(ns) if ns <= now_ns => due.push(driven),
                later => idle.next_deadline_ns = earlier(idle.next_deadline_ns, later),
            }
        }
        let items = match due.len() as u64 {
            0 => return idle,
            count => due[world.below(count) as usize].simulated_turn(),
        };
        let next_deadline_ns = self
            .shards
            .iter_mut()
            .filter_map(DrivenShard::turn_ns)
            .min();
        Work {
            items,
            more: true,
            next_deadline_ns,
        }
    }

    /// Sleeps until there is work or `at_most` has passed; `Duration::MAX` means no limit. Returns
    /// false if the engine is simulated and nothing would ever end the sleep.
    pub fn park(&mut self, mut at_most: Duration) -> bool {
        self.take_over();
        if let Some(world) = &self.world
            && let Some(alarm_ns) = world.next_alarm_ns()
        {
            at_most = at_most.min(Duration::from_nanos(alarm_ns - world.now_ns()));
        }
        if let Some(world) = &self.world
            && self.shards.len() > 1
        {
            let turns = self.shards.iter_mut().filter_map(DrivenShard::turn_ns);
            let waits = turns.map(|ns| ns.saturating_sub(world.now_ns()));
            let bound = Some(nanos(at_most)).filter(|&ns| ns < u64::MAX);
            let sleep_ns = waits.chain(bound).min();
            world.advance(sleep_ns.unwrap_or(0));
            return sleep_ns.is_some();
        }
        let Some(shard) = &mut *self.shards[0].shard else {
            return false;
        };
        shard.park(shard.next_deadline(), Some(nanos(at_most)))
    }

    /// Advances a simulated clock to its next alarm, after the engine has stopped. Returns false if there is
    /// none.
    pub fn skip_to_alarm(&self) -> bool {
        let Some(world) = &self.world else {
            return false;
        };
        let alarm_ns = world.next_alarm_ns();
        alarm_ns
            .inspect(|ns| world.advance(ns - world.now_ns()))
            .is_some()
    }

    /// Returns true if the engine is running on simulated time.
    #[must_use]
    pub fn is_simulated(&self) -> bool {
        self.world.is_some() && !self.is_done()
    }

    /// Stops immediately without draining, like dropping the driver.
    pub fn abort(&mut self) {
        self.take_over();
        self.shards.iter_mut().for_each(DrivenShard::finish);
    }

    /// Returns true if every shard has stopped.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.shards.iter().all(|it| it.shard.is_none())
    }

    /// Returns the report once [`Driver::is_done`]. With several shards, prefers an unclean one.
    #[must_use]
    pub fn report(&self) -> Option<&ShardReport> {
        let reports = self.shards.iter().filter_map(|it| it.guard.report());
        reports.min_by_key(|report| (report.stored, report.clean))
    }

    /// Drives an orderly shutdown for at most `wait`, plus up to 1 s for the disk. With several shards, the
    /// report counts the losses of all.
    pub fn shutdown(&mut self, wait: Duration) -> Option<ShardReport> {
        self.take_over();
        for shard in self.shards.iter().flat_map(|it| &*it.shard) {
            shard.request_shutdown(wait);
        }
        while !self.is_done() {
            let work = self.step();
            if work.items == 0 && !work.more {
                self.park(wait);
            }
        }
        let all = || self.shards.iter().filter_map(|it| it.guard.report());
        Some(ShardReport {
            discarded_messages: all().map(|it| it.discarded_messages).sum(),
            unseen_failures: all().map(|it| it.unseen_failures).sum(),
            ..self.report()?.clone()
        })
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.abort();
    }
}

impl DrivenShard {
    pub(super) fn new(shard: Shard, guard: ExitGuard) -> DrivenShard {
        DrivenShard {
            shard: ManuallyDrop::new(Some(shard)),
            guard,
            wake_ns: Some(0),
        }
    }

    #[inline(always)]
    fn turn(&mut self) -> Work {
        let Some(shard) = &mut *self.shard else {
            return Work::default();
        };
        let before = ON_SHARD_THREAD.replace(true);
        let mut work = shard.turn();
        ON_SHARD_THREAD.set(before);
        if shard.may_need_retry(work.items) {
            work.next_deadline_ns = shard.with_retry(work.next_deadline_ns);
        }
        shard.shared().suspend_heartbeat();
        if shard.is_stopped() {
            self.finish();
        }
        work
    }

    /// Runs a turn and then sleeps as a thread would, so that the simulation exposes lost wake-ups.
    fn simulated_turn(&mut self) -> u32 {
        let work = self.turn();
        if let Some(shard) = &mut *self.shard {
            let sleep_ns = shard.timeout_ns(work.next_deadline_ns, work.more.then_some(0));
            if let Some(world) = shard.world() {
                self.wake_ns = sleep_ns.map(|ns| world.now_ns().saturating_add(ns));
                world.stall_randomly();
            }
        }
        work.items
    }

    /// Returns when a simulated shard runs next, unless input arrives earlier.
    fn turn_ns(&mut self) -> Option<u64> {
        let shard = self.shard.as_mut()?;
        let wanted_ns = shard.has_work().then_some(0).or(self.wake_ns);
        shard.world()?.turn_ns(wanted_ns)
    }

    fn leak(&mut self) {
        std::mem::forget(self.shard.take());
        self.guard.leak();
    }

    #[cold]
    #[inline(never)]
    fn finish(&mut self) {
        if let Some(shard) = self.shard.take() {
            self.guard.exit(shard.finish());
        }
    }
}

impl Drop for DrivenShard {
    fn drop(&mut self) {
        self.finish();
    }
}

/// The descriptor is readable whenever [`Driver::run_once`] is due.
impl AsFd for Driver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        if self.watch.get() == Watch::Unused && self.process.is_current() {
            self.plain_in.set(Process::NONE);
            self.make_readable();
        }
        self.descriptor.as_fd()
    }
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Driver")
            .field("done", &self.is_done())
            .finish_non_exhaustive()
    }
}
