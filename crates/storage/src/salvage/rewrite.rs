//! Writes the new log, waiting for each of its operations.

use std::ops::Range;

use pelton_ordered::OrderedMap;

use crate::collect::Readers;
use crate::collect::sweep::AckedExtent;
use crate::entry::{EntryMeta, TopicSlot};
use crate::event::Refused;
use crate::format::ids::SentId;
use crate::log::Log;
use crate::op::{DiskError, Execute};
use crate::options::Options;
use crate::position::Position;
use crate::salvage::{KeptTopic, unreadable};
use crate::topic::cursor::AckDelta;
use crate::topic::ids::list::IdList;
use crate::topic::recovered::RecoveredTopic;

/// The log's time advances by this much in a turn.
const TURN_NS: u64 = 1_000_000;
/// Work that is due within this time is waited for. The collector's pauses are shorter.
const PAUSE_NS: u64 = 4 * TURN_NS;

/// Retention is the broker's business, so acked entries are kept until it opens the log.
struct KeepAll;

impl Readers for KeepAll {
    fn use_page(&self, _: TopicSlot, _: Range<u64>) -> bool {
        false
    }

    fn release(&self, _: &AckedExtent) -> bool {
        false
    }
}

pub(super) struct Rewriter<'a, 'b> {
    log: Log,
    execute: &'a mut Execute<'b>,
    now_ns: u64,
}

impl<'a, 'b> Rewriter<'a, 'b> {
    pub(super) fn new(
        options: Options,
        next_ledger: u64,
        execute: &'a mut Execute<'b>,
    ) -> Result<Rewriter<'a, 'b>, DiskError> {
        let empty = Log::recover(options, &[], &mut |_, _, _| Ok(0));
        let mut log = empty.map_err(unreadable)?.log;
        log.skip_ledgers_below(next_ledger);
        let now_ns = TURN_NS;
        Ok(Rewriter {
            log,
            execute,
            now_ns,
        })
    }

    pub(super) fn open(&mut self, topic: &KeptTopic, state: &RecoveredTopic) -> TopicSlot {
        let slot = self.log.open_salvaged(topic.key, state);
        self.log.describe(slot, &topic.description);
        // A subscription without a cursor starts where the metadata says.
        for &sub in topic
            .subs
            .iter()
            .filter(|sub| state.cursors().contains_key(sub))
        {
            self.log.open_sub(slot, sub, None);
        }
        slot
    }

    pub(super) fn append(
        &mut self,
        slot: TopicSlot,
        stored: &[u8],
        meta: &EntryMeta,
    ) -> Result<(), DiskError> {
        let (before, body) = stored.split_at(meta.offset as usize);
        let entry = meta.to_new(
            &before[before.len() - meta.properties_bytes as usize..],
            body,
        );
        loop {
            match self.log.append_at(slot, meta.position, &entry, self.now_ns) {
                Ok(_) => return Ok(()),
                Err(Refused::NoMemory) => self.run_until_idle()?,
                Err(refused) => {
                    let text = refused.to_string();
                    return Err(DiskError { errno: 0, text });
                }
            }
        }
    }

    /// Copies the ack sets of the entry that was just appended, while its index record is in memory.
    pub(super) fn ack_parts(&mut self, slot: TopicSlot, state: &RecoveredTopic, meta: &EntryMeta) {
        let at = meta.position;
        for (&sub, cursor) in state.cursors() {
            let mut sets = cursor.partial_from((at.ledger, at.entry), |_| Some(meta.messages));
            if let Some((_, words)) = sets.next().filter(|(next, _)| *next == at) {
                self.log
                    .ack_record(slot, sub, AckDelta::Batch(&[(at, &words)]));
            }
        }
    }

    /// Copies the other acks, the attempts and the ids, after all entries.
    pub(super) fn complete(&mut self, slot: TopicSlot, state: &RecoveredTopic) {
        for (&sub, cursor) in state.cursors() {
            if let Some(mark) = cursor.mark_position() {
                self.log.ack_record(slot, sub, AckDelta::MarkDelete(mark));
            }
            let acked = Vec::from_iter(cursor.acked());
            self.log.ack_record(slot, sub, AckDelta::Ranges(&acked));
            for (at, attempts) in cursor.attempts_from(Position::default()) {
                self.log
                    .ack_record(slot, sub, AckDelta::Attempts(at, &attempts));
            }
        }
        // The id of an entry that was lost before it was processed must not hide its resend.
        let cursors = state.cursors();
        let is_kept = |at| {
            Some(at) <= state.trimmed()
                || self.log.ordinal(slot, at).is_some()
                || (!cursors.is_empty() && cursors.values().all(|it| it.is_acked(at)))
        };
        // If its latest send is lost, an earlier one of the same id has expired, and must not hide the resend either.
        let ids = || state.ids_from(Position::default());
        let lost = OrderedMap::from_iter(
            (ids().filter(|it| !is_kept(it.position))).map(|it| (it.id.0[0], it.position)),
        );
        let is_latest_kept = |it: &SentId| lost.get(&it.id.0[0]).is_none_or(|&at| at < it.position);
        let kept = IdList::from_iter(ids().filter(is_latest_kept));
        self.log.restore_ids(slot, &kept);
    }

    /// Closes the log, and returns the sequence number of its last block.
    pub(super) fn close(mut self) -> Result<u64, DiskError> {
        self.log.commit_soon();
        self.run_until_idle()?;
        // The checkpoint records the trimmed positions and producer sequences.
        self.log.checkpoint();
        self.run_until_idle()?;
        self.log.begin_close();
        self.run_until_idle()?;
        Ok(self.log.synced_sequence())
    }

    /// Runs the log until everything is committed and collected, which bounds its memory.
    fn run_until_idle(&mut self) -> Result<(), DiskError> {
        loop {
            self.now_ns += TURN_NS;
            if self.log.is_maintenance_due(self.now_ns) {
                self.log.maintain(self.now_ns, &KeepAll);
            }
            self.log.flush_turn(self.now_ns);
            let mut has_worked = false;
            while let Some(op) = self.log.poll_op() {
                let done = (self.execute)(op);
                done.result.clone()?;
                self.log.on_done(done);
                has_worked = true;
            }
            while self.log.poll_event().is_some() {}
            self.log.poisoned().cloned().map_or(Ok(()), Err)?;
            let is_due = (self.log.next_deadline()).is_some_and(|ns| ns <= self.now_ns + PAUSE_NS);
            if self.log.idle() && !has_worked && !is_due {
                return Ok(());
            }
        }
    }
}
