//! A lock-free multimap from a name within a topic to its owners.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use pelton_shard::broker::ProducerAccess;
use rpds::RedBlackTreeMapSync;

use super::ids::Owner;
use crate::properties::Properties;

/// A topic, a name and the serial of the registration.
type Key = (String, String, u64);

/// A persistent map: a change copies only the path to its key.
type Map = RedBlackTreeMapSync<Key, Arc<Registration>>;

/// Registered names. A registration is listed for exactly as long as its [`NameGuard`] lives.
#[derive(Debug)]
pub(crate) struct Registrations {
    map: Arc<ArcSwap<Map>>,
    serials: AtomicU64,
}

/// One owner's entry for a name.
#[derive(Debug)]
pub(crate) struct Registration {
    key: Key,
    owner: Option<Owner>,
    client: OnceLock<Attached>,
    properties: OnceLock<Properties>,
    access: OnceLock<ProducerAccess>,
    is_released: AtomicBool,
}

/// The client of an attached producer or consumer, for statistics.
#[derive(Debug)]
pub(crate) struct Attached {
    /// The port slot, which does not change when the topic moves.
    pub(crate) slot: u32,
    pub(crate) peer: SocketAddr,
    pub(crate) version: String,
}

/// A guard that releases its name when dropped.
#[derive(Debug)]
pub(crate) struct NameGuard {
    map: Arc<ArcSwap<Map>>,
    registration: Arc<Registration>,
}

impl Default for Registrations {
    fn default() -> Registrations {
        Registrations {
            map: Arc::new(ArcSwap::from_pointee(Map::new_sync())),
            serials: AtomicU64::new(0),
        }
    }
}

impl Registrations {
    /// Adds a registration, even if the name has others. Also returns the oldest of those.
    pub(super) fn register(
        &self,
        topic: &str,
        name: &str,
        owner: Option<Owner>,
    ) -> (NameGuard, Option<Arc<Registration>>) {
        let registration = Arc::new(Registration {
            key: key(topic, name, self.serials.fetch_add(1, Ordering::Relaxed)),
            owner,
            client: OnceLock::new(),
            properties: OnceLock::new(),
            access: OnceLock::new(),
            is_released: AtomicBool::new(false),
        });
        let map = Arc::clone(&self.map);
        let before = map.rcu(|all| all.insert(registration.key.clone(), Arc::clone(&registration)));
        let oldest = named(&before, topic, name).next();
        (NameGuard { map, registration }, oldest)
    }

    /// Returns the registrations of a name, oldest first.
    pub(crate) fn of(&self, topic: &str, name: &str) -> Vec<Arc<Registration>> {
        named(&self.map.load(), topic, name).collect()
    }

    pub(crate) fn newest(&self, topic: &str, name: &str) -> Option<Arc<Registration>> {
        named(&self.map.load(), topic, name).next_back()
    }

    /// Returns all registrations of a topic, by name.
    pub(crate) fn of_topic(&self, topic: &str) -> Vec<Arc<Registration>> {
        let map = self.map.load();
        let found = map
            .range(key(topic, "", 0)..)
            .take_while(|(key, _)| key.0 == topic);
        found.map(|(_, it)| Arc::clone(it)).collect()
    }
}

fn key(topic: &str, name: &str, serial: u64) -> Key {
    (topic.to_owned(), name.to_owned(), serial)
}

fn named(map: &Map, topic: &str, name: &str) -> impl DoubleEndedIterator<Item = Arc<Registration>> {
    let found = map.range(key(topic, name, 0)..=key(topic, name, u64::MAX));
    found.map(|(_, it)| Arc::clone(it))
}

impl Registration {
    pub(crate) fn name(&self) -> &str {
        &self.key.1
    }

    /// Returns `None` if the server itself holds the name.
    pub(crate) fn owner(&self) -> Option<Owner> {
        self.owner
    }

    /// Returns `None` until the owner is attached.
    pub(crate) fn client(&self) -> Option<&Attached> {
        self.client.get()
    }

    pub(crate) fn properties(&self) -> Option<&Properties> {
        self.properties.get()
    }

    pub(crate) fn access(&self) -> ProducerAccess {
        self.access.get().copied().unwrap_or_default()
    }

    /// Returns whether it is a producer that waits for exclusive access.
    pub(crate) fn awaits_access(&self) -> bool {
        self.access() == ProducerAccess::WaitForExclusive && self.client().is_none()
    }

    pub(crate) fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Acquire)
    }

    /// Returns the shard that serves the owner's connection.
    pub(crate) fn shard(&self) -> Option<u32> {
        self.owner.map(|owner| owner.connection.shard)
    }
}

impl NameGuard {
    pub(crate) fn name(&self) -> &str {
        self.registration.name()
    }

    pub(crate) fn set_properties(&self, properties: Properties) {
        self.registration.properties.get_or_init(|| properties);
    }

    pub(crate) fn set_access(&self, access: ProducerAccess) {
        self.registration.access.get_or_init(|| access);
    }

    pub(crate) fn set_client(&self, client: Attached) {
        self.registration.client.get_or_init(|| client);
    }
}

impl Drop for NameGuard {
    fn drop(&mut self) {
        self.map.rcu(|all| all.remove(&self.registration.key));
        self.registration.is_released.store(true, Ordering::Release);
    }
}
