//! The other end of dead letters: copies that arrive for a topic of this shard (rules D118, D119).

use pelton_storage::{Durability, NewEntry, Refused, SubKey};

use crate::broker::Flush;
use crate::change::{Answer, Change};
use crate::name::check_name;
use crate::terminate::End;
use crate::{
    Broker, InitialPosition, Letter, Reply, RequestError, RequestId, SubscriptionRecord, TopicId,
};

impl Broker {
    /// Appends a copy, and answers when it is durable. The topic and its first subscription are made
    /// before, if need be, and their record is written before that.
    pub(crate) fn take_letter(&mut self, id: RequestId, letter: Box<Letter>) -> Answer {
        if self.closing() {
            return Err(not_possible(&letter, "is closed: the engine stops"));
        }
        check_name("topic", &letter.topic)?;
        check_name("subscription", &letter.initial_subscription)?;
        let known = self.names.get(letter.topic.as_str()).copied();
        let durability = known.map_or(letter.durability, |index| self.topic_at(index).durability);
        if durability == Durability::NonPersistent {
            return Err(not_possible(&letter, "is non-persistent: it keeps nothing"));
        }
        let subscription = letter.initial_subscription.clone();
        if let Some(index) = known
            && self.find_sub(TopicId(index), &subscription)?.is_some()
        {
            return self.append_letter(id, TopicId(index), &letter);
        }
        let (topic, mut record) = match known {
            Some(index) => (None, self.record(index)),
            None => {
                let key = self.new_key();
                (Some(key), self.new_record(&letter.topic, key, durability))
            }
        };
        let key = SubKey(self.new_key());
        let change = Change::PlaceForLetter {
            topic,
            subscription: key,
            letter,
        };
        if !durability.is_stored() {
            return self.make(id, change);
        }
        let first = SubscriptionRecord::new(&subscription, key);
        record.subscriptions.push(first);
        self.write_record(id, &record, change);
        Ok(None)
    }

    /// What the letter needs is there to stay: it is made, and the letter appended.
    pub(crate) fn place_letter(
        &mut self,
        id: RequestId,
        (topic, subscription): (Option<u64>, SubKey),
        letter: &Letter,
    ) -> Answer {
        let name = &letter.topic;
        let index = match topic {
            Some(key) => self.insert_topic(name.clone(), key, letter.durability),
            None => self.names[name.as_str()],
        };
        let (topic, first) = (TopicId(index), &letter.initial_subscription);
        let earliest = InitialPosition::Earliest;
        self.create_subscription((topic, subscription), first, earliest, true);
        self.append_letter(id, topic, letter)
    }

    /// The topic is there to stay, and so is its first subscription.
    fn append_letter(&mut self, id: RequestId, topic: TopicId, letter: &Letter) -> Answer {
        let state = self.find_topic(topic)?;
        let (slot, durability) = (state.slot, state.durability);
        if state.end != End::Open {
            let topic = state.name.to_string();
            return Err(RequestError::Terminated { topic });
        }
        if self.may_take(topic.0).is_err() {
            return Err(not_possible(
                letter,
                "is at its backlog quota: it is tried again",
            ));
        }
        let entry = NewEntry {
            body: &letter.body,
            messages: letter.messages,
            key_hash: letter.key_hash,
            publish_ms: self.now.wall_ms,
            arrived_ns: self.now.mono_ns,
            properties: &letter.properties,
            ..NewEntry::default()
        };
        let appended = match self.log.append(slot, &entry, self.now.mono_ns) {
            Ok(appended) => appended,
            Err(Refused::Poisoned) => {
                let error = self.poisoned.clone().unwrap_or_default();
                return Err(RequestError::Poisoned { error });
            }
            Err(Refused::TooLarge) => {
                return Err(not_possible(letter, "cannot hold an entry of that size"));
            }
            Err(Refused::NoMemory | Refused::DiskFull | Refused::NoDisk) => {
                return Err(not_possible(letter, "has no room now: it is tried again"));
            }
        };
        if !(self.options.format.accepts)(&letter.body) {
            self.check_formats(topic.0);
        }
        self.note_append(topic.0, appended.ordinal, &entry);
        if appended.ticket <= self.log.done_through(durability) {
            return Ok(Some(Reply::Done));
        }
        self.flushes.push(Flush {
            id,
            ticket: appended.ticket,
            durability,
        });
        Ok(None)
    }
}

fn not_possible(letter: &Letter, why: &'static str) -> RequestError {
    RequestError::NotPossible {
        what: "topic",
        name: letter.topic.clone(),
        why,
    }
}
