//! Recycles entry buffers by size class, and read buffers.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::cache::buffer::{EntryBuf, PADDING_MAX, SLOTS_MAX};
use crate::cache::limits::MemoryLimits;
use crate::cache::record::{Origin, SharedBlock};
use crate::cache::spare_reads::SpareReads;
use crate::entry::EntryMeta;
use crate::page::{HugePages, PAGE_BYTES, PageBuf};

/// Smallest class: 512 B.
const CLASS_BITS_MIN: u32 = 9;
/// The largest class that buffers grow to: 64 KiB. Larger ones hold a single large entry.
pub(crate) const CLASS_GROW_MAX: u8 = 7;
/// The number of classes. The largest is 2^(9 + 18) = 128 MiB.
pub(crate) const CLASSES: usize = 19;

/// Returns the smallest class that holds `bytes`.
#[inline(always)]
pub(crate) fn class_for(bytes: usize) -> u8 {
    if bytes <= class_bytes(0) {
        return 0;
    }
    let bits = (bytes - 1).ilog2() + 1;
    ((bits - CLASS_BITS_MIN) as u8).min(CLASSES as u8 - 1)
}

/// Returns the smallest class that holds `bytes`, and that many `entries` as far as any class does. For tiny
/// entries, the metadata sets the class.
#[inline(always)]
pub(crate) fn class_holding(entries: usize, bytes: usize) -> u8 {
    class_for(bytes.max((entries.min(SLOTS_MAX) + 1) * size_of::<EntryMeta>()))
}

/// Returns the number of entries whose metadata [`class_charge`] covers. The room of one more is left for the
/// buffer's own fields.
#[inline(always)]
fn class_slots(class: u8) -> usize {
    (class_bytes(class) / size_of::<EntryMeta>() - 1).min(SLOTS_MAX)
}

pub(crate) const fn class_bytes(class: u8) -> usize {
    1 << (CLASS_BITS_MIN + class as u32)
}

/// Returns the bytes accounted for a buffer of this class, including metadata.
#[inline]
pub(crate) fn class_charge(class: u8) -> u64 {
    // A topic with a waiting consumer needs this four times for each message.
    static CHARGES: [u32; CLASSES] = {
        let (mut charges, mut class) = ([0; CLASSES], 0);
        while class < CLASSES {
            let (bytes, metas) = (class_bytes(class as u8), SLOTS_MAX * size_of::<EntryMeta>());
            charges[class] = (bytes + if bytes < metas { bytes } else { metas }) as u32;
            class += 1;
        }
        charges
    };
    CHARGES[usize::from(class)].into()
}

/// Like [`class_charge`], for a block of a shared tail.
pub(crate) fn shared_charge(class: u8) -> u64 {
    (size_of::<EntryBuf>() + SharedBlock::memory_bytes(class_bytes(class))) as u64
}

/// What an adopted buffer takes besides itself: the [`EntryBuf`], its metadata, and the owners of the bytes.
const CARRIER_BYTES: u64 = 384;
/// Enough for the buffers that a stream of the smallest adopted entries has in flight.
const CARRIERS_MAX: usize = 2_048;

/// Like [`class_charge`], for an adopted buffer of this `capacity`.
pub(crate) fn adopted_charge(capacity: usize) -> u64 {
    capacity as u64 + CARRIER_BYTES
}

/// Free buffers by size class, and *lent* ones: released by the log but still held by a delivery.
///
/// `free_bytes <= free_bytes_max` and `read_out <= read_buffers`. The caller limits lent memory;
/// see [`crate::Log::exceeds_lent_limit`].
#[derive(Debug)]
pub(crate) struct BufPool {
    free: [Vec<Arc<EntryBuf>>; CLASSES],
    free_shared: [Vec<Arc<EntryBuf>>; CLASS_GROW_MAX as usize + 1],
    free_bytes: u64,
    free_bytes_max: u64,
    /// Empty buffers without storage, used to wrap read buffers.
    shells: Vec<Arc<EntryBuf>>,
    /// Likewise for adopted bodies. They have room for the metadata of one entry.
    carriers: Vec<Arc<EntryBuf>>,
    /// The buffers of durable topics that still take entries. They join the tail cache when they are frozen.
    open_stored_bytes: u64,
    lent: VecDeque<Lent>,
    lent_bytes: u64,
    /// The part of `lent_bytes` that belongs to durable topics.
    lent_stored_bytes: u64,
    read_free: SpareReads,
    read_out: u32,
    read_buffers: u32,
    read_buffer_bytes: u32,
    /// The oversized buffers among `read_out`, and their limit.
    large_read_bytes: u64,
    large_read_bytes_max: u64,
    /// The size of the last read that `large_read_bytes_max` refused, or 0.
    refused_read_bytes: usize,
    /// Bytes recycled from memory topics that have not been refunded yet.
    recycled_backlog: u64,
    /// Whether new blocks are touched before producers get them.
    touches_blocks: bool,
}

#[derive(Debug)]
struct Lent {
    buf: Arc<EntryBuf>,
    kind: BufKind,
}

/// The use of a buffer, which determines how it is accounted and recycled.
///
/// No variant has more than a byte, so that it is passed in two registers without being unpacked. The
/// first five are adjacent, so that one comparison tells them from the usual buffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BufKind {
    /// A block of a shared tail, with the size class.
    Shared(u8),
    /// Likewise, of a durable topic.
    SharedStored(u8),
    /// Likewise, in the tail file. It is charged nothing, and never reaches the pool.
    Mapped(u8),
    /// A block of a topic's reserve. It is charged nothing, and never reaches the pool.
    Reserved,
    /// An earlier run of a condensed buffer. It is charged nothing, and never reaches the pool.
    Continued,
    /// Entries of a memory topic, with the size class.
    Memory(u8),
    /// Entries of a memory topic that were copied into a buffer of their exact size.
    /// They can have holes between them. Each run is then frozen apart, and this marks the last.
    Condensed(Overhead),

    /// Entries of a durable topic, with the size class.
    TailCache(u8),
    /// A read buffer.
    Read,
    /// One entry of a memory topic, in its producer's buffer.
    Adopted,
    /// Likewise, of a durable topic.
    AdoptedStored,
}

impl BufKind {
    #[inline(always)]
    fn is_stored(self) -> bool {
        matches!(
            self,
            BufKind::SharedStored(_)
                | BufKind::TailCache(_)
                | BufKind::Read
                | BufKind::AdoptedStored
        )
    }
}

/// Whether a free buffer of a larger class may stand in for the requested one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    /// The buffer is charged exactly what its class costs. Needed where memory is scarce.
    Exact,
    /// The buffer may be charged up to [`LOOSE_FACTOR`] times as much.
    Loose,
}

/// Classes searched for a free buffer, including the requested one.
const LARGER_CLASSES: usize = 3;
pub(crate) const LOOSE_FACTOR: u64 = 1 << (LARGER_CLASSES - 1);
/// Lent buffers checked per pool operation.
const LENT_CHECKS: usize = 4;

impl BufPool {
    pub(crate) fn new(free_bytes_max: u64, read_buffers: u32, read_buffer_bytes: u32) -> BufPool {
        BufPool {
            free: Default::default(),
            free_shared: Default::default(),
            free_bytes: 0,
            free_bytes_max,
            shells: Vec::new(),
            carriers: Vec::new(),
            open_stored_bytes: 0,
            lent: VecDeque::new(),
            lent_bytes: 0,
            lent_stored_bytes: 0,
            read_free: SpareReads::new(read_buffers, read_buffer_bytes, None),
            read_out: 0,
            read_buffers,
            read_buffer_bytes,
            large_read_bytes: 0,
            large_read_bytes_max: u64::MAX,
            refused_read_bytes: 0,
            recycled_backlog: 0,
            touches_blocks: false,
        }
    }

    /// Gives a new pool the source of huge pages for its read buffers.
    pub(crate) fn with_huge_pages(mut self, source: Option<Arc<dyn HugePages>>) -> BufPool {
        self.read_free = SpareReads::new(self.read_buffers, self.read_buffer_bytes, source);
        self
    }

    pub(super) fn set_limits(&mut self, limits: &MemoryLimits) {
        self.free_bytes_max = limits.free_bytes;
        self.large_read_bytes_max = limits.large_read_bytes;
    }

    /// Returns an empty, unshared buffer and its class.
    #[inline(always)]
    pub(crate) fn take(&mut self, class: u8, fit: Fit) -> (Arc<EntryBuf>, u8) {
        self.poll_lent();
        // Prefer a larger buffer to an allocation.
        for class in class..CLASSES.min(class as usize + LARGER_CLASSES) as u8 {
            if let Some(buf) = self.free[class as usize].pop() {
                self.free_bytes -= class_charge(class);
                return (buf, class);
            }
            if fit == Fit::Exact {
                break;
            }
        }
        let new = EntryBuf::with_capacity(class_bytes(class), class_slots(class));
        (Arc::new(new), class)
    }

    /// Counts a durable topic's buffer of this class as open, or no longer.
    #[inline(always)]
    pub(crate) fn count_open_stored(&mut self, class: u8, is_open: bool) {
        self.open_stored_bytes = match is_open {
            true => self.open_stored_bytes.wrapping_add(class_charge(class)),
            false => self.open_stored_bytes.wrapping_sub(class_charge(class)),
        };
    }

    #[inline(always)]
    pub(super) fn open_stored_bytes(&self) -> u64 {
        self.open_stored_bytes
    }

    /// Allocates the blocks that a few busy tails need, and touches those and all later ones.
    pub(crate) fn prepare_blocks(&mut self, bytes: u64) {
        self.touches_blocks = true;
        for _ in 0..bytes / shared_charge(CLASS_GROW_MAX) {
            let block = self.new_block(CLASS_GROW_MAX, Origin::default());
            self.free_bytes += shared_charge(CLASS_GROW_MAX);
            self.free_shared[usize::from(CLASS_GROW_MAX)].push(block);
        }
    }

    fn new_block(&self, class: u8, origin: Origin) -> Arc<EntryBuf> {
        let mut block = SharedBlock::new(class_bytes(class), origin);
        if self.touches_blocks {
            block.touch();
        }
        Arc::new(EntryBuf::of_block(block))
    }

    /// Returns an empty block for a shared tail.
    #[inline(always)]
    pub(super) fn take_shared(&mut self, class: u8, origin: Origin) -> Arc<EntryBuf> {
        self.poll_lent();
        let Some(mut buf) = self.free_shared[class as usize].pop() else {
            return self.new_block(class, origin);
        };
        self.free_bytes -= shared_charge(class);
        let block = Arc::get_mut(&mut buf).and_then(EntryBuf::unshared_block);
        block.expect("a free block is not shared").reset(origin);
        buf
    }

    /// Recycles a buffer as soon as no delivery holds it.
    #[inline(always)]
    pub(crate) fn put(&mut self, buf: Arc<EntryBuf>, kind: BufKind) {
        self.poll_lent();
        // A consumer that holds on to a read buffer must not stop other reads.
        if kind == BufKind::Read {
            self.end_read(buf.read_capacity());
        }
        if let Err(buf) = self.try_recycle(buf, kind) {
            let bytes = charge(&buf, kind);
            self.lent_bytes += bytes;
            if kind.is_stored() {
                self.lent_stored_bytes += bytes;
            }
            self.lent.push_back(Lent { buf, kind });
        }
    }

    /// Returns a read buffer of `bytes`, or `None` if all are in use. Oversized ones are allocated
    /// for a single read.
    pub(crate) fn take_read(&mut self, bytes: usize) -> Option<PageBuf> {
        self.poll_lent();
        if self.read_out >= self.read_buffers {
            return None;
        }
        let usual = self.read_buffer_bytes as usize;
        if bytes > usual {
            return self.take_large_read(bytes);
        }
        self.read_out += 1;
        if bytes <= usual / 3 {
            // Each delivery from a short read would otherwise hold a whole buffer.
            return Some(PageBuf::new(bytes));
        }
        let mut buffer = self.read_free.take();
        buffer.set_len(bytes);
        Some(buffer)
    }

    fn take_large_read(&mut self, bytes: usize) -> Option<PageBuf> {
        if !self.has_room_for_read(bytes) {
            self.refused_read_bytes = bytes;
            return None;
        }
        let buffer = PageBuf::new(bytes);
        self.refused_read_bytes = 0;
        self.read_out += 1;
        self.large_read_bytes += self.oversized_bytes(buffer.capacity());
        Some(buffer)
    }

    fn has_room_for_read(&self, bytes: usize) -> bool {
        self.large_read_bytes == 0
            || self.large_read_bytes + bytes as u64 <= self.large_read_bytes_max
    }

    pub(super) fn is_large_read(&self, capacity: usize) -> bool {
        capacity > self.read_buffer_bytes as usize
    }

    /// Returns `capacity` if a read buffer of that size is oversized, and otherwise 0.
    fn oversized_bytes(&self, capacity: usize) -> u64 {
        match self.is_large_read(capacity) {
            true => capacity as u64,
            false => 0,
        }
    }

    /// Stops counting a read buffer of this capacity.
    fn end_read(&mut self, capacity: usize) {
        self.read_out -= 1;
        self.large_read_bytes = match self.read_out {
            // This also forgets the lost buffers, whose size is unknown.
            0 => 0,
            _ => (self.large_read_bytes).saturating_sub(self.oversized_bytes(capacity)),
        };
    }

    /// Takes back a read buffer that was not cached.
    pub(crate) fn put_read(&mut self, buffer: PageBuf) {
        self.end_read(buffer.capacity());
        self.keep_read(buffer);
    }

    /// Keeps a read buffer unless it has another size or was replaced while it was lent.
    fn keep_read(&mut self, buffer: PageBuf) {
        self.read_free.put(buffer, self.free_reads() as usize);
    }

    /// Records that an operation did not return its read buffer.
    pub(crate) fn lose_read(&mut self) {
        self.end_read(0);
    }

    pub(super) fn take_carrier(&mut self) -> Arc<EntryBuf> {
        self.poll_lent();
        self.carriers.pop().unwrap_or_default()
    }

    #[inline(never)]
    fn recycle_adopted(&mut self, mut buf: Arc<EntryBuf>, kind: BufKind) {
        if !kind.is_stored() {
            self.recycled_backlog += charge(&buf, kind);
        }
        super::unshared(&mut buf).release_adopted();
        if self.carriers.len() < CARRIERS_MAX {
            self.carriers.push(buf);
        }
    }

    pub(crate) fn take_shell(&mut self) -> Arc<EntryBuf> {
        self.shells.pop().unwrap_or_default()
    }

    /// Returns the bytes that were released but are still held by deliveries.
    pub(crate) fn lent_bytes(&self) -> u64 {
        self.lent_bytes
    }

    #[inline]
    pub(crate) fn lent_stored_bytes(&self) -> u64 {
        self.lent_stored_bytes
    }

    /// Returns the part of [`BufPool::lent_bytes`] that belongs to memory topics.
    pub(crate) fn lent_memory_bytes(&self) -> u64 {
        self.lent_bytes - self.lent_stored_bytes
    }

    pub(super) fn large_read_bytes_max(&self) -> u64 {
        self.large_read_bytes_max
    }

    /// Returns the bytes of empty buffers.
    pub(super) fn free_bytes(&self) -> u64 {
        self.free_bytes + self.read_free.bytes() + self.carriers.len() as u64 * CARRIER_BYTES
    }

    /// Returns the part of [`BufPool::free_bytes`] that was never written.
    pub(crate) fn untouched_bytes(&self) -> u64 {
        // A block of up to a page has no such part, and there can be thousands of those.
        let larger = usize::from(class_for(PAGE_BYTES)) + 1;
        let blocks = self.free_shared[larger..].iter().flatten();
        blocks.map(|it| it.untouched_bytes()).sum()
    }

    /// Returns the bytes of read buffers in flight or cached.
    pub(super) fn read_bytes(&self) -> u64 {
        u64::from(self.read_out) * u64::from(self.read_buffer_bytes) + self.large_read_bytes
    }

    /// Returns the number of read buffers in flight or cached.
    pub(crate) fn read_out(&self) -> u32 {
        self.read_out
    }

    /// Returns the number of read buffers that are not in use.
    pub(super) fn free_reads(&self) -> u32 {
        self.read_buffers - self.read_out
    }

    pub(crate) fn has_read_buffer(&self) -> bool {
        self.read_out < self.read_buffers && self.has_room_for_read(self.refused_read_bytes)
    }

    /// Returns the bytes of read buffers in use, and their limit.
    pub(crate) fn read_memory(&self) -> (u64, u64) {
        if self.refused_read_bytes > 0 && !self.has_room_for_read(self.refused_read_bytes) {
            return (self.large_read_bytes, self.large_read_bytes_max);
        }
        let used = u64::from(self.read_out) * u64::from(self.read_buffer_bytes);
        (used, self.read_bytes_max())
    }

    /// Returns the size of all read buffers, if none is oversized.
    pub(super) fn read_bytes_max(&self) -> u64 {
        u64::from(self.read_buffers) * u64::from(self.read_buffer_bytes)
    }

    /// Returns the bytes recycled from memory topics since the last call.
    #[inline]
    pub(crate) fn take_recycled_backlog(&mut self) -> u64 {
        std::mem::take(&mut self.recycled_backlog)
    }

    /// Recycles the oldest lent buffers that are no longer shared.
    #[inline(always)]
    pub(crate) fn poll_lent(&mut self) {
        if !self.lent.is_empty() {
            self.recycle_oldest(LENT_CHECKS);
        }
    }

    /// Like [`BufPool::poll_lent`], with more effort because a delivery depends on it.
    pub(super) fn sweep_lent(&mut self) {
        self.recycle_oldest(16 * LENT_CHECKS);
    }

    pub(crate) fn recycle_oldest(&mut self, checks: usize) {
        for _ in 0..checks.min(self.lent.len()) {
            let Some(Lent { buf, kind }) = self.lent.pop_front() else {
                return;
            };
            let lent_bytes = charge(&buf, kind);
            match self.try_recycle(buf, kind) {
                Ok(()) => {
                    self.lent_bytes -= lent_bytes;
                    if kind.is_stored() {
                        self.lent_stored_bytes -= lent_bytes;
                    }
                }
                Err(buf) => self.lent.push_back(Lent { buf, kind }),
            }
        }
    }

    /// Recycles the buffer, or returns it if it is still shared.
    #[inline(always)]
    fn try_recycle(&mut self, mut buf: Arc<EntryBuf>, kind: BufKind) -> Result<(), Arc<EntryBuf>> {
        let Some(inner) = Arc::get_mut(&mut buf) else {
            return Err(buf);
        };
        let class = match kind {
            BufKind::Read => {
                if let Some(buffer) = inner.uninstall() {
                    self.keep_read(buffer);
                }
                self.shells.push(buf);
                return Ok(());
            }
            BufKind::Shared(class) | BufKind::SharedStored(class) => {
                if inner.unshared_block().is_none() {
                    return Err(buf);
                }
                if !kind.is_stored() {
                    self.recycled_backlog += shared_charge(class);
                }
                if self.free_bytes + shared_charge(class) <= self.free_bytes_max {
                    self.free_bytes += shared_charge(class);
                    self.free_shared[class as usize].push(buf);
                }
                return Ok(());
            }
            BufKind::Memory(class) => {
                // Both are sizes of memory.
                self.recycled_backlog = self.recycled_backlog.wrapping_add(class_charge(class));
                class
            }
            BufKind::TailCache(class) => {
                // It may have been shrunk for a loan, or have taken the many entries of a read.
                inner.restore_slots(class_slots(class));
                class
            }
            BufKind::Adopted | BufKind::AdoptedStored => {
                self.recycle_adopted(buf, kind);
                return Ok(());
            }
            BufKind::Condensed(_) | BufKind::Continued | BufKind::Reserved | BufKind::Mapped(_) => {
                self.recycled_backlog += charge(&buf, kind);
                return Ok(());
            }
        };
        inner.clear();
        if self.free_bytes + class_charge(class) <= self.free_bytes_max {
            self.free_bytes += class_charge(class);
            self.free[class as usize].push(buf);
        }
        Ok(())
    }
}

/// What the entries of a condensed buffer are charged beside their payloads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overhead {
    /// Less than the head of a record in a shared tail, so a condensed entry never counts for more than it
    /// did when it was accepted. The rest of its metadata is outside the limit, like its key.
    #[default]
    Nominal,
    /// All the memory that they take if no two of them are adjacent.
    Actual,
    /// All the memory that they take if they are consecutive.
    Adjacent,
}

impl Overhead {
    /// Returns what each further entry adds to the charge, beside its payload.
    #[must_use]
    pub fn per_entry(self) -> u64 {
        self.charge(1, 0) - self.charge(0, 0)
    }

    /// Returns the charge of a condensed buffer whose entries have `bytes` of payload.
    #[must_use]
    pub fn charge(self, entries: u64, bytes: u64) -> u64 {
        const NOMINAL_BYTES: u64 = 32;
        /// The record of a run in its topic's list of buffers.
        const RUN_BYTES: u64 = 64;
        const ENTRY_BYTES: u64 = (size_of::<EntryMeta>() + PADDING_MAX) as u64;
        const BUFFER_BYTES: u64 = size_of::<EntryBuf>() as u64;
        match self {
            Overhead::Nominal => bytes + entries * NOMINAL_BYTES,
            Overhead::Actual => bytes + entries * (ENTRY_BYTES + RUN_BYTES) + BUFFER_BYTES,
            Overhead::Adjacent => bytes + entries * ENTRY_BYTES + RUN_BYTES + BUFFER_BYTES,
        }
    }
}

/// Returns what the smallest buffer for an entry of `bytes` counts in the backlog.
#[must_use]
pub fn buffer_bytes(bytes: usize) -> u64 {
    class_charge(class_for(bytes))
}

/// Returns what entries with `bytes` of payload count in the backlog once they are condensed with the
/// [nominal](Overhead::Nominal) overhead.
#[must_use]
pub fn condensed_bytes(entries: u64, bytes: u64) -> u64 {
    Overhead::Nominal.charge(entries, bytes)
}

#[inline(never)]
pub(super) fn condensed_charge(buf: &EntryBuf, overhead: Overhead) -> u64 {
    overhead.charge(buf.len().into(), buf.room_bytes() as u64)
}

/// Returns the bytes accounted for a lent buffer.
fn charge(buf: &EntryBuf, kind: BufKind) -> u64 {
    match kind {
        BufKind::Memory(class) | BufKind::TailCache(class) => class_charge(class),
        BufKind::Shared(class) | BufKind::SharedStored(class) => shared_charge(class),
        BufKind::Condensed(overhead) => condensed_charge(buf, overhead),
        BufKind::Continued | BufKind::Reserved | BufKind::Mapped(_) => 0,
        BufKind::Read => buf.capacity() as u64,
        BufKind::Adopted | BufKind::AdoptedStored => adopted_charge(buf.capacity()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::NewEntry;
    use crate::position::Position;

    fn entry(body: &[u8]) -> NewEntry<'_> {
        NewEntry {
            body,
            messages: 1,
            ..NewEntry::default()
        }
    }

    #[test]
    fn a_lent_buffer_is_recycled_after_its_last_delivery() {
        let mut pool = BufPool::new(1 << 20, 2, 8192);
        let (mut buf, _) = pool.take(0, Fit::Exact);
        Arc::get_mut(&mut buf)
            .unwrap()
            .push::<true>(&entry(b"abc"), &Position::default(), 0);
        let held = Arc::clone(&buf);
        let memory = Arc::as_ptr(&buf);
        pool.put(buf, BufKind::Memory(0));
        assert_eq!(pool.lent_bytes(), class_charge(0));
        assert_eq!(held.body(0), b"abc");
        assert_eq!(pool.take_recycled_backlog(), 0);
        drop(held);
        let (again, _) = pool.take(0, Fit::Exact);
        assert_eq!(Arc::as_ptr(&again), memory, "the same memory is used again");
        assert!(again.is_empty());
        assert_eq!(pool.take_recycled_backlog(), class_charge(0));
        assert_eq!(pool.lent_bytes(), 0);
    }

    #[test]
    fn read_buffers_are_bounded_and_recycled() {
        let mut pool = BufPool::new(1 << 20, 1, 8192);
        let buffer = pool.take_read(4096).unwrap();
        assert!(pool.take_read(4096).is_none());
        let mut shell = pool.take_shell();
        Arc::get_mut(&mut shell).unwrap().install(buffer);
        pool.put(shell, BufKind::Read);
        assert_eq!(pool.take_read(8192).map(|buffer| buffer.len()), Some(8192));
    }

    #[test]
    fn a_lent_read_buffer_does_not_count_against_the_limit() {
        let mut pool = BufPool::new(1 << 20, 1, 8192);
        let buffer = pool.take_read(4096).unwrap();
        let mut shell = pool.take_shell();
        Arc::get_mut(&mut shell).unwrap().install(buffer);
        let held = Arc::clone(&shell);
        pool.put(shell, BufKind::Read);
        assert!(pool.lent_bytes() >= 8192);
        let another = pool.take_read(4096).unwrap();
        assert!(pool.take_read(4096).is_none(), "the limit still applies");
        drop(held);
        pool.poll_lent();
        assert_eq!((pool.lent_bytes(), pool.free_bytes()), (0, 0));
        pool.put_read(another);
        assert_eq!((pool.read_out(), pool.free_bytes()), (0, 8192));
    }

    #[test]
    fn large_reads_are_limited_by_bytes_and_one_always_starts() {
        let mut pool = BufPool::new(0, 64, 8192);
        pool.large_read_bytes_max = 100_000;
        let usual = pool.take_read(8192).unwrap();
        let mut shell = pool.take_shell();
        let oversized = pool.take_read(200_000).unwrap();
        Arc::get_mut(&mut shell).unwrap().install(oversized);
        assert!(pool.take_read(40_000).is_none() && !pool.has_read_buffer());
        assert!(pool.take_read(8192).is_some());
        pool.put(shell, BufKind::Read);
        assert!(pool.has_read_buffer());
        let taken = [(); 3].map(|()| pool.take_read(40_000).is_some());
        assert_eq!(taken, [true, true, false]);
        pool.put_read(usual);
    }

    #[test]
    fn classes_hold_the_requested_size() {
        for bytes in [0, 1, 511, 512, 513, 65_536, 65_537, 5 << 20] {
            assert!(class_bytes(class_for(bytes)) >= bytes, "{bytes}");
        }
        assert_eq!(class_bytes(CLASS_GROW_MAX), 65_536);
    }
}
