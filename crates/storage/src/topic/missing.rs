//! Finds the entries that a crash has left only in the tail file or in spools.

use std::cmp::Reverse;

use pelton_ordered::{CompactSort, OrderedMap};

use crate::cache::record::{parse_id, parse_record};
use crate::entry::{EntryMeta, IdHash, SubKey, TopicKey};
use crate::format::tail::{Gap, LabelUpdate, StoredRun};
use crate::position::Position;
use crate::topic::cursor::RecoveredCursor;
use crate::topic::recovered::{RecoveredTopic, RecoveredTopics};

/// What there is to replay. See [`StoredTails::load_tail`](crate::StoredTails::load_tail) and
/// [`StoredTails::load_spools`](crate::StoredTails::load_spools).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// The entries that the log lacks.
    pub entries: u64,
    /// The intact entries that it will not get, because a power cut has lost earlier ones of their topic.
    pub discarded: u64,
    /// The synced entries that are missing between intact ones.
    pub damaged: u64,
    /// The words to overwrite in the tail file, each after its offset, if topics are used before those entries
    /// are synced.
    ///
    /// Consumers can then free a topic's earlier entries, after which the log may have no trace of where
    /// they ended. A later replay would take that for a gap.
    pub updates: Vec<LabelUpdate>,
}

/// The entries that the log lacks, by topic.
#[derive(Debug, Default)]
pub(crate) struct MissingEntries(OrderedMap<TopicKey, MissingOfTopic>);

#[derive(Debug, Default)]
pub(crate) struct MissingOfTopic {
    /// Each with its body and its id.
    pub(crate) entries: Vec<(EntryMeta, Box<[u8]>, Option<IdHash>)>,
    /// The topic's cursors as they were recovered. A full disk lets acks overtake entries, so they may
    /// refer to the missing ones, and opening the topic without those discards such acks.
    pub(crate) cursors: OrderedMap<SubKey, RecoveredCursor>,
}

impl MissingEntries {
    /// Adds the entries of `runs` that `topics` lack. For each topic that can lack any, it calls `on_topic` with
    /// one of its runs and the first position that the log has not had.
    pub(crate) fn find<'a>(
        &mut self,
        runs: &mut dyn Iterator<Item = StoredRun<'a>>,
        topics: &RecoveredTopics,
        on_topic: &mut dyn FnMut(&StoredRun<'a>, Position),
    ) -> Replayed {
        let (mut runs, mut loaded) = (Vec::from_iter(runs), Replayed::default());
        runs.compact_sort_by_key(|run| (run.topic, Reverse(run.ledger), run.first));
        for runs in runs.chunk_by(|a, b| a.topic == b.topic) {
            // A topic gets a new ledger only once the log has all entries of the old one.
            let runs = &runs[..runs.partition_point(|it| it.ledger == runs[0].ledger)];
            if let Some(topic) = topics.get(&runs[0].topic)
                && let Some(first) = first_missing(topic, runs)
            {
                self.add_topic(topic, runs, first, &mut loaded);
                on_topic(&runs[0], first);
            }
        }
        loaded
    }

    /// Adds the entries of one topic from `next` on. Runs can overlap.
    fn add_topic(
        &mut self,
        topic: &RecoveredTopic,
        runs: &[StoredRun<'_>],
        mut next: Position,
        counts: &mut Replayed,
    ) {
        let (mut entries, mut has_ended) = (Vec::new(), false);
        for run in runs {
            for record in &run.records {
                let (ledger, entry) = (run.ledger, run.first.wrapping_add(record.index));
                let position = Position { ledger, entry };
                let meta = parse_record(record.head, record.body.len(), record.tag, position);
                let Some(meta) = meta.filter(|_| position >= next) else {
                    continue;
                };
                match run.gap {
                    Gap::PowerCut => has_ended |= position > next,
                    Gap::Damage => counts.damaged += entry - next.entry,
                    Gap::Known => {}
                }
                next = position.nth(1);
                if has_ended {
                    counts.discarded += 1;
                    continue;
                }
                let id = parse_id(record.head, position).map(|(sent, _)| sent.id);
                entries.push((meta, record.body.into(), id));
            }
        }
        if !entries.is_empty() {
            counts.entries += entries.len() as u64;
            let cursors = topic.cursors().clone();
            (self.0).insert(runs[0].topic, MissingOfTopic { entries, cursors });
        }
    }

    pub(crate) fn first_topic(&self) -> Option<TopicKey> {
        self.0.keys().next().copied()
    }

    pub(crate) fn take(&mut self, topic: TopicKey) -> Option<MissingOfTopic> {
        self.0.remove(&topic)
    }
}

/// Returns the first position that `topic` lacks of the ledger of `runs`, or `None` if it cannot lack
/// any.
fn first_missing(topic: &RecoveredTopic, runs: &[StoredRun<'_>]) -> Option<Position> {
    let ledger = runs[0].ledger;
    let is_dropped = topic.description().is_some_and(|it| it.text().is_empty());
    let last = (topic.last_position().max(topic.trimmed())).max(topic.logged());
    let entry = runs.iter().map(|run| run.synced_end).max()?;
    let next = (last.map(|last| last.nth(1))).max(Some(Position { ledger, entry }));
    next.filter(|next| next.ledger == ledger && !is_dropped)
}
