//! Producers and consumers that work without the shard, as the library's handles do.
//! They only set flags for the shard, which sees those in a later turn.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use pelton_broker::flow::{Counted, Grant, Granter};
use pelton_broker::storage::{Appender, LeaseReader, PlainEntry, Taken};
use pelton_broker::{ConsumerId, ProducerId};

use super::World;
use super::rules::{State, body};
use crate::check::{Check, Violation, ensure};
use crate::driver::{DeliveredEntry, Delivery};

#[derive(Debug)]
pub(super) struct Producer {
    pub(super) id: ProducerId,
    pub(super) appender: Appender,
    /// The ordinals of the entries that went through the ring, by sequence.
    pub(super) pushed: Vec<usize>,
    pub(super) receipts: usize,
    pub(super) has_appended: bool,
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) id: ConsumerId,
    pub(super) sub: usize,
    pub(super) granter: Granter,
    pub(super) accepts_leases: bool,
    /// Whether it grants what it has received.
    pub(super) refills: bool,
    /// The messages that it has taken, or that were pushed to its ring.
    pub(super) delivered: u64,
    pub(super) ring: VecDeque<Arrival>,
    pub(super) lease: Option<LeaseReader>,
    pub(super) reached_limit: Option<u64>,
    pub(super) received: VecDeque<usize>,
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

    fn take_leased(&mut self, will_sleep: bool) -> Option<Delivery> {
        let reader = self.lease.as_mut()?;
        let limit = reader.lease().limit();
        let headroom = limit.saturating_sub(self.granter.received_total());
        let permits = headroom.min(self.granter.outstanding().max(0).cast_unsigned());
        match reader.take(permits as u32, will_sleep) {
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
            Taken::Nothing if headroom == 0 => {
                self.has_granted |= self.reached_limit.replace(limit) != Some(limit);
            }
            Taken::Nothing => {}
            Taken::Revoked => self.lease = None,
        }
        None
    }
}

impl World {
    /// Appends an entry directly, and returns whether the tail took it. The producer is preempted by
    /// `meanwhile` while it writes the record, and afterwards until [`World::wake_readers`].
    pub(super) fn append(
        &mut self,
        at: usize,
        (messages, bytes): (u32, usize),
        meanwhile: Option<fn(&mut World) -> Check>,
    ) -> Result<bool, Violation> {
        let entry = PlainEntry {
            bytes,
            messages,
            publish_ms: self.now.wall_ms,
            arrived_ns: self.now.mono_ns,
            appended_ns: self.now.mono_ns,
            ..PlainEntry::default()
        };
        let idle = Appender::new(Arc::clone(self.producers[at].appender.tail()));
        let mut appender = std::mem::replace(&mut self.producers[at].appender, idle);
        let state = RefCell::new((&mut *self, meanwhile, Ok(())));
        let position = appender.append(&entry, |to| {
            let (world, meanwhile, result) = &mut *state.borrow_mut();
            if let Some(meanwhile) = meanwhile.take() {
                *result = meanwhile(world);
            }
            to.copy_from_slice(&body(world.model.entries.len(), bytes));
        });
        state.into_inner().2?;
        self.producers[at].appender = appender;
        let Some(position) = position else {
            return Ok(false);
        };
        let ordinal = self.model.entries.len();
        ensure("tail closed", !self.model.forbids_appends(), || {
            format!("entry {ordinal} has bypassed the checks")
        })?;
        self.model.check_position(ordinal, position)?;
        self.accept(messages, bytes, true);
        Ok(true)
    }

    pub(super) fn wake_readers(&mut self, at: usize) {
        let producer = &mut self.producers[at];
        producer.has_appended |= producer.appender.wake();
    }

    /// Receives one run. Returns `false` if there is none.
    pub(super) fn receive(&mut self, at: usize, will_sleep: bool) -> Result<bool, Violation> {
        let Some(consumer) = &mut self.consumers[at] else {
            return Ok(false);
        };
        consumer.sleep.set(false);
        let run = loop {
            let had_lease = consumer.lease.is_some();
            if let Some(run) = consumer.take_leased(will_sleep) {
                ensure("rate limit", !self.model.is_rate_limited(), || {
                    format!("consumer {at} has taken entries without tokens")
                })?;
                self.model.deliver(consumer.sub, &run, consumer.permits())?;
                consumer.delivered += u64::from(run.messages);
                self.totals.leased += run.entries.len() as u64;
                break run;
            }
            self.totals.revocations += u64::from(had_lease && consumer.lease.is_none());
            match consumer.ring.pop_front() {
                Some(Arrival::Run(run)) => break run,
                Some(Arrival::Lease(reader)) => {
                    (reader.lease()).set_waker(Waker::from(Arc::clone(&consumer.sleep)));
                    (consumer.lease, consumer.reached_limit) = (Some(reader), None);
                }
                None => {
                    consumer.granter.ask();
                    consumer.sleep.set(will_sleep);
                    return Ok(false);
                }
            }
        };
        self.totals.delivered += run.entries.len() as u64;
        consumer.granter.received(run.messages);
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
        let will_run = self.core.has_work() || self.core.next_deadline().is_some();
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
