//! What is demanded of whoever holds a name: a sign of life, or that he goes. Source: wire spec 5.1, 10.
//!
//! A demand goes to the shard that has the holder's connection, from any thread.

use std::sync::Arc;

use pelton_wire::Command;

use super::connection::Connection;
use super::leave::Closing;
use super::waiting::{Then, Waiting};
use crate::pulsar::context::Context;
use crate::registry::Opened;
use crate::registry::{Demand, Holder, OwnerRequest, Registration};

impl Connection {
    pub(crate) fn holder(&self, opened: Opened) -> Holder {
        let connection = self.id;
        Holder { connection, opened }
    }

    /// Whether it is to be seen if another connection is still there, before it is believed to hold
    /// what this one wants.
    pub(crate) fn is_to_probe(&self, held: &Registration) -> bool {
        !self.has_probed && held.by.is_some_and(|by| by.connection != self.id)
    }

    /// Has a request wait until that is known.
    pub(crate) fn probe<'a>(
        &mut self,
        held: Arc<Registration>,
        request: impl Into<Command<'a>>,
        cx: &Context,
    ) {
        let mut frame = Vec::new();
        pelton_wire::encode(request, &mut frame);
        let from = cx.shared.registry.request(held, OwnerRequest::Ping);
        self.wait_for(Waiting::demanded(from, Then::Probed(frame)));
    }

    /// Begins with what is demanded; false if it cannot yet, for the holder is on its way in or out.
    pub(crate) fn heed(&mut self, demand: &Demand, now_ns: u64) -> bool {
        match (demand.what, demand.holder.opened) {
            // A seek has closed it, and it may well be its own client who comes by another connection.
            (_, Opened::Consumer(id)) if self.is_parked(id) => {
                self.end_consumer(id, Closing::Quiet)
            }
            (OwnerRequest::Ping, _) => self.ask_for_a_sign(now_ns),
            (_, Opened::Producer(id)) if self.producers.contains_key(&id) => {
                self.end_producer(id, Closing::Server);
            }
            (OwnerRequest::Close, Opened::Consumer(id)) if self.consumers.contains_key(&id) => {
                self.end_consumer(id, Closing::Server);
            }
            (OwnerRequest::Reconnect, Opened::Consumer(id)) if self.consumers.contains_key(&id) => {
                self.begin_to_leave(id, Closing::Server, now_ns);
            }
            _ => return false,
        }
        true
    }

    /// Whether the holder keeps what is demanded of him.
    pub(crate) fn keeps(&self, demand: &Demand, now_ns: u64) -> bool {
        match (demand.what, demand.holder.opened) {
            (OwnerRequest::Ping, _) => {
                let frees = |waiting: &Waiting| match &waiting.then {
                    Then::Detached(detached) => detached.claim.is(&demand.held),
                    _ => false,
                };
                self.heard_ns(now_ns) > demand.since_ns && !self.waiting.iter().any(frees)
            }
            (OwnerRequest::Reconnect, Opened::Consumer(id)) => {
                self.consumers.get(&id).is_some_and(|it| !it.can_leave)
            }
            _ => false,
        }
    }

    fn is_parked(&self, consumer_id: u64) -> bool {
        let consumer = self.consumers.get(&consumer_id);
        consumer.is_some_and(|consumer| consumer.parked_ns.is_some())
    }
}
