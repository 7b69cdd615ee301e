//! Producers: what they publish, and what may stand in its way.

use pelton_storage::{Durability, NewEntry, Refused};

use crate::chunks::MESSAGES_MAX;
use crate::quota::Excess;
use crate::receipts::Append;
use crate::terminate::End;
use crate::topic::Topic;
use crate::{
    Broker, Chunk, Effect, Handled, MESSAGES_PER_ENTRY_MAX, Outcome, ProducerId, Publish, Receipts,
    Refusal,
};

#[derive(Debug)]
pub(crate) struct Producer {
    pub(crate) serial: u32,
    pub(crate) topic: u32,
    /// Hash of its name, stored with each entry.
    pub(crate) name_hash: u64,
    /// Another one has taken the topic for itself.
    pub(crate) fenced: bool,
    pub(crate) ends_at_quota: bool,
}

impl Topic {
    /// Whether a publish has to be looked at closely: after each change of what that looks at.
    pub(crate) fn look_at_gate(&mut self) {
        self.gated = self.end != End::Open
            || self.access.has_fenced()
            || self.copying.is_some_and(|copying| copying.held)
            || self.policy.deduplication_enabled
            || self.policy.backlog_quota.is_limited();
    }

    /// Whether a chunk of a message that is not whole yet is stored (rule D141). The first one begins the
    /// message anew: a producer that has crashed gives its sequence to another message.
    fn has_chunk(&self, producer: u64, (sequence, id): (u64, u32)) -> bool {
        let last = self.last_chunks.get(&producer);
        last.is_some_and(|last| last.0 == sequence && (1..=last.1).contains(&id))
    }
}

impl Broker {
    /// Appends one entry. The hot path: nothing here allocates.
    #[inline(always)]
    pub(crate) fn publish(&mut self, id: ProducerId, entry: &Publish<'_>) -> Handled {
        let Some(producer) = self.producer(id).filter(|_| !self.closing()) else {
            return self.refuse(id, entry.sequence, Refusal::Closed);
        };
        if entry.messages == 0 || entry.messages > MESSAGES_PER_ENTRY_MAX {
            return self.refuse(id, entry.sequence, Refusal::Invalid);
        }
        let (index, name_hash) = (producer.topic, producer.name_hash);
        let is_timed = entry.deliver_at_ms | entry.deadline_ms != 0;
        if self.topic_at(index).gated || is_timed || entry.chunk.is_some() {
            return self.publish_gated(id, index, entry, name_hash);
        }
        self.append(id, index, entry, &self.new_entry(entry, name_hash))
    }

    #[inline(always)]
    fn new_entry<'a>(&self, entry: &Publish<'a>, producer: u64) -> NewEntry<'a> {
        NewEntry {
            body: entry.body,
            messages: entry.messages,
            key_hash: entry.key_hash,
            producer,
            sequence: entry.sequence,
            publish_ms: self.now.wall_ms,
            arrived_ns: entry.arrived_ns,
            ..NewEntry::default()
        }
    }

    /// As [`Broker::publish`], of a topic that does not take just anything, of a chunk, or with times.
    #[cold]
    fn publish_gated(
        &mut self,
        id: ProducerId,
        index: u32,
        entry: &Publish<'_>,
        name_hash: u64,
    ) -> Handled {
        let topic = self.topic_at(index);
        if topic.copying.is_some_and(|copying| copying.held) {
            return Handled::Held;
        }
        if topic.end != End::Open {
            return self.refuse(id, entry.sequence, Refusal::Terminated);
        }
        if self.producer(id).is_some_and(|producer| producer.fenced) {
            return self.refuse(id, entry.sequence, Refusal::Fenced);
        }
        let counts = topic.policy.deduplication_enabled;
        let numbered = entry.numbered.filter(|_| counts);
        let stored = topic.durability.is_stored();
        if numbered.is_some() && stored && self.is_poisoned() {
            return self.refuse(id, entry.sequence, Refusal::Poisoned);
        }
        if let Some(numbered) = numbered
            && let Some(highest) = self.log.last_sequence(topic.slot, name_hash)
            && numbered.first <= highest
        {
            return self.duplicate(id, index, entry);
        }
        // The chunks of a message have one sequence, which is stored with the last of them.
        let early = entry.chunk.filter(|chunk| chunk.id < chunk.count.get() - 1);
        let early = numbered.zip(early).map(|(of, chunk)| (of.first, chunk.id));
        if early.is_some_and(|chunk| topic.has_chunk(name_hash, chunk)) {
            return self.duplicate(id, index, entry);
        }
        let messages_before = topic.messages;
        match self.may_take(index) {
            Ok(()) => {}
            Err(_) if self.producer(id).is_some_and(|it| it.ends_at_quota) => {
                self.close_producer(id); // or a later entry could find room, and overtake this one
                return self.refuse(id, entry.sequence, Refusal::BacklogQuota);
            }
            Err(Excess::Holds) => return Handled::Held,
            Err(Excess::Refused(why)) => return self.refuse(id, entry.sequence, why),
        }
        let properties = entry.chunk.map(Chunk::properties).unwrap_or_default();
        let mut new = NewEntry {
            properties: &properties,
            deliver_at_ms: entry.deliver_at_ms,
            deadline_ms: entry.deadline_ms,
            ..self.new_entry(entry, name_hash)
        };
        if let Some(numbered) = numbered.filter(|_| early.is_none()) {
            new.sequence = numbered.last.max(numbered.first);
            new.is_numbered = true;
        }
        let handled = self.append(id, index, entry, &new);
        self.note_backlog(index, new.payload_bytes());
        let topic = self.topic_mut(index);
        if topic.messages > messages_before {
            match early {
                Some(chunk) => topic.last_chunks.insert(name_hash, chunk),
                None => topic.last_chunks.remove(&name_hash),
            };
            if topic.last_chunks.len() > MESSAGES_MAX {
                topic.last_chunks.pop_first(); // most are of producers that have gone
            }
        }
        handled
    }

    fn duplicate(&mut self, id: ProducerId, index: u32, entry: &Publish<'_>) -> Handled {
        let durability = self.topic_at(index).durability;
        let (receipts, effects) = (&mut self.receipts, &mut self.effects);
        receipts.owe_duplicate(durability, id, entry.sequence, effects);
        Handled::Taken
    }

    #[inline(always)]
    fn append(
        &mut self,
        id: ProducerId,
        index: u32,
        entry: &Publish<'_>,
        new: &NewEntry<'_>,
    ) -> Handled {
        let topic = self.topics[index as usize]
            .as_mut()
            .expect("a producer keeps its topic");
        if new.deliver_at_ms != 0 && topic.policy.delays_too_long(new.deliver_at_ms, self.now) {
            return self.refuse(id, entry.sequence, Refusal::DelayTooLong);
        }
        let appended = match self.log.append(topic.slot, new, self.now.mono_ns) {
            Ok(appended) => appended,
            Err(Refused::NoMemory) if topic.durability == Durability::NonPersistent => {
                self.drop_entry(index, entry.messages);
                let (receipts, effects) = (&mut self.receipts, &mut self.effects);
                receipts.owe_apart(id, entry.sequence, Outcome::Unstored, effects);
                return Handled::Taken;
            }
            Err(Refused::NoMemory) => {
                self.give_way();
                return Handled::Held;
            }
            Err(Refused::TooLarge) => return self.refuse(id, entry.sequence, Refusal::Invalid),
            Err(Refused::DiskFull) => return self.refuse(id, entry.sequence, Refusal::DiskFull),
            // A durable topic is not opened without a directory.
            Err(Refused::NoDisk) => return self.refuse(id, entry.sequence, Refusal::Invalid),
            Err(Refused::Poisoned) => return self.refuse(id, entry.sequence, Refusal::Poisoned),
        };
        topic.messages += u64::from(entry.messages);
        topic.load.published(entry.body.len());
        if !topic.woken && !topic.durability.is_stored() {
            topic.woken = true;
            self.woken.push(index);
        }
        if new.deliver_at_ms | new.deadline_ms != 0 || topic.times.is_some() {
            let with = (&self.log, &mut self.wall_alarms);
            topic.note_times(index, appended.ordinal, &new.hints(), with);
        }
        let append = Append {
            producer: id,
            sequence: entry.sequence,
            position: appended.position,
            ticket: appended.ticket,
        };
        self.receipts
            .owe(topic.durability, append, &mut self.effects);
        if self.now.mono_ns >= self.next_sample_ns {
            self.follow(index, appended.ordinal, entry.arrived_ns);
        }
        Handled::Taken
    }

    #[cold]
    fn refuse(&mut self, producer: ProducerId, sequence: u64, why: Refusal) -> Handled {
        let outcome = Outcome::Refused(why);
        let receipts = Receipts {
            producer,
            first_sequence: sequence,
            count: 1,
            outcome,
        };
        self.effects.push_back(Effect::Receipts(receipts));
        Handled::Taken
    }
}

/// The number that a producer's entries have in the log: its name by FNV-1a, 64 bits.
#[must_use]
pub fn producer_number(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
