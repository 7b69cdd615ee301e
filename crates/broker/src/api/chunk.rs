//! Encodes a [`Chunk`] as an entry property.

use std::num::NonZeroU32;

use pelton_storage::EntryBuf;

use super::{Chunk, Properties, push_property};

/// The property that marks a chunk. Its value is `message:id:count`, with `message` in hexadecimal.
pub const CHUNK_PROPERTY: &str = "PELTON_CHUNK";

impl Chunk {
    /// Returns the encoded properties to store with the entry.
    pub(crate) fn properties(self) -> Vec<u8> {
        let Chunk { message, id, count } = self;
        let mut properties = Vec::new();
        push_property(
            &mut properties,
            CHUNK_PROPERTY,
            &format!("{message:x}:{id}:{count}"),
        );
        properties
    }

    pub(crate) fn is_last(self) -> bool {
        self.id >= self.count.get() - 1
    }

    #[cold]
    pub(crate) fn read(properties: &[u8]) -> Option<Chunk> {
        let mut parts = Properties::of(properties).get(CHUNK_PROPERTY)?.split(':');
        Some(Chunk {
            message: u64::from_str_radix(parts.next()?, 16).ok()?,
            id: parts.next()?.parse().ok()?,
            count: parts.next()?.parse::<NonZeroU32>().ok()?,
        })
    }

    /// Returns the chunk that an entry is, if any.
    #[inline]
    #[must_use]
    pub fn at(block: &EntryBuf, slot: u32) -> Option<Chunk> {
        let meta = block.meta(slot);
        if meta.properties_bytes == 0 || meta.messages != 1 {
            return None;
        }
        Chunk::read(block.properties(slot))
    }
}
