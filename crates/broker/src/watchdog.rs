//! Detects and counts defects: subscriptions that are stuck without a reason, and permits that do
//! not add up.
//!
//! The watchdog sets no timer until it has a suspect. The shard runs it in turns that happen
//! anyway, so an idle engine sleeps. The simulator never runs it, so that a lost wake-up fails the
//! run.

use crate::context::Ctx;
use crate::rate_limit::RateLimits;
use crate::scheduler::Timer;
use crate::subscription::{Subscription, Subscriptions};

/// The interval between rounds, and between suspicion and rescue, since a grant may be in transit.
const ROUND_NS: u64 = 1_000_000_000;
/// A subscription with a delivery this recent is not suspected.
const IDLE_NS: u64 = 100_000_000;
/// Subscriptions checked per call, to keep the turn short.
const BATCH: u32 = 1_024;

/// The defects detected since the last [`crate::Broker::take_faults`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Attachments whose permits did not add up when they ended.
    pub permit_violations: u64,
    /// Subscriptions that the watchdog had to wake.
    pub rescues: u64,
    /// `topic/subscription` of the last of them.
    pub last_rescued: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    /// The index at which the round continues; 0 between rounds.
    next: u32,
    next_round_ns: u64,
    faults: Faults,
}

impl Watchdog {
    pub(crate) fn take_faults(&mut self) -> Faults {
        std::mem::take(&mut self.faults)
    }

    pub(crate) fn count_permit_violations(&mut self, count: u64) {
        self.faults.permit_violations += count;
    }

    /// Checks the next batch of subscriptions.
    pub(crate) fn run_watchdog(
        &mut self,
        limits: &RateLimits,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let (first, next_round_ns) = (self.next, cx.now.mono_ns + ROUND_NS);
        if first == 0 {
            if cx.now.mono_ns < self.next_round_ns {
                return;
            }
            self.next_round_ns = next_round_ns;
        }
        let end = subs.id_bound().min(first + BATCH);
        self.next = if end < subs.id_bound() { end } else { 0 };
        for index in first..end {
            if let Some(sub) = subs.at(index) {
                sub.check_ack_ranges(cx);
                if let Some(timer) = suspect(sub, limits, cx) {
                    cx.scheduler.timers.insert(timer, next_round_ns);
                }
            }
        }
    }

    /// Wakes a suspect and all its consumers, if it has made no progress since `timer` was set.
    pub(crate) fn rescue(
        &mut self,
        timer: Timer,
        sub: &mut Subscription,
        limits: &RateLimits,
        cx: &mut Ctx,
    ) {
        if suspect(sub, limits, cx) == Some(timer) {
            self.faults.rescues += 1;
            self.faults.last_rescued = Some(full_name(sub));
            sub.wake_consumers(cx);
        }
    }

    /// Returns the name of a subscription that is stuck right now.
    pub(crate) fn find_stuck(
        limits: &RateLimits,
        subs: &Subscriptions,
        cx: &Ctx,
    ) -> Option<String> {
        subs.iter()
            .find(|sub| is_stuck(sub, limits, cx))
            .map(full_name)
    }
}

/// True means a lost wake-up, or a reason that is missing from the explanations.
fn is_stuck(sub: &Subscription, limits: &RateLimits, cx: &Ctx) -> bool {
    !sub.is_leased() && sub.looks_stuck(cx) && limits.reasons(sub, cx).is_empty()
}

/// Returns the timer for the second check, if the subscription is a suspect.
fn suspect(sub: &Subscription, limits: &RateLimits, cx: &Ctx) -> Option<Timer> {
    let is_suspect = cx.now.mono_ns > sub.counters().sent_ns() + IDLE_NS
        && is_stuck(sub, limits, cx)
        && sub.policy().unblock_stuck_subscription_enabled;
    let (_, messages, _) = sub.counters().delivered();
    is_suspect.then_some(Timer::Watchdog(sub.info().id, messages.0))
}

fn full_name(sub: &Subscription) -> String {
    format!("{}/{}", sub.info().topic.name, sub.info().name)
}
