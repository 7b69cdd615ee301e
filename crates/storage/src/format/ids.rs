//! The records of idempotent sends.

use crate::entry::{IdHash, TopicKey};
use crate::format::{Reader, SECTION_HEADER_BYTES, section};
use crate::position::Position;

/// An id with the entry that it was first sent with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SentId {
    pub(crate) id: IdHash,
    pub(crate) position: Position,
    pub(crate) publish_ms: u64,
}

impl SentId {
    pub(crate) const BYTES: usize = 40;
    /// The size of a section without its ids.
    pub(crate) const HEAD_BYTES: usize = SECTION_HEADER_BYTES + 8;
    /// The size of a section with one id.
    pub(crate) const LONE_BYTES: usize = Self::HEAD_BYTES + Self::BYTES;

    #[inline]
    pub(crate) fn push_section(out: &mut Vec<u8>, topic: TopicKey, ids: &[SentId]) {
        let mut head = [0; Self::HEAD_BYTES];
        head[..4].copy_from_slice(&section::IDS.to_le_bytes());
        head[4..8].copy_from_slice(&((8 + ids.len() * Self::BYTES) as u32).to_le_bytes());
        head[8..].copy_from_slice(&topic.0.to_le_bytes());
        out.extend_from_slice(&head);
        for sent in ids {
            let (IdHash([low, high]), at) = (sent.id, sent.position);
            let words = [low, high, at.ledger, at.entry, sent.publish_ms];
            out.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
        }
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Option<SentId> {
        Some(SentId {
            id: IdHash([r.u64()?, r.u64()?]),
            position: r.position()?,
            publish_ms: r.u64()?,
        })
    }
}
