//! An append-only block of records, which any number of threads write and read in place.
//!
//! A writer fills bytes that it has reserved, and then takes the first empty cell. The record is
//! complete before it has a place, so a preempted writer leaves no hole.
//!
//! Filling a cell also takes the bits of the readers that sleep on it. A writer that is preempted before it
//! has woken them would leave them asleep beside the records of other writers. So a reader also *marks* the
//! block, and a writer that follows another one wakes the marked readers that it has not found in its cell.

use std::cell::UnsafeCell;
use std::fmt;
use std::ops::Range;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::block_memory::{
    BYTES_PER_CELL, BlockMemory, LABEL_WORDS, LentMemory, STAMP_BYTES, Stamper,
};
use crate::cell::{Cell, RECORD, SEAL, Shape, offset_of};
use crate::sync::{self, CACHE_LINE_BYTES, CachePadded, prefetch_for_read, prefetch_for_write};

/// The size of the largest block. A cell has 16 bits for an offset.
pub const BLOCK_BYTES_MAX: usize = 1 << 16;

/// The bit of [`Filled::sleepers`] that asks the writer to call [`Block::take_overdue`].
pub const OVERDUE: u64 = SEAL;

/// A writer reserves at most this fraction of a block at a time, unless one record needs more.
const RESERVATIONS: usize = 16;

/// A writer zeroes this much at a time. For more than 2 KiB, glibc uses `rep stosb`, which callgrind
/// counts as an instruction for each byte. That would distort the instruction counts of a send.
const ZEROED_BYTES_MAX: usize = 1 << 10;

/// How far ahead a writer prefetches. Filling a cell waits for all earlier stores, so their cache
/// lines must have arrived by then.
const PREFETCH_BYTES: usize = 1 << 10;
const PREFETCH_CELLS: usize = 24;

/// How long a writer pauses after losing a cell to another, which is about a microsecond.
///
/// Two streams that take cells in turn move the cells' cache line for each record. During the pause the
/// winner appends without that cost. The scene `four_producers` measures the gain.
const BACKOFF_SPINS: u32 = 64;

/// Records in the order of their cells, and a header of type `H`.
// The alignment keeps the reference counts of an `Arc` off the lines that every access reads.
#[repr(align(128))]
pub struct Block<H> {
    /// The filled cells are a prefix. The last one can only become the seal.
    memory: BlockMemory,
    header: H,
    shared: CachePadded<Shared>,
}

/// The words besides the cells that change while a block is shared, and one that only writers read.
#[derive(Default)]
struct Shared {
    /// The bytes before this offset were initialised before the block was shared. A writer zeroes any
    /// later ones when it reserves them. Like `reserved`, it may exceed the capacity.
    ///
    /// New memory is needed while a backlog grows, and its page faults take about a millisecond for
    /// each megabyte. The writers that cause the backlog should wait for those, and not the thread that
    /// creates blocks, which also has to deliver it.
    initialised: usize,
    /// The bytes that writers have reserved. It may exceed their number.
    reserved: AtomicUsize,
    /// The bits of the readers that have slept on a cell, and may still do so.
    marks: sync::AtomicU64,
}

// SAFETY: bytes belong to the writer that has reserved them until a cell publishes them, and never
// change after that while the block is shared.
unsafe impl<H: Sync> Sync for Block<H> {}

// A panic while a record is written leaves it unpublished.
impl<H: RefUnwindSafe> RefUnwindSafe for Block<H> {}

/// The state of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// Nothing was appended there yet.
    Empty,
    /// A record.
    Record(Shape),
    /// The block ends there.
    Seal,
}

/// A cell that was filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the sleepers must be woken"]
pub struct Filled {
    /// The number of records before it.
    pub index: u32,
    /// The bits of the readers that [slept](Block::sleep) on it, and perhaps [`OVERDUE`].
    pub sleepers: u64,
}

impl<H> Block<H> {
    /// Creates an empty block.
    ///
    /// # Panics
    /// If `bytes` is not a power of two from 256 to [`BLOCK_BYTES_MAX`].
    #[must_use]
    pub fn new(bytes: usize, header: H) -> Block<H> {
        Block::with_memory(bytes, BlockMemory::allocate, header)
    }

    /// Creates an empty block in `memory`, which may be a part of a mapped file.
    ///
    /// # Panics
    /// Like [`Block::new`], and unless `memory` has [`lent_words`](crate::lent_words) zeros.
    #[must_use]
    pub fn within(bytes: usize, memory: LentMemory, header: H) -> Block<H> {
        Block::with_memory(bytes, |bytes| BlockMemory::borrow(bytes, memory), header)
    }

    /// Removes the [label](Block::label), for lent memory that is not a part of a file.
    #[must_use]
    pub fn without_label(mut self) -> Block<H> {
        self.memory.remove_label();
        self
    }

    /// Writes to the bytes that are still [untouched](Block::untouched_bytes), so that no writer
    /// takes a page fault for them.
    pub fn touch(&mut self) {
        let len = self.untouched_bytes();
        // SAFETY: they are the last bytes of the block and hold no record, and the borrow is exclusive.
        unsafe { self.at(self.capacity() - len).write_bytes(0, len) };
        self.shared.initialised = self.capacity();
    }

    fn with_memory(bytes: usize, memory: impl FnOnce(usize) -> BlockMemory, header: H) -> Block<H> {
        assert!(bytes.is_power_of_two() && (256..=BLOCK_BYTES_MAX).contains(&bytes));
        let memory = memory(bytes);
        Block {
            shared: CachePadded::new(Shared {
                initialised: memory.label().map_or(0, |_| bytes),
                ..Shared::default()
            }),
            memory,
            header,
        }
    }

    /// Returns the words that precede the cells, if the block lies [within](Block::within) lent memory.
    #[inline]
    pub fn label(&self) -> Option<&[AtomicU64; LABEL_WORDS]> {
        self.memory.label()
    }

    #[inline(always)]
    fn cells(&self) -> &[Cell] {
        self.memory.cells()
    }

    /// Returns the memory of a block of `bytes`, including its cells.
    #[must_use]
    pub const fn memory_bytes(bytes: usize) -> usize {
        size_of::<Self>() + bytes + bytes / BYTES_PER_CELL * size_of::<Cell>()
    }

    /// Returns the bytes that no writer has reserved since the block was allocated. Their pages are
    /// not resident, unless the allocator has used them before.
    pub fn untouched_bytes(&self) -> usize {
        let touched = (self.shared.initialised).max(self.shared.reserved.load(Ordering::Relaxed));
        self.capacity().saturating_sub(touched)
    }

    /// Empties the block and replaces its header.
    pub fn reset(&mut self, header: H) {
        // Only the cell after the records can hold the seal or sleepers.
        let records = self.count_records(0) as usize;
        self.memory.cells_mut()[..=records].fill_with(Cell::default);
        let old = std::mem::take(&mut *self.shared);
        self.shared.initialised = old.initialised.max(old.reserved.into_inner());
        self.header = header;
    }

    /// Returns the header.
    #[inline(always)]
    pub fn header(&self) -> &H {
        &self.header
    }

    /// Returns the bytes that records can take.
    #[inline(always)]
    pub fn capacity(&self) -> usize {
        size_of_val(self.memory.bytes())
    }

    /// Returns the state of a cell.
    ///
    /// # Panics
    /// May panic if an earlier cell is not a record.
    #[inline(always)]
    pub fn find(&self, index: u32) -> Found {
        match self.cells()[index as usize].load() {
            word @ RECORD.. => Found::Record(Shape::of(word)),
            SEAL => Found::Seal,
            _ => Found::Empty,
        }
    }

    /// Returns the shapes of the records from `index` on, until there are no more.
    #[inline(always)]
    pub fn shapes_from(&self, index: u32) -> impl Iterator<Item = Shape> {
        let words = self.cells()[index as usize..].iter().map(Cell::load);
        words.take_while(|&word| word >= RECORD).map(Shape::of)
    }

    /// Returns the number of records from `index` on.
    #[inline]
    pub fn count_records(&self, index: u32) -> u32 {
        // The records are a prefix, so one cell stands for those of its cache line.
        let (lines, _) = self.cells()[index as usize..].as_chunks::<8>();
        let full = lines.iter().take_while(|it| it[7].load() >= RECORD).count() as u32 * 8;
        full + self.shapes_from(index + full).count() as u32
    }

    /// Returns the sums of the tags and of the body lengths of cells that are known to be records.
    #[inline]
    pub fn totals(&self, indexes: Range<u32>) -> (u64, u64) {
        // One addition sums both: the bodies of a block have fewer than 2^24 bytes.
        const FIELDS: u64 = 0x7F_FFFF << 24 | 0xFFFF;
        let cells = &self.cells()[indexes.start as usize..indexes.end as usize];
        let fields = cells.iter().map(|cell| cell.load() >> 16 & FIELDS);
        let sums = fields.fold(0, u64::wrapping_add);
        (sums >> 24, sums & 0xFF_FFFF)
    }

    /// Returns the shapes of cells that are known to be records.
    #[inline(always)]
    pub fn shapes(&self, indexes: Range<u32>) -> impl ExactSizeIterator<Item = Shape> + Clone {
        let cells = &self.cells()[indexes.start as usize..indexes.end as usize];
        cells.iter().map(|cell| Shape::of(cell.load()))
    }

    /// Returns a record's head, body and tag.
    ///
    /// # Panics
    /// If the cell is not a record.
    #[inline(always)]
    pub fn record(&self, index: u32) -> (&[u8], &[u8], u32) {
        let word = self.cells()[index as usize].load();
        assert!(word >= RECORD, "the cell holds no record");
        let shape = Shape::of(word);
        // SAFETY: only `BlockWriter::append` stores such a word, for bytes of this block that it has
        // written and never writes again. The load has acquired them.
        let record = unsafe { std::slice::from_raw_parts(self.at(offset_of(word)), shape.len()) };
        let (head, body) = record.split_at(shape.head.into());
        (head, body, shape.tag)
    }

    /// Returns the bodies and tags of cells that are known to be records. It prefetches the record that is `ahead`
    /// cells further on.
    #[inline(always)]
    pub fn bodies(&self, indexes: Range<u32>, ahead: u32) -> Bodies<'_> {
        Bodies {
            cells: &self.cells()[indexes.start as usize..indexes.end as usize],
            bytes: self.at(0),
            ahead: ahead as usize,
        }
    }

    /// Prefetches the start of a record for reading, if there is one at `index`.
    #[inline(always)]
    pub fn prefetch(&self, index: u32) {
        // An empty cell gives the start of the block, which is harmless and saves a branch.
        if let Some(cell) = self.cells().get(index as usize) {
            let start = self.at(offset_of(cell.load()));
            prefetch_for_read(start);
            prefetch_for_read(start.wrapping_add(CACHE_LINE_BYTES));
        }
    }

    /// Prefetches the bytes after the record at `index`, where its writer will put the next.
    #[inline]
    pub fn prefetch_after(&self, index: u32) {
        let word = self.cells()[index as usize].load();
        let start = self.at(offset_of(word)
            .wrapping_add(Shape::of(word).len())
            .wrapping_add(7)
            & !7);
        prefetch_for_read(start);
        prefetch_for_read(start.wrapping_add(CACHE_LINE_BYTES));
    }

    /// Registers waiter bits in a cell. Returns `false` if the cell is already filled. All earlier
    /// cells must be records.
    ///
    /// # Panics
    /// If one of the two highest bits is set.
    #[inline]
    pub fn sleep(&self, index: u32, sleepers: u64) -> bool {
        // Those bits would turn the cell into the seal, or into a record that nobody has written.
        assert!(sleepers < SEAL);
        debug_assert!(index == 0 || self.cells()[index as usize - 1].load() >= RECORD);
        // Relaxed is enough, because the cell publishes the mark. Usually that is still there.
        if self.shared.marks.load(Ordering::Relaxed) & sleepers != sleepers {
            self.shared.marks.fetch_or(sleepers, Ordering::Relaxed);
        }
        self.cells()[index as usize].sleep(sleepers)
    }

    /// Returns the readers that may sleep on an earlier cell than the one with these `sleepers`. The caller
    /// must wake them, whatever record they wait for. Most have been woken already.
    pub fn take_overdue(&self, sleepers: u64) -> u64 {
        self.shared.marks.fetch_and(sleepers, Ordering::Relaxed) & !sleepers
    }

    /// Returns the result of a writer that has followed another.
    fn after_other_writer(&self, index: u32, sleepers: u64) -> Filled {
        let has_overdue = self.shared.marks.load(Ordering::Relaxed) & !sleepers != 0;
        let sleepers = sleepers | if has_overdue { OVERDUE } else { 0 };
        Filled { index, sleepers }
    }

    /// Moves the bits of readers that have no interest in the record at `index` to the next cell, so
    /// that they sleep on. Returns `false` if that cell is already filled, and they must be woken.
    #[inline]
    #[must_use]
    pub fn pass_over(&self, index: u32, sleepers: u64) -> bool {
        self.sleep(index + 1, sleepers)
    }

    /// Ends the block, unless it has ended. All cells before `from` must be records.
    pub fn seal(&self, from: u32) -> Filled {
        let mut index = from;
        loop {
            index = self.skip_records(index);
            match self.cells()[index as usize].fill(SEAL) {
                Ok(sleepers) => return Filled { index, sleepers },
                Err(SEAL) => return Filled { index, sleepers: 0 },
                Err(_) => {}
            }
        }
    }

    /// Returns whether the block had ended before this call.
    pub fn is_sealed(&self) -> bool {
        let end = self.cells().partition_point(|cell| cell.load() >= RECORD);
        self.cells()[end].load() == SEAL
    }

    /// Returns the first cell from `index` on that holds no record.
    ///
    /// It only loads the cells. Even a failed compare-exchange would take their cache lines away
    /// from the readers.
    fn skip_records(&self, index: u32) -> u32 {
        index + self.count_records(index)
    }

    #[inline(always)]
    fn at(&self, offset: usize) -> *mut u8 {
        let start = UnsafeCell::<u64>::raw_get(self.memory.bytes().as_ptr().cast());
        start.cast::<u8>().wrapping_add(offset)
    }
}

impl<H: fmt::Debug> fmt::Debug for Block<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Block").field(&self.header).finish()
    }
}

/// See [`Block::bodies`]. The default has none.
#[derive(Debug, Default)]
pub struct Bodies<'a> {
    cells: &'a [Cell],
    /// The bytes of the block that has those cells.
    bytes: *const u8,
    ahead: usize,
}

impl<'a> Iterator for Bodies<'a> {
    type Item = (&'a [u8], u32);

    #[inline(always)]
    fn next(&mut self) -> Option<(&'a [u8], u32)> {
        if let Some(cell) = self.cells.get(self.ahead) {
            let start = self.bytes.wrapping_add(offset_of(cell.load()));
            prefetch_for_read(start);
            prefetch_for_read(start.wrapping_add(CACHE_LINE_BYTES));
        }
        let word = self.cells.split_off_first()?.load();
        assert!(word >= RECORD, "the cell holds no record");
        let shape = Shape::of(word);
        let body = (self.bytes).wrapping_add(offset_of(word) + usize::from(shape.head));
        // SAFETY: as in `Block::record`. The borrow of the cells is one of their block.
        let body = unsafe { std::slice::from_raw_parts(body, shape.body.into()) };
        Some((body, shape.tag))
    }
}

/// One thread's access to a block for appending.
#[derive(Debug)]
pub struct BlockWriter<H> {
    block: Arc<Block<H>>,
    /// All cells before this one are records. In a writer that stamps, it is the last cell instead,
    /// which takes no record. Its appends thus take the slow path, at no cost to other writers.
    index: u32,
    /// The bytes that it has reserved in this block so far.
    reserved: u32,
    /// The stamper of such a writer, and the index that it would have had.
    stamping: Option<(Stamper, u32)>,
    /// The reserved bytes that are left. Both are multiples of 8, and within the block.
    offset: usize,
    end: usize,
}

impl<H> BlockWriter<H> {
    /// Creates a writer. The block cannot be reset while it exists.
    #[must_use]
    pub fn new(block: Arc<Block<H>>) -> BlockWriter<H> {
        // Each append prefetches for a later one, which leaves out the start of the block. In a small
        // block that is most of it.
        for index in (0..PREFETCH_CELLS).step_by(CACHE_LINE_BYTES / size_of::<u64>()) {
            prefetch_for_write(block.cells().as_ptr().wrapping_add(index));
        }
        for offset in (0..PREFETCH_BYTES.min(block.capacity())).step_by(CACHE_LINE_BYTES) {
            prefetch_for_write(block.at(offset));
        }
        BlockWriter {
            block,
            index: 0,
            reserved: 0,
            stamping: None,
            offset: 0,
            end: 0,
        }
    }

    /// Creates a writer that puts a stamp before each record; see [`StoredBlock`](crate::StoredBlock).
    #[must_use]
    pub fn stamping(block: Arc<Block<H>>, stamper: Stamper) -> BlockWriter<H> {
        BlockWriter {
            index: block.cells().len() as u32 - 1,
            stamping: Some((stamper, 0)),
            ..BlockWriter::new(block)
        }
    }

    fn index_mut(&mut self) -> &mut u32 {
        (self.stamping.as_mut()).map_or(&mut self.index, |(_, index)| index)
    }

    /// Returns the block.
    #[inline(always)]
    #[must_use]
    pub fn block(&self) -> &Block<H> {
        &self.block
    }

    /// Appends a record. `fill` gets its head and body, which hold zeros or bytes of earlier
    /// records.
    ///
    /// Writers compete twice, and never wait for each other. First a writer reserves bytes, which
    /// are then its own to write. Then it publishes their offset in the first empty cell, whose
    /// index becomes the record's place in the order. Taking the cell first would let a preempted
    /// writer leave a hole at which every reader has to stop. In this order it only wastes some
    /// bytes.
    ///
    /// # Errors
    /// Returns the seal if the block has ended, or was ended by this call for lack of room. The
    /// caller has to wake the seal's sleepers, and write the record again in another block.
    #[inline(always)]
    pub fn append(
        &mut self,
        shape: Shape,
        fill: impl FnOnce(&mut [u8], &mut [u8]),
    ) -> Result<Filled, Filled> {
        // Round up to 8, so that the next record is aligned. An empty record also takes 8 bytes, or
        // else its offset could lie outside the block.
        let bytes = shape.len().max(1).wrapping_add(7) & !7;
        // Other writers may still have reserved bytes when this one finds none. The seal ends the
        // block for them too, so that all writers and readers agree on where the next one starts.
        if self.end.wrapping_sub(self.offset) < bytes && !self.reserve(bytes) {
            return Err(self.seal());
        }
        let (offset, start) = (self.offset, self.block.at(self.offset));
        self.offset = offset.wrapping_add(bytes);
        self.prefetch(start, bytes);
        // SAFETY: the bytes are initialised, reserved for this writer and not published.
        let record = unsafe { std::slice::from_raw_parts_mut(start, shape.len()) };
        let (head, body) = record.split_at_mut(shape.head.into());
        fill(head, body);
        let (word, index) = (shape.to_word(offset), self.index);
        // The fast path: no other writer has appended since this one did, so the cell after its
        // last record is still empty. The pattern needs two cells, because the block's last cell is
        // kept for the seal.
        if let [cell, _, ..] = &self.block.cells()[index as usize..]
            && let Ok(sleepers) = cell.fill(word)
        {
            self.index = index.wrapping_add(1);
            return Ok(Filled { index, sleepers });
        }
        // The slow path: the cell is taken or is the last one. A writer that stamps always comes
        // here, because it keeps `index` at the last cell.
        //
        // Copying the result lets the path above return its own in registers.
        let copy = |it: Filled| Filled { ..it };
        self.publish_later(word).map(copy).map_err(copy)
    }

    #[inline(always)]
    fn prefetch(&self, record: *const u8, bytes: usize) {
        let cell = (self.block.cells().as_ptr()).wrapping_add(self.index as usize);
        prefetch_for_write(cell.wrapping_add(PREFETCH_CELLS));
        // The memory after the block is often another block. Prefetching it would take its cache lines
        // away from the threads that use it.
        if self.offset.wrapping_add(PREFETCH_BYTES) > self.block.capacity() {
            return;
        }
        let ahead = record.wrapping_add(PREFETCH_BYTES);
        prefetch_for_write(ahead);
        prefetch_for_write(ahead.wrapping_add(CACHE_LINE_BYTES));
        let mut offset = 2 * CACHE_LINE_BYTES;
        while offset < bytes.min(PREFETCH_BYTES) {
            prefetch_for_write(ahead.wrapping_add(offset));
            offset = offset.wrapping_add(CACHE_LINE_BYTES);
        }
    }

    /// Publishes a record that `append` has written but could not place, because another writer has
    /// taken the cell, only the seal's cell is left, or this writer stamps its records.
    ///
    /// Each round finds the first cell without a record and tries to fill it. A round fails only if
    /// another writer has succeeded, so the loop ends after at most one round for each cell.
    #[inline(never)]
    fn publish_later(&mut self, word: u64) -> Result<Filled, Filled> {
        // The checksum does not depend on the cell, so it is computed once.
        let stamp = self.stamping.map(|(stamper, _)| {
            // A stamp lies just before its record. Leave room for that of the next record.
            self.offset = self.end.min(self.offset + STAMP_BYTES);
            let (shape, start) = (Shape::of(word), self.block.at(offset_of(word)));
            // SAFETY: `append` has just written these bytes, which are not published.
            stamper.stamp(shape, unsafe {
                std::slice::from_raw_parts(start, shape.len())
            })
        });
        let expected = *self.index_mut();
        let mut index = expected;
        loop {
            index = self.block.skip_records(index);
            // Many small records can use up the cells before the bytes.
            let [cell, _, ..] = &self.block.cells()[index as usize..] else {
                return Err(self.seal());
            };
            // Recovery stops at a record whose stamp does not match its bytes and its cell.
            // Once the cell is filled, other writers can append after it, and the process can die
            // before this thread runs again. So the stamp has to be in place first, and is
            // rewritten for each cell that is tried.
            if let Some(stamp) = stamp {
                let place = self.block.at(offset_of(word) - STAMP_BYTES).cast::<u64>();
                // SAFETY: a writer that stamps leaves this aligned word of its own before each record.
                unsafe { place.write(stamp | u64::from(index)) };
            }
            match cell.fill(word) {
                Ok(sleepers) => {
                    *self.index_mut() = index + 1;
                    return Ok(match index == expected {
                        true => Filled { index, sleepers },
                        false => self.block.after_other_writer(index, sleepers),
                    });
                }
                // Whoever stored the seal has got its sleepers.
                Err(SEAL) => return Err(self.block.after_other_writer(index, 0)),
                // Another writer has taken the cell since `skip_records` saw it empty.
                Err(_) => (0..BACKOFF_SPINS).for_each(|_| std::hint::spin_loop()),
            }
        }
    }

    /// Reserves more bytes for this writer. Returns `false` if the block has no room for `bytes`.
    ///
    /// Large reservations spare a busy writer the shared counter. But what writers have left when one of
    /// them finds no room is lost, and hundreds of threads may each append only a few records to a block.
    /// So a writer takes half as much as it has taken before, and wastes at most a third of its bytes.
    #[inline(never)]
    fn reserve(&mut self, bytes: usize) -> bool {
        let capacity = self.block.capacity();
        let gap = self.stamping.map_or(0, |_| STAMP_BYTES);
        let share = (self.reserved as usize / 2) & !7;
        let wanted = (gap + bytes).max(share.min(capacity / RESERVATIONS));
        // Relaxed is enough: the counter only divides the bytes, and a cell publishes them.
        let start = self
            .block
            .shared
            .reserved
            .fetch_add(wanted, Ordering::Relaxed);
        if start >= capacity {
            return false;
        }
        // If no other writer has reserved in between, the new bytes extend those that are left, and
        // `offset` stays. Otherwise the writer starts afresh, after the room for a stamp.
        if start != self.end || self.offset == self.end {
            self.offset = start + gap;
        }
        self.end = capacity.min(start + wanted);
        self.reserved += (self.end - start) as u32;
        // `append` hands the bytes out as a slice, so they must be initialised.
        let mut fresh = start.max(self.block.shared.initialised);
        while fresh < self.end {
            let len = ZEROED_BYTES_MAX.min(self.end - fresh);
            // SAFETY: the bytes lie within the block, and have just been reserved for this writer.
            unsafe { self.block.at(fresh).write_bytes(0, len) };
            fresh += len;
        }
        self.end - self.offset >= bytes
    }

    #[cold]
    fn seal(&mut self) -> Filled {
        let from = *self.index_mut();
        let is_first = self.block.find(from) == Found::Empty;
        let Filled { index, sleepers } = self.block.seal(from);
        *self.index_mut() = index;
        match is_first && index == from {
            true => Filled { index, sleepers },
            false => self.block.after_other_writer(index, sleepers),
        }
    }
}
