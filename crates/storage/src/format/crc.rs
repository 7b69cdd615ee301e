//! Joins two CRC-32C checksums in about a microsecond. `crc_fast` builds matrices for that, which takes as long as
//! summing many pages.

/// The polynomial, and the constant 1, with the lowest power in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;

/// Multiplies two polynomials modulo [`POLYNOMIAL`].
fn multiply(left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    for power in 0..32 {
        product ^= right * u32::from(left & (ONE >> power) != 0);
        right = (right >> 1) ^ (POLYNOMIAL * (right & 1));
    }
    product
}

/// Returns the checksum of the bytes of `first`, followed by the `second_bytes` of `second`.
pub(super) fn concatenate(mut first: u32, second: u32, mut second_bytes: usize) -> u32 {
    // Each further byte multiplies the first checksum by the eighth power.
    let mut factor = ONE >> 8;
    while second_bytes > 0 {
        if second_bytes % 2 == 1 {
            first = multiply(first, factor);
        }
        (factor, second_bytes) = (multiply(factor, factor), second_bytes / 2);
    }
    first ^ second
}

#[cfg(test)]
mod tests {
    use crc_fast::crc32_iscsi;

    use super::*;

    #[test]
    fn two_parts_give_the_checksum_of_the_whole() {
        let bytes = Vec::from_iter((0..300_000_u32).map(|it| (it % 253) as u8));
        for at in [0, 1, 124, 4_096, 37_856, 299_999, 300_000] {
            let (first, second) = bytes.split_at(at);
            let joined = concatenate(crc32_iscsi(first), crc32_iscsi(second), second.len());
            assert_eq!(joined, crc32_iscsi(&bytes), "{at}");
        }
    }
}
