//! Aligned buffers for disk I/O.

use std::fmt;
use std::mem::{self, ManuallyDrop};

use pelton_rings::AlignedBytes;

/// Buffer alignment in bytes, sufficient for O_DIRECT on any file.
pub const MEMORY_ALIGN: usize = 4096;

/// An owned buffer aligned to 4 KiB.
///
/// Crates without `unsafe` can hold it too: [`Memory::into_parts`] and [`Memory::from_parts`] do not
/// copy. An operation owns its buffer until the completion returns it.
pub struct Memory {
    bytes: AlignedBytes,
    len: usize,
}

impl Memory {
    /// Allocates `len` zeroed bytes. Pages are faulted in on first use.
    #[must_use]
    pub fn new(len: usize) -> Self {
        Self::from_parts(AlignedBytes::zeroed(len), len)
    }

    /// Creates a buffer from the first `len` of `bytes`.
    ///
    /// # Panics
    /// If there are fewer.
    #[must_use]
    pub fn from_parts(bytes: AlignedBytes, len: usize) -> Self {
        let room = bytes.as_slice().len();
        assert!(len <= room, "{len} lies outside of {room} bytes");
        Self { bytes, len }
    }

    /// Returns the bytes, and how many of them the buffer has.
    #[must_use]
    pub fn into_parts(self) -> (AlignedBytes, usize) {
        (self.bytes, self.len)
    }

    /// Leaks the bytes, which the kernel may still use, and takes as many zeroed ones.
    /// Returns the old buffer.
    pub(crate) fn leak_and_replace(&mut self) -> ManuallyDrop<Self> {
        let bytes = AlignedBytes::zeroed(self.bytes.as_slice().len());
        let new = Self::from_parts(bytes, self.len);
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
        &self.bytes.as_slice()[..self.len]
    }

    /// Returns the contents mutably.
    #[must_use]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.bytes.as_mut_slice()[..self.len]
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
    use super::{AlignedBytes, MEMORY_ALIGN, Memory};

    #[test]
    fn alignment_survives_round_trip_through_parts() {
        for len in [0, 1, 511, 4096, 262_144] {
            let mut memory = Memory::new(len);
            assert!(memory.is_aligned(MEMORY_ALIGN));
            memory.as_mut_slice().fill(7);
            let (bytes, length) = memory.into_parts();
            let memory = Memory::from_parts(bytes, length);
            assert!(memory.is_aligned(MEMORY_ALIGN));
            assert!(memory.as_slice().iter().all(|byte| *byte == 7));
            assert_eq!(memory.len(), len);
        }
    }

    #[test]
    #[should_panic(expected = "lies outside")]
    fn out_of_bounds_parts_panic() {
        let _ = Memory::from_parts(AlignedBytes::zeroed(8), 9);
    }
}
