//! Writes all the segments of a steady load before the first turn.

use super::Allocator;
use crate::op::{DiskError, DiskOpKind, Execute, Fill};
use crate::page::offset_of;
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
        self.execute_all(io, execute)?;
        // A small active segment is not recycled, so another has to take its place.
        let is_replaced = active.is_none_or(|it| io.segments.bytes(it) < bytes);
        let grown = io
            .segments
            .spares()
            .filter(|&it| io.segments.bytes(it) == bytes)
            .count();
        let missing = (self.spares_max + usize::from(is_replaced)).saturating_sub(grown);
        self.create_all(missing, io, execute)?;
        self.enabled = true;
        self.size.request(bytes, io.now_ns);
        self.replace_small_spares(io);
        let spares = io.segments.spares().map(|it| (it, 1));
        for (slot, page) in Vec::from_iter(spares.chain(active.zip(Some(page)))) {
            let offset = offset_of(page as usize);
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

    /// Adds `count` spares of the full size, or none. A part of them would fill a disk that has enough
    /// room for small segments.
    fn create_all(
        &mut self,
        count: usize,
        io: &mut Io,
        execute: &mut Execute<'_>,
    ) -> Result<(), DiskError> {
        let (bytes, mut created) = (self.size.max(), Vec::new());
        for _ in 0..count {
            let (slot, header) = self.prepare(bytes, &mut io.segments);
            let (segment, fill) = (io.segments.id(slot), Fill::Allocate);
            io.ops.push(DiskOpKind::Create {
                segment,
                bytes,
                header,
                fill,
            });
            if let Err(error) = self.execute_all(io, execute) {
                io.segments.remove(slot);
                created.into_iter().for_each(|it| self.unlink(it, io));
                return self.execute_all(io, execute).and(Err(error));
            }
            created.push(slot);
        }
        io.stats.segments_created += count as u64;
        created
            .into_iter()
            .for_each(|it| io.segments.on_prepared(it));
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
