//! Explains why a subscription or consumer receives nothing.
//!
//! Reasons are derived on request from the state that dispatch uses, without changing it.

use pelton_ordered::CompactSort;

use super::keys;
use super::running::Jobs;
use crate::api::{Explanation, MemoryPart, Reason, SubscriptionKind, Why};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::ids::Port;
use crate::selector::Selector;
use crate::subscription::cursor::window::{State, Window};
use crate::subscription::dispatch::reads::read_failed;
use crate::subscription::members::Members;
use crate::subscription::redelivery::timing::Timing;
use crate::subscription::{SubInfo, Subscription};

/// The order in which reasons are listed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// It holds up the subscription or a consumer.
    General,
    /// It concerns some keys or entries. A key is also busy while its jobs wait for a worker, so a
    /// general reason may be the cause.
    Specific,
    /// It only follows from others, and so explains no stall by itself.
    Consequence,
}

fn rank(reason: &Reason) -> Rank {
    match reason.why {
        Why::KeyBusy { .. }
        | Why::KeyRateLimited { .. }
        | Why::KeyPaused { .. }
        | Why::WorkersHung { .. }
        | Why::JobRunning { .. }
        | Why::DeadLetterBlocked { .. }
        | Why::Damaged { .. } => Rank::Specific,
        Why::KeyQueued { .. } => Rank::Consequence,
        _ => Rank::General,
    }
}

impl Selector {
    fn failover_wait(&self, info: &SubInfo, cx: &Ctx) -> Option<Reason> {
        let Selector::Failover(election) = self else {
            return None;
        };
        let wait = election.takeover()?;
        let old = info.consumer_at(Port(wait.old), cx);
        let why = Why::FailoverWait {
            old: old.map(|consumer| consumer.name().to_owned()),
            new: info.consumer_at(Port(wait.new), cx)?.name().to_owned(),
            until_unix_ms: cx.now.wall_ms_at(wait.until_ns),
            old_unacked: old.map_or(0, |consumer| consumer.unacked()),
        };
        Some(cx.now.reason(wait.since_ns, why))
    }
}

impl Members {
    /// Names the Shared consumer that has prefetched the entries for which others wait.
    fn held_backlog(&self, window: &Window, cx: &Ctx) -> Option<Reason> {
        if self.kind() != SubscriptionKind::Shared {
            return None;
        }
        let consumers = || self.attached(cx);
        let idle = consumers()
            .filter(|it| it.unacked() == 0 && it.blocked_by().is_none())
            .count() as u32;
        // A consumer that asks for more has started all of its entries.
        let holder = consumers()
            .filter(|it| it.accepts_leases() && !it.account().is_asking())
            .max_by_key(|it| it.unacked())
            .filter(|it| idle > 0 && it.unacked() > 1)?;
        // A single batch could not be shared.
        let is_held = |it| it == State::Held(holder.port());
        window
            .runs(window.floor()..u64::MAX, is_held)
            .flatten()
            .nth(1)?;
        let why = Why::BacklogHeld {
            consumer: holder.name().to_owned(),
            unacked: holder.unacked(),
            idle,
        };
        Some(holder.reason(why, cx.now))
    }
}

impl Subscription {
    pub(crate) fn explanation(&self, reasons: Vec<Reason>) -> Explanation {
        Explanation {
            topic: self.info.topic.name.to_string(),
            subscription: self.info.name.to_string(),
            kind: self.members.kind(),
            reasons,
        }
    }

    /// Lists every reason, those for the whole subscription first. The caller describes the shared
    /// limits.
    ///
    /// A scheduled pass does not count as progress, since every publish schedules one.
    pub(crate) fn reasons(
        &self,
        engine_cap: Why,
        rate_limits: Vec<Reason>,
        cx: &Ctx,
    ) -> Vec<Reason> {
        let mut reasons = self.common_reasons(Some(engine_cap), rate_limits, cx);
        // Entries wait for their timers even while a newer entry is being stored or dispatched.
        for timer in self.timer_reasons(cx) {
            if !reasons.contains(&timer) {
                reasons.push(timer);
            }
        }
        let cap = self.backpressure.consumer_cap();
        reasons.extend(
            self.members
                .attached(cx)
                .filter_map(|it| it.explain(cap, cx.now)),
        );
        if let Some(held) = self.members.held_backlog(self.cursor.window(), cx) {
            reasons.retain(|it| !matches!(it.why, Why::CaughtUp { .. }));
            reasons.push(held);
        }
        self.pools.explain(&mut reasons, cx);
        let jobs = Jobs::new(&self.cursor, &self.pools);
        jobs.explain(self.slot(), self.stats.sent_ns(), &mut reasons, cx);
        reasons.extend(self.letters().reason(cx));
        reasons.extend(self.reads.damage_reason(self.slot(), cx));
        reasons.compact_sort_by_key(rank);
        reasons
    }

    /// Returns whether there are entries and a ready consumer, but no scheduled pass and no reason.
    /// Ignores rate limits.
    pub(crate) fn looks_stuck(&self, cx: &Ctx) -> bool {
        let is_free = |consumer: &Consumer| consumer.blocked_by().is_none();
        let has_entries = || {
            self.replay.entries() > 0
                || self.cursor.first_unread() < cx.log.ready_end(self.slot())
                || self.per_entry.chunks.parked() > 0 && self.members.attached(cx).all(is_free)
        };
        let has_consumer = || match self.selector.active() {
            Some(slot) => self.info.consumer_at(slot, cx).is_some_and(is_free),
            None => self.members.attached(cx).any(is_free),
        };
        !self.is_scheduled()
            && has_entries()
            && has_consumer()
            && !self.backpressure.has_engine_hold()
            && self
                .common_reasons(None, Vec::new(), cx)
                .iter()
                .all(|it| rank(it) == Rank::Consequence)
    }

    /// Lists what blocks the subscription as a whole.
    fn common_reasons(
        &self,
        engine_cap: Option<Why>,
        rate_limits: Vec<Reason>,
        cx: &Ctx,
    ) -> Vec<Reason> {
        let mut reasons = Vec::new();
        reasons.extend(cx.poisoned_reason());
        reasons.extend(self.seeks.reason(self.slot(), cx));
        reasons.extend(self.backpressure.pause_reason(cx.now));
        if self.ports().is_empty() {
            reasons.push(cx.now.reason(self.stats.no_consumer_ns(), Why::NoConsumer));
        }
        let ranges = Why::AckRangesFull {
            ranges: self.cursor.ack_ranges(),
            limit: self.policy.managed_ledger_max_unacked_ranges_to_persist,
        };
        let memory = MemoryPart::Tracking.full(cx.tracking.memory(), (None, None));
        let sent_ns = self.stats.sent_ns();
        reasons.extend(
            self.backpressure
                .reasons(engine_cap, ranges, memory, sent_ns, cx.now),
        );
        if let Some(since_ns) = self.backpressure.memory_hold_ns()
            && let Some(entries) = self.usage().waiting_in_excess(&cx.log)
        {
            reasons.push(cx.now.reason(since_ns, Why::RetriesFull { entries }));
        }
        reasons.extend(rate_limits);
        reasons.extend(self.selector.failover_wait(&self.info, cx));
        if let Some(probation) = self.probation.as_ref().filter(|_| !self.ports().is_empty()) {
            reasons.extend(probation.reason(
                self.selector.first_unblocked(&self.replay, &self.cursor),
                &self.info,
                cx,
            ));
        }
        let unreadable = self.reads.first_unreadable();
        reasons.extend(unreadable.and_then(|ordinal| read_failed(ordinal, self.slot(), cx)));
        reasons.extend(self.next_entry_reason(cx));
        if let Selector::KeyShared(order) = &self.selector {
            let limit = self.members.look_ahead(&self.policy);
            let whys = keys::explain_order(order, limit, self.ports(), &self.info, cx).into_iter();
            reasons.extend(whys.map(|it| cx.now.reason(self.stats.stalled_ns(), it)));
        } else if let Selector::KeyedPool(pool) = &self.selector
            && !self.ports().is_empty()
        {
            let whys = keys::explain(pool, self.slot(), cx).into_iter();
            reasons.extend(whys.map(|it| cx.now.reason(self.stats.stalled_ns(), it)));
        }
        reasons
    }

    /// Returns what the next entry waits for, other than a consumer.
    pub(in crate::subscription) fn next_entry_reason(&self, cx: &Ctx) -> Option<Reason> {
        let position = |ordinal| cx.log.position(self.slot(), ordinal);
        let read_reason = |ordinal| {
            let memory = self.memory.reason(self.slot(), ordinal, cx);
            memory.or_else(|| self.reads.reason(ordinal, self.slot(), cx))
        };
        if let Some(reason) = self.delayed.awaited().and_then(read_reason) {
            return Some(reason);
        }
        if self.members.kind().is_single() {
            let next = self.replay.first_waiting(self.cursor.first_unread());
            if self.per_entry.history.has_delayed_before(next) {
                return self.timer_reasons(cx).next();
            }
            if !self.members.parks_delayed(&self.policy)
                && let Timing::NotBefore(next_due_unix_ms) = self.timings().of(next, cx)
            {
                let why = Why::Delayed {
                    entries: 1,
                    next_due_unix_ms,
                };
                return Some(cx.now.reason(self.stats.stalled_ns(), why));
            }
        }
        if let Some(ordinal) = self.replay.next_for(&self.selector) {
            return read_reason(ordinal);
        }
        let (ready_end, end) = (cx.log.ready_end(self.slot()), cx.log.end(self.slot()));
        let pool = self.selector.keyed_pool();
        let next = self
            .cursor
            .first_unread_from(pool.map_or(self.cursor.read(), |it| it.scan.next));
        if next < ready_end {
            return read_reason(next);
        }
        if next < end {
            let appended_ns = cx
                .log
                .meta(self.slot(), next)
                .map(|it| it.appended_ns)
                .filter(|&ns| ns > 0)
                .unwrap_or(self.stats.sent_ns());
            let (position, age_us) = (position(next), cx.now.us_since(appended_ns));
            let why = Why::AwaitDurable { position, age_us };
            return Some(cx.now.reason(self.stats.sent_ns().max(appended_ns), why));
        }
        if let Some(timer) = self.timer_reasons(cx).next() {
            return Some(timer);
        }
        if self.replay_entries() + self.per_entry.history.delayed_entries() > 0
            || pool.is_some_and(|it| it.queues.queued() > 0)
        {
            return None; // They wait for their keys, their chunk owners or the search after a crash.
        }
        let position = cx.log.position_before(self.slot(), ready_end);
        Some(
            cx.now
                .reason(self.stats.sent_ns(), Why::CaughtUp { position }),
        )
    }

    fn timer_reasons(&self, cx: &Ctx) -> impl Iterator<Item = Reason> {
        let position_of = |ordinal| cx.log.position(self.slot(), ordinal);
        let redelivery = (self.per_entry.history).reason(position_of, self.stats.sent_ns(), cx.now);
        let delayed = self.delayed.next_due_ms().map(|next_due_unix_ms| {
            let why = Why::Delayed {
                entries: self.delayed.entries(),
                next_due_unix_ms,
            };
            cx.now.reason(self.stats.stalled_ns(), why)
        });
        redelivery.into_iter().chain(delayed)
    }
}
