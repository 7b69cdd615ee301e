//! Decides whether removed entries are a gap: at a requested start, or ahead of a reader.
//!
//! A compacted topic removes only what its view has dropped, so its losses are chosen.

use std::ops::Range;

use pelton_storage::{Durability, Log, Position};

use crate::api::{InitialPosition, RequestError, SeekTo};
use crate::context::Ctx;
use crate::ids::SubId;
use crate::subscription::{Start, Subscriptions};
use crate::topic::Topic;

impl Topic {
    /// Fails if a cursor that is placed at `to` misses entries because they were removed. If that cannot
    /// be known, it counts as missing them.
    pub(crate) fn check_start(
        &self,
        to: &SeekTo,
        subs: &Subscriptions,
        log: &Log,
    ) -> Result<(), RequestError> {
        let slot = self.info.slot;
        let is_gone = match *to {
            _ if self.info.durability == Durability::NonPersistent => return Ok(()),
            SeekTo::Start(InitialPosition::Earliest | InitialPosition::Latest) => return Ok(()),
            SeekTo::Start(InitialPosition::Since(ms)) => {
                // The times of trimmed entries are not kept, so these are upper bounds.
                let first_ms = log.publish_ms(slot, log.first(slot));
                let until_ms = first_ms.or(self.write_stats.written_ms());
                let until_ms = until_ms.unwrap_or(u64::MAX);
                log.last_trimmed(slot).is_some() && ms <= self.retained.released_ms().min(until_ms)
            }
            SeekTo::Start(InitialPosition::At(position))
            | SeekTo::Message { position, .. }
            | SeekTo::Part { position, .. } => {
                Some(position) <= log.last_trimmed(slot) || self.is_of_earlier_run(position, log)
            }
        };
        // Collection also removes acked entries from between those that are still needed.
        let start = Start::resolve(log, slot, to).ordinal();
        match (is_gone || log.holes(slot, start).next().is_some()) && self.view(subs).is_none() {
            true => Err(self.info.gap_error()),
            false => Ok(()),
        }
    }

    /// Checks the start of a new subscription. One that `is_stored` keeps it until [`Topic::unpin`],
    /// because trimming goes on while its record is written.
    pub(crate) fn hold_start(
        &mut self,
        initial: InitialPosition,
        is_stored: bool,
        subs: &Subscriptions,
        cx: &Ctx,
    ) -> Result<(), RequestError> {
        self.check_start(&initial.into(), subs, &cx.log)?;
        if is_stored {
            self.retained.pin(self.initial_ordinal(initial, &cx.log));
        }
        Ok(())
    }

    /// Moves a non-durable subscription past entries that are about to be removed.
    pub(super) fn overtake(
        &self,
        id: SubId,
        ordinals: Range<u64>,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        // One that reads the view and has lost its tombstones would keep keys that are deleted.
        let is_chosen = self.view(subs).is_some_and(|view| {
            !(view.is_continuous() && subs[id].reads_compacted()) || subs[id].skips_superseded()
        });
        let sub = &mut subs[id];
        sub.skip_superseded(ordinals.clone(), cx);
        if !is_chosen && self.info.durability != Durability::NonPersistent {
            sub.stop_before(
                ordinals.start.max(self.quota.evicted_end())..ordinals.end,
                cx,
            );
        }
        sub.jump(ordinals, cx);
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
