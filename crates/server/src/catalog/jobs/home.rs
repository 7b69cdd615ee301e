//! Extends the operations on a spread topic from its home to the [other shards](super::peer).
//!
//! The home stores an [`Intent`] as for any topic, and sends its steps until every shard has run them.
//! It stores each step's number before it sends the step. A deposed owner can store nothing, so the
//! steps of its successor have higher numbers, and a shard that has seen one refuses the old owner's.

use std::collections::BTreeSet;

use pelton_shard::broker::SkipTo;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::peer::{Query, Step};
use super::queue::Reach;
use crate::call::{Call, is_unknown};
use crate::catalog::Worker;
use crate::catalog::placement::{Fence, Spread};
use crate::catalog::shards::skip::Target;
use crate::catalog::topics::intents::Intent;
use crate::error::Refusal;
use crate::topic::TopicPath;

impl Worker {
    /// Returns whether an operation involves other shards. Fails if it cannot succeed now.
    pub(in crate::catalog) fn check_spread(
        &self,
        topic: &TopicPath,
        intent: &Intent,
    ) -> Result<bool, Refusal> {
        let Some(member) = self.placement().member() else {
            return Ok(false);
        };
        let mut count = self.placement().get(&topic.name).partitions;
        if let Intent::Grow { from, to, .. } = *intent
            && (count > 0 || (from == 0 && member.cluster.spreads_partitions()))
        {
            // A topic that is named like a partition becomes one, and its messages cannot move.
            let mut namesakes = self.partitions.family(topic);
            namesakes.retain(|_| count == 0);
            namesakes.extend(topic.partitions(count..to));
            match self.shards.find(&namesakes)?.first() {
                None => count = to,
                Some(_) if count == 0 => {}
                Some((TopicPath { name, .. }, _)) => {
                    return Err(Refusal::not_allowed(format!(
                        "topic {name} exists and is not a partition; delete it first"
                    )));
                }
            }
        }
        for shard in member.spread_peers(&topic.name, count) {
            member.locate(shard, &topic.name)?;
        }
        Ok(count > 0)
    }

    /// Runs a committed operation on every shard that it involves.
    pub(in crate::catalog) fn run_everywhere(
        &mut self,
        topic: &TopicPath,
        intent: Intent,
    ) -> Result<(), Refusal> {
        let (record, none) = (self.placement().get(&topic.name), BTreeSet::new());
        // A shard that is down must not keep the fences of the others in place.
        if !matches!(intent, Intent::Sync) && !self.check_spread(topic, &intent)? {
            return self.run_steps(topic, intent);
        }
        if let Intent::Grow { from, to, .. } = intent {
            return self.grow_everywhere(topic, from, to, intent);
        }
        let fence = intent.fence();
        self.send_step(topic, Spread { fence, ..record }, &intent, &none)?;
        self.run_steps(topic, intent.clone())?;
        match intent {
            Intent::Delete { .. } => self.end_spread(topic),
            Intent::Unsubscribe { .. } => {
                // Once a fence is lifted, the deletion must not be repeated.
                self.begin_sync(topic)?;
                self.run_everywhere(topic, Intent::Sync)
            }
            _ => Ok(()),
        }
    }

    fn grow_everywhere(
        &mut self,
        topic: &TopicPath,
        from: u32,
        to: u32,
        intent: Intent,
    ) -> Result<(), Refusal> {
        let mut sent = None;
        // Twice, because clients may subscribe while the partitions are created.
        for _ in 0..2 {
            let inherited = self.inherited(topic, from)?;
            let subscriptions = inherited.subscriptions().clone();
            if sent.as_ref() != Some(&subscriptions) {
                let mut record = self.placement().get(&topic.name);
                if std::mem::replace(&mut record.partitions, to) == 0 {
                    record.incarnation = record.step + 1;
                }
                let settings = inherited
                    .subscription_settings()
                    .cloned()
                    .unwrap_or_default();
                let intent = Intent::Grow { from, to, settings };
                self.send_step(topic, record, &intent, sent.insert(subscriptions))?;
            }
        }
        // The home's share of a rate has changed.
        self.apply_policies(&self.held(topic))?;
        self.run_steps(topic, intent)
    }

    /// Fences every shard of a spread topic first. The fences are lifted unless `check_and_commit`
    /// commits a deletion.
    pub(in crate::catalog) fn behind_fence<T>(
        &mut self,
        topic: &TopicPath,
        fence: Option<Fence>,
        check_and_commit: impl FnOnce(&mut Worker) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        self.synced(topic, |it| {
            if it.placement().is_spread(&topic.name) {
                let record = Spread {
                    fence,
                    ..it.placement().get(&topic.name)
                };
                it.send_step(topic, record, &Intent::Sync, &BTreeSet::new())?;
            }
            check_and_commit(it)
        })
    }

    /// Changes the policies of a namespace or topic, and copies those of a spread topic to its shards.
    pub(in crate::catalog) fn change_policies(
        &mut self,
        scope: &str,
        change: impl FnOnce(&mut Worker) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        if !self.placement().is_spread(scope) {
            return change(self);
        }
        self.complete_earlier(scope)?;
        self.synced(&TopicPath::parse(scope)?, change)
    }

    /// Follows `change` by [`Intent::Sync`], even after a crash, unless it commits another intent.
    fn synced<T>(
        &mut self,
        topic: &TopicPath,
        change: impl FnOnce(&mut Worker) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        if self.check_spread(topic, &Intent::Sync)? {
            self.begin_sync(topic)?;
        }
        let result = change(self);
        let synced = match self.intents.get(&topic.name) {
            Some(Intent::Sync) => self.complete(&topic.name),
            _ => Ok(()),
        };
        result.and_then(|it| synced.map(|()| it))
    }

    fn begin_sync(&mut self, topic: &TopicPath) -> Result<(), Refusal> {
        let mut record = self.placement().get(&topic.name);
        record.step += 1;
        self.put_spread(topic, record)?;
        (self.intents).insert(&self.store, &topic.name, Intent::Sync, Vec::new())
    }

    pub(in crate::catalog) fn plan_skip_elsewhere(
        &mut self,
        topic: &TopicPath,
        subscriptions: Vec<String>,
        to: SkipTo,
    ) -> Result<Vec<Target>, Refusal> {
        let unix_ms = match to {
            SkipTo::End => None,
            SkipTo::PublishedAt { unix_ms } => Some(unix_ms),
            // These address a single partition.
            SkipTo::Messages(_) | SkipTo::Through(_) => return Ok(Vec::new()),
        };
        self.ask_peers(
            topic,
            &Query::PlanSkip {
                subscriptions,
                unix_ms,
            },
        )
    }

    /// Joins the answers of the topic's other shards. There are none unless it is spread.
    pub(in crate::catalog) fn ask_peers<T: DeserializeOwned>(
        &mut self,
        topic: &TopicPath,
        query: &Query,
    ) -> Result<Vec<T>, Refusal> {
        if !self.placement().is_spread(&topic.name) {
            return Ok(Vec::new());
        }
        self.check_recovered()?;
        let call = Call::Query {
            topic: topic.name.clone(),
            query: json!(query),
        };
        let mut all = Vec::new();
        for answer in self.call_peers::<Vec<T>>(topic, &call)? {
            match answer {
                Err(refusal) if query.is_optional() && is_unknown(&refusal) => {}
                answer => all.extend(answer?),
            }
        }
        Ok(all)
    }

    fn send_step(
        &mut self,
        topic: &TopicPath,
        mut record: Spread,
        intent: &Intent,
        subscriptions: &BTreeSet<String>,
    ) -> Result<(), Refusal> {
        self.check_recovered()?;
        // A sync has its number already, and its retries must not fill the logs while a shard is down.
        if !matches!(intent, Intent::Sync) || record != self.placement().get(&topic.name) {
            record.step += 1;
        }
        self.put_spread(topic, record.clone())?;
        let step = json!(Step {
            record,
            policies: self.policies.values(&topic.name),
            intent: intent.clone(),
            subscriptions: subscriptions.clone(),
        });
        let call = Call::Step {
            topic: topic.name.clone(),
            step,
        };
        self.call_peers::<()>(topic, &call)?.into_iter().collect()
    }

    /// A takeover waits for no other shard, which may be starting too.
    fn check_recovered(&self) -> Result<(), Refusal> {
        match self.is_recovered {
            true => Ok(()),
            false => Err(Refusal::not_ready("the logical shard is starting")),
        }
    }

    /// Does not wait for a shard without an owner, because that would hold up the whole namespace.
    fn call_peers<T: DeserializeOwned>(
        &mut self,
        topic: &TopicPath,
        call: &Call,
    ) -> Result<Vec<Result<T, Refusal>>, Refusal> {
        let Some(member) = self.placement().member().cloned() else {
            return Ok(Vec::new());
        };
        let (mut served, mut unserved) = (Vec::new(), Ok(()));
        for shard in self.placement().peers(&topic.name) {
            unserved = unserved.and(
                member
                    .locate(shard, &topic.name)
                    .map(|_| served.push(shard)),
            );
        }
        let answers = self.pause_until(&Reach::of(&topic.name), member.answers(served, call));
        unserved.map(|()| answers)
    }
}
