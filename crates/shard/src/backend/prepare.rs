//! Writes a shard's segments while the engine opens.

use pelton_broker::storage::Log;
use pelton_metrics::ShardMetrics;
use pelton_sys::{AnchoredPath, log};

use crate::backend::Backend;
use crate::backend::leftovers::execute;

/// Prepares the files of a newly recovered `log`.
///
/// A failure does not fail the open, because only a running engine can ack the entries that fill a disk.
pub(crate) fn prepare_files(log: &mut Log, mut backend: Backend, folder: &AnchoredPath) {
    let mut metrics = Box::new(ShardMetrics::new());
    if let Err(error) = log.prepare_files(&mut |op| execute(op, &mut backend, &mut metrics)) {
        log!(
            WARN,
            "not_prepared",
            "the segments in {} are not prepared, so sends may wait for them: {error}",
            folder.display()
        );
    }
}
