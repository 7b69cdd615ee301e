//! The huge pages of a local log's buffers.

use pelton_broker::storage::HugePages;
use pelton_rings::AlignedBytes;
use pelton_sys::{IoCalls, map_huge_buffers};

/// Maps on the threads of the I/O pool.
#[derive(Debug)]
pub(crate) struct PoolPages(pub(crate) IoCalls);

impl HugePages for PoolPages {
    fn map(&self, bytes: usize, count: usize) -> Vec<AlignedBytes> {
        map_huge_buffers(bytes, count).unwrap_or_default()
    }

    fn run(&self, call: Box<dyn FnOnce() + Send>) {
        self.0.try_run(call);
    }
}
