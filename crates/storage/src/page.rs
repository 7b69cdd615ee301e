//! Pages, and the supply of buffers with huge pages.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, OnceLock};

use pelton_rings::AlignedBytes;
pub(crate) use pelton_rings::HUGE_PAGE_BYTES;
pub use pelton_rings::{PAGE_BYTES, PageBuf};

/// Returns the byte offset of a page in its file.
#[inline]
pub(crate) fn offset_of(page: usize) -> u64 {
    page as u64 * PAGE_BYTES as u64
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
    PageBuf::from_parts(bytes, len)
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
