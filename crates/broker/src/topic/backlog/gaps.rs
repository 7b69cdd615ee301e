//! Decides whether removed entries are a gap: at a requested start, or ahead of a reader.
//!
//! A compacted topic removes only what its view has dropped, so its losses are chosen.

use std::ops::Range;

use pelton_storage::{Durability, Log};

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
            SeekTo::Start(InitialPosition::Earliest | InitialPosition::Latest) => false,
            _ if !self.reports_gaps(subs) => false,
            SeekTo::Start(InitialPosition::Since(ms)) => {
                let Some(last) = log.last_removed(slot) else {
                    return Ok(());
                };
                // The times of removed entries are not kept, so this is an upper bound.
                let next = log.ordinal_after(slot, last);
                let next_ms = log.publish_ms(slot, next).or(self.write_stats.written_ms());
                // There is a closer one if this run has removed `last`.
                let trimmed = (log.first(slot), self.retained.released_ms());
                let until_ms = [trimmed, self.retained.collected]
                    .into_iter()
                    .filter(|&(end, _)| log.position_before(slot, end) == Some(last))
                    .fold(next_ms.unwrap_or(u64::MAX), |min, (_, ms)| min.min(ms));
                // After a step of the clock, an entry before `last` can have a later time than that bound.
                ms <= until_ms || Start::resolve(log, slot, to).ordinal() < next
            }
            SeekTo::Start(InitialPosition::At(position))
            | SeekTo::Message { position, .. }
            | SeekTo::Part { position, .. } => match log.last_removed(slot) {
                Some(last) => position <= last,
                // A memory topic had the entries of earlier ledgers before a restart. Ledger 0 never has entries.
                None => {
                    let first_ledger = log.position(slot, 0).map(|it| it.ledger);
                    let is_earlier = first_ledger.is_none_or(|it| position.ledger < it);
                    !self.is_stored() && position.ledger != 0 && is_earlier
                }
            },
        };
        match is_gone {
            true => Err(self.info.gap_error()),
            false => Ok(()),
        }
    }

    /// Returns whether a start before removed entries fails.
    pub(crate) fn reports_gaps(&self, subs: &Subscriptions) -> bool {
        self.info.durability != Durability::NonPersistent && self.view(subs).is_none()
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
}
