//! A member of a cluster.

mod calls;
pub(super) mod directives;
mod owner;
mod probe;
pub(super) mod space;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use pelton_shard::cluster::{
    Cluster, Directive, DirectiveError, Endpoints, Host, NodeKeys, ShardStatus, SharedRecords,
    Status,
};
use pelton_shard::{Done, KvWrite, ReplyFrom, log, reply};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{self, MissedTickBehavior};

use self::owner::{ROUND, own};
use self::probe::watch_store;
use self::space::{keep_space, measure};
use crate::error::{Error, Result};
use crate::jetstream::nats::RETRY_DELAY;
use crate::membership::role::Role;
use crate::membership::session::Session;
use crate::membership::view::{
    Activity, FORMAT, HEARTBEAT_INTERVAL, Heartbeat, Ownership, Phase, SETTINGS_KEY, to_json,
};
use crate::options::Options;
use crate::placement::{Balancer, Change};
use crate::retries::{Failure, PATIENCE, Request};
use crate::task::boxed;
use crate::threads::Threads;

/// The time for all shards to stop and be released.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a node on which a shard has failed gets none while there is another node.
const FAILING_FOR: Duration = Duration::from_secs(600);

/// A connection to a cluster. It owns shards between [`Node::join`] and [`Node::leave`].
///
/// Dropping it without leaving is like a crash: its shards are taken once its ownership lease has
/// ended.
#[derive(Debug)]
pub struct Node {
    session: Arc<Session>,
    /// The supervisor of the shards, and the heartbeat.
    tasks: Option<[JoinHandle<()>; 2]>,
    threads: Threads,
}

impl Node {
    /// Connects to a cluster, and creates it if it does not exist. `check` can refuse its number of
    /// logical shards before that is fixed.
    ///
    /// # Errors
    /// NATS or the object store is unreachable or unsuitable, or the options do not fit the cluster.
    pub fn connect(
        options: Options,
        check: impl Fn(u32) -> Result<(), String> + Send + Sync + 'static,
    ) -> Result<Node> {
        let threads = Threads::start()?;
        let session = threads.run(Session::open(
            options,
            threads.data.clone(),
            Role::Node,
            check,
        ))?;
        Ok(Node {
            session,
            tasks: None,
            threads,
        })
    }

    /// Returns this node's view of the cluster.
    #[must_use]
    pub fn cluster(&self) -> Arc<dyn Cluster> {
        Arc::new(Client {
            session: Arc::clone(&self.session),
            runtime: self.threads.control.clone(),
        })
    }

    /// Announces the node, and runs the shards that it is given on `host`.
    pub fn join(&mut self, host: Arc<dyn Host>, endpoints: Endpoints) {
        let (runtime, session) = (&self.threads.control, || Arc::clone(&self.session));
        runtime.spawn(boxed(coordinate(session())));
        runtime.spawn(boxed(watch_store(session())));
        runtime.spawn(boxed(measure(session())));
        self.threads.data.bulk.spawn(boxed(keep_space(session())));
        runtime.spawn(boxed(sweep_calls(session())));
        let (mut records, notified) = (self.session.records.clone(), Arc::clone(&host));
        runtime.spawn(boxed(async move {
            while records.changed().await.is_ok() {
                notified.on_records_changed();
            }
        }));
        let keys = host.keys();
        self.tasks = Some([
            runtime.spawn(boxed(supervise(session(), host))),
            runtime.spawn(boxed(send_heartbeats(session(), endpoints, keys))),
        ]);
    }

    /// Stops the node's shards and releases them to the other nodes.
    ///
    /// # Errors
    /// That took too long. The shards are then taken once the node's lease has ended. Or a shard has
    /// stopped without storing all that it had accepted.
    pub fn leave(mut self) -> Result<()> {
        let (session, tasks) = (Arc::clone(&self.session), self.tasks.take());
        self.threads.run(async move {
            let leave = async {
                for (phase, task) in [Phase::Draining, Phase::Left]
                    .into_iter()
                    .zip(tasks.into_iter().flatten())
                {
                    session.phase.send_replace(phase);
                    let _ = task.await;
                }
            };
            let left = time::timeout(LEAVE_TIMEOUT, leave).await;
            left.map_err(|_| Error::nats("release all logical shards", "timed out"))?;
            match session.has_unclean_stop.load(Ordering::Relaxed) {
                true => Err(Error::nats("store the last acks and sends", "timed out")),
                false => Ok(()),
            }
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // An engine without an ownership lease would otherwise wait for ever.
        for (volume, _) in self.session.running.borrow().values() {
            volume.close(Error::Closed);
        }
    }
}

/// Sends one every interval and at every change of phase. Ends after announcing that the node has left.
async fn send_heartbeats(session: Arc<Session>, endpoints: Endpoints, keys: Option<NodeKeys>) {
    let (key, mut phases) = (Heartbeat::key(&session.id), session.phase.subscribe());
    let (mut interval, mut was_stored) = (time::interval(HEARTBEAT_INTERVAL), true);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! { _ = interval.tick() => {}, _ = phases.changed() => {} }
        let phase = *phases.borrow_and_update();
        let failure = session
            .failure
            .borrow()
            .clone()
            .filter(|(at, _)| at.elapsed() < FAILING_FOR);
        let (access, retries) = (session.access.borrow().clone(), &session.nats.retries);
        if !session.view.borrow().has_ownership_lease() || session.nats.holds.is_full() {
            retries.excuse_nats();
        }
        let error = retries
            .find(PATIENCE, |_| true)
            .map(|it| it.error.to_string());
        let heartbeat = Heartbeat {
            authenticates: session.options.authenticates,
            format: FORMAT,
            is_failure_past: error.is_none(),
            failure: error.or(failure.map(|(_, error)| error)),
            reaches_store: access.probed_bytes.is_some(),
            probed_bytes: access.probed_bytes.unwrap_or(0),
            refused_bytes: access.refused_bytes,
            name: session.options.node.clone(),
            endpoints: endpoints.clone(),
            keys: keys.clone(),
            capacity: Some(session.options.owned_max(session.shards)),
            phase,
            sent: session.started.elapsed(),
            shards: session.activity(),
        };
        let stored = session.leases.put(&key, to_json(&heartbeat)).await;
        match (std::mem::replace(&mut was_stored, stored.is_ok()), stored) {
            (true, Err(error)) => log!(WARN, "lease_not_renewed", "{error}; trying again"),
            (false, Ok(())) => log!(INFO, "lease_renewed", "this node has its lease again"),
            _ => {}
        }
        if phase == Phase::Left {
            return;
        }
    }
}

/// Runs every shard that is assigned to this node. Ends once the node drains and has none.
async fn supervise(session: Arc<Session>, host: Arc<dyn Host>) {
    let (mut view, mut phases) = (session.view.clone(), session.phase.subscribe());
    let (mut tasks, mut shards) = (JoinSet::new(), BTreeMap::new());
    let capacity = session.options.owned_max(session.shards);
    let room = Arc::new(Semaphore::new(capacity as usize));
    loop {
        for shard in view.borrow_and_update().owned() {
            let spawn = || {
                tasks
                    .spawn(own(
                        Arc::clone(&session),
                        Arc::clone(&host),
                        Arc::clone(&room),
                        shard,
                    ))
                    .id()
            };
            shards.entry(shard).or_insert_with(spawn);
        }
        if shards.is_empty() && *phases.borrow_and_update() != Phase::Serving {
            return;
        }
        tokio::select! {
            Some(ended) = tasks.join_next_with_id() => {
                let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
                shards.retain(|_, it| *it != id);
            }
            Ok(()) = view.changed() => {}
            _ = phases.changed() => {}
        }
    }
}

/// Assigns and balances the shards and raises the format, whenever this node is the coordinator.
async fn coordinate(session: Arc<Session>) {
    let (mut view, mut balancer, mut rounds) = (
        session.view.clone(),
        Balancer::default(),
        time::interval(ROUND),
    );
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let [mut retry, mut raising] = [(); 2].map(|()| session.nats.retries.begin());
    loop {
        let is_round =
            tokio::select! { _ = rounds.tick() => true, Ok(()) = view.changed() => false };
        let (changes, forgotten, raised) = {
            let view = &*view.borrow_and_update();
            balancer.observe(view);
            if !view.is_coordinator() {
                retry.on_success();
                raising.on_success();
                continue;
            }
            let changes = balancer.changes(view, session.shards, is_round);
            let raised = is_round.then(|| view.raised_settings()).flatten();
            (changes, view.forgotten().to_vec(), raised)
        };
        let write = async |it: Change| {
            session
                .leases
                .update(
                    &Ownership::key(it.shard),
                    to_json(&it.ownership),
                    it.revision,
                )
                .await
        };
        let written = join_all(changes.into_iter().map(write)).await;
        let written = written.into_iter().try_for_each(|it| it.map(drop));
        // Only a round repeats all changes.
        if is_round || written.is_err() {
            retry.record(Request::Bucket, &written);
        }
        if written.is_err() {
            time::sleep(RETRY_DELAY).await;
        }
        for id in forgotten {
            // A record that stays is forgotten again by the next node that starts.
            let _ = session.leases.purge(&Heartbeat::key(&id)).await;
        }
        if let Some((settings, revision)) = raised {
            // After a failure, the next round tries again.
            let record = to_json(&settings);
            let raised = session.leases.update(SETTINGS_KEY, record, revision).await;
            raising.record(Request::Bucket, &raised);
        } else if is_round {
            raising.on_success();
        }
    }
}

async fn sweep_calls(session: Arc<Session>) {
    loop {
        time::sleep(calls::SWEEP_INTERVAL).await;
        let is_coordinator = session.view.borrow().is_coordinator();
        if is_coordinator && let Err(error) = calls::sweep(&session.objects).await {
            log!(WARN, "sweep_failed", "{error}");
        }
    }
}

#[derive(Debug)]
struct Client {
    session: Arc<Session>,
    runtime: Handle,
}

impl Client {
    fn spawn<T: Send + 'static, F>(
        &self,
        work: impl FnOnce(Arc<Session>) -> F,
    ) -> ReplyFrom<Result<T, String>>
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let ((to, from), work) = (reply(), work(Arc::clone(&self.session)));
        self.runtime.spawn(boxed(async move {
            to.send(work.await.map_err(|it| it.to_string()))
        }));
        from
    }

    /// A node knows its own shards better than its last stored heartbeat does.
    fn status_of(&self, shard: u32, local: &BTreeMap<u32, Activity>) -> ShardStatus {
        let mut status = self.session.view.borrow().shard_status(shard);
        if let Some(activity) = local.get(&shard).filter(|_| status.is_local) {
            (status.sequence, status.replication_lag_ms) = (activity.sequence, activity.lag_ms);
        }
        status
    }
}

impl Cluster for Client {
    fn shards(&self) -> u32 {
        self.session.shards
    }

    fn spreads_partitions(&self) -> bool {
        self.session.view.borrow().has_spread_format()
    }

    fn has_ownership_lease(&self) -> bool {
        self.session.view.borrow().has_ownership_lease()
    }

    fn is_full(&self) -> bool {
        self.session.nats.holds.is_full()
    }

    fn shard_endpoints(&self) -> Vec<Endpoints> {
        let view = self.session.view.borrow();
        let endpoints = |shard| view.endpoints(shard).cloned().unwrap_or_default();
        (0..self.shards()).map(endpoints).collect()
    }

    fn status(&self) -> Status {
        let local = self.session.activity();
        let shards = (0..self.shards())
            .map(|shard| self.status_of(shard, &local))
            .collect();
        let retries = &self.session.nats.retries;
        let store = retries.find(PATIENCE, Failure::is_of_store);
        let nats = retries.find(PATIENCE, |it| !it.is_of_store());
        let failing = store.iter().chain(&nats);
        let failing_requests =
            Vec::from_iter(failing.map(|it| it.request.description().to_owned()));
        let view = self.session.view.borrow();
        Status {
            name: self.session.options.name.clone(),
            node: self.session.options.node.clone(),
            has_lease: view.has_ownership_lease(),
            object_store_error: store.map(|it| it.error.to_string()),
            nats_error: nats.map(|it| it.error.to_string()),
            failing_requests,
            is_giving_way: self.session.access.borrow().fails_alone.is_some(),
            shard_failures: self.session.shard_failures.load(Ordering::Relaxed),
            stores: self.session.stores(),
            nodes: view.nodes(),
            shards,
        }
    }

    fn shard_status(&self, shard: u32) -> ShardStatus {
        self.status_of(shard, &self.session.activity())
    }

    fn keys_of_owner(&self, shard: u32) -> Option<NodeKeys> {
        self.session.view.borrow().keys_of_owner(shard)
    }

    fn direct(&self, directive: Directive) -> ReplyFrom<Result<bool, DirectiveError>> {
        let ((to, from), session) = (reply(), Arc::clone(&self.session));
        self.runtime.spawn(boxed(async move {
            to.send(directives::give(&session, &directive).await)
        }));
        from
    }

    fn call(&self, shard: u32, request: Vec<u8>, done: Done<Result<Vec<u8>, String>>) {
        let session = Arc::clone(&self.session);
        self.runtime.spawn(boxed(async move {
            done(
                calls::call(&session, shard, request)
                    .await
                    .map_err(|it| it.to_string()),
            );
        }));
    }

    fn records(&self) -> SharedRecords {
        self.session.records.borrow().0.clone()
    }

    fn records_revision(&self) -> u64 {
        self.session.records.borrow().1
    }

    fn refresh_records(&self) -> ReplyFrom<Result<(), String>> {
        self.spawn(async |session| session.catalog.refresh().await)
    }

    fn write_record(&self, write: KvWrite, revision: u64) -> ReplyFrom<Result<u64, String>> {
        self.spawn(async move |session| session.write_record(write, revision).await)
    }
}
