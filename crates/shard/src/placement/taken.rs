//! Keeps one name from being used both with and without partitions.
//!
//! The subscribers of one kind would miss what is sent to the other. A topic and the partitions of
//! the same name belong to different shards, so all shards check one set.

use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};

use pelton_broker::{RequestError, Resource};

use crate::names::Twins;
use crate::port::partition;

/// The [keys](Twins::key) of the topics that exist or are being created.
#[derive(Debug)]
#[expect(
    clippy::disallowed_types,
    reason = "held by a shard for a few lookups when it opens or deletes a topic"
)]
pub(super) struct TakenNames(std::sync::Mutex<BTreeSet<Box<str>>>);

impl TakenNames {
    pub(super) fn new(stored: BTreeSet<Box<str>>) -> TakenNames {
        TakenNames(stored.into())
    }

    /// Takes the name of a topic that is about to be created, for a dead letter if `is_letter` is set.
    pub(super) fn take(
        &self,
        name: &str,
        is_letter: bool,
        twins: &Twins,
    ) -> Result<(), RequestError> {
        let mut taken = self.lock();
        let exists = |name: &str| taken.contains(&*twins.key(name));
        let has_partitions = |name| exists(&partition::name(name, 0));
        let why = match partition::parse(name) {
            _ if has_partitions(name) => "cannot be created: it has partitions; use those",
            Some(_) if is_letter => "does not exist, and a dead letter creates no partition",
            // Earlier releases allowed both, and such a topic can still grow.
            Some((parent, _)) if exists(parent) && !has_partitions(parent) => {
                "cannot be created: its topic exists without partitions; use that"
            }
            _ => {
                taken.insert(twins.key(name).into());
                return Ok(());
            }
        };
        let (what, name) = (Resource::Topic, name.to_owned());
        Err(RequestError::NotPossible { what, name, why })
    }

    pub(super) fn set(&self, key: &str, is_taken: bool) {
        match is_taken {
            true => self.lock().insert(key.into()),
            false => self.lock().remove(key),
        };
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<Box<str>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
