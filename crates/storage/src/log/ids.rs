//! Appends entries with ids, and finds the entry of an id.

use crate::entry::{AtomicEntry, IdHash, NewEntry, TopicSlot};
use crate::event::{Appended, Refused};
use crate::format::ids::SentId;
use crate::line::Source;
use crate::log::Log;
use crate::position::Position;
use crate::topic::ids::SentIds;
use crate::topic::ids::list::IdList;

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
            self.options.check_size(&entry.entry)?;
            self.append_together(Source::Send, (std::iter::once(entry), &[]), now_ns, |it| {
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

    /// Returns the ids of a topic that has had any.
    #[must_use]
    #[inline]
    pub fn ids(&self, slot: TopicSlot) -> Option<&SentIds> {
        self.topics.ids(slot)
    }

    /// Like [`Log::ids`], to forget some.
    #[inline]
    pub fn ids_mut(&mut self, slot: TopicSlot) -> Option<&mut SentIds> {
        self.topics.get_mut(slot)?.ids_mut()
    }

    /// Adds ids of another log. The next checkpoint stores them.
    pub(crate) fn restore_ids(&mut self, slot: TopicSlot, ids: &IdList) {
        self.topics.restore_ids(slot, ids);
    }
}
