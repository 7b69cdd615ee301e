//! Bounds the compacted views of a shard's memory topics.
//!
//! No ack frees a view's values, so waiting for room among them could last for ever. An entry that would
//! take the views beyond their bound is refused instead. One that replaces or deletes values waits at most
//! for one sweep of those that are superseded.

use pelton_storage::{NewEntry, condensed_bytes};

use super::{Census, Verdict};
use crate::api::TopicId;
use crate::context::Ctx;
use crate::ids::SubId;
use crate::subscription::{Growth, Subscriptions};
use crate::topic::{Room, Topic, Topics};

/// A view may keep superseded values of up to this part of its own size. A thorough sweep leaves less.
const SUPERSEDED_DIVISOR: u64 = 8;

/// An entry that does not fit waits for a view's batches to be thinned, if that may free this part of it.
const THINNABLE_DIVISOR: u64 = 32;

impl Topics {
    /// Decides on an entry for the compacted topic `id`, which no lossless backlog of its own holds up.
    pub(super) fn admit_to_view(
        &self,
        id: TopicId,
        (entry, is_output): (&NewEntry<'_>, bool),
        mut census: Census,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Verdict {
        let (topic, limit) = (&self[id], census.stated);
        let view = topic.view_id(subs);
        let size = condensed_bytes(1, entry.payload_bytes() as u64);
        // Lossless backlogs have memory that a growing view would take, and acks can free it. But those acks
        // may be waiting for an output.
        let is_crowded = !is_output && census.lossless > census.limit.headroom() && {
            let held = topic.lossless_bytes(subs, &cx.log) + subs[view].value_bytes(&cx.log);
            !(census.limit.shared()).has_room(census.lossless + census.values, held, size)
        };
        if is_crowded || census.values + size > limit.open() {
            // Until a view has seen an entry, it counts both that and the value that it replaces.
            for other in census.view_topics.iter().map(|&it| &self[it]) {
                if !other.catch_up_view(subs, cx) {
                    return Verdict::Waits(Room::View);
                }
            }
            census = self.census(id, subs, cx);
            let exceeds = |bytes, bound| census.values > 0 && census.values + bytes > bound;
            let growth = subs[view].growth(entry, cx);
            let is_full = match growth {
                Growth::None => false,
                Growth::Keys => exceeds(size, limit.open()),
                Growth::Values(bytes) => exceeds(bytes, limit.0),
            };
            if is_full || (is_crowded && growth != Growth::None) {
                let updated = (growth != Growth::Keys).then_some(id);
                return match self.thin_views(updated, &census, subs, cx) || !is_full {
                    true => Verdict::Waits(Room::View),
                    false => Verdict::ViewFull,
                };
            }
        }
        if topic.needs_sweep(&census, subs, cx) {
            // The view's timer takes steps too, but the send must not depend on its passes.
            topic.compact(view, subs, cx);
        }
        match topic.needs_sweep(&census, subs, cx) {
            true => Verdict::Waits(Room::View),
            false => Verdict::Passes,
        }
    }

    /// Starts a thorough sweep of each view whose values would count for much less after it, because they
    /// are in batches with superseded ones. Returns whether there is such a view.
    ///
    /// An update must not be refused on an estimate, so any gain is enough for the `updated` topic.
    fn thin_views(
        &self,
        updated: Option<TopicId>,
        census: &Census,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> bool {
        let mut is_thinning = false;
        for topic in census.view_topics.iter().map(|&it| &self[it]) {
            let view = &subs[topic.view_id(subs)];
            let ignored = match updated == Some(topic.info.id) {
                true => 0,
                false => view.value_bytes(&cx.log) / THINNABLE_DIVISOR,
            };
            let end = cx.log.end(topic.info.slot);
            if (view.compactor()).is_some_and(|it| it.sweeps().thinnable_bytes(end) > ignored) {
                topic.start_thorough_sweep(topic.superseded_max(census, subs, cx), subs, cx);
                is_thinning = true;
            }
        }
        is_thinning
    }

    /// Starts a thorough sweep of each view that has too many superseded values.
    pub(super) fn sweep_views(&self, census: &Census, subs: &mut Subscriptions, cx: &mut Ctx) {
        for topic in census.view_topics.iter().map(|&it| &self[it]) {
            if topic.needs_sweep(census, subs, cx) {
                topic.start_thorough_sweep(topic.superseded_max(census, subs, cx), subs, cx);
            }
        }
    }
}

impl Topic {
    /// Must follow the append of an entry that has overdrawn the limit. A view's next entry would otherwise
    /// fit the rest of its buffer, and so get in unchecked.
    pub(in crate::topic) fn after_overdraft(&self, subs: &Subscriptions, cx: &mut Ctx) {
        if self.continuous_view(subs, &cx.log).is_some() {
            cx.log.end_buffer(self.info.slot);
        }
    }

    fn view_id(&self, subs: &Subscriptions) -> SubId {
        self.view(subs).expect("the topic is compacted").info().id
    }

    /// Returns whether the view has seen all entries, after a few steps if it had not.
    fn catch_up_view(&self, subs: &mut Subscriptions, cx: &mut Ctx) -> bool {
        let end = cx.log.end(self.info.slot);
        if self.is_view_behind(end, subs, &cx.log) {
            self.refresh_view(subs, cx);
        }
        !self.is_view_behind(end, subs, &cx.log)
    }

    fn superseded_max(&self, census: &Census, subs: &Subscriptions, cx: &Ctx) -> u64 {
        let own = subs[self.view_id(subs)].value_bytes(&cx.log) / SUPERSEDED_DIVISOR;
        own.max(census.limit.superseded_share() / census.view_topics.len() as u64)
    }

    /// Returns whether the view takes much more memory than its values need. That is never so right after
    /// a thorough sweep, so a send cannot wait for memory that no sweep frees.
    fn needs_sweep(&self, census: &Census, subs: &Subscriptions, cx: &Ctx) -> bool {
        let (log, slot, view) = (&cx.log, self.info.slot, &subs[self.view_id(subs)]);
        let needed = self.lossless_bytes(subs, log) + view.value_bytes(log);
        !(view.compactor()).is_some_and(|it| it.sweeps().is_swept(log.end(slot)))
            && log.memory_bytes_of(slot) > needed + self.superseded_max(census, subs, cx)
    }

    fn start_thorough_sweep(&self, superseded_max: u64, subs: &mut Subscriptions, cx: &mut Ctx) {
        // A lossy subscription that has fallen behind keeps every value after its oldest one.
        let newest = cx.log.end(self.info.slot).saturating_sub(1);
        for &id in &self.subs {
            let kept = self.memory_bytes_between(subs[id].floor(), newest, &cx.log);
            if subs[id].is_lossy() && kept > superseded_max / 2 {
                subs[id].drop_before(newest, cx);
            }
        }
        cx.log.end_buffer(self.info.slot);
        let view = self.view_id(subs);
        subs[view].compactor_mut().sweeps_mut().request_thorough();
        subs[view].request_step(cx);
    }
}
