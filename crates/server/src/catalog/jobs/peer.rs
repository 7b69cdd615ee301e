//! A shard's part in the operations that the home of a spread topic [coordinates](super::home).
//!
//! These jobs run even while another job of their namespace waits, and call no other shard. So two
//! homes that call each other cannot deadlock.

use std::collections::BTreeSet;

use pelton_shard::broker::{RequestError, Resource, SkipTo};
use pelton_shard::{ReplyFrom, log};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::query::Query;
use super::queue::Reach;
use crate::catalog::placement::{Fence, Spread};
use crate::catalog::policies::Values;
use crate::catalog::topics::intents::Intent;
use crate::catalog::{Catalog, Worker};
use crate::error::Refusal;
use crate::properties::Properties;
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
    fn step(&mut self, topic: &TopicPath, step: Step) -> Result<Progress, Refusal> {
        let (name, number) = (&topic.name, step.record.step);
        let seen = self.placement().get(name).step;
        if number < seen {
            let text = format!("refused step {number} of {name:?}, which is at step {seen}");
            log!(WARN, "late_step", "{text}");
            return Err(Refusal::not_ready(text));
        }
        self.spread.put(&self.store, topic, step.record)?;
        if !step.policies.is_empty() {
            self.published.announce_policies();
        }
        self.policies.copy(&self.store, name, step.policies)?;
        self.producers.apply_rates(&self.policies, name);
        let held = self.placement().all_held(topic);
        if let Intent::Unsubscribe { name } = &step.intent {
            self.expiry.reset(&held, name);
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
                if self.spread.count_fenced_clients(topic) > 0 =>
            {
                return self.spread.close_clients(topic).map(Progress::Blocked);
            }
            Intent::Delete { .. } => self.delete_held(topic, &held)?,
            Intent::Sync => self.apply_policies(&held)?,
            // A deleted partition is about to be created again, with the subscriptions that the other
            // shards had when they were asked. It would miss this change, so the home must retry.
            Intent::Subscribe { .. } | Intent::Unsubscribe { .. }
                if self.creator.lacks_partitions(&self.partitions, topic)? =>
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
        let (mut held, record) = (
            self.placement().all_held(topic),
            self.placement().get(&topic.name),
        );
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
                json!(
                    self.policies
                        .subscription_refusals(&self.shards.find(&held)?, &name)
                )
            }
            Query::IsWritten(only) => {
                held.retain(|it| only.is_none() || it.partition == only);
                json!([self.shards.is_any_written(&self.registry, &held)?])
            }
            Query::IsInactive => {
                let each = held
                    .iter()
                    .map(|it| self.expiry.is_inactive(&self.policies, it));
                each.collect::<Result<_, _>>()?
            }
            Query::CheckUnused => {
                let (what, name) = match record.fence {
                    Some(Fence::Subscription(name)) => (Resource::Subscription, name),
                    _ => (Resource::Topic, topic.name.clone()),
                };
                match self.spread.count_fenced_clients(topic) {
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

    /// Deletes the partitions on this shard and their records. All shards share the permissions, so the
    /// home removes those.
    fn delete_held(&mut self, topic: &TopicPath, held: &[TopicPath]) -> Result<(), Refusal> {
        // The count is removed first. After a crash, the next owner would otherwise find partitions
        // missing, and create them again.
        self.partitions.remove(&self.store, topic)?;
        self.shards.delete(held)?;
        for TopicPath { name, .. } in held.iter().chain([topic]) {
            self.properties.put(&self.store, name, Properties::new())?;
            self.policies.remove(&self.store, &[name])?;
        }
        self.spread.end(&self.store, topic)
    }
}
