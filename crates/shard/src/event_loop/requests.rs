//! Control requests awaiting the broker's reply.

use pelton_broker::{Broker, ConsumerId, Event, Now, Paged, ProducerId, Reply, Request, RequestId};
use pelton_metrics::ShardMetrics;
use slab::Slab;

use crate::endpoint::consumers::Consumers;
use crate::endpoint::producers::Producers;
use crate::mesh::message::MovePeer;
use crate::port::{CloseReason, ReplyTo, RequestResult, ShardStats};

/// Pending requests by id. An id is reused after its reply.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    pending: Slab<Pending>,
}

/// The destination of a reply.
#[derive(Debug)]
pub(crate) enum Pending {
    Request {
        reply: ReplyTo<RequestResult>,
        change: PortChange,
        /// The topic that the request may create or delete.
        topic: Option<String>,
    },
    Stats {
        spare: Box<ShardMetrics>,
        reply: ReplyTo<Paged<ShardStats>>,
    },
    /// A dead letter from shard `origin`.
    DeadLetter {
        origin: u32,
        token: u64,
        topic: Option<String>,
    },
    /// A step in copying a topic to this shard.
    Import(MovePeer),
    /// A request of the shard itself; the reply is ignored.
    Internal,
}

/// The change to the shard's endpoints that accompanies a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PortChange {
    None,
    OpenProducer { slot: u32 },
    CloseProducer(ProducerId),
    OpenConsumer { slot: u32 },
    CloseConsumer(ConsumerId),
}

impl Requests {
    /// Passes a request to the broker and remembers where its reply goes.
    pub(crate) fn submit(
        &mut self,
        broker: &mut Broker,
        request: Request,
        pending: Pending,
        now: Now,
    ) {
        let id = self.insert(pending);
        let _ = broker.handle(Event::Request { id, request }, now);
    }

    /// Sends `value` with the broker's replies, after the turn has taken its input.
    pub(crate) fn reply_as_effect(
        &mut self,
        broker: &mut Broker,
        reply: ReplyTo<RequestResult>,
        value: Reply,
    ) {
        let (change, topic) = (PortChange::None, None);
        broker.queue_reply(
            self.insert(Pending::Request {
                reply,
                change,
                topic,
            }),
            value,
        );
    }

    pub(crate) fn remove(&mut self, id: RequestId) -> Option<Pending> {
        self.pending.try_remove(usize::try_from(id.0).ok()?)
    }

    fn insert(&mut self, pending: Pending) -> RequestId {
        RequestId(self.pending.insert(pending) as u64)
    }
}

impl PortChange {
    /// Completes or rolls back the change. Must run before the caller sees `result`.
    pub(crate) fn apply(
        self,
        result: &RequestResult,
        producers: &mut Producers,
        consumers: &mut Consumers,
    ) {
        match (self, result) {
            (PortChange::OpenProducer { .. }, Ok(Reply::Producer(opened))) => {
                producers.attach(opened.id);
                producers.set_deduplicates(opened.id, opened.deduplicates);
            }
            (PortChange::OpenProducer { slot }, _) => producers.cancel_open(slot),
            (PortChange::OpenConsumer { .. }, Ok(Reply::Consumer(id))) => consumers.attach(*id),
            (PortChange::OpenConsumer { slot }, _) => consumers.cancel_open(slot),
            (PortChange::CloseProducer(id), _) => producers.close(id),
            (PortChange::CloseConsumer(id), _) => consumers.close(id, CloseReason::Asked),
            (PortChange::None, Ok(Reply::ProducerClosed(id))) => producers.close(*id),
            (PortChange::None, Ok(Reply::ConsumerClosed(id))) => {
                consumers.close(*id, CloseReason::Asked)
            }
            (PortChange::None, _) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_unique_until_the_reply() {
        let mut requests = Requests::default();
        let (first, second) = (
            requests.insert(Pending::Internal),
            requests.insert(Pending::Internal),
        );
        assert_ne!(first, second);
        assert!(requests.remove(first).is_some());
        assert!(requests.remove(first).is_none());
        assert_eq!(requests.insert(Pending::Internal), first);
        assert!(requests.remove(RequestId(99)).is_none());
    }
}
