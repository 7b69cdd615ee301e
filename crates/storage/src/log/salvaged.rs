//! The log's interface for repair: lists the topics of a sound log, and fills a new one.

use crate::entry::{Durability, NewEntry, SubKey, TopicKey, TopicSlot};
use crate::event::{Appended, Refused};
use crate::log::Log;
use crate::position::Position;
use crate::topic::TopicState;
use crate::topic::index::{Index, Totals};
use crate::topic::ledgers::LedgerList;
use crate::topic::recovered::RecoveredTopic;

/// A topic as its log records it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FoundTopic {
    /// Its key in this log.
    pub key: TopicKey,
    /// The last text given to [`Log::describe`]. It is empty if the topic was dropped.
    pub description: Option<Vec<u8>>,
    /// The subscriptions that have a cursor, including recently deleted ones.
    pub subs: Vec<SubKey>,
    /// Whether it has an entry that is not trimmed.
    pub has_entries: bool,
    /// The position of its last entry, even if that is trimmed.
    pub last: Option<Position>,
    /// The last position that any subscription has acked.
    pub last_acked: Option<Position>,
    /// The key is made up or may be another log's, because what tied the entries to their topic is
    /// lost. Its absence from the metadata therefore does not mean that it was deleted.
    pub is_stray: bool,
}

impl FoundTopic {
    pub(crate) fn of(key: TopicKey, topic: &RecoveredTopic, last: Option<Position>) -> FoundTopic {
        let acked = topic.cursors().values().flat_map(|cursor| {
            let last = cursor.acked().last();
            (last.map(|(first, count)| first.last_of(count))).or(cursor.mark_position())
        });
        FoundTopic {
            key,
            description: topic.description().map(|it| it.text().to_vec()),
            subs: topic.cursors().keys().copied().collect(),
            has_entries: last > topic.trimmed(),
            last: last.max(topic.trimmed()),
            last_acked: acked.max(),
            ..FoundTopic::default()
        }
    }
}

impl Log {
    /// Returns the recovered topics that have not been opened, including those that have only a
    /// description.
    pub fn found_topics(&self) -> impl Iterator<Item = FoundTopic> {
        let topics = self.topics.unopened().iter();
        topics.map(|(&key, topic)| FoundTopic::of(key, topic, topic.last_position()))
    }

    pub(crate) fn skip_ledgers_below(&mut self, ledger: u64) {
        self.topics.skip_ledgers_below(ledger);
    }

    /// Opens an empty topic with the trimmed position and producer sequences of `state`.
    pub(crate) fn open_salvaged(&mut self, key: TopicKey, state: &RecoveredTopic) -> TopicSlot {
        let slot = self.open_topic(key, Durability::Synced);
        let mut topic = TopicState::stored(0, LedgerList::after(state.trimmed()), Index::default());
        topic.finish_copy(Totals::default(), &Vec::from_iter(state.sequences().all()));
        self.topics.import(slot, Box::new(topic));
        slot
    }

    /// Appends an entry at a position beyond all of the topic's. A refused one must be retried.
    pub(crate) fn append_at(
        &mut self,
        slot: TopicSlot,
        position: Position,
        entry: &NewEntry<'_>,
        now_ns: u64,
    ) -> Result<Appended, Refused> {
        self.topics.continue_at(slot, position);
        self.append(slot, entry, now_ns)
    }

    /// Starts a checkpoint. The log must be idle.
    pub(crate) fn checkpoint(&mut self) {
        if let Some(store) = &mut self.store {
            store.writer_mut().start_checkpoint();
        }
    }
}
