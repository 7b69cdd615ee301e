//! A page-aligned buffer, built without unsafe code.

/// Bytes of a page: unit of every offset and length on disk.
pub const PAGE_BYTES: usize = 4096;

/// The size and the alignment of a huge page.
pub(crate) const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Returns the byte offset of a page in its file.
#[inline]
pub(crate) fn offset_of(page: usize) -> u64 {
    page as u64 * PAGE_BYTES as u64
}

/// A buffer aligned to 4 KiB, as O_DIRECT requires.
///
/// It is an aligned window into a `Vec` that is one page longer than needed, so it converts to and
/// from its parts without copying.
#[derive(Debug, Default)]
pub struct PageBuf {
    bytes: Vec<u8>,
    start: usize,
    len: usize,
}

impl PageBuf {
    /// Creates a zeroed buffer of `len` bytes.
    #[must_use]
    pub fn new(len: usize) -> PageBuf {
        let bytes = vec![0; len + PAGE_BYTES];
        let start = bytes.as_ptr().align_offset(PAGE_BYTES).min(PAGE_BYTES);
        PageBuf { bytes, start, len }
    }

    /// Creates a zeroed buffer of whole huge pages, which it passes to `advise` before their first use.
    pub(crate) fn huge(len: usize, advise: fn(&mut [u8])) -> PageBuf {
        let mut bytes = vec![0; len + HUGE_PAGE_BYTES];
        let start = (bytes.as_ptr().align_offset(HUGE_PAGE_BYTES)).min(HUGE_PAGE_BYTES);
        bytes.truncate(start + len);
        advise(&mut bytes[start..]);
        PageBuf { bytes, start, len }
    }

    pub(crate) fn is_huge(&self) -> bool {
        self.bytes.capacity() >= self.capacity() + HUGE_PAGE_BYTES
    }

    /// Creates a buffer with unspecified contents, whose first use takes no page faults.
    pub(crate) fn touched(len: usize) -> PageBuf {
        let mut buffer = PageBuf::new(len);
        // The compiler would drop a store of zeros to a new allocation.
        buffer.bytes.fill(1);
        buffer
    }

    /// Reassembles a buffer from parts like those of [`PageBuf::into_parts`].
    ///
    /// # Panics
    /// If `start + len` exceeds the length of `bytes`.
    #[must_use]
    pub fn from_parts(bytes: Vec<u8>, start: usize, len: usize) -> PageBuf {
        assert!(
            start + len <= bytes.len(),
            "the window must lie within the bytes"
        );
        PageBuf { bytes, start, len }
    }

    /// Returns the allocation, and the start and length of the window.
    #[must_use]
    pub fn into_parts(self) -> (Vec<u8>, usize, usize) {
        (self.bytes, self.start, self.len)
    }

    /// Returns the length of the window.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the window is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the largest possible window without reallocation.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.bytes.len() - self.start
    }

    /// Returns the window.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[self.start..self.start + self.len]
    }

    /// Returns the window for writing.
    #[must_use]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..self.start + self.len]
    }

    /// Resizes the window, reallocating if necessary.
    pub(crate) fn set_len(&mut self, len: usize) {
        if len > self.capacity() {
            let mut longer = PageBuf::new(len.next_power_of_two());
            longer.len = self.len;
            longer.as_mut_slice().copy_from_slice(self.as_slice());
            *self = longer;
        }
        self.len = len;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let (bytes, start, len) = buffer.into_parts();
        let again = PageBuf::from_parts(bytes, start, len);
        assert_eq!(again.as_slice().as_ptr().align_offset(PAGE_BYTES), 0);
        assert_eq!(again.len(), 5 * PAGE_BYTES);
    }
}
