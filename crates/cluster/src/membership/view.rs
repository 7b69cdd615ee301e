//! A node's copy of the bucket of ownership records and heartbeats.
//!
//! No clocks are compared. A node measures another's silence by its own heartbeats as they return from
//! the bucket, so an outage of NATS, or a pause of its own, makes nobody look dead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pelton_shard::Clock;
use pelton_shard::cluster::{Endpoints, NodeKeys, NodeStatus, ShardStatus};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::options::SHARDS_MAX;

pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// A node's shards pause this long after it sent its last heartbeat that was stored.
const OWNERSHIP_LEASE: Duration = Duration::from_millis(2_500);
/// The silence after which its shards are taken.
pub(crate) const DEAD_AFTER: Duration = Duration::from_secs(3);
/// The silence after which a node without shards is no longer listed.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

pub(crate) const SETTINGS_KEY: &str = "cluster";
pub(crate) const DIRECTIVES_KEY: &str = "directives";

/// Ends the failure of a shard that a full node has declined.
pub(crate) const NO_ROOM: &str = "has no room for it";

/// The newest format of a cluster that this release reads. Formats 1 and 2 are those of the log.
pub(crate) const FORMAT: u8 = RUNS_FORMAT;
/// The format from which the partitions of a topic can be in several logical shards.
pub(crate) const SPREAD_FORMAT: u8 = 3;
/// The format from which the logs can have the records of log format 5: attempts and ids.
const ATTEMPTS_FORMAT: u8 = 4;
/// The format from which they can have those of log format 6: runs.
const RUNS_FORMAT: u8 = 5;

/// Identifies one run of a node. Ids sort by the time of their start.
pub(crate) type NodeId = String;

/// Returns an id that sorts by the time at which it was made.
pub(crate) fn unique_id() -> String {
    format!("{}{:016x}", id_prefix(Duration::ZERO), fastrand::u64(..))
}

/// Returns the start of the ids that were made `ago`.
pub(crate) fn id_prefix(ago: Duration) -> String {
    format!(
        "{:012x}",
        Clock::new()
            .wall_ms()
            .saturating_sub(ago.as_millis() as u64)
    )
}

pub(crate) fn to_json(record: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(record).expect("map keys are strings or numbers")
}

/// The settings that are stored when a cluster is created.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) format: u8,
    /// The cluster's folder in the object store.
    pub(crate) id: String,
    pub(crate) shards: u32,
    /// Set until an import has finished.
    pub(crate) is_importing: bool,
}

/// The pinned shards and drained nodes. Nodes are given by name, which outlasts a restart.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Directives {
    pub(crate) pins: BTreeMap<u32, String>,
    pub(crate) drained: BTreeSet<String>,
}

/// The record of who owns a logical shard. It changes only by compare-and-set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ownership {
    pub(crate) owner: Option<NodeId>,
    /// Raised before every fence.
    pub(crate) epoch: u64,
    /// Set while the owner serves the shard.
    pub(crate) endpoints: Option<Endpoints>,
    /// The node that the owner should hand the shard to.
    #[serde(rename = "heir")]
    pub(crate) successor: Option<NodeId>,
    /// A sequence that was acknowledged. A log that ends before it was truncated.
    pub(crate) reached: u64,
    /// The node on which the shard last failed, and why.
    pub(crate) failure: Option<(NodeId, String)>,
}

impl Ownership {
    pub(crate) fn key(shard: u32) -> String {
        format!("shard.{shard}")
    }

    /// Returns whether the shard has started and is not being handed over.
    pub(crate) fn is_stable(&self) -> bool {
        self.endpoints.is_some() && self.successor.is_none()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    #[default]
    Serving,
    Draining,
    Left,
}

/// The record of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub(crate) name: String,
    pub(crate) endpoints: Endpoints,
    pub(crate) keys: Option<NodeKeys>,
    /// The most shards that it owns. The last heartbeats of a stopped cluster of 0.2.0 lack it.
    pub(crate) capacity: Option<u32>,
    pub(crate) phase: Phase,
    pub(crate) authenticates: bool,
    /// The node's [`FORMAT`], or 0 if that is below 3.
    #[serde(default)]
    pub(crate) format: u8,
    /// The error of a request that keeps failing, or a recent failure of a shard that may lie with this
    /// node, such as a full disk.
    pub(crate) failure: Option<String>,
    /// Whether that is the failure of a shard, so that nothing is failing now.
    #[serde(default)]
    pub(crate) is_failure_past: bool,
    /// Whether a probe of the object store has just succeeded.
    #[serde(default)]
    pub(crate) reaches_store: bool,
    /// The size of that probe's upload.
    #[serde(default)]
    pub(crate) probed_bytes: usize,
    /// Set if that probe has failed, to the size of the upload that the other nodes should try.
    pub(crate) refused_bytes: Option<usize>,
    /// The node's age when it sent this.
    pub(crate) sent: Duration,
    pub(crate) shards: BTreeMap<u32, Activity>,
}

impl Heartbeat {
    pub(crate) fn key(id: &str) -> String {
        format!("node.{id}")
    }
}

/// An owner's report on a logical shard.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Activity {
    pub(crate) sequence: u64,
    pub(crate) lag_ms: u64,
    /// In percent of one CPU.
    pub(crate) load: f64,
    /// Whether a move would lose messages, because memory topics are not replicated.
    #[serde(default)]
    pub(crate) has_memory_messages: bool,
}

#[derive(Debug)]
struct Member {
    heartbeat: Heartbeat,
    silence: Duration,
    /// False if the heartbeat may be that of a dead node: it is older than this node's first, or than the
    /// first of another node with its name.
    is_confirmed: bool,
}

impl Member {
    fn is_dead(&self) -> bool {
        self.silence >= DEAD_AFTER || self.heartbeat.phase == Phase::Left
    }
}

#[derive(Debug)]
pub(crate) struct View {
    id: NodeId,
    started: Instant,
    /// When this node sent its last heartbeat that has returned.
    renewed: Option<Duration>,
    settings: Option<(Settings, u64)>,
    directives: (Directives, u64),
    ownerships: BTreeMap<u32, (Ownership, u64)>,
    members: BTreeMap<NodeId, Member>,
    /// Nodes that were dropped from `members`, whose records can be removed.
    forgotten: Vec<NodeId>,
}

impl View {
    pub(crate) fn new(id: NodeId, started: Instant) -> View {
        View {
            id,
            started,
            renewed: None,
            settings: None,
            directives: Default::default(),
            ownerships: BTreeMap::new(),
            members: BTreeMap::new(),
            forgotten: Vec::new(),
        }
    }

    /// Applies a change of the bucket.
    pub(crate) fn apply(
        &mut self,
        key: &str,
        value: &[u8],
        revision: u64,
    ) -> serde_json::Result<()> {
        match key.split_once('.') {
            Some(("node", id)) => self.on_heartbeat(id, serde_json::from_slice(value)?),
            Some(("shard", shard)) => {
                let ownership = (serde_json::from_slice(value)?, revision);
                self.ownerships
                    .insert(serde_json::from_str(shard)?, ownership);
            }
            _ if key == DIRECTIVES_KEY => {
                self.directives = (serde_json::from_slice(value)?, revision)
            }
            _ if key == SETTINGS_KEY => {
                self.settings = Some((serde_json::from_slice(value)?, revision))
            }
            _ => {}
        }
        Ok(())
    }

    fn on_heartbeat(&mut self, id: &str, heartbeat: Heartbeat) {
        if id == self.id {
            let previous = self.renewed.unwrap_or(heartbeat.sent);
            self.renewed = Some(previous.max(heartbeat.sent));
            let elapsed = heartbeat
                .sent
                .saturating_sub(previous)
                .min(2 * HEARTBEAT_INTERVAL);
            self.members
                .values_mut()
                .for_each(|it| it.silence += elapsed);
            let owns = |id: &NodeId| {
                self.ownerships
                    .values()
                    .any(|(it, _)| it.owner.as_ref() == Some(id))
            };
            let is_gone = |id: &NodeId, it: &mut Member| it.silence >= FORGOTTEN_AFTER && !owns(id);
            self.forgotten = self
                .members
                .extract_if(.., is_gone)
                .map(|(id, _)| id)
                .collect();
        }
        // A node that restarts quickly would otherwise count twice, and take shards from healthy ones.
        if !self.members.contains_key(id) {
            for (other, it) in &mut self.members {
                it.is_confirmed &= *other == self.id || it.heartbeat.name != heartbeat.name;
            }
        }
        let member = Member {
            heartbeat,
            silence: Duration::ZERO,
            is_confirmed: self.renewed.is_some(),
        };
        self.members.insert(id.to_owned(), member);
    }

    /// Returns the settings and their revision.
    pub(crate) fn settings(&self) -> Option<(Settings, u64)> {
        self.settings.clone()
    }

    /// Returns whether the cluster has [`SPREAD_FORMAT`] or a later one.
    pub(crate) fn has_spread_format(&self) -> bool {
        self.has_format(SPREAD_FORMAT)
    }

    /// Returns the newest log format that every node reads.
    pub(crate) fn log_format(&self) -> u32 {
        4 + u32::from(self.has_format(ATTEMPTS_FORMAT)) + u32::from(self.has_format(RUNS_FORMAT))
    }

    pub(crate) fn has_format(&self, format: u8) -> bool {
        (self.settings.as_ref()).is_some_and(|(it, _)| it.format >= format)
    }

    /// Returns the directives and their revision.
    pub(crate) fn directives(&self) -> &(Directives, u64) {
        &self.directives
    }

    /// Returns the name of the node that a shard is pinned to.
    pub(crate) fn pin(&self, shard: u32) -> Option<&str> {
        self.directives.0.pins.get(&shard).map(String::as_str)
    }

    pub(crate) fn is_pinned_to(&self, shard: u32, id: &str) -> bool {
        self.pin(shard) == Some(self.name(id))
    }

    /// Returns whether the balancer may move a shard.
    pub(crate) fn is_movable(&self, shard: u32) -> bool {
        self.may_leave(shard) && !self.activity(shard).has_memory_messages
    }

    /// Returns whether a shard's handover is one that an operator has asked for, by a pin or a drain.
    pub(crate) fn is_directed(&self, shard: u32) -> bool {
        let (ownership, _) = self.ownership(shard);
        ownership.owner.is_some_and(|id| self.is_drained(&id))
            || (ownership.successor).is_some_and(|id| self.is_pinned_to(shard, &id))
    }

    /// Returns whether a shard is served by a node that it is not pinned to.
    pub(crate) fn may_leave(&self, shard: u32) -> bool {
        self.ownerships.get(&shard).is_some_and(|(ownership, _)| {
            ownership.is_stable()
                && !ownership
                    .owner
                    .iter()
                    .any(|id| self.is_pinned_to(shard, id))
        })
    }

    /// Returns the ownership record of a logical shard and its revision.
    pub(crate) fn ownership(&self, shard: u32) -> (Ownership, u64) {
        self.ownerships.get(&shard).cloned().unwrap_or_default()
    }

    pub(crate) fn is_mine(&self, ownership: &Ownership) -> bool {
        ownership.owner.as_ref() == Some(&self.id)
    }

    pub(crate) fn owned(&self) -> impl Iterator<Item = u32> {
        self.ownerships
            .iter()
            .filter(|(_, (it, _))| self.is_mine(it))
            .map(|(shard, _)| *shard)
    }

    /// Returns whether a shard of this node has a successor.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.owned()
            .any(|it| self.ownerships[&it].0.successor.is_some())
    }

    pub(crate) fn lease_end(&self) -> Instant {
        self.started
            + self
                .renewed
                .map_or(Duration::ZERO, |sent| sent + OWNERSHIP_LEASE)
    }

    pub(crate) fn has_ownership_lease(&self) -> bool {
        Instant::now() < self.lease_end()
    }

    /// A node without a heartbeat is dead too, since it gets no shard before its first.
    pub(crate) fn is_dead(&self, id: &str) -> bool {
        self.members.get(id).is_none_or(Member::is_dead)
    }

    pub(crate) fn live_owner<'a>(&self, ownership: &'a Ownership) -> Option<&'a NodeId> {
        ownership.owner.as_ref().filter(|it| !self.is_dead(it))
    }

    pub(crate) fn name(&self, id: &str) -> &str {
        self.members.get(id).map_or("", |it| &it.heartbeat.name)
    }

    pub(crate) fn keys_of_owner(&self, shard: u32) -> Option<NodeKeys> {
        let owner = self.members.get(&self.ownership(shard).0.owner?)?;
        owner.heartbeat.keys.clone()
    }

    pub(crate) fn capacity(&self, id: &str) -> u32 {
        let stated = self.members.get(id).and_then(|it| it.heartbeat.capacity);
        stated.unwrap_or(SHARDS_MAX)
    }

    /// Returns whether the nodes together have too little room for all shards.
    fn lacks_room(&self) -> bool {
        let room: u32 = self.candidates().map(|id| self.capacity(id)).sum();
        self.settings
            .as_ref()
            .is_some_and(|(it, _)| (1..it.shards).contains(&room))
    }

    pub(crate) fn is_drained(&self, id: &str) -> bool {
        self.directives.0.drained.contains(self.name(id))
    }

    /// Returns false for a node that gets a shard only if no other can take it.
    pub(crate) fn is_preferred(&self, id: &str) -> bool {
        !self.is_failing(id) && !self.is_drained(id)
    }

    /// Returns the nodes that can take shards, oldest first.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = &NodeId> {
        let can_take =
            |it: &Member| it.is_confirmed && !it.is_dead() && it.heartbeat.phase == Phase::Serving;
        self.members
            .iter()
            .filter(move |(_, it)| can_take(it))
            .map(|(id, _)| id)
    }

    pub(crate) fn is_failing(&self, id: &str) -> bool {
        self.members
            .get(id)
            .is_some_and(|it| it.heartbeat.failure.is_some())
    }

    pub(crate) fn has_failing_node(&self) -> bool {
        self.candidates().any(|id| self.is_failing(id))
    }

    /// Returns the largest [`Heartbeat::refused_bytes`].
    pub(crate) fn refused_bytes(&self) -> Option<usize> {
        let heartbeats = self.candidates().map(|id| &self.members[id].heartbeat);
        heartbeats.filter_map(|it| it.refused_bytes).max()
    }

    /// Returns whether another node can take shards and has shown that it can use the object store, with
    /// an upload of `bytes`.
    pub(crate) fn has_peer_with_store(&self, bytes: usize) -> bool {
        self.has_peer(|it| it.reaches_store && it.probed_bytes >= bytes)
    }

    /// Returns whether another node can take shards and is not failing.
    pub(crate) fn has_working_peer(&self) -> bool {
        self.has_peer(|_| true)
    }

    fn has_peer(&self, is_suitable: impl Fn(&Heartbeat) -> bool) -> bool {
        let works = |id: &NodeId| !self.is_failing(id) && is_suitable(&self.members[id].heartbeat);
        // A shard that no peer has room for would only come back.
        let has_room = |id: &NodeId| {
            self.shards_of(&self.id) == 0 || self.shards_of(id) < self.capacity(id) as usize
        };
        self.has_ownership_lease()
            && self
                .candidates()
                .any(|id| *id != self.id && works(id) && has_room(id))
    }

    fn shards_of(&self, id: &str) -> usize {
        let ownerships = self.ownerships.values();
        ownerships
            .filter(|(it, _)| it.owner.as_deref() == Some(id))
            .count()
    }

    /// Returns the settings with [`FORMAT`] and the revision that they replace, if the cluster has an earlier
    /// format and all nodes read this one. A dead node counts until it is forgotten, since it may return.
    pub(crate) fn raised_settings(&self) -> Option<(Settings, u64)> {
        let (mut settings, revision) = self.settings().filter(|(it, _)| it.format < FORMAT)?;
        settings.format = FORMAT;
        let mut all = self.members.values().map(|it| &it.heartbeat);
        all.all(|it| it.format >= FORMAT || it.phase == Phase::Left)
            .then_some((settings, revision))
    }

    /// Identifies the last heartbeat of each node that authenticates clients and has not left.
    pub(crate) fn authenticating(&self) -> BTreeSet<(NodeId, Duration)> {
        let nodes = self
            .members
            .iter()
            .filter(|(_, it)| it.heartbeat.authenticates && !it.is_dead());
        nodes
            .map(|(id, it)| (id.clone(), it.heartbeat.sent))
            .collect()
    }

    /// The oldest node assigns the shards. If two nodes think that they are it, one of them loses each
    /// compare-and-set.
    pub(crate) fn is_coordinator(&self) -> bool {
        self.has_ownership_lease() && self.candidates().next() == Some(&self.id)
    }

    pub(crate) fn forgotten(&self) -> &[NodeId] {
        &self.forgotten
    }

    /// Returns what the shard's owner has last reported.
    pub(crate) fn activity(&self, shard: u32) -> Activity {
        let owner = self
            .ownerships
            .get(&shard)
            .and_then(|(it, _)| self.members.get(it.owner.as_ref()?));
        owner
            .and_then(|it| it.heartbeat.shards.get(&shard).copied())
            .unwrap_or_default()
    }

    /// Returns the addresses of a shard that a live node has started.
    pub(crate) fn endpoints(&self, shard: u32) -> Option<&Endpoints> {
        let (ownership, _) = self.ownerships.get(&shard)?;
        self.live_owner(ownership).and(ownership.endpoints.as_ref())
    }

    pub(crate) fn shard_status(&self, shard: u32) -> ShardStatus {
        let (ownership, activity) = (self.ownership(shard).0, self.activity(shard));
        let owner = ownership.owner.as_ref().and_then(|id| self.members.get(id));
        let is_local = self.is_mine(&ownership);
        let lacks_room = self.live_owner(&ownership).is_none() && self.lacks_room();
        let endpoints = self.endpoints(shard).cloned();
        ShardStatus {
            shard,
            owner: owner.map(|it| it.heartbeat.name.clone()),
            is_local,
            pinned_to: self.pin(shard).map(str::to_owned),
            lacks_room,
            is_serving: endpoints.is_some() && (!is_local || self.has_ownership_lease()),
            endpoints: endpoints.unwrap_or_default(),
            epoch: ownership.epoch,
            sequence: activity.sequence.max(ownership.reached),
            replication_lag_ms: activity.lag_ms,
            error: ownership.failure.map(|(_, error)| error),
        }
    }

    /// Omits the nodes that have left, or that have started again under the same name.
    pub(crate) fn nodes(&self) -> Vec<NodeStatus> {
        let has_live = |name: &str| {
            self.members
                .values()
                .any(|it| !it.is_dead() && it.heartbeat.name == name)
        };
        let is_listed = |(_, it): &(&NodeId, &Member)| {
            it.heartbeat.phase != Phase::Left && !(it.is_dead() && has_live(&it.heartbeat.name))
        };
        let status = |(id, it): (&NodeId, &Member)| NodeStatus {
            shards: self.shards_of(id),
            error: (it.heartbeat.failure.clone()).filter(|_| !it.heartbeat.is_failure_past),
            recent_failure: (it.heartbeat.failure.clone()).filter(|_| it.heartbeat.is_failure_past),
            name: it.heartbeat.name.clone(),
            endpoints: it.heartbeat.endpoints.clone(),
            is_live: !it.is_dead(),
            is_drained: self.is_drained(id),
            capacity: it.heartbeat.capacity,
            is_draining: it.heartbeat.phase == Phase::Draining,
            load: it
                .heartbeat
                .shards
                .values()
                .fold(0.0, |sum, it| sum + it.load),
        };
        self.members.iter().filter(is_listed).map(status).collect()
    }
}

#[cfg(test)]
impl View {
    pub(crate) fn beat(&mut self, id: &str, ms: u64, shards: BTreeMap<u32, Activity>) {
        let (name, sent) = (id.to_owned(), Duration::from_millis(ms));
        self.on_heartbeat(
            id,
            Heartbeat {
                capacity: Some(SHARDS_MAX),
                name,
                sent,
                shards,
                ..Heartbeat::default()
            },
        );
    }

    pub(crate) fn set_failing(&mut self, id: &str) {
        self.members.get_mut(id).unwrap().heartbeat.failure = Some("disk full".into());
    }

    pub(crate) fn set_capacity(&mut self, id: &str, capacity: u32) {
        self.members.get_mut(id).unwrap().heartbeat.capacity = Some(capacity);
    }

    pub(crate) fn set_ownership(&mut self, shard: u32, ownership: Ownership) {
        self.ownerships.insert(shard, (ownership, 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> View {
        let mut view = View::new("b".into(), Instant::now());
        view.beat("b", 0, BTreeMap::new());
        view.beat("a", 0, BTreeMap::new());
        view
    }

    #[test]
    fn a_silent_node_is_dead_after_its_lease_has_ended() {
        let mut view = pair();
        for ms in (500..=3_000).step_by(500) {
            assert!(!view.is_dead("a") && !view.is_coordinator(), "{ms}");
            view.beat("b", ms, BTreeMap::new());
        }
        assert!(view.is_dead("a") && view.is_coordinator());
    }

    #[test]
    fn a_node_gives_way_only_to_a_peer_with_room() {
        for (owners, capacity, expected) in [
            (["a", "b"], 2, true),
            (["a", "b"], 1, false),
            (["a", "a"], 2, true),
        ] {
            let mut view = pair();
            view.members.get_mut("a").unwrap().heartbeat.reaches_store = true;
            view.set_capacity("a", capacity);
            for (shard, id) in (0..).zip(owners) {
                let mut ownership = view.ownership(shard).0;
                ownership.owner = Some(id.to_owned());
                view.set_ownership(shard, ownership);
            }
            assert_eq!(view.has_peer_with_store(0), expected, "{owners:?}");
            assert!(!view.has_peer_with_store(1), "its probe was smaller");
        }
    }

    #[test]
    fn a_node_is_no_candidate_until_it_has_outlived_the_start_of_a_namesake() {
        let mut view = pair();
        let namesake = view.members["a"].heartbeat.clone();
        view.on_heartbeat("c", namesake.clone());
        assert_eq!(Vec::from_iter(view.candidates()), ["b", "c"]);
        view.beat("a", 500, BTreeMap::new());
        view.on_heartbeat("c", namesake);
        assert_eq!(Vec::from_iter(view.candidates()), ["a", "b", "c"]);
    }

    #[test]
    fn the_format_rises_once_no_node_that_may_return_lacks_it() {
        let mut view = pair();
        let settings = |format| Settings {
            format,
            id: "b".into(),
            shards: 1,
            is_importing: false,
        };
        for (stored, own, phase, rises) in [
            (FORMAT - 1, FORMAT - 1, Phase::Serving, false),
            (FORMAT - 1, FORMAT - 1, Phase::Draining, false),
            (FORMAT - 1, FORMAT - 1, Phase::Left, true),
            (FORMAT - 1, FORMAT, Phase::Serving, true),
            (FORMAT, FORMAT, Phase::Serving, false),
        ] {
            view.settings = Some((settings(stored), 7));
            view.members.get_mut("b").unwrap().heartbeat.format = FORMAT;
            let other = &mut view.members.get_mut("a").unwrap().heartbeat;
            (other.format, other.phase) = (own, phase);
            let raised = view.raised_settings().map(|(it, at)| (it.format, at));
            assert_eq!(raised, rises.then_some((FORMAT, 7)), "{own} {phase:?}");
        }
    }

    #[test]
    fn an_outage_of_the_bucket_makes_nobody_look_dead() {
        let mut view = pair();
        view.beat("b", 60_000, BTreeMap::new());
        view.beat("b", 60_500, BTreeMap::new());
        assert!(!view.is_dead("a"));
    }

    #[test]
    fn a_heartbeat_from_before_the_start_neither_gets_nor_assigns_shards() {
        let mut view = View::new("b".into(), Instant::now());
        view.beat("a", 0, BTreeMap::new());
        view.beat("b", 0, BTreeMap::new());
        assert!(!view.is_dead("a"));
        assert_eq!(Vec::from_iter(view.candidates()), ["b"]);
        assert!(view.is_coordinator());
    }
}
