//! A lock-free multimap from a name within a topic to its owners.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use pelton_shard::broker::producer_number;

use super::ids::Owner;
use crate::properties::Properties;

/// Every change copies one bucket.
const BUCKETS: usize = 1_024;

type Bucket = Arc<ArcSwap<Vec<Arc<Registration>>>>;

/// Claimed names. A registration is listed for exactly as long as its [`Claim`] lives.
#[derive(Debug)]
pub(crate) struct Claims(Vec<Bucket>);

/// One owner's entry for a name.
#[derive(Debug)]
pub(crate) struct Registration {
    topic: String,
    name: String,
    owner: Option<Owner>,
    client: OnceLock<Attached>,
    properties: OnceLock<Properties>,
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
pub(crate) struct Claim {
    bucket: Bucket,
    registration: Arc<Registration>,
}

impl Default for Claims {
    fn default() -> Claims {
        Claims((0..BUCKETS).map(|_| Bucket::default()).collect())
    }
}

impl Claims {
    /// Adds a claim, even if the name has others. Also returns the oldest of those.
    pub(super) fn claim(
        &self,
        topic: &str,
        name: &str,
        owner: Option<Owner>,
    ) -> (Claim, Option<Arc<Registration>>) {
        let registration = Arc::new(Registration {
            topic: topic.to_owned(),
            name: name.to_owned(),
            owner,
            client: OnceLock::new(),
            properties: OnceLock::new(),
            is_released: AtomicBool::new(false),
        });
        let bucket = Arc::clone(self.bucket(topic, name));
        let before = bucket.rcu(|all| {
            all.iter()
                .chain([&registration])
                .cloned()
                .collect::<Vec<_>>()
        });
        let oldest = before.iter().find(|it| it.matches(topic, name)).cloned();
        (
            Claim {
                bucket,
                registration,
            },
            oldest,
        )
    }

    /// Returns the registrations of a name, oldest first.
    pub(crate) fn of(&self, topic: &str, name: &str) -> Vec<Arc<Registration>> {
        let all = self.bucket(topic, name).load();
        let found = all.iter().filter(|it| it.matches(topic, name));
        found.cloned().collect()
    }

    /// Returns all registrations of a topic. Scans every bucket.
    pub(crate) fn of_topic(&self, topic: &str) -> Vec<Arc<Registration>> {
        let mut found = Vec::new();
        for bucket in &self.0 {
            found.extend(bucket.load().iter().filter(|it| it.topic == topic).cloned());
        }
        found
    }

    fn bucket(&self, topic: &str, name: &str) -> &Bucket {
        let hash = producer_number(topic).wrapping_add(producer_number(name));
        &self.0[hash as usize % BUCKETS]
    }
}

impl Registration {
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns `None` if the server itself holds the claim.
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

    pub(crate) fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Acquire)
    }

    /// Returns the shard that serves the owner's connection.
    pub(crate) fn shard(&self) -> Option<u32> {
        self.owner.map(|owner| owner.connection.shard)
    }

    fn matches(&self, topic: &str, name: &str) -> bool {
        self.name == name && self.topic == topic
    }
}

impl Claim {
    pub(crate) fn name(&self) -> &str {
        self.registration.name()
    }

    pub(crate) fn set_properties(&self, properties: Properties) {
        self.registration.properties.get_or_init(|| properties);
    }

    pub(crate) fn set_client(&self, client: Attached) {
        self.registration.client.get_or_init(|| client);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.bucket.rcu(|all| {
            let others = all.iter().filter(|it| !Arc::ptr_eq(it, &self.registration));
            others.cloned().collect::<Vec<_>>()
        });
        self.registration.is_released.store(true, Ordering::Release);
    }
}
