//! The entries that a crash has left in the tail file and in spools.
//!
//! They are merged into the copy like those of any other file. A replay could only continue the copy, whereas these
//! files often have intact copies of the very entries that the log has lost.

use std::cmp::Reverse;

use pelton_ordered::CompactSort;

use crate::cache::record::{parse_id, parse_record};
use crate::entry::EntryMeta;
use crate::format::ids::SentId;
use crate::format::tail::StoredRun;
use crate::position::Position;
use crate::topic::recovered::RecoveredTopic;

/// Those of one topic.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    /// Each with its body and its id, last first. Frames can overlap, so an entry may be here twice.
    entries: Vec<(EntryMeta, Box<[u8]>, Option<SentId>)>,
    /// The first position that the log is not known to have had. An earlier entry that it lacks may have been acked.
    pub(super) first_new: Position,
}

impl Leftovers {
    /// Takes the entries of a topic's `runs`, which are in the order of their ledgers. Its log has had those up to `last`.
    pub(super) fn new(runs: &[StoredRun<'_>], last: Option<Position>) -> Leftovers {
        let mut this = Leftovers::default();
        // A topic gets a new ledger only once the log has all entries of the old one.
        let ledger = runs.last().map_or(0, |it| it.ledger);
        for run in runs.iter().filter(|it| it.ledger == ledger) {
            let at = |entry| Position { ledger, entry };
            this.first_new = this.first_new.max(at(run.synced_end));
            this.entries.extend(run.records.iter().filter_map(|record| {
                let position = at(run.first.wrapping_add(record.index));
                let meta = parse_record(record.head, record.body.len(), record.tag, position)?;
                let id = parse_id(record.head, position).map(|(sent, _)| sent);
                Some((meta, record.body.into(), id))
            }));
        }
        this.first_new = (this.first_new).max(last.map(|it| it.nth(1)).unwrap_or_default());
        (this.entries).compact_sort_by_key(|(meta, ..)| Reverse(meta.position));
        this
    }

    /// Gives `topic` the ids of the new entries, and their sequences if it `keeps_sequences`.
    pub(super) fn restore(&self, topic: &mut RecoveredTopic, keeps_sequences: bool) {
        let entries = self.entries.iter().rev();
        for (meta, _, id) in entries.filter(|(meta, ..)| meta.position >= self.first_new) {
            id.inspect(|&it| topic.restore_id(it));
            if meta.is_numbered && keeps_sequences {
                topic.restore_sequence(meta.producer, meta.sequence);
            }
        }
    }

    /// Takes the first entry, if it lies before `end`.
    pub(super) fn pop_before(&mut self, end: Position) -> Option<(EntryMeta, Box<[u8]>)> {
        let (meta, body, _) = self.entries.pop_if(|(meta, ..)| meta.position < end)?;
        Some((meta, body))
    }
}
