//! What the model knows of an entry.

use pelton_broker::Numbered;
use pelton_broker::storage::IdHash;

/// A producer's name and the sequence ids of one of its entries.
pub(super) type Ids = (&'static str, Numbered);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Entry {
    pub(super) messages: u32,
    pub(super) bytes: usize,
    /// 0 if it has no key.
    pub(super) key_hash: u32,
    pub(super) publish_ms: u64,
    /// 0 if it has none.
    pub(super) deadline_ms: u64,
    /// The sequence ids and the id that the topic has stored with it.
    pub(super) ids: Option<Ids>,
    pub(super) id: Option<IdHash>,
    /// Its first ordinal, if it is from before a restart.
    pub(super) sent_as: Option<usize>,
}

impl Entry {
    /// Returns the body, which differs from that of its neighbours in every word.
    pub(super) fn body(&self, ordinal: usize) -> Vec<u8> {
        let mut body = (self.sent_as.unwrap_or(ordinal) as u32)
            .to_le_bytes()
            .repeat(self.bytes.div_ceil(4));
        body.truncate(self.bytes);
        body
    }

    /// Returns the hash by which Key_Shared routes it. Entries without a key are spread by ordinal.
    pub(super) fn hash(&self, ordinal: usize) -> u16 {
        match self.key_hash {
            0 => (((ordinal as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as u16).max(1),
            hash => hash as u16,
        }
    }
}
