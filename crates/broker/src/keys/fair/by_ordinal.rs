//! A hash map by ordinal, for the lookups that every job needs.
#![expect(
    clippy::disallowed_types,
    reason = "the hasher has no random seed, so a replay sees the same order"
)]

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

pub(super) type ByOrdinal<V> = HashMap<u64, V, BuildHasherDefault<OrdinalHasher>>;

/// Fibonacci hashing. The engine assigns ordinals, so nobody can choose ones that collide.
#[derive(Default)]
pub(super) struct OrdinalHasher(u64);

impl Hasher for OrdinalHasher {
    #[inline]
    fn finish(&self) -> u64 {
        // The table uses both ends of the hash, and only the upper bits of the product are mixed well.
        self.0 ^ self.0 >> 32
    }

    #[inline]
    fn write_u64(&mut self, ordinal: u64) {
        self.0 = (self.0 ^ ordinal).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|&it| self.write_u64(it.into()));
    }
}
