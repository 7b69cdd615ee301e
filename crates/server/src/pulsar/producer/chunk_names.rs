//! Renames a chunked message whose UUID belongs to an abandoned one.
//!
//! Clients derive the UUID from producer name and sequence id, so a producer that crashed within a
//! message reuses it for the next. The C++ and Python consumers would discard both messages.

use std::num::NonZeroU32;

use pelton_shard::broker::{Chunk, RecentChunks, producer_number};
use pelton_wire::{Entry, MessageMetadata, encode_entry_before};

#[derive(Debug)]
pub(super) struct ChunkNames {
    /// The chunks that earlier producers of this name left in the log.
    stored: RecentChunks,
    /// The new UUID of the last message that this producer renamed.
    renamed: Option<String>,
}

impl ChunkNames {
    pub(super) fn new(stored: RecentChunks) -> ChunkNames {
        ChunkNames {
            stored,
            renamed: None,
        }
    }

    /// Identifies a chunk for the core. If it is renamed, also returns the entry to store instead.
    #[cold]
    pub(super) fn resolve(
        &mut self,
        entry: &Entry<'_>,
        chunk: pelton_wire::Chunk<'_>,
    ) -> Option<(Chunk, Option<Vec<u8>>)> {
        let (id, count) = (chunk.id, NonZeroU32::new(chunk.count)?);
        // All chunks of a message have one publish time, also when they are resent.
        let uuid = format!("{}-{}", chunk.uuid, entry.metadata.publish_time);
        let [original, renamed] = [chunk.uuid, &uuid].map(|uuid| Chunk {
            message: producer_number(uuid),
            id,
            count,
        });
        if self.renamed.as_ref() != Some(&uuid)
            && !self.stored.contains(renamed)
            && !self.stored.conflicts(original, entry.stored)
        {
            return Some((original, None));
        }
        let metadata = MessageMetadata {
            uuid: Some(&uuid),
            ..entry.metadata
        };
        let mut body = Vec::new();
        encode_entry_before(&metadata, entry.payload, &mut body);
        body.extend_from_slice(entry.payload);
        self.renamed = Some(uuid);
        Some((renamed, Some(body)))
    }
}
