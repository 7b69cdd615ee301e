//! Who has which name of a producer, and who consumes of which subscription: on any shard's port.
//!
//! The clients of one topic may be connected to several shards, so this is known to all of them. It is
//! written when a producer or consumer comes or goes, never for a message, and nobody waits for it.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use pelton_shard::broker::producer_number;

use super::{ConnectionId, Opened};

/// A change copies one of so many lists.
const LISTS: usize = 1_024;

type List = Arc<ArcSwap<Vec<Arc<Registration>>>>;

/// Names within topics, each with who holds it.
#[derive(Debug)]
pub(crate) struct Claims(Vec<List>);

/// A name within a topic.
#[derive(Debug)]
pub(crate) struct Registration {
    topic: String,
    pub(crate) name: String,
    /// `None`: the server itself.
    pub(crate) by: Option<Holder>,
    /// Once it is attached.
    pub(crate) client: OnceLock<Attached>,
    freed: AtomicBool,
}

/// Who holds a name, as operators know him.
#[derive(Debug)]
pub(crate) struct Attached {
    /// Of its port, which it keeps through moves.
    pub(crate) slot: u32,
    pub(crate) peer: SocketAddr,
    pub(crate) version: String,
}

/// A producer or consumer of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holder {
    pub(crate) connection: ConnectionId,
    pub(crate) opened: Opened,
}

/// Holds a name until it is dropped.
#[derive(Debug)]
pub(crate) struct Claim {
    list: List,
    held: Arc<Registration>,
}

impl Default for Claims {
    fn default() -> Claims {
        Claims((0..LISTS).map(|_| List::default()).collect())
    }
}

impl Claims {
    /// Holds a name, beside whoever else does; and the first of those.
    pub(crate) fn claim(
        &self,
        topic: &str,
        name: &str,
        by: Option<Holder>,
    ) -> (Claim, Option<Arc<Registration>>) {
        let held = Arc::new(Registration {
            topic: topic.to_owned(),
            name: name.to_owned(),
            by,
            client: OnceLock::new(),
            freed: AtomicBool::new(false),
        });
        let list = Arc::clone(self.list(topic, name));
        let before = list.rcu(|all| all.iter().chain([&held]).cloned().collect::<Vec<_>>());
        let first = before.iter().find(|other| other.is(topic, name)).cloned();
        (Claim { list, held }, first)
    }

    /// All who hold a name, in the order they came.
    pub(crate) fn of(&self, topic: &str, name: &str) -> Vec<Arc<Registration>> {
        let all = self.list(topic, name).load();
        let found = all.iter().filter(|held| held.is(topic, name));
        found.cloned().collect()
    }

    /// All who hold any name within a topic. It looks at everything: for operators.
    pub(crate) fn of_topic(&self, topic: &str) -> Vec<Arc<Registration>> {
        let mut found = Vec::new();
        for list in &self.0 {
            let all = list.load();
            found.extend(all.iter().filter(|held| held.topic == topic).cloned());
        }
        found
    }

    fn list(&self, topic: &str, name: &str) -> &List {
        let hash = producer_number(topic).wrapping_add(producer_number(name));
        &self.0[hash as usize % LISTS]
    }
}

impl Registration {
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn client(&self) -> Option<&Attached> {
        self.client.get()
    }

    fn is(&self, topic: &str, name: &str) -> bool {
        self.name == name && self.topic == topic
    }

    pub(crate) fn is_freed(&self) -> bool {
        self.freed.load(Ordering::Acquire)
    }

    /// The shard to whose port its holder is connected.
    pub(crate) fn shard(&self) -> Option<u32> {
        self.by.map(|by| by.connection.shard)
    }
}

impl Claim {
    pub(crate) fn attached(&self, slot: u32, peer: SocketAddr, version: &str) {
        self.held.client.get_or_init(|| Attached {
            slot,
            peer,
            version: version.to_owned(),
        });
    }

    pub(crate) fn is(&self, held: &Arc<Registration>) -> bool {
        Arc::ptr_eq(&self.held, held)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.list.rcu(|all| {
            let others = all.iter().filter(|held| !self.is(held));
            others.cloned().collect::<Vec<_>>()
        });
        self.held.freed.store(true, Ordering::Release);
    }
}
