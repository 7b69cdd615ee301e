//! Hands a new connection to the shard that its CONNECT names.
//!
//! Behind a port mapping, a lookup tells the client to connect again and to name the shard. The
//! socket is then handed to that shard, so messages cross no other thread.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use pelton_shard::rings::{QueueReceiver, QueueSender, unbounded};

use crate::pulsar::transport::Socket;
use crate::state::{Counters, Shared, count};

/// A client that has not been served yet.
pub(super) struct Arrival {
    pub(super) socket: Socket,
    pub(super) peer: SocketAddr,
    /// The bytes already read from the socket, starting with CONNECT.
    pub(super) input: Vec<u8>,
}

/// Counts a socket as open while it is between shards, so the descriptor limit bounds the queues.
pub(super) struct InTransit(Arc<Shared>);

impl InTransit {
    pub(super) fn new(shared: &Arc<Shared>) -> InTransit {
        count(&shared.counters.open);
        InTransit(Arc::clone(shared))
    }

    pub(super) fn counters(&self) -> &Counters {
        &self.0.counters
    }
}

impl Drop for InTransit {
    fn drop(&mut self) {
        self.0.counters.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// One shard's ends of the queues.
pub(super) struct Transfers {
    inbox: QueueReceiver<(Arrival, InTransit)>,
    shards: Arc<[Outlet]>,
}

/// The way to one shard.
#[derive(Clone, Debug)]
pub(super) struct Outlet {
    sender: QueueSender<(Arrival, InTransit)>,
    waker: Waker,
}

impl Outlet {
    /// If the shard has stopped listening, the socket is closed.
    pub(super) fn send(&self, arrival: Arrival, shared: &Arc<Shared>) {
        let _ = self.sender.send((arrival, InTransit::new(shared)));
        self.waker.wake_by_ref();
    }
}

impl Transfers {
    /// Connects the shards. A shard's waker is woken when it has an arrival.
    pub(super) fn between(wakers: impl Iterator<Item = Waker>) -> Vec<Transfers> {
        let channel = |waker| {
            let (sender, inbox) = unbounded();
            (Outlet { sender, waker }, inbox)
        };
        let (shards, inboxes): (Vec<_>, Vec<_>) = wakers.map(channel).unzip();
        let shards = Arc::from(shards);
        let ends = |inbox| Transfers {
            inbox,
            shards: Arc::clone(&shards),
        };
        inboxes.into_iter().map(ends).collect()
    }

    pub(super) fn outlet(&self, shard: u32) -> &Outlet {
        &self.shards[shard as usize]
    }

    pub(super) fn receive(&self) -> Option<Arrival> {
        self.inbox.pop().map(|(arrival, _)| arrival)
    }
}
