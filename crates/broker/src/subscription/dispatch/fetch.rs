//! Plans the reads for a pass that reached an entry on disk.
//!
//! The index shows which entries are deliverable and how many the permits, tokens and headroom
//! cover. Others are read only if they fill a gap that is cheaper than another read, or if a consumer
//! with few permits works through a backlog, and would otherwise wait for a read of each entry.

use pelton_flow::{Allowance, Budget, Stop};
use pelton_storage::{EntryBuf, Log, TopicSlot};

use super::backpressure::Backpressure;
use super::key_shared::hash_of;
use super::{Candidate, Pass};
use crate::api::Policy;
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::ids::Port;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;
use crate::subscription::redelivery::replay::Replay;
use crate::subscription::redelivery::timing::{Timing, Timings};

/// The most reads in one plan.
const RANGES_MAX: usize = 8;
/// Entries that a plan examines beyond those it may take.
const EXTRA_EXAMINED_MAX: usize = 1_024;
/// The bytes on disk that a read covers if it continues the previous one.
const CONTINUED_BYTES_MIN: u64 = 64 << 10;

#[derive(Debug, Default)]
struct Plan {
    /// Inclusive ordinal ranges, of which the first `used` are valid.
    ranges: [(u64, u64); RANGES_MAX],
    used: usize,
    /// True if the plan reached the size of a pass, so another pass will follow.
    is_full: bool,
}

impl Plan {
    /// Returns whether the consumer can take more than a pass of neighbouring entries.
    fn is_sequential(&self) -> bool {
        self.is_full && self.used == 1
    }
}

impl Subscription {
    /// Starts the reads for the consumer at `port`. Their completion, or a freed buffer, schedules
    /// the next pass.
    #[cold]
    #[inline(never)]
    pub(in crate::subscription) fn fetch(
        &mut self,
        next: Candidate,
        port: Port,
        allowance: Option<&Allowance>,
        cx: &mut Ctx,
    ) {
        let slot = self.info.topic.slot;
        let mut plan = self.planner().plan_for(next, port, allowance, cx);
        if plan.used == 1 && self.reads.is_continued_by(slot, next.ordinal, &cx.log) {
            plan.ranges[0].1 = self.planner().extend_read(plan.ranges[0], cx);
        }
        if next.state == State::Unread {
            self.reads.ahead.on_miss(next.ordinal);
        }
        let mut ahead_bytes = 0;
        if plan.is_sequential() {
            let (ramp, (first, last)) = (&self.reads.ahead, &mut plan.ranges[0]);
            let span_to = |last| cx.log.stored_span(slot, *first, last);
            let estimate = || span_to(*first).unwrap_or(0) * (*last - *first + 1);
            let span = span_to(*last).unwrap_or_else(estimate);
            if span > ramp.awaited_bytes() {
                *last = *first + (*last - *first) * ramp.awaited_bytes() / span;
            }
            ahead_bytes = ramp.fetched_bytes(self.policy.dispatcher_read_ahead_bytes);
        }
        self.reads.begin_wait(cx.now.mono_ns);
        for (number, &(first, last)) in plan.ranges[..plan.used].iter().enumerate() {
            let entries = u32::try_from(last - first + 1).unwrap_or(u32::MAX);
            let fetch = |log: &mut Log| log.fetch(slot, first, entries, ahead_bytes);
            // Only the first range holds dispatch up, so the others do not wait in line.
            let has_started = match number {
                0 => self.reads.start_in_turn(self.info.id, cx, fetch),
                _ => cx.scheduler.read_line.is_empty() && !fetch(&mut cx.log).is_refused(),
            };
            if !has_started {
                return;
            }
            self.reads.on_started(first..last + 1);
        }
    }

    /// Moves the read-ahead window on when dispatch enters a buffer that was read from
    /// disk, so that the disk works while the consumer does.
    #[cold]
    #[inline(never)]
    pub(in crate::subscription) fn read_ahead(
        &mut self,
        next: Candidate,
        block: &EntryBuf,
        port: Port,
        allowance: Option<&Allowance>,
        cx: &mut Ctx,
    ) {
        // A keyed pool does not take its jobs in the order of the topic, and plans its own reads.
        if self.selector.keyed_pool().is_some() {
            return;
        }
        let window_max = self.policy.dispatcher_read_ahead_bytes;
        let bytes = (self.reads.ahead).on_entered(block.capacity() as u64, window_max);
        if (self.planner().plan_for(next, port, allowance, cx)).is_sequential() {
            let from = next.ordinal + u64::from(block.len());
            let end = cx.log.read_ahead(self.slot(), from, bytes);
            self.reads.ahead.on_read_ahead(end);
        }
    }

    fn planner(&self) -> Planner<'_> {
        Planner {
            slot: self.slot(),
            policy: &self.policy,
            cursor: &self.cursor,
            replay: &self.replay,
            selector: &self.selector,
            backpressure: &self.backpressure,
            timings: self.timings(),
        }
    }
}

/// The parts of a subscription that tell which entries a pass could deliver.
struct Planner<'a> {
    slot: TopicSlot,
    policy: &'a Policy,
    cursor: &'a Cursor,
    replay: &'a Replay,
    selector: &'a Selector,
    backpressure: &'a Backpressure,
    timings: Timings<'a>,
}

impl Planner<'_> {
    /// Returns the last entry of a read that is extended to [`CONTINUED_BYTES_MIN`].
    ///
    /// It stops before a batch. Permits count messages, so a few batches can be many times what the
    /// consumer has asked for, and each of them already shares its read among its messages.
    fn extend_read(&self, (first, mut last): (u64, u64), cx: &Ctx) -> u64 {
        let (slot, log) = (self.slot, &cx.log);
        let bytes = CONTINUED_BYTES_MIN.min(self.policy.dispatcher_read_ahead_bytes);
        for ordinal in (last + 1..log.ready_end(slot)).take(EXTRA_EXAMINED_MAX) {
            let is_short = (log.stored_span(slot, first, last)).is_some_and(|it| it < bytes);
            if !is_short || !log.can_merge_reads(slot, last, ordinal) {
                break;
            }
            let is_waiting = matches!(self.cursor.state(ordinal), State::Unread | State::Replay);
            if is_waiting
                && self.timings.of(ordinal, cx) == Timing::Due
                && self.is_key_free(ordinal, cx)
            {
                if log.messages(slot, ordinal) != Some(1) {
                    break;
                }
                last = ordinal;
            }
        }
        last
    }

    fn plan_for(
        &self,
        next: Candidate,
        port: Port,
        allowance: Option<&Allowance>,
        cx: &Ctx,
    ) -> Plan {
        let consumer = &cx.consumers[port];
        let mut budget = Pass::new(self.policy)
            .budget(consumer.account().available())
            .with_headroom(self.backpressure.headroom(consumer.capped_unacked()));
        if let Some(allowance) = allowance {
            budget = budget.with_tokens(allowance);
        }
        match next.state {
            State::Replay => self.plan(next, self.replay.iter_from(next.ordinal), budget, cx),
            _ => self.plan(next, next.ordinal..cx.log.ready_end(self.slot), budget, cx),
        }
    }

    /// Chooses the ranges to read among `ordinals`, which ascend from `next`. That entry is always
    /// read, and later ones if a pass could deliver them within `budget`.
    fn plan(
        &self,
        next: Candidate,
        ordinals: impl Iterator<Item = u64>,
        mut budget: Budget,
        cx: &Ctx,
    ) -> Plan {
        let is_deliverable = |&ordinal: &u64| {
            self.cursor.state(ordinal) == next.state
                && self.timings.of(ordinal, cx) == Timing::Due
                && self.is_key_free(ordinal, cx)
        };
        let examined_max = self.policy.dispatcher_max_read_batch_size as usize + EXTRA_EXAMINED_MAX;
        let mut plan = Plan::default();
        (plan.ranges[0], plan.used) = ((next.ordinal, next.ordinal), 1);
        for ordinal in ordinals.take(examined_max).filter(is_deliverable) {
            let (messages, bytes) = self.cursor.cost(ordinal, self.slot, &cx.log);
            if let Err(stop) = budget.admit(messages, bytes) {
                plan.is_full = matches!(stop, Stop::Entries | Stop::Bytes);
                break;
            }
            let (_, last) = &mut plan.ranges[plan.used - 1];
            if ordinal <= *last + 1 || cx.log.can_merge_reads(self.slot, *last, ordinal) {
                *last = ordinal;
            } else if plan.used < RANGES_MAX {
                plan.ranges[plan.used] = (ordinal, ordinal);
                plan.used += 1;
            } else {
                break;
            }
        }
        plan
    }

    fn is_key_free(&self, ordinal: u64, cx: &Ctx) -> bool {
        let Selector::KeyShared(order) = self.selector else {
            return true;
        };
        let owner = order.free_owner(hash_of(&cx.log, self.slot, ordinal));
        let owner = owner.and_then(|port| cx.consumers.get(Port(port)));
        owner.is_some_and(Consumer::is_eligible)
    }
}
