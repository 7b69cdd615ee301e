//! Aligned buffers for disk I/O.

use std::fmt;
use std::mem::{self, ManuallyDrop};

/// Buffer alignment in bytes, sufficient for O_DIRECT on any file.
pub const MEMORY_ALIGN: usize = 4096;

/// Asks the kernel to back `bytes`, which must start at a page, with huge pages when they are first written. A
/// kernel without those refuses, which changes nothing.
pub fn advise_huge_pages(bytes: &mut [u8]) {
    // SAFETY: the range is borrowed memory, and the advice changes no contents.
    unsafe { libc::madvise(bytes.as_mut_ptr().cast(), bytes.len(), libc::MADV_HUGEPAGE) };
}

/// An owned buffer aligned to 4 KiB.
///
/// It is a range of a `Vec<u8>`, so crates without `unsafe` can hold it too: [`Memory::into_parts`]
/// and [`Memory::from_parts`] do not copy. An operation owns its buffer until the completion
/// returns it.
pub struct Memory {
    bytes: Vec<u8>,
    start: usize,
    len: usize,
}

impl Memory {
    /// Allocates `len` zeroed bytes. Pages are faulted in on first use.
    #[must_use]
    pub fn new(len: usize) -> Self {
        let bytes = vec![0; len + MEMORY_ALIGN - 1];
        let start = bytes.as_ptr().align_offset(MEMORY_ALIGN);
        // `align_offset` may return `usize::MAX`. The buffer is then unaligned but usable.
        let start = if start < MEMORY_ALIGN { start } else { 0 };
        Self { bytes, start, len }
    }

    /// Creates a buffer from `bytes[start..start + len]`.
    ///
    /// # Panics
    /// If the range is out of bounds.
    #[must_use]
    pub fn from_parts(bytes: Vec<u8>, start: usize, len: usize) -> Self {
        assert!(
            start.checked_add(len).is_some_and(|end| end <= bytes.len()),
            "{start} + {len} lies outside of {} bytes",
            bytes.len()
        );
        Self { bytes, start, len }
    }

    /// Returns the allocation and the start and length of the aligned range.
    #[must_use]
    pub fn into_parts(self) -> (Vec<u8>, usize, usize) {
        (self.bytes, self.start, self.len)
    }

    /// Leaks the allocation, which the kernel may still use, and takes a zeroed one with as much room.
    /// Returns the old buffer.
    pub(crate) fn leak_and_replace(&mut self) -> ManuallyDrop<Self> {
        let mut new = Self::new(self.bytes.len() - self.start);
        new.bytes.truncate(new.start + new.len);
        new.len = self.len;
        ManuallyDrop::new(mem::replace(self, new))
    }

    /// Returns the length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the length is zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns whether the buffer is aligned to `align`, a power of two.
    #[must_use]
    pub fn is_aligned(&self, align: usize) -> bool {
        (self.as_slice().as_ptr() as usize).is_multiple_of(align.max(1))
    }

    /// Returns the contents.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[self.start..self.start + self.len]
    }

    /// Returns the contents mutably.
    #[must_use]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..self.start + self.len]
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memory")
            .field("len", &self.len)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::{MEMORY_ALIGN, Memory};

    #[test]
    fn alignment_survives_round_trip_through_parts() {
        for len in [0, 1, 511, 4096, 262_144] {
            let mut memory = Memory::new(len);
            assert!(memory.is_aligned(MEMORY_ALIGN));
            memory.as_mut_slice().fill(7);
            let (bytes, start, length) = memory.into_parts();
            let memory = Memory::from_parts(bytes, start, length);
            assert!(memory.is_aligned(MEMORY_ALIGN));
            assert!(memory.as_slice().iter().all(|byte| *byte == 7));
            assert_eq!(memory.len(), len);
        }
    }

    #[test]
    #[should_panic(expected = "lies outside")]
    fn out_of_bounds_parts_panic() {
        let _ = Memory::from_parts(vec![0; 8], 4, 5);
    }
}
