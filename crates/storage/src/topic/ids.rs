//! The ids of a topic's recent idempotent sends.
//!
//! An id must survive a crash exactly if its entry does. Otherwise a resend would be stored twice, or
//! be dropped although the original is lost. So its record is in the same block as the entry, and a
//! checkpoint includes it only once that block has been encoded.
//!
//! Forgetting is not recorded. Recovery may find ids that had left the window, and they leave it again.

use std::collections::BTreeMap;

use crate::entry::IdHash;
use crate::format::ids::SentId;
use crate::position::Position;
use crate::topic::TopicState;

/// The memory of one id, in two B-trees that are partly full.
pub const ID_MEMORY_BYTES: u64 = 128;

#[derive(Debug, Default)]
pub(crate) struct SentIds {
    by_id: BTreeMap<IdHash, Position>,
    /// Each id with its publish time, oldest first.
    by_position: BTreeMap<Position, (IdHash, u64)>,
    /// The entries up to this one are in blocks.
    stored_through: Option<Position>,
}

impl SentIds {
    pub(crate) fn len(&self) -> u64 {
        self.by_id.len() as u64
    }

    pub(crate) fn position_of(&self, id: IdHash) -> Option<Position> {
        self.by_id.get(&id).copied()
    }

    /// Adds an id. If recovery finds one that was forgotten and sent again, the later entry applies.
    pub(crate) fn insert(&mut self, sent: SentId) {
        let position = self.by_id.entry(sent.id).or_insert(sent.position);
        if *position <= sent.position {
            self.by_position
                .remove(&std::mem::replace(position, sent.position));
            self.by_position
                .insert(sent.position, (sent.id, sent.publish_ms));
        }
    }

    /// Adds an id that was recovered or copied.
    pub(crate) fn restore(&mut self, sent: SentId) {
        self.insert(sent);
        self.on_stored(sent.position);
    }

    pub(super) fn on_stored(&mut self, last: Position) {
        self.stored_through = self.stored_through.max(Some(last));
    }

    pub(crate) fn forget_oldest(&mut self) {
        if let Some((_, (id, _))) = self.by_position.pop_first() {
            self.by_id.remove(&id);
        }
    }

    /// Returns the ids from a position on, oldest first.
    pub(crate) fn iter_from(&self, from: Position) -> impl Iterator<Item = SentId> {
        let ids = self.by_position.range(from..);
        ids.map(|(&position, &(id, publish_ms))| SentId {
            id,
            position,
            publish_ms,
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = SentId> {
        self.iter_from(Position::default())
    }

    /// Like [`SentIds::iter_from`], for those that a checkpoint may include.
    pub(crate) fn stored_from(&self, from: Position) -> impl Iterator<Item = SentId> {
        self.iter_from(from)
            .take_while(|it| Some(it.position) <= self.stored_through)
    }
}

impl TopicState {
    pub(crate) fn ids(&self) -> Option<&SentIds> {
        self.ids.as_deref()
    }

    pub(crate) fn ids_mut(&mut self) -> &mut SentIds {
        self.ids.get_or_insert_default()
    }
}
