//! Detaches a topic and its ports from one shard and attaches them to another.

use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use pelton_broker::{Broker, DetachedTopic, Now, TopicId};
use pelton_sys::Clock;

use crate::endpoint::consumers::Consumers;
use crate::event_loop::inbox::Inbox;
use crate::event_loop::requests::Requests;
use crate::mesh::Outbox;
use crate::mesh::message::TopicTransfer;
use crate::migration::locations::Locations;
use crate::observe::Observer;
use crate::placement::routes::Routes;
use crate::port::{MoveError, Shared};

/// The parts of a shard that a migration works on, borrowed for one step.
pub(crate) struct MoveCtx<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) routes: &'a Routes,
    pub(crate) clock: &'a Clock,
    pub(crate) broker: &'a mut Broker,
    pub(crate) inbox: &'a mut Inbox,
    pub(crate) consumers: &'a mut Consumers,
    pub(crate) requests: &'a mut Requests,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) observer: &'a mut Observer,
    pub(crate) now: Now,
    pub(crate) stopping: bool,
}

impl MoveCtx<'_> {
    /// Returns the memory that a topic's entries use, in bytes.
    pub(super) fn memory_bytes(&self, topic: &str) -> Result<u64, MoveError> {
        let missing = |_| MoveError::NotFound {
            topic: topic.to_owned(),
        };
        Ok(self.broker.resources(topic).map_err(missing)?.memory_bytes)
    }

    /// Removes the ports of a topic that the broker has released.
    pub(super) fn detach(
        &mut self,
        locations: &Locations,
        topic: DetachedTopic,
    ) -> Box<TopicTransfer> {
        self.reset_load();
        self.routes.record_departure();
        let producers = topic
            .producers()
            .filter_map(|slot| Some((slot, self.inbox.release(slot)?)))
            .collect();
        let consumers = topic
            .consumers()
            .filter_map(|slot| Some((slot, self.consumers.release(slot)?)))
            .collect();
        Box::new(TopicTransfer {
            id: locations.global_id(topic.id()),
            topic,
            producers,
            consumers,
        })
    }

    /// Adds a topic and its ports to this shard and returns its local id. Acks and requests for it
    /// are deferred until [`Locations::finish_move`].
    pub(super) fn attach(&mut self, locations: &mut Locations, transfer: TopicTransfer) -> TopicId {
        let name = transfer.topic.name().to_owned();
        let local = self.broker.adopt(transfer.topic, self.now);
        if self.stopping {
            // The topic may have been on neither shard when those stopped their pools.
            self.broker.stop_pools();
        }
        self.reset_load();
        let producers = transfer.producers.iter().map(|(slot, _)| *slot);
        let consumers = transfer.consumers.iter().map(|(slot, _)| *slot);
        locations.record_arrival(transfer.id, local, &name, producers, consumers.collect());
        self.routes.record_arrival(&name, self.shared.index);
        for (slot, port) in transfer.consumers {
            self.consumers.adopt(slot, port, self.shared.index);
            if let Some(handler) = self.consumers.handler(slot) {
                handler.bind(self.shared, slot);
            }
            if let Some(event) = self.consumers.update_writable(slot) {
                let _ = self.broker.handle(event, self.now);
            }
            // The source cannot relay the notice of an ack while the topic is detached there.
            self.shared.acked(slot);
        }
        self.inbox.set_consumer_slots(self.consumers.slot_bound());
        for (slot, port) in transfer.producers {
            self.inbox.adopt(slot, port);
        }
        // Pairs with the fence in a lane push. A handle that pushes to the source and then checks
        // the owner either sees this shard, or the source sees its push before it gets `Adopted`.
        fence(Ordering::SeqCst);
        local
    }

    /// Discards the load measured so far, which no longer describes this shard.
    fn reset_load(&mut self) {
        self.observer
            .sample_load(self.now.mono_ns, self.inbox.data_depth());
        let _ = self.broker.take_loads(false);
        self.observer.reset_load();
    }
}
