//! The connections and mirrors that the tasks of a node share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pelton_shard::cluster::{ShardSize, SharedRecords, StoreStatus};
use pelton_shard::{KvWrite, log};
use tokio::sync::watch;
use tokio::time::{self, Instant};

use super::joining::Joining;
use super::role::Role;
use super::view::{Activity, FORMAT, NodeId, Ownership, Phase, View, to_json, unique_id};
use crate::error::{Error, Result};
use crate::jetstream::ballast::Ballast;
use crate::jetstream::bucket::Bucket;
use crate::jetstream::nats::{Connector, Nats, RETRY_DELAY, retry_during_election};
use crate::jetstream::servers::Servers;
use crate::log::{JetStream, Spills};
use crate::objects::Objects;
use crate::options::Options;
use crate::retries::Request;
use crate::task::boxed;
use crate::threads::{DataThreads, run_on};
use crate::volume::ReplicatedVolume;

/// The result of this node's last probe of the object store. The default is that of a node that needs none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Access {
    /// The size of the probe's upload, if the probe has succeeded.
    pub(crate) probed_bytes: Option<usize>,
    /// Otherwise the size of the largest real upload that has failed since one last succeeded, or 0.
    pub(crate) refused_bytes: Option<usize>,
    /// Why the probe has failed, if the same one works for another node.
    pub(crate) fails_alone: Option<Error>,
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) options: Options,
    pub(crate) id: NodeId,
    pub(crate) started: Instant,
    pub(crate) shards: u32,
    /// For logs and calls. The buckets have their own, so that heartbeats do not queue behind data.
    pub(crate) nats: Nats,
    servers: Servers,
    data: DataThreads,
    pub(crate) objects: Objects,
    pub(crate) access: watch::Sender<Access>,
    /// The size of the largest payload of a call whose upload has failed since the last probe began, or 0.
    pub(crate) refused_call_bytes: AtomicUsize,
    pub(crate) leases: Bucket,
    pub(crate) view: watch::Receiver<View>,
    pub(crate) catalog: Bucket,
    /// The catalog's records, and the revision of their last change.
    pub(crate) records: watch::Receiver<(SharedRecords, u64)>,
    pub(crate) phase: watch::Sender<Phase>,
    /// The shards that run on this node, each with the activity of its last load sample.
    pub(crate) running: watch::Sender<BTreeMap<u32, (ReplicatedVolume, Activity)>>,
    /// Their last measured sizes.
    pub(crate) sizes: watch::Sender<BTreeMap<u32, ShardSize>>,
    /// The last failure that may lie with this node, unless it has started a shard since.
    pub(crate) failure: watch::Sender<Option<(Instant, String)>>,
    /// How often a shard has failed here.
    pub(crate) shard_failures: AtomicU64,
    /// Whether a shard has stopped during the drain without storing all that it had accepted.
    pub(crate) has_unclean_stop: AtomicBool,
}

impl Session {
    /// Connects to the cluster. `check` can refuse its number of logical shards.
    pub(crate) async fn open(
        options: Options,
        data: DataThreads,
        role: Role,
        check: impl Fn(u32) -> Result<(), String>,
    ) -> Result<Arc<Session>> {
        options.check()?;
        let store = Objects::new(&options.object_store)?;
        let connector = Connector::new(&options)?;
        let for_data = connector.clone();
        let nats = run_on(&data.commits, async move { Nats::connect(&for_data).await });
        let (control, nats) = tokio::try_join!(Nats::connect(&connector), nats)?;
        retry_during_election(|| role.check(&control, &options.name)).await?;
        control.follow_notices().await?;
        let (id, started) = (unique_id(), Instant::now());
        let (changes, view) = watch::channel(View::new(id.clone(), started));
        let apply = move |key: &str, value: &[u8], revision| {
            changes.send_modify(|view| {
                if let Err(error) = view.apply(key, value, revision) {
                    log!(ERROR, "bad_lease", "record {key:?} is ignored: {error}");
                }
            });
        };
        let (name, ballast) = (
            format!("{}-leases", options.name),
            Ballast::new(&control, &options.name),
        );
        let open = Bucket::open(&control, &name, apply);
        let leases = match role {
            Role::Node => ballast.release_if_stuck(open).await?,
            Role::Import | Role::Backup => open.await?,
        };
        let (changes, records) = watch::channel((SharedRecords::new(), 0));
        let apply = move |key: &str, value: &[u8], revision| {
            let key = URL_SAFE_NO_PAD
                .decode(key)
                .ok()
                .and_then(|it| String::from_utf8(it).ok());
            changes.send_modify(|(all, last)| {
                all.extend(key.map(|key| (key, (value.to_vec(), revision))));
                *last = revision;
            });
        };
        let catalog = Bucket::open(&control, &format!("{}-catalog", options.name), apply).await?;
        let joining = Joining {
            options: &options,
            id: &id,
            role,
            leases: &leases,
            view: &view,
        };
        let (shards, objects) = joining.join(&store, check).await?;
        let objects = objects.with_retries(nats.retries.clone());
        let servers = run_on(
            &data.commits,
            async move { Servers::connect(&connector).await },
        )
        .await?;
        // NATS shows this setting only on its monitoring port and to its system account.
        log!(
            INFO,
            "nats_sync_assumed",
            "receipts survive a power cut only if every NATS server has `sync_interval: always`, which a \
             node cannot check: look for \"sync_always\": true in each server's /jsz"
        );
        for connection in [control, nats.clone()] {
            tokio::spawn(boxed(servers.clone().avoid_cut_off(connection)));
        }
        Ok(Arc::new(Session {
            options,
            id,
            started,
            shards,
            data,
            failure: watch::Sender::default(),
            access: watch::Sender::default(),
            refused_call_bytes: AtomicUsize::new(0),
            shard_failures: AtomicU64::new(0),
            has_unclean_stop: AtomicBool::new(false),
            nats,
            servers,
            objects,
            leases,
            view,
            catalog,
            records,
            phase: watch::Sender::default(),
            running: watch::Sender::default(),
            sizes: watch::Sender::default(),
        }))
    }

    /// See [`JetStream::open`].
    pub(crate) async fn open_stream(&self, shard: u32, reached: u64) -> Result<JetStream> {
        let spills = Spills::new(self.objects.folder(&format!("log-{shard}")));
        let (cluster, read_ahead) = (&self.options.name, self.options.read_ahead(self.shards));
        JetStream::open(
            &self.nats,
            &self.servers,
            spills,
            cluster,
            shard,
            reached,
            read_ahead,
        )
        .await
    }

    /// Returns the folder of a shard's packs.
    pub(crate) fn packs(&self, shard: u32) -> Objects {
        let folder = self.objects.folder(&format!("shard-{shard}"));
        folder.with_holds(self.nats.holds.clone())
    }

    /// Fences a shard's log with the epoch of `ownership`, and replays it.
    pub(crate) async fn open_volume(
        &self,
        shard: u32,
        ownership: &Ownership,
    ) -> Result<ReplicatedVolume> {
        let open = ReplicatedVolume::open(
            self.open_stream(shard, ownership.reached).await?,
            self.packs(shard),
            self.options.cache.clone(),
            self.data.clone(),
            ownership.epoch,
            ownership.reached,
        );
        let volume = run_on(&self.data.bulk, open).await?;
        self.follow_format(&volume);
        Ok(volume)
    }

    /// Lets a volume's engine write the newer log formats, now or when the cluster's format has risen.
    fn follow_format(&self, volume: &ReplicatedVolume) {
        let (mut view, format) = (self.view.clone(), volume.shared_log_format());
        let is_done = move |view: &View| {
            format.fetch_max(view.log_format(), Ordering::Relaxed);
            view.has_format(FORMAT) || Arc::strong_count(&format) == 1
        };
        if !is_done(&view.borrow()) {
            tokio::spawn(async move { view.wait_for(is_done).await.map(drop) });
        }
    }

    /// Changes an ownership record, however long NATS is away. Returns the new one, or `None` once `edit` declines.
    /// `edit` can see the result of its own change, if the acknowledgement was lost.
    pub(crate) async fn edit_ownership(
        &self,
        shard: u32,
        edit: impl Fn(&mut Ownership) -> bool,
    ) -> Option<Ownership> {
        let mut retry = self.nats.retries.begin();
        loop {
            let (mut ownership, revision) = self.view.borrow().ownership(shard);
            if !edit(&mut ownership) {
                return None;
            }
            match self
                .leases
                .update(&Ownership::key(shard), to_json(&ownership), revision)
                .await
            {
                Ok(Some(_)) => return Some(ownership),
                Ok(None) => retry.on_success(),
                Err(error) => {
                    retry.on_failure(Request::Bucket, &error);
                    log!(WARN, "lease_not_renewed", "{error}; trying again");
                    time::sleep(RETRY_DELAY).await;
                }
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

    pub(crate) fn stores(&self) -> StoreStatus {
        StoreStatus {
            is_jetstream_full: self.nats.holds.is_full(),
            jetstream_refusals: self.nats.holds.refusals(),
            object_requests: self.objects.requests(),
            object_failures: self.objects.failures(),
            sizes: self.sizes.borrow().clone(),
        }
    }

    pub(crate) fn activity(&self) -> BTreeMap<u32, Activity> {
        let activity = |(volume, sampled): &(ReplicatedVolume, Activity)| Activity {
            sequence: volume.sequence(),
            lag_ms: volume.lag().as_millis() as u64,
            ..*sampled
        };
        self.running
            .borrow()
            .iter()
            .map(|(shard, it)| (*shard, activity(it)))
            .collect()
    }
}
