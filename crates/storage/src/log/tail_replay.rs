//! Moves the entries that a crash has left in the tail file to the log.

use crate::cache::record::parse_record;
use crate::entry::{Durability, Ticket};
use crate::format::tail::{StoredRun, TailFile};
use crate::log::Log;
use crate::op::{DiskError, Execute};
use crate::position::Position;

/// The log's time advances by this much in a turn, so that its retries become due.
const TURN_NS: u64 = 1_000_000;

/// The result of [`Log::replay_tail`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// The entries that were appended to the log.
    pub entries: u64,
    /// The intact entries that were not, because a power cut has lost earlier ones of their topic.
    pub discarded: u64,
}

impl Log {
    /// Appends the entries of a tail file that continue their topics, under their own positions, and
    /// waits until they are synced. The file can be removed afterwards.
    ///
    /// The log must be newly recovered. If anything was appended, it has to be recovered again: its
    /// cursors may have acks of those entries, which opening a topic without them discards.
    ///
    /// # Errors
    /// Fails if the entries cannot be stored. A later replay continues where this one has ended.
    pub fn replay_tail(
        &mut self,
        file: &TailFile,
        execute: &mut Execute<'_>,
    ) -> Result<Replayed, DiskError> {
        let mut runs = Vec::from_iter(file.runs());
        runs.sort_by_key(|run| (run.topic, run.first));
        let mut replayed = Replayed::default();
        for runs in runs.chunk_by(|a, b| a.topic == b.topic) {
            self.replay_topic(runs, file.accepts_gaps(), &mut replayed);
        }
        self.sync_through(self.last_mapped, execute)?;
        Ok(replayed)
    }

    /// Returns the first position that the log lacks of the ledger of `runs`, or `None` if it cannot
    /// lack any. A topic has one ledger for as long as a log is open, and so one in a tail file.
    fn first_missing(&self, runs: &[StoredRun<'_>]) -> Option<Position> {
        let (topic, ledger) = (self.topics.unopened().get(&runs[0].topic)?, runs[0].ledger);
        let is_dropped = topic.description().is_some_and(|it| it.text().is_empty());
        let last = topic.last_position().max(topic.trimmed());
        let entry = runs.iter().map(|run| run.synced_end).max()?;
        let next = (last.map(|last| last.nth(1))).max(Some(Position { ledger, entry }));
        next.filter(|next| next.ledger == ledger && !is_dropped)
    }

    fn replay_topic(&mut self, runs: &[StoredRun<'_>], accepts_gaps: bool, counts: &mut Replayed) {
        let (Some(mut next), mut slot) = (self.first_missing(runs), None) else {
            return;
        };
        for run in runs {
            for record in &run.records {
                let (ledger, entry) = (run.ledger, run.first.wrapping_add(record.index));
                let position = Position { ledger, entry };
                let meta = parse_record(record.head, record.body.len(), record.tag, position);
                let Some(meta) = meta.filter(|_| position >= next) else {
                    continue;
                };
                if position > next && !accepts_gaps {
                    counts.discarded += 1;
                    continue;
                }
                let slot =
                    *slot.get_or_insert_with(|| self.open_topic(run.topic, Durability::Synced));
                let entry = meta.to_published(record.body);
                self.topics.continue_at(slot, position);
                let writer = self.store.as_mut().expect("it was recovered").writer_mut();
                self.last_mapped = writer.append(&mut self.topics, slot, &entry, 0).ticket;
                (next, counts.entries) = (position.nth(1), counts.entries + 1);
            }
        }
    }

    fn sync_through(&mut self, ticket: Ticket, execute: &mut Execute<'_>) -> Result<(), DiskError> {
        let (mut now_ns, mut last_error) = (0, None);
        while self.done_through(Durability::Synced) < ticket {
            now_ns += TURN_NS;
            self.flush_turn(now_ns);
            let mut has_worked = false;
            while let Some(op) = self.poll_op() {
                let done = execute(op);
                has_worked |= done.result.is_ok();
                last_error = done.result.clone().err().or(last_error);
                self.on_done(done);
            }
            self.poisoned().cloned().map_or(Ok(()), Err)?;
            // A spare that cannot be created matters only once the entries need it.
            if let Some(error) = last_error.take_if(|_| !has_worked && self.stats().disk_full > 0) {
                return Err(error);
            }
        }
        Ok(())
    }
}
