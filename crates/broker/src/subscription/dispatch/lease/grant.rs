//! Grants read leases: divides the entries among the consumers, and finds where each starts.

use std::sync::Arc;

use pelton_flow::{Amounts, Filter, HashSet16, LeaseRules, Need, Spent};
use pelton_storage::{LeaseReader, TailView};

use super::{LeaseGroup, Lessee, TokenSource, release_tokens};
use crate::api::{Effect, ReceiveFallback, Wait};
use crate::context::Ctx;
use crate::ids::Port;
use crate::keys::KeyOrder;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;
use crate::subscription::dispatch::key_shared::hash_of;
use crate::subscription::members::Members;

/// Consumers take turns under leases only while each has this many permits. The terms end where the
/// permits do, so with fewer the shard would have to widen them every few entries.
const TURN_PERMITS_MIN: i64 = 16;

/// The most entries that are examined to find where Key_Shared consumers start.
const EXAMINED_MAX: u64 = 32_768;

/// The entries that one consumer gets, and the first that it has not received.
#[derive(Debug)]
struct Part {
    port: Port,
    filter: Filter,
    start: u64,
}

/// The leases that a subscription can have now.
#[derive(Debug)]
struct Plan {
    parts: Vec<Part>,
    /// See [`LeaseGroup::front`].
    front: u64,
    left_behind: u64,
}

impl Subscription {
    /// Grants leases if the subscription can have them and they would be used. Returns whether it did.
    pub(crate) fn grant_leases(&mut self, tokens: &mut impl TokenSource, cx: &mut Ctx) -> bool {
        let is_interrupted = std::mem::take(&mut self.lease_state.is_interrupted);
        let Some(tail) = cx.log.tail_view(self.slot()) else {
            return false;
        };
        let lessees = (self.lease_state.passes_left == 0).then(|| self.lessees(cx));
        let Some(Ok(lessees)) = lessees else {
            return false;
        };
        if matches!(self.selector, Selector::Failover(_)) {
            // A new active consumer must first get what the previous one has not acked.
            self.complete_failover(cx);
            if self.replay.first().is_some() {
                return false;
            }
        }
        let (ports, end) = (lessees.ports(), cx.log.ready_end(self.slot()));
        let is_wanted = match ports {
            &[port] => cx.consumers[port].wants_lease(is_interrupted || self.has_read_all(end)),
            _ => ports.iter().all(|&it| !cx.consumers[it].has_unseen_lease()),
        };
        if !is_wanted || self.check_start(ports, &tail, cx).is_err() {
            return false;
        }
        let room = self.reserve_tokens(Spent::default(), tokens, cx);
        let planned = match room.filter(|it| it.covers(Amounts::of_entry(1, 1))) {
            Some(room) => {
                (self.plan_leases(ports, cx).map(|plan| (room, plan))).ok_or(ReceiveFallback::Order)
            }
            None => Err(ReceiveFallback::Limit),
        };
        self.lease_state.refusal = planned.as_ref().err().copied();
        let Ok((room, plan)) = planned else {
            if self.rate.is_limited() {
                release_tokens(self.info.id, Spent::default(), cx);
            }
            self.lease_state.back_off(0, 0);
            return false;
        };
        let max_age_ms = self.policy.restrictions().max_age_ms;
        let max_lag_ms = self.policy.max_delivery_lag_millis;
        let rules = LeaseRules {
            max_age_ms: (max_age_ms != 0 || tail.credit.takes_deadlines).then_some(max_age_ms),
            max_lag_ms: (max_lag_ms != 0 || tail.credit.takes_deadlines).then_some(max_lag_ms),
            is_rated: room != Amounts::UNLIMITED,
            filter: Filter::All,
        };
        let pool_reader = self.open_leases(plan, &rules, cx);
        self.widen_terms(room, cx);
        if let Some((pool, reader)) = self.pools.lessee().zip(pool_reader) {
            pool.start_lease(reader, cx);
        }
        true
    }

    /// Returns why passes deliver the entries of the open `tail`, or `None` if leases do.
    ///
    /// A request for statistics ends the leases of consumers that have not taken every entry yet. So
    /// this also returns `None` if nothing stands in the way of new leases.
    pub(crate) fn receive_fallback(&self, tail: &TailView, cx: &Ctx) -> Option<ReceiveFallback> {
        if self.is_leased() {
            return None;
        }
        let lessees = self.lessees(cx);
        let checked = lessees.and_then(|it| self.check_start(it.ports(), tail, cx));
        let is_delayed = self.lease_state.passes_left > 1;
        (checked.err().or(self.lease_state.refusal))
            .or(is_delayed.then_some(ReceiveFallback::Pending))
    }

    /// Checks that the entries which the consumers at `ports` get next are in the tail, and are
    /// delivered for the first time.
    fn check_start(
        &self,
        ports: &[Port],
        tail: &TailView,
        cx: &Ctx,
    ) -> Result<(), ReceiveFallback> {
        let first = self.replay.first_waiting(self.cursor.first_unread());
        let later = self.cursor.window().end().saturating_sub(first);
        let is_next = first >= tail.first.max(cx.log.unpacked_start(self.slot()))
            && match self.selector {
                Selector::KeyShared(_) => later <= EXAMINED_MAX,
                // A backlog is cheaper to deliver in the runs of a pass than one entry a turn.
                _ if self.selector.takes_turns(ports, &self.members) => {
                    later == 0 && first >= cx.log.ready_end(self.slot())
                }
                _ => later == 0,
            };
        let has_permits = |&port: &Port| {
            let consumer = &cx.consumers[port];
            consumer.listed() && consumer.account().available() >= TURN_PERMITS_MIN
        };
        let pools = &self.pools;
        let can_expire =
            || tail.credit.takes_deadlines || self.policy.restrictions().max_age_ms != 0;
        // The workers of a pool check neither rates nor times.
        if !pools.is_empty() && pools.has_rate() {
            Err(ReceiveFallback::Limit)
        } else if !pools.is_empty() && can_expire() {
            Err(ReceiveFallback::Expiry)
        } else if cx.log.free_leases(self.slot()) < ports.len() {
            Err(ReceiveFallback::Consumer)
        } else if !is_next || self.cursor.partials_from(first + later).next().is_some() {
            Err(ReceiveFallback::Order)
        } else if self.selector.takes_turns(ports, &self.members) && !ports.iter().all(has_permits)
        {
            Err(ReceiveFallback::Limit)
        } else {
            Ok(())
        }
    }

    fn plan_leases(&self, ports: &[Port], cx: &Ctx) -> Option<Plan> {
        let start = self.replay.first_waiting(self.cursor.first_unread());
        let filters: Vec<(Port, Filter)> = match &self.selector {
            Selector::KeyShared(order) => return self.plan_by_key(order, ports, cx),
            Selector::Shared(rotation) if self.selector.takes_turns(ports, &self.members) => {
                // The consumer that a pass would pick next gets the next entry.
                let (queue, consumers) = (rotation.best_level(), ports.len() as u32);
                let turns = (start..).map(|ordinal| (ordinal % u64::from(consumers)) as u32);
                let filters = turns.map(|turn| Filter::Turn { consumers, turn });
                queue.map(Port).zip(filters).collect()
            }
            _ => vec![(ports[0], Filter::All)],
        };
        let part = |(port, filter)| Part {
            port,
            filter,
            start,
        };
        Some(Plan {
            parts: filters.into_iter().map(part).collect(),
            front: start,
            left_behind: 0,
        })
    }

    /// Gives each Key_Shared consumer its hashes. Passes may have got further with some consumers
    /// than with others, so each starts at its own first waiting entry. That works only if none has
    /// received a later one, and every hash has an owner.
    fn plan_by_key(&self, order: &KeyOrder, ports: &[Port], cx: &Ctx) -> Option<Plan> {
        let (first, ranges) = (
            self.replay.first_waiting(self.cursor.first_unread()),
            order.owners().ranges(),
        );
        let front = self.cursor.window().end().max(first);
        // No entry has the hash 0.
        let unowned = (ranges.iter()).try_fold(1, |next, (range, _)| {
            (u32::from(range.first) <= next).then_some(u32::from(range.last) + 1)
        });
        if unowned != Some(1 << 16) {
            return None;
        }
        let index_of = |slot| ports.iter().position(|port| port.0 == slot);
        let (mut starts, mut left_behind) = (vec![front; ports.len()], 0);
        for ordinal in first..front {
            let owner = order.owners().owner(hash_of(&cx.log, self.slot(), ordinal));
            let start = &mut starts[index_of(owner?)?];
            match self.cursor.state(ordinal) {
                State::Unread | State::Replay if self.cursor.partial(ordinal).is_none() => {
                    *start = ordinal.min(*start);
                    left_behind += 1;
                }
                State::Held(_) | State::Acked if *start == front => {}
                _ => return None,
            }
        }
        let filter = |port: Port| {
            if ports.len() == 1 {
                return Filter::All;
            }
            let mut hashes = HashSet16::default();
            let own = ranges.iter().filter(|(_, owner)| *owner == port.0);
            own.for_each(|(range, _)| hashes.insert(range.first, range.last));
            Filter::Hashes(hashes)
        };
        let parts = ports.iter().zip(starts).map(|(&port, start)| Part {
            port,
            filter: filter(port),
            start,
        });
        Some(Plan {
            parts: parts.collect(),
            front,
            left_behind,
        })
    }

    /// Returns the reader of a pool, whose workers must not see it before it has terms.
    fn open_leases(&mut self, plan: Plan, rules: &LeaseRules, cx: &mut Ctx) -> Option<LeaseReader> {
        let mut pool_reader = None;
        let first = self.replay.first_waiting(self.cursor.first_unread());
        while let Some((ordinal, _)) = self.replay.first() {
            self.cancel_replay(&cx.log, ordinal);
            self.cursor.set_state(ordinal, State::Unread);
        }
        self.cursor.read_to(first);
        // The leases can replace the pass that follows a nack, which would have ended that attempt.
        self.update_samples(cx);
        // The consumers take the samples of these entries.
        self.samples.remove_unread(&self.cursor);
        self.stats.enter_wait(Wait::CaughtUp, cx.now.mono_ns);
        let grant = |Part {
                         port,
                         filter,
                         start,
                     }| {
            let consumer = &cx.consumers[port];
            if filter != Filter::All {
                consumer.account().expect_scattered_acks();
            }
            let rules = LeaseRules { filter, ..*rules };
            let reader = cx.log.grant_lease(self.slot(), start, rules);
            let (lease, consumer) = (Arc::clone(reader.lease()), consumer.id());
            if self.pools.is_empty() {
                let reader = Box::new(reader);
                cx.effects.push_back(Effect::Lease { consumer, reader });
            } else {
                pool_reader = Some(reader);
            }
            Lessee {
                lease,
                port,
                reconciled: start,
                taken: Amounts::default(),
                observed: start,
                acked: 0..0,
                more_acked: Vec::new(),
                need: Need::Nothing,
                waiting: None,
            }
        };
        let mut each = Vec::from_iter(plan.parts.into_iter().map(grant));
        each.shrink_to_fit();
        let mut leases = Box::new(LeaseGroup {
            each,
            granted_ns: cx.now.mono_ns,
            spent: Spent::default(),
            front: plan.front,
            left_behind: plan.left_behind,
            kept_from: u64::MAX,
            is_quiet: false,
        });
        leases.update_kept_from(self.slot(), &cx.log);
        self.lease_state.open = Some(leases);
        pool_reader
    }
}

impl Selector {
    /// Returns whether a pass would choose another consumer than the first of `ports` for some
    /// entries. A sole consumer of the best priority level has to yield when it lacks permits.
    fn takes_turns(&self, ports: &[Port], members: &Members) -> bool {
        matches!(self, Selector::Shared(_)) && ports.len().max(members.ports().len()) > 1
    }
}
