//! Extends the operations on a spread topic from its home to the [other shards](super::peer).
//!
//! The home stores an [`Intent`] as for any topic, and sends its steps until every shard has run them.
//! It stores each step's number before it sends the step. A deposed owner can store nothing, so the
//! steps of its successor have higher numbers, and a shard that has seen one refuses the old owner's.
//!
//! A deletion first stores a fence in each shard, and is committed only if none has a client.

use std::collections::BTreeSet;

use pelton_shard::broker::SkipTo;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::peer::Step;
use super::query::Query;
use super::queue::Reach;
use crate::call::Call;
use crate::catalog::Worker;
use crate::catalog::placement::{Fence, Spread};
use crate::catalog::shards::skip::Target;
use crate::catalog::topics::intents::Intent;
use crate::error::Refusal;
use crate::topic::TopicPath;

impl Worker {
    /// Runs a committed operation on every shard that it involves.
    pub(super) fn run_everywhere(
        &mut self,
        topic: &TopicPath,
        intent: Intent,
    ) -> Result<(), Refusal> {
        let (record, none) = (self.placement().get(&topic.name), BTreeSet::new());
        // The check fails if any shard has no owner. A sync skips it, because it must still lift the
        // fences of the shards that are up.
        if !matches!(intent, Intent::Sync)
            && !self
                .spread
                .involves_peers(&self.partitions, topic, &intent)?
        {
            return self.run_steps(topic, intent);
        }
        if let Intent::Grow { from, to, .. } = intent {
            return self.grow_everywhere(topic, from, to, intent);
        }
        let fence = intent.fence();
        self.send_step(topic, Spread { fence, ..record }, &intent, &none)?;
        self.run_steps(topic, intent.clone())?;
        match intent {
            Intent::Delete { .. } => self.spread.end(&self.store, topic),
            Intent::Unsubscribe { .. } => {
                // Once a fence is lifted, clients can create the subscription again, and a retry of the
                // deletion would remove theirs. So the intent is replaced by a sync first.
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
        // A rate for the whole topic is divided by the partition count, so this shard's share has changed.
        self.apply_policies(&self.placement().all_held(topic))?;
        self.run_steps(topic, intent)
    }

    /// Fences every shard of a spread topic first. The fences are lifted unless `check_and_commit`
    /// commits a deletion.
    pub(super) fn behind_fence<T>(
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

    /// Runs `change`, and then copies a spread topic's policies to its other shards and lifts their fences.
    ///
    /// [`Intent::Sync`] is stored first, so that happens even after a crash. If `change` commits another
    /// intent, that one replaces the sync.
    fn synced<T>(
        &mut self,
        topic: &TopicPath,
        change: impl FnOnce(&mut Worker) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        if self
            .spread
            .involves_peers(&self.partitions, topic, &Intent::Sync)?
        {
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
        self.spread.put(&self.store, topic, record)?;
        (self.intents).insert(&self.store, &topic.name, Intent::Sync, Vec::new())
    }

    pub(super) fn plan_skip_elsewhere(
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
    pub(super) fn ask_peers<T: DeserializeOwned>(
        &mut self,
        topic: &TopicPath,
        query: &Query,
    ) -> Result<Vec<T>, Refusal> {
        if !self.placement().is_spread(&topic.name) {
            return Ok(Vec::new());
        }
        self.spread.check_recovered()?;
        let call = Call::Query {
            topic: topic.name.clone(),
            query: json!(query),
        };
        let mut all = Vec::new();
        for answer in self.call_peers::<Vec<T>>(topic, &call)? {
            all.extend(answer?);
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
        self.spread.check_recovered()?;
        // A sync got its number when it began. It is retried every second while a shard is down, and a
        // new number each time would be another write to the log of every shard.
        if !matches!(intent, Intent::Sync) || record != self.placement().get(&topic.name) {
            record.step += 1;
        }
        self.spread.put(&self.store, topic, record.clone())?;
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

    /// Calls those of the topic's other shards that have an owner, and then fails if any has none.
    /// Waiting for an owner would hold up all jobs of the namespace.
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
