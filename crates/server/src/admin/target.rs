//! The namespace, topic or subscription that a path names. None of them needs to exist.

use std::collections::BTreeSet;
use std::fmt;

use pelton_shard::broker::{
    FoundTopic, Request, SubscriptionOp, SubscriptionStats, TopicId, TopicStats,
};
use pelton_shard::{ShardHandle, partition};
use pelton_wire::Domain;

use super::call::call;
use super::context::Context;
use super::response::{self, HttpError, Result};
use crate::catalog::Operation;
use crate::properties::Properties;
use crate::topic::TopicPath;

/// The unvalidated segments of a namespace. Displays as `tenant/name`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Namespace<'a> {
    pub(super) tenant: &'a str,
    pub(super) name: &'a str,
}

impl Namespace<'_> {
    pub(super) fn validated(self) -> Result<String> {
        let name = self.to_string();
        pelton_wire::Namespace::parse(&name)
            .map_err(|error| HttpError::invalid(error.to_string()))?;
        Ok(name)
    }
}

impl fmt::Display for Namespace<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.tenant, self.name)
    }
}

/// A request that addresses a topic.
#[derive(Clone)]
pub(super) struct Topic<'a> {
    pub(super) cx: &'a Context,
    pub(super) path: TopicPath,
}

impl<'a> Topic<'a> {
    /// A `+` in the name is read as a space if only that topic exists.
    pub(super) async fn resolve(
        cx: &'a Context,
        domain: Domain,
        namespace: Namespace<'a>,
        local: &'a str,
    ) -> Result<Topic<'a>> {
        let parse = |local: &str| {
            TopicPath::parse(&format!("{}://{namespace}/{local}", domain.as_str()))
                .map(|path| Topic { cx, path })
        };
        let literal = parse(local)?;
        if let Some(spaced) = cx.request().form_decoded(local) {
            let spaced = parse(&spaced)?;
            if !literal.exists().await? && spaced.exists().await? {
                return Ok(spaced);
            }
        }
        Ok(literal)
    }

    /// Fails with 404 if the name is only that of a partitioned topic.
    pub(super) async fn unpartitioned(self) -> Result<Topic<'a>> {
        match self.partition_hint().await? {
            Some(hint) => Err(HttpError::not_found(hint)),
            None => Ok(self),
        }
    }

    /// Returns a message that names the partitions, if the name is only that of a partitioned topic.
    pub(super) async fn partition_hint(&self) -> Result<Option<String>> {
        let (name, count) = (&self.path.name, self.member_count().await?);
        if count == 0 {
            return Ok(None);
        }
        let [first, last] = [0, count - 1].map(|index| partition::name(name, index));
        Ok(Some(format!(
            "topic {name:?} has partitions; delete it at its /partitions path, and send this request to each of {first} to {last}"
        )))
    }

    /// Like [`Self::partition_count`], but 0 if the name is also that of a plain topic.
    pub(super) async fn member_count(&self) -> Result<u32> {
        match self.partition_count().await? {
            count if count > 0 && self.find().await.is_err() => Ok(count),
            _ => Ok(0),
        }
    }

    /// Returns the partitions, or the topic itself.
    pub(super) async fn members(&self) -> Result<Vec<Topic<'a>>> {
        let paths = self.path.or_partitions(self.member_count().await?);
        let member = |path| Topic { cx: self.cx, path };
        Ok(paths.into_iter().map(member).collect())
    }

    pub(super) async fn find(&self) -> Result<(&'a ShardHandle, FoundTopic)> {
        self.cx.find(&self.path.name).await
    }

    pub(super) async fn exists(&self) -> Result<bool> {
        Ok(self.partition_count().await? > 0 || self.find().await.is_ok())
    }

    /// Returns 0 if the topic is not partitioned.
    pub(super) async fn partition_count(&self) -> Result<u32> {
        Ok(self
            .cx
            .catalog()
            .partition_count(self.path.clone())
            .await??)
    }

    /// Returns the partition count, or fails with 404 if the topic is not partitioned.
    pub(super) async fn require_partitions(&self) -> Result<u32> {
        match self.partition_count().await? {
            0 => Err(HttpError::not_found(format!(
                "topic {:?} has no partitions",
                self.path.name
            ))),
            count => Ok(count),
        }
    }

    pub(super) fn partition_names(&self, count: u32) -> BTreeSet<String> {
        (0..count)
            .map(|index| partition::name(&self.path.name, index))
            .collect()
    }

    /// Returns the subscriptions of the topic, or those of each of its partitions.
    pub(super) async fn subscriptions(&self) -> Result<Vec<SubscriptionStats>> {
        let partitions = self.partition_names(self.partition_count().await?);
        if partitions.is_empty() {
            return Ok(self.stats().await?.subscriptions);
        }
        let mut subscriptions = Vec::new();
        for name in &partitions {
            if let Some((_, stats)) = self.cx.topic_stats(name).await? {
                subscriptions.extend(stats.subscriptions);
            }
        }
        Ok(subscriptions)
    }

    pub(super) async fn stats(&self) -> Result<TopicStats> {
        let found = self.cx.topic_stats(&self.path.name).await?;
        Ok(found.ok_or_else(|| self.not_found())?.1)
    }

    pub(super) fn not_found(&self) -> HttpError {
        HttpError::not_found(format!("no topic {:?}", self.path.name))
    }

    pub(super) async fn subscription_names(&self) -> Result<BTreeSet<String>> {
        let subscriptions = self.subscriptions().await?;
        Ok(subscriptions.into_iter().map(|it| it.name).collect())
    }

    pub(super) fn no_subscription(&self, name: &str) -> HttpError {
        let topic = &self.path.name;
        HttpError::not_found(format!("topic {topic:?} has no subscription {name:?}"))
    }

    /// Sends a request to the topic's shard and responds with 204.
    pub(super) async fn call(&self, request: impl FnOnce(TopicId) -> Request) -> Result {
        let (shard, found) = self.find().await?;
        call(shard, request(found.id)).await?;
        Ok(response::no_content())
    }

    pub(super) async fn properties(&self) -> Result<Properties> {
        Ok(self.cx.catalog().properties(self.path.clone()).await??)
    }

    /// Runs an operation that creates the topic, and responds with 204.
    pub(super) async fn create(&self, operation: Operation, properties: Properties) -> Result {
        let created = (self.cx.catalog()).create(self.path.clone(), operation, properties);
        response::outcome(created.await??, &format!("topic {:?}", self.path.name))
    }

    /// Runs a catalog operation and responds with 204.
    pub(super) async fn operate(&self, operation: Operation) -> Result {
        let subject = match &operation {
            Operation::Subscribe { name, .. } => format!("subscription {name:?}"),
            _ => format!("topic {:?}", self.path.name),
        };
        let outcome = self
            .cx
            .catalog()
            .operate(self.path.clone(), operation)
            .await??;
        response::outcome(outcome, &subject)
    }
}

/// A request that addresses a subscription.
#[derive(Clone)]
pub(super) struct Subscription<'a> {
    pub(super) topic: Topic<'a>,
    pub(super) name: String,
}

impl<'a> Subscription<'a> {
    /// A `+` in the name is read as a space if only that subscription exists.
    pub(super) async fn resolve(topic: Topic<'a>, name: &str) -> Result<Subscription<'a>> {
        let mut name = name.to_owned();
        if let Some(spaced) = topic.cx.request().form_decoded(&name)
            && topic.exists().await?
        {
            let existing = topic.subscription_names().await?;
            if !existing.contains(&name) && existing.contains(&spaced) {
                name = spaced;
            }
        }
        Ok(Subscription { topic, name })
    }

    /// Returns the subscription of each partition that has it, or that of the topic itself. Fails with
    /// 404 if there is none.
    pub(super) async fn members(&self) -> Result<Vec<Subscription<'a>>> {
        let mut members = Vec::new();
        for topic in self.topic.members().await? {
            let all = topic.stats().await?.subscriptions;
            if let Some(found) = all.into_iter().find(|it| it.name == self.name) {
                members.push(Subscription {
                    topic,
                    name: found.name,
                });
            }
        }
        match members.is_empty() {
            true => Err(self.topic.no_subscription(&self.name)),
            false => Ok(members),
        }
    }

    /// Like [`Self::call`], for each of [`Self::members`] in turn.
    pub(super) async fn call_each(self, op: SubscriptionOp) -> Result {
        for member in self.members().await? {
            member.call(op.clone()).await?;
        }
        Ok(response::no_content())
    }

    pub(super) async fn stats(&self) -> Result<SubscriptionStats> {
        let mut all = self.topic.stats().await?.subscriptions.into_iter();
        all.find(|it| it.name == self.name)
            .ok_or_else(|| self.topic.no_subscription(&self.name))
    }

    /// Sends a request about this subscription to its shard and responds with 204.
    pub(super) async fn call(self, op: SubscriptionOp) -> Result {
        let request = |topic| Request::Subscription(topic, self.name, op);
        self.topic.call(request).await
    }
}
