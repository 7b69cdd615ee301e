//! The delivery state of the entries that consumers hold.
//!
//! The cursor says only who holds an entry. [`Deliveries`] answers the two questions that decide
//! how it can be taken back, for every kind of consumer:
//!
//! | Consumer | A delivery has *started* | It is *current* |
//! |---|---|---|
//! | A ring, a handler or a connection | Once the consumer says that it has received it | Until the consumer's next rewind or failover, or the entry's next delivery |
//! | The same, with an ack timeout | Once its timeout runs | While that timeout runs |
//! | A pool | Once a worker has taken it | Until the entry is offered again |
//!
//! A delivery that is not current is *stale*. The same consumer may hold the entry again, so the
//! entry's state cannot tell the two deliveries apart. Their numbers do.
//!
//! Unless its consumer acks it, an entry leaves the consumer through
//! [`take_back`](super::Subscription::take_back).

mod numbers;
pub(super) mod take_back;

use std::ops::Range;

use pelton_flow::Received;

use self::numbers::Numbers;
use super::SubInfo;
use super::cursor::window::{State, Window};
use super::missed::Missed;
use super::pool::Pools;
use super::redelivery::history::Redeliveries;
use super::wakeup::Wakeup;
use crate::api::{DeliveryId, Policy, earlier};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::ids::{Port, SubId};

pub(super) use take_back::{ALL, Exit};

#[derive(Debug, Default)]
pub(crate) struct Deliveries {
    numbers: Numbers,
    /// No consumer [stalls](Consumer::stalls_at_ns) before this time.
    stall_ns: Option<u64>,
    /// See [`Deliveries::watch_runs`].
    watches_runs: bool,
}

impl Deliveries {
    /// Returns whether the application may have begun to work on a held entry.
    ///
    /// A ring knows what it has `received` only on its own thread, and says so when it closes or
    /// asks for a redelivery. Pass `None` for one with an ack timeout, which reports each receive.
    pub(super) fn has_started(
        &self,
        ordinal: u64,
        received: Option<Received>,
        pools: &Pools,
    ) -> bool {
        !pools.is_on_offer(ordinal)
            && match received {
                Some(received) => received.includes(ordinal, self.numbers.get(ordinal)),
                None => self.numbers.timed(ordinal).is_some(),
            }
    }

    /// Returns whether a consumer still holds an entry through this delivery.
    pub(super) fn is_current(&self, delivery: DeliveryId, of: &Consumer, window: &Window) -> bool {
        let (ordinal, number) = (delivery.ordinal, of.delivery_number(delivery.number));
        window.get(ordinal) == State::Held(of.port())
            && match of.has_ack_timeout() {
                _ if of.is_pool() => self.numbers.is_latest(ordinal, number),
                true => self.numbers.timed(ordinal) == Some(number),
                false => {
                    number > of.account().stale()
                        && self.numbers.get(ordinal).is_none_or(|it| it <= number)
                }
            }
    }

    /// Makes every later run [special](Deliveries::is_special). A feature that has work to do
    /// around a run calls this when it is turned on.
    pub(super) fn watch_runs(&mut self) {
        self.watches_runs = true;
    }

    /// Watches runs under a dead-letter policy, for its limits on attempts and for probation.
    pub(super) fn apply_policy(&mut self, policy: &Policy) {
        if policy.dead_letter.is_some() {
            self.watch_runs();
        }
    }

    /// Returns whether a run needs work before and after it: because a feature has asked for that,
    /// or because there is something to report with it. Most subscriptions pay only for this test.
    #[inline(always)]
    pub(super) fn is_special(&self, history: &Redeliveries, missed: &Missed) -> bool {
        self.watches_runs || !history.is_empty() || !missed.is_empty()
    }

    /// Numbers the entries of a run that have a `history`, or all of them if that is `None`. The
    /// consumer has been given `before` messages ahead of the run.
    pub(super) fn on_delivered(
        &mut self,
        run: Range<u64>,
        before: u64,
        history: Option<&Redeliveries>,
        window: &Window,
    ) {
        let (mut next, mut number) = (run.start, before);
        let record = |ordinal: u64| {
            let messages = (next..=ordinal).map(|it| u64::from(window.messages(it)));
            (next, number) = (ordinal + 1, number + messages.sum::<u64>());
            self.numbers.set(ordinal, number);
        };
        match history {
            Some(history) if !history.has_any_in(&run) => {}
            Some(history) => history.ordinals_in(run).for_each(record),
            None => run.for_each(record),
        }
    }

    /// Forgets the delivery of an entry that is no longer held. Returns whether it had a number.
    #[inline(always)]
    pub(super) fn end(&mut self, ordinal: u64) -> bool {
        self.numbered() > 0 && self.numbers.remove(ordinal)
    }

    /// Returns whether the delivery of any of these entries has to be [ended](Deliveries::end) on its own.
    #[inline(always)]
    pub(super) fn has_numbers_in(&self, ordinals: &Range<u64>) -> bool {
        self.numbers.has_any_in(ordinals)
    }

    /// Returns how many held entries have a number.
    #[inline(always)]
    pub(super) fn numbered(&self) -> u64 {
        self.numbers.len()
    }
}

/// Ack timeouts.
impl Deliveries {
    /// Starts the timeout of a delivery that the application has received. Returns when it ends.
    pub(super) fn start(
        &mut self,
        delivery: DeliveryId,
        of: &mut Consumer,
        window: &Window,
        now_ns: u64,
    ) -> Option<u64> {
        let number = of.delivery_number(delivery.number);
        let due_ns = of.on_received(number, now_ns)?;
        (window.get(delivery.ordinal) == State::Held(of.port())).then(|| {
            self.numbers.set_timeout(delivery.ordinal, number, due_ns);
            due_ns
        })
    }

    /// Keeps a current delivery from timing out for `time_ns`.
    pub(super) fn extend(
        &mut self,
        delivery: DeliveryId,
        of: &Consumer,
        time_ns: u64,
        now_ns: u64,
    ) {
        if let Some(timeout_ns) = of.ack_timeout_ns() {
            let (ordinal, number) = (delivery.ordinal, of.delivery_number(delivery.number));
            // In a pool the timeout may not have started yet, and must not become shorter.
            let least_ns = self.numbers.timed(ordinal).map_or(timeout_ns, |_| 0);
            let due_ns = now_ns.saturating_add(least_ns.max(time_ns));
            self.numbers.set_timeout(ordinal, number, due_ns);
        }
    }

    /// Starts the timeouts of the entries that workers have taken, and checks the workers, as far as
    /// that is due.
    pub(super) fn tick(
        &mut self,
        pools: &mut Pools,
        info: &SubInfo,
        window: &Window,
        cx: &mut Ctx,
    ) {
        pools.tick(info, cx, |port, (taken, first_number), due_ns| {
            let held = window.runs(taken.clone(), |it| it == State::Held(port));
            for ordinal in held.flatten() {
                let number = first_number + (ordinal - taken.start);
                if self.numbers.is_latest(ordinal, number) {
                    self.numbers.set_timeout(ordinal, number, due_ns);
                }
            }
        });
    }

    /// Returns when a delivery next times out, or a consumer stalls.
    pub(super) fn next_timeout_ns(&self) -> Option<u64> {
        earlier(self.numbers.next_timeout_ns(), self.stall_ns)
    }

    pub(crate) fn has_timed_out(&self, now_ns: u64) -> bool {
        self.next_timeout_ns().is_some_and(|it| it <= now_ns)
    }

    /// Returns whether a delivery has timed out, or a tick may start timeouts.
    pub(crate) fn is_due(&self, pools: &Pools, now_ns: u64) -> bool {
        earlier(self.next_timeout_ns(), pools.next_tick_ns()).is_some_and(|it| it <= now_ns)
    }

    /// Returns the entry and the number of a delivery whose timeout has passed.
    pub(super) fn pop_timed_out(&mut self, now_ns: u64) -> Option<(u64, u64)> {
        self.numbers.pop_timed_out(now_ns)
    }

    /// Lets a delivery that has timed out go on until `due_ns`.
    pub(super) fn excuse(&mut self, ordinal: u64, number: u64, due_ns: u64) {
        self.numbers.set_timeout(ordinal, number, due_ns);
    }

    /// Makes sure that the timer of the subscription `id` fires if the consumer at `port` stalls.
    pub(super) fn watch_for_stall(
        &mut self,
        port: Port,
        all: &[Port],
        id: SubId,
        wakeup: &mut Wakeup,
        cx: &mut Ctx,
    ) {
        if let Some(at_ns) = stalls_at_ns(port, all, cx) {
            self.stall_ns = earlier(self.stall_ns, Some(at_ns));
            wakeup.advance_timer(id, at_ns, &mut cx.scheduler);
        }
    }

    /// Finds the time of the next stall again. Receives only postpone that, so they do not update
    /// it.
    pub(super) fn update_stall(&mut self, all: &[Port], cx: &Ctx) {
        self.stall_ns = all.iter().filter_map(|&it| stalls_at_ns(it, all, cx)).min();
    }
}

/// Returns when the consumer at `port` counts as hung. If it is the only one of `all`, it keeps its
/// entries, since no other could take them.
pub(super) fn stalls_at_ns(port: Port, all: &[Port], cx: &Ctx) -> Option<u64> {
    cx.consumers[port].stalls_at_ns().filter(|_| all.len() > 1)
}
