//! Moves the entries that a crash has left in the tail file to the log.
//!
//! The entries that the log lacks are loaded first, and each topic gets its own after it is opened. An
//! engine normally syncs them before it starts. On a full disk it starts with them in memory instead,
//! which is the state that it had before the crash: consumers can receive them, and they are written
//! once acks have freed some space.

use crate::entry::{Durability, TopicSlot};
use crate::format::tail::TailFile;
use crate::log::Log;
use crate::op::{DiskError, Execute};
use crate::topic::missing::MissingEntries;
pub use crate::topic::missing::Replayed;

/// The log's time advances by this much in a turn, so that its retries become due.
const TURN_NS: u64 = 1_000_000;

impl Log {
    /// Finds the entries of a tail file that continue their topics, for [`Log::replay_tail`] or
    /// [`Log::append_missing`]. The log must be newly recovered.
    ///
    /// The file has to stay until they are synced.
    pub fn load_tail(&mut self, file: &TailFile) -> Replayed {
        let (missing, loaded) = MissingEntries::find(file, self.topics.unopened());
        *self.store.as_mut().expect("it was recovered").missing_mut() = missing;
        loaded
    }

    /// Appends the entries from [`Log::load_tail`], and waits until they are synced. Returns false if the
    /// disk has no room for all of them. A later replay continues where this one has ended.
    ///
    /// This opens their topics, so the log has to be recovered again if there were any.
    ///
    /// # Errors
    /// Fails if a write or a sync does.
    pub fn replay_tail(&mut self, execute: &mut Execute<'_>) -> Result<bool, DiskError> {
        while let Some(key) = (self.store.as_mut()).and_then(|it| it.missing_mut().first_topic()) {
            let slot = self.open_topic(key, Durability::Synced);
            self.append_missing(slot);
        }
        self.commit_replayed(execute)
    }

    /// Gives a topic that was just opened its entries from [`Log::load_tail`], if there are any, under
    /// their own positions. They have had their receipts, so they cannot be refused, and are ready at once.
    pub fn append_missing(&mut self, slot: TopicSlot) {
        let Some(store) = &mut self.store else { return };
        let Some(missing) = store.missing_mut().take(self.topics.key(slot)) else {
            return;
        };
        for (meta, body) in missing.entries {
            self.topics.continue_at(slot, meta.position);
            let entry = meta.to_published(&body);
            let appended = store.writer_mut().append(&mut self.topics, slot, &entry, 0);
            self.last_mapped = appended.ticket;
        }
        if store.missing_mut().first_topic().is_none() {
            store.writer_mut().set_replayed();
        }
        (self.topics.get_or_default(slot)).finish_replay(&missing.cursors);
    }

    fn commit_replayed(&mut self, execute: &mut Execute<'_>) -> Result<bool, DiskError> {
        let mut now_ns = 0;
        // No `Written` topic is open, so each write is a durable commit.
        while self.has_unwritten_appends() {
            now_ns += TURN_NS;
            self.flush_turn(now_ns);
            let mut has_worked = false;
            while let Some(op) = self.poll_op() {
                let done = execute(op);
                has_worked |= done.result.is_ok();
                self.on_done(done);
            }
            self.poisoned().cloned().map_or(Ok(()), Err)?;
            // A spare that cannot be created matters only once the entries need it.
            if !has_worked && self.stats().disk_full > 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
