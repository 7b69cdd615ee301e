//! Consumers that work without the shard, as the library's handles do.
//! They only set flags for the shard, which sees those in a later turn.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use pelton_broker::flow::{Counted, Filter, Grant, Granter};
use pelton_broker::storage::{LeaseReader, Taken};
use pelton_broker::{ConsumerId, Now};

use super::World;
use super::rules::State;
use super::rules::order::Member;
use crate::check::{Check, Violation, ensure};
use crate::client::deliveries::Deliveries;
use crate::driver::{DeliveredEntry, Delivery};

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) id: ConsumerId,
    pub(super) sub: usize,
    pub(super) priority: i32,
    pub(super) granter: Granter,
    pub(super) accepts_leases: bool,
    /// Whether it grants what it has received.
    pub(super) refills: bool,
    /// The messages that it has taken, or that were pushed to its ring.
    pub(super) delivered: u64,
    pub(super) ring: VecDeque<Arrival>,
    pub(super) lease: Option<LeaseReader>,
    pub(super) received: VecDeque<usize>,
    /// The deliveries that it has received.
    pub(super) deliveries: Deliveries,
    pub(super) sleep: Arc<Sleep>,
    pub(super) has_granted: bool,
    pub(super) has_acked: bool,
}

#[derive(Debug)]
pub(super) enum Arrival {
    Run(Delivery),
    Lease(LeaseReader),
}

/// Set from when a consumer has found nothing until it is woken.
#[derive(Debug, Default)]
pub(super) struct Sleep(AtomicBool);

impl Sleep {
    pub(super) fn set(&self, is_asleep: bool) {
        self.0.store(is_asleep, Ordering::Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Wake for Sleep {
    fn wake(self: Arc<Self>) {
        self.set(false);
    }
}

impl Consumer {
    pub(super) fn permits(&self) -> i64 {
        (self.granter.granted().wrapping_sub(self.delivered)).cast_signed()
    }

    pub(super) fn grant(&mut self, messages: u32) {
        self.sleep.set(false);
        self.has_granted |= self.granter.grant(messages) == Grant::Ring;
    }

    pub(super) fn push(&mut self, arrival: Arrival) {
        self.ring.push_back(arrival);
        self.sleep.set(false);
    }

    /// Returns whether its ring holds a delivery of this entry.
    pub(super) fn has_prefetched(&self, ordinal: usize) -> bool {
        self.ring.iter().any(|arrival| match arrival {
            Arrival::Run(run) => {
                let first = run.first_ordinal as usize;
                (first..first + run.entries.len()).contains(&ordinal)
            }
            Arrival::Lease(_) => false,
        })
    }

    fn take_leased(&mut self, will_sleep: bool, now: Now) -> Option<Delivery> {
        let reader = self.lease.as_mut()?;
        let taken = reader.take(&self.granter, will_sleep, || (now.mono_ns, now.wall_ms));
        self.has_granted |= reader.take_notice();
        match taken {
            Taken::Run(run) => {
                let slots = run.first_slot..run.first_slot + run.count;
                let entries = slots.map(|slot| DeliveredEntry::at(reader.block(), slot));
                return Some(Delivery {
                    consumer: self.id,
                    first_ordinal: run.first_ordinal,
                    entries: entries.collect(),
                    messages: run.messages,
                    redeliveries: 0,
                    still: None,
                });
            }
            Taken::Nothing => {}
            Taken::Revoked => self.lease = None,
        }
        None
    }
}

impl World {
    /// Describes the consumers of a subscription to the model.
    pub(super) fn members(&self, sub: usize) -> Vec<Member> {
        let member = |it: &Consumer| Member {
            slot: it.id.slot as usize,
            priority: it.priority,
            permits: it.permits(),
            is_known: !it.has_granted && !it.has_acked,
            is_idle: it.sleep.is_set(),
        };
        self.consumers_of(sub).map(member).collect()
    }

    /// Checks a run that a pass has delivered or a consumer has taken, and charges its permits.
    pub(super) fn deliver(&mut self, run: &Delivery) -> Check {
        let at = run.consumer.slot as usize;
        let sub = self.consumer(at).sub;
        (run.entries.iter()).try_for_each(|it| self.check_passed(it.position))?;
        self.model.deliver(sub, run, &self.members(sub))?;
        self.consumer(at).delivered += u64::from(run.messages);
        Ok(())
    }

    pub(super) fn consumer(&mut self, at: usize) -> &mut Consumer {
        self.consumers[at].as_mut().expect("it is attached")
    }

    fn count_taken(&mut self, at: usize, entries: u64) {
        let reader = self.consumers[at].as_ref().and_then(|it| it.lease.as_ref());
        let (rules, totals) = (
            reader.expect("it has a lease").lease().rules(),
            &mut self.totals,
        );
        totals.leased += entries;
        totals.rated += entries * u64::from(rules.is_rated);
        totals.timed += entries * u64::from(rules.max_age_ms.is_some());
        match rules.filter {
            Filter::All => {}
            Filter::Turn { .. } => totals.taken_by_turn += entries,
            Filter::Hashes(_) => totals.taken_by_key += entries,
        }
    }

    /// Receives one run. Returns `false` if there is none.
    pub(super) fn receive(&mut self, at: usize, will_sleep: bool) -> Result<bool, Violation> {
        let Some(consumer) = &mut self.consumers[at] else {
            return Ok(false);
        };
        consumer.sleep.set(false);
        let run = loop {
            let had_lease = consumer.lease.is_some();
            if let Some(run) = consumer.take_leased(will_sleep, self.now) {
                self.deliver(&run)?;
                self.count_taken(at, run.entries.len() as u64);
                break run;
            }
            self.totals.revocations += u64::from(had_lease && consumer.lease.is_none());
            match consumer.ring.pop_front() {
                Some(Arrival::Run(run)) => break run,
                Some(Arrival::Lease(reader)) => {
                    (reader.lease()).set_waker(Waker::from(Arc::clone(&consumer.sleep)));
                    consumer.lease = Some(reader);
                }
                None => {
                    consumer.granter.ask();
                    consumer.sleep.set(will_sleep);
                    return Ok(false);
                }
            }
        };
        self.totals.delivered += run.entries.len() as u64;
        let consumer = self.consumer(at);
        consumer.granter.received(run.messages);
        consumer.deliveries.record(run.each());
        let ordinals = run.first_ordinal as usize..;
        consumer.received.extend(ordinals.take(run.entries.len()));
        if consumer.refills {
            consumer.grant(run.messages);
        }
        Ok(true)
    }

    /// Returns one of the entries that a consumer has received and still holds, the oldest for 0.
    pub(super) fn held(&mut self, at: usize, pick: u8) -> Option<usize> {
        let consumer = self.consumers[at].as_mut()?;
        let states = &self.model.sub(consumer.sub).states;
        (consumer.received).retain(|&it| states[it] == State::Held(at));
        let index = usize::from(pick).checked_rem(consumer.received.len())?;
        Some(consumer.received[index])
    }

    /// Acks up to `most` of the oldest entries through the counter, as long as it takes them.
    pub(super) fn count_acks(&mut self, at: usize, most: usize) -> Check {
        let (Some(_), Some(consumer)) = (self.held(at, 0), &mut self.consumers[at]) else {
            return Ok(());
        };
        let will_run = self.core.has_work()
            || self.core.next_deadline().is_some()
            || self.has_follow_up
            || self.machine.in_flight() > 0;
        let states = &mut self.model.sub(consumer.sub).states;
        for &ordinal in consumer.received.iter().take(most) {
            match consumer.granter.ack_sender().add(ordinal as u64, 1) {
                Counted::Refused => break,
                Counted::Notify => consumer.has_acked = true,
                Counted::Quiet => ensure("quiet acks", will_run || consumer.has_acked, || {
                    format!("nothing will collect the ack of entry {ordinal}")
                })?,
            }
            states[ordinal] = State::Acked;
        }
        Ok(())
    }
}
