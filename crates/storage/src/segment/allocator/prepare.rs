//! Writes all the segments of a steady load before the first turn.

use super::Allocator;
use crate::op::{DiskError, DiskOpKind, Execute, Fill};
use crate::page::PAGE_BYTES;
use crate::queue::OpId;
use crate::segment::Io;

impl Allocator {
    /// Grows the spares to their full size and number, and zeroes all space from the writer's `page` on.
    /// A roll then finds enough spares, and each consumed segment is recycled.
    pub(crate) fn prepare_files(
        &mut self,
        page: u32,
        io: &mut Io,
        execute: &mut Execute<'_>,
    ) -> Result<(), DiskError> {
        let (bytes, active) = (self.size.max(), io.segments.active());
        self.enabled = true;
        self.size.request(bytes, io.now_ns);
        self.replace_small_spares(io);
        self.execute_all(io, execute)?;
        // A small active segment is not recycled, so another has to take its place.
        let is_replaced = active.is_none_or(|it| io.segments.bytes(it) < bytes);
        while self.count_grown_spares(&io.segments) < self.spares_max + usize::from(is_replaced) {
            self.create(Fill::Allocate, io);
            // The log can do with fewer spares, so it has to find out by itself whether the disk is full.
            self.execute_all(io, execute)
                .inspect_err(|_| self.retry_ns = None)?;
        }
        let spares = io.segments.spares().map(|it| (it, 1));
        for (slot, page) in Vec::from_iter(spares.chain(active.zip(Some(page)))) {
            let offset = u64::from(page) * PAGE_BYTES as u64;
            io.ops.push(DiskOpKind::Prewrite {
                segment: io.segments.id(slot),
                offset,
                bytes: io.segments.bytes(slot) - offset,
            });
            self.execute_all(io, execute)?;
            io.segments.set_zeroed(slot, u64::MAX);
        }
        Ok(())
    }

    /// Executes the queued operations and those that follow from them. Returns the first error.
    fn execute_all(&mut self, io: &mut Io, execute: &mut Execute<'_>) -> Result<(), DiskError> {
        let mut result = Ok(());
        while let Some(op) = io.ops.pop() {
            let done = execute(op);
            io.ops.complete(OpId(done.id));
            result = result.and(done.result.clone().map(drop));
            self.on_done(done, io);
        }
        result
    }
}
