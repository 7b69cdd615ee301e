//! The connections and mirrors that the tasks of a node share.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pelton_shard::cluster::SharedRecords;
use pelton_shard::{Clock, KvWrite, log, reply};
use serde::Serialize;
use tokio::runtime::{self, Handle, Runtime};
use tokio::sync::watch;
use tokio::time::{self, Instant};

use crate::bucket::Bucket;
use crate::error::{Error, Result};
use crate::log::{FORMAT, JetStream};
use crate::nats::{Nats, RETRY_DELAY, patiently};
use crate::objects::Objects;
use crate::options::{Options, SHARDS_DEFAULT};
use crate::view::{Activity, Lease, NodeId, Phase, SETTINGS_KEY, Settings, View};
use crate::volume::ReplicatedVolume;

/// The object that shows that a store is the one that the cluster was created with.
const MARKER: &str = "cluster";

/// The threads that do a cluster's I/O. Dropping this cancels all of it.
#[derive(Debug)]
pub(crate) struct Threads(Option<Runtime>);

impl Threads {
    pub(crate) fn start() -> Result<Threads> {
        // With two, signing an upload delays no commit.
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder
            .worker_threads(2)
            .thread_name("pelton-cluster")
            .enable_all()
            .build();
        let failed = |error| Error::Local(format!("cannot start the cluster's threads: {error}"));
        Ok(Threads(Some(runtime.map_err(failed)?)))
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.0.as_ref().expect("it is taken only by drop").handle()
    }

    /// Unlike `Runtime::block_on`, this may be called on a thread of another runtime.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (to, from) = reply();
        self.handle().spawn(async move { to.send(work.await) });
        from.wait().unwrap_or(Err(Error::Closed))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) options: Options,
    pub(crate) id: NodeId,
    pub(crate) started: Instant,
    pub(crate) shards: u32,
    /// For logs and calls. The buckets have their own, so that heartbeats do not queue behind data.
    pub(crate) nats: Nats,
    pub(crate) objects: Objects,
    pub(crate) leases: Bucket,
    pub(crate) view: watch::Receiver<View>,
    pub(crate) catalog: Bucket,
    pub(crate) records: watch::Receiver<SharedRecords>,
    pub(crate) phase: watch::Sender<Phase>,
    /// The shards that run on this node, each with its last load.
    pub(crate) running: watch::Sender<BTreeMap<u32, (ReplicatedVolume, f64)>>,
}

impl Session {
    /// Connects to the cluster, and creates it if it does not exist. With `is_import` it must be new.
    pub(crate) async fn open(options: Options, is_import: bool) -> Result<Arc<Session>> {
        options.check()?;
        let store = Objects::new(&options.object_store)?;
        let (control, nats) = tokio::try_join!(Nats::connect(&options), Nats::connect(&options))?;
        let (id, started) = (unique_id(), Instant::now());
        let (changes, view) = watch::channel(View::new(id.clone(), started));
        let apply = move |key: &str, value: &[u8], revision| {
            changes.send_modify(|view| {
                if let Err(error) = view.apply(key, value, revision) {
                    log!(ERROR, "bad_lease", "record {key:?} is ignored: {error}");
                }
            });
        };
        let leases = Bucket::open(&control, &format!("{}-leases", options.name), apply).await?;
        let (changes, records) = watch::channel(SharedRecords::new());
        let apply = move |key: &str, value: &[u8], revision| {
            let key = URL_SAFE_NO_PAD
                .decode(key)
                .ok()
                .and_then(|it| String::from_utf8(it).ok());
            changes.send_modify(|all| all.extend(key.map(|key| (key, (value.to_vec(), revision)))));
        };
        let catalog = Bucket::open(&control, &format!("{}-catalog", options.name), apply).await?;
        let settings = loop {
            if let Some((settings, _)) = view.borrow().settings() {
                break settings;
            }
            let shards = options.shards.unwrap_or(SHARDS_DEFAULT);
            let new = Settings {
                format: FORMAT,
                id: id.clone(),
                shards,
                is_importing: is_import,
            };
            let objects = store.folder(&new.id);
            objects.put(MARKER, options.name.clone().into()).await?;
            let create = || leases.update(SETTINGS_KEY, to_json(&new), 0);
            patiently(create).await?;
            // The record can be this node's even after a conflict, if an earlier attempt has arrived.
            let stored = view.borrow().settings();
            let (stored, _) = stored
                .ok_or_else(|| Error::nats("read the cluster's settings", "they are not valid"))?;
            if stored.id != new.id {
                objects.delete(MARKER).await?;
            }
        };
        check_settings(&settings, &options, is_import.then_some(&id))?;
        let objects = store.folder(&settings.id);
        if objects.get(MARKER).await?.is_none() {
            return Err(Error::Options(format!(
                "{} does not hold the objects of cluster {:?}; use the store that it was created with",
                options.object_store, options.name
            )));
        }
        Ok(Arc::new(Session {
            options,
            id,
            started,
            shards: settings.shards,
            nats,
            objects,
            leases,
            view,
            catalog,
            records,
            phase: watch::Sender::default(),
            running: watch::Sender::default(),
        }))
    }

    /// Fences a shard's log with the epoch of `lease`, and replays it.
    pub(crate) async fn open_volume(&self, shard: u32, lease: &Lease) -> Result<ReplicatedVolume> {
        let stream = JetStream::open(&self.nats, &self.options.name, shard).await?;
        let (objects, cache) = (
            self.objects.folder(&format!("shard-{shard}")),
            self.options.cache.clone(),
        );
        ReplicatedVolume::open(stream, objects, cache, lease.epoch, lease.reached).await
    }

    /// Changes a lease, however long NATS is away. Returns the new one, or `None` once `edit` declines.
    /// `edit` can see the result of its own change, if the acknowledgement was lost.
    pub(crate) async fn edit_lease(
        &self,
        shard: u32,
        edit: impl Fn(&mut Lease) -> bool,
    ) -> Option<Lease> {
        loop {
            let (mut lease, revision) = self.view.borrow().lease(shard);
            if !edit(&mut lease) {
                return None;
            }
            match self
                .leases
                .update(&Lease::key(shard), to_json(&lease), revision)
                .await
            {
                Ok(Some(_)) => return Some(lease),
                Ok(None) => {}
                Err(_) => time::sleep(RETRY_DELAY).await,
            }
        }
    }

    pub(crate) async fn write_record(
        &self,
        KvWrite { key, value }: KvWrite,
        revision: u64,
    ) -> Result<u64> {
        // NATS allows few characters in a key.
        let encoded = URL_SAFE_NO_PAD.encode(&key);
        let updated = self
            .catalog
            .update(&encoded, value.unwrap_or_default(), revision)
            .await?;
        updated.ok_or_else(|| {
            Error::nats(
                format_args!("change {key:?}"),
                "another node has just changed it",
            )
        })
    }

    pub(crate) fn activity(&self) -> BTreeMap<u32, Activity> {
        let activity = |(volume, load): &(ReplicatedVolume, f64)| Activity {
            sequence: volume.sequence(),
            lag_ms: volume.lag().as_millis() as u64,
            load: *load,
        };
        self.running
            .borrow()
            .iter()
            .map(|(shard, it)| (*shard, activity(it)))
            .collect()
    }
}

/// `importer` is the id of this node if it imports, and so must have created the cluster.
fn check_settings(settings: &Settings, options: &Options, importer: Option<&NodeId>) -> Result<()> {
    let Settings { format, shards, .. } = *settings;
    let problem = if format > FORMAT {
        format!("has format {format} and this release reads up to {FORMAT}; upgrade this node")
    } else if importer.is_some_and(|id| *id != settings.id) {
        "exists; import into a new one, under another name or after deleting its streams".to_owned()
    } else if importer.is_none() && settings.is_importing {
        "is being imported, or its import has failed; wait for it, or delete its streams and import again".to_owned()
    } else if let Some(asked) = options.shards.filter(|it| *it != shards) {
        format!("has {shards} logical shards, not {asked}; that number cannot change")
    } else {
        return Ok(());
    };
    Err(Error::Options(format!(
        "cluster {:?} {problem}",
        options.name
    )))
}

/// Returns an id that sorts by the time at which it was made.
pub(crate) fn unique_id() -> String {
    format!("{:012x}{:016x}", Clock::new().wall_ms(), fastrand::u64(..))
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("map keys are strings or numbers")
}
