//! Creates and deletes topics, partitions and their subscriptions, all or nothing.
//!
//! An operation checks its preconditions, stores an [`Intent`], and then runs its steps. It runs on the
//! catalog thread, which also admits clients to partitions, so no client attaches halfway through and
//! an admin client that disconnects cannot cancel it.

use pelton_shard::broker::{InitialPosition, Resource, SkipTo, SubscriptionSettings, check_name};
use pelton_shard::log;
use pelton_shard::partition::Inherited;
use pelton_wire::ServerError;
use serde_json::Value;

use super::query::Query;
use super::queue::Reach;
use crate::catalog::policies::auto_creation::AutoCreation;
use crate::catalog::policies::is_dead_letter_target;
use crate::catalog::topics::intents::{Intent, Siblings};
use crate::catalog::{Worker, unfinished};
use crate::error::Refusal;
use crate::registry::NameGuard;
use crate::topic::TopicPath;

/// A change to a topic. `fences` keep new clients out; the caller has dealt with those attached here.
#[derive(Debug)]
pub(crate) enum Operation {
    /// Creates a topic without partitions.
    Create,
    /// Creates a topic with this many partitions.
    CreatePartitioned(u32),
    /// Raises the partition count.
    Grow(u32),
    /// Deletes all `partitions`, or with 0 the topic itself.
    Delete {
        partitions: u32,
        keep_schema: bool,
        force: bool,
        fences: Vec<NameGuard>,
    },
    /// Creates a subscription on every partition.
    Subscribe { name: String, earliest: bool },
    /// Deletes a subscription from all `partitions`.
    Unsubscribe {
        partitions: u32,
        name: String,
        force: bool,
        fences: Vec<NameGuard>,
    },
    /// Acks the oldest part of the backlog of each subscription, on all `partitions` or with 0 on the
    /// topic itself.
    Skip {
        partitions: u32,
        subscriptions: Vec<String>,
        to: SkipTo,
    },
    /// Only completes the topic's unfinished operation, if it has one.
    Resume,
}

/// The result of a change that has not failed.
#[derive(Debug)]
pub(crate) enum Outcome {
    Done,
    /// The object to be created already exists.
    Exists,
    /// The tenant or namespace to be deleted contains this namespace or topic.
    InUse(String),
    /// A limit leaves no room for the object to be created, for this reason.
    Full(String),
}

impl Worker {
    pub(in crate::catalog) fn operate(
        &mut self,
        topic: &TopicPath,
        operation: Operation,
    ) -> Result<Outcome, Refusal> {
        self.complete_earlier(&topic.parent)?;
        self.complete_earlier(&topic.name)?;
        let count = self.partitions.count(&topic.name);
        match operation {
            Operation::Resume => Ok(Outcome::Done),
            Operation::Skip {
                partitions,
                subscriptions,
                to,
            } => {
                let mut targets = self
                    .shards
                    .plan_skip(topic, partitions, &subscriptions, to)?;
                targets.extend(self.plan_skip_elsewhere(topic, subscriptions, to)?);
                if targets.is_empty() {
                    return Ok(Outcome::Done);
                }
                match self.commit(topic, Intent::Skip(targets.clone()), Vec::new()) {
                    // Skipping is how an operator frees a full disk, so it must work without an intent.
                    Err(_)
                        if self.intents.get(&topic.name).is_none()
                            && !self.placement().is_spread(&topic.name) =>
                    {
                        self.shards.skip(topic, &targets).map(|()| Outcome::Done)
                    }
                    result => result,
                }
            }
            Operation::Create if self.partitions.contains(topic) => {
                self.repair(&topic.parent).map(|()| Outcome::Done)
            }
            Operation::Create | Operation::CreatePartitioned(_)
                if count > 0 || self.shards.exists(topic)? =>
            {
                Ok(Outcome::Exists)
            }
            Operation::Create => {
                // Only an operator may give a topic the name of a partition that no count covers.
                let has_count = self.partitions.count(&topic.parent) > 0;
                match self.admit(topic, true) {
                    Err(it) if it.code == ServerError::TopicNotFound && !has_count => {}
                    admitted => admitted?,
                }
                match self.check_topic_room(topic, 1) {
                    Err(it) if it.code == ServerError::NotAllowed => {
                        return Ok(Outcome::Full(it.text));
                    }
                    checked => checked?,
                }
                self.partitions.note(topic);
                self.create_missing(std::slice::from_ref(topic), &Inherited::default())?;
                Ok(Outcome::Done)
            }
            Operation::Grow(_)
            | Operation::Delete {
                partitions: 1.., ..
            } if count == 0 => Err(no_topic(topic)),
            Operation::CreatePartitioned(to) | Operation::Grow(to) => self.grow(topic, to),
            Operation::Delete { partitions, .. } | Operation::Unsubscribe { partitions, .. }
                if partitions > 0 && partitions != count =>
            {
                Err(Refusal::not_allowed(
                    "the partition count changed during the request; try again",
                ))
            }
            Operation::Delete {
                partitions,
                keep_schema,
                force,
                fences,
            } => {
                let siblings = self.read_siblings(topic)?;
                if partitions == 0
                    && (self.placement().is_spread(&topic.name) || !self.shards.exists(topic)?)
                {
                    return Err(no_topic(topic));
                }
                let has_records = self.has_scope(&topic.name) || self.schemas.has(&topic.parent);
                if partitions == 0 && !force && !has_records && !self.partitions.contains(topic) {
                    // A single step needs no intent, and so no extra space on a full disk.
                    return self
                        .shards
                        .delete(std::slice::from_ref(topic))
                        .map(|()| Outcome::Done);
                }
                let intent = Intent::Delete {
                    partitions,
                    keep_schema,
                    siblings,
                };
                self.commit_deletion(topic, intent, force, fences)
            }
            Operation::Subscribe { name, earliest } => {
                check_name(Resource::Subscription, &name)?;
                self.repair(&topic.name)?;
                let partitions = topic.partitions(0..count);
                let found = self.shards.find(&partitions)?;
                if found.is_empty() {
                    return Err(no_topic(topic));
                }
                let elsewhere = self.subscriptions_elsewhere(topic, count)?;
                let here = found.iter().map(|(_, it)| &it.subscriptions);
                if here.chain(&elsewhere).all(|it| it.contains(&name)) {
                    return Ok(Outcome::Exists);
                }
                // The limits are checked before the intent is stored. If a shard refused the
                // subscription afterwards, the operation would be retried forever.
                let mut refusals = self.policies.subscription_refusals(&found, &name);
                refusals.extend(self.ask_peers(topic, &Query::SubscriptionRefusals(name.clone()))?);
                if let Some(reason) = refusals.into_iter().next() {
                    return Ok(Outcome::Full(reason));
                }
                self.commit(topic, Intent::Subscribe { name, earliest }, Vec::new())
            }
            Operation::Unsubscribe {
                name,
                force,
                fences,
                ..
            } => {
                if !self
                    .inherited(topic, count)?
                    .subscriptions()
                    .contains(&name)
                {
                    return Err(Refusal::new(
                        ServerError::SubscriptionNotFound,
                        format!("no subscription {name:?}"),
                    ));
                }
                self.commit_deletion(topic, Intent::Unsubscribe { name }, force, fences)
            }
        }
    }

    /// Creates a topic with the partition count of its namespace or else `count`, unless it exists or
    /// cannot have that many partitions.
    pub(in crate::catalog) fn auto_partition(
        &mut self,
        topic: &TopicPath,
        count: u32,
    ) -> Result<u32, Refusal> {
        self.namespaces.check(&self.policies, topic.namespace())?;
        // The count is stored in the last step of a creation. Until then it is 0, which would tell
        // the client that the topic has no partitions.
        if let Some(Intent::Grow { .. }) = self.intents.get(&topic.name) {
            self.complete(&topic.name)?;
        }
        let policy = self.policies.auto_creation(topic);
        let count = policy.map_or(count, |it| it.partitions());
        // A consumer may open a dead-letter topic before the policy that feeds it is set.
        if !topic.has_dead_letter_suffix() && self.check_growth(topic, count).is_ok() {
            self.operate(topic, Operation::CreatePartitioned(count))?;
        }
        Ok(self.partitions.count(&topic.name))
    }

    /// Checks that a client may attach to `topic`, which exists or may be created if `exists` is set.
    pub(super) fn admit_client(&mut self, topic: &TopicPath, exists: bool) -> Result<(), Refusal> {
        self.namespaces.check(&self.policies, topic.namespace())?;
        self.admit(topic, exists)?;
        let policy = self.policies.auto_creation(topic);
        if policy.is_some_and(|it| !it.is_allowed()) && !self.shards.exists(topic)? {
            return Err(AutoCreation::refusal(topic));
        }
        Ok(())
    }

    fn admit(&mut self, topic: &TopicPath, exists: bool) -> Result<(), Refusal> {
        check_name(Resource::Topic, &topic.name)?;
        self.placement().check_held(topic)?;
        self.intents
            .check_client(topic, self.partitions.contains(topic))?;
        if self.partitions.contains(topic) && !self.shards.exists(topic)? {
            return self.repair(&topic.parent);
        }
        match self.partitions.admit(topic, exists) {
            // The library and earlier releases can create a topic that is named like a partition.
            Err(_) if self.shards.exists(topic)? => {
                self.partitions.note(topic);
                Ok(())
            }
            admitted => admitted,
        }
    }

    /// Retries unfinished work. A failure is not fatal: on a full disk, consumers must still be served.
    pub(in crate::catalog) fn retry(&mut self) {
        let mut has_failed = false;
        for topic in self.intents.topics() {
            if !self.queue.is_held(&Reach::of(&topic))
                && let Err(refusal) = self.complete(&topic)
            {
                has_failed = true;
                log!(
                    WARN,
                    "operation_unfinished",
                    "operation on {topic:?}: {}",
                    refusal.text
                );
            }
        }
        for topic in self.creator.take_unrepaired() {
            let is_held = self.queue.is_held(&Reach::of(&topic));
            if is_held || self.repair(&topic).is_err() {
                has_failed |= !is_held;
                self.creator.defer_repair(topic);
            }
        }
        let pending = self.policies.pending();
        let results = pending
            .iter()
            .map(|scope| match self.queue.is_held(&Reach::of(scope)) {
                true => Ok(()),
                false => self.propagate_policies(scope),
            });
        if let Some(refusal) = Vec::from_iter(results.filter_map(Result::err)).first() {
            has_failed = true;
            log!(
                WARN,
                "operation_unfinished",
                "a policy is not yet applied to every topic: {}",
                refusal.text
            );
        }
        self.published.retries.record(has_failed);
    }

    /// Creates declared partitions that do not exist: those held in memory before a restart, and those
    /// of older versions, which created a partition on first use.
    pub(in crate::catalog) fn repair_all(&mut self) {
        for topic in &Vec::from_iter(self.partitions.topics().cloned()) {
            if self.placement().is_spread(topic) {
                if self.repair(topic).is_err() {
                    self.creator.defer_repair(topic.clone());
                }
            } else if self.intents.get(topic).is_none()
                && let Err(refusal) = self.repair(topic)
            {
                log!(
                    WARN,
                    "operation_unfinished",
                    "cannot create the missing partitions of {topic:?}: {}",
                    refusal.text
                );
            }
        }
    }

    fn repair(&mut self, topic: &str) -> Result<(), Refusal> {
        self.repair_with(topic, None)
    }

    /// Creates the missing partitions of a topic, with the subscriptions that the others have.
    ///
    /// For a spread topic, `siblings` is what its other shards reported earlier. They are asked again
    /// unless the topic is still at the same step.
    fn repair_with(&mut self, topic: &str, siblings: Option<Siblings>) -> Result<(), Refusal> {
        let (count, topic) = (self.partitions.count(topic), TopicPath::parse(topic)?);
        if self.placement().is_spread(&topic.name)
            && !self.creator.lacks_partitions(&self.partitions, &topic)?
        {
            return Ok(());
        }
        let mut partitions = self.placement().held(&topic, 0..count);
        let before = self.placement().get(&topic.name);
        // Older versions declared partitions whose names no topic can have.
        partitions.retain(|it| check_name(Resource::Topic, &it.name).is_ok());
        let siblings = siblings.filter(|it| it.step == before.step);
        // A non-persistent partition keeps no messages, so it need not wait for other shards.
        let mut inherited = match topic.persistent && siblings.is_none() {
            true => self.inherited(&topic, count)?,
            false => self.inherited_here(&topic, count)?,
        };
        if let Some(siblings) = siblings {
            inherited.add_subscriptions(siblings.subscriptions);
            inherited.narrow_settings(siblings.settings);
        }
        if self.placement().get(&topic.name) != before {
            return Err(Refusal::not_ready(
                "the topic has changed during its repair",
            ));
        }
        self.create_missing(&partitions, &inherited)?;
        self.in_batches(&partitions, |it, batch| it.shards.announce(batch))
    }

    /// Dead letters go to a single topic, which clients cannot reach if its name has partitions.
    pub(in crate::catalog) fn check_dead_letter(
        &self,
        scope: &str,
        policy: &Value,
    ) -> Result<(), Refusal> {
        if let Some(Ok(topic)) = policy["topic"].as_str().map(TopicPath::parse) {
            if let Some(Intent::Grow { .. }) = self.intents.get(&topic.name) {
                let text = format!(
                    "the dead-letter topic {:?} is getting partitions",
                    topic.name
                );
                return Err(Refusal::not_allowed(text));
            }
            return match self.partitions.admit(&topic, true) {
                Err(_) if topic.partition.is_some() && self.shards.exists(&topic)? => Ok(()),
                admitted => admitted,
            };
        }
        let mut partitioned = self
            .partitions
            .topics()
            .flat_map(|name| TopicPath::parse(name));
        match partitioned.find(|topic| is_dead_letter_target(scope, policy, topic)) {
            Some(topic) => Err(Refusal::not_allowed(format!(
                "the default dead-letter topic {:?} has partitions; set another topic in deadLetter",
                topic.name
            ))),
            None => Ok(()),
        }
    }

    fn check_growth(&self, topic: &TopicPath, to: u32) -> Result<(), Refusal> {
        self.partitions.check_growth(topic, to)?;
        if self.partitions.count(&topic.name) == 0 && self.policies.sends_dead_letters_to(topic) {
            return Err(Refusal::not_allowed(format!(
                "topic {:?} is the target of a deadLetter policy and cannot have partitions",
                topic.name
            )));
        }
        Ok(())
    }

    fn grow(&mut self, topic: &TopicPath, to: u32) -> Result<Outcome, Refusal> {
        self.check_growth(topic, to)?;
        let from = self.partitions.count(&topic.name);
        self.check_topic_room(topic, to - from)?;
        let settings = SubscriptionSettings::default();
        self.commit(topic, Intent::Grow { from, to, settings }, Vec::new())
    }

    /// Without `force`, fails if a client is attached on another shard.
    fn commit_deletion(
        &mut self,
        topic: &TopicPath,
        intent: Intent,
        force: bool,
        fences: Vec<NameGuard>,
    ) -> Result<Outcome, Refusal> {
        self.behind_fence(topic, intent.fence(), |it| {
            if !force {
                it.ask_peers::<()>(topic, &Query::CheckUnused)?;
            }
            it.commit(topic, intent, fences)
        })
    }

    /// Stores an intent and runs its steps. `fences` stay in place until the last step has succeeded.
    pub(super) fn commit(
        &mut self,
        topic: &TopicPath,
        intent: Intent,
        fences: Vec<NameGuard>,
    ) -> Result<Outcome, Refusal> {
        self.spread
            .involves_peers(&self.partitions, topic, &intent)?;
        // While the operation runs, clients must ask to be admitted, so that it can keep them out.
        self.published.set_any_partitioned(true);
        self.intents
            .insert(&self.store, &topic.name, intent, fences)?;
        self.complete(&topic.name).map(|()| Outcome::Done)
    }

    /// Completes a topic's unfinished operation before a new request.
    ///
    /// The error of [`Self::complete`] says that a change is committed, and the client would take that
    /// for its own. A spread topic can wait long for another shard, so it gets a different error.
    pub(super) fn complete_earlier(&mut self, topic: &str) -> Result<(), Refusal> {
        match self.complete(topic) {
            Err(_) if self.placement().is_spread(topic) => Err(Refusal::not_ready(format!(
                "an earlier change of {topic} waits for a logical shard; see `pelton cluster status`, and try again"
            ))),
            result => result,
        }
    }

    /// Runs the steps of a topic's stored intent, if it has one, and then removes the intent.
    pub(in crate::catalog) fn complete(&mut self, topic: &str) -> Result<(), Refusal> {
        let Some(intent) = self.intents.get(topic).cloned() else {
            return Ok(());
        };
        self.run_everywhere(&TopicPath::parse(topic)?, intent)
            .and_then(|()| self.intents.remove(&self.store, topic))
            .map_err(|refusal| unfinished(&refusal))
    }

    /// Runs the steps for the partitions on this server.
    pub(super) fn run_steps(&mut self, topic: &TopicPath, intent: Intent) -> Result<(), Refusal> {
        let all = topic.partitions(0..self.partitions.count(&topic.name));
        match intent {
            Intent::Sync => Ok(()),
            Intent::Skip(targets) => self.shards.skip(topic, &targets),
            Intent::Grow { from, to, .. } => {
                let (new, inherited) = (topic.partitions(from..to), self.inherited(topic, from)?);
                self.create_missing(&new, &inherited)?;
                let inherited = self.inherited(topic, from)?;
                self.in_batches(&new, |it, batch| it.shards.catch_up(batch, &inherited))?;
                self.in_batches(&topic.partitions(0..to), |it, batch| {
                    it.shards.announce(batch)
                })?;
                // Last, because producers may use the new partitions from here on. The library may
                // have added more since a crash.
                let to = to.max(self.partitions.count(&topic.name));
                self.partitions.grow(&self.store, topic, to).map(drop)
            }
            Intent::Delete {
                partitions,
                keep_schema,
                ..
            } => self.delete(topic, partitions, keep_schema),
            Intent::Subscribe { name, earliest } => {
                let initial = match earliest {
                    true => InitialPosition::Earliest,
                    false => InitialPosition::Latest,
                };
                self.in_batches(&all, |it, batch| it.shards.subscribe(batch, &name, initial))?;
                self.declared
                    .declare(&self.store, &self.partitions, topic, &name)
                    .map(drop)
            }
            Intent::Unsubscribe { name } => {
                self.in_batches(&all, |it, batch| {
                    it.shards.unsubscribe(batch, |sub| sub == name)
                })?;
                self.declared
                    .forget(&self.store, &self.partitions, topic, &name)
            }
        }
    }

    fn delete(
        &mut self,
        topic: &TopicPath,
        partitions: u32,
        keep_schema: bool,
    ) -> Result<(), Refusal> {
        let topics = topic.or_partitions(partitions);
        if self.delete_all(&topics).is_err() {
            // A producer that waits for backlog space cannot close until the subscriptions are gone.
            self.in_batches(&topics, |it, batch| it.shards.unsubscribe(batch, |_| true))?;
            self.delete_all(&topics)?;
        }
        self.remove_records(topic, partitions, keep_schema)
    }

    fn delete_all(&mut self, topics: &[TopicPath]) -> Result<(), Refusal> {
        self.in_batches(topics, |it, batch| it.shards.delete(batch))
    }

    /// Removes what the catalog knows of a topic that the shards have deleted.
    pub(super) fn remove_records(
        &mut self,
        topic: &TopicPath,
        partitions: u32,
        keep_schema: bool,
    ) -> Result<(), Refusal> {
        if partitions > 0 {
            self.partitions.remove(&self.store, topic)?;
        }
        for deleted in topic.or_partitions(partitions).iter().chain([topic]) {
            if self.partitions.count(&deleted.name) == 0 {
                if partitions > 0 && self.has_scope(&deleted.name) {
                    self.pause(Reach::of(&topic.name));
                }
                self.remove_scope(&deleted.name)?;
            }
        }
        if self.partitions.count(&topic.parent) > 0 {
            // Producers still route to a partition that was deleted on its own, so it comes back empty.
            let siblings = match self.intents.get(&topic.name) {
                Some(Intent::Delete { siblings, .. }) => siblings.clone(),
                _ => None,
            };
            return self.repair_with(&topic.parent, siblings);
        }
        match keep_schema {
            true => Ok(()),
            false => self.purge_unused_schemas(topic),
        }
    }

    pub(super) fn purge_unused_schemas(&mut self, topic: &TopicPath) -> Result<(), Refusal> {
        let family = self.partitions.family(&TopicPath::parse(&topic.parent)?);
        if self.schemas.has(&topic.parent) && self.shards.find(&family)?.is_empty() {
            self.schemas.purge(&self.store, &topic.parent)?;
        }
        Ok(())
    }

    /// Creates those of `topics` that do not exist, and applies the policies to all of them.
    pub(super) fn create_missing(
        &mut self,
        topics: &[TopicPath],
        inherited: &Inherited,
    ) -> Result<(), Refusal> {
        self.in_batches(topics, |it, batch| {
            it.creator.create(&it.partitions, batch, inherited)?;
            it.policies.apply(batch)
        })
    }
}

pub(super) fn no_topic(topic: &TopicPath) -> Refusal {
    Refusal::new(
        ServerError::TopicNotFound,
        format!("no topic {:?}", topic.name),
    )
}
