//! A shard's part in the operations that the home of a spread topic [coordinates](super::home).
//!
//! These jobs run even while another job of their namespace waits, and call no other shard. So two
//! homes that call each other cannot deadlock.

use std::collections::BTreeSet;
use std::sync::Arc;

use pelton_shard::broker::{RequestError, Resource, SkipTo};
use pelton_shard::{ReplyFrom, log};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::queue::Reach;
use crate::catalog::placement::{Fence, Spread};
use crate::catalog::policies::Values;
use crate::catalog::topics::intents::Intent;
use crate::catalog::{Catalog, Worker};
use crate::error::Refusal;
use crate::properties::Properties;
use crate::registry::{OwnerRequest, Registration};
use crate::topic::TopicPath;

/// A deletion closes consumers, then producers, and then deletes.
const STEP_ATTEMPTS: usize = 3;

/// The home's state of a topic, and an idempotent change to its partitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(in crate::catalog) record: Spread,
    pub(in crate::catalog) policies: Values,
    pub(in crate::catalog) intent: Intent,
    /// The subscriptions of new partitions.
    pub(in crate::catalog) subscriptions: BTreeSet<String>,
}

/// A question about the partitions that a shard holds. Each answer is a list.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    /// The durable subscriptions of each partition below this number.
    Subscriptions(u32),
    /// The settings of subscriptions that all have in common.
    SubscriptionSettings,
    /// The reasons for which their limits forbid a new subscription of this name.
    SubscriptionRefusals(String),
    /// Whether this partition, or with `None` any, has a producer or has had a message.
    IsWritten(Option<i32>),
    /// Whether each is due for deletion.
    IsInactive,
    /// Fails if a client is attached behind the fence.
    CheckUnused,
    /// The targets of a skip to a publish time, or to the end.
    PlanSkip {
        subscriptions: Vec<String>,
        unix_ms: Option<u64>,
    },
}

impl Query {
    /// Returns whether an operation goes ahead without the answer of a node that is too old to know
    /// the query. Otherwise it would fail for the duration of an upgrade.
    pub(in crate::catalog) fn is_optional(&self) -> bool {
        matches!(
            self,
            Query::SubscriptionSettings | Query::SubscriptionRefusals(_)
        )
    }
}

enum Progress {
    Done,
    /// The step must run again once these clients are closed.
    Blocked(Vec<ReplyFrom<bool>>),
}

impl Catalog {
    /// Runs a step, unless this shard has seen a later one.
    pub(crate) async fn step(&self, topic: TopicPath, step: Step) -> Result<(), Refusal> {
        for _ in 0..STEP_ATTEMPTS {
            let (topic, step) = (topic.clone(), step.clone());
            match self
                .call_for_peer(move |it| it.step(&topic, step))
                .await??
            {
                Progress::Done => return Ok(()),
                Progress::Blocked(closing) => {
                    for closed in closing {
                        closed.await?;
                    }
                }
            }
        }
        Err(Refusal::not_ready("clients are still being closed"))
    }

    pub(crate) async fn query(&self, topic: TopicPath, query: Query) -> Result<Value, Refusal> {
        self.call_for_peer(move |it| it.answer(&topic, query))
            .await?
    }

    fn call_for_peer<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Worker) -> Result<T, Refusal> + Send + 'static,
    ) -> ReplyFrom<Result<T, Refusal>> {
        self.call(Reach::Nothing, |worker| {
            // Without its queue the worker does not pause, so no other step can overtake this one.
            let queue = std::mem::take(&mut worker.queue);
            let result = job(worker);
            worker.queue = queue;
            result
        })
    }
}

impl Worker {
    /// Stores a topic's record, and sets or lifts its fence.
    pub(in crate::catalog) fn put_spread(
        &mut self,
        topic: &TopicPath,
        record: Spread,
    ) -> Result<(), Refusal> {
        self.placement().put(&self.store, &topic.name, record)?;
        self.update_fence(topic);
        Ok(())
    }

    pub(in crate::catalog) fn update_fence(&mut self, topic: &TopicPath) {
        let subscription = match self.placement().get(&topic.name).fence {
            None => return drop(self.spread_fences.remove(&topic.name)),
            Some(Fence::Topic) => None,
            Some(Fence::Subscription(name)) => Some(name),
        };
        let fence = |it: &TopicPath| self.registry.fence(&it.name, subscription.as_deref());
        let claims = self.held(topic).iter().map(fence).collect();
        self.spread_fences.insert(topic.name.clone(), claims);
    }

    fn step(&mut self, topic: &TopicPath, step: Step) -> Result<Progress, Refusal> {
        let (name, number) = (&topic.name, step.record.step);
        let seen = self.placement().get(name).step;
        if number < seen {
            let text = format!("refused step {number} of {name:?}, which is at step {seen}");
            log!(WARN, "late_step", "{text}");
            return Err(Refusal::not_ready(text));
        }
        self.put_spread(topic, step.record)?;
        if !step.policies.is_empty() {
            self.announce_policies();
        }
        self.policies.copy(&self.store, name, step.policies)?;
        self.producers.apply_rates(&self.policies, name);
        let held = self.held(topic);
        if let Intent::Unsubscribe { name } = &step.intent {
            self.reset_expiry(&held, name);
        }
        match step.intent {
            Intent::Grow { from, to, settings } => {
                let mut inherited = self.inherited_here(topic, from)?;
                inherited.add_subscriptions(step.subscriptions);
                inherited.narrow_settings([settings]);
                self.create_missing(&held, &inherited)?;
                self.shards
                    .catch_up(&topic.partitions(from..to), &inherited)?;
                self.partitions.grow(&self.store, topic, to)?;
            }
            Intent::Delete { .. } | Intent::Unsubscribe { .. }
                if !self.fenced_clients(topic).concat().is_empty() =>
            {
                return self.close_clients(topic).map(Progress::Blocked);
            }
            Intent::Delete { .. } => self.delete_held(topic, &held)?,
            Intent::Sync => self.apply_policies(&held)?,
            // The repair may have read the subscriptions of the other shards already.
            Intent::Subscribe { .. } | Intent::Unsubscribe { .. }
                if self.lacks_partitions(topic)? =>
            {
                return Err(Refusal::not_ready(
                    "a deleted partition is being created again",
                ));
            }
            intent => self.run_steps(topic, intent)?,
        }
        Ok(Progress::Done)
    }

    fn answer(&mut self, topic: &TopicPath, query: Query) -> Result<Value, Refusal> {
        let (mut held, record) = (self.held(topic), self.placement().get(&topic.name));
        Ok(match query {
            Query::Subscriptions(count) => {
                let partitions = self.placement().held(topic, 0..count);
                let found = self.shards.find(&partitions)?.into_iter();
                found.map(|(_, it)| it.subscriptions).collect()
            }
            Query::SubscriptionSettings => {
                let inherited = self.inherited_here(topic, record.partitions)?;
                json!(inherited.subscription_settings().as_slice())
            }
            Query::SubscriptionRefusals(name) => {
                json!(self.subscription_refusals(&self.shards.find(&held)?, &name))
            }
            Query::IsWritten(only) => {
                held.retain(|it| only.is_none() || it.partition == only);
                json!([self.is_any_written(&held)?])
            }
            Query::IsInactive => {
                let each = held.iter().map(|it| self.is_inactive(it));
                each.collect::<Result<_, _>>()?
            }
            Query::CheckUnused => {
                let (what, name) = match record.fence {
                    Some(Fence::Subscription(name)) => (Resource::Subscription, name),
                    _ => (Resource::Topic, topic.name.clone()),
                };
                match self.fenced_clients(topic).concat().len() {
                    0 => json!([]),
                    users => return Err(RequestError::InUse { what, name, users }.into()),
                }
            }
            Query::PlanSkip {
                subscriptions,
                unix_ms,
            } => {
                let to = unix_ms.map_or(SkipTo::End, |unix_ms| SkipTo::PublishedAt { unix_ms });
                json!((self.shards).plan_skip(topic, record.partitions, &subscriptions, to)?)
            }
        })
    }

    pub(in crate::catalog) fn held(&self, topic: &TopicPath) -> Vec<TopicPath> {
        let count = self.placement().get(&topic.name).partitions;
        self.placement().held(topic, 0..count)
    }

    /// Returns the consumers and the producers that were there before the fence.
    fn fenced_clients(&self, topic: &TopicPath) -> [Vec<Arc<Registration>>; 2] {
        let (mut consumers, mut producers) = (Vec::new(), Vec::new());
        let fence = self.placement().get(&topic.name).fence;
        for TopicPath { name, .. } in &self.held(topic) {
            if let Some(Fence::Subscription(subscription)) = &fence {
                consumers.extend(self.registry.consumers().of(name, subscription));
            } else {
                consumers.extend(self.registry.consumers().of_topic(name));
                producers.extend(self.registry.producers().of_topic(name));
            }
        }
        [consumers, producers]
    }

    /// Closes the consumers, or if there are none, the producers.
    fn close_clients(&self, topic: &TopicPath) -> Result<Vec<ReplyFrom<bool>>, Refusal> {
        let [mut clients, producers] = self.fenced_clients(topic);
        if clients.is_empty() && !producers.is_empty() {
            // A producer that waits for backlog space cannot close until the subscriptions are gone.
            self.shards.unsubscribe(&self.held(topic), |_| true)?;
            clients = producers;
        }
        let close = |client| self.registry.request(client, OwnerRequest::Close);
        Ok(clients.into_iter().map(close).collect())
    }

    /// Leaves the permissions to the home, since all shards share them.
    fn delete_held(&mut self, topic: &TopicPath, held: &[TopicPath]) -> Result<(), Refusal> {
        // First, so that a new owner does not repair the deleted partitions.
        self.partitions.remove(&self.store, topic)?;
        self.shards.delete(held)?;
        for TopicPath { name, .. } in held.iter().chain([topic]) {
            self.properties.put(&self.store, name, Properties::new())?;
            self.policies.remove(&self.store, &[name])?;
        }
        self.end_spread(topic)
    }

    pub(in crate::catalog) fn end_spread(&mut self, topic: &TopicPath) -> Result<(), Refusal> {
        let step = self.placement().get(&topic.name).step;
        self.put_spread(
            topic,
            Spread {
                step,
                ..Spread::default()
            },
        )
    }
}
