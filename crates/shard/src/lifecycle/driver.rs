//! Runs shards on the caller's thread.

use std::time::Duration;

use pelton_sys::nanos;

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
/// The engine makes progress only in [`Driver::run_once`]. Dropping the driver aborts it.
///
/// ```compile_fail,E0277
/// fn can_move_to_another_thread<T: Send>() {}
/// can_move_to_another_thread::<pelton_shard::Driver>();
/// ```
pub struct Driver {
    shards: Vec<DrivenShard>,
    /// Set for a simulated engine. Its generator picks the shard that runs next.
    world: Option<World>,
}

/// One shard of a driver.
pub(super) struct DrivenShard {
    shard: Option<Shard>,
    guard: ExitGuard,
    /// When its simulated sleep times out, in monotonic nanoseconds.
    wake_ns: Option<u64>,
}

impl Driver {
    pub(super) fn new(shards: Vec<DrivenShard>, world: Option<World>) -> Driver {
        Driver { shards, world }
    }

    /// Runs one turn, which never blocks and takes at most 64 lane items. Does nothing after
    /// shutdown.
    ///
    /// Call it until [`Work::items`] is 0 and [`Work::more`] is false. Then wait for input or for
    /// [`Work::next_deadline_ns`], for example with [`Driver::park`].
    #[inline]
    pub fn run_once(&mut self) -> Work {
        match &mut self.shards[..] {
            [shard] => shard.turn(),
            _ => self.run_one_of_several(),
        }
    }

    /// Runs the turns that dispatch what producers have appended to shared tails, if a pass waits for
    /// that. A receipt from the shard would have followed those turns.
    pub fn dispatch_appends(&mut self) {
        for driven in &mut self.shards {
            if driven.shard.as_ref().is_some_and(Shard::has_appends) {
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
        let mut due: Vec<_> = self.shards.iter_mut().collect();
        due.retain_mut(|it| it.turn_ns().is_some_and(|ns| ns <= now_ns));
        let more = !due.is_empty();
        let items = match due.len() as u64 {
            0 => 0,
            count => due[world.below(count) as usize].simulated_turn(),
        };
        let next_deadline_ns = self
            .shards
            .iter_mut()
            .filter_map(DrivenShard::turn_ns)
            .min();
        Work {
            items,
            more,
            next_deadline_ns,
        }
    }

    /// Sleeps until there is work or `at_most` has passed; `Duration::MAX` means no limit. Returns
    /// false if the engine is simulated and nothing would ever end the sleep.
    pub fn park(&mut self, at_most: Duration) -> bool {
        if let (Some(world), 2..) = (&self.world, self.shards.len()) {
            let turns = self.shards.iter_mut().filter_map(DrivenShard::turn_ns);
            let waits = turns.map(|ns| ns.saturating_sub(world.now_ns()));
            let bound = Some(nanos(at_most)).filter(|&ns| ns < u64::MAX);
            let sleep_ns = waits.chain(bound).min();
            world.advance(sleep_ns.unwrap_or(0));
            return sleep_ns.is_some();
        }
        let Some(shard) = &mut self.shards[0].shard else {
            return false;
        };
        shard.park(shard.next_deadline(), Some(nanos(at_most)))
    }

    /// Returns true if the engine is running on simulated time.
    #[must_use]
    pub fn is_simulated(&self) -> bool {
        self.world.is_some() && !self.is_done()
    }

    /// Stops immediately without draining, like dropping the driver.
    pub fn abort(&mut self) {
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
        reports.min_by_key(|report| report.clean)
    }

    /// Drives an orderly shutdown for at most `wait`, plus up to 1 s for the disk.
    pub fn shutdown(&mut self, wait: Duration) -> Option<ShardReport> {
        for shard in self.shards.iter().flat_map(|it| &it.shard) {
            shard.request_shutdown(wait);
        }
        while !self.is_done() {
            let work = self.run_once();
            if work.items == 0 && !work.more {
                self.park(wait);
            }
        }
        self.report().cloned()
    }
}

impl DrivenShard {
    pub(super) fn new(shard: Shard, guard: ExitGuard) -> DrivenShard {
        DrivenShard {
            shard: Some(shard),
            guard,
            wake_ns: Some(0),
        }
    }

    #[inline(always)]
    fn turn(&mut self) -> Work {
        let Some(shard) = &mut self.shard else {
            return Work::default();
        };
        let before = ON_SHARD_THREAD.replace(true);
        let work = shard.turn();
        ON_SHARD_THREAD.set(before);
        shard.shared().suspend_heartbeat();
        if shard.is_stopped() {
            self.finish();
        }
        work
    }

    /// Runs a turn and then sleeps as a thread would, so that the simulation exposes lost wake-ups.
    fn simulated_turn(&mut self) -> u32 {
        let work = self.turn();
        if let Some(shard) = &mut self.shard {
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

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Driver")
            .field("done", &self.is_done())
            .finish_non_exhaustive()
    }
}
