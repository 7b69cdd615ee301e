//! The shared tail of a `Written` topic, whose blocks lie in the mapped tail file.
//!
//! An entry in such a block survives the death of the process, so it is ready at once. Reconciling
//! copies it to the topic's ordinary buffers and to the next commit, as if it had been published.
//! Passes, eviction and trimming therefore never see the blocks. A block is kept only until its
//! entries are written to the log and no lessee needs it.

use crate::cache::Cache;
use crate::entry::TopicKey;
use crate::format::tail::Owner;
use crate::topic::TopicState;
use crate::topic::buffers::Buffers;

#[derive(Debug)]
pub(crate) struct MappedTail {
    pub(crate) blocks: Buffers,
    pub(crate) owner: Owner,
    /// The first ordinal that a lessee still needs, or `u64::MAX`.
    pub(crate) needed_from: u64,
    /// The capacity of the open blocks that the log has last reserved space for.
    pub(crate) reserved_bytes: u64,
    /// Until this time, the tail offers few blocks unless it has a lessee.
    pub(crate) catch_up_ns: u64,
}

impl MappedTail {
    pub(crate) fn has_lessee(&self) -> bool {
        self.needed_from != u64::MAX
    }
}

impl Drop for MappedTail {
    /// A shard that panics does not close its tails. A producer must not get a receipt for an append
    /// that the next engine has not seen.
    fn drop(&mut self) {
        let _sleepers = self.blocks.seal_blocks();
    }
}

impl TopicState {
    /// Starts to track what a mapped tail needs to know.
    pub(crate) fn prepare_mapped(&mut self, topic: TopicKey) {
        self.mapped.get_or_insert_with(|| {
            Box::new(MappedTail {
                blocks: Buffers::default(),
                owner: Owner {
                    topic,
                    synced_end: 0,
                },
                needed_from: u64::MAX,
                reserved_bytes: 0,
                catch_up_ns: 0,
            })
        });
    }

    #[inline]
    pub(crate) fn mapped(&self) -> Option<&MappedTail> {
        self.mapped.as_deref()
    }

    pub(crate) fn mapped_mut(&mut self) -> Option<&mut MappedTail> {
        self.mapped.as_deref_mut()
    }

    /// Makes the entries that were copied from mapped blocks ready, although they are not written.
    pub(crate) fn set_all_ready(&mut self) {
        self.ready = self.end;
    }

    /// Releases the mapped blocks that neither a crash nor a lessee would need.
    #[inline]
    pub(crate) fn release_blocks(&mut self, cache: &mut Cache) {
        if let Some(mapped) = &mut self.mapped {
            (mapped.blocks).trim(self.written.min(mapped.needed_from), cache);
        }
    }

    /// Notes in the topic's blocks that the entries before the ordinal `end` are synced.
    ///
    /// Recovery replays a block only if it continues the topic. Usually the log shows that. But once
    /// the previous entry is acked and its segment is freed, the log may have no trace of it.
    #[inline]
    pub(super) fn note_synced(&mut self, end: u64) {
        if let Some(mapped) = &mut self.mapped {
            mapped.owner.synced_end = self.next.entry.saturating_sub(self.end - end);
            mapped.blocks.set_owner(mapped.owner);
        }
    }
}
