//! What comes for a topic that has moved: to its old owner, who passes it on, or to its new one before
//! all that was passed on is there, where it waits.

use std::collections::VecDeque;

use pelton_broker::{Now, Request, TopicId};

use crate::mesh::{Outbox, PeerData};
use crate::moves::Moves;
use crate::places::Place;
use crate::port::{Control, Data, Stamped};
use crate::turn::{Shard, event_of};

/// A topic that nothing may be told yet: its old owner still has something for it, or it is between two
/// shards.
#[derive(Debug)]
pub(crate) struct Settling {
    /// As handles know it.
    pub(crate) id: TopicId,
    pub(crate) name: Box<str>,
    /// Port slots that what waits may be about.
    pub(crate) producers: Vec<u32>,
    pub(crate) consumers: Vec<u32>,
    /// What came here directly, in order.
    waits: VecDeque<Direct>,
}

#[derive(Debug)]
enum Direct {
    Data(Data),
    Control(Box<Stamped>),
    /// A dead letter, and the shard that it is from.
    Letter(u32, Box<PeerData>),
}

/// What a request is about, of the things that move.
enum Subject<'a> {
    Named(&'a str),
    Topic(TopicId),
    Producer(u32),
    Consumer(u32),
    Nothing,
}

impl Settling {
    pub(crate) fn new(id: TopicId, name: &str) -> Settling {
        Settling {
            id,
            name: name.into(),
            producers: Vec::new(),
            consumers: Vec::new(),
            waits: VecDeque::new(),
        }
    }

    fn is_about(&self, subject: &Subject<'_>) -> bool {
        match subject {
            Subject::Named(name) => **name == *self.name,
            Subject::Topic(id) => *id == self.id,
            Subject::Producer(slot) => self.producers.contains(slot),
            Subject::Consumer(slot) => self.consumers.contains(slot),
            Subject::Nothing => false,
        }
    }
}

impl Subject<'_> {
    fn of(control: &Control) -> Subject<'_> {
        let request = match control {
            Control::Request { request, .. } => request,
            Control::Move(asked) => return Subject::Named(&asked.topic),
            _ => return Subject::Nothing,
        };
        match request {
            Request::OpenTopic { name, .. }
            | Request::CreateTopic { name, .. }
            | Request::FindTopic { name }
            | Request::DeleteTopic { name } => Subject::Named(name),
            Request::CloseProducer { producer } => Subject::Producer(producer.slot),
            Request::CloseConsumer { consumer }
            | Request::FlushAcks { consumer }
            | Request::ConsumerStats { consumer }
            | Request::NackAll { consumer } => Subject::Consumer(consumer.slot),
            _ => request.topic().map_or(Subject::Nothing, Subject::Topic),
        }
    }
}

impl Moves {
    /// Where a request is to be carried out.
    pub(crate) fn place_of(&self, control: &Control) -> Place {
        match Subject::of(control) {
            Subject::Named(name) => self.topics.named(name).unwrap_or(Place::Here),
            Subject::Producer(slot) => self.producers.get(slot),
            Subject::Consumer(slot) => self.consumers.get(slot),
            Subject::Topic(topic) => self.topics.get(topic).0,
            Subject::Nothing => Place::Here,
        }
    }

    /// A request that is carried out here names its topic as this shard does.
    pub(crate) fn translate(&self, request: &mut Request) {
        if let Some(topic) = request.topic() {
            request.set_topic(self.topics.get(topic).1);
        }
    }

    /// Whether the last owner of a topic may still have something for it.
    pub(crate) fn is_settling(&self, topic: &str) -> bool {
        self.settling.iter().any(|it| *it.name == *topic)
    }

    /// A slot has a new consumer, which need not be of the topic that the last one came with.
    pub(crate) fn reuse_consumer(&mut self, slot: u32) {
        for topic in &mut self.settling {
            topic.consumers.retain(|&other| other != slot);
            self.consumers.set(slot, Place::Here);
        }
    }

    /// An ack or the like, of a consumer whose port is not simply here.
    #[cold]
    pub(crate) fn redirect(&mut self, data: Data, place: Place, outbox: &mut Outbox) {
        if let Place::At(shard) = place {
            self.count_passed();
            return outbox.send(shard, PeerData::Passed(data));
        }
        let consumer = Subject::Consumer(data.consumer().slot);
        self.settles(&consumer).waits.push_back(Direct::Data(data));
    }

    fn settles(&mut self, subject: &Subject<'_>) -> &mut Settling {
        let topic = self.settling.iter_mut().find(|it| it.is_about(subject));
        topic.expect("its place says that it settles")
    }
}

impl Shard {
    /// A request about something that is not simply here.
    #[cold]
    pub(crate) fn redirect_control(&mut self, item: Stamped, place: Place) {
        let item = Box::new(item);
        if let Place::At(shard) = place {
            self.moves.count_passed();
            return self.outbox.send(shard, PeerData::PassedControl(item));
        }
        let topic = self.moves.settles(&Subject::of(&item.control));
        topic.waits.push_back(Direct::Control(item));
    }

    /// A request that the old owner of its topic passed on, or that waited: what came before it is here.
    pub(crate) fn take_passed(&mut self, item: Stamped, now: Now) {
        if let place @ (Place::At(_) | Place::Held) = self.moves.place_of(&item.control) {
            return self.redirect_control(item, place);
        }
        // But for the entries of a producer: they came in its ring.
        let item = match Subject::of(&item.control) {
            Subject::Producer(_) => self.inbox.pass_fence(item),
            _ => Some(item),
        };
        if let Some(item) = item {
            self.control_here(item, now);
        }
    }

    /// An ack or the like that did not come by the data lane of this shard: nothing is before it.
    pub(crate) fn take_data(&mut self, data: Data, now: Now) {
        match self.moves.consumers.get(data.consumer().slot) {
            place @ (Place::At(_) | Place::Held) => {
                self.moves.redirect(data, place, &mut self.outbox);
            }
            Place::Here | Place::Settling => {
                let _ = self.broker.handle(event_of(&data), now);
            }
        }
    }

    /// A dead letter for a topic that is not simply here.
    pub(crate) fn redirect_letter(
        &mut self,
        from: u32,
        letter: PeerData,
        topic: &str,
        place: Place,
    ) {
        if let Place::At(shard) = place {
            return self.outbox.send(shard, letter);
        }
        let topic = self.moves.settles(&Subject::Named(topic));
        let letter = Box::new(letter);
        topic.waits.push_back(Direct::Letter(from, letter));
    }

    /// It is known where a topic is, and its old owner has nothing more for it: what waited for that is
    /// taken, or passed on, in order.
    pub(crate) fn take_waiting(&mut self, id: TopicId, place: Place, now: Now) {
        let at = self.moves.settling.iter().position(|it| it.id == id);
        let Some(at) = at else { return };
        let topic = self.moves.settling.remove(at);
        let (_, here) = self.moves.topics.get(id);
        self.moves.topics.set(id, &topic.name, place, here);
        for slot in topic.producers {
            self.moves.producers.set(slot, place);
        }
        for slot in topic.consumers {
            self.moves.consumers.set(slot, place);
        }
        for direct in topic.waits {
            match direct {
                Direct::Data(data) => self.take_data(data, now),
                Direct::Control(item) => self.take_passed(*item, now),
                Direct::Letter(from, letter) => self.on_peer(from, *letter, now),
            }
        }
    }
}
