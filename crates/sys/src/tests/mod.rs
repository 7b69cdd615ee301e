//! Disk tests, run on io_uring with all flags, on io_uring at step 3 and on the pread pool.

mod disk;
mod known_failures;
mod seccomp;
#[path = "../../../../tests/skip.rs"]
mod skip;
mod tasks;
mod uring;

use std::path::Path;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use self::skip::skip;
use pelton_rings::PageBuf;

use crate::{
    Access, AnchoredPath, Completion, Disk, DiskChoice, DiskPlan, FileId, FileTask, Fill, IoPool,
    Op, Poller,
};

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// A poller, a disk and a temporary directory.
pub(super) struct Fixture {
    pub(super) dir: TempDir,
    pub(super) poller: Poller,
    pub(super) disk: Disk,
    pub(super) name: &'static str,
}

/// Runs a test on each available driver and reports the skipped ones.
pub(super) fn on_every_driver(run: impl Fn(Fixture)) {
    for plan in plans() {
        run(Fixture::new(&plan.1, plan.0));
    }
}

pub(super) fn plans() -> Vec<(&'static str, DiskPlan)> {
    let pread = DiskPlan::decide(DiskChoice::Pread, 1).expect("always available");
    let mut plans = vec![("pread", pread)];
    match DiskPlan::decide(DiskChoice::Uring, 1) {
        Ok(plan) => {
            plans.push(("ring", plan.clone()));
            plans.push(("ring at step 3", plan.from_step(3)));
        }
        Err(error) => skip("io_uring", error),
    }
    plans
}

/// Returns an io_uring plan, or reports a skip if io_uring is unavailable.
pub(super) fn ring_plan() -> Option<DiskPlan> {
    DiskPlan::decide(DiskChoice::Uring, 1)
        .inspect_err(|error| skip("io_uring", error))
        .ok()
}

impl Fixture {
    pub(super) fn new(plan: &DiskPlan, name: &'static str) -> Self {
        let poller = Poller::new().expect("a poller");
        let pool = IoPool::new(4).expect("a pool");
        let disk = Disk::open(plan, &pool, &poller.notifier()).expect("a disk");
        let dir = tempfile::tempdir().expect("a directory");
        Self {
            dir,
            poller,
            disk,
            name,
        }
    }

    /// Writes a file and opens it with id `file`.
    pub(super) fn file(&mut self, file: u64, bytes: &[u8], direct: bool) {
        let path = self.dir.path().join(file.to_string());
        std::fs::write(&path, bytes).expect("a file");
        std::fs::File::open(&path)
            .and_then(|file| file.sync_all())
            .expect("synced");
        self.open(file, &path, direct);
    }

    pub(super) fn open(&mut self, file: u64, path: &Path, direct: bool) {
        self.disk
            .open_file(FileId(file), &at(path), Access::ReadWrite, direct)
            .expect("opened");
    }

    pub(super) fn submit(&mut self, user: u64, op: Op) {
        if let Err(op) = self.disk.submit(user, op) {
            panic!("{}: {op:?} was rejected", self.name);
        }
    }

    /// Reaps `count` completions, sleeping in between as a shard does.
    pub(super) fn finish(&mut self, count: usize) -> Vec<Completion> {
        let start = Instant::now();
        let mut all = Vec::new();
        while all.len() < count {
            self.disk.reap(256, |completion| all.push(completion));
            if all.len() >= count {
                break;
            }
            self.disk.arm_sleep();
            if !self.disk.work_pending() {
                // Results withheld by fault injection cause no wake-up.
                let wait_ns = if self.disk.faults.is_some() {
                    100_000
                } else {
                    TIMEOUT.as_nanos() as u64
                };
                let woken = self.poller.wait(Some(wait_ns)).expect("a wait");
                let lost = woken.timed_out && wait_ns > 1_000_000;
                assert!(!lost, "{}: no wake, {:?}", self.name, self.disk);
            }
            self.disk.disarm();
            assert!(
                start.elapsed() < TIMEOUT,
                "{}: {} of {count}",
                self.name,
                all.len()
            );
        }
        assert_eq!(all.len(), count, "{}", self.name);
        all
    }

    /// Submits an operation and waits for its completion.
    pub(super) fn one(&mut self, op: Op) -> Completion {
        self.submit(77, op);
        let mut all = self.finish(1);
        let completion = all.pop().expect("one");
        assert_eq!(completion.user, 77);
        completion
    }
}

pub(super) fn read(file: u64, offset: u64, len: usize, direct: bool) -> Op {
    let memory = PageBuf::new(len);
    let len = u32::try_from(len).expect("small");
    Op::Read {
        file: FileId(file),
        offset,
        len,
        memory,
        direct,
    }
}

pub(super) fn at(file: &Path) -> AnchoredPath {
    AnchoredPath::of_file(file).expect("its directory exists")
}

pub(super) fn task(task: FileTask) -> Op {
    Op::Task(Box::new(task))
}

/// Returns bytes that vary with their offset.
pub(super) fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at / 7 + at % 251) as u8).collect()
}

pub(super) fn create(path: &Path, bytes: u64, fill: Fill) -> FileTask {
    let mut header = PageBuf::new(4096);
    header.as_mut_slice().fill(9);
    FileTask::Create {
        path: at(path),
        bytes,
        header,
        fill,
    }
}
