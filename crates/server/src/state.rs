//! State shared by the admin API and all connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use pelton_shard::broker::storage::Durability;
use pelton_shard::{AnchoredPath, Backups, Router, ShardHandle};
use pelton_wire::{MESSAGE_BYTES_MAX, PRELOGIN_FRAME_BYTES_MAX, ServerError};

use crate::advertised::Advertised;
use crate::auth::{Principal, Right, Security};
use crate::call::Call;
use crate::catalog::{Catalog, VersionedSchema};
use crate::cluster::ClusterName;
use crate::error::Refusal;
use crate::member::Member;
use crate::registry::Registry;
use crate::topic::TopicPath;

/// The server's shared state. Nothing in it is written per message.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) handles: Vec<ShardHandle>,
    pub(crate) router: Router,
    pub(crate) backups: Backups,
    /// Where temporary files go, instead of the system's directory for them.
    pub(crate) scratch_dir: Option<AnchoredPath>,
    /// The default listener's URLs, starting with shard 0; empty if only the admin API is served.
    pub(crate) urls: Vec<String>,
    pub(crate) advertised: Advertised,
    pub(crate) security: Arc<Security>,
    pub(crate) durability: Durability,
    pub(crate) limits: Limits,
    pub(crate) catalog: Catalog,
    pub(crate) registry: Arc<Registry>,
    pub(crate) cluster: ClusterName,
    /// Whether a namespace must be created before it is used.
    pub(crate) require_namespaces: bool,
    /// The partition count of auto-created topics; 0 for none.
    pub(crate) default_partitions: u32,
    /// All servers of a node share them.
    pub(crate) counters: Arc<Counters>,
    /// Present in a cluster.
    pub(crate) member: Option<Member>,
    /// Set when shutdown begins.
    pub(crate) draining: AtomicBool,
    /// When the connections that are still draining are dropped, in monotonic nanoseconds.
    pub(crate) drop_at_ns: AtomicU64,
    /// Whether a program uses the engine too, through the library.
    pub(crate) is_embedded: bool,
    /// The start time, which keeps generated producer names unique across restarts.
    pub(crate) started_ms: u64,
}

/// Limits on client connections.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The advertised maximum message size. A frame with a message may be 10 KiB larger.
    pub message_bytes_max: u32,
    /// The maximum frame size before CONNECTED.
    pub prelogin_frame_bytes_max: u32,
    /// The time allowed from accept to CONNECTED.
    pub handshake_ns: u64,
    /// A silent connection is pinged after this time, and closed after twice this time.
    pub keep_alive_ns: u64,
    /// The maximum number of connections per shard.
    pub connections_max: usize,
    /// The maximum number of connections per shard from one address.
    pub connections_per_address_max: Option<usize>,
    /// The maximum number of unfinished handshakes per shard. One more closes the oldest, so idle
    /// sockets cannot lock clients out.
    pub handshakes_max: usize,
    /// How long the owner of a contested producer name or subscription has to answer a ping.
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

/// Connection metrics.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) accepted: AtomicU64,
    pub(crate) open: AtomicU64,
    /// The open connections that this node relays to another.
    pub(crate) relayed: AtomicU64,
    /// Closed on accept because of a limit.
    pub(crate) refused: AtomicU64,
    /// Closed for a malformed frame.
    pub(crate) malformed: AtomicU64,
    pub(crate) handshake_timeouts: AtomicU64,
    pub(crate) auth_failures: AtomicU64,
    pub(crate) evicted: AtomicU64,
    pub(crate) accept_errors: AtomicU64,
    /// Closed to free file descriptors for the log.
    pub(crate) shed: AtomicU64,
    pub(crate) panics: AtomicU64,
    /// FLOW commands with zero or too many permits.
    pub(crate) flow_out_of_range: AtomicU64,
    pub(crate) flow_without_consumer: AtomicU64,
    /// Output that sockets have not accepted yet.
    pub(crate) queued_bytes: AtomicU64,
}

impl Counters {
    /// Returns the descriptors of all connections. A relayed one has three.
    pub(crate) fn descriptors(&self) -> u64 {
        self.open.load(Ordering::Relaxed) + 2 * self.relayed.load(Ordering::Relaxed)
    }

    /// Returns the connection counts with their labels. The first is a gauge.
    pub(crate) fn all(&self) -> [(&'static str, u64); 10] {
        [
            ("open", &self.open),
            ("accepted", &self.accepted),
            ("refused", &self.refused),
            ("malformed", &self.malformed),
            ("handshake_timeouts", &self.handshake_timeouts),
            ("unproven", &self.auth_failures),
            ("evicted", &self.evicted),
            ("accept_errors", &self.accept_errors),
            ("shed", &self.shed),
            ("panics", &self.panics),
        ]
        .map(|(name, counter)| (name, counter.load(Ordering::Relaxed)))
    }
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Shared {
    /// Returns the shard that owns a topic.
    pub(crate) fn owner(&self, topic: &str) -> &ShardHandle {
        &self.handles[self.router.shard_of(topic) as usize]
    }

    /// Returns the way to the topic's home, if that is another server.
    pub(crate) fn remote(&self, topic: &str) -> Option<&Member> {
        self.member.as_ref().filter(|it| !it.is_home(topic))
    }

    /// Returns one version of a topic's schema, or with `None` the current one.
    pub(crate) async fn schema(
        &self,
        topic: TopicPath,
        version: Option<u64>,
    ) -> Result<Option<VersionedSchema>, Refusal> {
        let Some(member) = self.remote(&topic.name) else {
            return self.catalog.schema(topic, version).await?;
        };
        let (home, topic) = (member.home_of(&topic.name), topic.name);
        member.call(home, &Call::Schema { topic, version }).await
    }

    /// Checks that a principal has one of the rights in a namespace (`tenant/name`) or on a topic.
    pub(crate) fn authorize(
        &self,
        principal: Option<&Principal>,
        any_of: &[Right],
        scope: &str,
    ) -> Result<(), Refusal> {
        if self.security.is_superuser(principal) {
            return Ok(());
        }
        let role = principal.map_or("", |it| &it.role);
        match self.catalog.rights().has(role, any_of, scope) {
            true => Ok(()),
            false => Err(Refusal::new(
                ServerError::Authorization,
                format!("role {role:?} is not authorized for this operation in {scope}"),
            )),
        }
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// Returns the durability with which a topic is created.
    pub(crate) fn durability_of(&self, topic: &TopicPath) -> Durability {
        match topic.persistent {
            true => self.durability,
            false => Durability::NonPersistent,
        }
    }
}
