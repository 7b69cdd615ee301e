//! Buffers that are kept for reuse, by size class.
//!
//! They are filled on one thread and emptied on another. Freeing them instead would cost an
//! allocation per message, and leave the memory in the allocator's arena of each producer's thread.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use pelton_rings::{OnceBox, Stack};

/// The smallest class is 2^9 bytes.
const BITS_MIN: u32 = 9;
/// Classes per doubling, so that a buffer is at most a quarter larger than asked for.
const STEPS: usize = 4;
/// Up to 256 MiB. Larger buffers are not kept.
const CLASSES: usize = 19 * STEPS;
pub(super) const BUFFERS_PER_CLASS_MAX: u64 = 4_096;

/// A buffer that a [`BufferPool`] can keep.
pub(crate) trait Pooled {
    /// Returns the memory that it counts for.
    fn bytes(&self) -> usize;

    /// Removes its contents, which the next producer must not see.
    fn wipe(&mut self);
}

impl Pooled for Vec<u8> {
    fn bytes(&self) -> usize {
        self.capacity()
    }

    fn wipe(&mut self) {
        self.clear();
    }
}

#[derive(Debug)]
pub(crate) struct BufferPool<T = Vec<u8>> {
    classes: [OnceBox<Stack<T>>; CLASSES],
    bytes: AtomicU64,
    bytes_max: u64,
}

/// Returns the index and the size of the smallest class that holds `bytes`.
fn class_for(bytes: usize) -> (usize, usize) {
    let bytes = bytes.max(1 << BITS_MIN);
    let size = bytes.next_multiple_of((1 << bytes.ilog2()) / STEPS);
    let step = size / ((1 << size.ilog2()) / STEPS) - STEPS;
    ((size.ilog2() - BITS_MIN) as usize * STEPS + step, size)
}

/// Returns the capacity of the buffer that [`BufferPool::take`] returns for `bytes`.
pub(super) fn capacity_for(bytes: usize) -> u64 {
    class_for(bytes).1 as u64
}

impl BufferPool {
    /// Returns an empty buffer for `bytes`. Before it allocates, it trims the pool to `room`.
    pub(super) fn take(&self, bytes: usize, room: u64) -> Vec<u8> {
        (self.try_take(bytes, room)).unwrap_or_else(|| Vec::with_capacity(class_for(bytes).1))
    }
}

impl<T: Pooled> BufferPool<T> {
    pub(crate) fn new(bytes_max: u64) -> BufferPool<T> {
        BufferPool {
            classes: std::array::from_fn(|_| OnceBox::default()),
            bytes: AtomicU64::new(0),
            bytes_max,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Returns a buffer for `bytes`, or else trims the pool to `room`.
    pub(crate) fn try_take(&self, bytes: usize, room: u64) -> Option<T> {
        let buffer = self.pop(class_for(bytes).0);
        if buffer.is_none() {
            self.trim(room);
        }
        buffer
    }

    /// Keeps a buffer if it has the size of a class and the pool has room.
    pub(crate) fn put(&self, buffer: T) {
        self.put_within(buffer, self.bytes_max);
    }

    /// Like [`BufferPool::put`], unless the pool would then exceed `room`.
    pub(super) fn put_within(&self, mut buffer: T, room: u64) {
        let (class, size) = class_for(buffer.bytes());
        let Some(class) = self.classes.get(class).filter(|_| size == buffer.bytes()) else {
            return;
        };
        let size = size as u64;
        let buffers = (self.bytes_max / size).clamp(1, BUFFERS_PER_CLASS_MAX);
        let free = class.get_or_init(|| Stack::new(buffers as usize));
        buffer.wipe();
        let before = self.bytes.fetch_add(size, Relaxed);
        if before + size > room.min(self.bytes_max) || free.push(buffer).is_err() {
            self.bytes.fetch_sub(size, Relaxed);
        }
    }

    /// Frees buffers, the largest first, until at most `bytes` remain.
    pub(crate) fn trim(&self, bytes: u64) {
        let mut classes = (0..CLASSES).rev().peekable();
        while self.bytes() > bytes
            && let Some(&class) = classes.peek()
        {
            if self.pop(class).is_none() {
                classes.next();
            }
        }
    }

    fn pop(&self, class: usize) -> Option<T> {
        let buffer = self.classes.get(class)?.get()?.pop()?;
        self.bytes.fetch_sub(buffer.bytes() as u64, Relaxed);
        Some(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_wastes_at_most_a_quarter() {
        assert_eq!(
            [0, 513, 1_023].map(class_for),
            [(0, 512), (1, 640), (4, 1_024)]
        );
        for bytes in (512..100_000_000).step_by(9_973) {
            let (class, size) = class_for(bytes);
            assert!((bytes..=bytes + bytes / 4).contains(&size), "{bytes}");
            assert_eq!(class_for(size), (class, size));
        }
    }

    #[test]
    fn a_buffer_is_reused_empty_or_makes_room_for_another_size() {
        let pool: BufferPool = BufferPool::new(10_000);
        let mut buffer = pool.take(4_000, 0);
        buffer.push(7);
        let address = buffer.as_ptr();
        pool.put(buffer);
        let again = pool.take(4_096, 0);
        assert_eq!((again.as_ptr(), again.len()), (address, 0));
        pool.put(again);
        pool.put(pool.take(8_000, 10_000));
        assert_eq!(pool.bytes(), 4_096);
        pool.take(8_000, 2_000);
        assert_eq!(pool.bytes(), 0);
    }
}
