//! The dispatch pass of a Key_Shared subscription.

use pelton_flow::routing_hash;
use pelton_metrics::{Counter, Lapse};
use pelton_ordered::OrderedMap;
use pelton_storage::{Log, TopicSlot};

use super::{Candidate, OfferOutcome, Pass, Screened};
use crate::api::KeyStats;
use crate::consumer::Consumers;
use crate::context::Ctx;
use crate::ids::Port;
use crate::keys::{JobWait, KeyOrder, Owners, Wait};
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;

/// Returns the routing hash of an entry.
#[inline]
pub(crate) fn hash_of(log: &Log, slot: TopicSlot, ordinal: u64) -> u16 {
    let key_hash = log.key_hash(slot, ordinal).unwrap_or(0);
    routing_hash(key_hash, ordinal)
}

impl Subscription {
    /// Runs a Key_Shared pass: delivers waiting entries, oldest first, then unread ones up to the
    /// look-ahead limit.
    ///
    /// An entry can go only to the owner of its key's hash, and only after the earlier entries of
    /// that hash. Stopping at the first entry that cannot go would let one slow consumer stall all
    /// others. So the pass sets such an entry aside in the replay set and reads on. [`KeyOrder`]
    /// keeps later entries of the hash behind it, and offers it again once its owner can take it.
    /// The look-ahead limit bounds how many entries are set aside.
    ///
    /// Neighbouring entries usually have different owners, so each is offered on its own.
    #[inline(never)]
    pub(in crate::subscription) fn dispatch_by_key(&mut self, pass: &mut Pass, cx: &mut Ctx) {
        let look_ahead = self.members.look_ahead(&self.policy);
        let ready_end = cx.log.ready_end(self.slot());
        let unpacked_start = cx.log.unpacked_start(self.slot());
        while let Some((next, known_hash)) = self.next_keyed_candidate(ready_end, look_ahead) {
            // The key of an entry in a pack is in an index page, which may have to be loaded first.
            // That schedules another pass.
            if next.ordinal < unpacked_start
                && self
                    .reads
                    .with_page(next, &self.info, &self.members, cx)
                    .is_none()
            {
                return;
            }
            // There is more to do, but other subscriptions get their turn first.
            if pass.is_exhausted() {
                return self.schedule(cx);
            }
            // An entry that is early or has expired must not wait for a consumer, or hold up its
            // key.
            if self.is_timed {
                match self.screen(next, pass, cx) {
                    Screened::Due => {}
                    Screened::Removed => continue,
                    Screened::EndOfPass => return,
                }
            }
            let hash = known_hash.unwrap_or_else(|| hash_of(&cx.log, self.slot(), next.ordinal));
            // This always matches. The selector is borrowed anew for each entry, because the calls
            // in between need all of `self`.
            let Selector::KeyShared(order) = &mut self.selector else {
                return;
            };
            // Reading on serves only to reach the entries of consumers that can take them. If there
            // are none, every entry would be set aside, which doubles the cost of its delivery.
            // Whatever makes a consumer eligible again, such as a grant of permits, schedules a pass.
            if next.state == State::Unread && !order.has_eligible() {
                return;
            }
            let Some(port) = ready_owner(order, next, hash, &mut cx.consumers) else {
                // The hash has no owner, its owner has no permits, the previous owner still holds
                // entries of it, or an earlier entry of it waits. An unread entry is set aside. One
                // from the replay set is there already, and is not offered again because
                // `ready_owner` has just marked its owner as ineligible.
                if next.state == State::Unread {
                    order.insert_replay(next.ordinal, hash);
                    self.cursor.read_to(next.ordinal + 1);
                    self.cursor.set_state(next.ordinal, State::Replay);
                    self.replay.insert(next.ordinal);
                    cx.metrics.count(Counter::PlanReturned);
                    // Setting entries aside spends none of the delivery budget, so it has its own.
                    if pass.examine() {
                        return self.schedule(cx);
                    }
                }
                continue;
            };
            match self.offer(next, port, 1, pass, cx) {
                OfferOutcome::Delivered { messages, .. } => {
                    // If the hash changes owners, the new one gets none of its entries until this
                    // consumer has acked or returned these messages.
                    if let Selector::KeyShared(order) = &mut self.selector {
                        order.hold(hash, port.0, messages.into());
                        order.remove(next.ordinal, hash);
                    }
                }
                OfferOutcome::Damaged => {
                    // It can never be delivered, so later entries of its key must not wait for it.
                    self.update_key(&cx.log, next.ordinal, None);
                    self.skip_damaged(cx);
                    if self.gaps.has_missing() {
                        return;
                    }
                }
                // The entry waits for a read, for memory, for the dead letter of its rejected messages, or
                // for its clearance after a crash. The end of that wait schedules the next pass.
                // `ChunkOf` does not occur, because only Shared subscriptions route chunks.
                OfferOutcome::Pending | OfferOutcome::ChunkOf(_) => return,
                // `offer` has set the entry aside, as for a read retry or a redelivery delay, or has
                // removed it, as for a dead letter. It is no longer a candidate, so go on.
                OfferOutcome::Parked => {}
                // The entry is not in memory. It stays a candidate for the pass after the read.
                OfferOutcome::OnDisk => return self.fetch(next, port, pass.allowance.as_ref(), cx),
                // A rate limit applies to the whole subscription, so the pass ends. The limiter is
                // told what the pass would still have delivered, and schedules the next one.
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
        // Both limits stop only new entries. Waiting ones were offered above, since delivering them
        // is what gets the subscription below the look-ahead limit again.
        if self.backpressure.blocked() || order.in_replay() >= look_ahead {
            return None;
        }
        let ordinal = self.cursor.next_unread(ready_end)?;
        Some((candidate(ordinal, State::Unread), None))
    }

    /// Tells the selector of a Key_Shared subscription what an entry that has been read waits for,
    /// or with `None` that it no longer waits.
    #[inline]
    pub(in crate::subscription) fn update_key(
        &mut self,
        log: &Log,
        ordinal: u64,
        wait: Option<Wait>,
    ) {
        let (slot, history) = (self.info.topic.slot, &self.per_entry.history);
        let key_hash = || {
            (history
                .key_hash(ordinal)
                .or_else(|| log.key_hash(slot, ordinal)))
            .unwrap_or(0)
        };
        match &mut self.selector {
            Selector::KeyShared(order) => {
                let hash = routing_hash(key_hash(), ordinal);
                match wait {
                    Some(Wait::Replay) => order.insert_replay(ordinal, hash),
                    Some(Wait::Delay) => order.insert_delayed(ordinal, hash),
                    None => order.remove(ordinal, hash),
                }
            }
            Selector::KeyedPool(pool) => {
                let wait = wait.map(|it| JobWait::of(it, history.is_retry(ordinal)));
                pool.queues.set_wait(ordinal, key_hash(), wait);
            }
            _ => {}
        }
    }

    /// Replaces the selector, and registers the waiting entries with the new one.
    pub(in crate::subscription) fn set_selector(&mut self, selector: Selector, cx: &mut Ctx) {
        let mut old = std::mem::replace(&mut self.selector, selector);
        self.per_entry.on_selector(&self.selector);
        // Workers that are opened again would otherwise spend a long turn on the jobs in backoff.
        let mut has_delayed = false;
        if let Some(new) = self.selector.keyed_pool_mut() {
            new.queues
                .set_keyless_waiting_max(cx.tracking.keyless_waiting_max());
            (new.queues).set_overrides(self.overrides.table(), cx.now.mono_ns);
            has_delayed =
                (old.keyed_pool_mut()).is_some_and(|old| new.queues.inherit(&mut old.queues));
        }
        let (log, selects) = (&cx.log, |it: State| {
            it == State::Replay || (it == State::RedeliveryDelay && !has_delayed)
        });
        let mut next = match self.selector {
            Selector::KeyShared(_) | Selector::KeyedPool(_) => 0,
            Selector::Exclusive(_) | Selector::Failover(_) => self.cursor.first_unread(),
            Selector::Shared(_) => return,
        };
        while let Some(ordinal) = self.cursor.window().find(next..u64::MAX, selects) {
            next = ordinal + 1;
            let wait = match self.cursor.state(ordinal) {
                State::Replay => Wait::Replay,
                _ => Wait::Delay,
            };
            let (hints, history) = (
                log.hints(self.slot(), ordinal).unwrap_or_default(),
                &self.per_entry.history,
            );
            let must_be_unread = match self.selector {
                Selector::KeyShared(_) => false,
                // A delayed job that has never started gets its place in its key from the scan.
                Selector::KeyedPool(_) => {
                    hints.deliver_at_ms > hints.publish_ms && !history.has_any_in(&(ordinal..next))
                }
                // A keyed pool has left earlier entries unread. If this one went first, a cumulative
                // ack of it would cover them.
                _ => true,
            };
            if must_be_unread && wait == Wait::Replay {
                self.cancel_replay(log, ordinal);
                self.cursor.mark_unread(ordinal);
            } else if let Some(pool) = self.selector.keyed_pool_mut() {
                let key_hash = history.key_hash(ordinal).unwrap_or(hints.key_hash);
                (pool.queues).adopt(
                    ordinal,
                    key_hash,
                    JobWait::of(wait, history.is_retry(ordinal)),
                );
            } else {
                self.update_key(log, ordinal, Some(wait));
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
    active: OrderedMap<u16, (u64, Port)>,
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
    pub(crate) fn update(&mut self, selector: &Selector, cx: &mut Ctx) {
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
        let owners = selector.owners()?;
        let mut stats = KeyStats {
            sticky: matches!(owners, Owners::Sticky(_)),
            ranges: owners.ranges(),
            drained_keys: self.total,
            ..KeyStats::default()
        };
        if let Selector::KeyShared(order) = selector {
            stats.out_of_order = order.is_out_of_order();
            stats.draining = order.draining().collect();
        }
        Some(stats)
    }
}
