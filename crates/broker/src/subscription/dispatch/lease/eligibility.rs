//! Decides whether a subscription's consumers may take entries without a pass.

use crate::api::ReceiveFallback;
use crate::context::Ctx;
use crate::ids::Port;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::dispatch::copies::may_pin_backlog;

/// The most leases of one subscription. Each consumer skips the entries of all the others.
const LESSEES_MAX: usize = 8;

/// The most consumers of a Shared subscription that are examined, including those of lower priority.
const MEMBERS_MAX: usize = 2 * LESSEES_MAX;

/// With a smaller look-ahead limit, Key_Shared consumers would need wider terms every few entries.
const LOOK_AHEAD_MIN: u64 = 64;

/// The consumers that a pass would choose among.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EligibleConsumers {
    ports: [Port; LESSEES_MAX],
    len: usize,
}

impl EligibleConsumers {
    fn collect(
        ports: impl IntoIterator<Item = Port>,
    ) -> Result<EligibleConsumers, ReceiveFallback> {
        let mut all = EligibleConsumers {
            ports: [Port(0); LESSEES_MAX],
            len: 0,
        };
        for port in ports {
            *all.ports
                .get_mut(all.len)
                .ok_or(ReceiveFallback::Consumer)? = port;
            all.len += 1;
        }
        Ok(all)
    }

    pub(super) fn ports(&self) -> &[Port] {
        &self.ports[..self.len]
    }
}

impl Subscription {
    /// Returns the consumers that may hold leases, or why the subscription needs passes. It reads
    /// only the present state, so no condition outlasts its cause.
    ///
    /// The pattern has no `..`, so a new part of a subscription does not compile until someone has
    /// decided what it means for a lease.
    pub(crate) fn lessees(&self, cx: &Ctx) -> Result<EligibleConsumers, ReceiveFallback> {
        let Subscription {
            info,
            members,
            selector,
            backpressure,
            rate,
            seeks: _, // See `Seeks::is_pending`.
            replay,
            release,
            delayed,
            drains,
            lease_state,
            pools,
            probation: _, // See `is_on_probation`.
            missed,
            gaps,
            questions,
            // See `lags`.
            keep_newest: _,
            // These become the starting points and the terms of the leases.
            policy: _,
            cursor: _,
            // The view is applied to the cursor, and has no consumers of its own.
            compacted: _,
            compactor: _,
            // The tail's credit and the policy say which times the entries in the tail can have.
            is_timed: _,
            // See `LeaseState::on_atomic_write`.
            has_writes: _,
            // An entry that is due again is in `replay`. Key_Shared counts those that still wait.
            per_entry,
            // These concern entries that are not in the tail, or the passes that deliver them.
            reads: _,
            memory: _,
            estimates: _,
            wakeup: _,
            // The backlog of a memory topic already limits what lessees can hold. On a durable topic,
            // too many unacked entries block the subscription.
            tracked: _,
            // Reconciling updates these as a pass would.
            stats: _,
            samples: _,
            warnings: _,
            // Only keyed pools obey them, and those get no lease.
            overrides: _,
            properties: _,
        } = self;
        let (ports, chunks) = (members.ports(), &per_entry.chunks);
        let mut is_in_order = !self.seeks.is_pending()
            && !self.is_on_probation()
            // Only a pass can report or answer these.
            && missed.is_empty()
            && !gaps.has_missing()
            && questions.is_empty() && pools.are_ready_for_lease()
            // A round of due entries has no timer, and only passes continue it.
            && !delayed.is_in_round()
            && !release.is_behind()
            // Otherwise the delayed entries are delivered first.
            && (delayed.entries() == 0 || members.parks_delayed(&self.policy))
            // Later entries wait for a retry.
            && !(members.kind().is_single() && per_entry.history.delayed_entries() > 0)
            // Only a pass records the order of the deliveries.
            && per_entry.overtaken.is_none();
        let mut has_room =
            !backpressure.blocked() && !rate.waits_for_tokens() && !self.lags(&cx.log);
        // An entry that stays unacked among acked ones keeps its whole block, and only a pass has it copied.
        let window = self.cursor.window();
        has_room &= !(cx.log.exceeds_lent_limit() && window.acked_entries() > 0
            || may_pin_backlog(window, self.slot(), &cx.log));
        let mut has_replay = replay.first().is_some();
        let lessees = match selector {
            _ if !(info.durable || self.is_lossy()) || ports.is_empty() => {
                return Err(ReceiveFallback::Consumer);
            }
            // Only a pass can hold back a key, or divide entries between a pool and others.
            Selector::KeyedPool(_) => return Err(ReceiveFallback::KeyedPool),
            _ if !pools.is_empty() && ports.len() > 1 => {
                return Err(ReceiveFallback::Consumer);
            }
            Selector::Exclusive(_) => EligibleConsumers::collect(ports.iter().copied())?,
            Selector::Failover(election) => {
                is_in_order &= election.may_start().is_some()
                    && (ports.len() == 1 || election.next_deadline_ns().is_none());
                EligibleConsumers::collect(election.active().map(Port))?
            }
            Selector::Shared(_) if ports.len() > MEMBERS_MAX => {
                return Err(ReceiveFallback::Consumer);
            }
            Selector::Shared(_) => {
                let level = |port: &Port| cx.consumers[*port].priority_level();
                let best = ports.iter().map(level).min();
                EligibleConsumers::collect(
                    ports.iter().copied().filter(|it| Some(level(it)) == best),
                )?
            }
            Selector::KeyShared(order) => {
                is_in_order &= order.in_delay() == 0 && drains.is_empty() && chunks.is_empty();
                has_room &=
                    ports.len() == 1 || self.members.look_ahead(&self.policy) >= LOOK_AHEAD_MIN;
                // Entries that a pass has only set aside for their owner can become unread again.
                has_replay = (replay.first()).is_some_and(|(first, _)| {
                    lease_state.open.is_some() || first < lease_state.returned_end
                });
                EligibleConsumers::collect(ports.iter().copied())?
            }
        };
        let consumers = || lessees.ports().iter().map(|&port| &cx.consumers[port]);
        if lessees.len == 0 || !consumers().all(|it| it.is_handle()) {
            Err(ReceiveFallback::Consumer)
        } else if !is_in_order || has_replay {
            Err(ReceiveFallback::Order)
        } else if !has_room || !consumers().all(|it| it.can_hold_lease()) {
            Err(ReceiveFallback::Limit)
        } else {
            Ok(lessees)
        }
    }
}
