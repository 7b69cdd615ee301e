//! Key hashing.

/// Returns the routing hash of a key: Murmur3 (x86, 32-bit, seed 0) modulo 65,536, with 0 mapped to
/// 1 so that 0 can mean "no key".
///
/// This matches Pulsar's Key_Shared hash, so a key routes the same way from every client.
#[must_use]
pub fn key_hash(key: &[u8]) -> u16 {
    fold(murmur3_32(key))
}

/// Returns the hash of "`producer_name`-`sequence`", for an entry without a key.
#[must_use]
pub fn unkeyed_hash(producer_name: &str, sequence: u64) -> u16 {
    let mut hash = Murmur3::default();
    hash.write(producer_name.as_bytes());
    hash.write(b"-");
    hash.write_decimal(sequence);
    fold(hash.finish())
}

/// The upper half of the stored hash of an entry that has a routing hash but no key.
const KEYLESS_MARK: u32 = 0xffff;

/// Returns the hash that is stored with an entry that has this key.
///
/// Its lower half is the [`key_hash`]. The upper half lets a keyed pool tell more keys apart. That is
/// never 0, which it is in all entries that version 0.5.0 or earlier has stored.
#[must_use]
pub fn stored_hash(key: &[u8]) -> u32 {
    let hash = murmur3_32(key);
    (hash >> 16).clamp(1, KEYLESS_MARK - 1) << 16 | u32::from(fold(hash))
}

/// Returns the hash that is stored with a Pulsar entry without a key. Its lower half is the
/// [`unkeyed_hash`].
#[must_use]
pub fn stored_unkeyed_hash(producer_name: &str, sequence: u64) -> u32 {
    KEYLESS_MARK << 16 | u32::from(unkeyed_hash(producer_name, sequence))
}

/// Returns the half of a stored hash by which entries are routed, and which users see.
#[inline]
#[must_use]
pub fn narrow_hash(stored: u32) -> u16 {
    stored as u16
}

/// Returns whether an entry with the hash `stored` may have the key whose [`stored_hash`] is `of_key`.
#[must_use]
pub fn may_have_key(stored: u32, of_key: u32) -> bool {
    stored == of_key || stored == u32::from(narrow_hash(of_key))
}

/// Returns whether an entry with this stored hash has no key.
#[inline]
pub(super) fn is_keyless(stored: u32) -> bool {
    stored == 0 || stored >> 16 == KEYLESS_MARK
}

/// Returns the Murmur3 hash (x86, 32-bit, seed 0) of `bytes`.
#[must_use]
pub fn murmur3_32(bytes: &[u8]) -> u32 {
    let mut hash = Murmur3::default();
    hash.write(bytes);
    hash.finish()
}

/// Pulsar clears the sign bit first, which does not affect the low 16 bits.
pub(super) fn fold(hash: u32) -> u16 {
    ((hash & 0xffff) as u16).max(1)
}

/// An incremental Murmur3 hasher.
#[derive(Clone, Copy, Debug, Default)]
pub struct Murmur3 {
    hash: u32,
    /// Bytes that do not fill a word yet.
    tail: [u8; 4],
    tail_bytes: usize,
    /// The total length modulo 2^32.
    bytes: u32,
}

impl Murmur3 {
    /// Adds bytes.
    pub fn write(&mut self, mut part: &[u8]) {
        self.bytes = self.bytes.wrapping_add(part.len() as u32);
        if self.tail_bytes > 0 {
            let fill = part.len().min(4 - self.tail_bytes);
            self.tail[self.tail_bytes..self.tail_bytes + fill].copy_from_slice(&part[..fill]);
            self.tail_bytes += fill;
            part = &part[fill..];
            if self.tail_bytes < 4 {
                return;
            }
            self.mix(self.tail);
        }
        let (words, rest) = part.as_chunks::<4>();
        for word in words {
            self.mix(*word);
        }
        self.tail = [0; 4];
        self.tail[..rest.len()].copy_from_slice(rest);
        self.tail_bytes = rest.len();
    }

    /// Adds a number as its decimal digits.
    pub fn write_decimal(&mut self, mut number: u64) {
        let mut digits = [0u8; 20];
        let mut first = digits.len();
        loop {
            first -= 1;
            digits[first] = b'0' + (number % 10) as u8;
            number /= 10;
            if number == 0 {
                break;
            }
        }
        self.write(&digits[first..]);
    }

    /// Returns the hash.
    #[must_use]
    pub fn finish(&self) -> u32 {
        let mut hash = self.hash;
        if self.tail_bytes > 0 {
            hash ^= scramble(self.tail);
        }
        hash ^= self.bytes;
        hash = (hash ^ (hash >> 16)).wrapping_mul(0x85eb_ca6b);
        hash = (hash ^ (hash >> 13)).wrapping_mul(0xc2b2_ae35);
        hash ^ (hash >> 16)
    }

    fn mix(&mut self, word: [u8; 4]) {
        self.hash = (self.hash ^ scramble(word))
            .rotate_left(13)
            .wrapping_mul(5)
            .wrapping_add(0xe654_6b64);
    }
}

fn scramble(word: [u8; 4]) -> u32 {
    u32::from_le_bytes(word)
        .wrapping_mul(0xcc9e_2d51)
        .rotate_left(15)
        .wrapping_mul(0x1b87_3593)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn hashes_match_pulsar() {
        for (key, hash) in [
            ("a", 27_058),
            ("key-0", 63_679),
            ("key-1", 5_536),
            ("key-2", 21_772),
            ("order-42", 41_358),
            ("hello", 64_071),
            ("", 1),
        ] {
            assert_eq!(key_hash(key.as_bytes()), hash, "{key:?}");
        }
    }

    /// Reference values of `murmur3_x86_32` with seed 0.
    #[test]
    fn the_hash_is_murmur3() {
        assert_eq!(murmur3_32(b""), 0);
        assert_eq!(murmur3_32(b"test"), 0xba6b_d213);
        assert_eq!(murmur3_32(b"Hello, world!"), 0xc036_3e43);
        assert_eq!(
            murmur3_32(b"The quick brown fox jumps over the lazy dog"),
            0x2e4f_f723
        );
        assert_eq!(fold(0x1234_0000), 1);
        assert_eq!(fold(0xffff_ffff), 65_535);
    }

    #[test]
    fn unkeyed_hash_uses_producer_and_sequence() {
        for sequence in [0, 7, 10, 1_234_567, u64::MAX] {
            let joined = format!("orders-{sequence}");
            assert_eq!(
                unkeyed_hash("orders", sequence),
                key_hash(joined.as_bytes())
            );
        }
    }

    proptest! {
        #[test]
        fn incremental_hash_matches_one_shot(parts in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..9), 0..8)) {
            let mut hash = Murmur3::default();
            for part in &parts {
                hash.write(part);
            }
            prop_assert_eq!(hash.finish(), murmur3_32(&parts.concat()));
        }
    }
}
