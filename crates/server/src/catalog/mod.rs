//! Server metadata: tenants, namespaces, partition counts, schemas, policies, permissions and
//! properties.
//!
//! The [`Worker`] owns the metadata and runs one job at a time, so changes are serialized and no
//! shard waits for the disk. Other threads reach it through the [`Catalog`] handle.

mod compatibility;
mod handle;
mod jobs;
mod link;
mod placement;
mod policies;
mod rights;
mod shards;
mod store;
#[cfg(test)]
mod tests;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use crossbeam_channel::{Receiver, after, never, select, tick};
use pelton_shard::broker::storage::Durability;
use pelton_shard::{Runtime, log};

pub(crate) use compatibility::{STRATEGY_POLICY, split_key_value};
pub(crate) use handle::Catalog;
pub(crate) use jobs::admission::{Applicant, Checked, initial_subscription_refusal};
pub(crate) use jobs::lifecycle::{Operation, Outcome};
pub(crate) use jobs::namespaces::{TenantChange, check_deletable};
pub(crate) use jobs::reservations::Reservation;
pub use link::{Link, LinkClaim};
pub(crate) use policies::InitialPolicies;
pub(crate) use policies::fields::{POLICY_FIELDS, PolicyField};
pub(crate) use policies::persistence::{PERSISTENCE_POLICY, Persistence};
pub(crate) use policies::quotas::{QUOTA_MAP, QUOTA_POLICY, QuotaType, Quotas};
pub(crate) use policies::schemas::{OLD_STRATEGY_POLICY, VALIDATION_POLICY, old_strategy};
pub(crate) use policies::subscribe_rate::{SubscribeCharge, Subscriber};
pub(crate) use rights::Tenant;
pub use store::replicated::topic_of_record;
pub(crate) use topics::producers::ProducerPermit;
pub(crate) use topics::schemas::{Origin, StoredSchema, VersionedSchema};

use crate::error::Refusal;
use crate::member::Member;
use crate::properties::Properties;
use crate::registry::{Claim, Registry};
use crate::topic::TopicPath;
use jobs::expiry::Expiry;
use jobs::queue::{BATCH_TOPICS, Job, Queue, Reach};
use jobs::reservations::Reservations;
use placement::Placement;
use policies::Policies;
use policies::subscribe_rate::RecentSubscribes;
use rights::Rights;
use shards::Shards;
use store::Store;
use topics::declared::Declared;
use topics::intents::Intents;
use topics::partitions::Partitions;
use topics::producers::ProducerLimits;
use topics::properties::TopicProperties;
use topics::schemas::Schemas;

/// How often a committed change is retried after one of its steps failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The server's settings and state that the catalog needs.
pub(crate) struct CatalogOptions {
    /// The durability of new persistent topics.
    pub(crate) durability: Durability,
    pub(crate) require_namespaces: bool,
    pub(crate) registry: Arc<Registry>,
    pub(crate) member: Option<Member>,
}

/// State that only the worker writes, and that connections read without a round trip.
#[derive(Debug)]
struct Published {
    any_partitioned: AtomicBool,
    any_policies: AtomicBool,
    rights: ArcSwap<Rights>,
    placement: Arc<Placement>,
}

/// The state of the catalog thread. Each part writes to the store before it changes in memory.
struct Worker {
    queue: Queue,
    store: Store,
    intents: Intents,
    partitions: Partitions,
    policies: Policies,
    properties: TopicProperties,
    schemas: Schemas,
    reservations: Reservations,
    declared: Declared,
    producers: ProducerLimits,
    subscribes: RecentSubscribes,
    expiry: Expiry,
    /// The claims that enforce the stored fences of spread topics.
    spread_fences: BTreeMap<String, Vec<Claim>>,
    /// The spread topics that lack partitions here, until their other shards have answered.
    unrepaired: BTreeSet<String>,
    is_recovered: bool,
    /// If namespaces must be created, those that existed at startup or that the library has used.
    adopted_namespaces: Option<BTreeSet<String>>,
    shards: Shards,
    registry: Arc<Registry>,
    /// The durability of new persistent topics.
    durability: Durability,
    published: Arc<Published>,
}

impl Worker {
    fn load(
        store: Store,
        shards: Shards,
        registry: Arc<Registry>,
        durability: Durability,
    ) -> io::Result<Worker> {
        let snapshot = store.snapshot()?;
        let member = store.cluster().map(|it| it.member().clone());
        let placement = Arc::new(Placement::load(&snapshot, member)?);
        let policies = Policies::load(&snapshot, shards.clone(), Arc::clone(&placement))?;
        Ok(Worker {
            published: Arc::new(Published {
                any_partitioned: AtomicBool::new(false),
                any_policies: AtomicBool::new(policies.any()),
                rights: ArcSwap::from_pointee(Rights::load(&snapshot)?),
                placement,
            }),
            queue: Queue::default(),
            store,
            intents: Intents::load(&snapshot)?,
            partitions: Partitions::load(&snapshot)?,
            policies,
            schemas: Schemas::load(&snapshot)?,
            reservations: Reservations::default(),
            declared: Declared::load(&snapshot)?,
            properties: TopicProperties::load(&snapshot)?,
            producers: ProducerLimits::default(),
            subscribes: RecentSubscribes::default(),
            expiry: Expiry::default(),
            spread_fences: BTreeMap::new(),
            unrepaired: BTreeSet::new(),
            is_recovered: false,
            adopted_namespaces: None,
            shards,
            registry,
            durability,
        })
    }

    /// Returns an empty worker, to stand in this one's place while another thread has it.
    fn vacant(&self) -> Worker {
        let (shards, registry) = (self.shards.clone(), Arc::clone(&self.registry));
        Worker::load(Store::Memory, shards, registry, self.durability).expect("no record to decode")
    }

    /// Loads the store and completes the changes that a previous run left unfinished.
    fn recover(store: Store, runtime: &Runtime, options: CatalogOptions) -> io::Result<Worker> {
        let failed = |refusal: Refusal| io::Error::other(refusal.text);
        let shards = Shards::new(runtime);
        let mut worker = Worker::load(store, shards, options.registry, options.durability)?;
        let topics = worker.shards.topics(None, |_| ()).map_err(failed)?;
        worker.policies.restore_limit().map_err(failed)?;
        if worker.policies.any() {
            worker.apply_policies(&topics).map_err(failed)?;
        }
        topics.iter().for_each(|it| worker.partitions.note(it));
        if options.require_namespaces {
            worker.adopt_namespaces(&topics);
        }
        worker.count_all_partitions(&topics).map_err(failed)?;
        for topic in worker.placement().topics() {
            worker.update_fence(&TopicPath::parse(&topic).map_err(failed)?);
        }
        worker.retry();
        let removed = worker.remove_stale_counts(&topics);
        worker.repair_all();
        // On a full disk, the server must still start.
        if let Err(Refusal { text, .. }) = removed.and(worker.remove_orphaned_properties()) {
            log!(
                WARN,
                "operation_unfinished",
                "cannot remove the records of deleted topics: {text}"
            );
        }
        worker.update_admission();
        worker.is_recovered = true;
        Ok(worker)
    }

    fn placement(&self) -> &Placement {
        &self.published.placement
    }

    fn run(mut self, jobs: &Receiver<Job>) {
        let (retries, idle) = (tick(RETRY_INTERVAL), never());
        self.queue.connect(jobs.clone());
        loop {
            self.finish_jobs();
            let has_work = !self.intents.is_empty()
                || self.policies.has_pending()
                || !self.unrepaired.is_empty();
            let expiry = self.expiry_delay().map_or_else(never, after);
            select! {
                recv(jobs) -> job => match job {
                    Ok((_, job)) => job(&mut self),
                    Err(_) => return,
                },
                recv(if has_work { &retries } else { &idle }) -> _ => self.retry(),
                recv(expiry) -> _ => self.expire_next(),
            }
            self.update_admission();
        }
    }

    /// Takes over the changes that other servers of the cluster have made to shared records.
    fn reload(&mut self) -> io::Result<()> {
        if !self.store.cluster().is_some_and(|it| it.is_stale()) {
            return Ok(());
        }
        let snapshot = self.store.snapshot()?;
        self.published
            .rights
            .store(Arc::new(Rights::load(&snapshot)?));
        let (changed, removed) = self.policies.reload(&snapshot)?;
        if let Some(adopted) = &mut self.adopted_namespaces {
            adopted.retain(|it| !removed.contains(it));
        }
        if self.policies.any() {
            self.announce_policies();
        }
        self.producers.apply_rates(&self.policies, "");
        for scope in changed {
            let reach = Reach::of(&scope);
            let spread = move |worker: &mut Worker| {
                // A paused job may have marked the scope as applied since.
                worker.policies.mark_pending(&scope);
                // A failure leaves it pending, and the retry logs the cause.
                let _ = worker.spread_policies(&scope);
            };
            self.queue.push_front((reach, Box::new(spread)));
        }
        self.update_admission();
        Ok(())
    }

    fn update_admission(&self) {
        let is_needed = self.partitions.any()
            || !self.intents.is_empty()
            || self.policies.any_creation_policy()
            || self.adopted_namespaces.is_some();
        self.published
            .any_partitioned
            .store(is_needed, Ordering::Release);
    }

    fn change_rights(
        &self,
        change: impl FnOnce(&mut Rights, &Store) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let mut rights = Rights::clone(&self.published.rights.load());
        change(&mut rights, &self.store)?;
        self.published.rights.store(Arc::new(rights));
        Ok(())
    }

    /// Returns whether a namespace or topic has policies, permissions, properties or declared subscriptions.
    fn has_scope(&self, scope: &str) -> bool {
        self.policies.has(scope)
            || self.properties.has(scope)
            || self.declared.has(scope)
            || self.published.rights.load().has_grants(scope)
    }

    /// Removes the records of a deleted namespace or topic, so that a new one of that name
    /// does not get them.
    fn remove_scope(&mut self, scope: &str) -> Result<(), Refusal> {
        self.remove_scopes(&[scope])
    }

    /// Like [`Self::remove_scope`], with shared commits.
    fn remove_scopes(&mut self, scopes: &[&str]) -> Result<(), Refusal> {
        self.change_rights(|rights, store| rights.remove(store, scopes))?;
        for scope in scopes {
            self.partitions.forget(scope);
            self.properties.put(&self.store, scope, Properties::new())?;
        }
        self.declared.remove(&self.store, scopes)?;
        self.policies.remove(&self.store, scopes)
    }

    /// Applies the stored change of a namespace's or topic's policies to its topics.
    fn spread_policies(&mut self, scope: &str) -> Result<(), Refusal> {
        let topics = match scope.contains("://") {
            true => self.partitions.family(&TopicPath::parse(scope)?),
            false => self.topics_in(scope).map_err(|it| unfinished(&it))?,
        };
        self.apply_policies(&topics).map_err(|it| unfinished(&it))?;
        self.policies.on_applied(scope);
        Ok(())
    }

    fn apply_policies(&mut self, topics: &[TopicPath]) -> Result<(), Refusal> {
        if topics.len() <= BATCH_TOPICS {
            return self.policies.apply(topics);
        }
        self.in_batches(topics, |it, batch| {
            let stored = it.policies.begin_apply(batch)?;
            it.pause_until(&Reach::of(&batch[0].name), stored)
        })
    }

    /// Must precede a policy change, so that a topic created while the change is applied to the
    /// existing ones requests its own policies.
    fn announce_policies(&self) {
        self.published.any_policies.store(true, Ordering::Release);
    }
}

/// Reports that a step of a committed change failed.
fn unfinished(cause: &Refusal) -> Refusal {
    Refusal::not_ready(format!(
        "a change is committed but unfinished, and the server keeps retrying it: {}",
        cause.text
    ))
}
