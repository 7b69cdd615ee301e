//! Widens the terms of read leases, and answers a consumer that has stopped at them.
//!
//! Every stop leads to wider terms or to a pass. The one exception is a Key_Shared consumer at the
//! look-ahead limit, which a pass could not help either. It waits until the others have moved.

use pelton_flow::{Amounts, Filter, Judge, Judgement, LeaseTerms, Spent, Unlimited};
use pelton_storage::{Log, TailRun, TopicSlot};

use super::{LeaseGroup, Lessee, TokenSource};
use crate::context::Ctx;
use crate::sampling::LESSEE_INTERVAL_NS;
use crate::subscription::Subscription;
use crate::subscription::dispatch::backpressure::Backpressure;

impl Lessee {
    /// Returns what the terms still allow the consumer to take, as of the last reconciliation.
    fn room(&self) -> Amounts {
        let totals = self.lease.terms().load().totals;
        totals.zip(self.taken, u64::saturating_sub)
    }

    /// Judges the entry at the cursor by the present terms.
    pub(super) fn judge_next(&self, slot: TopicSlot, log: &Log) -> Option<Judgement> {
        let TailRun {
            block, first_slot, ..
        } = log.tail_run(slot, self.reconciled, 1)?;
        let entry = block.appended_from(first_slot, self.reconciled).next()?;
        let mut judge = Judge::new(Unlimited)
            .with_filter(&self.lease.rules().filter)
            .with_end(self.lease.terms().load().end)
            .with_room(self.room());
        Some(judge.judge(&entry))
    }

    /// Returns the first ordinal that a consumer which takes turns has no permit or headroom for.
    fn end_of_permits(&self, consumers: u32, turn: u32, caps: &Backpressure, cx: &Ctx) -> u64 {
        let (consumers, turn) = (u64::from(consumers), u64::from(turn));
        let next = self.reconciled + (consumers + turn - self.reconciled % consumers) % consumers;
        let consumer = &cx.consumers[self.port];
        let headroom = caps.own_headroom(consumer.capped_unacked());
        let permits = consumer.account().available().min(headroom).max(0);
        next.saturating_add(permits.cast_unsigned() * consumers)
    }
}

impl LeaseGroup {
    /// Returns the ordinal at which all consumers have to stop.
    fn end(&self, look_ahead: impl FnOnce() -> u64, caps: &Backpressure, cx: &Ctx) -> u64 {
        let end_of = |lessee: &Lessee| match lessee.lease.rules().filter {
            // A pass would give the entry to another consumer.
            Filter::Turn { consumers, turn } => lessee.end_of_permits(consumers, turn, caps, cx),
            Filter::All | Filter::Hashes(_) => u64::MAX,
        };
        match self.each[0].lease.rules().filter {
            // In the worst case, every further entry is left behind for a consumer that is slow.
            Filter::Hashes(_) => {
                (self.front).saturating_add(look_ahead().saturating_sub(self.left_behind))
            }
            _ => self.each.iter().map(end_of).min().unwrap_or(u64::MAX),
        }
    }
}

impl Subscription {
    /// Returns what the rate limits allow the leases, or `None` if they need passes.
    pub(super) fn reserve_tokens(
        &self,
        spent: Spent,
        tokens: &mut impl TokenSource,
        cx: &mut Ctx,
    ) -> Option<Amounts> {
        match self.rate.is_limited() {
            true => tokens.reserve(self, spent, cx),
            false => Some(Amounts::UNLIMITED),
        }
    }

    /// Brings the terms up to date at the end of a turn. Returns `false` if the leases have to be
    /// revoked instead.
    ///
    /// A consumer that has reached its terms reports that once and then sleeps. So this must either
    /// let it go on and wake it, or hand the subscription back to passes.
    pub(crate) fn renew_terms(&mut self, tokens: &mut impl TokenSource, cx: &mut Ctx) -> bool {
        // Something may have happened in this turn that only a pass can handle, such as a
        // redelivery that has become due.
        if self.lessees(cx).is_err() {
            return false;
        }
        let leases = self.lease_state.open.as_mut().expect("it is leased");
        let is_rated = leases.each[0].lease.rules().is_rated;
        let spent = std::mem::take(&mut leases.spent);
        let room = self.reserve_tokens(spent, tokens, cx);
        // Either the rate limits cannot spare tokens for a lease, or a limit now applies to leases
        // that were granted without one. Their rules are fixed, and their consumers do not record
        // the times of their takes.
        let Some(room) = room.filter(|&room| is_rated || room == Amounts::UNLIMITED) else {
            return false;
        };
        self.widen_terms(room, cx);
        // The terms end where a lessee's permits do. If an entry lies beyond even the widened ones,
        // a pass would give it to a consumer of a lower priority, which has no lease.
        let overflows = |it: &Lessee| it.lease.terms().load().end < cx.log.ready_end(self.slot());
        let lower_level_is_due = self.has_lower_levels() && overflows(&self.lease_state.each()[0]);
        !lower_level_is_due && self.lease_state.answer_needs(self.slot(), cx)
    }

    /// Gives the leases all that the limits allow. `room` is what their rate tokens still pay for.
    ///
    /// A consumer may be acting on its old terms at this moment, so an amount that was once granted
    /// cannot be moved to another consumer. Each lease is therefore topped up towards an equal
    /// `share` of the room, but only from the part that no lease holds yet (`free`). Together they
    /// then never get more than the room.
    pub(super) fn widen_terms(&self, mut room: Amounts, cx: &Ctx) {
        let leases = self.lease_state.open.as_ref().expect("it is leased");
        let lessees = leases.each.len() as u64;
        // The cap on the subscription's unacked messages is common to all consumers. Several have
        // to divide it like the tokens. For a sole consumer it is simply part of `received` below.
        let headroom = self.backpressure.total_headroom();
        if lessees > 1 && headroom < i64::MAX {
            room.messages = room.messages.min(headroom.cast_unsigned());
        }
        // An unlimited amount stays unlimited, however it is divided.
        let divide = |all: u64, by: fn(u64, u64) -> u64, other| match all {
            u64::MAX => all,
            _ => by(all, other),
        };
        let share = room.zip(room, |all, _| divide(all, u64::div_ceil, lessees));
        let minus = |all, part| divide(all, u64::saturating_sub, part);
        let mut free = (leases.each.iter()).fold(room, |free, it| free.zip(it.room(), minus));
        let end = leases.end(
            || self.members.look_ahead(&self.policy),
            &self.backpressure,
            cx,
        );
        let tails = cx.scheduler.tails.listed().len();
        for lessee in &leases.each {
            let (consumer, old) = (&cx.consumers[lessee.port], lessee.lease.terms().load());
            let added = share.zip(lessee.room(), minus).zip(free, u64::min);
            free = free.zip(added, minus);
            let headroom = match lessees {
                1 => self.backpressure.headroom(consumer.capped_unacked()),
                _ => self.backpressure.own_headroom(consumer.capped_unacked()),
            };
            lessee.lease.terms().store(LeaseTerms {
                received: (consumer.account().delivered()).saturating_add_signed(headroom),
                end: end.max(old.end),
                totals: old.totals.zip(added, u64::saturating_add),
            });
            // Each lessee takes its own latency samples, so with several each takes fewer.
            let interval_ns = LESSEE_INTERVAL_NS * tails.max(1) as u64 * lessees;
            lessee.lease.set_sample_interval_ns(interval_ns);
        }
    }
}
