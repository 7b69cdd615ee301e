//! Who may publish to a topic: producers share it, or one has it for itself (rule D142).

use std::collections::VecDeque;

use crate::change::{Answer, Change};
use crate::producers::{Producer, producer_number};
use crate::terminate::End;
use crate::topic::put;
use crate::{
    Broker, Effect, OpenProducer, OpenedProducer, ProducerAccess, ProducerId, RecentChunks, Reply,
    RequestError, RequestId, TopicId,
};

/// The producers of one topic.
#[derive(Debug, Default)]
pub(crate) struct Access {
    /// Attached and not fenced off.
    attached: u32,
    /// Fenced off and not yet closed.
    fenced: u32,
    /// Stopped by a refusal and not yet closed.
    stopped: u32,
    /// The only one attached has the topic for itself.
    exclusive: bool,
    /// Rises each time a producer is given the topic for itself.
    epoch: Option<u64>,
    /// Those that want that, in the order they came.
    waiting: VecDeque<(RequestId, OpenProducer)>,
}

impl Access {
    pub(crate) fn restore(&mut self, epoch: Option<u64>) {
        self.epoch = epoch;
    }

    pub(crate) fn epoch(&self) -> Option<u64> {
        self.epoch
    }

    /// Producers that publish.
    pub(crate) fn attached(&self) -> usize {
        self.attached as usize
    }

    /// All who keep the topic from being deleted.
    pub(crate) fn users(&self) -> usize {
        (self.attached + self.fenced) as usize + self.waiting.len()
    }

    /// Whether somebody waits to have the topic for himself.
    pub(crate) fn is_waited_for(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether a producer is fenced or stopped.
    pub(crate) fn has_blocked(&self) -> bool {
        self.fenced > 0 || self.stopped > 0
    }
}

impl Broker {
    pub(crate) fn open_producer(&mut self, id: RequestId, asked: OpenProducer) -> Answer {
        let state = self.find_topic(asked.topic)?;
        let topic = || state.name.to_string();
        if state.end != End::Open {
            return Err(RequestError::Terminated { topic: topic() });
        }
        if state.may_take_less() && self.is_excessive(asked.topic.0) {
            let state = self.topic_at(asked.topic.0);
            let (topic, policy) = (state.name.to_string(), state.blocking_action());
            return Err(RequestError::BacklogQuota { topic, policy });
        }
        let state = self.topic_at(asked.topic.0);
        let topic = || state.name.to_string();
        let access = &state.access;
        let is_free = access.attached == 0 && access.waiting.is_empty();
        // Others had the topic since it was attached.
        let is_late = asked
            .topic_epoch
            .is_some_and(|epoch| Some(epoch) < access.epoch);
        match asked.access {
            ProducerAccess::Shared if access.exclusive || !access.waiting.is_empty() => {
                Err(RequestError::ProducerBusy { topic: topic() })
            }
            ProducerAccess::Shared => {
                let opened = self.attach_producer(&asked);
                Ok(Some(Reply::Producer(opened)))
            }
            _ if is_late => Err(RequestError::ProducerFenced { topic: topic() }),
            ProducerAccess::Exclusive if !is_free => {
                Err(RequestError::ProducerFenced { topic: topic() })
            }
            ProducerAccess::WaitForExclusive if !is_free => {
                let access = &mut self.topic_mut(asked.topic.0).access;
                access.waiting.push_back((id, asked));
                Ok(None)
            }
            ProducerAccess::ExclusiveWithFencing
            | ProducerAccess::Exclusive
            | ProducerAccess::WaitForExclusive => self.give_topic(id, asked),
        }
    }

    /// Refuses all further entries of a producer. It stays attached, so it moves with its topic.
    pub(crate) fn stop_producer(&mut self, id: ProducerId) {
        let producer = self.producer_mut(id);
        let topic = producer.topic;
        if !std::mem::replace(&mut producer.stopped, true) {
            let state = self.topic_mut(topic);
            state.access.stopped += 1;
            state.look_at_gate();
        }
    }

    pub(crate) fn close_producer(&mut self, id: ProducerId) {
        let Some(&Producer {
            topic,
            fenced,
            stopped,
            ..
        }) = self.producer(id)
        else {
            return;
        };
        self.producers[id.slot as usize] = None;
        let state = self.topic_mut(topic);
        if stopped {
            state.access.stopped -= 1;
            state.look_at_gate();
        }
        if fenced {
            state.access.fenced -= 1;
            state.look_at_gate();
            return;
        }
        state.access.attached -= 1;
        if state.access.attached > 0 {
            return;
        }
        state.access.exclusive = false;
        if !self.meta.is_busy(&self.topic_at(topic).name) {
            self.hand_on(topic);
        }
    }

    /// Refuses those of that name that wait for the topic.
    pub(crate) fn cancel_producer(&mut self, topic: TopicId, name: &str) -> Answer {
        self.find_topic(topic)?;
        let waiting = &mut self.topic_mut(topic.0).access.waiting;
        let (cancelled, kept) = std::mem::take(waiting)
            .into_iter()
            .partition::<VecDeque<_>, _>(|(_, asked)| asked.name == name);
        *waiting = kept;
        for (id, asked) in cancelled {
            let reply = Err(RequestError::NotPossible {
                what: "producer",
                name: asked.name,
                why: "was closed while it waited for its topic",
            });
            self.effects.push_back(Effect::Reply { id, reply });
        }
        Ok(Some(Reply::Done))
    }

    /// A topic that nobody has goes to who waits for it.
    pub(crate) fn hand_on(&mut self, topic: u32) {
        let access = &mut self.topic_mut(topic).access;
        if access.attached == 0
            && let Some((id, asked)) = access.waiting.pop_front()
        {
            let answered = self.give_topic(id, asked);
            self.answer(id, answered);
        }
    }

    /// Attaches a producer to a topic for itself, once its epoch is stored. Nobody else is attached, or
    /// will be fenced off.
    fn give_topic(&mut self, id: RequestId, asked: OpenProducer) -> Answer {
        let topic = asked.topic;
        let state = self.topic_at(topic.0);
        let held = state.access.epoch;
        // Whoever was the last to have it goes on with its epoch.
        let epoch = match held {
            Some(held) if asked.topic_epoch == Some(held) => held,
            _ => held.map_or(0, |held| held + 1),
        };
        let is_stored = state.durability.is_stored() && held != Some(epoch);
        let change = Change::TakeTopic(Box::new(asked), epoch);
        self.change(id, (topic, is_stored), change, |record| {
            record.topic_epoch = Some(epoch);
        })
    }

    pub(crate) fn take_topic(&mut self, asked: &OpenProducer, epoch: u64) -> OpenedProducer {
        if asked.access == ProducerAccess::ExclusiveWithFencing {
            self.fence(asked.topic);
        }
        let access = &mut self.topic_mut(asked.topic.0).access;
        access.exclusive = true;
        access.epoch = Some(epoch);
        self.attach_producer(asked)
    }

    fn attach_producer(&mut self, asked: &OpenProducer) -> OpenedProducer {
        let serial = self.serial();
        let name_hash = producer_number(&asked.name);
        let producer = Producer {
            serial,
            topic: asked.topic.0,
            name_hash,
            fenced: false,
            stop_on: asked.stop_on,
            stopped: false,
            barrier: None,
        };
        put(&mut self.producers, asked.slot, producer);
        let state = self.topics[asked.topic.0 as usize].as_mut().expect("found");
        state.access.attached += 1;
        let counts = state.policy.deduplication_enabled;
        let last = self.log.last_sequence(state.slot, name_hash);
        OpenedProducer {
            id: ProducerId {
                slot: asked.slot,
                serial,
            },
            topic_epoch: state.access.epoch,
            last_sequence: last.filter(|_| counts),
            recent_chunks: RecentChunks::load(name_hash, |key| {
                self.log.last_sequence(state.slot, key)
            }),
        }
    }

    /// Nobody publishes to the topic any more, nor waits for that.
    fn fence(&mut self, topic: TopicId) {
        let mut fenced = 0;
        for (slot, producer) in (0..).zip(&mut self.producers) {
            if let Some(producer) = producer
                && producer.topic == topic.0
                && !std::mem::replace(&mut producer.fenced, true)
            {
                fenced += 1;
                let serial = producer.serial;
                let producer = ProducerId { slot, serial };
                self.effects.push_back(Effect::Fenced { producer });
            }
        }
        let state = self.topic_mut(topic.0);
        state.access.attached -= fenced;
        state.access.fenced += fenced;
        state.look_at_gate();
        self.turn_away(topic, |topic| RequestError::ProducerFenced { topic });
    }

    /// Refuses all who wait for the topic.
    pub(crate) fn turn_away(&mut self, topic: TopicId, why: impl Fn(String) -> RequestError) {
        let state = self.topic_mut(topic.0);
        let name = state.name.to_string();
        for (id, _) in std::mem::take(&mut state.access.waiting) {
            let reply = Err(why(name.clone()));
            self.effects.push_back(Effect::Reply { id, reply });
        }
    }
}
