//! Copies of runs, which consumers get while deliveries are short of memory.
//!
//! A run keeps its whole buffer in memory until the application has received it. With thousands of consumers, even
//! one run for each would exceed any limit. A copy takes only what its entries need, and is smaller the more there are.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::buffer::EntryBuf;
use super::copy_charge::CopyCharge;
use super::pool::Overhead;

/// A consumer may always prefetch this much, which counts as a part of its own state.
const SHARE_BYTES_MIN: u64 = 2 << 10;
const SHARE_BYTES_MAX: u64 = 64 << 10;

/// The memory of the copies that exist.
#[derive(Debug, Default)]
pub(crate) struct Copies(Arc<AtomicU64>);

impl Copies {
    pub(super) fn bytes(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Returns how much one more consumer may prefetch, if all copies may take `bytes_max`.
    pub(super) fn share(&self, bytes_max: u64) -> u64 {
        (bytes_max.saturating_sub(self.bytes()) / 8).clamp(SHARE_BYTES_MIN, SHARE_BYTES_MAX)
    }

    /// Copies the entries in `slots`, unless they fill most of their buffer anyway.
    pub(super) fn copy(&self, buffer: &EntryBuf, slots: Range<u32>) -> Option<EntryBuf> {
        let payloads = buffer.totals(slots.clone()).1;
        let bytes = Overhead::Adjacent.charge(slots.len() as u64, payloads);
        (payloads < buffer.capacity() as u64 / 2)
            .then(|| (buffer.copy_of(slots)).with_charge(CopyCharge::new(&self.0, bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::NewEntry;
    use crate::position::Position;

    #[test]
    fn a_copy_counts_until_it_is_dropped_and_lowers_the_share_of_the_next() {
        let (copies, mut buffer) = (Copies::default(), EntryBuf::with_capacity(64 << 10, 4));
        for (properties, body) in [
            (&b""[..], &[1; 40_000][..]),
            (b"p", &[2; 9_000]),
            (b"", b"c"),
        ] {
            let entry = NewEntry {
                properties,
                body,
                ..NewEntry::default()
            };
            buffer.push::<false>(&entry, &Position::default(), 0);
        }
        assert!(copies.copy(&buffer, 0..2).is_none());
        let copy = copies.copy(&buffer, 1..3).unwrap();
        assert_eq!((copy.properties(0), copy.body(1)), (&b"p"[..], &b"c"[..]));
        assert!((9_000..10_000).contains(&copies.bytes()));
        assert_eq!(copies.share(24_000), SHARE_BYTES_MIN);
        drop(copy);
        assert_eq!((copies.bytes(), copies.share(24_000)), (0, 3_000));
    }
}
