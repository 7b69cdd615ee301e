//! Keeps one name from being used both with and without partitions.
//!
//! The subscribers of one kind would miss what is sent to the other. A topic and the partitions of
//! the same name belong to different shards, so all shards check one set.

use std::ops::Bound;
use std::sync::{MutexGuard, PoisonError};

use pelton_broker::{NamedOp, Request, RequestError, Resource, ShardOp};
use pelton_ordered::{CompactSort, OrderedMap};
use pelton_wire::TopicName;

use super::changes::{Changes, Deletions};
use crate::names::AmbiguousNames;
use crate::partition;

#[derive(Debug, Default)]
struct Names {
    /// Whether a topic is a partition that the library has created, by its [key](AmbiguousNames::key).
    marks: OrderedMap<Box<str>, bool>,
    /// The number of topics in each namespace that has any.
    counts: OrderedMap<String, u64>,
    changes: Changes,
}

impl Names {
    /// Adds a topic unless it is there, and returns its mark.
    fn add(&mut self, key: &str) -> &mut bool {
        self.marks.entry(key.into()).or_insert_with(|| {
            *self.counts.entry(namespace_of(key)).or_default() += 1;
            false
        })
    }

    fn remove(&mut self, key: &str) -> bool {
        let was_taken = self.marks.remove(key).is_some();
        if was_taken
            && let Some((namespace, count)) = self.counts.remove_entry(&namespace_of(key))
            && count > 1
        {
            self.counts.insert(namespace, count - 1);
        }
        was_taken
    }
}

/// Returns an empty string for a name that is invalid in Pulsar.
fn namespace_of(key: &str) -> String {
    TopicName::parse(key).map_or_else(|_| String::new(), |it| it.namespace.to_string())
}

/// The topics that exist or are being created.
#[derive(Debug)]
#[expect(
    clippy::disallowed_types,
    reason = "held for a few lookups when a topic is opened or deleted"
)]
pub(super) struct TakenNames(std::sync::Mutex<Names>);

impl TakenNames {
    pub(super) fn new(stored: impl Iterator<Item = Box<str>>) -> TakenNames {
        let mut names = Names::default();
        for key in stored {
            names.add(&key);
        }
        TakenNames(names.into())
    }

    pub(super) fn count_in(&self, namespace: &str) -> u64 {
        self.lock().counts.get(namespace).copied().unwrap_or(0)
    }

    pub(super) fn mark_partition(&self, key: &str) {
        *self.lock().add(key) = true;
    }

    /// Takes the name of the topic that `request` is about to create.
    pub(super) fn take(
        &self,
        name: &str,
        request: &Request,
        ambiguous: &AmbiguousNames,
    ) -> Result<(), RequestError> {
        let mut taken = self.lock();
        let exists = |name: &str| taken.marks.contains_key(&*ambiguous.key(name));
        let has_partitions =
            |name| has_partitions(&taken, &ambiguous.key(&partition::name(name, 0)));
        let why = match partition::parse(name) {
            _ if has_partitions(name) => "cannot be created: it has partitions; use those",
            Some(_) if matches!(request, Request::Shard(ShardOp::DeadLetter(_))) => {
                "does not exist, and a dead letter creates no partition"
            }
            // Earlier releases allowed both, and such a topic can still grow.
            Some((parent, _)) if exists(parent) && !has_partitions(parent) => {
                "cannot be created: its topic exists without partitions; use that"
            }
            _ => {
                let is_marked = matches!(
                    request,
                    Request::Named(
                        _,
                        NamedOp::Create {
                            is_partition: true,
                            ..
                        }
                    )
                );
                *taken.add(&ambiguous.key(name)) = is_marked;
                return Ok(());
            }
        };
        let (what, name) = (Resource::Topic, name.to_owned());
        Err(RequestError::NotPossible { what, name, why })
    }

    /// Returns the indices of the partitions of the topic `key`, the `first` of which may be missing:
    /// all up to the last that the library has created, and those that follow without a gap.
    pub(super) fn partitions(&self, key: &str, first: &str) -> Vec<u32> {
        let taken = self.lock();
        if taken.marks.contains_key(key) {
            return Vec::new();
        }
        let mut all = Vec::from_iter(named_like_partitions(&taken, first));
        all.compact_sort();
        let last_marked = all.iter().rfind(|(_, is_marked)| *is_marked);
        let mut last = last_marked.map_or(0, |(index, _)| *index);
        let is_partition = |&index: &u32| {
            let follows = index <= last;
            last = last.max(index.saturating_add(1));
            follows
        };
        let indices = all.iter().map(|(index, _)| *index);
        indices.take_while(is_partition).collect()
    }

    /// Records whether a topic exists after a request that may have created or deleted it.
    pub(super) fn set(&self, name: &str, is_taken: bool, ambiguous: &AmbiguousNames) {
        let (key, mut names) = (ambiguous.key(name), self.lock());
        let is_deleted = if is_taken {
            names.add(&key);
            false
        } else {
            names.remove(&key)
        };
        names.changes.record(is_deleted.then_some(name));
    }

    pub(super) fn revision(&self) -> u64 {
        self.lock().changes.revision()
    }

    pub(super) fn deletions(&self) -> Deletions {
        self.lock().changes.deletions().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Names> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether a topic has its `first` partition, or another that the library has created.
///
/// Other topics with such a name do not count: clients of earlier releases could create them.
fn has_partitions(taken: &Names, first: &str) -> bool {
    named_like_partitions(taken, first).any(|(index, is_marked)| index == 0 || is_marked)
}

/// Returns the index and mark of each topic that is named like `first`, with any number.
fn named_like_partitions<'a>(
    taken: &'a Names,
    first: &'a str,
) -> impl Iterator<Item = (u32, bool)> + 'a {
    let prefix = first.trim_end_matches('0');
    let later = taken
        .marks
        .range::<str, _>((Bound::Included(first), Bound::Unbounded));
    later
        .take_while(move |(key, _)| key.starts_with(prefix))
        .filter_map(move |(key, &is_marked)| {
            let (_, index) = partition::parse(key)?;
            (key[prefix.len()..].parse() == Ok(index)).then_some((index, is_marked))
        })
}
