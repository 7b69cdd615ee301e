//! Finds the entries that a crash has left in the tail file only.

use pelton_ordered::{CompactSort, OrderedMap};

use crate::cache::record::parse_record;
use crate::entry::{EntryMeta, SubKey, TopicKey};
use crate::format::tail::{LabelUpdate, StoredRun, TailFile};
use crate::position::Position;
use crate::topic::cursor::RecoveredCursor;
use crate::topic::recovered::{RecoveredTopic, RecoveredTopics};

/// What a tail file has to replay. See [`Log::load_tail`](crate::Log::load_tail).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// The entries that the log lacks.
    pub entries: u64,
    /// The intact entries that it will not get, because a power cut has lost earlier ones of their topic.
    pub discarded: u64,
    /// The words to overwrite in the file, each after its offset, if topics are used before those entries
    /// are synced.
    ///
    /// Consumers can then free a topic's earlier entries, after which the log may have no trace of where
    /// they ended. A later replay would take that for a gap.
    pub updates: Vec<LabelUpdate>,
}

/// The entries of a tail file that the log lacks, by topic.
#[derive(Debug, Default)]
pub(crate) struct MissingEntries(OrderedMap<TopicKey, MissingOfTopic>);

#[derive(Debug, Default)]
pub(crate) struct MissingOfTopic {
    /// Each with its body.
    pub(crate) entries: Vec<(EntryMeta, Box<[u8]>)>,
    /// The topic's cursors as they were recovered. A full disk lets acks overtake entries, so they may
    /// refer to the missing ones, and opening the topic without those discards such acks.
    pub(crate) cursors: OrderedMap<SubKey, RecoveredCursor>,
}

impl MissingEntries {
    pub(crate) fn find(file: &TailFile, topics: &RecoveredTopics) -> (MissingEntries, Replayed) {
        let mut runs = Vec::from_iter(file.runs());
        runs.compact_sort_by_key(|run| (run.topic, run.first));
        let (mut missing, mut loaded) = (MissingEntries::default(), Replayed::default());
        for runs in runs.chunk_by(|a, b| a.topic == b.topic) {
            let topic = topics.get(&runs[0].topic);
            if let Some(first) = topic.and_then(|topic| first_missing(topic, runs)) {
                missing.add_topic(runs, first, file.accepts_gaps(), &mut loaded);
                loaded.updates.push(runs[0].with_synced_end(first.entry));
            }
        }
        for (key, topic) in &mut missing.0 {
            topic.cursors = topics[key].cursors().clone();
        }
        (missing, loaded)
    }

    /// Adds the entries of one topic from `next` on.
    fn add_topic(
        &mut self,
        runs: &[StoredRun<'_>],
        mut next: Position,
        accepts_gaps: bool,
        counts: &mut Replayed,
    ) {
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
                let entries = &mut self.0.entry(run.topic).or_default().entries;
                entries.push((meta, record.body.into()));
                (next, counts.entries) = (position.nth(1), counts.entries + 1);
            }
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
/// any. A topic has one ledger for as long as a log is open, and so one in a tail file.
fn first_missing(topic: &RecoveredTopic, runs: &[StoredRun<'_>]) -> Option<Position> {
    let ledger = runs[0].ledger;
    let is_dropped = topic.description().is_some_and(|it| it.text().is_empty());
    let last = topic.last_position().max(topic.trimmed());
    let entry = runs.iter().map(|run| run.synced_end).max()?;
    let next = (last.map(|last| last.nth(1))).max(Some(Position { ledger, entry }));
    next.filter(|next| next.ledger == ledger && !is_dropped)
}
