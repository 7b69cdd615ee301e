//! Moves the entries that a crash has left in the tail file or in spools to the log.
//!
//! The entries that the log lacks are loaded first, and each topic gets its own after it is opened. An
//! engine normally syncs them before it starts. On a full disk it starts with them in memory instead,
//! which is the state that it had before the crash: consumers can receive them, and they are written
//! once acks have freed some space.

use crate::entry::{AtomicEntry, Durability, TopicSlot};
use crate::format::ids::SentId;
use crate::format::spool::SpoolContents;
use crate::format::tail::{Gap, StoredRun, TailFile};
use crate::log::Log;
use crate::log::stored_tails::StoredTails;
use crate::op::{DiskError, Execute};
use crate::position::Position;
pub use crate::topic::missing::Replayed;
use crate::write::GROUP_OVERHEAD_BYTES;

/// The log's time advances by this much in a turn, so that its retries become due.
const TURN_NS: u64 = 1_000_000;

impl StoredTails<'_> {
    /// Finds the entries of a tail file that continue their topics, for [`Log::replay_tail`] or
    /// [`Log::append_missing`]. The log must be newly recovered.
    ///
    /// The file has to stay until they are synced.
    pub fn load_tail(&mut self, file: &TailFile) -> Replayed {
        let (store, mut updates) = (self.store.as_mut().expect("it was recovered"), Vec::new());
        let loaded = (store.missing_mut()).find(
            &mut file.runs(),
            self.topics.unopened(),
            &mut |run, first| updates.push(run.with_synced_end(first.entry)),
        );
        Replayed { updates, ..loaded }
    }

    /// Like [`StoredTails::load_tail`], for all spools of the log.
    pub fn load_spools<'a>(&mut self, spools: &'a [SpoolContents]) -> Replayed {
        let (store, mut firsts) = (self.store.as_mut().expect("it was recovered"), Vec::new());
        let (log_id, topics) = (store.log_id(), self.topics.unopened());
        // A topic that was deleted or has moved away has no logged position any more. An old segment may still have its
        // first entries, and what lies between those and its frames is no loss.
        let judge = |mut run: StoredRun<'a>| {
            if topics
                .get(&run.topic)
                .is_some_and(|it| it.logged().is_none())
            {
                run.gap = Gap::Known;
            }
            run
        };
        let loaded = (store.missing_mut()).find(
            &mut spools.iter().flat_map(|it| it.runs(log_id)).map(judge),
            topics,
            &mut |run, first| firsts.push((run.topic, first)),
        );
        // A crash before the spools are removed leads to another replay.
        for (topic, Position { ledger, entry }) in firsts {
            let last = entry.checked_sub(1).map(|entry| Position { ledger, entry });
            self.topics.track_logged(topic, last);
        }
        loaded
    }
}

impl Log {
    /// Appends the entries that were loaded, and waits until they are synced. Returns false if the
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

    /// Gives a topic that was just opened its entries that were loaded, if there are any, under
    /// their own positions. They have had their receipts, so they cannot be refused, and are ready at once.
    pub fn append_missing(&mut self, slot: TopicSlot) {
        let Some(store) = &mut self.store else { return };
        let Some(missing) = store.missing_mut().take(self.topics.key(slot)) else {
            return;
        };
        for (meta, body, id) in missing.entries {
            self.topics.continue_at(slot, meta.position);
            let entry = meta.to_published(&body);
            let id_bytes = id.map_or(0, |_| SentId::LONE_BYTES);
            self.last_outside = store.writer_mut().append_all(
                &mut self.topics,
                (std::iter::once(AtomicEntry { slot, entry, id }), &[]),
                GROUP_OVERHEAD_BYTES + entry.stored_bytes() + id_bytes,
                0,
                drop,
            );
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
