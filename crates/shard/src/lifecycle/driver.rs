//! The caller-driven mode: a shard without a thread of its own.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_channel::Sender;
use pelton_sys::nanos;

use crate::plan::Resources;
use crate::port::ON_SHARD_THREAD;
use crate::simulated::World;
use crate::spawn::end_shard;
use crate::stop::ShardReport;
use crate::turn::{Shard, Work};

/// Owns the one shard of a driven engine, or all of a simulated one. It cannot leave its thread: the
/// kernel ties a ring to the thread that made it.
///
/// Nothing happens between calls: requests are answered, entries stored and handed over in
/// [`Driver::run_once`]. Dropped, it stops the shard as an abort does.
///
/// ```compile_fail,E0277
/// fn can_move_to_another_thread<T: Send>() {}
/// can_move_to_another_thread::<pelton_shard::Driver>();
/// ```
pub struct Driver {
    shards: Vec<Driven>,
    /// Of a simulated engine. Its chance says which of several shards takes the next turn.
    world: Option<World>,
}

/// One shard of a driver.
pub(crate) struct Driven {
    shard: Option<Shard>,
    resources: Option<Arc<Resources>>,
    report: Arc<OnceLock<ShardReport>>,
    ended: Option<Sender<Infallible>>,
    /// Of one of several: when its sleep would end by itself, monotonic nanoseconds.
    wake_ns: Option<u64>,
}

impl Driver {
    pub(crate) fn new(shards: Vec<Driven>, world: Option<World>) -> Driver {
        Driver { shards, world }
    }

    /// One turn: never sleeps, takes at most 64 items of the lanes. Call it until its
    /// [`Work::items`] is 0 and [`Work::more`] false; then wait as you like ([`Driver::park`] is one
    /// way) until something was pushed or the deadline it names. After a shutdown it does nothing.
    pub fn run_once(&mut self) -> Work {
        let (Some(world), 2..) = (&self.world, self.shards.len()) else {
            return self.shards[0].turn();
        };
        let now_ns = world.now_ns();
        let mut due: Vec<_> = self.shards.iter_mut().collect();
        due.retain_mut(|it| it.turn_ns().is_some_and(|ns| ns <= now_ns));
        let more = !due.is_empty();
        let items = match due.len() as u64 {
            0 => 0,
            count => due[world.below(count) as usize].turn_among_others(),
        };
        let next_deadline_ns = self.shards.iter_mut().filter_map(Driven::turn_ns).min();
        Work {
            items,
            more,
            next_deadline_ns,
        }
    }

    /// Sleeps until there is something to do, for at most `at_most`. False if the engine is simulated
    /// and nothing would ever end the sleep; `Duration::MAX` is no bound.
    pub fn park(&mut self, at_most: Duration) -> bool {
        if let (Some(world), 2..) = (&self.world, self.shards.len()) {
            let turns = self.shards.iter_mut().filter_map(Driven::turn_ns);
            let waits = turns.map(|ns| ns.saturating_sub(world.now_ns()));
            let bound = Some(nanos(at_most)).filter(|&ns| ns < u64::MAX);
            let sleep_ns = waits.chain(bound).min();
            world.pass(sleep_ns.unwrap_or(0));
            return sleep_ns.is_some();
        }
        let Some(shard) = &mut self.shards[0].shard else {
            return false;
        };
        shard.park(shard.next_deadline(), Some(nanos(at_most)))
    }

    /// Whether its time is that of a simulated world.
    #[must_use]
    pub fn is_simulated(&self) -> bool {
        self.world.is_some() && !self.is_done()
    }

    /// Ends the shard at once, as a dropped driver does.
    pub fn abort(&mut self) {
        self.shards.iter_mut().for_each(Driven::end);
    }

    /// Whether the shard has stopped.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.shards.iter().all(|it| it.shard.is_none())
    }

    /// What the stop came to, once [`Driver::is_done`]; of several shards, the first that was not clean.
    #[must_use]
    pub fn report(&self) -> Option<&ShardReport> {
        let reports = self.shards.iter().filter_map(|it| it.report.get());
        reports.min_by_key(|report| report.clean)
    }

    /// Stops the shard and drives it to its end, for at most `wait` (and up to 1 s for the disk).
    pub fn shutdown(&mut self, wait: Duration) -> Option<ShardReport> {
        for shard in self.shards.iter().flat_map(|it| &it.shard) {
            let deadline_ns = shard.clock.now_ns().saturating_add(nanos(wait));
            shard.shared.stop(deadline_ns, false);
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

impl Driven {
    pub(crate) fn new(
        shard: Shard,
        resources: Arc<Resources>,
        report: Arc<OnceLock<ShardReport>>,
        ended: Sender<Infallible>,
    ) -> Driven {
        Driven {
            shard: Some(shard),
            resources: Some(resources),
            report,
            ended: Some(ended),
            wake_ns: Some(0),
        }
    }

    fn turn(&mut self) -> Work {
        let Some(shard) = &mut self.shard else {
            return Work::default();
        };
        let before = ON_SHARD_THREAD.replace(true);
        let work = shard.turn();
        ON_SHARD_THREAD.set(before);
        shard.shared.suspend_heartbeat();
        if shard.is_stopped() {
            self.end();
        }
        work
    }

    /// A turn, after which it sleeps as its thread would: a wake-up that is lost there is lost here.
    fn turn_among_others(&mut self) -> u32 {
        let work = self.turn();
        if let Some(shard) = &mut self.shard {
            let sleep_ns = shard.timeout_ns(work.next_deadline_ns, work.more.then_some(0));
            self.wake_ns = sleep_ns.map(|ns| shard.clock.now_ns().saturating_add(ns));
            if let Some(world) = shard.disk.world() {
                world.stall_by_chance();
            }
        }
        work.items
    }

    /// When one of several takes its next turn, unless something comes for it before.
    fn turn_ns(&mut self) -> Option<u64> {
        let shard = self.shard.as_mut()?;
        let wanted_ns = shard.has_work().then_some(0).or(self.wake_ns);
        shard.disk.world()?.turn_ns(wanted_ns)
    }

    fn end(&mut self) {
        if let Some(shard) = self.shard.take() {
            end_shard(shard, &self.report);
        }
        self.resources = None;
        self.ended = None;
    }
}

impl Drop for Driven {
    fn drop(&mut self) {
        self.end();
    }
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Driver")
            .field("done", &self.is_done())
            .finish_non_exhaustive()
    }
}
