//! Skips and expires backlogs, all or nothing.
//!
//! A shard acks a long backlog in parts. The target is resolved to a position first, so that repeating
//! the operation after a crash skips exactly the same messages.

use pelton_shard::ShardCall;
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{Reply, Request, SkipTo, SubscriptionOp, TopicId};
use serde::{Deserialize, Serialize};

use super::Shards;
use crate::error::Refusal;
use crate::topic::TopicPath;

/// The last entry that a subscription skips.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::catalog) struct Target {
    /// Set if the operation covers all partitions of its topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    partition: Option<u32>,
    subscription: String,
    ledger: u64,
    entry: u64,
    /// Whether the statistics count the messages as expired.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    expires: bool,
}

impl Shards {
    /// Resolves `to` for each subscription that has something to skip, on all `partitions` or with 0
    /// on the topic itself. Changes nothing.
    pub(in crate::catalog) fn plan_skip(
        &self,
        path: &TopicPath,
        partitions: u32,
        subscriptions: &[String],
        to: SkipTo,
    ) -> Result<Vec<Target>, Refusal> {
        let mut targets = Vec::new();
        for (index, path) in (0..).zip(path.or_partitions(partitions)) {
            let partition = (partitions > 0).then_some(index);
            targets.extend(self.plan_one(&path, partition, subscriptions, to)?);
        }
        Ok(targets)
    }

    fn plan_one(
        &self,
        path: &TopicPath,
        partition: Option<u32>,
        subscriptions: &[String],
        to: SkipTo,
    ) -> Result<Vec<Target>, Refusal> {
        let mut targets = Vec::new();
        let Some(topic) = self.id_of(path)? else {
            return Ok(targets);
        };
        for subscription in subscriptions {
            let (mut next, mut after) = (Some(to), None);
            while let Some(to) = next.take() {
                let plan = ShardCall::plan_skip(topic, subscription.clone(), to, after);
                if let [Some(plan)] = self.run([(path, plan)])?[..] {
                    next = plan.rest;
                    after = plan.last.or(after);
                }
            }
            targets.extend(after.map(|Position { ledger, entry }| Target {
                partition,
                subscription: subscription.clone(),
                ledger,
                entry,
                expires: matches!(to, SkipTo::PublishedAt { .. } | SkipTo::Through(_)),
            }));
        }
        Ok(targets)
    }

    /// Acks through each target, and waits until that is durable.
    pub(in crate::catalog) fn skip(
        &self,
        path: &TopicPath,
        targets: &[Target],
    ) -> Result<(), Refusal> {
        for targets in targets.chunk_by(|a, b| a.partition == b.partition) {
            match targets[0].partition {
                Some(index) => self.skip_one(&path.partitions(index..index + 1)[0], targets)?,
                None => self.skip_one(path, targets)?,
            }
        }
        Ok(())
    }

    fn skip_one(&self, path: &TopicPath, targets: &[Target]) -> Result<(), Refusal> {
        let Some(topic) = self.id_of(path)? else {
            return Ok(());
        };
        for &Target {
            ref subscription,
            ledger,
            entry,
            expires,
            ..
        } in targets
        {
            let to = SkipTo::Through(Position { ledger, entry });
            let op = match expires {
                true => SubscriptionOp::Expire(to),
                false => SubscriptionOp::Skip(to),
            };
            let skip = || Request::Subscription(topic, subscription.clone(), op.clone());
            while let [Some(Reply::Skipped { more: true, .. })] = self.run([(path, skip())])?[..] {}
        }
        let flush = |target: &Target| {
            Request::Subscription(
                topic,
                target.subscription.clone(),
                SubscriptionOp::FlushAcks,
            )
        };
        self.run(targets.iter().map(|target| (path, flush(target))))
            .map(drop)
    }

    fn id_of(&self, topic: &TopicPath) -> Result<Option<TopicId>, Refusal> {
        Ok(self
            .find(std::slice::from_ref(topic))?
            .pop()
            .map(|(_, found)| found.id))
    }
}
