//! Executes the disk and metadata operations that the broker requests.

mod commit_route;
pub(crate) mod high_water;
pub(crate) mod layout;
pub(crate) mod local;
mod open_packs;
pub(crate) mod recovery;
pub(crate) mod simulated;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use pelton_broker::storage::{DiskDone, DiskOp, SegmentId};
use pelton_broker::{MetaDone, MetaOp};
use pelton_metrics::{Counters, ShardMetrics};
use pelton_sys::{Disk, Kv};

use crate::backend::local::LocalDisk;
use crate::backend::simulated::World;

/// The storage device of one shard, and its completions in order.
#[derive(Debug)]
pub(crate) struct Backend {
    device: Device,
    completions: VecDeque<BackendDone>,
}

#[derive(Debug)]
pub(crate) enum Device {
    /// No disk. Metadata writes succeed immediately and store nothing.
    Memory,
    Local(Box<LocalDisk>),
    Simulated(World),
}

/// A completed operation.
#[derive(Debug)]
pub(crate) enum BackendDone {
    Disk(DiskDone),
    Meta(MetaDone),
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
            completions: VecDeque::new(),
        }
    }

    /// Starts a log operation. It may complete immediately.
    pub(crate) fn submit(&mut self, op: DiskOp, now_ns: u64, metrics: &mut ShardMetrics) {
        let done = match &mut self.device {
            Device::Local(disk) => disk.submit(op, now_ns, &mut metrics.counters),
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
        match &mut self.device {
            Device::Local(disk) => disk.submit_meta(op, now_ns),
            Device::Simulated(world) => world.begin_meta(op),
            Device::Memory => self.completions.push_back(BackendDone::Meta(MetaDone {
                token: op.token,
                result: Ok(()),
            })),
        }
    }

    /// Collects finished operations for [`Backend::next_completion`].
    #[inline]
    pub(crate) fn reap(&mut self, now_ns: u64, metrics: &mut ShardMetrics) {
        match &mut self.device {
            Device::Local(disk) => disk.reap(now_ns, metrics, &mut self.completions),
            Device::Simulated(world) => world.reap(&mut self.completions),
            Device::Memory => {}
        }
    }

    #[inline(always)]
    pub(crate) fn has_completions(&self) -> bool {
        !self.completions.is_empty()
    }

    pub(crate) fn next_completion(&mut self) -> Option<BackendDone> {
        self.completions.pop_front()
    }

    /// Returns true if there is something to submit or reap.
    pub(crate) fn has_work(&mut self) -> bool {
        !self.completions.is_empty()
            || match &mut self.device {
                Device::Local(disk) => disk.has_work(),
                Device::Simulated(world) => world.is_due(),
                Device::Memory => false,
            }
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
        self.local()
            .map_or_else(|| segment.to_string().into(), |disk| disk.path_of(segment))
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
