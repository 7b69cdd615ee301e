//! Follows the sampled entries of a subscription from their arrival to their ack.
//!
//! Samples are compared with the states of their entries after every pass and ack. Two stages begin
//! and end within a turn; the shard reads the clock an extra time for those.

use std::ops::Range;
use std::sync::Arc;

use pelton_flow::Picker;
use pelton_metrics::Stage;
use pelton_storage::{Durability, TopicSlot};

use super::latency::{OwnLatency, spread};
use super::slow::Attempt;
use crate::api::{Effect, NS_PER_MS, Now, SubscriptionLatency};
use crate::context::Ctx;
use crate::ids::{Port, SubId};
use crate::keys::KeyQueues;
use crate::sampling::{
    LONG_LIST, LOOK_INTERVAL_NS, ListPermit, Origin, Phase, QueueClock, SHORT_LIST, Sample,
};
use crate::scheduler::Timer;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;
use crate::subscription::redelivery::Redeliveries;
use crate::subscription::{SubInfo, Subscription};

/// The entries that looks can have found at a time.
const FOUND_MAX: usize = 256;
/// See [`Samples::limit_work`].
const DEBT_MAX: u32 = 4_096;

/// An entry that the shard has picked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Picked {
    pub(crate) ordinal: u64,
    pub(crate) weight: u32,
    pub(crate) arrived_ns: u64,
    /// `None` if it was appended in this turn.
    pub(crate) appended_ns: Option<u64>,
    /// The part of the time before its append in which it waited for an earlier commit.
    pub(crate) sync_wait_ns: u64,
    pub(crate) deliver_at_ms: u64,
}

/// The samples of a subscription.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    /// In log order.
    list: Vec<Sample>,
    /// Its own list, while it uses a long one.
    borrowed: Option<(Vec<Sample>, ListPermit)>,
    /// The slow entries that looks have found, until their attempts end. They have no weight.
    found: Vec<Sample>,
    own: Option<Box<OwnLatency>>,
    /// Whether either list may have a sample, or it picks its own.
    is_active: bool,
    clock: QueueClock,
    /// No sample before this ordinal is [`Phase::New`].
    new_from: u64,
    /// [`Samples::add_untaken`] has covered the entries before this ordinal.
    untaken_end: u64,
    debt: u32,
    /// The acked messages at the last update.
    acked: u64,
    next_look_ns: u64,
    /// The oldest unacked entry at the last look and whether it was taken, and the time of that.
    pub(super) oldest: Option<((u64, bool), u64)>,
}

impl Samples {
    /// Returns whether a sample ends when the shard sees its ack, which must then not be quiet.
    pub(crate) fn awaits_ack(&self) -> bool {
        (self.list.iter()).any(|it| matches!(it.phase(), Phase::Held(_)) && it.stopwatch.is_none())
    }

    /// Gives the subscription histograms of its own, unless it has them or no acks to time.
    pub(crate) fn add_histograms(&mut self, info: &SubInfo, cx: &Ctx) {
        if self.own.is_none() && info.topic.durability != Durability::NonPersistent {
            // The shard has picked among the entries so far.
            self.own = Some(Box::new(OwnLatency::new(cx.log.end(info.topic.slot))));
            self.is_active = true;
        }
    }

    pub(crate) fn histograms(&self) -> Option<&Arc<SubscriptionLatency>> {
        self.own.as_deref().map(OwnLatency::histograms)
    }

    pub(crate) fn remove(&mut self, ordinals: &Range<u64>) {
        let first = self.index_of(ordinals.start);
        self.list
            .drain(first..self.index_of(ordinals.end).max(first));
        self.found.retain(|it| !ordinals.contains(&it.ordinal));
    }

    pub(crate) fn remove_unread(&mut self, cursor: &Cursor) {
        for list in [&mut self.list, &mut self.found] {
            list.retain(|it| cursor.state(it.ordinal) != State::Unread);
        }
    }

    fn index_of(&self, ordinal: u64) -> usize {
        self.list.partition_point(|it| it.ordinal < ordinal)
    }

    /// Replaces the lightest two neighbors before `end` by one of them. Its chance is its share of
    /// their weight, so that the percentiles stay unbiased.
    fn merge_before(&mut self, end: usize, picker: &mut Picker) {
        let pairs = self.list[..end].windows(2).zip(0..);
        let sums = pairs.map(|(pair, at)| (pair[0].weight.saturating_add(pair[1].weight), at));
        let (weight, at): (u32, usize) = sums.min_by_key(|it| it.0).expect("two samples or more");
        let keeps_first = picker.below(weight.into()) < self.list[at].weight.into();
        self.list.remove(at + usize::from(keeps_first));
        self.list[at].weight = weight;
    }

    fn insert(&mut self, sample: Sample, cx: &mut Ctx) {
        match self.list.len() {
            len if len < self.list.capacity() => {}
            // With many topics, most subscriptions never get a second sample.
            0 => self.list.reserve_exact(1),
            len @ ..SHORT_LIST => self.list.reserve_exact(SHORT_LIST - len),
            len => match (len < LONG_LIST)
                .then(|| cx.sampler.borrow_list())
                .flatten()
            {
                Some((mut long, permit)) => {
                    long.append(&mut self.list);
                    self.borrowed = Some((std::mem::replace(&mut self.list, long), permit));
                }
                // Dropping the new sample would sample least when the latency is highest.
                None => self.merge_before(len, &mut cx.sampler.picker),
            },
        }
        (self.is_active, self.new_from) = (true, self.new_from.min(sample.ordinal));
        self.list.insert(self.index_of(sample.ordinal), sample);
    }

    /// Starts tracking a new entry, unless the subscription picks its own.
    pub(crate) fn start(&mut self, id: SubId, picked: Picked, cx: &mut Ctx) {
        if self.own.is_some() {
            return;
        }
        let mut sample = Sample::new(picked.ordinal, picked.weight, picked.arrived_ns);
        sample.spend(Stage::Durable, picked.sync_wait_ns);
        match picked.appended_ns {
            Some(_) if picked.ordinal < self.untaken_end => return,
            Some(appended_ns) => sample.enter(Stage::Planned, appended_ns),
            None => {
                sample.untimed = Some(Stage::Appended);
                sample.enter(Stage::Durable, cx.now.mono_ns);
                cx.sampler.request_clock(id, cx.now.mono_ns);
            }
        }
        if picked.deliver_at_ms > 0 {
            sample.set_due(mono_ns_at(picked.deliver_at_ms, cx.now));
        }
        self.insert(sample, cx);
    }

    /// Takes over the samples of the lessee at `port`, whose takes before `end` are accounted for.
    pub(crate) fn adopt(&mut self, port: Port, end: u64, info: &SubInfo, cx: &mut Ctx) {
        while let Some((timing, stopwatch)) = cx.consumers[port].account().take_timing(end) {
            let mut sample = Sample::new(timing.ordinal, timing.weight, timing.arrived_ns);
            sample.is_job = cx.consumers[port].is_pool();
            let untaken = match sample.is_job {
                true => Stage::PermitWait,
                false => Stage::HandedOver,
            };
            let ready_ns =
                cx.log
                    .watermarks()
                    .ready_ns(info.topic.slot, timing.ordinal, timing.appended_ns);
            if ready_ns.is_some() {
                sample.enter(Stage::Durable, timing.appended_ns);
            }
            let since_ns = ready_ns.map_or(timing.appended_ns, |it| it.min(timing.taken_ns));
            sample.enter(untaken, since_ns);
            sample.take(port, timing.taken_ns);
            if stopwatch.acked_ns().is_some() {
                sample.stopwatch = Some(stopwatch);
                report(&mut sample, &self.clock, &mut self.own, info, cx);
            } else {
                sample.stopwatch = stopwatch.may_be_kept().then_some(stopwatch);
                self.insert(sample, cx);
            }
        }
    }

    /// Samples the entries that read leases have left untaken. Their consumers would
    /// have done that, and they are the ones that wait longest.
    pub(crate) fn add_untaken(&mut self, cursor: &Cursor, slot: TopicSlot, cx: &mut Ctx) {
        let (end, mut picks) = (
            cx.log.ready_end(slot),
            std::mem::take(&mut cx.sampler.picks),
        );
        picks.extend(spread(cursor.first_unread()..end, &mut cx.sampler.picker));
        for (ordinal, entries) in picks.drain(..) {
            if cursor.state(ordinal) == State::Unread
                && let Some(meta) = cx.log.meta(slot, ordinal).filter(|it| it.appended_ns > 0)
            {
                let weight = meta.messages.saturating_mul(entries);
                let mut sample = Sample::new(ordinal, weight, meta.arrived_ns);
                sample.enter(Stage::PermitWait, meta.appended_ns);
                self.insert(sample, cx);
            }
        }
        cx.sampler.picks = picks;
        self.untaken_end = end;
    }

    /// Samples the entries that have become ready, for a subscription with histograms of its own.
    /// The pass that their commit or append has scheduled has just ended, so their next stage
    /// begins now.
    #[cold]
    fn pick_own(&mut self, entries: &Entries<'_>, cx: &mut Ctx) {
        let (topic, mut picks) = (&entries.info.topic, std::mem::take(&mut cx.sampler.picks));
        let first = self.untaken_end.max(entries.cursor.window().floor());
        if let Some(own) = self.own.as_mut().filter(|_| !entries.is_leased) {
            own.pick(first..entries.ready_end, topic.slot, &mut picks, cx);
        }
        for (ordinal, weight) in picks.drain(..) {
            let Some(meta) = cx
                .log
                .meta(topic.slot, ordinal)
                .filter(|it| it.appended_ns > 0)
            else {
                continue;
            };
            let mut sample = Sample::new(ordinal, weight, meta.arrived_ns);
            if topic.durability == Durability::Synced {
                let queued_ns = meta.appended_ns.saturating_sub(meta.arrived_ns);
                let slept_ns = cx.sampler.sync_wait_since(meta.arrived_ns);
                sample.spend(Stage::Durable, slept_ns.min(queued_ns));
            }
            let stage = match topic.durability.is_stored() {
                true => Stage::Durable,
                false => Stage::Planned,
            };
            sample.enter(stage, meta.appended_ns);
            if let Some(hints) = cx
                .log
                .hints(topic.slot, ordinal)
                .filter(|it| it.deliver_at_ms > 0)
            {
                sample.set_due(mono_ns_at(hints.deliver_at_ms, cx.now));
            }
            self.insert(sample, cx);
        }
        cx.sampler.picks = picks;
    }

    /// Records that a look has found a consumer's oldest entry again. Returns `false` if it is not
    /// followed.
    pub(super) fn confirm_oldest(&mut self, ordinal: u64) -> bool {
        let mut all = self.found.iter_mut();
        let sample = all.find(|it| it.ordinal == ordinal && it.is_oldest());
        sample.map(|it| it.origin = Origin::Seen).is_some()
    }

    /// Follows an entry that a look has found, unless an earlier one has.
    pub(super) fn add_found(&mut self, sample: Sample) {
        let identity = |it: &Sample| (it.ordinal, it.is_oldest());
        let is_new = self
            .found
            .iter()
            .all(|it| identity(it) != identity(&sample));
        if is_new && self.found.len() < FOUND_MAX {
            self.found.push(sample);
            self.is_active = true;
        }
    }

    /// Follows an entry that has waited for its commit from `appended_ns` until now.
    #[cold]
    pub(crate) fn add_slow_commit(&mut self, ordinal: u64, appended_ns: u64) {
        let mut sample = Sample::new(ordinal, 0, appended_ns);
        sample.enter(Stage::Durable, appended_ns);
        self.add_found(sample);
    }

    /// A pool has only a few stopwatches, so its workers time only some takes. For the other
    /// samples, a look ends the wait for a worker. `taken_ns` returns `None` for an entry on offer.
    pub(super) fn check_offers(&mut self, taken_ns: impl Fn(u64) -> Option<u64>, now_ns: u64) {
        let untimed = |it: &&mut Sample| it.is_offered && it.stopwatch.is_none();
        for sample in self.list.iter_mut().chain(&mut self.found).filter(untimed) {
            let taken_ns = taken_ns(sample.ordinal);
            sample.wait_for_worker(taken_ns.unwrap_or(now_ns), taken_ns.is_some());
        }
    }

    /// Makes sure that a look follows, if the flight recorder is on.
    #[inline(always)]
    pub(crate) fn plan_look(&mut self, id: SubId, cx: &mut Ctx) {
        if cx.sampler.slowest.is_some() && cx.now.mono_ns >= self.next_look_ns {
            self.set_look_timer(id, cx);
        }
    }

    #[cold]
    fn set_look_timer(&mut self, id: SubId, cx: &mut Ctx) {
        // The time is rounded, so that one wake-up serves all subscriptions.
        self.next_look_ns = (cx.now.mono_ns + 1).next_multiple_of(LOOK_INTERVAL_NS);
        (cx.scheduler.timers).insert(Timer::Look(id), self.next_look_ns);
    }

    /// Forgets the look that was planned on another shard.
    pub(crate) fn on_moved(&mut self) {
        self.next_look_ns = 0;
    }

    /// Ends the stages that were passed within this turn at `at_ns`.
    pub(crate) fn end_untimed_stages(&mut self, at_ns: u64) {
        (self.list.iter_mut().chain(&mut self.found)).for_each(|it| it.end_untimed_stage(at_ns));
    }

    /// Updates the samples at some indexes, and returns how many of them are left.
    fn update(&mut self, indexes: Range<usize>, entries: &mut Entries<'_>, cx: &mut Ctx) -> usize {
        let all = indexes.len();
        if all == 0 {
            return 0;
        }
        let has_ended = |it: &mut Sample| !entries.update(it, &self.clock, &mut self.own, cx);
        all - self.list.extract_if(indexes, has_ended).count()
    }

    fn advance(&mut self, mut entries: Entries<'_>, waiting: Stage, acked: u64, cx: &mut Ctx) {
        let elapsed_us = cx.now.us_since(self.clock.now_ns());
        self.clock.advance(waiting, cx.now.mono_ns);
        if cx.sampler.slowest.is_some() {
            self.end_attempts(&entries, cx);
            (self.found).retain_mut(|it| entries.update(it, &self.clock, &mut self.own, cx));
        }
        if self.own.is_some() {
            self.pick_own(&entries, cx);
        }
        // Entries after the window are unread. They can only have become durable, unless keys have
        // a rate.
        let in_window = match entries.rated_keys {
            Some(_) => self.list.len(),
            None => self.index_of(entries.cursor.window().end()),
        };
        let in_window = self.update(0..in_window, &mut entries, cx);
        if in_window < self.list.len() && self.new_from < entries.ready_end {
            let ready =
                self.index_of(self.new_from).max(in_window)..self.index_of(entries.ready_end);
            self.update(ready, &mut entries, cx);
        }
        self.new_from = entries.ready_end;
        let acked = acked.saturating_sub(std::mem::replace(&mut self.acked, acked));
        self.limit_work(in_window, elapsed_us + acked, &mut cx.sampler.picker);
        if self.list.is_empty() {
            self.is_active = !self.found.is_empty() || self.own.is_some();
            if let Some((own, permit)) = self.borrowed.take() {
                (cx.sampler).return_list(std::mem::replace(&mut self.list, own), permit);
            }
        }
    }

    /// Passes the attempts that have ended without an ack to the flight recorder. Their retries may
    /// wait for hours, so the entries that looks have found are not followed further.
    fn end_attempts(&mut self, entries: &Entries<'_>, cx: &mut Ctx) {
        let mut end = |sample: &mut Sample, stages: &[Stage]| {
            let Some(has_failed) = entries.has_returned(sample) else {
                return false;
            };
            let attempt = Attempt::ending(sample, has_failed);
            sample.change_phase(Phase::BackingOff, &self.clock);
            attempt.keep(sample, stages, self.clock.now_ns(), entries.info, cx);
            true
        };
        for sample in (self.list.iter_mut()).filter(|it| matches!(it.phase(), Phase::Held(_))) {
            end(sample, &[Stage::Acked]);
        }
        self.found.retain_mut(|it| !end(it, &Stage::ALL));
    }

    /// Every update visits the samples of entries that stay unacked, which would slow down a fast stream
    /// beside them. So they are merged once the visits outrun those `allowed`, which are one for each
    /// microsecond and each acked message.
    fn limit_work(&mut self, visited: usize, allowed: u64, picker: &mut Picker) {
        let excess = visited.saturating_sub(SHORT_LIST) as u64;
        self.debt = (u64::from(self.debt) + excess).saturating_sub(allowed) as u32;
        if self.debt > DEBT_MAX {
            self.debt = DEBT_MAX;
            self.merge_before(visited, picker);
        }
    }
}

/// The wall clock has whole milliseconds, so the result can be late by up to one.
fn mono_ns_at(wall_ms: u64, now: Now) -> u64 {
    let [ahead_ns, behind_ns] = [(wall_ms, now.wall_ms), (now.wall_ms, wall_ms)]
        .map(|(to, from)| to.saturating_sub(from).saturating_mul(NS_PER_MS));
    (now.mono_ns.saturating_add(ahead_ns)).saturating_sub(behind_ns)
}

/// The parts of a subscription that tell what has become of an entry.
struct Entries<'a> {
    info: &'a SubInfo,
    cursor: &'a Cursor,
    history: &'a Redeliveries,
    /// The keys of a keyed pool, if they have a rate.
    rated_keys: Option<&'a KeyQueues>,
    ready_end: u64,
    is_leased: bool,
    /// The last consumer that had no stopwatch to spare.
    refused: Option<Port>,
}

impl Entries<'_> {
    /// Returns `Some` if an entry has been taken back since its sample was updated, or waits for a
    /// time. The value is whether that has cost it an attempt.
    fn has_returned(&self, sample: &Sample) -> Option<bool> {
        let has_failed = || self.history.used_attempts(sample.ordinal) >= sample.attempt;
        match (sample.phase(), self.cursor.state(sample.ordinal)) {
            // A retry without a delay can be delivered before the next update.
            (Phase::Held(old), State::Held(new)) if old == new => has_failed().then_some(true),
            (Phase::Held(_), State::Held(_) | State::Unread | State::Replay)
            | (_, State::DeliveryDelay | State::RedeliveryDelay) => Some(has_failed()),
            _ => None,
        }
    }

    #[cold]
    fn phase_of_keyed(&self, keys: &KeyQueues, ordinal: u64, cx: &Ctx) -> Phase {
        let hash = cx.log.key_hash(self.info.topic.slot, ordinal);
        match hash.is_some_and(|it| keys.is_throttled(it)) {
            true => Phase::Throttled,
            false => Phase::Queued,
        }
    }

    /// Moves a sample to the phase of its entry. Returns `false` if it has ended.
    #[inline]
    fn update(
        &mut self,
        sample: &mut Sample,
        clock: &QueueClock,
        own: &mut Option<Box<OwnLatency>>,
        cx: &mut Ctx,
    ) -> bool {
        let phase = match self.cursor.state(sample.ordinal) {
            State::Held(port) => Phase::Held(port),
            State::Committing => return true,
            State::Unread if sample.ordinal >= self.ready_end => return true,
            State::Unread | State::Replay => match self.rated_keys {
                Some(keys) => self.phase_of_keyed(keys, sample.ordinal, cx),
                None => Phase::Queued,
            },
            State::DeliveryDelay => Phase::Delayed,
            State::RedeliveryDelay => Phase::BackingOff,
            state @ (State::Acked | State::DeadLettering | State::Damaged) => {
                if matches!(sample.phase(), Phase::Held(_)) {
                    // The histograms cover only the entries that were acked after a delivery.
                    sample.weight *= u32::from(state == State::Acked);
                    report(sample, clock, own, self.info, cx);
                }
                return false;
            }
        };
        if phase != sample.phase() {
            self.change_phase(sample, phase, clock, cx);
        }
        if let Phase::Held(port) = phase
            && sample.stopwatch.is_none()
            && self.refused != Some(port)
        {
            let consumer = &cx.consumers[port];
            sample.stopwatch = consumer
                .account()
                .start_stopwatch(sample.ordinal, consumer.is_pool());
            self.refused = sample.stopwatch.is_none().then_some(port);
        }
        true
    }

    #[inline(never)]
    fn change_phase(&self, sample: &mut Sample, next: Phase, clock: &QueueClock, cx: &mut Ctx) {
        let now_ns = cx.now.mono_ns;
        if sample.phase() == Phase::Delayed {
            sample.set_due(sample.due_ns().min(now_ns));
        }
        sample.change_phase(next, clock);
        if let Phase::Held(port) = next {
            if sample.due_ns() > now_ns + NS_PER_MS {
                // The subscription ignores delivery times.
                sample.set_due(0);
            }
            sample.attempt = self.history.used_attempts(sample.ordinal).saturating_add(1);
            (sample.is_offered, sample.is_job) = (cx.consumers[port].is_pool(), false);
            sample.untimed = Some(Stage::HandedOver);
            cx.sampler.request_clock(self.info.id, now_ns);
        }
    }
}

/// Passes a sample that has ended to the histograms and to the flight recorder.
#[inline(never)]
fn report(
    sample: &mut Sample,
    clock: &QueueClock,
    own: &mut Option<Box<OwnLatency>>,
    info: &SubInfo,
    cx: &mut Ctx,
) {
    let attempt = (cx.sampler.slowest.is_some()).then(|| Attempt::ending(sample, true));
    let (ended_ns, spent_ns) = sample.finish(clock);
    if let samples @ 1.. = sample.weight {
        cx.effects.push_back(Effect::Stages { spent_ns, samples });
        if let Some(own) = own {
            own.record(&spent_ns, samples);
        }
    }
    if let Some(attempt) = attempt {
        attempt.keep(sample, &Stage::ALL, ended_ns, info, cx);
    }
}

impl Subscription {
    #[inline(always)]
    pub(crate) fn update_samples(&mut self, cx: &mut Ctx) {
        self.samples.plan_look(self.info.id, cx);
        if self.samples.is_active {
            self.advance_samples(cx);
        }
    }

    #[cold]
    pub(super) fn advance_samples(&mut self, cx: &mut Ctx) {
        let entries = Entries {
            info: &self.info,
            cursor: &self.cursor,
            history: &self.per_entry.history,
            rated_keys: (self.selector.keyed_pool().map(|it| &it.queues))
                .filter(|it| it.has_rate()),
            ready_end: cx.log.ready_end(self.slot()),
            is_leased: self.is_leased(),
            refused: None,
        };
        let waiting = self.waiting_stage();
        (self.samples).advance(entries, waiting, self.stats.acked(), cx);
    }

    /// Returns the stage of entries that are durable and due but not yet delivered, unless their
    /// own key is throttled.
    fn waiting_stage(&self) -> Stage {
        if self.rate.waits_for_tokens() && !self.stats.has_slow_consumers() {
            Stage::LimiterWait
        } else if self.is_scheduled() {
            Stage::Planned
        } else if self.reads.is_waiting() {
            Stage::Read
        } else {
            Stage::PermitWait
        }
    }
}
