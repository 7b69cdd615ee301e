//! Turns the entries of a view into the messages to remove. This takes time and uses files.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use pelton_codec::Stored;
use pelton_shard::AnchoredPath;
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{AckSet, Run};

use super::record::Record;
use super::scratch::Scratch;
use super::sort::{Sorted, Sorter};
use super::table::{KeyTable, superseded_filter};
use super::updates::Parser;

/// The records that a sorter has in memory, at 64 bytes each. Half of them exceed any batch.
/// A job has three sorters, which the memory limit does not count.
const SORTED_MAX: usize = 1 << 18;

/// The most chunks of incomplete messages that stay in memory between jobs.
const KEPT_CHUNKS_MAX: usize = 1_024;

/// The state of a view between jobs, so that the next one reads only newer entries.
pub(super) struct Progress {
    table: KeyTable,
    parser: Parser,
    last_read: Option<Position>,
    last_serial: u64,
}

impl Progress {
    pub(super) fn new(scratch: Arc<Scratch>) -> Progress {
        Progress {
            table: KeyTable::new(scratch),
            parser: Parser::default(),
            last_read: None,
            last_serial: 0,
        }
    }

    pub(super) fn last_read(&self) -> Option<Position> {
        self.last_read
    }

    /// Returns an entry without which the view must be read anew.
    pub(super) fn relies_on(&self) -> Option<Position> {
        self.parser.first_remembered()
    }

    pub(super) fn can_be_kept(&self) -> bool {
        self.table.is_complete() && self.parser.open_chunks() <= KEPT_CHUNKS_MAX
    }

    /// Readers wait for the topic's last entry, which therefore must not become the chunk of an
    /// incomplete message.
    pub(super) fn must_stay(&self, tombstone: &Record) -> bool {
        self.parser.open_chunks() > 0 && Some(tombstone.position) == self.last_read
    }

    /// Leaves tombstones to the next job.
    pub(super) fn postpone(&mut self, tombstones: &[Record]) {
        self.table.postpone(tombstones);
    }
}

/// One job's reading of a view.
pub(super) struct Scan {
    progress: Progress,
    horizon: Position,
    /// A file of its own, whose space is returned after the job.
    scratch: Arc<Scratch>,
    newer: Sorter,
    unread: VecDeque<Run>,
}

impl Scan {
    pub(super) fn new(progress: Progress, horizon: Position, dir: Option<&AnchoredPath>) -> Scan {
        let scratch = Scratch::new(dir);
        Scan {
            progress,
            horizon,
            newer: Sorter::new(Record::by_key, SORTED_MAX, &scratch),
            scratch,
            unread: VecDeque::new(),
        }
    }

    pub(super) fn add(&mut self, runs: Vec<Run>) {
        self.unread.extend(runs);
    }

    /// Reads the added entries through the horizon. If memory fills up, it stops and returns the
    /// messages that it knows to be superseded, so that a topic with few keys needs no file.
    pub(super) fn advance(&mut self) -> io::Result<Option<Sorted>> {
        let Progress {
            parser,
            last_read,
            last_serial,
            ..
        } = &mut self.progress;
        while let Some(run) = self.unread.front_mut() {
            let stored = Stored::at(&run.block, run.first_slot);
            let (position, messages) = (stored.meta.position, stored.meta.messages);
            if position > self.horizon {
                break;
            }
            if self.newer.room() < messages as usize {
                let superseded = self.newer.make_room(superseded_filter())?;
                return Ok(Some(Sorted::new(Record::by_serial, superseded)));
            }
            let kept = match &run.still {
                Some(words) => AckSet::of(messages, words),
                None => AckSet::full(messages),
            };
            let parsed = parser.parse(stored, &kept);
            for update in parsed.updates {
                *last_serial += 1;
                let record = |(position, messages)| Record {
                    key: update.key,
                    serial: *last_serial,
                    position,
                    index: update.index,
                    messages,
                    // One that may delete a key which could not be read stays like a value.
                    is_tombstone: update.is_tombstone && !parser.has_unknown_keys(),
                };
                let chunks = parsed.chunks.iter().map(|&it| (it, 1));
                self.newer
                    .push_all(chunks.chain([(position, messages)]).map(record));
            }
            *last_read = Some(position);
            (run.first_slot, run.count) = (run.first_slot + 1, run.count - 1);
            if run.count == 0 {
                self.unread.pop_front();
            }
        }
        self.unread.clear();
        Ok(None)
    }

    /// Also returns the superseded messages and the tombstones, each in the order of the topic.
    pub(super) fn finish(mut self) -> io::Result<(Progress, Sorted, Sorted)> {
        let sorter = || Sorter::new(Record::by_serial, SORTED_MAX, &self.scratch);
        let (mut superseded, mut tombstones) = (sorter(), sorter());
        (self.progress.table).update(self.newer, &mut superseded, &mut tombstones)?;
        Ok((self.progress, superseded.finish()?, tombstones.finish()?))
    }
}
