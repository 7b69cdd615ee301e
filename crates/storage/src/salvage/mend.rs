//! Decides whether the records and section heads of a block that fails its checksum can be trusted.
//!
//! They have no checksum of their own, and a wrong ack would drop a message. They are used only if
//! the block's checksum proves where the damage is.

use crc_fast::crc32_iscsi;

use crate::format::{BLOCK_HEADER_BYTES, BlockHeader, ENTRIES_HEADER_BYTES, put_u32, section};
use crate::salvage::contents::{entries, u32_at};

pub(super) const BLOCK_MAGIC: &[u8; 4] = b"PBK1";
/// Offsets in the block header: the checksum, the first byte that it covers, and the length.
const CRC_AT: usize = 4;
const COVERED_FROM: usize = 8;
const USED_AT: usize = 12;
/// The CRC32C polynomial, reflected.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// The state of a block whose header, records and section heads are right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    Intact,
    /// A flipped bit at this byte was corrected.
    Corrected(usize),
    /// The header was taken from its copy.
    Restored,
    /// All damage is within entries that fail their own checksum.
    BadEntries,
}

/// Verifies the block at the start of `bytes`, and corrects it in place if it has one flipped bit.
pub(super) fn mend(bytes: &mut [u8]) -> Option<(BlockHeader, Check)> {
    let has_magic = bytes.starts_with(BLOCK_MAGIC);
    *bytes.first_chunk_mut()? = *BLOCK_MAGIC;
    let check = match syndrome(bytes) {
        Some(0) if has_magic => Check::Intact,
        Some(0) => Check::Corrected(0),
        // This comes before the search for a bit, which larger damage can satisfy by chance.
        _ if is_confined_to_entries(bytes) == Some(true) => Check::BadEntries,
        _ if correct_length(bytes)? => Check::Corrected(USED_AT),
        _ => {
            let bit = flipped_bit(bytes)?;
            bytes[bit / 8] ^= 1 << (bit % 8);
            Check::Corrected(bit / 8)
        }
    };
    Some((BlockHeader::peek(bytes)?, check))
}

/// Replaces the header of the block at the start of `bytes` by its copy, if the block is then intact.
pub(super) fn restore_header(bytes: &mut [u8]) -> Option<(BlockHeader, Check)> {
    let (header, page) = BlockHeader::from_copy(bytes)?;
    bytes[..page.len()].copy_from_slice(&page);
    Some((header, Check::Restored))
}

/// Returns the bits in which the block's checksum differs from the stored one.
fn syndrome(bytes: &[u8]) -> Option<u32> {
    let used = Some(u32_at(bytes, USED_AT)? as usize).filter(|&it| it >= BLOCK_HEADER_BYTES)?;
    Some(crc32_iscsi(bytes.get(COVERED_FROM..used)?) ^ u32_at(bytes, CRC_AT)?)
}

/// Tries each bit of the length, which determines what the checksum covers.
fn correct_length(bytes: &mut [u8]) -> Option<bool> {
    let used = u32_at(bytes, USED_AT)?;
    for bit in 0..u32::BITS {
        put_u32(bytes, USED_AT, used ^ (1 << bit));
        if syndrome(bytes) == Some(0) {
            return Some(true);
        }
    }
    put_u32(bytes, USED_AT, used);
    Some(false)
}

/// Returns the one bit of the checksum or the covered bytes whose flip explains a mismatch.
pub(super) fn flipped_bit(bytes: &[u8]) -> Option<usize> {
    let (syndrome, used) = (syndrome(bytes)?, u32_at(bytes, USED_AT)? as usize);
    if syndrome.is_power_of_two() {
        return Some(CRC_AT * 8 + syndrome.trailing_zeros() as usize);
    }
    let mut effect = 1_u32;
    (COVERED_FROM * 8..used * 8).rev().find(|_| {
        effect = (effect >> 1) ^ (POLYNOMIAL & (effect & 1).wrapping_neg());
        effect == syndrome
    })
}

/// Returns whether the entries' checksum errors add up to the block's.
///
/// Both use the same linear checksum, so damage in an entry changes the block's running checksum by
/// the entry's syndrome. Adding that to the four bytes after the entry cancels it.
fn is_confined_to_entries(bytes: &[u8]) -> Option<bool> {
    let header = BlockHeader::peek(bytes)?;
    let block = bytes.get(..header.used as usize)?;
    let mut copy = [block, &header.crc.to_le_bytes()].concat();
    for section in header.sections(block) {
        let section = section?;
        if section.kind != section::ENTRIES {
            continue;
        }
        let mut end = section.at + ENTRIES_HEADER_BYTES;
        for (stored, _) in entries(section.payload.get(ENTRIES_HEADER_BYTES..)?) {
            end += stored.len();
            let bits = u32_at(stored, 0)? ^ crc32_iscsi(&stored[4..]);
            let after = u32_at(&copy, end)?;
            put_u32(&mut copy, end, after ^ bits);
        }
    }
    Some(crc32_iscsi(&copy[COVERED_FROM..block.len()]) == u32_at(&copy, block.len())?)
}
