//! Keeps one name from being used both with and without partitions.
//!
//! The subscribers of one kind would miss what is sent to the other. A topic and the partitions of
//! the same name belong to different shards, so all shards check one set.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{MutexGuard, PoisonError};

use pelton_broker::{NamedOp, Request, RequestError, Resource, ShardOp};

use crate::names::AmbiguousNames;
use crate::port::partition;

/// Whether a topic is a partition that the library has created, by its [key](AmbiguousNames::key).
type Names = BTreeMap<Box<str>, bool>;

/// The topics that exist or are being created.
#[derive(Debug)]
#[expect(
    clippy::disallowed_types,
    reason = "held by a shard for a few lookups when it opens or deletes a topic"
)]
pub(super) struct TakenNames(std::sync::Mutex<Names>);

impl TakenNames {
    pub(super) fn new(stored: impl Iterator<Item = Box<str>>) -> TakenNames {
        TakenNames(Names::from_iter(stored.map(|key| (key, false))).into())
    }

    pub(super) fn mark_partition(&self, key: &str) {
        self.lock().insert(key.into(), true);
    }

    /// Takes the name of the topic that `request` is about to create.
    pub(super) fn take(
        &self,
        name: &str,
        request: &Request,
        ambiguous: &AmbiguousNames,
    ) -> Result<(), RequestError> {
        let mut taken = self.lock();
        let exists = |name: &str| taken.contains_key(&*ambiguous.key(name));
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
                taken.insert(ambiguous.key(name).into(), is_marked);
                return Ok(());
            }
        };
        let (what, name) = (Resource::Topic, name.to_owned());
        Err(RequestError::NotPossible { what, name, why })
    }

    pub(super) fn set(&self, key: &str, is_taken: bool) {
        if is_taken {
            self.lock().entry(key.into()).or_default();
        } else {
            self.lock().remove(key);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Names> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether a topic has its `first` partition, or another that the library has created.
///
/// Other topics with such a name do not count: clients of earlier releases could create them.
fn has_partitions(taken: &Names, first: &str) -> bool {
    let prefix = first.trim_end_matches('0');
    let later = taken.range::<str, _>((Bound::Included(first), Bound::Unbounded));
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    later
        .map_while(|(key, &is_marked)| Some((key.strip_prefix(prefix)?, is_marked)))
        .any(|(suffix, is_marked)| suffix == "0" || (is_marked && is_number(suffix)))
}
