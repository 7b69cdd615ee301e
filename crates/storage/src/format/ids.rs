//! The records of idempotent sends.

use std::iter::Peekable;

use crate::entry::{IdHash, TopicKey};
use crate::format::{Reader, SECTION_HEADER_BYTES, push_section, put_u32, section};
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

    /// Writes a section of up to `bytes` with the next ids, and at least one. It is the shorter kind if `may_pack`.
    pub(crate) fn push_next(
        out: &mut Vec<u8>,
        topic: TopicKey,
        ids: &mut Peekable<impl Iterator<Item = SentId>>,
        (bytes, may_pack): (usize, bool),
    ) {
        debug_assert!(bytes >= SentId::LONE_BYTES);
        let Some(first) = ids.next_if(|_| may_pack) else {
            let count = (bytes - SentId::HEAD_BYTES) / SentId::BYTES;
            return SentId::push_section(out, topic, &Vec::from_iter(ids.take(count)));
        };
        let (start, (base, mut packed)) = (out.len(), IdBase::starting_with(first));
        let head = [topic.0, base.position.ledger, base.position.entry, base.ms];
        push_section(out, section::PACKED_IDS, &head);
        loop {
            out.extend_from_slice(&packed.encode());
            let has_room = out.len() + PackedId::BYTES <= start + bytes;
            match ids
                .peek()
                .filter(|_| has_room)
                .and_then(|&it| base.pack(it))
            {
                Some(next) => (packed, _) = (next, ids.next()),
                None => break,
            }
        }
        let payload = out.len() - start - SECTION_HEADER_BYTES;
        put_u32(out, start + 4, payload as u32);
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Option<SentId> {
        Some(SentId {
            id: IdHash([r.u64()?, r.u64()?]),
            position: r.position()?,
            publish_ms: r.u64()?,
        })
    }
}

/// An id with 96 bits of its hash, and its position and time as distances from an [`IdBase`].
///
/// A new id has the same bits as one of 3 million others with a chance of 4 in 10^23, and as one of a billion
/// with a chance of 1 in 10^20.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PackedId {
    low: u64,
    high: u32,
    entries: u16,
    /// Includes [`PackedId::REPLACED`].
    ms: u16,
}

impl PackedId {
    pub(crate) const BYTES: usize = 16;
    /// The id has been sent again after it had expired. Such a one is not stored.
    const REPLACED: u16 = 1 << 15;

    #[inline(always)]
    pub(crate) fn id(self) -> IdHash {
        IdHash([self.low, self.high.into()])
    }

    #[inline(always)]
    pub(crate) fn is_replaced(self) -> bool {
        self.ms & PackedId::REPLACED != 0
    }

    pub(crate) fn set_replaced(&mut self) {
        self.ms |= PackedId::REPLACED;
    }

    #[inline(always)]
    pub(crate) fn is_latest_of(self, IdHash([low, high]): IdHash) -> bool {
        self.low == low && self.high == high as u32 && !self.is_replaced()
    }

    fn encode(self) -> [u8; PackedId::BYTES] {
        let rest = u64::from(self.high) | u64::from(self.entries) << 32 | u64::from(self.ms) << 48;
        (u128::from(self.low) | u128::from(rest) << 64).to_le_bytes()
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Option<PackedId> {
        Some(PackedId {
            low: r.u64()?,
            high: r.u32()?,
            entries: r.u16()?,
            ms: r.u16()?,
        })
    }
}

/// A position and a time that are shortly before those of some ids.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IdBase {
    position: Position,
    ms: u64,
}

impl IdBase {
    /// Producers read the clock before they get their positions, so a later id can be a little older.
    const LEAD_MS: u16 = 1_000;

    /// Returns a base for an id and those that follow it, with that id.
    pub(crate) fn starting_with(sent: SentId) -> (IdBase, PackedId) {
        let base = IdBase {
            position: sent.position,
            ms: sent.publish_ms.saturating_sub(IdBase::LEAD_MS.into()),
        };
        (base, base.pack(sent).expect("it is close to the base"))
    }

    pub(crate) fn shifted(self, by_ms: i64) -> IdBase {
        IdBase {
            ms: self.ms.saturating_add_signed(by_ms),
            ..self
        }
    }

    /// Returns `None` if the id is too far away.
    #[inline(always)]
    pub(crate) fn pack(self, sent: SentId) -> Option<PackedId> {
        let (IdHash([low, high]), at) = (sent.id, sent.position);
        let entries = u16::try_from(at.entry.checked_sub(self.position.entry)?).ok()?;
        let ms = u16::try_from(sent.publish_ms.checked_sub(self.ms)?).ok()?;
        (at.ledger == self.position.ledger && ms < PackedId::REPLACED).then_some(PackedId {
            low,
            high: high as u32,
            entries,
            ms,
        })
    }

    #[inline(always)]
    pub(crate) fn unpack(self, packed: PackedId) -> SentId {
        SentId {
            id: packed.id(),
            position: Position {
                entry: self.position.entry.saturating_add(packed.entries.into()),
                ..self.position
            },
            publish_ms: (self.ms).saturating_add((packed.ms & !PackedId::REPLACED).into()),
        }
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Option<IdBase> {
        Some(IdBase {
            position: r.position()?,
            ms: r.u64()?,
        })
    }
}
