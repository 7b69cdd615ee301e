//! Gaps: entries that were removed before a subscription could deliver them.
//!
//! A subscription meets one when it starts or seeks at entries that are gone, or when trimming
//! overtakes a reader. [`OnGap`] says whether it then skips them.

use std::ops::Range;

use pelton_metrics::Warning;
use pelton_storage::{Durability, Hints};

use super::Subscription;
use super::cursor::window::State;
use super::info::SubInfo;
use super::redelivery::timing::Lifetime;
use crate::api::{Effect, InitialPosition, OnGap, Policy, RequestError, SeekTo};
use crate::context::Ctx;
use crate::warning::Warner;

/// The first missing entry of a subscription that must not skip any, or `u64::MAX`. Dispatch ends there.
#[derive(Clone, Copy, Debug)]
struct Missing(u64);

impl Default for Missing {
    fn default() -> Missing {
        Missing(u64::MAX)
    }
}

impl Missing {
    #[inline(always)]
    fn get(self) -> Option<u64> {
        (self.0 < u64::MAX).then_some(self.0)
    }
}

/// How a subscription reports gaps.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    mode: OnGap,
    out_of_range: Warner,
    overtaken: Warner,
    missing: Missing,
    accepted: Option<Box<Accepted>>,
}

/// The state at a seek to the earliest entry. That seek asks for whatever is left, so the losses up to
/// then do not stop the subscription again.
#[derive(Debug)]
struct Accepted {
    /// The end of the topic.
    end: u64,
    wall_ms: u64,
    /// The messages that the subscription had delivered.
    delivered: u64,
    /// The end of the gaps that were found before. Damage shows only when an entry is read, so it is
    /// accepted only below this.
    found_end: u64,
}

impl Gaps {
    pub(super) fn set_mode(&mut self, mode: OnGap) {
        self.mode = mode;
    }

    pub(super) fn stops(&self) -> bool {
        self.mode == OnGap::Stop
    }

    /// Returns the end of the entries that may be delivered.
    #[inline(always)]
    pub(super) fn limit(&self, ready_end: u64) -> u64 {
        ready_end.min(self.missing.0)
    }

    #[inline(always)]
    pub(super) fn has_missing(&self) -> bool {
        self.missing.get().is_some()
    }

    fn warn(&mut self, kind: Warning, count: u64, names: (&str, Option<&str>), cx: &mut Ctx) {
        let warner = match kind {
            Warning::SeekOutOfRange => &mut self.out_of_range,
            _ => &mut self.overtaken,
        };
        if self.mode != OnGap::Ignore {
            warner.warn(kind, count, names, cx);
        }
    }

    /// Reports that trimming has removed messages that a reader had not been given.
    pub(super) fn warn_overtaken(&mut self, messages: u64, info: &SubInfo, cx: &mut Ctx) {
        if messages > 0 && info.topic.durability != Durability::NonPersistent {
            self.warn(Warning::ReaderOvertaken, messages, info.names(), cx);
        }
    }
}

impl Accepted {
    /// Expired and damaged entries stay in the log, so a seek backwards meets them again.
    fn was_lost_before(
        &self,
        ordinal: u64,
        state: State,
        hints: Option<Hints>,
        policy: &Policy,
    ) -> bool {
        let end_ms = hints.map_or(u64::MAX, |it| Lifetime::of(&it, policy).end_ms());
        (ordinal < self.end && end_ms <= self.wall_ms)
            || (ordinal < self.found_end && state == State::Damaged)
    }
}

impl Subscription {
    pub(crate) fn set_on_gap(&mut self, mode: OnGap) {
        self.gaps.set_mode(mode);
    }

    /// Fails if the subscription must not seek to this target, which has a gap after it.
    pub(crate) fn check_may_skip(&self, to: &SeekTo) -> Result<(), RequestError> {
        match self.gaps.stops() && !accepts_losses(to) {
            true => Err(self.info.topic.gap_error()),
            false => Ok(()),
        }
    }

    /// Ends a stop at a gap, before the cursor moves to `to`.
    pub(crate) fn reset_gaps(&mut self, to: &SeekTo, cx: &mut Ctx) {
        let earlier_end = self.gaps.accepted.take().map_or(0, |it| it.found_end);
        let missing_end = std::mem::take(&mut self.gaps.missing)
            .get()
            .map_or(0, |it| it + 1);
        self.backpressure.set_gap_hold(false, cx.now.mono_ns);
        if self.gaps.stops() && accepts_losses(to) {
            self.gaps.accepted = Some(Box::new(Accepted {
                end: cx.log.ready_end(self.slot()),
                wall_ms: cx.now.wall_ms,
                delivered: self.stats.delivered().1.0,
                found_end: earlier_end.max(missing_end),
            }));
        }
    }

    /// Reports that a start or a seek skips entries.
    pub(crate) fn warn_out_of_range(&mut self, cx: &mut Ctx) {
        let names = self.info.names();
        self.gaps.warn(Warning::SeekOutOfRange, 1, names, cx);
    }

    /// Records the gap, if the subscription must not skip entries and has yet to deliver one of these.
    /// Call it before they are removed.
    pub(super) fn stop_before(&mut self, ordinals: Range<u64>, cx: &mut Ctx) {
        if self.gaps.stops()
            && let Some(missing) = self.first_missed(ordinals, cx)
        {
            self.gaps.missing = Missing(missing);
            self.stop_if_at_gap(cx);
        }
    }

    /// Stops the subscription once it has delivered all entries before the first missing one.
    #[cold]
    pub(super) fn stop_if_at_gap(&mut self, cx: &mut Ctx) {
        let is_waiting = |state| matches!(state, State::Unread | State::Replay);
        if let Some(missing) = self.gaps.missing.get()
            && self.cursor.window().find(0..missing, is_waiting).is_none()
            && self.backpressure.set_gap_hold(true, cx.now.mono_ns)
        {
            for &port in self.ports() {
                let consumer = cx.consumers[port].id();
                cx.effects.push_back(Effect::Gap { consumer });
            }
        }
    }

    /// Returns the first undelivered entry among `ordinals` whose loss is not accepted, unless it
    /// follows a known gap.
    fn first_missed(&self, mut ordinals: Range<u64>, cx: &Ctx) -> Option<u64> {
        ordinals.end = self.gaps.limit(ordinals.end);
        let accepted = self.gaps.accepted.as_deref();
        // On a busy topic, more entries go between the seek and the reader's first permits. If those
        // stopped it, it might never get started.
        if let Some(accepted) = accepted.filter(|it| it.delivered == self.stats.delivered().1.0) {
            ordinals.start = ordinals.start.max(accepted.end);
        }
        let is_undelivered = |state| !matches!(state, State::Held(_));
        while !ordinals.is_empty() {
            let ordinal = (self.cursor.window()).find(ordinals.clone(), is_undelivered)?;
            if !accepted.is_some_and(|it| {
                it.was_lost_before(
                    ordinal,
                    self.cursor.state(ordinal),
                    cx.log.hints(self.slot(), ordinal),
                    &self.policy,
                )
            }) {
                return Some(ordinal);
            }
            ordinals.start = ordinal + 1;
        }
        None
    }
}

fn accepts_losses(to: &SeekTo) -> bool {
    matches!(to, SeekTo::Start(InitialPosition::Earliest))
}
