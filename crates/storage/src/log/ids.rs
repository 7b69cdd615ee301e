//! Appends entries with ids, and finds the entry of an id.

use crate::entry::{AtomicEntry, IdHash, NewEntry, TopicSlot};
use crate::event::{Appended, Refused};
use crate::format::ids::SentId;
use crate::log::Log;
use crate::position::Position;
use crate::topic::id_marks::MarksFit;
use crate::topic::ids::{ClockStep, SentIds};

impl Log {
    /// Like [`Log::append`], and remembers the entry's id as durably as the entry. A durable topic
    /// needs [`Log::writes_format_5`].
    ///
    /// # Errors
    /// Returns why the entry was refused. Its id is then not remembered.
    pub fn append_with_id(
        &mut self,
        slot: TopicSlot,
        entry: &NewEntry<'_>,
        id: IdHash,
        now_ns: u64,
    ) -> Result<Appended, Refused> {
        if self.topics.durability(slot).is_stored() {
            let (entry, mut appended) = (
                AtomicEntry {
                    slot,
                    entry: *entry,
                    id: Some(id),
                },
                None,
            );
            self.append_all(std::iter::once(entry), &[], now_ns, |it| {
                appended = Some(it)
            })?;
            return Ok(appended.expect("the entry was accepted"));
        }
        let appended = self.append(slot, entry, now_ns)?;
        self.remember_id(slot, id, appended.position, entry.publish_ms);
        Ok(appended)
    }

    /// Remembers the id of an entry that was just appended to a topic in memory, or to its shared tail if the
    /// [credit](crate::Credit::id_window) of that has no ids.
    #[inline(always)]
    pub fn remember_id(
        &mut self,
        slot: TopicSlot,
        id: IdHash,
        position: Position,
        publish_ms: u64,
    ) {
        debug_assert!(!self.topics.durability(slot).is_stored());
        self.topics.ids_mut(slot).insert(SentId {
            id,
            position,
            publish_ms,
        });
    }

    /// Returns the position and the publish time of the entry that was appended with an id, even if
    /// it has been trimmed.
    #[must_use]
    #[inline]
    pub fn find_id(&self, slot: TopicSlot, id: IdHash) -> Option<(Position, u64)> {
        let sent = self.topics.ids(slot)?.find(id)?;
        Some((sent.position, sent.publish_ms))
    }

    /// Returns the number of ids that a topic remembers.
    #[must_use]
    #[inline]
    pub fn id_count(&self, slot: TopicSlot) -> u64 {
        self.topics.ids(slot).map_or(0, SentIds::len)
    }

    /// Returns how the table of marks suits a topic's ids.
    #[must_use]
    pub fn id_marks_fit(&self, slot: TopicSlot) -> MarksFit {
        self.topics
            .ids(slot)
            .map(SentIds::marks_fit)
            .unwrap_or_default()
    }

    /// Forgets the oldest ids until at most `count_max` are left. A restart may bring them back.
    /// Returns the number that is left and the publish time of the oldest, unless there is none.
    #[inline(always)]
    pub fn truncate_ids(&mut self, slot: TopicSlot, count_max: u64) -> Option<(u64, u64)> {
        self.topics.ids(slot)?;
        let ids = self.topics.ids_mut(slot);
        ids.truncate(count_max);
        Some((ids.len(), ids.oldest()?.publish_ms))
    }

    /// Keeps the ages of a topic's ids as they were before a step of the wall clock.
    pub fn step_ids(&mut self, slot: TopicSlot, step: ClockStep) {
        if self.topics.ids(slot).is_some() {
            self.topics.ids_mut(slot).follow(step);
        }
    }

    /// Adds ids of another log, oldest first. The next checkpoint stores them.
    pub(crate) fn restore_ids(&mut self, slot: TopicSlot, ids: impl IntoIterator<Item = SentId>) {
        for sent in ids {
            self.topics.ids_mut(slot).restore(sent);
        }
    }
}
