//! A topic's metadata record in the log, from which repair can rebuild the metadata store.

use std::sync::Arc;

use crate::entry::TopicKey;
use crate::format::{Reader, SECTION_HEADER_BYTES, section};

const HEAD_BYTES: usize = 20;
/// The largest part of a text in one section, which fits the smallest checkpoint part.
const PART_BYTES_MAX: usize = 960;
/// The largest section.
pub(crate) const SECTION_BYTES_MAX: usize = SECTION_HEADER_BYTES + HEAD_BYTES + PART_BYTES_MAX;

/// The text that describes a topic. An empty one records that the topic was deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Description {
    crc: u32,
    text: Arc<[u8]>,
}

impl Description {
    pub(crate) fn new(text: &[u8]) -> Description {
        let (crc, text) = (crc_fast::crc32_iscsi(text), text.into());
        Description { crc, text }
    }

    pub(crate) fn text(&self) -> &[u8] {
        &self.text
    }

    pub(crate) fn crc(&self) -> u32 {
        self.crc
    }

    /// Appends the section that starts at byte `from` of the text. Returns where the next one
    /// starts, if there is one.
    pub(crate) fn push_section(
        &self,
        out: &mut Vec<u8>,
        topic: TopicKey,
        from: usize,
    ) -> Option<usize> {
        let to = self.text.len().min(from + PART_BYTES_MAX);
        for word in [section::DESCRIPTION, (HEAD_BYTES + to - from) as u32] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.extend_from_slice(&topic.0.to_le_bytes());
        for word in [self.crc, self.text.len() as u32, from as u32] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.extend_from_slice(&self.text[from..to]);
        (to < self.text.len()).then_some(to)
    }
}

/// A decoded section.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DescriptionPart<'a> {
    pub(crate) topic: TopicKey,
    crc: u32,
    total: usize,
    from: usize,
    bytes: &'a [u8],
}

impl DescriptionPart<'_> {
    pub(crate) fn decode(payload: &[u8]) -> Option<DescriptionPart<'_>> {
        let mut r = Reader::new(payload);
        let (topic, crc) = (TopicKey(r.u64()?), r.u32()?);
        let (total, from) = (r.u32()? as usize, r.u32()? as usize);
        (from + r.rest.len() <= total).then_some(DescriptionPart {
            topic,
            crc,
            total,
            from,
            bytes: r.rest,
        })
    }

    /// Adds the part to the texts being assembled, and returns the one that it completes. The parts
    /// of a checkpoint can lie between those of a change, so each text is known by its checksum.
    pub(crate) fn assemble(&self, open: &mut Vec<(u32, Vec<u8>)>) -> Option<Description> {
        let continues = |it: &(u32, Vec<u8>)| (it.0, it.1.len()) == (self.crc, self.from);
        let mut text = match open.iter().position(continues) {
            Some(index) => open.swap_remove(index).1,
            None if self.from == 0 => Vec::new(),
            None => return None,
        };
        text.extend_from_slice(self.bytes);
        if text.len() < self.total {
            open.push((self.crc, text));
            return None;
        }
        Some(Description::new(&text)).filter(|it| it.crc == self.crc)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaved_texts_are_assembled_apart() {
        let texts = [&[1; 2_000][..], &[2; 1_000], &[]].map(Description::new);
        let (mut next, mut open, mut found) = ([Some(0); 3], Vec::new(), Vec::new());
        for (text, index) in texts.iter().zip(0..).cycle().take(9) {
            let (Some(from), mut out) = (next[index], Vec::new()) else {
                continue;
            };
            next[index] = text.push_section(&mut out, TopicKey(7), from);
            assert!(out.len() <= SECTION_BYTES_MAX);
            let part = DescriptionPart::decode(&out[SECTION_HEADER_BYTES..]).unwrap();
            found.extend(part.assemble(&mut open));
        }
        assert!(found.iter().rev().eq(&texts) && open.is_empty());
    }
}
