//! Gaps: entries that were removed or damaged before a subscription could deliver them.
//!
//! When dispatch reaches one, it tells the consumers whose [`OnGap`] asks for that. If all of them do, it
//! then waits until one has reported the gap, so that the error comes between the entries around
//! it. What a policy drops on purpose is no gap, and is not recorded here.

use std::ops::Range;

use pelton_ordered::OrderedSet;

use super::Subscription;
use super::cursor::Cursor;
use super::cursor::window::State;
use super::redelivery::timing::Lifetime;
use crate::api::{ConsumerId, Effect, OnGap};
use crate::context::Ctx;
use crate::ids::Port;

/// The gaps that a subscription has yet to get past.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    ahead: Option<Box<Ahead>>,
    /// After a start at the earliest entry: the end of the topic, and the messages delivered by then.
    ///
    /// That start asks for whatever is left. On a busy topic more entries go before the first
    /// delivery, and those are no gap either.
    earliest: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
struct Ahead {
    /// The first missing ordinal of each gap. There is at least one.
    starts: OrderedSet<u64>,
    /// The consumers that know of the first.
    told: Vec<ConsumerId>,
}

/// Returns whether any of these entries is ready to be delivered.
fn has_waiting(cursor: &Cursor, ordinals: Range<u64>) -> bool {
    let is_waiting = |state| matches!(state, State::Unread | State::Replay);
    cursor.window().find(ordinals, is_waiting).is_some()
}

impl Gaps {
    /// Returns the end of the entries that may be delivered.
    #[inline(always)]
    pub(super) fn limit(&self, ready_end: u64) -> u64 {
        match &self.ahead {
            None => ready_end,
            Some(ahead) => ahead
                .starts
                .first()
                .map_or(ready_end, |&it| it.min(ready_end)),
        }
    }

    #[inline(always)]
    pub(super) fn has_missing(&self) -> bool {
        self.ahead.is_some()
    }

    /// Records a gap, unless it only extends the previous one.
    pub(super) fn add(&mut self, start: u64, cursor: &Cursor) {
        let starts = &mut self.ahead.get_or_insert_default().starts;
        let previous = starts.range(..=start).next_back();
        if previous.is_none_or(|&it| has_waiting(cursor, it..start)) {
            starts.insert(start);
        }
    }

    /// Forgets the first gap, and those that no entry separates from it.
    fn pass(&mut self, cursor: &Cursor) {
        let Some(ahead) = &mut self.ahead else { return };
        ahead.told.clear();
        let first = ahead.starts.pop_first().unwrap_or(0);
        while (ahead.starts.first()).is_some_and(|&it| !has_waiting(cursor, first..it)) {
            ahead.starts.pop_first();
        }
        self.ahead.take_if(|it| it.starts.is_empty());
    }
}

impl Subscription {
    /// Forgets the gaps of a cursor that is being placed, at the `earliest` entry or elsewhere.
    pub(crate) fn reset_gaps(&mut self, is_earliest: bool, cx: &mut Ctx) {
        let state = (cx.log.ready_end(self.slot()), self.stats.delivered().1.0);
        self.gaps = Gaps {
            ahead: None,
            earliest: is_earliest.then_some(state),
        };
        self.backpressure.set_gap_hold(false, cx.now.mono_ns);
    }

    /// Records a gap if a reader has yet to deliver one of these entries. Call it before they are removed,
    /// and [`Subscription::stop_if_at_gap`] afterwards.
    pub(crate) fn stop_before(&mut self, mut ordinals: Range<u64>, cx: &Ctx) {
        let is_told = |&port: &Port| cx.consumers[port].on_gap() != OnGap::Skip;
        if self.is_keeper() || !self.ports().iter().any(is_told) {
            return;
        }
        let delivered = self.stats.delivered().1.0;
        if let Some((end, _)) = self.gaps.earliest.filter(|it| it.1 == delivered) {
            ordinals.start = ordinals.start.max(end);
        }
        let is_undelivered = |state| !matches!(state, State::Held(_) | State::Damaged);
        while !ordinals.is_empty()
            && let Some(ordinal) = self.cursor.window().find(ordinals.clone(), is_undelivered)
        {
            let hints = cx.log.hints(self.slot(), ordinal);
            if hints.is_none_or(|it| Lifetime::of(&it, &self.policy).end_ms() > cx.now.wall_ms) {
                return self.gaps.add(ordinal, &self.cursor);
            }
            ordinals.start = ordinal + 1;
        }
    }

    /// Tells the consumers of the first gap, once the entries before it are delivered. Returns whether
    /// dispatch has to wait for one of them.
    #[cold]
    pub(super) fn stop_if_at_gap(&mut self, cx: &mut Ctx) -> bool {
        let (missing, is_single) = (self.gaps.limit(u64::MAX), self.members.kind().is_single());
        // Standbys have missed nothing.
        let ports = match is_single {
            true => Vec::from_iter(self.selector.active()),
            false => self.ports().to_vec(),
        };
        let is_ahead = is_single && has_waiting(&self.cursor, 0..missing);
        let position = (self.reads.is_damaged(missing))
            .then(|| cx.log.position(self.slot(), missing))
            .flatten();
        let is_reached = !is_ahead && !ports.is_empty();
        let Some(ahead) = self.gaps.ahead.as_mut().filter(|_| is_reached) else {
            self.backpressure.set_gap_hold(false, cx.now.mono_ns);
            return false;
        };
        let mut waits = true;
        for consumer in ports.into_iter().map(|it| &cx.consumers[it]) {
            waits &= consumer.on_gap() == OnGap::Stop;
            if consumer.on_gap() == OnGap::Stop && !ahead.told.contains(&consumer.id()) {
                let consumer = consumer.id();
                ahead.told.push(consumer);
                cx.effects.push_back(Effect::Gap { consumer, position });
            }
        }
        match waits {
            true => _ = self.backpressure.set_gap_hold(true, cx.now.mono_ns),
            false => self.pass_gap(None, cx),
        }
        waits
    }

    /// Goes on after the first gap. A consumer that asks for that must have been told of it.
    #[cold]
    pub(super) fn pass_gap(&mut self, by: Option<ConsumerId>, cx: &mut Ctx) {
        if (self.gaps.ahead.as_ref()).is_some_and(|it| by.is_none_or(|id| it.told.contains(&id))) {
            self.gaps.pass(&self.cursor);
            self.backpressure.set_gap_hold(false, cx.now.mono_ns);
            self.schedule(cx);
        }
    }
}
