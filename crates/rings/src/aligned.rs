//! Bytes that start at a page, on the heap or in a mapping.

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::ptr::NonNull;

/// The size of a page: the alignment of allocated bytes, and the unit of every offset and length on disk.
/// It suffices for O_DIRECT on any file.
pub const PAGE_BYTES: usize = 4096;

/// The size and the alignment of a huge page.
pub const HUGE_PAGE_BYTES: usize = 2 << 20;

type Lender = dyn AsMut<[u8]> + Send + Sync;

/// Owned bytes for disk I/O. An access costs the same wherever they come from.
pub struct AlignedBytes {
    /// They stay valid, and are accessed only through this pointer, until `owner` is dropped.
    bytes: NonNull<[u8]>,
    /// The bytes of `owner` that [`AlignedBytes::skip`] has taken from the start of `bytes`.
    skipped: usize,
    owner: Owner,
}

enum Owner {
    Heap(Vec<u8>),
    /// A leaked box. It is not touched before it is dropped, because its bytes are borrowed until then.
    Lent(NonNull<Lender>),
}

// SAFETY: it owns its bytes like a box, and either owner can be sent.
unsafe impl Send for AlignedBytes {}
// SAFETY: a shared reference only reads the bytes.
unsafe impl Sync for AlignedBytes {}

impl UnwindSafe for AlignedBytes {}
impl RefUnwindSafe for AlignedBytes {}

impl AlignedBytes {
    /// Allocates `len` zeros that start at a multiple of 4 KiB. Their pages are faulted in on first use.
    #[must_use]
    pub fn zeroed(len: usize) -> AlignedBytes {
        // If it were asked for the alignment, the allocator would write the zeros.
        let mut heap = vec![0; len + PAGE_BYTES];
        let start = heap.as_ptr().addr().wrapping_neg() % PAGE_BYTES;
        AlignedBytes {
            bytes: NonNull::from(&mut heap[start..start + len]),
            skipped: 0,
            owner: Owner::Heap(heap),
        }
    }

    /// Takes the bytes of `lender`, such as a part of a mapping. They should start at a page.
    #[must_use]
    pub fn lent(lender: Box<dyn AsMut<[u8]> + Send + Sync>) -> AlignedBytes {
        let mut owner = NonNull::from(Box::leak(lender));
        // SAFETY: the box has just been leaked, and this is the only use of it before its drop.
        let bytes = NonNull::from(unsafe { owner.as_mut() }.as_mut());
        let owner = Owner::Lent(owner);
        AlignedBytes {
            bytes,
            skipped: 0,
            owner,
        }
    }

    /// Hides the first `count` bytes, which should be whole pages, until [`AlignedBytes::rewind`].
    ///
    /// # Panics
    /// If there are fewer.
    pub fn skip(&mut self, count: usize) {
        let len = (self.bytes.len().checked_sub(count)).expect("it has that many bytes");
        // SAFETY: the new start lies within the bytes, or at their end.
        let start = unsafe { self.bytes.cast::<u8>().add(count) };
        self.bytes = NonNull::slice_from_raw_parts(start, len);
        self.skipped += count;
    }

    /// Shows all skipped bytes again.
    pub fn rewind(&mut self) {
        let count = std::mem::take(&mut self.skipped);
        // SAFETY: `skip` has advanced the pointer by that much, within the same bytes.
        let start = unsafe { self.bytes.cast::<u8>().sub(count) };
        self.bytes = NonNull::slice_from_raw_parts(start, self.bytes.len() + count);
    }

    /// Returns whether the bytes are [lent](AlignedBytes::lent).
    #[must_use]
    pub fn is_lent(&self) -> bool {
        matches!(self.owner, Owner::Lent(_))
    }

    /// Returns the memory that the bytes take, including what aligns them.
    #[must_use]
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        match &self.owner {
            Owner::Heap(heap) => heap.capacity(),
            Owner::Lent(_) => self.bytes.len(),
        }
    }

    /// Returns the bytes.
    #[must_use]
    #[inline(always)]
    pub fn as_slice(&self) -> &[u8] {
        // SAFETY: see the field.
        unsafe { self.bytes.as_ref() }
    }

    /// Returns the bytes for writing.
    #[must_use]
    #[inline(always)]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        // SAFETY: see the field. The borrow of `self` is exclusive.
        unsafe { self.bytes.as_mut() }
    }
}

impl Default for AlignedBytes {
    fn default() -> AlignedBytes {
        AlignedBytes {
            bytes: NonNull::slice_from_raw_parts(NonNull::dangling(), 0),
            skipped: 0,
            owner: Owner::Heap(Vec::new()),
        }
    }
}

impl fmt::Debug for AlignedBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlignedBytes({})", self.bytes.len())
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        if let Owner::Lent(lender) = self {
            // SAFETY: `lent` has leaked this box, and the borrow of its bytes ends here.
            drop(unsafe { Box::from_raw(lender.as_ptr()) });
        }
    }
}
