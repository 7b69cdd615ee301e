//! Dispatch for non-persistent topics.
//!
//! Entries stay in memory until every subscription has had its pass. Each is delivered if a consumer has
//! permits and the rate limits have tokens, and is dropped otherwise. Nothing is held, acked or
//! redelivered.

use pelton_flow::{Budget, Bytes, Entries, Messages};

use super::key_shared::{hash_of, ready_owner};
use super::{Candidate, Pass, entries_per_turn};
use crate::api::{Effect, Run};
use crate::context::Ctx;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;
use crate::subscription::observe::stats::Removal;

impl Subscription {
    #[inline(never)]
    pub(in crate::subscription) fn dispatch_non_persistent(
        &mut self,
        pass: &mut Pass,
        cx: &mut Ctx,
    ) {
        let (entries_per_turn, end) = (entries_per_turn(&self.policy), cx.log.end(self.slot()));
        let mut delivered = 0;
        while self.cursor.read() < end {
            let next = Candidate {
                ordinal: self.cursor.read(),
                end: self.cursor.read() + 1,
                state: State::Unread,
            };
            if self.timings().is_other_key(next.ordinal, &cx.log) {
                self.advance(1, cx.log.messages(self.slot(), next.ordinal).unwrap_or(0));
                continue;
            }
            let picked = match &mut self.selector {
                Selector::KeyShared(order) => {
                    let hash = hash_of(&cx.log, self.info.topic.slot, next.ordinal);
                    ready_owner(order, next, hash, &mut cx.consumers).map(|owner| (owner, 1))
                }
                selector if selector.reader_ranges().is_some() => {
                    (selector.pick(&mut cx.consumers, 1)).map(|(port, _)| (port, 1))
                }
                selector => selector.pick(&mut cx.consumers, entries_per_turn),
            };
            let Some((port, turn_left)) = picked else {
                self.drop_next(cx.log.messages(self.slot(), next.ordinal));
                continue;
            };
            // Stalled consumers must not hold large entries without bound. No consumer has unacked
            // entries here, so each may use the reserve.
            if cx.log.is_short_for_deliveries()
                && !cx.consumers[port].account().is_asking()
                && !cx.log.admit_delivery(self.slot(), next.ordinal, true)
            {
                self.drop_next(cx.log.messages(self.slot(), next.ordinal));
                continue;
            }
            if let Some(allowance) = &pass.allowance
                && !self
                    .cursor
                    .is_allowed(next.ordinal, allowance, self.slot(), &cx.log)
            {
                if pass.refused.is_none() {
                    pass.refused = Some(self.withheld(pass, cx));
                }
                self.drop_next(cx.log.messages(self.slot(), next.ordinal));
                continue;
            }
            let most = u32::try_from((end - self.cursor.read()).min(turn_left)).unwrap_or(u32::MAX);
            let run = cx.log.run(self.slot(), self.cursor.read(), most);
            let (block, first_slot, found) = run.expect("this turn's entries are in memory");
            let consumer = &mut cx.consumers[port];
            let permits = consumer.account().available();
            let mut budget = Budget::new(permits, Entries(u64::from(found)), Bytes(u64::MAX));
            if let Some(allowance) = &pass.allowance {
                budget = budget.with_tokens(allowance);
            }
            let (mut count, mut messages, mut bytes) = (0, 0, 0);
            for slot in first_slot..first_slot + found {
                let meta = block.meta(slot);
                let cost = (
                    Messages(meta.messages.into()),
                    Bytes(meta.payload_bytes().into()),
                );
                if budget.admit(cost.0, cost.1).is_err() {
                    break;
                }
                count += 1;
                messages += meta.messages;
                bytes += cost.1.0;
            }
            debug_assert!(count > 0, "a ready consumer accepts at least one entry");
            let (spent, entries) = (Messages(messages.into()), u64::from(count));
            if let Some(allowance) = &mut pass.allowance {
                allowance.spend(Entries(entries), spent, Bytes(bytes));
            }
            consumer.spend(spent, bytes, cx.now.mono_ns);
            consumer.count_discarded(messages);
            consumer.observe_batches(spent, Entries(entries));
            self.stats
                .count_delivered(entries, spent.0, bytes, cx.now.mono_ns);
            delivered += entries;
            self.advance(entries, messages);
            self.selector.took(port, entries);
            let run = Run {
                block,
                first_slot,
                first_ordinal: next.ordinal,
                count,
                messages,
                redeliveries: 0,
                missed: self.missed.take_before(u64::MAX),
                still: None,
                max_lag_ms: None,
            };
            consumer.count_missed(run.missed);
            let consumer = consumer.id();
            cx.effects.push_back(Effect::HandOver { consumer, run });
        }
        cx.metrics.plan(delivered);
        self.cursor.forget(0..end);
        self.selector.end_of_pass();
    }

    pub(crate) fn count_dropped(&mut self, messages: u32) {
        self.stats.count_removed(Removal::Dropped, messages.into());
        self.missed.add(messages.into());
    }

    fn drop_next(&mut self, messages: Option<u32>) {
        let messages = messages.unwrap_or(0);
        self.count_dropped(messages);
        self.advance(1, messages);
    }

    fn advance(&mut self, entries: u64, messages: u32) {
        self.cursor.read_to(self.cursor.read() + entries);
        self.stats.count_skipped(messages.into());
    }
}
