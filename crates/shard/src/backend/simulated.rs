//! The world of a simulated engine: a clock that moves when there is nothing to do, a disk and metadata
//! that fail by chance (`pelton-fakes`), all from one seed.
//!
//! Turn loop, lanes, core and log are the real ones, driven by the caller ([`crate::Driver`]). The world
//! outlives the engine, as a machine does a process: after a crash the next one opens what is left.

use std::cell::{RefCell, RefMut};
use std::collections::VecDeque;
use std::fmt;
use std::path::PathBuf;
use std::rc::Rc;

use pelton_broker::storage::{DiskDone, DiskOp, DiskOpKind, Log, Options as LogOptions, Recovered};
use pelton_broker::{MetaOp, Now};
use pelton_fakes::{Chance, Disk, Fault, Meta};
use pelton_sys::{Clock, ManualClock};

use crate::SHARDS_MAX;
use crate::disk::Answer;
use crate::error::OpenError;
use crate::plan::Records;

/// When a world begins: in November 2023.
const START: Now = Now {
    mono_ns: 1_000_000_000,
    wall_ms: 1_700_000_000_000,
};
/// What a turn takes by the clock.
const TURN_NS: u64 = 1_000;
/// What an operation of the disk or the metadata takes at least, and how much longer it may take.
const OPERATION_NS: (u64, u64) = (10_000, 1_000_000);
/// One of so many reads goes wrong, in a way that the engine gets over by itself.
const READ_FAULTS_ONE_IN: u64 = 8;
/// Of several shards, one loses its CPU after one of so many turns, for up to so long.
const STALLS: (u64, u64) = (6, 400_000);

/// Everything around an engine that is made from a seed. Clones are the same world.
#[derive(Clone)]
pub struct World {
    inner: Rc<RefCell<Inner>>,
    /// Number of the engine's life that uses this clone; what an earlier one asks for is not heard.
    life: u64,
    /// The shard that uses it.
    shard: usize,
}

struct Inner {
    clock: Clock,
    hands: ManualClock,
    now: Now,
    chance: Chance,
    /// By shard.
    sides: Vec<Side>,
    meta: Meta,
    life: u64,
}

/// What one shard has of the world.
#[derive(Default)]
struct Side {
    disk: Disk,
    /// When each operation in flight of the disk ends, in its order.
    ends_ns: Vec<u64>,
    meta_ends_ns: u64,
    /// It takes no turn before this.
    stalled_until_ns: u64,
}

impl World {
    /// Nothing is on its disk, and everything that happens follows from `seed` and what the caller does.
    #[must_use]
    pub fn new(seed: u64) -> World {
        let (clock, hands) = Clock::manual();
        let mut inner = Inner {
            clock,
            hands,
            now: START,
            chance: Chance(seed),
            sides: vec![Side::default()],
            meta: Meta::new(SHARDS_MAX),
            life: 0,
        };
        inner.pass(0);
        World {
            inner: Rc::new(RefCell::new(inner)),
            shard: 0,
            life: 0,
        }
    }

    /// A number below `n`, which is not 0, for choices of the caller's own.
    #[must_use]
    pub fn below(&self, n: u64) -> u64 {
        self.inner.borrow_mut().chance.below(n)
    }

    /// Something goes wrong on the disk of a shard, at the next chance for it.
    pub fn fault(&self, shard: usize, fault: Fault) {
        let mut inner = self.inner.borrow_mut();
        let chance = inner.chance.draw();
        inner.sides[shard].disk.fault(fault, chance);
    }

    /// The next write of metadata by a shard fails.
    pub fn metadata_fault(&self, shard: usize) {
        self.inner.borrow_mut().meta.fail_next(shard);
    }

    /// One of several shards takes no turn for so many nanoseconds from now.
    pub fn stall(&self, shard: usize, ns: u64) {
        let mut inner = self.inner.borrow_mut();
        inner.sides[shard].stalled_until_ns = inner.now.mono_ns.saturating_add(ns);
    }

    /// The engine's process is gone, and with `power` the machine's memory too. What was in flight is
    /// there in part, as a whole, or not at all.
    pub fn crash(&self, power: bool) {
        let inner = &mut *self.inner.borrow_mut();
        inner.life += 1;
        for side in &mut inner.sides {
            side.ends_ns.clear();
            side.disk.crash(power, &mut inner.chance);
        }
        inner.meta.crash(&mut inner.chance);
    }

    /// The same world for a shard of an engine that is being opened.
    pub(crate) fn enter(&self, shard: usize) -> World {
        let mut known = self.inner.borrow_mut();
        if known.sides.len() <= shard {
            known.sides.resize_with(shard + 1, Side::default);
        }
        let (inner, life) = (Rc::clone(&self.inner), known.life);
        World { inner, life, shard }
    }

    /// When the shard gets its next turn, if it wants one at `wanted_ns` or when an operation ends.
    pub(crate) fn turn_ns(&self, wanted_ns: Option<u64>) -> Option<u64> {
        let inner = self.inner.borrow();
        let due_ns = wanted_ns.into_iter().chain(inner.next_end_ns(self.shard));
        Some(due_ns.min()?.max(inner.sides[self.shard].stalled_until_ns))
    }

    /// One of several shards has taken a turn: others may get ahead of it now.
    pub(crate) fn stall_by_chance(&self) {
        let (one_in, max_ns) = STALLS;
        if self.below(one_in) == 0 {
            self.stall(self.shard, self.below(max_ns));
        }
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.inner.borrow().now.mono_ns
    }

    /// Turns the clock on.
    pub(crate) fn pass(&self, ns: u64) {
        self.inner.borrow_mut().pass(ns);
    }

    /// An identity for a new log.
    pub(crate) fn log_id(&self) -> u128 {
        let chance = &mut self.inner.borrow_mut().chance;
        u128::from(chance.draw()) << 64 | u128::from(chance.draw()) | 1
    }

    pub(crate) fn clock(&self) -> Clock {
        self.inner.borrow().clock.clone()
    }

    pub(crate) fn records(&self) -> Records {
        self.inner.borrow().meta.records()
    }

    /// Recovers the log from what is on the disk, and carries out its repairs.
    pub(crate) fn recover(&self, options: LogOptions) -> Result<Recovered, OpenError> {
        let inner = &mut *self.inner.borrow_mut();
        let disk = &inner.sides[self.shard].disk;
        let mut read = |id, offset, into: &mut [u8]| disk.read(id, offset, into);
        let recovered = Log::recover(options, &disk.infos(), &mut read);
        let recovered = recovered.map_err(|source| OpenError::Recover {
            dir: PathBuf::from("(simulated)"),
            source,
        })?;
        for repair in &recovered.repairs {
            inner.sides[self.shard].disk.repair(repair);
        }
        Ok(recovered)
    }

    /// Starts an operation, or does it.
    pub(crate) fn submit(&self, op: DiskOp) -> Option<DiskDone> {
        let mut inner = self.of_this_life()?;
        let is_read = matches!(op.kind, DiskOpKind::Read { .. });
        if is_read && inner.chance.one_in(READ_FAULTS_ONE_IN) {
            let faults = [Fault::Read, Fault::ShortRead, Fault::Interrupt];
            let (which, chance) = (inner.chance.below(3), inner.chance.draw());
            inner.sides[self.shard]
                .disk
                .fault(faults[which as usize], chance);
        }
        let done = inner.sides[self.shard].disk.submit(op);
        if done.is_none() {
            let ends_ns = inner.end_ns();
            inner.sides[self.shard].ends_ns.push(ends_ns);
        }
        done
    }

    pub(crate) fn begin_meta(&self, op: MetaOp) {
        let Some(mut inner) = self.of_this_life() else {
            return;
        };
        if !inner.meta.in_flight(self.shard) {
            inner.sides[self.shard].meta_ends_ns = inner.end_ns();
        }
        inner.meta.begin(self.shard, op);
    }

    /// What has ended by now, in the order of its end; a turn's time passes.
    pub(crate) fn reap(&self, done: &mut VecDeque<Answer>) {
        let Some(mut inner) = self.of_this_life() else {
            return;
        };
        inner.pass(TURN_NS);
        while let Some(ends_ns) = inner.next_end_ns(self.shard)
            && ends_ns <= inner.now.mono_ns
        {
            inner.end_one(self.shard, ends_ns, done);
        }
    }

    /// Whether something has ended that nobody has been told of.
    pub(crate) fn is_due(&self) -> bool {
        self.of_this_life().is_some_and(|inner| {
            let next_ns = inner.next_end_ns(self.shard);
            next_ns.is_some_and(|ends_ns| ends_ns <= inner.now.mono_ns)
        })
    }

    /// Everything in flight ends now; how much that was.
    pub(crate) fn finish(&self, done: &mut VecDeque<Answer>) -> usize {
        let Some(mut inner) = self.of_this_life() else {
            return 0;
        };
        let before = done.len();
        while let Some(ends_ns) = inner.next_end_ns(self.shard) {
            inner.end_one(self.shard, ends_ns, done);
        }
        done.len() - before
    }

    /// Turns the clock on by `ns`, or to the next end of an operation if that comes first. False, and it
    /// stands still, if nothing would ever end the sleep.
    pub(crate) fn sleep(&self, ns: Option<u64>) -> bool {
        let mut inner = self.inner.borrow_mut();
        let end_ns = inner
            .next_end_ns(self.shard)
            .filter(|_| inner.life == self.life);
        let end_ns = end_ns.map(|ends_ns| ends_ns.saturating_sub(inner.now.mono_ns));
        let until = [ns.filter(|&ns| ns < u64::MAX), end_ns];
        let Some(ns) = until.into_iter().flatten().min() else {
            return false;
        };
        inner.pass(ns);
        true
    }

    fn of_this_life(&self) -> Option<RefMut<'_, Inner>> {
        let inner = self.inner.borrow_mut();
        (inner.life == self.life).then_some(inner)
    }
}

impl Inner {
    fn pass(&mut self, ns: u64) {
        let mono_ns = self.now.mono_ns + ns;
        self.now = Now {
            mono_ns,
            wall_ms: START.wall_ms + (mono_ns - START.mono_ns) / 1_000_000,
        };
        self.hands.set_ns(self.now.mono_ns);
        self.hands.set_wall_ms(self.now.wall_ms);
    }

    /// When something ends that begins now.
    fn end_ns(&mut self) -> u64 {
        let (least_ns, more_ns) = OPERATION_NS;
        self.now.mono_ns + least_ns + self.chance.below(more_ns)
    }

    fn next_end_ns(&self, shard: usize) -> Option<u64> {
        let meta = Some(self.sides[shard].meta_ends_ns).filter(|_| self.meta.in_flight(shard));
        self.sides[shard].ends_ns.iter().copied().chain(meta).min()
    }

    /// Ends the operation that is due at this time.
    fn end_one(&mut self, shard: usize, ends_ns: u64, done: &mut VecDeque<Answer>) {
        if let Some(at) = self.sides[shard]
            .ends_ns
            .iter()
            .position(|&other| other == ends_ns)
        {
            self.sides[shard].ends_ns.remove(at);
            done.push_back(Answer::Disk(self.sides[shard].disk.complete(at)));
        } else if let Some(written) = self.meta.complete(shard) {
            done.push_back(Answer::Meta(written));
            self.sides[shard].meta_ends_ns = self.end_ns();
        }
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inner = self.inner.borrow();
        f.debug_struct("World")
            .field("now", &inner.now)
            .field("life", &inner.life)
            .finish_non_exhaustive()
    }
}
