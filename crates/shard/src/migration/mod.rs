//! Moves topics between shards while they are in use.
//!
//! ```text
//!  source                                      target
//!     |-------------- Offer ------------------->|  checks its memory
//!     |<------------- Accepted -----------------|
//!     |   (a durable topic is copied: copy.rs)  |
//!  detaches the topic with its subscriptions,   |
//!  timers and ports, between two turns          |
//!     |-------------- Transfer ---------------->|  attaches it and dispatches in the same turn;
//!     |== late acks and requests, redirected ==>|  routes and handles now point here
//!     |<------------- Adopted ------------------|
//!  drains its lanes up to a barrier             |  defers acks and requests that arrive directly
//!     |-------------- Drained ----------------->|  replays them
//! ```
//!
//! Producer rings, consumer rings and permits move with the topic. Only acks and requests are
//! addressed to a shard, and the source redirects them in order. Everything uses the mesh's data
//! lane, so nothing overtakes the transfer. Each sender's order is thus preserved without sequence
//! numbers. Acks are delayed by one round trip, and by up to 2 s more while a thread
//! [holds](crate::HeldOwner) the source.

mod catch_up;
mod copy;
mod incoming;
pub(crate) mod locations;
mod outgoing;
pub(crate) mod transfer;

use crate::mesh::Outbox;
use crate::mesh::message::{MoveId, MoveMessage, MovePeer, PeerMessage, Redirected};
use crate::migration::incoming::Incoming;
use crate::migration::locations::{Location, Locations};
use crate::migration::outgoing::Outgoing;
use crate::migration::transfer::MoveCtx;
use crate::port::{Barrier, MoveTopic, RequestResult};

/// One shard's migrations in both directions, and the locations of everything that has moved.
#[derive(Debug)]
pub(crate) struct Migrations {
    locations: Locations,
    outgoing: Outgoing,
    incoming: Incoming,
}

impl Migrations {
    pub(crate) fn new(shard: u32) -> Migrations {
        Migrations {
            locations: Locations::new(shard),
            outgoing: Outgoing::default(),
            incoming: Incoming::default(),
        }
    }

    pub(crate) fn locations(&self) -> &Locations {
        &self.locations
    }

    pub(crate) fn outgoing(&self) -> &Outgoing {
        &self.outgoing
    }

    /// Returns true if [`Migrations::advance`] has nothing to do.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.outgoing.is_idle() && self.incoming.is_idle()
    }

    /// Returns true if no topic or redirected item is in transit from or to this shard.
    pub(crate) fn none_in_transit(&self) -> bool {
        !self.outgoing.is_active()
            && !self.incoming.expects_topic()
            && self.locations.none_in_transit()
    }

    pub(crate) fn request(&mut self, request: MoveTopic, requested_ns: u64) {
        self.outgoing.enqueue(request, requested_ns);
    }

    /// Advances all migrations. A topic can be detached only after the turn's effects are applied.
    pub(crate) fn advance(&mut self, cx: &mut MoveCtx<'_>) {
        self.incoming.confirm_adoptions(cx);
        if cx.stopping {
            self.stop(cx);
        }
        self.incoming.advance_imports(cx);
        self.outgoing.advance(cx, &mut self.locations);
    }

    /// Cancels the migrations that can still be cancelled.
    pub(crate) fn stop(&mut self, cx: &mut MoveCtx<'_>) {
        self.incoming.stop(cx);
        self.outgoing.stop(cx);
    }

    /// Handles a message from `shard`. Returns the deferred items that the caller must now replay.
    #[must_use]
    pub(crate) fn on_message(
        &mut self,
        cx: &mut MoveCtx<'_>,
        shard: u32,
        id: MoveId,
        message: MoveMessage,
    ) -> Vec<Redirected> {
        let Migrations {
            locations,
            outgoing,
            incoming,
        } = self;
        let peer = MovePeer { shard, id };
        match message {
            MoveMessage::Offer { memory_bytes, copy } => {
                incoming.on_offer(cx, peer, memory_bytes, copy)
            }
            MoveMessage::Batch(batch) => incoming.on_batch(peer, batch),
            MoveMessage::Commit(end) => incoming.on_commit(cx, peer, end),
            MoveMessage::Cancel => incoming.on_cancel(cx, peer),
            MoveMessage::Transfer(transfer) => incoming.on_transfer(cx, locations, peer, *transfer),
            MoveMessage::Drained(topic) => return locations.finish_move(topic, Location::Local),

            MoveMessage::Accepted => outgoing.on_accepted(id, cx.now),
            MoveMessage::Refused(reason) => return outgoing.on_refused(cx, locations, id, &reason),
            MoveMessage::BatchAppended => outgoing.on_batch_appended(id, cx.now),
            MoveMessage::Committed(copy) => return outgoing.on_committed(cx, locations, id, copy),
            MoveMessage::Adopted(adoption) => outgoing.on_adopted(cx, id, adoption),
        }
        Vec::new()
    }

    pub(crate) fn on_barrier(&mut self, cx: &mut MoveCtx<'_>, Barrier(id): Barrier) {
        self.outgoing.on_barrier(cx, MoveId(id));
    }

    pub(crate) fn on_import_reply(
        &mut self,
        cx: &mut MoveCtx<'_>,
        source: MovePeer,
        result: RequestResult,
    ) {
        self.incoming.on_reply(cx, source, result);
    }

    /// Sends `item` after its topic, or defers it until the move has ended.
    #[cold]
    pub(crate) fn redirect(&mut self, item: Redirected, location: Location, outbox: &mut Outbox) {
        let Location::Remote(shard) = location else {
            return self.locations.defer(item);
        };
        if !matches!(item, Redirected::DeadLetter { .. }) {
            self.outgoing.count_redirect();
        }
        outbox.send(shard, PeerMessage::Redirected(item));
    }

    pub(crate) fn reuse_consumer_slot(&mut self, slot: u32) {
        self.locations.reuse_consumer_slot(slot);
    }
}
