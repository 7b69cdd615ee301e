//! Follows the sampled entries of a subscription from their arrival to their ack.
//!
//! Samples are compared with the states of their entries after every pass and ack. Two stages begin
//! and end within a turn; the shard reads the clock an extra time for those.

use std::ops::Range;
use std::sync::Arc;

use pelton_flow::Picker;
use pelton_metrics::{Stage, StageTimes};
use pelton_storage::TopicSlot;

use crate::api::{Effect, NS_PER_MS, Now, SlowMessage};
use crate::context::Ctx;
use crate::ids::{Port, SubId};
use crate::sampling::{
    LONG_LIST, LOOK_INTERVAL_NS, ListPermit, Phase, QueueClock, SHORT_LIST, Sample, Slowest,
};
use crate::scheduler::Timer;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;
use crate::subscription::redelivery::Redeliveries;
use crate::subscription::{SubInfo, Subscription};

/// The entries that looks can have found at a time.
const FOUND_MAX: usize = 256;
/// See [`Samples::limit_work`].
const DEBT_MAX: u64 = 4_096;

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
    /// The slow entries that looks have found. They have no weight.
    found: Vec<Sample>,
    /// Whether either list may have a sample.
    is_active: bool,
    clock: QueueClock,
    /// No sample before this ordinal is [`Phase::New`].
    new_from: u64,
    /// [`Samples::add_untaken`] has covered the entries before this ordinal.
    untaken_end: u64,
    debt: u64,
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

    /// Starts tracking a new entry.
    pub(crate) fn start(&mut self, id: SubId, picked: Picked, cx: &mut Ctx) {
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
            let ready_ns = cx
                .log
                .watermarks()
                .ready_ns(info.topic.slot, timing.ordinal);
            if ready_ns.is_some() {
                sample.enter(Stage::Durable, timing.appended_ns);
            }
            let since_ns = ready_ns.map_or(timing.appended_ns, |it| it.min(timing.taken_ns));
            sample.enter(untaken, since_ns);
            sample.take(port, timing.taken_ns);
            if stopwatch.acked_ns().is_some() {
                sample.stopwatch = Some(stopwatch);
                report(&mut sample, &self.clock, info, cx);
            } else {
                sample.stopwatch = stopwatch.may_be_kept().then_some(stopwatch);
                self.insert(sample, cx);
            }
        }
    }

    /// Samples the entries that read leases have left untaken. Their consumers would
    /// have done that, and they are the ones that wait longest.
    pub(crate) fn add_untaken(&mut self, cursor: &Cursor, slot: TopicSlot, cx: &mut Ctx) {
        let (first, end) = (cursor.first_unread(), cx.log.ready_end(slot));
        let entries = end.saturating_sub(first);
        let strata = entries.isqrt().min(LONG_LIST as u64);
        for index in 0..strata {
            let [from, to] = [index, index + 1].map(|it| first + entries * it / strata);
            let ordinal = from + cx.sampler.picker.below(to - from);
            if cursor.state(ordinal) == State::Unread
                && let Some(meta) = cx.log.meta(slot, ordinal).filter(|it| it.appended_ns > 0)
            {
                let weight = meta.messages.saturating_mul((to - from) as u32);
                let mut sample = Sample::new(ordinal, weight, meta.arrived_ns);
                sample.enter(Stage::PermitWait, meta.appended_ns);
                self.insert(sample, cx);
            }
        }
        self.untaken_end = end;
    }

    /// Follows an entry that a look has found, unless an earlier one has.
    pub(super) fn add_found(&mut self, sample: Sample) {
        let is_new = self.found.iter().all(|it| it.ordinal != sample.ordinal);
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

    /// A pool has only a few stopwatches, so its workers time only some claims. For the other
    /// samples, the time until a look finds them claimed counts as a wait for a worker.
    pub(super) fn check_offers(&mut self, is_on_offer: impl Fn(u64) -> bool, now_ns: u64) {
        let untimed = |it: &&mut Sample| it.is_offered && it.stopwatch.is_none();
        for sample in self.list.iter_mut().chain(&mut self.found).filter(untimed) {
            sample.wait_for_worker(now_ns, !is_on_offer(sample.ordinal));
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
        let has_ended = |it: &mut Sample| !entries.update(it, &self.clock, cx);
        all - self.list.extract_if(indexes, has_ended).count()
    }

    fn advance(&mut self, mut entries: Entries<'_>, waiting: Stage, acked: u64, cx: &mut Ctx) {
        let elapsed_us = cx.now.us_since(self.clock.now_ns());
        self.clock.advance(waiting, cx.now.mono_ns);
        if !self.found.is_empty() {
            (self.found).retain_mut(|it| entries.update(it, &self.clock, cx));
        }
        // Entries after the window are unread, and can only have become durable.
        let in_window = self.index_of(entries.cursor.window().end());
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
            self.is_active = !self.found.is_empty();
            if let Some((own, permit)) = self.borrowed.take() {
                (cx.sampler).return_list(std::mem::replace(&mut self.list, own), permit);
            }
        }
    }

    /// Every update visits the samples of entries that stay unacked, which would slow down a fast stream
    /// beside them. So they are merged once the visits outrun the `credit`, which is one for each
    /// microsecond and each acked message.
    fn limit_work(&mut self, visited: usize, credit: u64, picker: &mut Picker) {
        let excess = visited.saturating_sub(SHORT_LIST) as u64;
        self.debt = (self.debt + excess).saturating_sub(credit);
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
    ready_end: u64,
    /// The last consumer that had no stopwatch to spare.
    refused: Option<Port>,
}

impl Entries<'_> {
    /// Moves a sample to the phase of its entry. Returns `false` if it has ended.
    #[inline]
    fn update(&mut self, sample: &mut Sample, clock: &QueueClock, cx: &mut Ctx) -> bool {
        let phase = match self.cursor.state(sample.ordinal) {
            State::Held(port) => Phase::Held(port),
            State::Committing => return true,
            State::Unread if sample.ordinal >= self.ready_end => return true,
            State::Unread | State::Replay => Phase::Queued,
            State::DeliveryDelay => Phase::Delayed,
            State::RedeliveryDelay => Phase::BackingOff,
            state @ (State::Acked | State::DeadLettering | State::Damaged) => {
                if matches!(sample.phase(), Phase::Held(_)) {
                    // The histograms cover only the entries that were acked after a delivery.
                    sample.weight *= u32::from(state == State::Acked);
                    report(sample, clock, self.info, cx);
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
fn report(sample: &mut Sample, clock: &QueueClock, info: &SubInfo, cx: &mut Ctx) {
    let (ended_ns, spent_ns) = sample.finish(clock);
    if let samples @ 1.. = sample.weight {
        cx.effects.push_back(Effect::Stages { spent_ns, samples });
    }
    if cx.sampler.slowest.is_some() {
        keep_if_slow(sample, (ended_ns, &spent_ns), info, cx);
    }
}

#[inline(never)]
fn keep_if_slow(
    sample: &Sample,
    (ended_ns, spent_ns): (u64, &StageTimes),
    info: &SubInfo,
    cx: &mut Ctx,
) {
    for (stage, &took_ns) in Stage::ALL.into_iter().zip(spent_ns) {
        if took_ns >= Slowest::SLOW_NS
            && let Some(slowest) = &mut cx.sampler.slowest
            && let Some(position) = cx.log.position(info.topic.slot, sample.ordinal)
        {
            let message = SlowMessage {
                topic: Arc::clone(&info.topic.name),
                subscription: Arc::clone(&info.name),
                position,
                attempt: sample.attempt,
                stage,
                took_ns,
                is_job: sample.is_job && stage == Stage::Acked,
                stages_ns: *spent_ns,
                ended_ns,
            };
            slowest.add(message, cx.now.mono_ns);
        }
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
            ready_end: cx.log.ready_end(self.slot()),
            refused: None,
        };
        let waiting = self.waiting_stage();
        (self.samples).advance(entries, waiting, self.stats.acked(), cx);
    }

    /// Returns the stage of entries that are durable and due but not yet delivered.
    fn waiting_stage(&self) -> Stage {
        let keys = self.selector.keyed_pool().map(|it| &it.queues);
        let are_keys_throttled = keys.is_some_and(|it| it.throttled_keys() > 0 && !it.has_turns());
        if self.rate.waits_for_tokens() || are_keys_throttled {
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
