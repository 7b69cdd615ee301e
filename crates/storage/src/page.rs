//! Page-aligned buffers, and the supply of those with huge pages.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, OnceLock};

use pelton_rings::AlignedBytes;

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
/// It is a window at the start of its bytes, and converts to and from its parts without copying.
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

    /// Returns whether it comes from a [`HugeSupply`].
    pub(crate) fn is_huge(&self) -> bool {
        self.bytes.is_lent()
    }

    /// Creates a buffer with unspecified contents, whose first use takes no page faults.
    pub(crate) fn touched(len: usize) -> PageBuf {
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
    pub(crate) fn advance(&mut self, bytes: usize, len: usize) {
        self.bytes.skip(bytes);
        assert!(
            len <= self.capacity(),
            "the window must lie within the bytes"
        );
        self.len = len;
    }

    /// Moves the window back to the start.
    pub(crate) fn rewind(&mut self) {
        self.bytes.rewind();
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

/// The caller's source of memory with huge pages. The disk gets one request for such a buffer instead of
/// several, and the kernel pins one page.
pub trait HugePages: Debug + Send + Sync + RefUnwindSafe {
    /// Returns `count` [lent](AlignedBytes::lent) buffers of `bytes` that are touched, or none if there is no
    /// memory. Together they fill whole huge pages. It can take milliseconds.
    fn map(&self, bytes: usize, count: usize) -> Vec<AlignedBytes>;

    /// Has a helper thread run `call`, or drops it if that is not possible now.
    fn run(&self, call: Box<dyn FnOnce() + Send>);
}

/// Orders buffers with huge pages from a helper thread, one mapping at a time.
///
/// Nobody waits for an order. Its owner goes on with ordinary buffers, and polls when it needs the next.
#[derive(Debug, Default)]
pub(crate) struct HugeSupply {
    /// `None` also once a mapping has been refused.
    source: Option<Arc<dyn HugePages>>,
    /// The helper has the other reference until it is done.
    order: Option<Arc<OnceLock<Vec<AlignedBytes>>>>,
    ordered_bytes: usize,
}

impl HugeSupply {
    pub(crate) fn new(source: Option<Arc<dyn HugePages>>) -> HugeSupply {
        HugeSupply {
            source,
            ..HugeSupply::default()
        }
    }

    /// Asks for `count` buffers of `bytes`, unless an order is open. They are unmapped only with the last.
    pub(crate) fn order(&mut self, bytes: usize, count: usize) {
        let Some(source) = self.source.as_ref().filter(|_| self.order.is_none()) else {
            return;
        };
        debug_assert!((bytes * count).is_multiple_of(HUGE_PAGE_BYTES));
        let (order, mapper) = (Arc::new(OnceLock::new()), Arc::clone(source));
        (self.order, self.ordered_bytes) = (Some(Arc::clone(&order)), bytes * count);
        source.run(Box::new(move || drop(order.set(mapper.map(bytes, count)))));
    }

    /// Returns the buffers of an order that has been served.
    pub(crate) fn poll(&mut self) -> impl Iterator<Item = PageBuf> + use<> {
        let mut buffers = Vec::new();
        if let Some(ended) = self.order.as_mut().and_then(Arc::get_mut) {
            match ended.take() {
                Some(none) if none.is_empty() => self.source = None,
                served => buffers = served.unwrap_or_default(),
            }
            (self.order, self.ordered_bytes) = (None, 0);
        }
        buffers.into_iter().map(whole)
    }

    /// Maps a buffer on the calling thread, for a log that serves nobody yet.
    pub(crate) fn map_now(&self, bytes: usize) -> Option<PageBuf> {
        self.source.as_ref()?.map(bytes, 1).pop().map(whole)
    }

    /// Returns the size of the open order, which may be resident already.
    pub(crate) fn ordered_bytes(&self) -> usize {
        self.ordered_bytes
    }
}

fn whole(bytes: AlignedBytes) -> PageBuf {
    let len = bytes.as_slice().len();
    PageBuf { bytes, len }
}

#[cfg(test)]
pub(crate) mod tests {
    use pelton_rings::Stack;

    use super::*;

    /// A helper that runs its calls when the test says so, and has no memory for a buffer above 4 MiB.
    pub(crate) struct Helper(Stack<Box<dyn FnOnce() + Send>>);

    impl RefUnwindSafe for Helper {}

    impl Debug for Helper {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("Helper")
        }
    }

    impl Helper {
        pub(crate) fn new() -> Arc<Helper> {
            Arc::new(Helper(Stack::new(4)))
        }

        /// Runs the queued calls, and returns their number.
        pub(crate) fn serve(&self) -> usize {
            let calls = std::iter::from_fn(|| self.0.pop());
            calls.fold(0, |count, call| {
                call();
                count + 1
            })
        }
    }

    impl HugePages for Helper {
        fn map(&self, bytes: usize, count: usize) -> Vec<AlignedBytes> {
            let buffer = |_| AlignedBytes::lent(Box::new(vec![0_u8; bytes]));
            let count = if bytes > 4 << 20 { 0 } else { count };
            (0..count).map(buffer).collect()
        }

        fn run(&self, call: Box<dyn FnOnce() + Send>) {
            assert!(self.0.push(call).is_ok());
        }
    }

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
    fn a_dropped_order_can_be_repeated_and_a_refused_one_ends_the_supply() {
        let helper = Helper::new();
        let mut supply = HugeSupply::new(Some(helper.clone()));
        supply.order(1 << 20, 2);
        drop(helper.0.pop());
        assert_eq!((supply.poll().count(), supply.ordered_bytes()), (0, 0));
        (0..2).for_each(|_| supply.order(1 << 20, 2));
        assert_eq!((supply.poll().count(), helper.serve()), (0, 1));
        assert_eq!(supply.poll().filter(PageBuf::is_huge).count(), 2);
        supply.order(8 << 20, 1);
        assert_eq!((helper.serve(), supply.poll().count()), (1, 0));
        supply.order(1 << 20, 2);
        assert_eq!(helper.serve(), 0);
    }
}
