//! Requests to the catalog thread.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};

use arc_swap::Guard;
use crossbeam_channel::{Sender, unbounded};
use pelton_shard::broker::{Resource, check_name};
use pelton_shard::{Kv, ReplyFrom, Runtime, log, reply, spawn_named};
use serde_json::Value;

use super::compatibility::Strategy;
use super::jobs::lifecycle::{Operation, Outcome};
use super::jobs::namespaces::TenantChange;
use super::jobs::queue::{Job, Reach, THREAD_NAME};
use super::link::LinkGuard;
use super::placement::Placement;
use super::policies::InitialPolicies;
use super::policies::fields::{DEAD_LETTER_POLICY, PolicyField};
use super::policies::quotas::{QuotaType, Quotas};
use super::policies::schemas::VALIDATION_POLICY;
use super::policies::throttle::PUBLISH_RATE_POLICY;
use super::published::Published;
use super::rights::Rights;
use super::store::Store;
use super::store::replicated::Replicated;
use super::topics::producers::ProducerPermit;
use super::topics::schemas::{Origin, StoredSchema, VersionedSchema};
use super::{CatalogOptions, Worker};
use crate::auth::Right;
use crate::error::Refusal;
use crate::properties::Properties;
use crate::topic::TopicPath;

/// The result of a queued request. Dropping it does not cancel the request.
type Pending<T> = ReplyFrom<Result<T, Refusal>>;

/// A handle to the catalog thread. Requests never block, and those of one namespace run in order.
#[derive(Debug)]
pub(crate) struct Catalog {
    jobs: Arc<Sender<Job>>,
    published: Arc<Published>,
}

impl Catalog {
    /// Recovers the catalog and starts its thread, which exits when the handle is dropped. The
    /// returned channel closes once that thread has closed the store and given up `guard`.
    pub(crate) fn start(
        runtime: &Runtime,
        options: CatalogOptions,
        guard: Option<LinkGuard>,
    ) -> io::Result<(Catalog, ReplyFrom<()>)> {
        let store = match options.member.clone() {
            Some(member) => Store::Cluster(Replicated::new(member)),
            None => Store::open_for(runtime)?,
        };
        let (jobs, receiver) = unbounded();
        let jobs = Arc::new(jobs);
        // First, so that a topic is either found by the recovery or reported.
        if let Some(guard) = &guard {
            guard.connect(&jobs, store.downgrade());
        }
        let worker = Worker::recover(store, runtime, options)?;
        let published = Arc::clone(&worker.published);
        let (exit, exited) = reply();
        spawn_named(THREAD_NAME, move || {
            worker.run(&receiver);
            drop(guard);
            exit.send(());
        })?;
        Ok((Catalog { jobs, published }, exited))
    }

    pub(crate) fn placement(&self) -> &Placement {
        self.published.placement()
    }

    pub(crate) fn rights(&self) -> Guard<Arc<Rights>> {
        self.published.rights()
    }

    /// Returns a number that changes whenever a role may have lost a right.
    #[inline]
    pub(crate) fn revocations(&self) -> u64 {
        self.published.revocations()
    }

    /// Returns whether a policy was ever set. If not, [`Self::apply_policies`] can be skipped.
    pub(crate) fn any_policies(&self) -> bool {
        self.published.any_policies()
    }

    /// Returns whether any topic has partitions or an unfinished operation, or the creation of topics
    /// is restricted anywhere. If not, clients without a schema can skip [`Self::admit`].
    pub(crate) fn any_partitioned(&self) -> bool {
        self.published.any_partitioned()
    }

    /// Returns whether an unfinished operation has failed in every retry of the last ten seconds.
    pub(crate) fn keeps_failing(&self) -> bool {
        self.published.retries.keeps_failing()
    }

    /// Counts a new producer of a topic. The producer must wait for the verdict, if there is one;
    /// without any policies there is none.
    pub(crate) fn admit_producer(&self, topic: TopicPath) -> (ProducerPermit, Option<Pending<()>>) {
        let (permit, may_refuse) = (ProducerPermit::default(), self.any_policies());
        let weak = permit.downgrade();
        let verdict = self.call(Reach::of(&topic.name), move |worker| {
            let now_ns = worker.shards.now_ns();
            (worker.producers).admit(&worker.policies, topic, weak, may_refuse, now_ns)
        });
        (permit, may_refuse.then_some(verdict))
    }

    /// Returns whether producers need a schema if the topic has one.
    pub(crate) fn enforces_schema(&self, topic: TopicPath) -> Pending<bool> {
        self.call(Reach::of(&topic.name), move |worker| {
            Ok(worker.policies.of_topic(&topic, VALIDATION_POLICY) == Some(true))
        })
    }

    /// Returns the version of a schema that is not a consumer's, registering it if it is new.
    pub(crate) async fn register_schema(
        &self,
        topic: TopicPath,
        schema: StoredSchema,
        origin: Origin,
    ) -> Result<u64, Refusal> {
        let version = self.call_unreserved(topic, move |worker, topic| {
            if !matches!(origin, Origin::DeadLetter) {
                worker
                    .namespaces
                    .check(&worker.policies, topic.namespace())?;
                if worker.partitions.count(&topic.name) == 0 {
                    check_name(Resource::Topic, &topic.name)?;
                }
            }
            worker.register_schema(topic, &schema, origin)
        });
        Ok((version.await?).expect("only a consumer's schema can stay unregistered"))
    }

    /// Returns the topic's strategy, and what registering a schema would find: its version, `None` if
    /// it is new, or a refusal.
    pub(crate) fn try_schema(
        &self,
        topic: TopicPath,
        schema: StoredSchema,
    ) -> Pending<(Strategy, Result<Option<u64>, Refusal>)> {
        self.call(Reach::of(&topic.name), move |worker| {
            let strategy = worker.policies.schema_strategy(&topic);
            Ok((strategy, worker.schemas.check(&topic, &schema, strategy)))
        })
    }

    /// Returns the versions of a topic's schema since its last deletion, newest first.
    pub(crate) fn schemas(&self, topic: TopicPath) -> Pending<Vec<(u64, StoredSchema)>> {
        self.call(Reach::of(&topic.name), move |worker| {
            let versions = worker.schemas.live(&topic.parent);
            Ok(versions.map(|(n, schema)| (n, schema.clone())).collect())
        })
    }

    /// Returns one version of a topic's schema, or with `None` the current one.
    pub(crate) fn schema(
        &self,
        topic: TopicPath,
        version: Option<u64>,
    ) -> Pending<Option<VersionedSchema>> {
        self.call(Reach::of(&topic.name), move |worker| {
            Ok(worker.schemas.find(&topic.parent, version))
        })
    }

    /// Deletes the current schema and returns its version. `purge` also erases earlier versions.
    pub(crate) fn delete_schema(&self, topic: TopicPath, purge: bool) -> Pending<Option<u64>> {
        self.call(Reach::of(&topic.name), move |worker| match purge {
            true => worker.schemas.purge(&worker.store, &topic.parent),
            false => worker.schemas.delete(&worker.store, &topic.parent),
        })
    }

    /// Returns the partition count, which is 0 if the topic is not partitioned.
    pub(crate) fn partition_count(&self, topic: TopicPath) -> Pending<u32> {
        self.call(Reach::of(&topic.name), move |worker| {
            Ok(worker.partitions.count(&topic.name))
        })
    }

    /// Creates a missing topic with `count` partitions, unless its namespace sets another count. Returns
    /// the count that the topic has.
    pub(crate) fn auto_partition(&self, topic: TopicPath, count: u32) -> Pending<u32> {
        self.call(Reach::of(&topic.name), move |worker| {
            worker.auto_partition(&topic, count)
        })
    }

    /// Returns the topics that have a compaction threshold, with that in bytes.
    pub(crate) fn compaction_thresholds(&self) -> Pending<Vec<(String, u64)>> {
        self.call(Reach::Nothing, |worker| {
            if !worker.policies.any_compaction_threshold() {
                return Ok(Vec::new());
            }
            let bytes = |worker: &Worker, it: &TopicPath| worker.policies.compaction_threshold(it);
            let topics =
                worker.list_topics(&Reach::Nothing, |worker, it| bytes(worker, it).is_some())?;
            let with_bytes = |it: TopicPath| bytes(worker, &it).map(|bytes| (it.name, bytes));
            Ok(topics.into_iter().filter_map(with_bytes).collect())
        })
    }

    pub(crate) fn partitioned_topics(&self) -> Pending<Vec<String>> {
        self.call(Reach::Nothing, |worker| {
            let topics = worker.partitions.topics().cloned();
            Ok(topics.filter(|it| worker.placement().is_home(it)).collect())
        })
    }

    /// Returns the name of every partition of every topic.
    pub(crate) fn partition_names(&self) -> Pending<Vec<String>> {
        self.call(Reach::Nothing, |worker| {
            let names = worker.partitions.names();
            Ok(names.filter(|it| worker.placement().is_home(it)).collect())
        })
    }

    pub(crate) fn operate(&self, topic: TopicPath, operation: Operation) -> Pending<Outcome> {
        self.call(Reach::of(&topic.name), move |worker| {
            worker.operate(&topic, operation)
        })
    }

    /// Like [`Self::operate`], for an operation that creates the topic.
    pub(crate) fn create(
        &self,
        topic: TopicPath,
        operation: Operation,
        properties: Properties,
    ) -> Pending<Outcome> {
        self.call(Reach::of(&topic.name), move |worker| {
            worker.create_with_properties(&topic, operation, properties)
        })
    }

    pub(crate) fn properties(&self, topic: TopicPath) -> Pending<Properties> {
        self.call(Reach::of(&topic.name), move |worker| {
            Ok(worker.properties.get(&topic.name))
        })
    }

    pub(crate) fn change_properties(
        &self,
        topic: TopicPath,
        change: impl FnOnce(&mut Properties) + Send + 'static,
    ) -> Pending<()> {
        self.call(Reach::of(&topic.name), move |worker| {
            worker.change_properties(&topic, change)
        })
    }

    /// Restarts the expiry timers of a subscription.
    pub(crate) fn reset_expiry(&self, topics: Vec<TopicPath>, subscription: String) {
        let reach = (topics.first()).map_or(Reach::Nothing, |it| Reach::of(&it.name));
        drop(self.call(reach, move |worker| {
            worker.expiry.reset(&topics, &subscription);
            Ok(())
        }));
    }

    /// Returns the value set on a namespace or topic itself, without inheritance.
    pub(crate) fn policy(
        &self,
        scope: String,
        field: &'static PolicyField,
    ) -> Pending<Option<Value>> {
        self.call(Reach::of(&scope), move |worker| {
            Ok(worker.policies.get(&scope, field))
        })
    }

    /// Sets or unsets a field on a namespace or topic.
    pub(crate) fn set_policy(
        &self,
        scope: String,
        field: &'static PolicyField,
        value: Option<Value>,
    ) -> Pending<()> {
        self.call(Reach::of(&scope), move |worker| {
            if let Some(policy) = &value
                && field.name() == DEAD_LETTER_POLICY
            {
                worker.check_dead_letter(&scope, policy)?;
            }
            worker.published.announce_policies();
            worker.change_policies(&scope, |worker| {
                worker.policies.set(&worker.store, &scope, field, value)?;
                if field.name() == PUBLISH_RATE_POLICY {
                    worker.producers.apply_rates(&worker.policies, &scope);
                }
                worker.update_admission();
                worker.propagate_policies(&scope)
            })
        })
    }

    /// Replaces one type of backlog quota, or both.
    pub(crate) fn set_quotas(
        &self,
        scope: String,
        only: Option<QuotaType>,
        quotas: Quotas,
    ) -> Pending<()> {
        self.call(Reach::of(&scope), move |worker| {
            worker.published.announce_policies();
            worker.change_policies(&scope, |worker| {
                worker
                    .policies
                    .set_quotas(&worker.store, &scope, only, quotas)?;
                worker.propagate_policies(&scope)
            })
        })
    }

    /// Applies the stored policies to a topic that a client opens, and may have just created.
    pub(crate) fn apply_policies(&self, topic: TopicPath) -> Pending<()> {
        self.call(Reach::of(&topic.name), move |worker| {
            worker.expiry.postpone(&worker.policies, &topic);
            worker.policies.apply(&[topic])
        })
    }

    /// Completes after the earlier requests of a topic's namespace, and the changes that a reload found.
    pub(crate) fn barrier(&self, topic: &str) -> Pending<()> {
        self.call(Reach::of(topic), |_| Ok(()))
    }

    /// Takes over the changes that other servers of the cluster have made. Topics get them afterwards.
    pub(crate) fn reload(&self) -> Pending<()> {
        self.call(Reach::Nothing, |worker| {
            if let Err(error) = worker.reload() {
                worker.store.cluster().inspect(|it| it.invalidate());
                log!(ERROR, "catalog_not_reloaded", "{error}");
            }
            Ok(())
        })
    }

    /// Returns the open `server.redb`, for a backup.
    pub(crate) fn database(&self) -> Pending<Option<Kv>> {
        self.call(Reach::Nothing, |worker| Ok(worker.store.database()))
    }

    /// Returns the server-wide limit on unacked messages.
    pub(crate) fn unacked_limit(&self) -> Pending<Option<u64>> {
        self.call(Reach::Nothing, |worker| Ok(worker.policies.unacked_limit()))
    }

    pub(crate) fn set_unacked_limit(&self, limit: Option<u64>) -> Pending<()> {
        self.call(Reach::Nothing, move |worker| {
            worker.policies.set_unacked_limit(&worker.store, limit)
        })
    }

    /// Replaces a role's rights in a namespace or topic.
    pub(crate) fn grant(
        &self,
        scope: String,
        role: String,
        rights: BTreeSet<Right>,
    ) -> Pending<()> {
        self.call(Reach::of(&scope), move |worker| {
            worker.published.change_rights(&worker.store, |all, store| {
                all.grant(store, &scope, role, rights)
            })
        })
    }

    /// Returns the namespaces that exist even without topics.
    pub(crate) fn stored_namespaces(&self) -> Pending<BTreeSet<String>> {
        self.call(Reach::Nothing, |worker| {
            Ok(worker
                .namespaces
                .stored(&worker.policies, &worker.published.rights()))
        })
    }

    /// Fails if namespaces must be created, and this one has not been.
    pub(crate) fn check_namespace(&self, name: String) -> Pending<()> {
        self.call(Reach::of(&name), move |worker| {
            worker.namespaces.check(&worker.policies, &name)
        })
    }

    /// Here and below, `elsewhere` has the topics of the other servers of a cluster.
    pub(crate) fn change_tenant(
        &self,
        name: String,
        change: TenantChange,
        elsewhere: Vec<String>,
    ) -> Pending<Outcome> {
        self.call(Reach::of(&name), move |worker| {
            worker.change_tenant(&name, change, elsewhere)
        })
    }

    pub(crate) fn create_namespace(
        &self,
        name: String,
        settings: InitialPolicies,
        elsewhere: Vec<String>,
    ) -> Pending<Outcome> {
        self.call(Reach::of(&name), move |worker| {
            worker.create_namespace(&name, settings, elsewhere)
        })
    }

    pub(crate) fn delete_namespace(
        &self,
        name: String,
        elsewhere: Vec<String>,
    ) -> Pending<Outcome> {
        self.call(Reach::of(&name), move |worker| {
            worker.delete_namespace(&name, elsewhere)
        })
    }

    /// Removes the records of a namespace's topics, unless one of those exists.
    pub(crate) fn purge_namespace(&self, name: String) -> Pending<()> {
        self.call(Reach::of(&name), move |worker| {
            match worker.topic_in(&name, Vec::new())? {
                Some(_) => Ok(()),
                None => worker.purge_topic_records(&name, false),
            }
        })
    }

    /// Returns a sender of jobs that does not keep the thread running.
    pub(super) fn weak_jobs(&self) -> Weak<Sender<Job>> {
        Arc::downgrade(&self.jobs)
    }

    pub(super) fn call<T: Send + 'static>(
        &self,
        reach: Reach,
        job: impl FnOnce(&mut Worker) -> Result<T, Refusal> + Send + 'static,
    ) -> Pending<T> {
        let (to, from) = reply();
        // If the thread has exited, `to` is dropped and the caller sees a closed channel.
        let _ = self
            .jobs
            .send((reach, Box::new(|worker| to.send(job(worker)))));
        from
    }
}
