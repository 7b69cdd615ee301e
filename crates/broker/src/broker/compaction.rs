//! Turns continuous compaction on and off, and gives it its turns.

use pelton_storage::{Durability, SubKey};

use super::Broker;
use crate::api::{
    Address, COMPACTION_SUBSCRIPTION, CONTINUOUS_PROPERTY, InitialPosition, Reply, Request,
    RequestError, RequestId, Resource, Response, TopicId,
};
use crate::ids::SubId;
use crate::metadata::Change;

pub(super) fn marker() -> (String, String) {
    (CONTINUOUS_PROPERTY.to_owned(), "true".to_owned())
}

impl Broker {
    pub(super) fn set_compaction(
        &mut self,
        id: RequestId,
        topic: TopicId,
        is_on: bool,
    ) -> Response {
        let found = self.topics.find(topic)?;
        match found.find_sub(COMPACTION_SUBSCRIPTION, &self.subs) {
            None if is_on => self.create_view(id, topic),
            Some(view) if !is_on => self.unsubscribe(id, view),
            Some(view) if !self.subs[view].is_continuous() => self.adopt_view(id, view),
            _ => Ok(Some(Reply::Done)),
        }
    }

    fn create_view(&mut self, id: RequestId, topic: TopicId) -> Response {
        let info = self.topics[topic].info();
        if info.durability == Durability::NonPersistent {
            let why = "is non-persistent, so it keeps no values to compact: use a memory topic";
            return Err(RequestError::not_possible(Resource::Topic, &info.name, why));
        }
        let (key, initial) = (SubKey(self.metadata.new_key()), InitialPosition::Earliest);
        let mut record = self.new_sub_record(topic, COMPACTION_SUBSCRIPTION, key, initial);
        record.properties.extend([marker()]);
        let change = Change::CreateSubscription {
            properties: record.properties.clone(),
            topic,
            name: record.name.clone(),
            key,
            initial,
        };
        self.store_sub(id, topic, info.durability.is_stored(), change, record)
    }

    /// Takes over a view that the server has created.
    fn adopt_view(&mut self, id: RequestId, view: SubId) -> Response {
        let sub = &self.subs[view];
        if !sub.info().durable || !sub.ports().is_empty() {
            let why = "has a consumer, but compaction needs that name: close the consumer";
            return Err(sub.info().not_possible(why));
        }
        let mut properties = sub.record().properties;
        properties.extend([marker()]);
        let change = Change::Properties(view, properties.clone());
        self.change_sub(id, view, change, |it| it.properties = properties)
    }

    /// Starts to bring the view up to date for a consumer that will read it. A scan waits for the rest.
    pub(super) fn prepare_view(&mut self, request: &Request) {
        if let Address::Topic(topic) = request.address()
            && let Some(topic) = self.topics.get(topic)
            && topic.is_view_read_by(request, &self.subs)
        {
            topic.refresh_view(&mut self.subs, &mut self.cx);
        }
    }

    pub(super) fn on_view_timer(&mut self, view: SubId) {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        if subs[view].is_continuous() {
            subs[view].compactor_mut().end_wait();
        }
        // No ack may follow the mark of a closed log.
        if !self.producers.is_closed() {
            self.topics[subs[view].info().topic.id].compact(view, subs, cx);
        }
        subs[view].on_timer(cx);
        self.scans.wake();
    }
}
