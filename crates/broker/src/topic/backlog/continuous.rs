//! Tells continuous compaction what the topic's other subscriptions and its retention still need.

use pelton_storage::{Log, Overhead};

use super::sweep::{ROOM_BYTES_MIN, Sweep};
use crate::api::{RequestError, Resource};
use crate::context::Ctx;
use crate::ids::SubId;
use crate::subscription::{Subscription, Subscriptions};
use crate::topic::Topic;

/// The most steps that a subscribe or a seek takes in its own turn.
const REFRESH_STEPS_MAX: usize = 8;

impl Topic {
    /// Returns the view if the shard keeps it up to date, and its log can still store that.
    pub(in crate::topic) fn continuous_view(
        &self,
        subs: &Subscriptions,
        log: &Log,
    ) -> Option<SubId> {
        let is_fixed = self.is_stored() && log.poisoned().is_some();
        let view = self.view(subs).filter(|it| it.is_continuous() && !is_fixed);
        view.map(|it| it.info().id)
    }

    /// Returns whether continuous compaction is on its way to `end`.
    pub(crate) fn is_view_behind(&self, end: u64, subs: &Subscriptions, log: &Log) -> bool {
        let view = self.continuous_view(subs, log);
        view.is_some_and(|it| subs[it].is_compacting_to(end))
            && !log.has_read_failure(self.info.slot)
    }

    /// Fails if continuous compaction has not reached `end`, and cannot go on. A consumer of the view would
    /// start with superseded values.
    pub(crate) fn check_view_reached(
        &self,
        end: u64,
        subs: &Subscriptions,
        log: &Log,
    ) -> Result<(), RequestError> {
        if !self.view(subs).is_some_and(|it| it.is_compacting_to(end)) {
            return Ok(());
        }
        let why = match log.poisoned() {
            Some(_) => "cannot bring its compacted view up to date, because its log has failed",
            None => {
                "cannot bring its compacted view up to date, because a read has failed: try again"
            }
        };
        Err(RequestError::not_possible(
            Resource::Topic,
            &self.info.name,
            why,
        ))
    }

    /// Applies the newest entries to the view, as far as one turn allows.
    pub(crate) fn refresh_view(&self, subs: &mut Subscriptions, cx: &mut Ctx) {
        if let Some(view) = self.continuous_view(subs, &cx.log) {
            let _is_behind = (0..REFRESH_STEPS_MAX).all(|_| subs[view].remove_superseded(cx));
            // Even if nothing is left: the timer's step wakes the subscribes that wait for the view.
            subs[view].request_step(cx);
        }
    }

    /// Spares a new subscription the tombstones that stay for others. It has no values to delete.
    pub(crate) fn skip_tombstones(&self, id: SubId, subs: &mut Subscriptions, cx: &mut Ctx) {
        if let Some(view) = self.continuous_view(subs, &cx.log) {
            let compactor = subs[view].compactor().expect("it is continuous");
            for tombstone in Vec::from_iter(compactor.tombstones()) {
                subs[id].remove_message(tombstone, cx);
            }
        }
    }

    /// Takes one step of each kind. Each examines a bounded number of entries, but one that frees memory
    /// also updates the running sums of all the topic's buffers.
    pub(crate) fn compact(&self, view: SubId, subs: &mut Subscriptions, cx: &mut Ctx) {
        if self.continuous_view(subs, &cx.log).is_none() {
            return;
        }
        subs[view].remove_superseded(cx);
        // A stalled reader would keep every later tombstone, until producers have to wait. Readers
        // retain nothing, so it loses them instead, and from now on counts what it misses.
        let is_short = !self.is_stored() && !cx.log.has_room_for(ROOM_BYTES_MIN);
        if is_short && subs[view].compactor().is_some_and(|it| it.has_tombstones()) {
            for &id in &self.subs {
                if !subs[id].info().durable {
                    subs[id].forget_view();
                }
            }
        }
        let others = || self.subs_in(subs).filter(|it| it.info().id != view);
        // After a restart, it is unknown which durable subscriptions read the view.
        let readers =
            others().filter(|it| it.info().durable || (it.reads_compacted() && !is_short));
        let consumed_end = readers
            .map(Subscription::first_needed)
            .fold(u64::MAX, u64::min);
        let kept = others()
            .filter_map(|it| it.superseded_kept_from(cx))
            .chain(self.retained.pinned());
        let released_end = kept.fold(self.exported_to(), u64::min);
        subs[view].remove_tombstones(consumed_end, cx);
        // Collection does this for a durable topic.
        if !self.is_stored() {
            self.free_superseded(view, released_end, subs, cx);
        }
    }

    /// Frees the entries before `end` that the view lacks, from the next few buffers of a memory topic.
    fn free_superseded(&self, view: SubId, end: u64, subs: &mut Subscriptions, cx: &mut Ctx) {
        let (slot, now_ns) = (self.info.slot, cx.now.mono_ns);
        let (bytes, topic_end) = (cx.log.occupied_bytes(slot), cx.log.end(slot));
        let sweeps = subs[view].compactor_mut().sweeps_mut();
        let (gain_divisor, Some(next)) = (sweeps.gain_divisor(), sweeps.resume(bytes, now_ns))
        else {
            return;
        };
        let sweep = Sweep {
            keepers: &[view],
            thinning: Some(view),
            end,
            honors_retention: true,
            gain_divisor,
            overhead: Overhead::Nominal,
        };
        let step = sweep.step(self, next, subs, cx);
        let (sweeps, size) = (
            subs[view].compactor_mut().sweeps_mut(),
            cx.log.occupied_bytes(slot),
        );
        match step.next {
            Some(next) => sweeps.pause_at(next),
            None => sweeps.finish(step.is_held, (size, topic_end), now_ns),
        }
    }
}
