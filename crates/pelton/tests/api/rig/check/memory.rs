//! The memory of an engine stays within its limit, and its report tells how much there is.
//!
//! The simulated disks and the history are on the same heap. So the engine's memory is measured as what the end of
//! its process frees.

use pelton::stats::MemoryStats;
use pelton_sys::alloc::PerThread;

use crate::rig::plan::Plan;
use crate::rig::process::Process;

#[global_allocator]
static ALLOCATOR: PerThread = PerThread;

/// What a shard allocates without reporting it: its lanes, its histograms and its simulated I/O.
const SHARD_BYTES: u64 = 4 << 20;

/// The change of the heap that makes a weighing useless.
const CHANGE_BYTES_MAX: usize = 2 << 20;

/// The overdraft of a small backlog.
const OVERDRAFT_BYTES_MIN: usize = 1 << 20;

/// The report of a running engine, and the bytes that its thread had at that time.
pub(in crate::rig) struct Weighed {
    report: Vec<MemoryStats>,
    live_bytes: isize,
}

impl Weighed {
    pub(in crate::rig) fn new(process: &mut Process<'_>) -> Weighed {
        let report = process.wait(process.engine.begin_memory()).unwrap();
        let live_bytes = PerThread::live_bytes();
        Weighed { report, live_bytes }
    }

    /// Weighs again if the heap has changed much since. The simulated disks may have got or lost files,
    /// which are not memory of the engine.
    pub(in crate::rig) fn renew(&mut self, process: &mut Process<'_>) {
        if PerThread::live_bytes().abs_diff(self.live_bytes) > CHANGE_BYTES_MAX {
            *self = Weighed::new(process);
        }
    }

    /// Must follow the drop of the engine and of all its handles.
    pub(in crate::rig) fn check(self, plan: &Plan) {
        let allocated = u64::try_from(self.live_bytes - PerThread::live_bytes())
            .expect("the end of a process frees memory");
        let reported: u64 = self.report.iter().map(MemoryStats::total).sum();
        let report = &self.report;
        assert!(
            allocated.abs_diff(reported) <= allocated / 10 + plan.shards as u64 * SHARD_BYTES,
            "{allocated} bytes were allocated, but the report is {report:?}"
        );
        assert!(
            allocated <= report.iter().map(|it| it.limit).sum(),
            "{allocated}"
        );
        // The plan lowers only this part of the limit.
        let backlog_max = plan.memory_bytes + (plan.memory_bytes / 4).max(OVERDRAFT_BYTES_MIN);
        assert!(
            report.iter().all(|it| it.backlog <= backlog_max as u64),
            "a backlog exceeds its overdraft: {report:?}"
        );
    }
}
