//! The index records of entries that may be in [runs](super::run), for footers and index pages.
//!
//! ```text
//! u8 tag | hints | [varint bytes of properties and body] | [varint messages]
//! ```
//!
//! | Bits of the tag | |
//! |---|---|
//! | 0, 1 | The hash of the key and the publish time follow, as in a footer group. |
//! | 2..6 | 0 a full header, 1 one with times, which follow; from 8 on a follower with its optional fields |
//! | 6, 7 | The bytes and the messages follow. Otherwise they are those of the entry before. |
//!
//! So most records are only a tag. Each entry starts where the one before ends, unless a *jump* comes
//! between their records: the tag 8, and varints of the entry numbers skipped, the entry's offset and its
//! distance from its leader.

use crate::entry::Hints;
use crate::format::entry::PAYLOAD_BYTES_MAX;
use crate::format::run::{PAYLOAD_LIMIT, Shape};
use crate::format::{Reader, push_varint};

/// Flags for the hints that follow an entry.
const HAS_KEY_HASH: u8 = 1;
const HAS_PUBLISH_TIME: u8 = 2;
const HAS_TIMES: u8 = 4;

const JUMP: u8 = 8;
const IS_FOLLOWER: u8 = 32;
const FIELDS_SHIFT: u32 = 2;
const KIND: u8 = 15 << FIELDS_SHIFT;
const HAS_BYTES: u8 = 64;
const HAS_MESSAGES: u8 = 128;

/// An entry in a footer group or an index page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupEntry {
    /// Byte offset of its stored header in the segment.
    pub(crate) offset: u32,
    /// Bytes of its properties and body.
    pub(crate) bytes: u32,
    pub(crate) messages: u32,
    pub(crate) shape: Shape,
    pub(crate) hints: Hints,
}

impl GroupEntry {
    /// Returns the offset at which it ends.
    #[inline]
    pub(crate) fn end(&self) -> u64 {
        let header = self.shape.header_bytes(self.hints.is_timed());
        u64::from(self.offset) + header as u64 + u64::from(self.bytes)
    }

    /// Like [`GroupEntry::end`], unless no file can hold such an entry.
    #[inline]
    pub(super) fn checked_end(&self) -> Option<u32> {
        let is_sane = match self.shape.is_follower() {
            true => (self.bytes as usize) < PAYLOAD_LIMIT,
            false => self.bytes as usize <= PAYLOAD_BYTES_MAX,
        };
        u32::try_from(self.end()).ok().filter(|_| is_sane)
    }
}

/// What the records so far tell of the next entry.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Places {
    /// Its offset, and that of the last full header.
    offset: u32,
    leader: u32,
    bytes: u32,
    messages: u32,
}

impl Places {
    pub(super) fn at(offset: u32) -> Places {
        Places {
            offset,
            ..Places::default()
        }
    }

    /// Appends the record of an entry. `last_ms` is the publish time of the previous one.
    #[inline(always)]
    pub(super) fn push(
        &mut self,
        (out, last_ms): (&mut Vec<u8>, &mut u64),
        (bytes, messages, shape): (u32, u32, Shape),
        hints: &Hints,
    ) {
        let kind = match shape.is_follower() {
            true => IS_FOLLOWER | shape.fields() << FIELDS_SHIFT,
            false => 0,
        };
        let is_plain = hints.key_hash == 0 && hints.publish_ms == *last_ms && !hints.is_timed();
        if is_plain && (bytes, messages) == (self.bytes, self.messages) {
            return out.push(kind);
        }
        let tag = out.len();
        push_hints(out, last_ms, hints);
        out[tag] |= kind;
        for (value, last, flag) in [
            (bytes, &mut self.bytes, HAS_BYTES),
            (messages, &mut self.messages, HAS_MESSAGES),
        ] {
            if std::mem::replace(last, value) != value {
                out[tag] |= flag;
                push_varint(out, value.into());
            }
        }
    }

    /// Like [`Places::push`], for an entry that may be anywhere, after `skipped` entry numbers.
    pub(super) fn push_at(
        &mut self,
        (out, last_ms): (&mut Vec<u8>, &mut u64),
        skipped: u64,
        entry: &GroupEntry,
    ) {
        let (offset, lead) = (entry.offset, entry.shape.lead());
        if skipped > 0 || offset != self.offset || lead > 0 && offset - lead != self.leader {
            out.push(JUMP);
            for value in [skipped, offset.into(), lead.into()] {
                push_varint(out, value);
            }
        }
        let size = (entry.bytes, entry.messages, entry.shape);
        self.push((out, last_ms), size, &entry.hints);
        (self.offset, self.leader) = (entry.end() as u32, offset - lead);
    }

    /// Follows a jump if one is next. Returns the entry numbers that are skipped.
    #[inline]
    pub(super) fn decode_jump(&mut self, r: &mut Reader<'_>) -> Option<u64> {
        let [JUMP, rest @ ..] = r.rest else {
            return Some(0);
        };
        r.rest = rest;
        let skipped = r.varint()?;
        self.offset = r.varint_u32()?;
        self.leader = self.offset.checked_sub(r.varint_u32()?)?;
        Some(skipped)
    }

    #[inline(always)]
    pub(super) fn decode(&mut self, r: &mut Reader<'_>, last_ms: &mut u64) -> Option<GroupEntry> {
        let tag = r.u8()?;
        let mut flags = tag & (HAS_KEY_HASH | HAS_PUBLISH_TIME);
        let shape = match tag & KIND {
            kind @ (0 | HAS_TIMES) => {
                (flags, self.leader) = (flags | kind, self.offset);
                Shape::FULL
            }
            kind @ IS_FOLLOWER.. => {
                let lead = (self.offset - self.leader) as usize;
                Shape::follower(lead, (kind - IS_FOLLOWER) >> FIELDS_SHIFT)?
            }
            _ => return None,
        };
        let hints = decode_hints(r, flags, last_ms)?;
        if tag & HAS_BYTES != 0 {
            self.bytes = r.varint_u32()?;
        }
        if tag & HAS_MESSAGES != 0 {
            self.messages = r.varint_u32()?;
        }
        let entry = GroupEntry {
            offset: self.offset,
            bytes: self.bytes,
            messages: self.messages,
            shape,
            hints,
        };
        self.offset = entry.checked_end()?;
        Some(entry)
    }
}

/// Appends a byte of flags, and the hints that they stand for.
pub(super) fn push_hints(out: &mut Vec<u8>, last_ms: &mut u64, hints: &Hints) {
    let at = out.len();
    out.push(0);
    let mut flags = 0;
    if hints.key_hash != 0 {
        flags |= HAS_KEY_HASH;
        out.extend_from_slice(&hints.key_hash.to_le_bytes());
    }
    if hints.publish_ms != *last_ms {
        flags |= HAS_PUBLISH_TIME;
        let delta = hints.publish_ms.wrapping_sub(*last_ms).cast_signed();
        push_varint(out, (delta << 1 ^ delta >> 63).cast_unsigned());
        *last_ms = hints.publish_ms;
    }
    if hints.is_timed() {
        flags |= HAS_TIMES;
        out.extend_from_slice(&hints.deliver_at_ms.to_le_bytes());
        out.extend_from_slice(&hints.deadline_ms.to_le_bytes());
    }
    out[at] = flags;
}

#[inline(always)]
pub(super) fn decode_hints(r: &mut Reader<'_>, flags: u8, last_ms: &mut u64) -> Option<Hints> {
    let mut hints = Hints::default();
    if flags & !(HAS_KEY_HASH | HAS_PUBLISH_TIME | HAS_TIMES) != 0 {
        return None;
    }
    if flags & HAS_KEY_HASH != 0 {
        hints.key_hash = r.u32()?;
    }
    if flags & HAS_PUBLISH_TIME != 0 {
        let delta = r.varint()?;
        let delta = (delta >> 1) ^ (delta & 1).wrapping_neg();
        *last_ms = last_ms.wrapping_add(delta);
    }
    if flags & HAS_TIMES != 0 {
        (hints.deliver_at_ms, hints.deadline_ms) = (r.u64()?, r.u64()?);
        if !hints.is_timed() {
            return None;
        }
    }
    hints.publish_ms = *last_ms;
    Some(hints)
}
