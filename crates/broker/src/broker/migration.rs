//! A topic leaves a core with all that belongs to it, and goes on in another.
//!
//! Whoever has the [`CarriedTopic`] owns the topic. Consumers and producers keep their port slots and
//! serials, so what was said to them or by them stays true; the shell sees to it that no two shards use
//! a slot at a time. Instants are those of one monotonic clock, so timers only have to be armed again.

use std::sync::Arc;

use pelton_storage::Carried;

use crate::alarms::Sleeper;
use crate::broker::SubIndex;
use crate::leases::SpanId;
use crate::producers::Producer;
use crate::subscription::{Consumer, Subscription};
use crate::topic::{Topic, put};
use crate::waits::Wait;
use crate::{Broker, CopyEnd, CopyId, Explanation, Now, Reason, TopicId};

/// A topic between two cores, with its subscriptions, consumers and producers.
#[derive(Debug)]
pub struct CarriedTopic {
    topic: Topic,
    /// Its policy is the default of whatever core it is in.
    goes_by_default: bool,
    subs: Vec<Subscription>,
    /// By port slot.
    consumers: Vec<(u32, Consumer)>,
    producers: Vec<(u32, Producer)>,
    entries: Entries,
    /// Above every serial that was given out in one of its slots.
    next_serial: u32,
    /// In the core that it left.
    id: TopicId,
}

#[derive(Debug)]
enum Entries {
    /// Of a topic in memory.
    Here(Carried),
    /// In a log, at the topic's slot; what is to be told to another one that has a copy.
    Stored(Option<Box<CopyEnd>>),
}

/// What leaves with a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaves {
    /// Port slots of its consumers.
    pub consumers: Vec<u32>,
    /// Port slots of its producers.
    pub producers: Vec<u32>,
    /// Memory that its entries take, in bytes; none of a durable topic.
    pub memory_bytes: u64,
}

/// Why a topic cannot leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stays {
    /// There is no topic of that name here.
    #[error("there is no such topic")]
    NotFound,
    /// Something is under way that ends by itself: try again in a later turn.
    #[error("{0}")]
    Busy(&'static str),
}

impl CarriedTopic {
    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.topic.name
    }

    /// Its id in the core that it left.
    #[must_use]
    pub fn id(&self) -> TopicId {
        self.id
    }

    /// Each of its subscriptions, standing still for this reason.
    pub fn explain(&self, reason: &Reason) -> impl Iterator<Item = Explanation> {
        self.subs.iter().map(|sub| Explanation {
            topic: self.topic.name.to_string(),
            subscription: sub.name.to_string(),
            kind: sub.kind,
            reasons: vec![reason.clone()],
        })
    }

    /// Port slots of its consumers.
    pub fn consumers(&self) -> impl Iterator<Item = u32> {
        self.consumers.iter().map(|&(slot, _)| slot)
    }

    /// Port slots of its producers.
    pub fn producers(&self) -> impl Iterator<Item = u32> {
        self.producers.iter().map(|&(slot, _)| slot)
    }

    /// Memory that its entries take, in bytes; none of a durable topic.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        match &self.entries {
            Entries::Here(carried) => carried.memory_bytes(),
            Entries::Stored(_) => 0,
        }
    }

    /// What a copy of a durable topic lacks beside the entries, once.
    pub fn take_end(&mut self) -> Option<Box<CopyEnd>> {
        match &mut self.entries {
            Entries::Here(_) => None,
            Entries::Stored(end) => end.take(),
        }
    }

    /// A durable topic goes on with a copy of its entries. What is to be forgotten in the old log.
    pub fn use_copy(&mut self, copy: CopyId) -> CopyId {
        for sub in &mut self.subs {
            sub.ack_ticket = None; // all of it is synced
        }
        let CopyId { slot, key } = copy;
        CopyId {
            slot: std::mem::replace(&mut self.topic.slot, slot),
            key: std::mem::replace(&mut self.topic.key, key),
        }
    }

    /// Messages handed over and not acked, of all subscriptions.
    #[must_use]
    pub fn unacked_messages(&self) -> u64 {
        self.subs.iter().map(|sub| sub.unacked).sum()
    }
}

impl Broker {
    /// Messages of a topic handed over and not acked, of all subscriptions.
    #[must_use]
    pub fn unacked_messages(&self, topic: TopicId) -> u64 {
        let subs = self.find_topic(topic).map(|topic| topic.subs.iter());
        let unacked = subs.into_iter().flatten().map(|&sub| self.sub(sub).unacked);
        unacked.sum()
    }

    /// Whether a topic's entries are on disk.
    #[must_use]
    pub fn is_stored(&self, topic: TopicId) -> bool {
        self.find_topic(topic)
            .is_ok_and(|topic| topic.durability.is_stored())
    }
}

impl Broker {
    /// What would leave with a topic.
    ///
    /// # Errors
    /// [`Stays::NotFound`].
    pub fn leaves(&self, name: &str) -> Result<Leaves, Stays> {
        let &index = self.names.get(name).ok_or(Stays::NotFound)?;
        let topic = self.topic_at(index);
        let subs = topic.subs.iter().map(|&sub| self.sub(sub));
        let consumers = subs.flat_map(|sub| sub.consumers.iter().copied());
        Ok(Leaves {
            consumers: consumers.collect(),
            producers: self.producers_of(index),
            memory_bytes: match topic.durability.is_stored() {
                true => 0,
                false => self.log.memory_bytes_of(topic.slot),
            },
        })
    }

    /// What keeps a topic here and does not end by waiting: nobody is to be held up for that.
    #[must_use]
    pub fn obstacle(&self, name: &str) -> Option<&'static str> {
        let topic = self.topic_at(*self.names.get(name)?);
        if topic.access.is_waited_for() {
            Some("a producer waits to have it for itself")
        } else if topic.durability.is_stored() && self.is_poisoned() {
            Some("its log has failed")
        } else if self.dead_letters.any_failed(&topic.subs) {
            Some("dead letters of it cannot be stored")
        } else {
            None
        }
    }

    /// What a topic waits for before it can leave.
    fn is_busy(&self, index: u32, leaves: &Leaves) -> Option<&'static str> {
        let topic = self.topic_at(index);
        let subs = || topic.subs.iter().map(|&index| (index, self.sub(index)));
        if topic.access.is_waited_for() {
            Some("a producer waits to have it for itself")
        } else if subs().any(|(index, _)| self.dead_letters.count_of(index) > 0) {
            Some("dead letters of it are on their way")
        } else if !self.effects.is_empty() || self.receipts.owes_now() {
            Some("answers of it are on their way")
        } else if self.meta.is_busy(&topic.name) || subs().any(|(_, sub)| sub.seeks > 0) {
            Some("a change of it is being stored")
        } else if self.scans.is_scanning(TopicId(index)) {
            Some("a seek or subscribe is reading its entries")
        } else if topic.durability.is_stored()
            && (self.log.ready_end(topic.slot) < self.log.end(topic.slot)
                || self.receipts.owes_any_of(&leaves.producers))
        {
            Some("entries of it are being stored")
        } else {
            None
        }
    }

    /// Takes a topic out, between two turns: nothing of it is left here but, of a durable one, what is in
    /// the log ([`Broker::forget_copy`]).
    ///
    /// # Errors
    /// [`Stays`]; then nothing has changed.
    pub fn release_topic(&mut self, name: &str) -> Result<Box<CarriedTopic>, Stays> {
        let leaves = self.leaves(name)?;
        let index = self.names[name];
        if let Some(why) = self.is_busy(index, &leaves) {
            return Err(Stays::Busy(why));
        }
        self.record_acks();
        self.count_leaving(index);
        let is_stored = self.topic_at(index).durability.is_stored();
        let record = is_stored.then(|| self.record(index));
        self.names.remove(name);
        for sub in self.topic_at(index).subs.clone() {
            self.leave_limits(sub); // before any goes: they wait for each other's tokens
        }
        let mut topic = self.unlist_topic(index).ok_or(Stays::NotFound)?;
        self.left.push(index);
        let (mut subs, mut consumers) = (Vec::new(), Vec::new());
        for sub in std::mem::take(&mut topic.subs) {
            let Some(mut sub) = self.unlist_sub(sub) else {
                continue;
            };
            for &slot in &sub.consumers {
                let consumer = self.consumers[slot as usize].take();
                consumers.extend(consumer.map(|consumer| (slot, consumer)));
            }
            sub.history.read_epoch += 1;
            sub.waits.enter(Wait::Moving, self.now.mono_ns);
            subs.push(sub);
        }
        let producers = leaves.producers.into_iter().filter_map(|slot| {
            let producer = self.producers[slot as usize].take()?;
            Some((slot, producer))
        });
        Ok(Box::new(CarriedTopic {
            goes_by_default: Arc::ptr_eq(&topic.policy, &self.default_policy),
            subs,
            consumers,
            producers: producers.collect(),
            entries: match record {
                Some(record) => Entries::Stored(Some(Box::new(CopyEnd {
                    record,
                    state: self.log.copy_state(topic.slot),
                }))),
                None => Entries::Here(self.log.take_out(topic.slot)),
            },
            topic,
            next_serial: self.next_serial,
            id: TopicId(index),
        }))
    }

    /// Takes over a topic of another core, at `now`. Its id in this one.
    pub fn adopt(&mut self, carried: CarriedTopic, now: Now) -> TopicId {
        self.now = now;
        let CarriedTopic {
            mut topic,
            goes_by_default,
            subs,
            consumers,
            producers,
            entries,
            next_serial,
            id: _,
        } = carried;
        // Serials of a slot rise, whichever shard gives them out.
        if next_serial.wrapping_sub(self.next_serial).cast_signed() > 0 {
            self.next_serial = next_serial;
        }
        let slot = match entries {
            Entries::Here(carried) => self.log.put_in(carried),
            Entries::Stored(_) => topic.slot,
        };
        topic.slot = slot;
        if goes_by_default {
            topic.policy = Arc::clone(&self.default_policy);
        }
        let index = self.list_topic(topic);
        for (port, mut producer) in producers {
            producer.topic = index;
            put(&mut self.producers, port, producer);
        }
        for (port, consumer) in consumers {
            put(&mut self.consumers, port, consumer);
        }
        for mut sub in subs {
            (sub.topic, sub.slot) = (index, slot);
            sub.owe_unreadable(&self.log); // the timers of its reads stayed behind
            self.insert_sub(sub);
        }
        self.apply_limits(index);
        for sub in self.topic_at(index).subs.clone() {
            self.go_on_with(sub);
        }
        self.note_busy(TopicId(index)); // what it did elsewhere is of no window here
        self.go_on_sweeping(index);
        self.count_arrived(index);
        self.mark_trim(index);
        self.look_at_quota(index);
        TopicId(index)
    }

    /// A subscription came here: its timers are armed, and whoever asked for entries on the way is
    /// heard.
    fn go_on_with(&mut self, index: SubIndex) {
        for port in self.sub(index).consumers.clone() {
            if let Some(consumer) = self.consumers[port as usize].as_mut() {
                consumer.sub = index;
                if consumer.parked && !consumer.account.park() {
                    consumer.parked = false;
                    self.offer(index, port);
                }
            }
        }
        self.arm(index);
        self.arm_later(index);
        self.want(index);
    }

    fn producers_of(&self, topic: u32) -> Vec<u32> {
        let ports = (0..).zip(&self.producers);
        let of = ports.filter(|(_, port)| port.as_ref().is_some_and(|it| it.topic == topic));
        of.map(|(slot, _)| slot).collect()
    }

    /// Takes a topic out of every list; its subscriptions and entries stay.
    pub(crate) fn unlist_topic(&mut self, index: u32) -> Option<Topic> {
        let mut topic = self.topics[index as usize].take()?;
        if let Some(limits) = &mut topic.limits {
            self.leave_span(index, limits.part.span.take());
            self.leave_span(index, Some(SpanId::ENGINE));
        }
        let alarms = &mut self.wall_alarms;
        if let Some(times) = &mut topic.times {
            alarms.disarm(Sleeper::Topic(index), &mut times.armed);
        }
        alarms.disarm(Sleeper::Kept(index), &mut topic.kept.armed);
        alarms.disarm(Sleeper::Quota(index), &mut topic.quota.armed);
        self.kept_in_memory.remove(&index);
        self.by_slot[topic.slot.0 as usize] = u32::MAX;
        Some(topic)
    }
}
