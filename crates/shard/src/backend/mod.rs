//! Executes the disk and metadata operations that the broker requests.

mod alarms;
mod commit_route;
pub(crate) mod disk_error;
mod file_guard;
mod gate;
pub(crate) mod high_water;
pub(crate) mod huge_pages;
pub(crate) mod layout;
pub(crate) mod leftovers;
pub(crate) mod local;
mod meta_queue;
mod open_packs;
pub(crate) mod prepare;
pub(crate) mod recovery;
pub(crate) mod replicated;
pub(crate) mod simulated;
pub(crate) mod spools;
pub(crate) mod tail_file;
mod write_route;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use pelton_broker::storage::{DiskDone, DiskOp, Log, SegmentId};
use pelton_broker::{Letters, MetaDone, MetaOp};
use pelton_metrics::{Counters, ShardMetrics};
use pelton_sys::{Clock, Disk, Kv};

use crate::backend::gate::{Gate, Held};
use crate::backend::local::LocalDisk;
use crate::backend::replicated::ReplicatedDisk;
use crate::backend::simulated::World;
use crate::port::{BackupStep, Overwritten};

/// About the duration of a commit on a fast disk.
const POLL_NS: u64 = 100_000;

/// The storage device of one shard, and its completions in order.
#[derive(Debug)]
pub(crate) struct Backend {
    device: Device,
    gate: Gate,
    completions: VecDeque<BackendDone>,
}

#[derive(Debug)]
pub(crate) enum Device {
    /// No disk. Metadata writes succeed immediately and store nothing.
    Memory,
    Local(Box<LocalDisk>),
    Replicated(Box<ReplicatedDisk>),
    Simulated(World),
}

/// A completed operation.
#[derive(Debug)]
pub(crate) enum BackendDone {
    Disk(DiskDone),
    Meta(MetaDone),
    /// Another engine has answered [`Backend::send_letter`].
    Letter {
        token: u64,
        stored: Result<usize, String>,
    },
}

/// The kinds of operations in flight, for the idle strategy.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InFlight {
    /// A commit or sync on the commit thread.
    pub(crate) sync: bool,
    /// A commit on io_uring.
    pub(crate) commit: bool,
    pub(crate) reads: bool,
}

impl Backend {
    pub(crate) fn new(device: Device) -> Backend {
        Backend {
            device,
            gate: Gate::new(),
            completions: VecDeque::new(),
        }
    }

    /// Notes whether `log` has memory topics, which [no write may hold up](write_route).
    #[inline(never)]
    pub(crate) fn follow_topics(&mut self, log: &Log) {
        if let Device::Local(disk) = &mut self.device {
            disk.write_router
                .set_has_memory_topics(log.has_memory_topics());
        }
    }

    /// Starts a log operation. It may complete immediately.
    pub(crate) fn submit(&mut self, op: DiskOp, now_ns: u64, metrics: &mut ShardMetrics) {
        let Some(op) = self.gate.admit(op) else {
            return;
        };
        let done = match &mut self.device {
            Device::Local(disk) => disk.submit(op, now_ns, &mut metrics.counters),
            Device::Replicated(disk) => return disk.submit(op, now_ns, metrics),
            Device::Simulated(world) => world.submit(op),
            Device::Memory => {
                debug_assert!(false, "disk operation from an in-memory log: {op:?}");
                None
            }
        };
        if let Some(done) = done {
            self.completions.push_back(BackendDone::Disk(done));
        }
    }

    /// Queues a metadata transaction behind the earlier ones.
    pub(crate) fn submit_meta(&mut self, op: MetaOp, now_ns: u64) {
        let Some(op) = self.gate.admit_meta(op) else {
            return;
        };
        match &mut self.device {
            Device::Local(disk) => disk.submit_meta(op, now_ns),
            Device::Replicated(disk) => disk.submit_meta(op, now_ns),
            Device::Simulated(world) => world.begin_meta(op),
            Device::Memory => self.completions.push_back(BackendDone::Meta(MetaDone {
                token: op.token,
                result: Ok(()),
            })),
        }
    }

    /// Sends a dead letter to the engine that has its topic, or returns it if that is this one.
    #[cold]
    pub(crate) fn send_letter(&mut self, token: u64, letter: Box<Letters>) -> Option<Box<Letters>> {
        match &mut self.device {
            Device::Replicated(disk) => disk.send_letter(token, letter),
            _ => Some(letter),
        }
    }

    /// Collects finished operations for [`Backend::next_completion`].
    #[inline(always)]
    pub(crate) fn reap(&mut self, now_ns: u64, metrics: &mut ShardMetrics) {
        if !matches!(self.device, Device::Memory) {
            self.reap_device(now_ns, metrics);
        }
    }

    #[inline(never)]
    fn reap_device(&mut self, now_ns: u64, metrics: &mut ShardMetrics) {
        match &mut self.device {
            Device::Local(disk) => disk.reap(now_ns, metrics, &mut self.completions),
            Device::Replicated(disk) => disk.reap(now_ns, metrics, &mut self.completions),
            Device::Simulated(world) => world.reap(&mut self.completions),
            Device::Memory => {}
        }
    }

    #[inline(always)]
    pub(crate) fn has_completions(&self) -> bool {
        !self.completions.is_empty()
    }

    #[inline(always)]
    pub(crate) fn next_completion(&mut self) -> Option<BackendDone> {
        if self.completions.is_empty() {
            return None;
        }
        self.take_completion()
    }

    #[inline(never)]
    fn take_completion(&mut self) -> Option<BackendDone> {
        let completion = self.completions.pop_front()?;
        match &completion {
            BackendDone::Disk(done) => self.gate.complete(done.id),
            BackendDone::Meta(_) => self.gate.complete_meta(),
            BackendDone::Letter { .. } => {}
        }
        Some(completion)
    }

    /// Takes a step of a backup.
    #[cold]
    pub(crate) fn advance_backup(
        &mut self,
        step: BackupStep,
        now_ns: u64,
        metrics: &mut ShardMetrics,
    ) {
        match step {
            BackupStep::Freeze(drained) => self.gate.freeze(drained),
            BackupStep::Thaw => {
                let held = self.gate.thaw();
                self.resubmit(held, now_ns, metrics);
            }
            BackupStep::Release(reply) => {
                if let Some(overwritten) = self.end_backup(now_ns, metrics) {
                    reply.send(overwritten);
                }
            }
        }
    }

    /// Starts everything that a backup holds back. Unless the result reaches it, the backup fails.
    #[cold]
    pub(crate) fn end_backup(
        &mut self,
        now_ns: u64,
        metrics: &mut ShardMetrics,
    ) -> Option<Overwritten> {
        let (held, overwritten) = self.gate.release()?;
        self.resubmit(held, now_ns, metrics);
        Some(overwritten)
    }

    fn resubmit(&mut self, held: Vec<Held>, now_ns: u64, metrics: &mut ShardMetrics) {
        for op in held {
            match op {
                Held::Disk(op) => self.submit(op, now_ns, metrics),
                Held::Meta(op) => self.submit_meta(op, now_ns),
            }
        }
    }

    /// Returns true if there is something to submit or reap.
    pub(crate) fn has_work(&mut self) -> bool {
        !self.completions.is_empty()
            || match &mut self.device {
                Device::Local(disk) => disk.has_work(),
                Device::Replicated(disk) => disk.has_work(),
                Device::Simulated(world) => world.is_due(),
                Device::Memory => false,
            }
    }

    /// Returns when a caller that completions do not wake should look for one, if any is awaited.
    pub(crate) fn poll_deadline_ns(&self, clock: &Clock) -> Option<u64> {
        let is_busy = match &self.device {
            Device::Local(disk) => disk.is_busy(),
            Device::Replicated(disk) => disk.is_busy(),
            Device::Simulated(world) => return world.turn_ns(None),
            Device::Memory => false,
        };
        is_busy.then(|| clock.now_ns().saturating_add(POLL_NS))
    }

    /// Passes this turn's submissions to the kernel.
    pub(crate) fn flush(&mut self) {
        if let Some(driver) = self.driver() {
            driver.enter();
        }
    }

    /// Makes completions wake the shard, until [`Backend::disarm`].
    pub(crate) fn arm_sleep(&mut self) {
        if let Some(driver) = self.driver() {
            driver.arm_sleep();
        }
    }

    pub(crate) fn disarm(&mut self) {
        if let Some(driver) = self.driver() {
            driver.disarm();
        }
    }

    /// See [`Disk::sleep_max_ns`].
    pub(crate) fn sleep_max_ns(&mut self) -> Option<u64> {
        self.driver()?.sleep_max_ns()
    }

    pub(crate) fn in_flight(&mut self) -> InFlight {
        self.driver()
            .map_or(InFlight::default(), |driver| InFlight {
                sync: driver.sync_in_flight(),
                commit: driver.commit_in_flight(),
                reads: driver.reads_in_flight() > 0,
            })
    }

    /// Returns why the last segment creation failed, unless the disk was full. The log treats both
    /// cases as a full disk.
    pub(crate) fn segment_error(&self) -> Option<&str> {
        self.local()?.segment_error()
    }

    /// Adds the driver's counts since the last call.
    pub(crate) fn collect_counters(&mut self, counters: &mut Counters) {
        if let Device::Local(disk) = &mut self.device {
            disk.collect_counters(counters);
        }
    }

    pub(crate) fn path_of(&self, segment: SegmentId) -> PathBuf {
        self.local().map_or_else(
            || segment.to_string().into(),
            |disk| disk.path_of(segment).shown(),
        )
    }

    /// Returns false if a file that the next start needs has been deleted or replaced.
    pub(crate) fn has_all_files(&self) -> bool {
        self.local().is_none_or(LocalDisk::has_all_files)
    }

    /// Removes the tail file and the spools. Their entries must be synced in the log.
    pub(crate) fn remove_leftovers(&self) {
        if let Some(disk) = self.local() {
            disk.remove_leftovers();
        }
        self.world().inspect(|it| it.remove_spools());
    }

    pub(crate) fn kv(&self) -> Option<&Kv> {
        self.local().map(LocalDisk::kv)
    }

    pub(crate) fn world(&self) -> Option<&World> {
        match &self.device {
            Device::Simulated(world) => Some(world),
            _ => None,
        }
    }

    /// Waits up to `grace` for the operations in flight. Returns how many did not complete.
    pub(crate) fn shutdown(
        &mut self,
        grace: Duration,
        now_ns: u64,
        metrics: &mut ShardMetrics,
    ) -> usize {
        match &mut self.device {
            Device::Local(disk) => disk.shutdown(grace, now_ns, metrics, &mut self.completions),
            Device::Replicated(disk) => {
                disk.shutdown(grace, now_ns, metrics, &mut self.completions)
            }
            Device::Simulated(world) => {
                world.finish(&mut self.completions);
                0
            }
            Device::Memory => 0,
        }
    }

    fn local(&self) -> Option<&LocalDisk> {
        match &self.device {
            Device::Local(disk) => Some(disk),
            _ => None,
        }
    }

    fn driver(&mut self) -> Option<&mut Disk> {
        match &mut self.device {
            Device::Local(disk) => Some(disk.driver()),
            _ => None,
        }
    }
}
