//! Server metadata: tenants, namespaces, partition counts, schemas, policies, permissions and
//! properties.
//!
//! The [`Worker`] owns the metadata and runs one job at a time, so changes are serialized and no
//! shard waits for the disk. Other threads reach it through the [`Catalog`] handle.
//!
//! Each module imports only from those below it, except that `jobs` adds methods to the handle:
//!
//! | module | purpose |
//! |---|---|
//! | `handle`, `link` | requests from the server's other threads, and from the library |
//! | `jobs` | the steps of each request, and the order in which requests run |
//! | `published`, `failing` | what other threads read without a request |
//! | `namespaces`, `topics` | the state of namespaces and of topics |
//! | `policies`, `rights` | policies and permissions |
//! | `compatibility` | whether a schema may follow another |
//! | `placement` | the logical shard of each partition in a cluster |
//! | `shards`, `store` | requests to the shards; the records in `server.redb` or in a cluster |

mod compatibility;
mod failing;
mod handle;
mod jobs;
mod link;
mod namespaces;
mod placement;
mod policies;
mod published;
mod rights;
mod shards;
mod store;
#[cfg(test)]
mod tests;
mod topics;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, after, never, select, tick};
use pelton_shard::broker::storage::Durability;
use pelton_shard::{Runtime, log};

pub(crate) use compatibility::{STRATEGY_POLICY, Strategy, split_key_value};
pub(crate) use handle::Catalog;
pub(crate) use jobs::admission::{Applicant, Checked, initial_subscription_refusal};
pub(crate) use jobs::lifecycle::{Operation, Outcome};
pub(crate) use jobs::namespaces::{TenantChange, check_deletable};
pub(crate) use jobs::reservations::Reservation;
pub use link::{Link, LinkGuard};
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
use crate::registry::Registry;
use crate::topic::TopicPath;
use jobs::pause::BATCH_TOPICS;
use jobs::queue::{Job, Queue, Reach};
use jobs::reservations::Reservations;
use namespaces::Namespaces;
use placement::Placement;
use policies::Policies;
use policies::subscribe_rate::RecentSubscribes;
use published::Published;
use shards::Shards;
use store::Store;
use topics::creator::Creator;
use topics::declared::Declared;
use topics::expiry::Expiry;
use topics::intents::Intents;
use topics::partitions::Partitions;
use topics::producers::ProducerLimits;
use topics::properties::TopicProperties;
use topics::schemas::Schemas;
use topics::spread::SpreadTopics;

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

/// The parts of the catalog. Each owns its state, and writes to the store before it changes in memory.
///
/// The methods here and in [`jobs`] call the parts in the right order. A job that pauses sends the
/// whole worker to another thread, so only those methods can pause, and a part's methods never do.
struct Worker {
    queue: Queue,
    store: Store,
    shards: Shards,
    registry: Arc<Registry>,
    published: Arc<Published>,
    namespaces: Namespaces,
    policies: Policies,
    intents: Intents,
    partitions: Partitions,
    creator: Creator,
    spread: SpreadTopics,
    properties: TopicProperties,
    schemas: Schemas,
    reservations: Reservations,
    declared: Declared,
    producers: ProducerLimits,
    subscribes: RecentSubscribes,
    expiry: Expiry,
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
        let published = Published::load(&snapshot, Arc::clone(&placement), policies.any())?;
        Ok(Worker {
            queue: Queue::default(),
            store,
            published: Arc::new(published),
            namespaces: Namespaces::default(),
            policies,
            intents: Intents::load(&snapshot)?,
            partitions: Partitions::load(&snapshot)?,
            creator: Creator::new(durability, shards.clone(), Arc::clone(&placement)),
            spread: SpreadTopics::new(
                shards.clone(),
                Arc::clone(&placement),
                Arc::clone(&registry),
            ),
            schemas: Schemas::load(&snapshot)?,
            reservations: Reservations::default(),
            declared: Declared::load(&snapshot, shards.clone(), placement)?,
            properties: TopicProperties::load(&snapshot)?,
            producers: ProducerLimits::default(),
            subscribes: RecentSubscribes::default(),
            expiry: Expiry::new(shards.clone(), Arc::clone(&registry)),
            shards,
            registry,
        })
    }

    /// Returns an empty worker, to stand in this one's place while another thread has it.
    fn vacant(&self) -> Worker {
        let (shards, registry) = (self.shards.clone(), Arc::clone(&self.registry));
        Worker::load(Store::Memory, shards, registry, self.creator.durability())
            .expect("no record to decode")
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
            worker.require_namespaces(&topics);
        }
        worker.count_all_partitions(&topics).map_err(failed)?;
        worker.spread.restore_fences().map_err(failed)?;
        worker.retry();
        let removed = worker
            .partitions
            .remove_stale_counts(&worker.store, &worker.shards, &topics);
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
        worker.spread.on_recovered();
        Ok(worker)
    }

    fn placement(&self) -> &Placement {
        self.published.placement()
    }

    fn run(mut self, jobs: &Receiver<Job>) {
        let (retries, idle) = (tick(RETRY_INTERVAL), never());
        self.queue.connect(jobs.clone());
        loop {
            self.finish_jobs();
            let has_work = !self.intents.is_empty()
                || self.policies.has_pending()
                || self.creator.any_unrepaired();
            if !has_work {
                // A request may have finished what the retries could not.
                self.published.retries.record(false);
            }
            let expiry = self.expiry.delay(&self.policies).map_or_else(never, after);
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
        self.published.reload_rights(&snapshot)?;
        let (changed, removed) = self.policies.reload(&snapshot)?;
        removed.iter().for_each(|it| self.namespaces.remove(it));
        if self.policies.any() {
            self.published.announce_policies();
        }
        self.producers.apply_rates(&self.policies, "");
        for scope in changed {
            let reach = Reach::of(&scope);
            let propagate = move |worker: &mut Worker| {
                // The reload has marked the scope as pending. But a job that was applying its older
                // policies may have finished since, and cleared that mark.
                worker.policies.mark_pending(&scope);
                // A failure leaves it pending, and the retry logs the cause.
                let _ = worker.propagate_policies(&scope);
            };
            self.queue.push_front((reach, Box::new(propagate)));
        }
        self.update_admission();
        Ok(())
    }

    /// Tells connections whether they must ask the catalog to admit a client without a schema.
    fn update_admission(&self) {
        let is_needed = self.partitions.any()
            || !self.intents.is_empty()
            || self.policies.any_creation_policy()
            || self.namespaces.must_be_created();
        self.published.set_any_partitioned(is_needed);
    }

    /// Returns whether a namespace or topic has policies, permissions, properties or declared subscriptions.
    fn has_scope(&self, scope: &str) -> bool {
        self.policies.has(scope)
            || self.properties.has(scope)
            || self.declared.has(scope)
            || self.published.rights().has_grants(scope)
    }

    /// Removes the records of a deleted namespace or topic, so that a new one of that name
    /// does not get them.
    fn remove_scope(&mut self, scope: &str) -> Result<(), Refusal> {
        self.remove_scopes(&[scope])
    }

    /// Like [`Self::remove_scope`], with shared commits.
    fn remove_scopes(&mut self, scopes: &[&str]) -> Result<(), Refusal> {
        self.published
            .change_rights(&self.store, |rights, store| rights.remove(store, scopes))?;
        for scope in scopes {
            self.partitions.forget(scope);
            self.properties.put(&self.store, scope, Properties::new())?;
        }
        self.declared.remove(&self.store, scopes)?;
        self.policies.remove(&self.store, scopes)
    }

    /// Applies the stored change of a namespace's or topic's policies to its topics.
    fn propagate_policies(&mut self, scope: &str) -> Result<(), Refusal> {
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
}

/// Reports that a step of a committed change failed.
fn unfinished(cause: &Refusal) -> Refusal {
    Refusal::not_ready(format!(
        "a change is committed but unfinished, and the server keeps retrying it: {}",
        cause.text
    ))
}
