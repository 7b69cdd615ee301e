//! The shared tails of durable topics: the log space that their blocks reserve, the commits of their entries,
//! and their watermarks.

use crate::entry::{Durability, Ticket, TopicSlot};
use crate::log::Log;
use crate::options::Options;
use crate::store::Store;
use crate::topic::Reconciled;
use crate::topic::table::Topics;

/// Returns the most log space that the entries of blocks with this capacity take. A stored entry is at
/// most 30 bytes longer than its record, and a block has a cell for every 64 bytes. One with an id is at most 38 bytes
/// longer than a record of at least 82.
fn log_bytes(capacity: u64) -> u64 {
    capacity / 2 * 3
}

/// The parts of a log that the tails of its durable topics change.
#[derive(Debug)]
pub struct StoredTails<'a> {
    pub(super) topics: &'a mut Topics,
    pub(super) store: Option<&'a mut Store>,
    pub(super) options: &'a Options,
}

impl Log {
    /// Returns the tails of its durable topics.
    #[inline(always)]
    pub fn stored_tails(&mut self) -> StoredTails<'_> {
        StoredTails {
            topics: &mut self.topics,
            store: self.store.as_mut().map(|it| -> &mut Store { it }),
            options: &self.options,
        }
    }
}

impl StoredTails<'_> {
    /// Returns the capacity that a topic's open blocks may have, including those that are offered.
    pub(super) fn tail_room(&self, slot: TopicSlot) -> u64 {
        let tail = self.topics.get(slot).and_then(|it| it.stored_tail());
        let (Some(tail), Some(store)) = (tail, &self.store) else {
            return u64::MAX;
        };
        (store.tail_room()).map_or(0, |bytes| tail.reserved_bytes + bytes / 3 * 2)
    }

    /// Brings the log space that is reserved for a topic's open blocks up to date.
    pub(super) fn reserve_for_blocks(&mut self, slot: TopicSlot) {
        let topic = self
            .topics
            .get_mut(slot)
            .filter(|it| it.stored_tail().is_some());
        if let Some((topic, store)) = topic.zip(self.store.as_mut()) {
            let offered = topic.buffers().offered_bytes();
            let tail = topic.stored_tail_mut().expect("it was just read");
            let before = std::mem::replace(&mut tail.reserved_bytes, offered);
            store.replace_tail_bytes(log_bytes(before), log_bytes(offered));
        }
    }

    /// Unpins a topic's blocks that are in the log, except for those from the ordinal `leased_from` on. A grant of
    /// a lease lowers that until the next call. Only the entries from `unacked_from` on are worth caching.
    pub fn keep_blocks(&mut self, slot: TopicSlot, leased_from: u64, unacked_from: u64) {
        if let Some(tail) = self
            .topics
            .get_mut(slot)
            .and_then(|it| it.stored_tail_mut())
        {
            (tail.leased_from, tail.unacked_from) = (leased_from, unacked_from);
            self.topics.unpin_blocks(slot);
        }
    }

    /// [Trims](Log::trim) a topic with an open tail at once, and leaves the entries before `end`, which must be ready, out of the
    /// log as far as they are not written. Does nothing if all of them are, or if the log needs them.
    pub fn skip(&mut self, slot: TopicSlot, end: u64) {
        let topic = self.topics.get(slot);
        let can_skip =
            topic.is_some_and(|it| it.can_skip() && (it.written() + 1..=it.ready()).contains(&end));
        if let Some(store) = self
            .store
            .as_mut()
            .filter(|it| can_skip && it.is_writable())
        {
            store.writer_mut().skip(self.topics, slot, end);
            let (topic, cache) = self.topics.with_cache(slot);
            topic.skip(end, cache, store.segments_mut());
        }
    }

    /// Returns whether a durable topic has an open tail.
    #[must_use]
    pub fn any_is_open(&self) -> bool {
        self.store.as_ref().is_some_and(|it| it.has_open_tails())
    }

    /// Returns whether the open tails have reserved half of the log space that they may have.
    #[must_use]
    pub fn take_half_their_room(&self) -> bool {
        (self.store.as_ref()).is_some_and(|it| it.do_tails_take_half_their_room())
    }

    /// Returns the commit of a topic's last reconciled entry, which then does not wait for a fold.
    pub fn await_last(&mut self, slot: TopicSlot) -> Ticket {
        let ticket = (self.topics.get(slot)).map_or(Ticket(0), |it| it.batch_slot().ticket());
        if let Some(store) = &mut self.store {
            store.writer_mut().await_entries(ticket);
        }
        ticket
    }

    /// Wakes those that wait for the watermarks which have advanced since the last call, or for the blocks that were
    /// linked since then.
    ///
    /// It should follow the submission of the next commit, so that the disk works while those threads run.
    #[inline(always)]
    pub fn announce_watermarks(&mut self, now_ns: u64) {
        if self.topics.has_advanced() {
            self.topics.announce_watermarks(now_ns);
        }
    }

    /// Gives the entries above every watermark an unknown outcome. The tails must be closed.
    pub fn freeze_watermarks(&mut self, cause: &str) {
        let topics = self.topics.iter_from(TopicSlot(0));
        (topics.filter_map(|(.., it)| it.watermarked())).for_each(|it| it.freeze(cause));
    }

    /// Returns whether a refill has found no room only because the disk is behind.
    /// [`LogEvent::Room`](crate::LogEvent::Room) then follows.
    pub fn await_room(&mut self, slot: TopicSlot) -> bool {
        self.topics.durability(slot).is_stored()
            && self.store.as_mut().is_some_and(|it| it.await_tail_room())
    }

    /// Counts the open tails, and one that `is_opening`, within the bound on unsynced entries. Returns `false`
    /// if that has to wait for a sync.
    pub(super) fn allow_for_tails(&mut self, is_opening: bool) -> bool {
        let has_tails = is_opening || self.topics.cache().pinning_tails() > 0;
        (self.store.as_mut())
            .is_none_or(|it| it.writer_mut().allow_for_tails(has_tails, self.options))
    }

    /// Adds the last entries of a topic, which reconciling has found, to the next commits. If they can have receipts
    /// before those, it returns the last of the commits, and otherwise 0.
    #[inline(never)]
    pub(super) fn commit_reconciled(&mut self, slot: TopicSlot, new: &mut Reconciled) -> Ticket {
        let (end, store) = (self.topics.get_or_default(slot).end(), self.store.as_mut());
        let writer = store.expect("it is durable").writer_mut();
        writer.append_reconciled(self.topics, slot, end - new.entries..end, new.has_ids);
        self.reserve_for_blocks(slot);
        if self.topics.get_or_default(slot).owner().is_none() {
            return self.follow_senders(slot, new);
        }
        if new.entries == 0 {
            return Ticket(0);
        }
        self.topics.get_or_default(slot).set_all_ready();
        self.await_last(slot)
    }

    /// The part of [`StoredTails::commit_reconciled`] for a tail with a watermark. Its entries are committed at once,
    /// unless their senders write them to spools.
    fn follow_senders(&mut self, slot: TopicSlot, new: &mut Reconciled) -> Ticket {
        self.allow_spooler(slot);
        let (durability, topic) = (
            self.topics.durability(slot),
            self.topics.get_or_default(slot),
        );
        let (adopted, ticket) = (topic.adopt_watermark(), topic.batch_slot().ticket());
        let (tail, is_pending) = (topic.watermarked(), topic.ready() < topic.end());
        let tail = tail.expect("it is not mapped");
        let store = self.store.as_mut().expect("it is durable");
        new.has_spooled = adopted > 0 || is_pending && tail.is_left_to_senders;
        if !tail.is_left_to_senders {
            store.writer_mut().await_entries(ticket);
            if let Some(folds) = store.folds_mut()
                && is_pending
                && durability == Durability::Synced
            {
                folds.on_awaited(ticket);
            }
        }
        if !tail.is_spooling {
            return Ticket(0);
        }
        store.on_spooled(durability, ticket, adopted);
        if adopted > 0 {
            // The sender may have been preempted before it woke the waiters, and no commit will pass their entries again.
            self.topics.announce_later(slot);
        }
        ticket
    }

    /// Begins to let the senders of a topic write to spools, if one has wanted to.
    ///
    /// A power cut could leave a frame and lose the log's only trace of its ledger, whose id would then be given out
    /// again. So the first frame has to wait until the topic's logged position is synced.
    fn allow_spooler(&mut self, slot: TopicSlot) {
        let (key, topic) = (self.topics.key(slot), self.topics.get_or_default(slot));
        if let Some(tail) = topic.watermarked().filter(|it| !it.is_spooling)
            && let Some(spooler) = tail.spooler.as_ref().filter(|it| it.is_wanted())
            && let Some(last) = (topic.last_encoded()).filter(|it| it.ledger == spooler.ledger())
            && let Some(store) = self.store.as_mut().filter(|it| it.is_writable())
        {
            let ticket = store.writer_mut().record_logged(key, last);
            let folds = store.folds_mut().expect("it has made the spooler");
            folds.allow_after(ticket, spooler);
            topic
                .watermarked_mut()
                .expect("it was just read")
                .is_spooling = true;
            self.topics.track_logged(key, None);
        }
    }
}
