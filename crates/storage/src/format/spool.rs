//! The contents of a [spool](crate::shared_tail::spool): frames, which start at multiples of 8, and anything between them.
//!
//! ```text
//! frame:   0 u32 CRC32C of the rest    4 u32 length      8 u64 mark of the log
//!         16 u32 offset in the file   20 u32 flags      24 u64 topic
//!         32 u64 ledger               40 u64 entry number of the first record      48 records
//!
//! record:  u16 length of the body | u16 length of the head | u32 messages | head | body
//!
//! flags:   1 all earlier entries of the ledger were synced when it was written
//! ```
//!
//! Heads and bodies are those of `cache/record.rs`. A spool is overwritten again and again, so it has old frames
//! and parts of them. Old frames are harmless, because the log knows how far it has had their topics. And no payload
//! passes for a frame, because a sender does not know the mark, and a copy of a frame has the wrong offset.

use pelton_rings::StoredRecord;

use crate::entry::TopicKey;
use crate::format::tail::{Gap, StoredRun};
use crate::format::{Reader, put_u32};
use crate::position::Position;

/// The length of a spool.
pub const SPOOL_BYTES: usize = 2 << 20;

pub(crate) const FRAME_ALIGN: usize = 8;
const HEADER_BYTES: usize = 48;
const RECORD_HEADER_BYTES: usize = 8;
const MARK_AT: usize = 8;
const OFFSET_AT: usize = 16;
const FLAGS_AT: usize = 20;
const FOLLOWS_SYNCED: u32 = 1;

/// Returns what a log's frames have of its identity.
pub(crate) fn mark_of(log_id: u128) -> u64 {
    (log_id ^ log_id >> 64) as u64
}

/// What all frames of one topic have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FrameSource {
    pub(crate) mark: u64,
    pub(crate) topic: TopicKey,
    pub(crate) is_synced: bool,
}

/// Encodes a frame at the start of a buffer.
#[derive(Debug)]
pub(crate) struct FrameBuilder<'a> {
    bytes: &'a mut [u8],
    len: usize,
}

impl FrameBuilder<'_> {
    #[inline]
    pub(crate) fn new(bytes: &mut [u8], of: FrameSource, first: Position) -> FrameBuilder<'_> {
        let flags = if of.is_synced { FOLLOWS_SYNCED } else { 0 };
        let flags = u64::from(flags) << 32;
        let words = [0, of.mark, flags, of.topic.0, first.ledger, first.entry];
        bytes[..HEADER_BYTES].copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
        FrameBuilder {
            bytes,
            len: HEADER_BYTES,
        }
    }

    /// Adds a record. Returns `None` if the buffer has no room for it.
    #[inline]
    pub(crate) fn push(&mut self, (head, body, messages): (&[u8], &[u8], u32)) -> Option<()> {
        let end = self.len + RECORD_HEADER_BYTES + head.len() + body.len();
        let (header, record) =
            (self.bytes.get_mut(self.len..end)?).split_at_mut(RECORD_HEADER_BYTES);
        let word = body.len() as u64 | (head.len() as u64) << 16 | u64::from(messages) << 32;
        header.copy_from_slice(&word.to_le_bytes());
        record[..head.len()].copy_from_slice(head);
        record[head.len()..].copy_from_slice(body);
        self.len = end;
        Some(())
    }

    /// Returns the length of the frame, which still has to be [sealed](seal).
    pub(crate) fn finish(self) -> usize {
        self.len
    }
}

/// Completes a frame for its place in a spool.
#[inline]
pub(crate) fn seal(frame: &mut [u8], offset: usize) {
    put_u32(frame, 4, frame.len() as u32);
    put_u32(frame, OFFSET_AT, offset as u32);
    put_u32(frame, 0, crc_fast::crc32_iscsi(&frame[4..]));
}

/// What a crash has left in a spool.
#[derive(Clone, Debug)]
pub struct SpoolContents(Vec<u8>);

impl SpoolContents {
    /// Takes the bytes of a file. One whose creation was interrupted is short or zero, and has no entries.
    #[must_use]
    pub fn new(bytes: Vec<u8>) -> SpoolContents {
        SpoolContents(bytes)
    }

    /// Returns the bytes of the file.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns whether its end has been cut off. A spool has its whole length before it gets a frame.
    #[must_use]
    pub fn is_truncated(&self) -> bool {
        self.0.len() < SPOOL_BYTES && self.0.iter().any(|&it| it != 0)
    }

    /// Returns the records of each intact frame of a log, in no particular order.
    pub(crate) fn runs(&self, log_id: u128) -> impl Iterator<Item = StoredRun<'_>> {
        self.salvaged_runs(Some(log_id))
    }

    /// Like [`SpoolContents::runs`], for a log whose identity may be lost. The first frame then gives the mark, since no
    /// payload can be at the start of the file.
    pub(crate) fn salvaged_runs(
        &self,
        log_id: Option<u128>,
    ) -> impl Iterator<Item = StoredRun<'_>> {
        let own = || {
            Reader::new(self.0.get(MARK_AT..)?)
                .u64()
                .filter(|&it| it != 0)
        };
        let mark = log_id.map(mark_of).or_else(own);
        let frames = mark.into_iter().flat_map(|it| self.frames(it));
        frames.filter_map(|(offset, frame)| decode(offset, frame))
    }

    /// Returns the intact frames with a mark, each after its offset.
    fn frames(&self, mark: u64) -> impl Iterator<Item = (usize, &[u8])> {
        let mark = mark.to_le_bytes();
        let (words, _) = self.0.as_chunks::<FRAME_ALIGN>();
        let marked = (0..).step_by(FRAME_ALIGN).zip(words.iter().skip(1));
        (marked.filter(move |(_, word)| **word == mark)).filter_map(|(at, _)| {
            let mut r = Reader::new(&self.0[at..]);
            let (crc, len, _mark, offset) = (r.u32()?, r.u32()?, r.u64()?, r.u32()?);
            let frame = self.0[at..].get(..len as usize)?;
            let is_intact = frame.len() > HEADER_BYTES
                && offset as usize == at
                && crc_fast::crc32_iscsi(&frame[4..]) == crc;
            is_intact.then_some((at, frame))
        })
    }
}

fn decode(offset: usize, frame: &[u8]) -> Option<StoredRun<'_>> {
    let mut r = Reader::new(&frame[FLAGS_AT..]);
    let (flags, topic, first) = (r.u32()?, TopicKey(r.u64()?), r.position()?);
    let mut records = Vec::new();
    while !r.rest.is_empty() {
        let (lengths, tag) = (r.u32()? as usize, r.u32()?);
        records.push(StoredRecord {
            index: records.len() as u64,
            head: r.bytes(lengths >> 16)?,
            body: r.bytes(lengths & 0xFFFF)?,
            tag,
        });
    }
    Some(StoredRun {
        offset,
        topic,
        ledger: first.ledger,
        first: first.entry,
        synced_end: 0,
        gap: match flags {
            FOLLOWS_SYNCED => Gap::Damage,
            _ => Gap::PowerCut,
        },
        records,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG_ID: u128 = 7 << 64 | 9;

    fn write(file: &mut [u8], offset: usize, entry: u64, bodies: &[&[u8]]) -> usize {
        let of = FrameSource {
            mark: mark_of(LOG_ID),
            topic: TopicKey(3),
            is_synced: false,
        };
        let mut frame = FrameBuilder::new(&mut file[offset..], of, Position { ledger: 5, entry });
        for body in bodies {
            frame.push((b"head", body, 1)).unwrap();
        }
        let len = frame.finish();
        seal(&mut file[offset..][..len], offset);
        len
    }

    fn bodies(contents: &SpoolContents, log_id: u128) -> Vec<(u64, Vec<u8>)> {
        let of = |run: StoredRun<'_>| {
            let records = run.records.iter();
            Vec::from_iter(records.map(|it| (run.first + it.index, it.body.to_vec())))
        };
        contents.runs(log_id).flat_map(of).collect()
    }

    #[test]
    fn a_frame_with_any_changed_byte_is_ignored_and_the_next_is_found() {
        let mut file = vec![0; 512];
        let len = write(&mut file, 8, 10, &[b"one", b""]);
        write(&mut file, 256, 12, &[b"three"]);
        let all = [(10, &b"one"[..]), (11, b""), (12, b"three")].map(|(n, it)| (n, it.to_vec()));
        assert_eq!(bodies(&SpoolContents(file.clone()), LOG_ID), all);
        for at in 8..8 + len {
            let mut damaged = file.clone();
            damaged[at] ^= 0x10;
            assert_eq!(bodies(&SpoolContents(damaged), LOG_ID), all[2..], "{at}");
        }
    }

    #[test]
    fn a_payload_that_is_a_frame_is_only_a_payload() {
        let (mut inner, mut file) = (vec![0; 64], vec![0; 512]);
        write(&mut inner, 0, 99, &[b"fake"]);
        // The filler puts the copy at a multiple of 8.
        let payload = [&[0; 4], &inner[..]].concat();
        write(&mut file, 0, 10, &[&payload]);
        assert_eq!(bodies(&SpoolContents(file), LOG_ID), [(10, payload)]);
    }

    #[test]
    fn frames_belong_to_one_log_which_the_first_of_them_tells() {
        let mut file = vec![0; 512];
        write(&mut file, 0, 10, &[b"one"]);
        write(&mut file, 256, 11, &[b"two"]);
        let contents = SpoolContents(file);
        assert_eq!(bodies(&contents, 1), []);
        assert_eq!(contents.salvaged_runs(None).count(), 2);
    }
}
