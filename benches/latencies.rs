//! The samples on which the two latency recorders are compared.

use pelton_metrics::{Histogram, SHARD_DIGITS, hdrhistogram};

/// Returns 1,000 latencies from 64 ns to 1 ms, spread evenly over the powers of two.
pub(crate) fn samples() -> Vec<u64> {
    let mixed = (1..=1_000_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    Vec::from_iter(mixed.map(|bits| (bits >> 44 | 1 << 19) >> (bits % 14)))
}

/// Returns an empty histogram with the range and precision of a shard's.
pub(crate) fn empty_hdr() -> hdrhistogram::Histogram<u64> {
    Histogram::new(SHARD_DIGITS).as_hdr().clone()
}
