//! Decides whether the records and section heads of a block that fails its checksum can be trusted.
//!
//! They have no checksum of their own, and a wrong ack would drop a message. They are used only if
//! the block's checksum proves where the damage is.

use std::ops::Range;

use crc_fast::crc32_iscsi;

use crate::format::pack::{TRAILER_BYTES, decode_trailer};
use crate::format::{BLOCK_HEADER_BYTES, BlockHeader, ENTRIES_HEADER_BYTES, put_u32};
use crate::salvage::contents::u32_at;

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
        _ if is_confined_to_entries(bytes, true) == Some(true) => Check::BadEntries,
        _ if correct_length(bytes)? => Check::Corrected(USED_AT),
        _ => match flipped_bit(bytes) {
            Some(bit) => {
                bytes[bit / 8] ^= 1 << (bit % 8);
                Check::Corrected(bit / 8)
            }
            None => is_confined_to_entries(bytes, false)?.then_some(Check::BadEntries)?,
        },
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
    bit_with(syndrome, COVERED_FROM..used)
}

/// Corrects one flipped bit in the trailer or the directory of a pack, and returns its byte's offset.
pub(super) fn mend_directory(pack: &mut [u8]) -> Option<usize> {
    let flip = |pack: &mut [u8], bit: usize| pack[bit / 8] ^= 1 << (bit % 8);
    let Some((directory, _)) = decode_trailer(pack) else {
        for bit in pack.len().checked_sub(TRAILER_BYTES)? * 8..pack.len() * 8 {
            flip(pack, bit);
            if decode_trailer(pack).is_some() {
                return Some(bit / 8);
            }
            flip(pack, bit);
        }
        return None;
    };
    let covered = directory.offset as usize..directory.end() as usize;
    let bit = bit_with(
        crc32_iscsi(pack.get(covered.clone())?) ^ directory.crc,
        covered,
    )?;
    flip(pack, bit);
    Some(bit / 8)
}

/// Returns the bit of the `covered` bytes whose flip changes their checksum by `syndrome`.
fn bit_with(syndrome: u32, covered: Range<usize>) -> Option<usize> {
    let mut effect = 1_u32;
    (covered.start * 8..covered.end * 8).rev().find(|_| {
        effect = (effect >> 1) ^ (POLYNOMIAL & (effect & 1).wrapping_neg());
        effect == syndrome
    })
}

/// Returns whether the entries' checksum errors add up to the block's.
///
/// Both use the same linear checksum, so damage in an entry changes the block's running checksum by
/// the entry's syndrome. Adding that to the four bytes after the entry cancels it.
///
/// Damage to a leader's header gives its intact followers a syndrome too. So without `trusts_leaders`,
/// the followers of a damaged leader count as intact.
fn is_confined_to_entries(bytes: &[u8], trusts_leaders: bool) -> Option<bool> {
    let header = BlockHeader::peek(bytes)?;
    let block = bytes.get(..header.used as usize)?;
    let mut copy = [block, &header.crc.to_le_bytes()].concat();
    for section in header.sections(block) {
        let section = section?;
        let Some(mut entries) = section.entries() else {
            continue;
        };
        let (mut end, mut is_trusted) = (section.at + ENTRIES_HEADER_BYTES, true);
        while let Some(walked) = entries.next() {
            end += walked.stored.len();
            let own = u32_at(walked.stored, 0)? ^ crc32_iscsi(&walked.stored[4..]);
            let bits = match walked.fields {
                Some(_) if is_trusted => own ^ entries.leader.as_ref()?.seed,
                Some(_) => 0,
                None => {
                    is_trusted = trusts_leaders || own == 0;
                    own
                }
            };
            let after = u32_at(&copy, end)?;
            put_u32(&mut copy, end, after ^ bits);
        }
    }
    Some(crc32_iscsi(&copy[COVERED_FROM..block.len()]) == u32_at(&copy, block.len())?)
}
