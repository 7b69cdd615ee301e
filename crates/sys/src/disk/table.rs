//! The operation table, which owns each operation's buffer and file until it completes.

use std::io;
use std::sync::Arc;

use pelton_rings::{PAGE_BYTES, PageBuf};

use crate::disk::op::{Completion, IoFault};
use crate::disk::tasks::TaskWork;
use crate::fs::file::{IoMode, SegmentFile};

/// Maximum consecutive retries after EINTR or EAGAIN.
const RETRIES_MAX: u8 = 8;

/// Slots for operations in flight, at most one per completion queue entry.
#[derive(Debug, Default)]
pub(crate) struct OpTable {
    slots: Vec<Slot>,
    free: Vec<u32>,
    in_flight: usize,
    pub(crate) reads: usize,
    pub(crate) read_bytes: usize,
    pub(crate) commits: usize,
    /// Those of `commits` that io_uring executes.
    pub(crate) ring_commits: usize,
    pub(crate) syncs: usize,
    pub(crate) short_transfers: u64,
    pub(crate) retries: u64,
}

#[derive(Debug, Default)]
struct Slot {
    /// Incremented for every attempt, so that stale and duplicate completions do not match.
    generation: u32,
    operation: Option<Operation>,
}

/// One operation in flight.
#[derive(Debug)]
pub(crate) struct Operation {
    pub(crate) user: u64,
    pub(crate) file: Option<Arc<SegmentFile>>,
    pub(crate) memory: Option<PageBuf>,
    pub(crate) kind: Kind,
}

#[derive(Debug)]
pub(crate) enum Kind {
    Read(ReadProgress),
    Commit(CommitProgress),
    Sync,
    /// `Some` until the task is sent to the pool.
    Task(Option<Box<TaskWork>>),
}

/// The progress of a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadProgress {
    pub(crate) offset: u64,
    pub(crate) len: usize,
    /// Bytes read so far.
    done: usize,
    /// Start of the current attempt: `done`, rounded down to the alignment for O_DIRECT.
    pub(crate) base: usize,
    pub(crate) mode: IoMode,
    retries: u8,
}

/// The progress of a durable write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommitProgress {
    pub(crate) offset: u64,
    pub(crate) len: usize,
    /// Bytes that are durable. The next attempt starts here.
    pub(crate) done: usize,
    pub(crate) on_ring: bool,
    pub(crate) mode: IoMode,
    retries: u8,
}

impl CommitProgress {
    pub(crate) fn new(offset: u64, len: usize, mode: IoMode, on_ring: bool) -> Self {
        Self {
            on_ring,
            offset,
            len,
            done: 0,
            mode,
            retries: 0,
        }
    }
}

impl ReadProgress {
    pub(crate) fn new(offset: u64, len: usize, mode: IoMode) -> Self {
        Self {
            offset,
            len,
            done: 0,
            base: 0,
            mode,
            retries: 0,
        }
    }

    /// Forgets what has been read so far.
    pub(crate) fn restart(&mut self) {
        *self = Self::new(self.offset, self.len, self.mode);
    }
}

/// The action to take after an attempt.
#[derive(Debug)]
pub(crate) enum Next {
    /// Complete the operation.
    Done(io::Result<usize>),
    /// Submit the remainder.
    Again,
}

impl OpTable {
    pub(crate) fn new(capacity: usize) -> Self {
        let slots = (0..capacity).map(|_| Slot::default()).collect();
        let count = u32::try_from(capacity).expect("a small table");
        Self {
            slots,
            free: (0..count).rev().collect(),
            ..Self::default()
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.free.is_empty()
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns the number of operations in flight on io_uring, if that is the driver.
    pub(crate) fn ring_operations(&self) -> usize {
        self.reads + self.ring_commits
    }

    /// Returns the user data of all operations in flight.
    pub(crate) fn all_in_flight(&self) -> Vec<u64> {
        let count = u32::try_from(self.slots.len()).expect("a small table");
        let slots = (0..count).filter(|slot| self.slots[*slot as usize].operation.is_some());
        slots.map(|slot| self.user_data(slot)).collect()
    }

    /// Inserts an operation and returns its slot. The table must not be full.
    pub(crate) fn insert(&mut self, operation: Operation) -> u32 {
        let slot = self.free.pop().expect("the caller checked is_full()");
        self.in_flight += 1;
        match &operation.kind {
            Kind::Read(reading) => {
                self.reads += 1;
                self.read_bytes += reading.len;
            }
            Kind::Commit(commit) => {
                self.commits += 1;
                self.ring_commits += usize::from(commit.on_ring);
            }
            Kind::Sync => self.syncs += 1,
            Kind::Task(_) => {}
        }
        let entry = &mut self.slots[slot as usize];
        entry.generation = entry.generation.wrapping_add(1);
        debug_assert!(entry.operation.is_none(), "slot {slot} was free and in use");
        entry.operation = Some(operation);
        slot
    }

    /// Packs the generation into the high 32 bits and the slot into the low 32 bits.
    pub(crate) fn user_data(&self, slot: u32) -> u64 {
        u64::from(self.slots[slot as usize].generation) << 32 | u64::from(slot)
    }

    /// Returns the slot for a completion, or `None` if it is stale.
    pub(crate) fn find(&self, user_data: u64) -> Option<u32> {
        let slot = (user_data & u64::from(u32::MAX)) as u32;
        let entry = self.slots.get(slot as usize)?;
        let current = u64::from(entry.generation) == user_data >> 32;
        (current && entry.operation.is_some()).then_some(slot)
    }

    pub(crate) fn operation(&mut self, slot: u32) -> &mut Operation {
        self.slots[slot as usize]
            .operation
            .as_mut()
            .expect("a slot in flight")
    }

    /// Routes the next attempt of a commit to the commit thread. Returns whether the operation is one
    /// that io_uring would have run.
    pub(crate) fn take_off_ring(&mut self, slot: u32) -> bool {
        match &mut self.operation(slot).kind {
            Kind::Commit(commit) if commit.on_ring => {
                commit.on_ring = false;
                self.ring_commits -= 1;
                true
            }
            kind => matches!(kind, Kind::Read(_)),
        }
    }

    /// Frees the slot. Also returns the file, so that the caller can close it on the pool.
    pub(crate) fn finish(
        &mut self,
        slot: u32,
        result: io::Result<usize>,
    ) -> (Completion, Option<Arc<SegmentFile>>) {
        let operation = self.slots[slot as usize]
            .operation
            .take()
            .expect("a slot in flight");
        self.free.push(slot);
        self.in_flight -= 1;
        match &operation.kind {
            Kind::Read(reading) => {
                self.reads -= 1;
                self.read_bytes -= reading.len;
            }
            Kind::Commit(commit) => {
                self.commits -= 1;
                self.ring_commits -= usize::from(commit.on_ring);
            }
            Kind::Sync => self.syncs -= 1,
            Kind::Task(_) => {}
        }
        (
            Completion {
                user: operation.user,
                result,
                memory: operation.memory,
            },
            operation.file,
        )
    }

    /// Applies the result of an attempt to the operation in `slot`.
    pub(crate) fn advance(&mut self, slot: u32, result: io::Result<usize>) -> Next {
        let operation = self.slots[slot as usize]
            .operation
            .as_mut()
            .expect("a slot in flight");
        let (next, progressed) = match &mut operation.kind {
            Kind::Read(reading) => {
                let file = operation.file.as_ref().expect("a read has a file");
                let before = reading.done;
                let next = reading.advance(file, result);
                (next, reading.done > before)
            }
            Kind::Commit(commit) => {
                let file = operation.file.as_ref().expect("a commit has a file");
                let before = commit.done;
                let next = commit.advance(file, result);
                (next, commit.done > before)
            }
            // Never retry a sync: it may succeed although data was lost.
            Kind::Sync | Kind::Task(_) => return Next::Done(result),
        };
        self.short_transfers += u64::from(matches!(next, Next::Again) && progressed);
        self.retries += u64::from(matches!(next, Next::Again) && !progressed);
        if matches!(next, Next::Again) {
            // Invalidate duplicates of this completion.
            let entry = &mut self.slots[slot as usize];
            entry.generation = entry.generation.wrapping_add(1);
        }
        next
    }
}

impl CommitProgress {
    fn advance(&mut self, file: &SegmentFile, result: io::Result<usize>) -> Next {
        match result {
            Ok(got) if self.done + got >= self.len => {
                file.committed();
                Next::Done(Ok(self.len))
            }
            // Resume a short write once, from an offset aligned for O_DIRECT.
            Ok(got) if self.done == 0 && got >= PAGE_BYTES => {
                self.done = got - got % PAGE_BYTES;
                self.retries = 0;
                Next::Again
            }
            Ok(_) => Next::Done(Err(io::ErrorKind::WriteZero.into())),
            Err(error) => match error.raw_os_error() {
                Some(libc::EINTR | libc::EAGAIN) if self.retries < RETRIES_MAX => {
                    self.retries += 1;
                    Next::Again
                }
                Some(libc::EINVAL | libc::EOPNOTSUPP) if self.mode == IoMode::Direct => {
                    file.downgrade(self.mode);
                    self.mode = IoMode::Buffered;
                    Next::Again
                }
                _ => Next::Done(Err(error)),
            },
        }
    }
}

impl ReadProgress {
    fn advance(&mut self, file: &SegmentFile, result: io::Result<usize>) -> Next {
        let got = match result {
            Ok(got) => got,
            Err(error) => return self.failed(file, error),
        };
        let total = self.base + got;
        if total >= self.len {
            return Next::Done(Ok(self.len));
        }
        if total > self.done {
            self.done = total;
            self.retries = 0;
        } else if self.mode == IoMode::Direct {
            // No progress means EOF or a read of less than a sector. A buffered read accepts any
            // offset and distinguishes the two.
            self.mode = IoMode::Buffered;
        } else {
            let fault = IoFault::Truncated {
                got: self.done,
                wanted: self.len,
            };
            return Next::Done(Err(fault.into()));
        }
        // O_DIRECT resumes at an aligned offset, so some bytes are read twice.
        let align = if self.mode == IoMode::Direct {
            file.direct_align()
        } else {
            1
        };
        self.base = self.done - self.done % align;
        Next::Again
    }

    fn failed(&mut self, file: &SegmentFile, error: io::Error) -> Next {
        match error.raw_os_error() {
            Some(libc::EINTR | libc::EAGAIN) if self.retries == RETRIES_MAX => {
                Next::Done(Err(IoFault::Busy.into()))
            }
            Some(libc::EINTR | libc::EAGAIN) => {
                self.retries += 1;
                Next::Again
            }
            Some(libc::EINVAL | libc::EOPNOTSUPP) if self.mode != IoMode::Buffered => {
                self.mode = file.downgrade(self.mode);
                self.base = self.done;
                Next::Again
            }
            _ => Next::Done(Err(error)),
        }
    }
}
