//! Ring, loopback and disk baselines: wrappers around [`pelton_shard::limits`] that add error context.

use std::{io, path::Path};

use pelton_shard::limits::RoundTrips;

use crate::error::LoadError;

/// Measures round trips between two spinning threads over two SPSC rings.
pub(crate) fn ring_round_trips(for_ns: u64) -> Result<RoundTrips, LoadError> {
    pelton_shard::limits::ring_round_trips(for_ns)
        .map_err(|error| baseline_error("the ring round trip", Path::new("memory"), &error))
}

/// Measures the median loopback round trip, sending `bytes` every `every_ns`.
pub(crate) fn loopback_rtt_ns(bytes: usize, every_ns: u64, for_ns: u64) -> Result<u64, LoadError> {
    pelton_shard::limits::loopback_rtt_ns(bytes, every_ns, for_ns)
        .map_err(|error| baseline_error("a round trip over loopback", Path::new("memory"), &error))
}

/// Measures messages per second to a second thread and back over two SPSC rings.
pub(crate) fn ring_per_s(for_ns: u64) -> Result<f64, LoadError> {
    pelton_shard::limits::ring_pipeline_per_s(for_ns)
        .map(|per_s| per_s as f64)
        .map_err(|error| baseline_error("ring throughput", Path::new("memory"), &error))
}

/// Measures the median 4 KiB overwrite and fdatasync.
pub(crate) fn fdatasync_ns(dir: &Path, rounds: usize) -> Result<u64, LoadError> {
    pelton_shard::limits::raw_fdatasync_ns(dir, rounds)
        .map_err(|error| baseline_error("write + fdatasync", dir, &error))
}

/// Measures sequential writes with a sync every 4 MiB.
pub(crate) fn write_bytes_per_s(dir: &Path, bytes: u64) -> Result<f64, LoadError> {
    pelton_shard::limits::raw_write_bytes_per_s(dir, bytes)
        .map(|per_s| per_s as f64)
        .map_err(|error| baseline_error("write bandwidth", dir, &error))
}

/// Measures 256 KiB O_DIRECT reads at queue depth 4. Returns `None` if O_DIRECT is unsupported.
pub(crate) fn read_bytes_per_s(dir: &Path, bytes: u64) -> Result<Option<f64>, LoadError> {
    match pelton_shard::limits::raw_read_bytes_per_s(dir, bytes) {
        Ok(per_s) => Ok(Some(per_s as f64)),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(None),
        Err(error) => Err(baseline_error("read bandwidth", dir, &error)),
    }
}

pub(crate) fn baseline_error(what: &'static str, dir: &Path, error: &io::Error) -> LoadError {
    LoadError::Limit {
        what,
        dir: dir.to_owned(),
        why: error.to_string(),
    }
}
