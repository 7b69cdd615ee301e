//! A topic between two shards, with the ports of its handles. Whoever has it owns the topic.

use std::sync::atomic::{Ordering, fence};

use pelton_broker::{CarriedTopic, Now, TopicId};

use crate::consumers::ConsumerPort;
use crate::follow::Settling;
use crate::places::Place;
use crate::producer_port::ProducerPort;
use crate::turn::Shard;

/// A topic on its way.
#[derive(Debug)]
pub(crate) struct Parcel {
    pub(crate) ticket: u64,
    /// As handles know it.
    pub(crate) id: TopicId,
    pub(crate) topic: CarriedTopic,
    pub(crate) producers: Vec<(u32, ProducerPort)>,
    pub(crate) consumers: Vec<(u32, ConsumerPort)>,
}

impl Shard {
    /// Takes the ports of a topic that has left the core, and what comes for it goes to that place from
    /// now on.
    pub(crate) fn pack(&mut self, ticket: u64, topic: CarriedTopic, now: Now) -> Parcel {
        self.restart_load(now);
        self.routes.leaves();
        let mut parcel = Parcel {
            ticket,
            id: self.moves.topics.public(topic.id()),
            producers: Vec::new(),
            consumers: Vec::new(),
            topic,
        };
        for slot in parcel.topic.producers() {
            let port = self.inbox.release(slot);
            parcel.producers.extend(port.map(|port| (slot, port)));
        }
        for slot in parcel.topic.consumers() {
            let port = self.consumers.release(slot);
            parcel.consumers.extend(port.map(|port| (slot, port)));
        }
        parcel
    }

    /// What comes for a topic that was packed goes to that place, or waits.
    pub(crate) fn point(&mut self, parcel: &Parcel, place: Place) {
        let Parcel { id, topic, .. } = parcel;
        self.moves.topics.set(*id, topic.name(), place, topic.id());
        for slot in topic.producers() {
            self.moves.producers.set(slot, place);
        }
        for slot in topic.consumers() {
            self.moves.consumers.set(slot, place);
        }
        if place == Place::Held {
            let mut settling = Settling::new(*id, topic.name());
            settling.producers.extend(topic.producers());
            settling.consumers.extend(topic.consumers());
            self.moves.settling.push(settling);
        }
    }

    /// Puts a topic into the core, with its ports. Acks and requests for it wait until
    /// [`Shard::take_waiting`].
    pub(crate) fn unpack(&mut self, parcel: Parcel, now: Now) -> TopicId {
        let Parcel {
            id,
            topic,
            producers,
            consumers,
            ..
        } = parcel;
        let mut settling = Settling::new(id, topic.name());
        let here = self.broker.adopt(topic, now);
        self.restart_load(now);
        let name = &settling.name;
        self.moves.topics.set(id, name, Place::Settling, here);
        self.routes.moved(name, self.shared.index);
        for (slot, port) in consumers {
            self.moves.consumers.set(slot, Place::Settling);
            settling.consumers.push(slot);
            self.consumers.adopt(slot, port, self.shared.index);
            self.look_for_room(slot, now);
        }
        self.inbox.set_consumers_used(self.consumers.used());
        for (slot, port) in producers {
            self.moves.producers.set(slot, Place::Here);
            self.inbox.adopt(slot, port);
        }
        // Partner: the fence of a push into a lane. Whoever pushes to the old owner from now on, and
        // looks again where the topic is, sees that it is here; what others pushed there before is seen
        // by the old owner when it hears of this.
        fence(Ordering::SeqCst);
        // One that did not leave after all has waited here before.
        let known = self.moves.settling.iter().any(|it| it.id == id);
        if !known {
            self.moves.settling.push(settling);
        }
        here
    }
}
