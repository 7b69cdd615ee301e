//! The report of a repair: the damage, and the entries kept and lost.

use std::fmt;
use std::path::PathBuf;

use pelton_broker::TopicRecord;
use pelton_broker::storage::{Position, Salvaged};

use crate::backend::layout::{META_FILE, SERVER_FILE};
use crate::inspect::EntryRun;

/// The result of a repair or a dry run. It displays as the text that `pelton log repair` prints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairReport {
    /// The shards whose log is replaced.
    pub shards: Vec<RepairedShard>,
    /// The fault of `meta.redb`, if it is rebuilt from the logs.
    pub metadata: Option<&'static str>,
    /// The fault of `server.redb`, if its loss is accepted.
    pub server_store: Option<&'static str>,
    /// If `server.redb` is lost, the topics that have durable partitions, each with the count that
    /// their names imply. These counts must be set again before clients connect.
    pub partitioned: Vec<(String, u32)>,
    /// The names given to topics whose own are lost.
    pub placeholders: Vec<String>,
    /// The text of an interrupted repair's report, if all that was left to do was to finish that
    /// repair. The fields above are then empty.
    pub interrupted: Option<String>,
    /// The folder with the replaced files and the report, unless nothing was changed.
    pub set_aside: Option<PathBuf>,
}

/// A shard whose log is replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairedShard {
    /// Index of the shard.
    pub shard: u32,
    /// Why its log was not sound.
    pub fault: String,
    /// The damaged places.
    pub damage: Vec<FileDamage>,
    /// False if entries were lost together with their index. The lists of lost entries may then
    /// include acked ones, and can miss those at the end of a ledger.
    pub is_exact: bool,
    /// Whether lost blocks may have held acks or seeks, so that acked messages can return.
    pub may_have_lost_acks: bool,
    /// Its topics, by name.
    pub topics: Vec<RepairedTopic>,
}

/// A damaged place in a segment or pack.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileDamage {
    /// The file's name in the shard's folder.
    pub file: String,
    /// The byte offset in it.
    pub offset: u64,
    /// A description of the damage.
    pub what: &'static str,
}

/// A topic of a replaced log. An entry is one message, or one batch of a producer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairedTopic {
    /// Its name.
    pub name: String,
    /// The entries kept, including acked ones that had not been removed yet.
    pub kept: u64,
    /// The lost entries that some subscription had not acked, in order.
    pub lost: Vec<EntryRun>,
    /// The number of lost entries that every subscription had acked.
    pub lost_acked: u64,
    /// Whether entries may be lost that [`RepairedTopic::lost`] does not list: any after
    /// [`RepairedTopic::last_kept`], and those at the end of an earlier ledger or in all of one.
    pub may_have_lost_more: bool,
    /// The position of the last entry kept. Without any, that of the last entry that had been
    /// removed before the damage, if it is known.
    pub last_kept: Option<Position>,
    /// The name and mark-delete position of each subscription.
    pub subscriptions: Vec<(String, Option<Position>)>,
}

impl RepairReport {
    pub(super) fn resumed(text: String) -> RepairReport {
        RepairReport {
            interrupted: Some(text),
            ..RepairReport::default()
        }
    }

    /// Returns whether there was nothing to repair.
    #[must_use]
    pub fn was_sound(&self) -> bool {
        *self == RepairReport::default()
    }

    /// Returns the number of entries in all [`RepairedTopic::lost`].
    #[must_use]
    pub fn lost_entries(&self) -> u64 {
        let topics = self.shards.iter().flat_map(|shard| &shard.topics);
        topics.map(RepairedTopic::lost_entries).sum()
    }

    /// Returns whether entries may be lost that [`RepairReport::lost_entries`] does not count.
    #[must_use]
    pub fn may_have_lost_more(&self) -> bool {
        let mut topics = self.shards.iter().flat_map(|shard| &shard.topics);
        topics.any(|topic| topic.may_have_lost_more)
    }
}

impl RepairedShard {
    pub(super) fn new(
        shard: u32,
        fault: String,
        records: &[&TopicRecord],
        copied: Salvaged,
    ) -> RepairedShard {
        let damage = copied.damage.iter().map(|it| FileDamage {
            file: it.file.to_string(),
            offset: it.offset,
            what: it.what,
        });
        let topics = records.iter().zip(copied.topics).map(|(record, topic)| {
            let names = record.subscriptions.iter().map(|it| it.name.clone());
            let lost = topic.lost.into_iter();
            RepairedTopic {
                name: record.name.clone(),
                kept: topic.entries,
                lost: lost
                    .map(|(first, entries)| EntryRun { first, entries })
                    .collect(),
                lost_acked: topic.lost_acked,
                // Only the lost index said which topics had entries in a file.
                may_have_lost_more: !copied.is_exact,
                last_kept: topic.last,
                subscriptions: names.zip(topic.marks).collect(),
            }
        });
        RepairedShard {
            shard,
            fault,
            damage: damage.collect(),
            is_exact: copied.is_exact,
            may_have_lost_acks: copied.has_lost_records,
            topics: topics.collect(),
        }
    }
}

impl RepairedTopic {
    /// Returns the number of entries in [`RepairedTopic::lost`].
    #[must_use]
    pub fn lost_entries(&self) -> u64 {
        self.lost.iter().map(|run| run.entries).sum()
    }
}

impl fmt::Display for RepairReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(text) = &self.interrupted {
            return write!(
                f,
                "an earlier repair was interrupted; this is its report:\n{text}"
            );
        }
        self.shards.iter().try_for_each(|shard| shard.fmt(f))?;
        if let Some(state) = self.metadata {
            writeln!(
                f,
                "{META_FILE} is {state}: topics, subscriptions and policies are rebuilt from the logs"
            )?;
            writeln!(
                f,
                "  LOST: a stored engine-wide dispatch rate, the limits and pauses of single keys, and changes made just before a crash"
            )?;
        }
        for name in &self.placeholders {
            writeln!(
                f,
                "entries whose topic is unknown or deleted are kept in topic {name:?}"
            )?;
        }
        if let Some(state) = self.server_store {
            writeln!(
                f,
                "{SERVER_FILE} is {state}: the server starts with an empty one"
            )?;
            writeln!(
                f,
                "  LOST: partition counts, policies, permissions, schemas and unfinished admin \
                 operations, but no message"
            )?;
        }
        if !self.partitioned.is_empty() {
            writeln!(
                f,
                "  set these counts BEFORE clients connect, or a client creates an unpartitioned \
                 topic of that name, which blocks it:"
            )?;
        }
        for (name, count) in &self.partitioned {
            writeln!(f, "    topic {name:?}: partitions {count}")?;
        }
        Ok(())
    }
}

impl fmt::Display for RepairedShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "shard {}: {}", self.shard, self.fault)?;
        for FileDamage { file, offset, what } in &self.damage {
            writeln!(f, "  {file} at byte {offset}: {what}")?;
        }
        if !self.is_exact {
            writeln!(
                f,
                "  LOST: part of the index, so the list below can include acked entries and miss \
                 lost ones at the end of a ledger"
            )?;
        }
        if self.may_have_lost_acks {
            writeln!(
                f,
                "  LOST: any acks and seeks in the missing blocks, so acked messages after the \
                 positions below may be delivered again"
            )?;
        }
        for topic in &self.topics {
            let (name, kept, lost) = (&topic.name, topic.kept, topic.lost_entries());
            let bound = if topic.may_have_lost_more {
                "at least "
            } else {
                ""
            };
            write!(
                f,
                "  topic {name:?}: entries kept {kept}, lost {bound}{lost}"
            )?;
            match topic.lost_acked {
                0 => writeln!(f)?,
                acked => writeln!(f, ", lost but already acked {acked}")?,
            }
            for &EntryRun { first, entries } in &topic.lost {
                let (Position { ledger, entry }, last) = (first, first.last_of(entries).entry);
                match entries {
                    1 => writeln!(f, "    LOST: ledger {ledger} entry {entry}")?,
                    _ => writeln!(f, "    LOST: ledger {ledger} entries {entry} to {last}")?,
                }
            }
            match topic.last_kept {
                _ if !topic.may_have_lost_more => {}
                Some(Position { ledger, entry }) => writeln!(
                    f,
                    "    MAY BE LOST: anything sent after ledger {ledger} entry {entry}, the last position kept"
                )?,
                None => writeln!(f, "    MAY BE LOST: anything sent to this topic")?,
            }
            for (name, mark) in topic
                .subscriptions
                .iter()
                .filter(|_| self.may_have_lost_acks)
            {
                match mark {
                    Some(Position { ledger, entry }) => {
                        writeln!(
                            f,
                            "    subscription {name:?} resumes after ledger {ledger} entry {entry}"
                        )?;
                    }
                    None => writeln!(f, "    subscription {name:?} resumes at its start")?,
                }
            }
        }
        Ok(())
    }
}
