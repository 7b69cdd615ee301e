//! The environment of a simulated engine: a virtual clock, and disks and metadata with random
//! faults (`pelton_broker::fake`), all derived from one seed.
//!
//! The event loop, broker and log are the real ones, run by a [`crate::Driver`]. The world outlives
//! the engine, so after a crash the next engine recovers what is left.

use std::cell::{RefCell, RefMut};
use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use pelton_broker::fake::{Disk, Fault, Meta, Rng, SimulatedSpools, SimulatedTail};
use pelton_broker::storage::{DiskDone, DiskOp, DiskOpKind, Options as LogOptions, Recovered};
use pelton_broker::{MetaOp, Now};
use pelton_ordered::OrderedSet;
use pelton_sys::{Clock, Kv, ManualClock};

use crate::SHARDS_MAX;
use crate::backend::BackendDone;
use crate::backend::alarms::Alarms;
use crate::backend::layout::{
    META_FILE, Records, count_shards, failed, list_segments, open_dir, shard_dir,
};
use crate::error::OpenError;

/// The initial time, in November 2023.
const START: Now = Now {
    mono_ns: 1_000_000_000,
    wall_ms: 1_700_000_000_000,
};
/// What errors show in place of a path.
const SIMULATED_DIR: &str = "(simulated)";
/// Simulated duration of a turn.
const TURN_NS: u64 = 1_000;
/// Minimum latency and maximum jitter of a disk or metadata operation.
const OPERATION_NS: (u64, u64) = (10_000, 1_000_000);
/// One in this many reads has a transient fault.
const READ_FAULTS_ONE_IN: u64 = 8;
/// With several shards: one in how many turns is followed by a preemption, and its maximum length.
const STALLS: (u64, u64) = (6, 400_000);

/// A deterministic environment for an engine. Clones share it.
#[derive(Clone)]
pub struct World {
    inner: Rc<RefCell<Inner>>,
    /// Crashes before this clone's engine was opened. Operations from earlier epochs are ignored.
    epoch: u64,
    shard: usize,
}

struct Inner {
    clock: Clock,
    manual_clock: ManualClock,
    now: Now,
    /// The sum of all steps of the wall clock.
    wall_offset_ms: i64,
    alarms: Alarms,
    rng: Rng,
    /// Indexed by shard.
    devices: Vec<ShardDevice>,
    meta: Meta,
    written_keys: OrderedSet<String>,
    epoch: u64,
    maps_tails: bool,
    lingers: bool,
}

#[derive(Default)]
struct ShardDevice {
    disk: Disk,
    /// Completion times of the disk's operations in flight, in the disk's order.
    due_ns: Vec<u64>,
    meta_due_ns: u64,
    /// The shard runs no turn before this time.
    stalled_until_ns: u64,
    tail: Option<SimulatedTail>,
    /// They have their own random numbers, so that they change no run in which nobody writes to them.
    spools: Option<(SimulatedSpools, Rng)>,
}

impl World {
    /// Creates a world with empty disks. Its behaviour depends only on `seed` and the caller.
    #[must_use]
    pub fn new(seed: u64) -> World {
        let (clock, manual_clock) = Clock::manual();
        let mut inner = Inner {
            clock,
            manual_clock,
            now: START,
            wall_offset_ms: 0,
            alarms: Alarms::default(),
            rng: Rng(seed),
            devices: vec![ShardDevice::default()],
            meta: Meta::new(SHARDS_MAX),
            written_keys: OrderedSet::new(),
            epoch: 0,
            maps_tails: false,
            lingers: false,
        };
        inner.advance(0);
        World {
            inner: Rc::new(RefCell::new(inner)),
            shard: 0,
            epoch: 0,
        }
    }

    /// Copies a data directory to the simulated disks.
    ///
    /// # Errors
    /// Fails if it cannot be read.
    pub fn load(&self, dir: &Path) -> Result<(), OpenError> {
        let dir = &open_dir(dir)?;
        let records = Kv::open_at(&dir.join(META_FILE)).and_then(|kv| kv.load());
        let inner = &mut *self.inner.borrow_mut();
        inner.meta.extend(records.map_err(OpenError::Metadata)?);
        let shards = count_shards(dir)?.max(inner.devices.len());
        inner.devices.resize_with(shards, ShardDevice::default);
        for (shard, device) in (0..).zip(&mut inner.devices) {
            let folder = shard_dir(dir, shard);
            for info in list_segments(&folder)? {
                let path = folder.join(info.id.to_string());
                let bytes = path.read().map_err(failed(&path))?;
                device.disk.insert(info.id, bytes);
            }
        }
        Ok(())
    }

    /// Sets whether the engines that are opened from now on have a mapped tail.
    pub fn map_tails(&self, is_mapped: bool) {
        self.inner.borrow_mut().maps_tails = is_mapped;
    }

    /// Sets whether the engines that are opened from now on time their writes and acks as a shard thread does.
    pub fn set_lingering(&self, lingers: bool) {
        self.inner.borrow_mut().lingers = lingers;
    }

    pub(crate) fn lingers(&self) -> bool {
        self.inner.borrow().lingers
    }

    /// Sets the bytes that the files of a shard can take before they reach the margin of its disk. Only an
    /// engine that is opened after the first call looks for a margin.
    pub fn limit_disk(&self, shard: usize, bytes: u64) {
        self.for_shard(shard).inner.borrow_mut().devices[shard]
            .disk
            .bytes_max = Some(bytes);
    }

    /// Returns a random number below `n`, which must not be 0.
    #[must_use]
    pub fn below(&self, n: u64) -> u64 {
        self.inner.borrow_mut().rng.below(n)
    }

    /// Injects a fault into the next matching operation on a shard's disk.
    pub fn fault(&self, shard: usize, fault: Fault) {
        let mut inner = self.inner.borrow_mut();
        let random = inner.rng.draw();
        let device = &mut inner.devices[shard];
        device.disk.fault(fault, random);
        if let (Fault::Write, Some((spools, _))) = (fault, &mut device.spools) {
            spools.fail_next_write();
        }
    }

    /// Returns whether a sync of a shard's disk has failed since the last crash.
    #[must_use]
    pub fn has_failed_sync(&self, shard: usize) -> bool {
        self.inner.borrow().devices[shard].disk.sync_failed
    }

    /// Removes the shard's spools, as a clean shutdown does.
    pub(crate) fn remove_spools(&self) {
        if let Some(mut inner) = self.current() {
            inner.devices[self.shard].spools = None;
        }
    }

    /// Fails the next metadata write of a shard.
    pub fn metadata_fault(&self, shard: usize) {
        self.inner.borrow_mut().meta.fail_next(shard);
    }

    /// Returns the keys of the metadata writes that have begun since the last call.
    #[must_use]
    pub fn take_written_keys(&self) -> Vec<String> {
        let keys = std::mem::take(&mut self.inner.borrow_mut().written_keys);
        keys.into_iter().collect()
    }

    /// Suspends one of several shards for `ns` nanoseconds.
    pub fn stall(&self, shard: usize, ns: u64) {
        let mut inner = self.inner.borrow_mut();
        inner.devices[shard].stalled_until_ns = inner.now.mono_ns.saturating_add(ns);
    }

    /// Sets the wall clock forward by `ms`, or back if that is negative.
    pub fn step_wall_clock(&self, ms: i64) {
        let mut inner = self.inner.borrow_mut();
        inner.wall_offset_ms = inner.wall_offset_ms.saturating_add(ms);
        inner.advance(0);
    }

    /// Returns a future that completes `ns` nanoseconds from now.
    pub fn alarm(&self, ns: u64) -> impl Future<Output = ()> + Send + use<> {
        let inner = self.inner.borrow();
        let sleep = inner
            .alarms
            .sleep_until(inner.now.mono_ns.saturating_add(ns));
        inner.alarms.ring(inner.now.mono_ns);
        sleep
    }

    /// Returns the time of the next [alarm](World::alarm), unless that never comes.
    pub(crate) fn next_alarm_ns(&self) -> Option<u64> {
        let next_ns = self.inner.borrow().alarms.next_ns();
        next_ns.filter(|&ns| ns < u64::MAX)
    }

    /// Simulates a process crash, or with `power` a power loss. Each operation in flight takes
    /// effect fully, partly or not at all.
    pub fn crash(&self, power: bool) {
        let inner = &mut *self.inner.borrow_mut();
        inner.epoch += 1;
        for device in &mut inner.devices {
            device.due_ns.clear();
            device.disk.crash(power, &mut inner.rng);
            if let Some(tail) = device.tail.as_mut().filter(|_| power) {
                tail.cut_power();
            }
            if let Some((spools, rng)) = device.spools.as_mut().filter(|_| power) {
                spools.cut_power(rng);
            }
        }
        inner.meta.crash(&mut inner.rng);
    }

    /// Returns a handle for one shard of an engine that is being opened.
    pub(crate) fn for_shard(&self, shard: usize) -> World {
        let mut state = self.inner.borrow_mut();
        if state.devices.len() <= shard {
            state.devices.resize_with(shard + 1, ShardDevice::default);
        }
        let (inner, epoch) = (Rc::clone(&self.inner), state.epoch);
        World {
            inner,
            epoch,
            shard,
        }
    }

    /// Returns when the shard runs next: at `wanted_ns` or the next completion, after any stall.
    pub(crate) fn turn_ns(&self, wanted_ns: Option<u64>) -> Option<u64> {
        let inner = self.inner.borrow();
        let due_ns = wanted_ns.into_iter().chain(inner.next_due_ns(self.shard));
        Some(
            due_ns
                .min()?
                .max(inner.devices[self.shard].stalled_until_ns),
        )
    }

    /// Occasionally stalls this shard so that others overtake it.
    pub(crate) fn stall_randomly(&self) {
        let (one_in, max_ns) = STALLS;
        if self.below(one_in) == 0 {
            self.stall(self.shard, self.below(max_ns));
        }
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.inner.borrow().now.mono_ns
    }

    pub(crate) fn advance(&self, ns: u64) {
        self.inner.borrow_mut().advance(ns);
    }

    /// Returns a random id for a new log.
    pub(crate) fn log_id(&self) -> u128 {
        let rng = &mut self.inner.borrow_mut().rng;
        u128::from(rng.draw()) << 64 | u128::from(rng.draw()) | 1
    }

    pub(crate) fn clock(&self) -> Clock {
        self.inner.borrow().clock.clone()
    }

    pub(crate) fn records(&self) -> Records {
        self.inner.borrow().meta.records()
    }

    /// Recovers the shard's log, with the entries that the last engine has left in its tail file and its spools.
    pub(crate) fn recover(&self, options: LogOptions) -> Result<Recovered, OpenError> {
        let inner = &mut *self.inner.borrow_mut();
        let ShardDevice {
            disk, tail, spools, ..
        } = &mut inner.devices[self.shard];
        let mut recovered = recover_log(disk, &options)?;
        let mapped =
            "the last engine's tail is still mapped: drop its handles and deliveries first";
        let mut entries = 0;
        if let Some(file) = tail.take().map(|it| it.read(&mut inner.rng)) {
            let file = file.ok_or_else(|| OpenError::Options(mapped.to_owned()))?;
            entries += recovered.log.stored_tails().load_tail(&file).entries;
        }
        if let Some((files, mut rng)) = spools.take() {
            let loaded = recovered
                .log
                .stored_tails()
                .load_spools(&files.read(&mut rng));
            debug_assert_eq!(loaded.damaged, 0, "no fault damages a synced frame");
            entries += loaded.entries;
        }
        if entries > 0 {
            // A real engine would keep the file and start, but a simulated one has no file to keep.
            let cause = match recovered.log.replay_tail(&mut |op| disk.execute(op)) {
                Ok(true) => None,
                Ok(false) => Some("the simulated disk is full".to_owned()),
                Err(error) => Some(error.to_string()),
            };
            if let Some(cause) = cause {
                let (path, source) = (PathBuf::from(SIMULATED_DIR), io::Error::other(cause));
                return Err(OpenError::ReplayTail { path, source });
            }
            recovered = recover_log(disk, &options)?;
        }
        if options.prepare {
            // As on a real disk, the log works without the files that a fault denies it.
            let _ = recovered.log.prepare_files(&mut |op| disk.execute(op));
        }
        *tail = (inner.maps_tails).then(|| SimulatedTail::map(recovered.log.stored_tails()));
        let files = SimulatedSpools::enable(recovered.log.spooling());
        *spools = Some((files, Rng(!inner.rng.0)));
        Ok(recovered)
    }

    /// Starts an operation. Returns its completion if it ran inline.
    pub(crate) fn submit(&self, op: DiskOp) -> Option<DiskDone> {
        let mut inner = self.current()?;
        let is_read = matches!(op.kind, DiskOpKind::Read { .. });
        if is_read && inner.rng.one_in(READ_FAULTS_ONE_IN) {
            let faults = [Fault::Read, Fault::ShortRead, Fault::Interrupt];
            let (which, random) = (inner.rng.below(3), inner.rng.draw());
            inner.devices[self.shard]
                .disk
                .fault(faults[which as usize], random);
        }
        let done = inner.devices[self.shard].disk.submit(op);
        if done.is_none() {
            let due_ns = inner.random_due_ns();
            inner.devices[self.shard].due_ns.push(due_ns);
        }
        done
    }

    pub(crate) fn begin_meta(&self, op: MetaOp) {
        let Some(mut inner) = self.current() else {
            return;
        };
        if !inner.meta.in_flight(self.shard) {
            inner.devices[self.shard].meta_due_ns = inner.random_due_ns();
        }
        (inner.written_keys).extend(op.writes.iter().map(|it| it.0.clone()));
        inner.meta.begin(self.shard, op);
    }

    /// Advances the clock by one turn and appends the due completions to `done`, in order.
    pub(crate) fn reap(&self, done: &mut VecDeque<BackendDone>) {
        let Some(mut inner) = self.current() else {
            return;
        };
        inner.advance(TURN_NS);
        if let Some((spools, rng)) = &mut inner.devices[self.shard].spools {
            spools.run(rng);
        }
        while let Some(due_ns) = inner.next_due_ns(self.shard)
            && due_ns <= inner.now.mono_ns
        {
            inner.complete_one(self.shard, due_ns, done);
        }
    }

    /// Returns true if a completion is due.
    pub(crate) fn is_due(&self) -> bool {
        self.current().is_some_and(|inner| {
            let next_ns = inner.next_due_ns(self.shard);
            next_ns.is_some_and(|due_ns| due_ns <= inner.now.mono_ns)
        })
    }

    /// Completes every operation in flight immediately.
    pub(crate) fn finish(&self, done: &mut VecDeque<BackendDone>) {
        let Some(mut inner) = self.current() else {
            return;
        };
        while let Some(due_ns) = inner.next_due_ns(self.shard) {
            inner.complete_one(self.shard, due_ns, done);
        }
    }

    /// Advances the clock by `ns` or to the next completion, whichever is sooner. Returns false if
    /// there is neither.
    pub(crate) fn sleep(&self, ns: Option<u64>) -> bool {
        let mut inner = self.inner.borrow_mut();
        let end_ns = inner
            .next_due_ns(self.shard)
            .filter(|_| inner.epoch == self.epoch);
        let end_ns = end_ns.map(|due_ns| due_ns.saturating_sub(inner.now.mono_ns));
        let until = [ns.filter(|&ns| ns < u64::MAX), end_ns];
        let Some(ns) = until.into_iter().flatten().min() else {
            return false;
        };
        inner.advance(ns);
        true
    }

    fn current(&self) -> Option<RefMut<'_, Inner>> {
        let inner = self.inner.borrow_mut();
        (inner.epoch == self.epoch).then_some(inner)
    }
}

/// Recovers a log and applies its repairs.
fn recover_log(disk: &mut Disk, options: &LogOptions) -> Result<Recovered, OpenError> {
    let recovered = disk.recover(options).map_err(|source| OpenError::Recover {
        dir: PathBuf::from(SIMULATED_DIR),
        source,
    })?;
    recovered.repairs.iter().for_each(|it| disk.repair(it));
    Ok(recovered)
}

impl Inner {
    fn advance(&mut self, ns: u64) {
        let mono_ns = self.now.mono_ns + ns;
        let wall_ms = START.wall_ms + (mono_ns - START.mono_ns) / 1_000_000;
        self.now = Now {
            mono_ns,
            wall_ms: wall_ms.saturating_add_signed(self.wall_offset_ms),
        };
        self.manual_clock.set_ns(self.now.mono_ns);
        self.manual_clock.set_wall_ms(self.now.wall_ms);
        self.alarms.ring(mono_ns);
    }

    /// Returns a completion time for an operation that starts now.
    fn random_due_ns(&mut self) -> u64 {
        let (min_ns, jitter_ns) = OPERATION_NS;
        self.now.mono_ns + min_ns + self.rng.below(jitter_ns)
    }

    fn next_due_ns(&self, shard: usize) -> Option<u64> {
        let meta = self
            .meta
            .in_flight(shard)
            .then_some(self.devices[shard].meta_due_ns);
        self.devices[shard].due_ns.iter().copied().chain(meta).min()
    }

    /// Completes the operation that is due at `due_ns`.
    fn complete_one(&mut self, shard: usize, due_ns: u64, done: &mut VecDeque<BackendDone>) {
        if let Some(at) = self.devices[shard]
            .due_ns
            .iter()
            .position(|&other| other == due_ns)
        {
            self.devices[shard].due_ns.remove(at);
            let result = Disk::complete_among(&mut self.devices, |it| &mut it.disk, (shard, at));
            done.push_back(BackendDone::Disk(result));
        } else if let Some(written) = self.meta.complete(shard) {
            done.push_back(BackendDone::Meta(written));
            self.devices[shard].meta_due_ns = self.random_due_ns();
        }
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inner = self.inner.borrow();
        f.debug_struct("World")
            .field("now", &inner.now)
            .field("epoch", &inner.epoch)
            .finish_non_exhaustive()
    }
}
