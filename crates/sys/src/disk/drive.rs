//! Submits operations to the driver and processes their results.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use io_uring::types::Fd;
use io_uring::{opcode, squeue};

use super::{Disk, Driver};
use crate::disk::op::{Completion, RawCompletion};
use crate::disk::pool::{Job, Work};
use crate::disk::table::{Kind, Next, Operation};
use crate::fs::file::SegmentFile;
use crate::uring::UNTRACKED;

/// Maximum completions read from the ring at once.
const REAP_BATCH: usize = 64;

impl Disk {
    /// Starts the slot's next attempt. Returns false if the driver's queue is full.
    pub(super) fn launch(&mut self, slot: u32) -> bool {
        let user_data = self.table.user_data(slot);
        let operation = self.table.operation(slot);
        if let Driver::Uring(uring) = &mut self.driver
            && let Some(entry) = submission_entry(operation)
        {
            let entry = entry.user_data(user_data);
            // SAFETY: the table owns the memory and the file until this slot's completion is reaped
            // (`complete`), or leaks them (`shutdown`).
            if unsafe { uring.push(&entry) } {
                return true;
            }
            uring.flush(usize::MAX);
            // SAFETY: as above.
            return unsafe { uring.push(&entry) };
        }
        let job = Job {
            user_data,
            work: blocking_work(operation),
            port: self.port.clone(),
        };
        let sent = match job.work {
            Work::Commit { .. } | Work::Sync { .. } => self.committer.try_send(job),
            _ => self.pool.try_send(job),
        };
        let Err(job) = sent else { return true };
        match job.work {
            Work::Read { memory, .. } | Work::Commit { memory, .. } => {
                operation.memory = Some(memory)
            }
            Work::Task(work) => operation.kind = Kind::Task(Some(work)),
            Work::Sync { .. } | Work::Close(_) => {}
        }
        false
    }

    pub(super) fn reap_pool(&mut self, max: usize, done: &mut impl FnMut(Completion)) -> usize {
        let mut count = 0;
        if !self.port.results.is_empty() {
            self.port.results.drain_into(&mut self.results);
        }
        while count < max {
            let Some(raw) = self.results.pop_front() else {
                break;
            };
            count += self.on_result(raw, done);
        }
        count
    }

    pub(super) fn reap_ring(&mut self, max: usize, done: &mut impl FnMut(Completion)) -> usize {
        let mut taken = [(0, 0); REAP_BATCH];
        let mut count = 0;
        while count < max {
            let Driver::Uring(uring) = &mut self.driver else {
                break;
            };
            let room = REAP_BATCH.min(max - count);
            let n = uring.take(&mut taken[..room]);
            for (user_data, code) in taken[..n].iter().copied() {
                let result = usize::try_from(code)
                    .map_err(|_| io::Error::from_raw_os_error(code.saturating_neg()));
                count += self.on_result(
                    RawCompletion {
                        user_data,
                        result,
                        memory: None,
                    },
                    done,
                );
            }
            if n < room {
                break;
            }
        }
        count
    }

    pub(super) fn on_result(
        &mut self,
        raw: RawCompletion,
        done: &mut impl FnMut(Completion),
    ) -> usize {
        #[cfg(test)]
        if let Some(faults) = &mut self.faults {
            faults.hold(raw);
            return 0;
        }
        self.complete(raw, done)
    }

    #[cfg(test)]
    pub(super) fn reap_faults(&mut self, done: &mut impl FnMut(Completion)) -> usize {
        let mut count = 0;
        while let Some(raw) = self
            .faults
            .as_mut()
            .and_then(crate::disk::fault::Faults::release)
        {
            count += self.complete(raw, done);
        }
        count
    }

    /// Completes or resubmits an operation. Returns the number of completions emitted.
    fn complete(&mut self, raw: RawCompletion, done: &mut impl FnMut(Completion)) -> usize {
        let Some(slot) = self.table.find(raw.user_data) else {
            self.stale += u64::from(raw.user_data != UNTRACKED);
            return 0;
        };
        if raw.memory.is_some() {
            self.table.operation(slot).memory = raw.memory;
        }
        let again = !self.port.closing.load(Ordering::Relaxed);
        match self.table.advance(slot, raw.result) {
            Next::Again if again => {
                if !self.waiting.is_empty() || !self.launch(slot) {
                    self.waiting.push_back(slot);
                }
                0
            }
            next => {
                let result = match next {
                    Next::Done(result) => result,
                    Next::Again => Err(io::Error::from_raw_os_error(libc::ECANCELED)),
                };
                let (completion, file) = self.table.finish(slot, result);
                if let Some(file) = file {
                    self.retire(file);
                }
                done(completion);
                1
            }
        }
    }

    /// Releases a file, closing it on the pool if this is the last reference.
    pub(super) fn retire(&mut self, file: Arc<SegmentFile>) {
        if Arc::strong_count(&file) == 1 {
            // If the queue is full, dropping the job closes the file on this thread.
            let work = Work::Close(file);
            let _ = self.pool.try_send(Job {
                user_data: 0,
                work,
                port: self.port.clone(),
            });
        }
    }
}

/// Builds the submission entry. Returns `None` for an operation that needs a thread.
fn submission_entry(operation: &mut Operation) -> Option<squeue::Entry> {
    let file = operation.file.as_ref()?;
    match &operation.kind {
        Kind::Read(reading) => {
            let (fd, flags) = file.target(reading.mode);
            let memory = operation
                .memory
                .as_mut()
                .expect("a read has memory between attempts");
            let rest = &mut memory.as_mut_slice()[reading.base..reading.len];
            let len = u32::try_from(rest.len()).expect("a read's length is a u32");
            let read = opcode::Read::new(Fd(fd), rest.as_mut_ptr(), len);
            Some(
                read.offset(reading.offset + reading.base as u64)
                    .rw_flags(flags)
                    .build(),
            )
        }
        Kind::Commit(commit) if commit.on_ring => {
            let (fd, flags) = file.commit_target(commit.mode);
            let memory = operation
                .memory
                .as_ref()
                .expect("a commit has memory between attempts");
            let rest = &memory.as_slice()[commit.done..];
            let len = u32::try_from(rest.len()).expect("a commit's length is a u32");
            let write = opcode::Write::new(Fd(fd), rest.as_ptr(), len);
            Some(
                write
                    .offset(commit.offset + commit.done as u64)
                    .rw_flags(flags)
                    .build(),
            )
        }
        Kind::Commit(_) | Kind::Sync | Kind::Task(_) => None,
    }
}

/// Builds the work for a thread, which owns the buffer until it returns its result.
fn blocking_work(operation: &mut Operation) -> Work {
    match &mut operation.kind {
        Kind::Read(reading) => Work::Read {
            file: operation.file.clone().expect("a read has a file"),
            mode: reading.mode,
            offset: reading.offset + reading.base as u64,
            range: (reading.base, reading.len),
            memory: operation
                .memory
                .take()
                .expect("a read has memory between attempts"),
        },
        Kind::Commit(commit) => Work::Commit {
            file: operation.file.clone().expect("a commit has a file"),
            mode: commit.mode,
            offset: commit.offset + commit.done as u64,
            from: commit.done,
            memory: operation
                .memory
                .take()
                .expect("a commit has memory between attempts"),
        },
        Kind::Sync => Work::Sync {
            file: operation.file.clone().expect("a sync has a file"),
        },
        Kind::Task(work) => Work::Task(work.take().expect("a task is sent once")),
    }
}
