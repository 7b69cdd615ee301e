//! Decides whether an entry's sequence ids are duplicates.

use pelton_storage::Log;

use crate::api::{Numbered, Overlap, ProducerId, producer_number};
use crate::topic::Topic;

/// The producers whose sequence ids are compared with each other.
#[derive(Clone, Copy, Debug)]
pub(in crate::topic) enum SequenceScope {
    /// All with the name that has this number. The log knows their highest id.
    Name(u64),
    /// One producer. Those without a name are unrelated, and may well start at the same id.
    Own { key: u64, highest: Option<u64> },
}

impl SequenceScope {
    pub(in crate::topic) fn new(name: &str, id: ProducerId) -> SequenceScope {
        match name {
            "" => SequenceScope::Own {
                key: u64::from(id.slot) << 32 | u64::from(id.serial),
                highest: None,
            },
            _ => SequenceScope::Name(producer_number(name)),
        }
    }

    /// Returns the key of its refused ids.
    pub(in crate::topic) fn key(self) -> u64 {
        match self {
            SequenceScope::Name(key) | SequenceScope::Own { key, .. } => key,
        }
    }

    pub(in crate::topic) fn record_stored(&mut self, numbered: Numbered) {
        if let SequenceScope::Own { highest, .. } = self {
            *highest = (*highest).max(Some(numbered.highest()));
        }
    }
}

/// How many of an entry's messages are duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::topic) enum Duplicates {
    None,
    /// With the ids above all stored ones, if it has any.
    Some(Option<Numbered>),
    All,
}

impl Topic {
    pub(in crate::topic) fn duplicates(
        &self,
        scope: SequenceScope,
        ids: Numbered,
        log: &Log,
    ) -> Duplicates {
        let highest = match scope {
            SequenceScope::Name(name) => log.last_sequence(self.info.slot, name),
            SequenceScope::Own { highest, .. } => highest,
        };
        let (refused, key) = (&self.gate.refused, scope.key());
        let Some(highest) = highest.filter(|&it| ids.first <= it && !refused.contains(key, ids))
        else {
            return Duplicates::None;
        };
        let old = Numbered::new(ids.first, ids.highest().min(highest));
        let new = (ids.highest() > highest).then(|| Numbered::new(highest + 1, ids.highest()));
        match ids.overlap {
            _ if refused.contains(key, old) => Duplicates::None,
            Overlap::Refuse | Overlap::Store if new.is_none() && !refused.overlaps(key, old) => {
                Duplicates::All
            }
            Overlap::Store => Duplicates::None,
            Overlap::Refuse | Overlap::HasUnnumbered => Duplicates::Some(new),
        }
    }
}
