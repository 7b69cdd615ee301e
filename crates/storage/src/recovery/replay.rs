//! Replays the records of cursors, sequences and topics.

use crate::entry::{SubKey, TopicKey};
use crate::format::ack_set::decode_fragment;
use crate::format::attempts::Attempts;
use crate::format::description::DescriptionPart;
use crate::format::ids::{IdBase, PackedId, SentId};
use crate::format::{Reader, section};
use crate::position::Position;
use crate::recovery::scan::{Record, SegmentScan};
use crate::topic::cursor::RecoveredCursor;
use crate::topic::recovered::RecoveredTopics;

/// Replays the sequences of a segment, and its other records from block `floor_seq` on.
///
/// A record that forgets a producer applies to the entries of earlier blocks only. Each record is freed on the way,
/// because there can be those of millions of ids.
pub(super) fn replay(scan: &mut SegmentScan, floor_seq: u64, topics: &mut RecoveredTopics) {
    let mut numbered = scan.numbered.iter().peekable();
    let mut restore_before = |seq, topics: &mut RecoveredTopics| {
        while let Some(&(_, topic, producer, sequence)) = numbered.next_if(|it| it.0 < seq) {
            let topic = topics.entry(TopicKey(topic)).or_default();
            topic.restore_sequence(producer, sequence);
        }
    };
    for record in std::mem::take(&mut scan.records) {
        restore_before(record.seq, topics);
        if record.seq >= floor_seq || record.kind == section::SEQUENCES {
            // The scan has already validated the lengths.
            let _ = apply(&record, topics);
        }
    }
    restore_before(u64::MAX, topics);
}

/// Applies one record. Returns `None` if it is truncated.
pub(crate) fn apply(record: &Record, topics: &mut RecoveredTopics) -> Option<()> {
    let mut r = Reader::new(&record.payload);
    match record.kind {
        section::MARKS => {
            while !r.rest.is_empty() {
                let (topic, sub) = (r.u64()?, r.u64()?);
                let at = r.position()?;
                cursor(topics, topic, sub).mark_delete(at);
            }
        }
        section::ACKED => {
            let recovered = cursor(topics, r.u64()?, r.u64()?);
            let (ledger, base) = (r.u64()?, r.u64()?);
            let count = r.u32()?;
            r.u32()?;
            for _ in 0..count {
                let (offset, len) = (r.u32()?, r.u32()?);
                let entry = base.checked_add(u64::from(offset))?;
                recovered.ack(Position { ledger, entry }, u64::from(len));
            }
        }
        section::RESET => {
            let recovered = cursor(topics, r.u64()?, r.u64()?);
            let is_some = r.u64()? == 1;
            let at = r.position()?;
            recovered.reset(is_some.then_some(at));
        }
        section::CURSOR => {
            let recovered = cursor(topics, r.u64()?, r.u64()?);
            let (has_mark, bitmaps) = (r.u32()? == 1, r.u32()?);
            let at = r.position()?;
            // Merge with earlier records, because this checkpoint may be incomplete.
            if has_mark {
                recovered.mark_delete(at);
            }
            for _ in 0..bitmaps {
                let (ledger, first) = (r.u64()?, r.u64()?);
                let words = r.u32()?;
                r.u32()?;
                for word in 0..u64::from(words) {
                    let base = first.checked_add(word * 64)?;
                    ack_bits(recovered, ledger, base, r.u64()?);
                }
            }
        }
        section::SEQUENCES => {
            let topic = topics.entry(TopicKey(r.u64()?)).or_default();
            while !r.rest.is_empty() {
                topic.restore_sequence(r.u64()?, r.u64()?);
            }
        }
        section::ATTEMPTS => {
            let recovered = cursor(topics, r.u64()?, r.u64()?);
            recovered.set_attempts(r.position()?, Attempts::decode(&mut r)?);
        }
        section::IDS => {
            let topic = topics.entry(TopicKey(r.u64()?)).or_default();
            while !r.rest.is_empty() {
                topic.restore_id(SentId::decode(&mut r)?);
            }
        }
        section::PACKED_IDS => {
            let topic = topics.entry(TopicKey(r.u64()?)).or_default();
            let base = IdBase::decode(&mut r)?;
            while !r.rest.is_empty() {
                topic.restore_id(base.unpack(PackedId::decode(&mut r)?));
            }
        }
        section::TRIMMED => {
            let topic = topics.entry(TopicKey(r.u64()?)).or_default();
            topic.trim_through(r.position()?);
        }
        section::LOGGED => {
            let topic = topics.entry(TopicKey(r.u64()?)).or_default();
            topic.note_logged(r.position()?);
        }
        section::DESCRIPTION => {
            let part = DescriptionPart::decode(&record.payload)?;
            topics.entry(part.topic).or_default().describe(&part);
        }
        section::PARTIAL => {
            let fragment = decode_fragment(&record.payload)?;
            cursor(topics, fragment.topic, fragment.sub).ack_part(&fragment);
        }
        _ => {}
    }
    Some(())
}

fn cursor(topics: &mut RecoveredTopics, topic: u64, sub: u64) -> &mut RecoveredCursor {
    let topic = topics.entry(TopicKey(topic)).or_default();
    topic.cursor_mut(SubKey(sub))
}

fn ack_bits(recovered: &mut RecoveredCursor, ledger: u64, base: u64, mut bits: u64) {
    let mut at = 0;
    while bits != 0 {
        let zeros = bits.trailing_zeros();
        bits >>= zeros;
        let ones = bits.trailing_ones();
        let entry = base.saturating_add(u64::from(at + zeros));
        recovered.ack(Position { ledger, entry }, u64::from(ones));
        at += zeros + ones;
        bits = bits.checked_shr(ones).unwrap_or(0);
    }
}
