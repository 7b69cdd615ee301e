//! Breaks down the latency of sampled entries, from arrival to ack.
//!
//! A sample is in exactly one [`Stage`] at a time and is updated after every pass and ack, so its
//! stages add up to its total latency. Two stages begin and end within a turn; the shard reads the
//! clock an extra time for those.

use std::ops::Range;

use pelton_flow::Timing;
use pelton_metrics::{Stage, StageTimes};
use pelton_storage::TopicSlot;

use crate::api::Effect;
use crate::context::Ctx;
use crate::ids::SubId;
use crate::subscription::Subscription;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;

/// The most samples that a subscription tracks at once.
const SAMPLES_MAX: usize = 8;

#[derive(Clone, Copy, Debug)]
struct Sample {
    ordinal: u64,
    stage: Stage,
    since_ns: u64,
    spent_ns: StageTimes,
    /// The weight: this sample plus the neighbors merged into it.
    samples: u32,
    /// A stage that was passed in this turn and has no duration yet.
    untimed: Option<Stage>,
}

impl Sample {
    fn new(ordinal: u64, arrived_ns: u64, samples: u32) -> Sample {
        Sample {
            ordinal,
            stage: Stage::Received,
            since_ns: arrived_ns,
            spent_ns: StageTimes::default(),
            samples,
            untimed: None,
        }
    }

    fn enter(&mut self, stage: Stage, now_ns: u64) {
        self.spent_ns[self.stage as usize] += now_ns.saturating_sub(self.since_ns);
        (self.stage, self.since_ns) = (stage, now_ns.max(self.since_ns));
    }
}

/// The samples of a subscription, in log order.
#[derive(Debug, Default)]
pub(crate) struct Samples(Vec<Sample>);

impl Samples {
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn remove(&mut self, ordinals: &Range<u64>) {
        self.0.retain(|sample| !ordinals.contains(&sample.ordinal));
    }

    pub(crate) fn remove_unread(&mut self, cursor: &Cursor) {
        (self.0).retain(|sample| cursor.state(sample.ordinal) != State::Unread);
    }

    /// Merges the two lightest neighbors if full. Dropping the new sample instead would sample
    /// least when latency is highest (coordinated omission).
    fn reserve(&mut self) {
        let all = &mut self.0;
        if all.len() < SAMPLES_MAX {
            // With many topics, most subscriptions never get a second sample. Any other takes all the room
            // at once, so that a later burst allocates nothing.
            let capacity = if all.capacity() == 0 { 1 } else { SAMPLES_MAX };
            return all.reserve_exact(capacity - all.len());
        }
        let pairs = all.windows(2).zip(0..);
        let sums = pairs.map(|(pair, at)| (pair[0].samples.saturating_add(pair[1].samples), at));
        let (samples, at) = sums.min().expect("at least two samples");
        all.remove(at + usize::from(all[at].samples > all[at + 1].samples));
        all[at].samples = samples;
    }

    fn push(&mut self, sample: Sample) {
        self.reserve();
        self.0.push(sample);
    }

    /// Starts tracking an entry that was just appended, or that its producer did at `appended_ns`.
    pub(crate) fn start(
        &mut self,
        id: SubId,
        ordinal: u64,
        arrived_ns: u64,
        appended_ns: Option<u64>,
        cx: &mut Ctx,
    ) {
        let mut sample = Sample::new(ordinal, arrived_ns, 1);
        if let Some(appended_ns) = appended_ns {
            sample.enter(Stage::Planned, appended_ns);
        } else {
            sample.untimed = Some(Stage::Appended);
            sample.enter(Stage::Durable, cx.now.mono_ns);
            cx.sampler.request_clock(id, cx.now.mono_ns);
        }
        self.push(sample);
    }

    /// Reports a sample that a leased consumer has taken, or tracks it until its ack.
    pub(crate) fn adopt(&mut self, timing: Timing, cursor: &Cursor, cx: &mut Ctx) {
        let mut sample = Sample::new(timing.ordinal, timing.arrived_ns, timing.weight);
        sample.enter(Stage::HandedOver, timing.appended_ns);
        sample.enter(Stage::Acked, timing.taken_ns);
        if let Some(acked_ns) = timing.acked_ns {
            sample.enter(Stage::Acked, acked_ns);
            let (spent_ns, samples) = (sample.spent_ns, sample.samples);
            cx.effects.push_back(Effect::Stages { spent_ns, samples });
        } else if cursor.state(timing.ordinal) != State::Acked {
            self.push(sample);
        }
    }

    /// Samples the entries that read leases have left untaken. Their consumers would
    /// have done that, and they are the ones that wait longest.
    pub(crate) fn add_untaken(&mut self, cursor: &Cursor, slot: TopicSlot, cx: &Ctx) {
        let (first, end) = (cursor.first_unread(), cx.log.end(slot));
        let meta = |ordinal| cx.log.meta(slot, ordinal);
        let Some((oldest, newest)) = (first < end)
            .then(|| meta(first).zip(meta(end - 1)))
            .flatten()
        else {
            return;
        };
        let interval_ns = cx.sampler.interval_ns(1);
        if cx.now.mono_ns.saturating_sub(oldest.appended_ns) < interval_ns {
            return;
        }
        let intervals = 1 + newest.appended_ns.saturating_sub(oldest.appended_ns) / interval_ns;
        let weight = intervals.min(end - first);
        let count = weight.min(SAMPLES_MAX as u64);
        for index in 0..count {
            let ordinal = first + (end - first) * index / count;
            let is_unread = cursor.state(ordinal) == State::Unread;
            let Some(meta) = meta(ordinal).filter(|_| is_unread) else {
                continue;
            };
            let samples = u32::try_from((weight + index) / count).unwrap_or(u32::MAX);
            let mut sample = Sample::new(ordinal, meta.arrived_ns, samples);
            sample.enter(Stage::Planned, meta.appended_ns);
            self.push(sample);
        }
    }

    /// Ends the stages that were passed within this turn at `at_ns`.
    pub(crate) fn end_untimed_stages(&mut self, at_ns: u64) {
        for sample in &mut self.0 {
            if let Some(passed) = sample.untimed.take() {
                let next = std::mem::replace(&mut sample.stage, passed);
                sample.enter(next, at_ns);
            }
        }
    }

    /// Moves each sample to the stage of its entry, and reports those that are acked.
    fn advance(
        &mut self,
        id: SubId,
        cursor: &Cursor,
        ready_end: u64,
        waiting_stage: Stage,
        cx: &mut Ctx,
    ) {
        self.0.retain_mut(|entry| {
            let state = cursor.state(entry.ordinal);
            let stage = match state {
                // Only entries acked after a delivery are measured.
                State::Acked if entry.stage != Stage::Acked => return false,
                State::DeadLettering | State::Damaged => return false,
                State::Held(_) | State::Acked | State::Committing => Stage::Acked,
                State::RedeliveryDelay | State::DeliveryDelay => Stage::Planned,
                State::Unread if entry.ordinal >= ready_end => Stage::Durable,
                State::Unread | State::Replay => waiting_stage,
            };
            let was_delivered = stage == Stage::Acked && entry.stage != stage;
            entry.enter(stage, cx.now.mono_ns);
            if was_delivered {
                entry.untimed = Some(Stage::HandedOver);
                cx.sampler.request_clock(id, cx.now.mono_ns);
            }
            if state == State::Acked {
                let (spent_ns, samples) = (entry.spent_ns, entry.samples);
                cx.effects.push_back(Effect::Stages { spent_ns, samples });
            }
            state != State::Acked
        });
    }
}

impl Subscription {
    #[inline(always)]
    pub(crate) fn update_samples(&mut self, cx: &mut Ctx) {
        if !self.samples.is_empty() {
            self.advance_samples(cx);
        }
    }

    #[cold]
    fn advance_samples(&mut self, cx: &mut Ctx) {
        let ready_end = cx.log.ready_end(self.slot());
        let waiting_stage = self.waiting_stage();
        self.samples
            .advance(self.info.id, &self.cursor, ready_end, waiting_stage, cx);
    }

    /// Returns the stage of entries that are durable and due but not yet delivered.
    fn waiting_stage(&self) -> Stage {
        if self.rate.waits_for_tokens() {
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
