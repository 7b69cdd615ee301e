//! The shared tails of durable topics: the log space that their blocks reserve, and their watermarks.

use crate::entry::TopicSlot;
use crate::log::Log;
use crate::options::Options;
use crate::store::Store;
use crate::topic::table::Topics;

/// A mapped tail that runs out of spares closes, and its consumer gets a new lease only when it has caught up.
/// Until then a turn gives it one window, but could take several times as much from the reopened tail. So
/// that offers only a large block and its spare meanwhile, for at most [`CATCH_UP_NS`].
const CATCH_UP_BYTES: u64 = 128 << 10;
const CATCH_UP_NS: u64 = 1_000_000_000;

/// Returns the most log space that the entries of blocks with this capacity take. A stored entry is at
/// most 30 bytes longer than its record, and a block has a cell for every 64 bytes.
fn log_bytes(capacity: u64) -> u64 {
    capacity / 2 * 3
}

/// The parts of a log that the tails of its durable topics change.
#[derive(Debug)]
pub struct StoredTails<'a> {
    topics: &'a mut Topics,
    store: Option<&'a mut Store>,
    options: &'a Options,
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
        let (Some(topic), Some(store)) = (self.topics.get(slot), &self.store) else {
            return u64::MAX;
        };
        let room = |reserved| (store.tail_room()).map_or(0, |bytes| reserved + bytes / 3 * 2);
        match (topic.mapped(), topic.watermarked()) {
            (Some(it), _) if store.now_ns() < it.catch_up_ns && !it.has_lessee() => {
                room(it.reserved_bytes).min(CATCH_UP_BYTES)
            }
            (Some(it), _) => room(it.reserved_bytes),
            (_, Some(it)) => room(it.reserved_bytes),
            _ => u64::MAX,
        }
    }

    /// Brings the log space that is reserved for a topic's open blocks up to date.
    pub(super) fn reserve_for_blocks(&mut self, slot: TopicSlot) {
        let Some((topic, store)) = self.topics.get_mut(slot).zip(self.store.as_mut()) else {
            return;
        };
        let mut reserve = |reserved_bytes: &mut u64, offered| {
            let before = std::mem::replace(reserved_bytes, offered);
            store.replace_tail_bytes(log_bytes(before), log_bytes(offered));
            offered == 0 && (1..CATCH_UP_BYTES).contains(&before)
        };
        if let Some(mapped) = topic.mapped_mut() {
            let has_run_out = reserve(&mut mapped.reserved_bytes, mapped.blocks.offered_bytes());
            if has_run_out && mapped.has_lessee() {
                mapped.catch_up_ns = store.now_ns().saturating_add(CATCH_UP_NS);
            }
        } else if topic.watermarked().is_some() {
            let offered = topic.buffers().offered_bytes();
            let tail = topic.watermarked_mut().expect("it was just read");
            reserve(&mut tail.reserved_bytes, offered);
        }
    }

    /// Returns whether a durable topic has an open tail.
    #[must_use]
    pub fn any_is_open(&self) -> bool {
        self.store.as_ref().is_some_and(|it| it.has_open_tails())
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
    pub fn await_room(&mut self) -> bool {
        self.store.as_mut().is_some_and(|it| it.await_tail_room())
    }

    /// Counts the open tails, and one that `is_opening`, within the bound on unsynced entries. Returns `false`
    /// if that has to wait for a sync.
    pub(super) fn allow_for_tails(&mut self, is_opening: bool) -> bool {
        let has_tails = is_opening || self.topics.cache().pinning_tails() > 0;
        (self.store.as_mut())
            .is_none_or(|it| it.writer_mut().allow_for_tails(has_tails, self.options))
    }

    /// Adds the last `entries` of a topic, which reconciling has found, to the next commits.
    #[inline(never)]
    pub(super) fn commit_reconciled(&mut self, slot: TopicSlot, entries: u64) {
        let (end, store) = (self.topics.get_or_default(slot).end(), self.store.as_mut());
        let writer = store.expect("it is durable").writer_mut();
        writer.append_reconciled(self.topics, slot, end - entries..end);
        self.reserve_for_blocks(slot);
    }
}
