//! The interface between a cluster and the program on each of its nodes.
//!
//! It is declared here so that the server and the library need not depend on the crate that
//! implements it, with its NATS and S3 clients.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use pelton_sys::KvWrite;
use serde::{Deserialize, Serialize};

use crate::names;
use crate::partition;
use crate::placement::routes::hash;
use crate::port::ReplyFrom;
use crate::stats::ShardLoad;
use crate::volume::{Done, Volume};

/// How long a request waits for its logical shard to have an owner. This covers a takeover.
pub const OWNER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the home of a topic: the logical shard that has its records, and runs the operations on all
/// of its partitions. Those are there too, unless the server has spread them.
#[must_use]
pub fn logical_shard(topic: &str, shards: u32) -> u32 {
    let mut parent = names::short(topic);
    while let Some((outer, _)) = partition::parse(parent) {
        parent = outer;
    }
    (hash(parent) % u64::from(shards)) as u32
}

/// Returns the name of this machine.
#[must_use]
pub fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    match name.trim() {
        "" => "localhost".to_owned(),
        name => name.to_owned(),
    }
}

/// The records that all nodes share, each with its revision. A removed record is empty.
pub type SharedRecords = BTreeMap<String, (Vec<u8>, u64)>;

/// A node's view of its cluster. No method blocks.
pub trait Cluster: Debug + Send + Sync {
    /// Returns the number of logical shards, which never changes.
    fn shards(&self) -> u32;

    /// Returns whether the cluster's format allows partitions outside the home of their topic.
    fn spreads_partitions(&self) -> bool;

    /// Returns [`Status::has_lease`].
    fn has_ownership_lease(&self) -> bool;

    /// Returns [`StoreStatus::is_jetstream_full`].
    fn is_full(&self) -> bool;

    /// Returns [`ShardStatus::endpoints`] of each logical shard.
    fn shard_endpoints(&self) -> Vec<Endpoints>;

    /// Returns the state of all nodes and logical shards.
    fn status(&self) -> Status;

    /// Returns the state of one logical shard.
    fn shard_status(&self, shard: u32) -> ShardStatus;

    /// Returns [`Host::keys`] of the owner of a logical shard.
    fn keys_of_owner(&self, shard: u32) -> Option<NodeKeys>;

    /// Stores a directive, and waits for the shards that it moves. Returns false if they take too long.
    fn direct(&self, directive: Directive) -> ReplyFrom<Result<bool, DirectiveError>>;

    /// Passes a request to [`Host::answer`] on the owner of a logical shard.
    fn call(&self, shard: u32, request: Vec<u8>, done: Done<Result<Vec<u8>, String>>);

    /// Returns this node's copy of the shared records.
    fn records(&self) -> SharedRecords;

    /// Returns a number that changes whenever that copy does.
    fn records_revision(&self) -> u64;

    /// Brings that copy up to date.
    fn refresh_records(&self) -> ReplyFrom<Result<(), String>>;

    /// Changes a record if it still has `revision`, which is 0 for a new one. Returns the new revision
    /// once this node's copy has it.
    fn write_record(&self, write: KvWrite, revision: u64) -> ReplyFrom<Result<u64, String>>;
}

/// Runs the logical shards that a node owns.
pub trait Host: Debug + Send + Sync {
    /// Opens an engine on the volume. Blocks.
    ///
    /// # Errors
    /// Describes why it does not run.
    fn start(&self, shard: u32, volume: Arc<dyn Volume>) -> Result<Endpoints, String>;

    /// Drops the shard's clients at once, because it has another owner. [`Host::stop`] follows.
    fn abort(&self, shard: u32);

    /// Stores what the shard has accepted and closes it. Blocks. Returns false if not all was stored.
    fn stop(&self, shard: u32) -> bool;

    /// Returns false if the engine has stopped by itself. The shard is then given up.
    fn is_running(&self, shard: u32) -> bool;

    /// Samples the shard's load since the previous call. See [`Control::Load`](crate::Control::Load) for
    /// `closes_idle_memory`.
    fn load(&self, shard: u32, closes_idle_memory: bool) -> Option<ReplyFrom<ShardLoad>>;

    /// Answers [`Cluster::call`].
    fn answer(&self, shard: u32, request: Vec<u8>) -> ReplyFrom<Vec<u8>>;

    /// Called after [`Cluster::records`] has changed.
    fn on_records_changed(&self);

    /// Returns the keys with which other nodes relay their clients to this one, if they can.
    fn keys(&self) -> Option<NodeKeys> {
        None
    }
}

/// An operator's decision about placement, which holds until it is revoked. Nodes are given by name.
#[derive(Clone, Debug)]
pub enum Directive {
    /// Keeps a logical shard on a node, whenever that can serve it.
    Pin(u32, String),
    /// Leaves a logical shard to the balancer again.
    Unpin(u32),
    /// Keeps all logical shards off a node, as far as others can serve them.
    Drain(String),
    /// Lets a drained node have logical shards again.
    Resume(String),
}

/// The failure of a [`Directive`].
#[derive(Clone, Debug)]
pub enum DirectiveError {
    /// There is no such node or logical shard.
    Unknown(String),
    /// It cannot be followed now.
    Refused(String),
    /// NATS did not answer. It may have been stored.
    Unavailable(String),
}

/// The keys of one run of a node, in base64.
#[derive(Clone, Serialize, Deserialize)]
pub struct NodeKeys {
    /// Authenticates the node in TLS.
    pub public_key: String,
    /// Shows it that a caller belongs to the cluster.
    pub secret: String,
}

/// Omits the secret.
impl Debug for NodeKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeKeys").finish_non_exhaustive()
    }
}

/// The addresses of a node or of a logical shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoints {
    /// For Pulsar clients.
    pub url: Option<String>,
    /// The same with TLS.
    pub tls_url: Option<String>,
    /// The node's admin API.
    pub admin_url: Option<String>,
}

/// A cluster as one of its nodes sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The name of the cluster.
    pub name: String,
    /// The node that reports.
    pub node: String,
    /// False while that node cannot renew its ownership lease. Its shards are then paused, and its
    /// view is old.
    pub has_lease: bool,
    /// The error of a request of that node to the object store that keeps failing.
    pub object_store_error: Option<String>,
    /// The same for NATS.
    pub nats_error: Option<String>,
    /// The kinds of those requests, without the names of hosts or buckets.
    #[serde(default)]
    pub failing_requests: Vec<String>,
    /// How often a logical shard has failed on that node since its start.
    #[serde(default)]
    pub shard_failures: u64,
    /// Whether it leaves its shards to other nodes, because they can use the object store.
    pub is_giving_way: bool,
    /// Its use of JetStream and the object store.
    pub stores: StoreStatus,
    /// Oldest first.
    pub nodes: Vec<NodeStatus>,
    /// By number.
    pub shards: Vec<ShardStatus>,
}

/// A node's use of JetStream and the object store. Counts begin at its start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoreStatus {
    /// Whether its writes wait for space in JetStream.
    pub is_jetstream_full: bool,
    /// The writes of all nodes that JetStream has refused for lack of space.
    pub jetstream_refusals: u64,
    /// Its requests to the object store.
    pub object_requests: u64,
    /// Those that have failed.
    pub object_failures: u64,
    /// Of the logical shards that it serves, a few seconds ago.
    pub sizes: BTreeMap<u32, ShardSize>,
}

/// The bytes that a logical shard has stored.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ShardSize {
    /// In each replica of its JetStream stream.
    pub stream_bytes: u64,
    /// In its packs in the object store.
    pub pack_bytes: u64,
}

/// One node of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its name.
    pub name: String,
    /// Its addresses.
    #[serde(flatten)]
    pub endpoints: Endpoints,
    /// Whether it renews its ownership lease.
    pub is_live: bool,
    /// Whether it is handing its shards over.
    pub is_draining: bool,
    /// Whether an operator keeps logical shards off it.
    pub is_drained: bool,
    /// The most logical shards that it owns, if it has stated that.
    pub capacity: Option<u32>,
    /// The number of logical shards that are assigned to it.
    pub shards: usize,
    /// Their load, in percent of one CPU.
    pub load: f64,
    /// Why one of its requests keeps failing. Other nodes are then preferred.
    pub error: Option<String>,
    /// Otherwise why a logical shard has recently failed on it. Other nodes are then preferred too.
    #[serde(default)]
    pub recent_failure: Option<String>,
}

/// One logical shard of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardStatus {
    /// Its number.
    pub shard: u32,
    /// The name of the node that it is assigned to.
    pub owner: Option<String>,
    /// Whether that is the node that reports.
    pub is_local: bool,
    /// The name of the node that an operator has moved it to.
    pub pinned_to: Option<String>,
    /// Whether it has no owner because all nodes are full.
    pub lacks_room: bool,
    /// Whether the owner is live and has recovered the shard.
    pub is_serving: bool,
    /// Its addresses while it is serving.
    #[serde(flatten)]
    pub endpoints: Endpoints,
    /// The number of times that a node has taken it.
    pub epoch: u64,
    /// The last sequence of its log that the owner has reported.
    pub sequence: u64,
    /// The age of the write that is waiting for a quorum, or 0.
    pub replication_lag_ms: u64,
    /// Why its last start failed, or its last owner gave it up.
    pub error: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_and_partitions_of_a_topic_have_one_logical_shard() {
        for name in [
            "public/default/orders",
            "persistent://public/default/orders",
            "orders-partition-7",
            "persistent://public/default/orders-partition-0",
        ] {
            assert_eq!(logical_shard(name, 1_000), logical_shard("orders", 1_000));
        }
    }

    /// Existing clusters would lose their topics if these changed.
    #[test]
    fn the_placement_of_topics_is_fixed() {
        let shards =
            ["orders", "a/b/c", "non-persistent://a/b/c"].map(|it| logical_shard(it, 1_000));
        assert_eq!(shards, [888, 651, 626]);
    }
}
