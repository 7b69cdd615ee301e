//! Durable writes without an engine, paced as the engine's load is.
#![expect(
    clippy::disallowed_types,
    reason = "the baseline uses a file directly and does not run on a shard"
)]

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use pelton::threading::Clock;
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::baseline::limits::baseline_error;
use crate::error::LoadError;
use crate::workload::schedule::Schedule;
use crate::workload::wait::Waiter;

const PAGE_BYTES: usize = 4_096;

/// The size of the file and so of the largest commit, matching the log's commit buffer.
const FILE_BYTES: usize = 4 << 20;

/// A file that is overwritten in a cycle, so that a sync has no metadata to write.
#[derive(Debug)]
pub(crate) struct RawLog {
    file: File,
    dir: PathBuf,
    data: Vec<u8>,
    offset: usize,
}

impl RawLog {
    /// Creates the file in `dir`, which the caller removes.
    pub(crate) fn create(dir: &Path) -> Result<RawLog, LoadError> {
        let file = File::create(dir.join("raw-log")).map_err(|error| failed(dir, &error))?;
        let mut log = RawLog {
            file,
            dir: dir.to_owned(),
            data: vec![1; FILE_BYTES],
            offset: 0,
        };
        // One large write would be cached in large folios, which are slower to sync a page of.
        for offset in (0..FILE_BYTES).step_by(PAGE_BYTES) {
            let written = log
                .file
                .write_all_at(&log.data[..PAGE_BYTES], offset as u64);
            written.map_err(|error| failed(dir, &error))?;
        }
        log.commit(PAGE_BYTES)?;
        Ok(log)
    }

    /// Writes the whole pages that hold `bytes` bytes, at most 4 MiB, and calls `fdatasync`.
    pub(crate) fn commit(&mut self, bytes: usize) -> Result<(), LoadError> {
        let bytes = bytes.next_multiple_of(PAGE_BYTES);
        let offset = self.advance(bytes);
        let written = self.file.write_all_at(&self.data[..bytes], offset);
        written.map_err(|error| failed(&self.dir, &error))?;
        self.sync()
    }

    /// Writes `data`, at most 4 MiB, to the page cache.
    pub(crate) fn write(&mut self, data: &[u8]) -> Result<(), LoadError> {
        let offset = self.advance(data.len());
        let written = self.file.write_all_at(data, offset);
        written.map_err(|error| failed(&self.dir, &error))
    }

    pub(crate) fn sync(&self) -> Result<(), LoadError> {
        let synced = self.file.sync_data();
        synced.map_err(|error| failed(&self.dir, &error))
    }

    /// Reserves the next `bytes` bytes of the file, and returns their offset.
    fn advance(&mut self, bytes: usize) -> u64 {
        if self.offset + bytes > FILE_BYTES {
            self.offset = 0;
        }
        self.offset += bytes;
        (self.offset - bytes) as u64
    }

    /// Commits whatever is due, in entries of `entry_bytes`, until `schedule` ends or `over`
    /// accepts the time. Returns each entry's latency from its intended time.
    pub(crate) fn group_commits(
        &mut self,
        clock: &Clock,
        mut schedule: Schedule,
        entry_bytes: usize,
        over: impl Fn(u64) -> bool,
    ) -> Result<Histogram, LoadError> {
        let mut latency = Histogram::unbounded(DIGITS);
        let mut waiter = Waiter::default();
        let mut group = Vec::new();
        while let now_ns = clock.now_ns()
            && !over(now_ns)
        {
            while group.len() < FILE_BYTES / entry_bytes
                && let Some(due_ns) = schedule.due_ns(now_ns)
            {
                group.push(due_ns);
                schedule.advance();
            }
            if group.is_empty() {
                let Some(next_ns) = schedule.next_ns(now_ns) else {
                    break;
                };
                if let Some(ns) = waiter.idle(now_ns, next_ns, false) {
                    thread::park_timeout(Duration::from_nanos(ns));
                }
                continue;
            }
            self.commit(group.len() * entry_bytes)?;
            let now_ns = clock.now_ns();
            for due_ns in group.drain(..) {
                latency.record(now_ns.saturating_sub(due_ns));
            }
            waiter.received();
        }
        Ok(latency)
    }
}

fn failed(dir: &Path, error: &io::Error) -> LoadError {
    baseline_error("write + fdatasync", dir, error)
}
