//! The buffer of a disk operation.

use std::mem::{self, ManuallyDrop};

use crate::aligned::AlignedBytes;

/// A buffer aligned to 4 KiB, as O_DIRECT requires.
///
/// It is a window at the start of its bytes. A disk operation owns its buffer until the completion returns it.
#[derive(Debug, Default)]
pub struct PageBuf {
    bytes: AlignedBytes,
    len: usize,
}

impl PageBuf {
    /// Creates a zeroed buffer of `len` bytes.
    #[must_use]
    pub fn new(len: usize) -> PageBuf {
        let bytes = AlignedBytes::zeroed(len);
        PageBuf { bytes, len }
    }

    /// Returns whether its bytes are [lent](AlignedBytes::lent), as those with huge pages are.
    #[must_use]
    #[inline]
    pub fn is_huge(&self) -> bool {
        self.bytes.is_lent()
    }

    /// Creates a buffer with unspecified contents, whose first use takes no page faults.
    #[must_use]
    pub fn touched(len: usize) -> PageBuf {
        let mut buffer = PageBuf::new(len);
        // The compiler would drop a store of zeros to a new allocation.
        buffer.as_mut_slice().fill(1);
        buffer
    }

    /// Reassembles a buffer from parts like those of [`PageBuf::into_parts`].
    ///
    /// # Panics
    /// If `len` exceeds the length of `bytes`.
    #[must_use]
    pub fn from_parts(bytes: AlignedBytes, len: usize) -> PageBuf {
        assert!(
            len <= bytes.as_slice().len(),
            "the window must lie within the bytes"
        );
        PageBuf { bytes, len }
    }

    /// Returns the bytes, and the length of the window.
    #[must_use]
    pub fn into_parts(self) -> (AlignedBytes, usize) {
        (self.bytes, self.len)
    }

    /// Returns the length of the window.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the window is empty.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the largest possible window without reallocation.
    #[must_use]
    #[inline]
    pub fn capacity(&self) -> usize {
        self.bytes.as_slice().len()
    }

    /// Returns the window.
    #[must_use]
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes.as_slice()[..self.len]
    }

    /// Returns the window for writing.
    #[must_use]
    #[inline]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.bytes.as_mut_slice()[..self.len]
    }

    /// Moves the start of the window forward by whole pages, and gives it `len` bytes from there on.
    ///
    /// # Panics
    /// If it has too few.
    pub fn advance(&mut self, bytes: usize, len: usize) {
        self.bytes.skip(bytes);
        assert!(
            len <= self.capacity(),
            "the window must lie within the bytes"
        );
        self.len = len;
    }

    /// Moves the window back to the start.
    pub fn rewind(&mut self) {
        self.bytes.rewind();
    }

    /// Resizes the window, reallocating if necessary.
    #[inline]
    pub fn set_len(&mut self, len: usize) {
        if len > self.capacity() {
            self.grow(len.next_power_of_two());
        }
        self.len = len;
    }

    #[cold]
    fn grow(&mut self, capacity: usize) {
        let mut longer = PageBuf::new(capacity);
        longer.len = self.len;
        longer.as_mut_slice().copy_from_slice(self.as_slice());
        *self = longer;
    }

    /// Leaks the bytes, which the kernel may still use, and takes as many zeroed ones. Returns the old buffer.
    pub fn leak_and_replace(&mut self) -> ManuallyDrop<PageBuf> {
        let new = PageBuf::from_parts(AlignedBytes::zeroed(self.capacity()), self.len);
        ManuallyDrop::new(mem::replace(self, new))
    }

    /// Returns whether the window starts at a multiple of `align`.
    #[must_use]
    #[inline]
    pub fn is_aligned(&self, align: usize) -> bool {
        self.as_slice().as_ptr().addr().is_multiple_of(align.max(1))
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::aligned::PAGE_BYTES;

    #[test]
    fn alignment_survives_growth_and_reassembly() {
        let mut buffer = PageBuf::new(PAGE_BYTES);
        buffer.as_mut_slice().fill(7);
        buffer.set_len(5 * PAGE_BYTES);
        assert_eq!(buffer.as_slice().as_ptr().align_offset(PAGE_BYTES), 0);
        assert!(
            buffer.as_slice()[..PAGE_BYTES]
                .iter()
                .all(|&byte| byte == 7)
        );
        let (bytes, len) = buffer.into_parts();
        let again = PageBuf::from_parts(bytes, len);
        assert_eq!(again.as_slice().as_ptr().align_offset(PAGE_BYTES), 0);
        assert_eq!(again.len(), 5 * PAGE_BYTES);
    }

    #[test]
    fn alignment_survives_round_trip_through_parts() {
        for len in [0, 1, 511, 4096, 262_144] {
            let mut buffer = PageBuf::new(len);
            assert!(buffer.is_aligned(PAGE_BYTES));
            buffer.as_mut_slice().fill(7);
            let (bytes, length) = buffer.into_parts();
            let buffer = PageBuf::from_parts(bytes, length);
            assert!(buffer.is_aligned(PAGE_BYTES));
            assert!(buffer.as_slice().iter().all(|byte| *byte == 7));
            assert_eq!(buffer.len(), len);
        }
    }

    #[test]
    #[should_panic(expected = "must lie within")]
    fn out_of_bounds_parts_panic() {
        let _ = PageBuf::from_parts(AlignedBytes::zeroed(8), 9);
    }
}
