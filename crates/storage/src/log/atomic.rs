//! Stores several entries and acks in one block, which recovery keeps or cuts as a whole.
//!
//! Separate calls in one turn are not atomic. A batch can close between them, a full disk moves acks
//! ahead of waiting entries, and a checkpoint can copy an ack into an earlier block.

use crate::entry::{AtomicAck, AtomicEntry, NewEntry, SubKey, Ticket, TopicSlot};
use crate::event::{Appended, Refused};
use crate::format::builder::ACKED_SECTION_BYTES;
use crate::format::entry::PAYLOAD_BYTES_MAX;
use crate::format::ids::SentId;
use crate::format::{
    ENTRIES_HEADER_BYTES, GROUP_ENTRY_BYTES_MAX, GROUP_HEADER_BYTES, SECTION_HEADER_BYTES,
};
use crate::line::Source;
use crate::log::Log;

/// The most that an entry adds to the footer of its segment.
const FOOTER_BYTES_MAX: usize = SECTION_HEADER_BYTES + GROUP_HEADER_BYTES + GROUP_ENTRY_BYTES_MAX;

impl Log {
    /// Appends entries and acks so that a crash keeps all of them or none. There must be at least one.
    /// Calls `on_appended` for each entry, in order.
    ///
    /// Until the ticket is synced, the caller must neither trim the acked entries nor reset their cursors.
    ///
    /// # Errors
    /// Returns why the write was refused. Nothing has changed then.
    #[inline]
    pub fn append_all<'a>(
        &mut self,
        entries: impl Iterator<Item = AtomicEntry<'a>> + Clone,
        acks: &[AtomicAck],
        now_ns: u64,
        on_appended: impl FnMut(Appended),
    ) -> Result<Ticket, Refused> {
        (entries.clone()).try_for_each(|it| self.options.check_size(&it.entry))?;
        self.append_together(Source::AtomicWrite, (entries, acks), now_ns, on_appended)
    }

    /// Like [`Log::append_all`], whatever the size of the entries.
    #[inline]
    pub(super) fn append_together<'a>(
        &mut self,
        source: Source,
        (entries, acks): (impl Iterator<Item = AtomicEntry<'a>> + Clone, &[AtomicAck]),
        now_ns: u64,
        on_appended: impl FnMut(Appended),
    ) -> Result<Ticket, Refused> {
        let (mut bytes, mut footer_bytes) = (acks.len() * ACKED_SECTION_BYTES, 0);
        for AtomicEntry { entry, id, .. } in entries.clone() {
            bytes += SECTION_HEADER_BYTES
                + ENTRIES_HEADER_BYTES
                + entry.stored_bytes()
                + id.map_or(0, |_| SentId::LONE_BYTES);
            footer_bytes += FOOTER_BYTES_MAX;
        }
        let store = self.store.as_mut().ok_or(Refused::NoDisk)?;
        // A write with acks drains a backlog, so it may use the margin.
        let _loan = acks.first().and_then(|_| store.lend_margin());
        match entries.clone().next() {
            Some(_) => store.admit((source, bytes + footer_bytes), now_ns, &mut self.events)?,
            None => store.admit_acks(bytes, now_ns, &mut self.events)?,
        }
        Ok(store.writer_mut().append_all(
            &mut self.topics,
            (entries, acks),
            bytes,
            now_ns,
            on_appended,
        ))
    }

    /// Like [`Log::append`], for an entry that the cursors of `subs` must not get, whatever a crash keeps.
    /// The caller acks it on them as usual. It may use the disk's margin. It is the copy of an entry that was
    /// accepted before, so the limits on the size of new entries do not apply.
    ///
    /// If a durable topic has no room for the entry, it keeps its turn only briefly once there is some. The
    /// caller should therefore retry at once after each [`LogEvent::Room`](crate::LogEvent::Room).
    ///
    /// # Errors
    /// Same as [`Log::append`].
    #[inline]
    pub fn append_except(
        &mut self,
        slot: TopicSlot,
        entry: &NewEntry<'_>,
        subs: &[SubKey],
        now_ns: u64,
    ) -> Result<Appended, Refused> {
        if entry.payload_bytes() > PAYLOAD_BYTES_MAX {
            return Err(Refused::TooLarge);
        }
        if !self.topics.durability(slot).is_stored() {
            return (self.topics)
                .append_memory(slot, entry, now_ns, &mut self.events)
                .map(Appended::unstored);
        }
        if subs.is_empty() {
            let _loan = self.lend_margin();
            return self.append_stored(Source::Letter, slot, entry, now_ns);
        }
        let (ordinal, mut appended) = (self.end(slot), None);
        let acks = Vec::from_iter(subs.iter().map(|&sub| AtomicAck { slot, sub, ordinal }));
        let (entry, id) = (*entry, None);
        let write = (std::iter::once(AtomicEntry { slot, entry, id }), &acks[..]);
        let ticket =
            self.append_together(Source::Letter, write, now_ns, |it| appended = Some(it))?;
        Ok(Appended {
            ticket,
            ..appended.expect("there was an entry")
        })
    }
}
