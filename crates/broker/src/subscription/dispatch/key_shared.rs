//! The dispatch pass of a Key_Shared subscription.

use std::collections::BTreeMap;

use pelton_flow::routing_hash;
use pelton_metrics::{Counter, Lapse};
use pelton_storage::{Log, TopicSlot};

use super::{Candidate, OfferOutcome, Pass, Screened};
use crate::api::KeyStats;
use crate::consumer::Consumers;
use crate::context::Ctx;
use crate::ids::Port;
use crate::keys::{KeyOrder, Owners, look_ahead_limit};
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;

/// Returns the routing hash of an entry.
#[inline]
pub(crate) fn hash_of(log: &Log, slot: TopicSlot, ordinal: u64) -> u16 {
    let key_hash = log.hints(slot, ordinal).map_or(0, |hints| hints.key_hash);
    routing_hash(key_hash, ordinal)
}

impl Subscription {
    /// Delivers waiting entries, oldest first, then unread ones up to the look-ahead limit.
    #[inline(never)]
    pub(in crate::subscription) fn dispatch_by_key(&mut self, pass: &mut Pass, cx: &mut Ctx) {
        let look_ahead = self.look_ahead();
        let ready_end = cx.log.ready_end(self.slot());
        let unpacked_start = cx.log.unpacked_start(self.slot());
        while let Some((next, known_hash)) = self.next_keyed_candidate(ready_end, look_ahead) {
            if next.ordinal < unpacked_start && self.with_page(next, cx).is_none() {
                return;
            }
            if pass.is_exhausted() {
                return self.schedule(cx);
            }
            if self.is_timed {
                match self.screen(next, pass, cx) {
                    Screened::Due => {}
                    Screened::Removed => continue,
                    Screened::EndOfPass => return,
                }
            }
            let hash = known_hash.unwrap_or_else(|| hash_of(&cx.log, self.slot(), next.ordinal));
            let Selector::KeyShared(order) = &mut self.selector else {
                return;
            };
            let Some(port) = ready_owner(order, next, hash, &mut cx.consumers) else {
                if next.state == State::Unread {
                    order.insert_replay(next.ordinal, hash);
                    self.cursor.read_to(next.ordinal + 1);
                    self.mark_for_replay(next.ordinal);
                    cx.metrics.count(Counter::PlanReturned);
                    if pass.examine() {
                        return self.schedule(cx);
                    }
                }
                continue;
            };
            match self.offer(next, port, 1, pass, cx) {
                OfferOutcome::Delivered(_) => {
                    let messages = self.cursor.window().messages(next.ordinal);
                    if let Selector::KeyShared(order) = &mut self.selector {
                        order.hold(hash, port.0, messages.into());
                        order.remove(next.ordinal, hash);
                    }
                }
                OfferOutcome::Damaged => {
                    self.update_key(&cx.log, next.ordinal, KeyOrder::remove);
                    self.skip_damaged(cx);
                }
                // Only Shared subscriptions route chunks.
                OfferOutcome::Pending | OfferOutcome::ChunkOf(_) => return,
                OfferOutcome::Parked => {}
                OfferOutcome::OnDisk => return self.fetch(next, port, pass.allowance.as_ref(), cx),
                OfferOutcome::Throttled => {
                    pass.refused = Some(self.withheld(pass, cx));
                    return;
                }
            }
        }
    }

    /// Returns the next entry to consider, with its hash if that needs no lookup.
    #[inline(always)]
    fn next_keyed_candidate(
        &mut self,
        ready_end: u64,
        look_ahead: u64,
    ) -> Option<(Candidate, Option<u16>)> {
        if self.backpressure.is_full() {
            return None;
        }
        let Selector::KeyShared(order) = &self.selector else {
            return None;
        };
        let candidate = |ordinal, state| Candidate {
            ordinal,
            end: ready_end,
            state,
        };
        if let Some((ordinal, hash, _)) = order.next_ready() {
            return Some((candidate(ordinal, State::Replay), Some(hash)));
        }
        if self.backpressure.blocked() || order.in_replay() >= look_ahead {
            return None;
        }
        let ordinal = self.cursor.next_unread(ready_end)?;
        Some((candidate(ordinal, State::Unread), None))
    }

    /// Returns how many entries may wait in replay before reading stops.
    pub(in crate::subscription) fn look_ahead(&self) -> u64 {
        let policy = &self.policy;
        look_ahead_limit(
            self.ports().len() as u64,
            policy.key_shared_look_ahead_msg_in_replay_threshold_per_consumer,
            policy.key_shared_look_ahead_msg_in_replay_threshold_per_subscription,
            policy.max_unacked_messages_per_subscription,
        )
    }

    /// Calls `update` with the entry's ordinal and hash, if this is a Key_Shared subscription.
    #[inline]
    pub(in crate::subscription) fn update_key(
        &mut self,
        log: &Log,
        ordinal: u64,
        update: impl FnOnce(&mut KeyOrder, u64, u16),
    ) {
        if let Selector::KeyShared(order) = &mut self.selector {
            update(order, ordinal, hash_of(log, self.info.topic.slot, ordinal));
        }
    }

    /// Registers the waiting entries with a new selector.
    pub(in crate::subscription) fn index_waiting_keys(&mut self, log: &Log) {
        let Selector::KeyShared(order) = &mut self.selector else {
            return;
        };
        let mut next = 0;
        while let Some(ordinal) = self.cursor.first_active(next..u64::MAX) {
            next = ordinal + 1;
            let hash = || hash_of(log, self.info.topic.slot, ordinal);
            match self.cursor.state(ordinal) {
                State::Replay => order.insert_replay(ordinal, hash()),
                State::RedeliveryDelay => order.insert_delayed(ordinal, hash()),
                _ => {}
            }
        }
    }
}

/// Returns the consumer that can have the entry now. An owner without permits becomes ineligible
/// until its next grant.
#[inline(always)]
pub(crate) fn ready_owner(
    order: &mut KeyOrder,
    next: Candidate,
    hash: u16,
    consumers: &mut Consumers,
) -> Option<Port> {
    let owner = match next.state {
        State::Unread => order.route(next.ordinal, hash).ok()?,
        _ => order.next_ready()?.2,
    };
    let consumer = consumers.get_mut(Port(owner))?;
    if consumer.poll_ready() {
        return Some(Port(owner));
    }
    consumer.set_listed(false);
    order.set_eligible(owner, false);
    None
}

/// Statistics on hashes that wait for their previous owner to finish.
#[derive(Debug, Default)]
pub(crate) struct Drains {
    /// The start time and the holder's port, by hash.
    active: BTreeMap<u16, (u64, Port)>,
    /// Drains that have ended and are not yet in `total`.
    finished: Vec<u16>,
    total: u64,
}

impl Drains {
    pub(crate) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    pub(crate) fn finish(&mut self, hash: u16) {
        self.finished.push(hash);
    }

    /// Starts and ends drains after hashes have changed owners.
    pub(crate) fn reconcile(&mut self, selector: &Selector, cx: &mut Ctx) {
        self.count_finished(cx);
        let Selector::KeyShared(order) = selector else {
            return;
        };
        let mut ended = self.active.clone();
        for drain in order.draining() {
            if ended.remove(&drain.hash).is_none() {
                self.active
                    .insert(drain.hash, (cx.now.mono_ns, Port(drain.holder)));
            }
        }
        self.finished.extend(ended.into_keys());
        self.count_finished(cx);
    }

    pub(crate) fn count_finished(&mut self, cx: &mut Ctx) {
        while let Some(hash) = self.finished.pop() {
            // The hashes of a closing consumer are released without ever being waited for.
            let Some((since_ns, holder)) = self.active.remove(&hash) else {
                continue;
            };
            cx.metrics
                .lapse_ns(Lapse::KeyDrain, cx.now.mono_ns.saturating_sub(since_ns));
            self.total += 1;
            if let Some(holder) = cx.consumers.get_mut(holder) {
                holder.count_drained_key();
            }
        }
    }

    pub(crate) fn stats(&self, selector: &Selector) -> Option<KeyStats> {
        let Selector::KeyShared(order) = selector else {
            return None;
        };
        Some(KeyStats {
            sticky: matches!(order.owners(), Owners::Sticky(_)),
            out_of_order: order.is_out_of_order(),
            ranges: order.owners().ranges(),
            draining: order.draining().collect(),
            drained_keys: self.total,
        })
    }
}
