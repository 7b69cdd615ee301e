//! What is read for a pass that came to an entry on disk (rules D29, D30, D34, D36, D37 and D91).
//!
//! The index says which of the next entries may go, and how many of them the permits, tokens and
//! headroom in hand pay for. Others are read only where they lie in a gap that costs less than
//! another read.

use pelton_flow::{Allowance, Budget, Bytes, Entries, Stop};
use pelton_storage::Fetch;

use crate::Broker;
use crate::broker::SubIndex;
use crate::dispatch::Candidate;
use crate::keyed::hash_of;
use crate::selector::Selector;
use crate::subscription::{Consumer, Subscription};
use crate::times::Fate;
use crate::window::State;

/// Ranges of one plan (`dispatcherReadsInFlight`).
const RANGES_MAX: usize = 8;
/// Entries that a plan looks at beyond those it may take.
const LOOKED_BEYOND_MAX: usize = 1_024;

#[derive(Debug, Default)]
struct Plan {
    /// First and last ordinal of each; so many are in use.
    ranges: [(u64, u64); RANGES_MAX],
    used: usize,
    /// It ended at the size of a pass: the next one will follow.
    is_full: bool,
}

impl Broker {
    /// Starts the reads for the consumer of `port`. Their end wakes the next pass, or, if there is no
    /// memory for the first one, the next that is free.
    #[cold]
    #[inline(never)]
    pub(crate) fn fetch(
        &mut self,
        index: SubIndex,
        next: Candidate,
        port: u32,
        allowance: Option<&Allowance>,
    ) {
        let sub = self.sub(index);
        let consumer = self.consumers[port as usize].as_ref().expect("picked");
        let (slot, rules) = (sub.slot, sub.pass_rules);
        let permits = consumer.account.available();
        let mut budget = Budget::new(permits, Entries(rules.entries_max), Bytes(rules.bytes_max))
            .with_headroom(sub.caps.headroom(consumer.unacked, sub.unacked));
        if let Some(allowance) = allowance {
            budget = budget.with_tokens(allowance);
        }
        let plan = match next.state {
            State::Replay => self.plan(sub, next, sub.replay.iter_from(next.ordinal), budget),
            _ => self.plan(sub, next, next.ordinal..next.end, budget),
        };
        let ahead_bytes = match plan.is_full && plan.used == 1 {
            true => self.topic_at(sub.topic).policy.dispatcher_read_ahead_bytes,
            false => 0,
        };
        let now_ns = self.now.mono_ns;
        self.sub_mut(index).awaits_ns.get_or_insert(now_ns);
        for &(first, last) in &plan.ranges[..plan.used] {
            let entries = u32::try_from(last - first + 1).unwrap_or(u32::MAX);
            if self.log.fetch(slot, first, entries, ahead_bytes) == Fetch::NoBuffer {
                if first == next.ordinal {
                    self.sub_mut(index).is_starved = true;
                    self.starved.push(index);
                }
                return;
            }
        }
    }

    /// `ordinals` ascend from that of `next`, which is always read.
    fn plan(
        &self,
        sub: &Subscription,
        next: Candidate,
        ordinals: impl Iterator<Item = u64>,
        mut budget: Budget,
    ) -> Plan {
        let times = self.topic_at(sub.topic).times_for(sub.kind, self.now);
        let may_go = |&ordinal: &u64| {
            sub.window.get(ordinal) == next.state
                && times.is_none_or(|it| it.fate_of(&self.log, sub.slot, ordinal) == Fate::Due)
                && self.is_key_free(sub, ordinal)
        };
        let looks = sub.pass_rules.entries_max as usize + LOOKED_BEYOND_MAX;
        let mut plan = Plan::default();
        (plan.ranges[0], plan.used) = ((next.ordinal, next.ordinal), 1);
        for ordinal in ordinals.take(looks).filter(may_go) {
            let (messages, bytes) = sub.cost(&self.log, ordinal);
            if let Err(stop) = budget.admit(messages, bytes) {
                plan.is_full = matches!(stop, Stop::Entries | Stop::Bytes);
                break;
            }
            let (_, last) = &mut plan.ranges[plan.used - 1];
            if ordinal <= *last + 1 || self.log.lie_close(sub.slot, *last, ordinal) {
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

    /// Whether nothing about its key keeps an entry back.
    fn is_key_free(&self, sub: &Subscription, ordinal: u64) -> bool {
        let Selector::KeyShared(order) = &sub.selector else {
            return true;
        };
        let owner = order.free_owner(hash_of(&self.log, sub.slot, ordinal));
        let owner = owner.and_then(|port| self.consumers[port as usize].as_ref());
        owner.is_some_and(Consumer::is_eligible)
    }
}
