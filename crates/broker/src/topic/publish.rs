//! Producers: what they publish, and what may stand in its way.

use pelton_storage::{Durability, NewEntry, Refused};

use crate::chunk_progress::{ChunkAction, RecentChunks};
use crate::quota::Excess;
use crate::receipts::Append;
use crate::refusals::Barrier;
use crate::terminate::End;
use crate::topic::Topic;
use crate::{
    Broker, Chunk, Effect, Handled, MESSAGES_PER_ENTRY_MAX, Numbered, Outcome, ProducerId, Publish,
    Receipts, Refusal, StopOn,
};

#[derive(Debug)]
pub(crate) struct Producer {
    pub(crate) serial: u32,
    pub(crate) topic: u32,
    /// Hash of its name, stored with each entry.
    pub(crate) name_hash: u64,
    /// Another one has taken the topic for itself.
    pub(crate) fenced: bool,
    pub(crate) stop_on: StopOn,
    pub(crate) stopped: bool,
    pub(crate) barrier: Option<Barrier>,
}

impl Producer {
    /// Checks that it may publish an entry. `numbered` is `None` without deduplication.
    fn admit(&mut self, numbered: Option<Numbered>, now_ns: u64) -> Result<(), Refusal> {
        if self.fenced {
            return Err(Refusal::Fenced);
        }
        if self.stopped {
            return Err(Refusal::Closed);
        }
        if let Some((barrier, numbered)) = self.barrier.zip(numbered) {
            barrier.blocks(numbered, now_ns).map_or(Ok(()), Err)?;
            self.barrier = None;
        }
        Ok(())
    }
}

impl Topic {
    /// Whether a publish has to be looked at closely: after each change of what that looks at.
    pub(crate) fn look_at_gate(&mut self) {
        self.gated = self.end != End::Open
            || self.access.has_blocked()
            || self.copying.is_some_and(|copying| copying.held)
            || self.policy.deduplication_enabled
            || self.policy.backlog_quota.is_limited();
    }
}

impl Broker {
    /// Appends one entry. The hot path: nothing here allocates.
    #[inline(always)]
    pub(crate) fn publish(&mut self, id: ProducerId, entry: &Publish<'_>) -> Handled {
        let Some(producer) = self.producer(id).filter(|_| !self.closing()) else {
            return self.refuse(id, entry, Refusal::Closed);
        };
        if entry.messages == 0 || entry.messages > MESSAGES_PER_ENTRY_MAX {
            return self.refuse_invalid(id, entry);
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
            return self.refuse(id, entry, Refusal::Terminated);
        }
        let (slot, stored, messages_before) =
            (topic.slot, topic.durability.is_stored(), topic.messages);
        let numbered = entry
            .numbered
            .filter(|_| topic.policy.deduplication_enabled);
        let now_ns = self.now.mono_ns;
        if let Err(why) = self.producer_mut(id).admit(numbered, now_ns) {
            return self.refuse(id, entry, why);
        }
        let chunk = entry.numbered.and(entry.chunk).map(|chunk| {
            let last_sequence = |producer| self.log.last_sequence(slot, producer);
            RecentChunks::load(name_hash, last_sequence).classify(chunk, entry.body)
        });
        if (numbered.is_some() || chunk.is_some()) && stored && self.is_poisoned() {
            return self.refuse(id, entry, Refusal::Poisoned);
        }
        if chunk == Some(ChunkAction::Duplicate)
            || numbered.is_some_and(|it| self.is_duplicate(index, name_hash, it))
        {
            return self.duplicate(id, index, entry);
        }
        match self.may_take(index) {
            Ok(()) => {}
            Err(_)
                if self
                    .producer(id)
                    .is_some_and(|it| it.stop_on != StopOn::Never) =>
            {
                return self.refuse(id, entry, Refusal::BacklogQuota);
            }
            Err(Excess::Holds) => return Handled::Held,
            Err(Excess::Refused(why)) => return self.refuse(id, entry, why),
        }
        let properties = entry.chunk.map(Chunk::properties).unwrap_or_default();
        let mut new = NewEntry {
            properties: &properties,
            deliver_at_ms: entry.deliver_at_ms,
            deadline_ms: entry.deadline_ms,
            ..self.new_entry(entry, name_hash)
        };
        // The chunks of a message have one sequence, which is stored with the last of them.
        let is_last = entry.chunk.is_none_or(|it| it.id >= it.count.get() - 1);
        let numbered = numbered.filter(|_| is_last);
        if let Some(numbered) = numbered {
            new.sequence = numbered.highest();
            new.is_numbered = true;
        } else if let Some(ChunkAction::Track { producer, sequence }) = chunk {
            (new.producer, new.sequence, new.is_numbered) = (producer, sequence, true);
        }
        let handled = self.append(id, index, entry, &new);
        self.note_backlog(index, new.payload_bytes());
        let topic = self.topic_mut(index);
        if let Some(numbered) = numbered.filter(|_| topic.messages > messages_before) {
            topic.refused.remove(name_hash, numbered);
        }
        handled
    }

    /// The producer must be attached.
    pub(crate) fn producer_mut(&mut self, id: ProducerId) -> &mut Producer {
        self.producers[id.slot as usize].as_mut().expect("attached")
    }

    fn is_duplicate(&self, index: u32, name_hash: u64, numbered: Numbered) -> bool {
        let topic = self.topic_at(index);
        let highest = self.log.last_sequence(topic.slot, name_hash);
        highest.is_some_and(|highest| numbered.first <= highest)
            && !topic.refused.contains(name_hash, numbered)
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
            return self.refuse(id, entry, Refusal::DelayTooLong);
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
            Err(Refused::TooLarge) => return self.refuse(id, entry, Refusal::Invalid),
            Err(Refused::DiskFull) => return self.refuse(id, entry, Refusal::DiskFull),
            // A durable topic is not opened without a directory.
            Err(Refused::NoDisk) => return self.refuse(id, entry, Refusal::Invalid),
            Err(Refused::Poisoned) => return self.refuse(id, entry, Refusal::Poisoned),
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
    fn refuse_invalid(&mut self, id: ProducerId, entry: &Publish<'_>) -> Handled {
        let why = if self.producer_mut(id).stopped {
            Refusal::Closed
        } else if entry.messages == 0 && entry.body.is_empty() {
            Refusal::Malformed
        } else {
            Refusal::Invalid
        };
        self.refuse(id, entry, why)
    }

    /// Keeps later entries from overtaking a refused one, and its resend from being dropped.
    fn prepare_for_resend(&mut self, id: ProducerId, entry: &Publish<'_>, why: Refusal) {
        let &mut Producer {
            topic,
            name_hash,
            stop_on,
            ..
        } = self.producer_mut(id);
        let deduplicates = self.topic_at(topic).policy.deduplication_enabled;
        let is_transient = matches!(why, Refusal::DiskFull | Refusal::BacklogQuota);
        let stops = match stop_on {
            StopOn::Never => false,
            StopOn::Quota => why == Refusal::BacklogQuota,
            StopOn::Refusal => is_transient || deduplicates || entry.chunk.is_some(),
        };
        if stops {
            self.stop_producer(id);
        }
        if let Some(numbered) = entry.numbered.filter(|_| deduplicates)
            && !self.is_duplicate(topic, name_hash, numbered)
        {
            self.topic_mut(topic).refused.insert(name_hash, numbered);
            if is_transient {
                let barrier = Barrier::new(why, entry.sequence, numbered, self.now.mono_ns);
                self.producer_mut(id).barrier.get_or_insert(barrier);
            }
        }
    }

    #[cold]
    fn refuse(&mut self, producer: ProducerId, entry: &Publish<'_>, why: Refusal) -> Handled {
        if why != Refusal::Closed {
            self.prepare_for_resend(producer, entry, why);
        }
        let outcome = Outcome::Refused(why);
        let receipts = Receipts {
            producer,
            first_sequence: entry.sequence,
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
    fnv1a(name.as_bytes())
}

pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
