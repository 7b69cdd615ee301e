//! Moves a disk from io_uring to the threads, when a program forbids io_uring after the open.

use std::{io, mem};

use super::{Disk, Driver};
use crate::disk::op::{Completion, RawCompletion};
use crate::disk::plan::DiskReport;
use crate::disk::table::Kind;

impl Disk {
    #[cfg(test)]
    pub(crate) fn has_abandoned_write(&self) -> bool {
        self.pool.has_abandoned_write()
    }

    /// Gives up the ring, and restarts its operations on the threads. Returns the number of
    /// completions passed to `done`.
    ///
    /// Without an enter, there is no telling when the kernel has finished an operation that it has
    /// taken. Such a read is repeated into another buffer. Such a commit fails: if it were repeated,
    /// the first write could still reach the disk after later ones.
    #[cold]
    pub(super) fn leave_ring(&mut self, errno: i32, done: &mut impl FnMut(Completion)) -> usize {
        let mut count = self.reap_ring(usize::MAX, done);
        let Driver::Uring(mut uring) = mem::replace(&mut self.driver, Driver::Pread) else {
            unreachable!("only a ring is refused");
        };
        uring.disarm();
        for user_data in self.table.all_in_flight() {
            let slot = self.table.find(user_data).expect("it is in flight");
            if !self.table.take_off_ring(slot) || self.waiting.contains(&slot) {
                continue;
            }
            let operation = self.table.operation(slot);
            if !uring.is_queued(user_data) {
                let memory = operation.memory.as_mut().expect("a transfer has memory");
                let leaked = memory.leak_and_replace();
                if let Kind::Read(reading) = &mut operation.kind {
                    reading.restart();
                } else {
                    self.pool.abandon_write();
                    // The kernel only reads this buffer.
                    memory.as_mut_slice().copy_from_slice(leaked.as_slice());
                    let cause = io::Error::from_raw_os_error(errno);
                    let text = format!("io_uring was forbidden during the write: {cause}");
                    let (result, memory) = (Err(io::Error::other(text)), None);
                    count += self.on_result(
                        RawCompletion {
                            user_data,
                            result,
                            memory,
                        },
                        done,
                    );
                    continue;
                }
            }
            self.waiting.push_back(slot);
        }
        self.driver = Driver::Refused(uring);
        self.report = DiskReport::of_refused_ring(errno);
        count
    }
}
