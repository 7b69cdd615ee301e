//! A topic's metadata record in the log, from which repair can rebuild the metadata store.

use crc_fast::{CrcAlgorithm, Digest};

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
    text: Vec<u8>,
}

impl Description {
    pub(crate) fn new(text: &[u8]) -> Description {
        let (crc, text) = (crc_fast::crc32_iscsi(text), text.into());
        Description { crc, text }
    }

    /// Appends to the text. Returns its former length, from which sections have to be written.
    pub(crate) fn extend(&mut self, more: &[u8]) -> usize {
        self.crc = self.crc_with(more);
        self.text.extend_from_slice(more);
        self.text.len() - more.len()
    }

    fn crc_with(&self, more: &[u8]) -> u32 {
        let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, (!self.crc).into());
        digest.update(more);
        digest.finalize() as u32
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

/// The parts so far of a text, or of an extension of one.
#[derive(Clone, Debug)]
pub(crate) struct PartialText {
    crc: u32,
    from: usize,
    bytes: Vec<u8>,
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

    /// Adds the part to the texts being assembled. One that it completes replaces or extends `current`.
    /// The parts of a checkpoint can lie between those of a change, so each text is known by its
    /// checksum.
    pub(crate) fn assemble(&self, open: &mut Vec<PartialText>, current: &mut Option<Description>) {
        let (crc, from) = (self.crc, self.from);
        let continues = |it: &PartialText| (it.crc, it.from + it.bytes.len()) == (crc, from);
        let starts = from == 0 || current.as_ref().is_some_and(|it| it.text.len() == from);
        let mut text = match open.iter().position(continues) {
            Some(index) => open.swap_remove(index),
            None if starts => PartialText {
                crc,
                from,
                bytes: Vec::new(),
            },
            None => return,
        };
        text.bytes.extend_from_slice(self.bytes);
        if text.from + text.bytes.len() < self.total {
            open.push(text);
        } else if text.from == 0 {
            let whole = Some(Description::new(&text.bytes)).filter(|it| it.crc == crc);
            *current = whole.or(current.take());
        } else if let Some(it) = current
            .as_mut()
            .filter(|it| it.crc_with(&text.bytes) == crc)
        {
            it.extend(&text.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_applies_only_to_its_own_text() {
        let (mut text, other) = (Description::new(&[1; 10]), Description::new(&[2; 10]));
        let mut readers =
            [Some(text.clone()), Some(other.clone()), None].map(|it| (Vec::new(), it));
        let mut next = Some(text.extend(&[1; 2_000]));
        while let Some(from) = next {
            let mut out = Vec::new();
            next = text.push_section(&mut out, TopicKey(7), from);
            let part = DescriptionPart::decode(&out[SECTION_HEADER_BYTES..]).unwrap();
            for (open, current) in &mut readers {
                part.assemble(open, current);
            }
        }
        let whole = Description::new(&[1; 2_010]);
        assert_eq!(readers.map(|it| it.1), [Some(whole), Some(other), None]);
    }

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
            let mut complete = None;
            part.assemble(&mut open, &mut complete);
            found.extend(complete);
        }
        assert!(found.iter().rev().eq(&texts) && open.is_empty());
    }
}
