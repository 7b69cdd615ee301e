//! What the connections of one shard have in common, and what those of all shards have.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use pelton_shard::broker::storage::Durability;
use pelton_shard::{Router, ShardHandle};
use pelton_wire::{MESSAGE_BYTES_MAX, PRELOGIN_FRAME_BYTES_MAX, ServerError};

use crate::auth::{Principal, Right, Security};
use crate::catalog::Catalog;
use crate::error::Refusal;
use crate::registry::Registry;
use crate::topic::TopicPath;

/// What all connections of a server share; nothing in it is written on the path of a message.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) handles: Vec<ShardHandle>,
    pub(crate) router: Router,
    /// The URL of each shard's port, as clients are told.
    pub(crate) urls: Vec<String>,
    /// The same of those with TLS; empty without.
    pub(crate) tls_urls: Vec<String>,
    pub(crate) security: Security,
    pub(crate) durability: Durability,
    pub(crate) limits: Limits,
    pub(crate) catalog: Catalog,
    pub(crate) registry: Registry,
    /// Of topics that clients make by asking how many they have; 0: such topics have none.
    pub(crate) default_partitions: u32,
    pub(crate) counters: Counters,
    /// The server stops: nobody new is let in, and everybody is told.
    pub(crate) draining: AtomicBool,
    /// Makes names of producers unique across restarts.
    pub(crate) started_ms: u64,
}

/// What clients may take. Source: wire spec 9.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Largest message, as clients are told; a frame may have 10 KiB more.
    pub message_bytes_max: u32,
    /// Largest frame before CONNECTED.
    pub prelogin_frame_bytes_max: u32,
    /// From accept to CONNECTED.
    pub handshake_ns: u64,
    /// A connection is asked for a sign of life after so long, and closed after twice as long.
    pub keep_alive_ns: u64,
    /// Connections of each shard; one more is closed at once.
    pub connections_max: usize,
    /// Of them, those from one address; `None`: any number.
    pub connections_per_address_max: Option<usize>,
    /// Of them, those that have not sent CONNECT: one more closes the oldest, so that a flood of
    /// strangers holds up nobody who says who he is.
    pub handshakes_max: usize,
    /// Whoever holds a name that another wants is asked for a sign of life, and has so long for it.
    /// Source: wire spec 5.1.
    pub probe_ns: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            message_bytes_max: MESSAGE_BYTES_MAX,
            prelogin_frame_bytes_max: PRELOGIN_FRAME_BYTES_MAX,
            handshake_ns: 30_000_000_000,
            keep_alive_ns: 30_000_000_000,
            connections_max: 10_000,
            connections_per_address_max: None,
            handshakes_max: 1_000,
            probe_ns: 5_000_000_000,
        }
    }
}

/// What happened to connections since the start.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) accepted: AtomicU64,
    pub(crate) open: AtomicU64,
    /// Closed at once: there were too many.
    pub(crate) refused: AtomicU64,
    /// Bytes that are not the protocol, or against its rules.
    pub(crate) malformed: AtomicU64,
    pub(crate) handshake_timeouts: AtomicU64,
    /// Credentials that proved nothing.
    pub(crate) unproven: AtomicU64,
    pub(crate) evicted: AtomicU64,
    pub(crate) accept_errors: AtomicU64,
    /// Closed to free file descriptors for the log.
    pub(crate) shed: AtomicU64,
    pub(crate) panics: AtomicU64,
    /// FLOW of nothing or of too much (rule D18), and for a consumer that is not there (rule D19).
    pub(crate) flow_out_of_range: AtomicU64,
    pub(crate) flow_without_consumer: AtomicU64,
    /// What sockets have not taken yet.
    pub(crate) queued_bytes: AtomicU64,
}

impl Counters {
    /// Those of connections, each with its name; all but the first only rise.
    pub(crate) fn all(&self) -> [(&'static str, u64); 10] {
        let Counters {
            accepted,
            open,
            refused,
            malformed,
            handshake_timeouts,
            unproven,
            evicted,
            accept_errors,
            shed,
            panics,
            ..
        } = self;
        [
            ("open", open),
            ("accepted", accepted),
            ("refused", refused),
            ("malformed", malformed),
            ("handshake_timeouts", handshake_timeouts),
            ("unproven", unproven),
            ("evicted", evicted),
            ("accept_errors", accept_errors),
            ("shed", shed),
            ("panics", panics),
        ]
        .map(|(name, counter)| (name, counter.load(Ordering::Relaxed)))
    }
}

/// Adds one.
pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Shared {
    /// The URL of the port with TLS of the shard that owns a topic.
    pub(crate) fn tls_url_of(&self, topic: &str) -> Option<&str> {
        let owner = self.router.shard_of(topic) as usize;
        self.tls_urls.get(owner).map(String::as_str)
    }

    /// Whether somebody has one of the rights for a namespace, `tenant/name`.
    pub(crate) fn authorize(
        &self,
        who: Option<&Principal>,
        any_of: &[Right],
        namespace: &str,
    ) -> Result<(), Refusal> {
        if self.security.is_superuser(who) {
            return Ok(());
        }
        let role = who.map_or("", |who| &who.role);
        match self.catalog.rights().has(role, any_of, namespace) {
            true => Ok(()),
            false => Err(Refusal::new(
                ServerError::Authorization,
                format!("role {role:?} has no right to do that in {namespace}"),
            )),
        }
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// What a topic is made with.
    pub(crate) fn durability_of(&self, named: &TopicPath) -> Durability {
        match named.persistent {
            true => self.durability,
            false => Durability::NonPersistent,
        }
    }
}
