//! Decides whether the entries at a requested start are gone.

use pelton_storage::{Durability, Log, Position};

use crate::api::{InitialPosition, SeekTo};
use crate::subscription::Start;
use crate::topic::Topic;

impl Topic {
    /// Returns whether a cursor that is placed at `to` misses entries because they were removed. If
    /// that cannot be known, it counts as missing them.
    pub(crate) fn has_gap_from(&self, to: &SeekTo, log: &Log, now_ms: u64) -> bool {
        let slot = self.info.slot;
        let is_gone = match *to {
            _ if self.info.durability == Durability::NonPersistent => return false,
            SeekTo::Start(InitialPosition::Latest) => return false,
            SeekTo::Start(InitialPosition::Earliest) => false,
            SeekTo::Start(InitialPosition::Since(ms)) => {
                log.last_trimmed(slot).is_some() && ms <= self.trimmed_until_ms(log, now_ms)
            }
            SeekTo::Start(InitialPosition::At(position))
            | SeekTo::Message { position, .. }
            | SeekTo::Part { position, .. } => {
                Some(position) <= log.last_trimmed(slot) || self.is_of_earlier_run(position, log)
            }
        };
        // Collection also removes acked entries from between those that are still needed.
        let start = Start::resolve(log, slot, to).ordinal();
        is_gone || log.holes(slot, start).next().is_some() || log.last_thinned(slot) >= Some(start)
    }

    /// Returns whether a seek to the earliest entry finds less than its caller will expect. With a
    /// retention, that entry is the one that the user has chosen.
    pub(crate) fn has_lost_its_start(&self, log: &Log) -> bool {
        log.last_trimmed(self.info.slot).is_some() && !self.policy.retention.keeps()
    }

    /// Returns an upper bound of the publish times of trimmed entries, which are not kept.
    fn trimmed_until_ms(&self, log: &Log, now_ms: u64) -> u64 {
        let first_ms = log.publish_ms(self.info.slot, log.first(self.info.slot));
        first_ms.or(self.write_stats.written_ms()).unwrap_or(now_ms)
    }

    /// Returns whether a position precedes all entries that a memory topic has had since it was
    /// created. The topic then had that entry before a restart. Ledger 0 never has entries.
    fn is_of_earlier_run(&self, position: Position, log: &Log) -> bool {
        let first = log.position(self.info.slot, 0);
        !self.is_stored()
            && position.ledger != 0
            && log.last_trimmed(self.info.slot).is_none()
            && first.is_none_or(|first| position.ledger < first.ledger)
    }
}
