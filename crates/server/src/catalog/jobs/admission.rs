//! Decides whether a client may attach to a topic.
//!
//! A refused client must leave nothing behind, and the topic's shard can still refuse one that the
//! catalog has admitted. So [`Catalog::admit`] only checks the client's schema and subscription, before
//! the topic is created. It reserves the place of a new schema, which [`Catalog::admit_schema`] registers
//! once the client has attached.
//!
//! A refused client can still leave something behind after a failure or a race.
//! If its schema cannot be stored, or a conflicting one arrives while it attaches to a partition in
//! another logical shard than the topic's schemas, the topic and the subscription that it created
//! remain, and producers that it fenced stay fenced. They also stay fenced if another client takes
//! the last place for its initial subscription. If its schema or initial subscription becomes
//! unacceptable while it waits for exclusive access, the topic's epoch has advanced.

use std::sync::Weak;

use crossbeam_channel::Sender;
use pelton_shard::broker::{RequestError, SubscribeLimits};
use pelton_shard::partition::Inherited;

use super::queue::{Job, Reach};
use crate::catalog::shards::Shards;
use crate::catalog::topics::schemas::Verdict;
use crate::catalog::{Catalog, Origin, Reservation, StoredSchema, Worker};
use crate::error::Refusal;
use crate::topic::{Role, TopicPath};

/// What a client brings to a topic.
#[derive(Debug)]
pub(crate) struct Applicant {
    pub(crate) role: Role,
    pub(crate) schema: Option<StoredSchema>,
    /// The subscription that it creates unless that exists, with the limits that apply.
    pub(crate) subscription: Option<(String, SubscribeLimits)>,
}

impl Applicant {
    /// Returns whether it has nothing that the catalog could refuse.
    pub(crate) fn is_plain(&self) -> bool {
        self.schema.is_none() && self.limited_subscription().is_none()
    }

    fn limited_subscription(&self) -> Option<&(String, SubscribeLimits)> {
        (self.subscription.as_ref()).filter(|(_, limits)| *limits != SubscribeLimits::default())
    }

    /// Refuses a subscription that the shard would refuse too late.
    ///
    /// The shard checks the limits when it creates the subscription. By then a consumer has created the
    /// topic, and a producer with an initial subscription has also attached. A consumer of an existing
    /// topic has no such effect, so it is left to the shard.
    fn check_subscription(&self, shards: &Shards, topic: &TopicPath) -> Result<(), Refusal> {
        let Some((name, limits)) = self.limited_subscription() else {
            return Ok(());
        };
        let check = |counted| limits.check_new_subscription(&topic.name, name, counted);
        match (self.role, shards.find_one(topic)?) {
            (Role::Consumer { .. }, Some(_)) => Ok(()),
            (Role::Consumer { .. }, None) => Ok(check(0)?),
            (Role::Producer, Some(found)) if found.subscriptions.contains(name) => Ok(()),
            (Role::Producer, found) => check(found.map_or(0, |it| it.counted_subscriptions))
                .map_err(|error| initial_subscription_refusal(&error)),
        }
    }
}

/// The result of checking a client's schema.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    /// The version that the client uses, unless its schema is not registered.
    pub(crate) version: Option<u64>,
    /// Present if the schema is to be registered.
    pub(crate) reservation: Option<Reservation>,
}

impl Catalog {
    /// Checks that a client may attach. `exists` is true if the topic exists or the client may create it.
    pub(crate) async fn admit(
        &self,
        topic: TopicPath,
        exists: bool,
        applicant: Applicant,
    ) -> Result<Checked, Refusal> {
        let (jobs, has_schema) = (self.weak_jobs(), applicant.schema.is_some());
        let admit = move |worker: &mut Worker, topic: &TopicPath| {
            worker.admit_client(topic, exists)?;
            let takes_room =
                worker.policies.topic_limit(topic).is_some() && !worker.shards.exists(topic)?;
            worker.check_topic_room(topic, takes_room.into())?;
            let checked = match &applicant.schema {
                Some(schema) => worker.reserve_schema(topic, schema, applicant.role, &jobs)?,
                None => Checked::default(),
            };
            applicant.check_subscription(&worker.shards, topic)?;
            if takes_room {
                worker.create_missing(std::slice::from_ref(topic), &Inherited::default())?;
            }
            Ok(checked)
        };
        if has_schema {
            return self.call_unreserved(topic, admit).await;
        }
        (self.call(Reach::of(&topic.name), move |worker| admit(worker, &topic))).await?
    }

    /// Checks the schema of a client that this or another shard has admitted.
    pub(crate) async fn check_schema(
        &self,
        topic: TopicPath,
        schema: StoredSchema,
        role: Role,
    ) -> Result<Checked, Refusal> {
        let jobs = self.weak_jobs();
        let checked = self.call_unreserved(topic, move |worker, topic| {
            worker.partitions.check_not_deleted(&worker.shards, topic)?;
            worker.reserve_schema(topic, &schema, role, &jobs)
        });
        checked.await
    }

    /// Registers a client's schema if it is new, and returns the version that the client uses. Without a
    /// reservation, the schema is checked again.
    pub(crate) async fn admit_schema(
        &self,
        topic: TopicPath,
        schema: StoredSchema,
        role: Role,
        reservation: Option<Reservation>,
    ) -> Result<Option<u64>, Refusal> {
        let register = move |worker: &mut Worker, topic: &TopicPath, origin| {
            worker.partitions.check_not_deleted(&worker.shards, topic)?;
            worker.register_schema(topic, &schema, origin)
        };
        let Some(reservation) = reservation else {
            let job = move |worker: &mut Worker, topic: &TopicPath| {
                register(worker, topic, Origin::Client(role))
            };
            return self.call_unreserved(topic, job).await;
        };
        let version = self.call(Reach::of(&topic.name), move |worker| {
            let _held = reservation;
            register(worker, &topic, Origin::Reserved)
        });
        version.await?
    }
}

impl Worker {
    fn reserve_schema(
        &mut self,
        topic: &TopicPath,
        schema: &StoredSchema,
        role: Role,
        jobs: &Weak<Sender<Job>>,
    ) -> Result<Checked, Refusal> {
        let verdict = self.check_schema(topic, schema, Origin::Client(role))?;
        let is_new = matches!(verdict, Verdict::New);
        Ok(Checked {
            version: verdict.version(),
            reservation: is_new.then(|| self.reservations.reserve(topic, jobs)),
        })
    }
}

/// Returns the error for a producer whose initial subscription a policy forbids.
pub(crate) fn initial_subscription_refusal(cause: &RequestError) -> Refusal {
    Refusal::not_allowed(format!("cannot create the initial subscription: {cause}"))
}
