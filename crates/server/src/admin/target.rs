//! The namespace, topic or subscription that a path names. None of them needs to exist.

use std::collections::BTreeSet;
use std::fmt;

use pelton_shard::broker::{
    FoundTopic, Request, SeekKind, SubscriptionOp, SubscriptionStats, TopicId, TopicStats,
};
use pelton_shard::{ShardHandle, partition};
use pelton_wire::Domain;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::call::call;
use super::context::Context;
use super::response::{self, HttpError, Result};
use crate::call::{Call, SubscriptionChange, Visit};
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
            "topic {name:?} has partitions; send this request to each of {first} to {last} (a deletion goes to its /partitions path)"
        )))
    }

    /// Like [`Self::partition_count`], but 0 if the name is also that of a plain topic.
    pub(super) async fn member_count(&self) -> Result<u32> {
        match self.partition_count().await? {
            count if count > 0 && self.find().await.is_err() => Ok(count),
            _ => Ok(0),
        }
    }

    pub(super) fn is_spread(&self) -> bool {
        self.cx.catalog().placement().is_spread(&self.path.name)
    }

    /// Runs `visit` on the other logical shards of a spread topic, and returns the result of each.
    pub(super) async fn elsewhere<T: DeserializeOwned>(&self, visit: Visit) -> Result<Vec<T>> {
        let (cx, topic) = (self.cx, &self.path.name);
        let Some(member) = cx.shared().member.as_ref().filter(|_| self.is_spread()) else {
            return Ok(Vec::new());
        };
        let home = member.locate(member.home_of(topic), topic)?;
        if !home.is_local {
            return Err(HttpError::unavailable(format!(
                "the home of {topic} has changed its owner; try again"
            )));
        }
        let call = Call::Visit {
            topic: topic.clone(),
            incarnation: cx.catalog().placement().get(topic).incarnation,
            epoch: home.epoch,
            visit,
            query: cx.request().raw_query().to_owned(),
            restricted_to: cx.restricted_to(),
        };
        let peers = member.spread_peers(topic, self.partition_count().await?);
        let results: Vec<std::result::Result<T, (u16, String)>> =
            member.call_each(peers, &call).await?;
        let results = results.into_iter();
        results
            .map(|it| it.map_err(HttpError::from_parts))
            .collect()
    }

    /// Joins the results by partition of `visit` on the other logical shards, and of `here`.
    pub(super) async fn gather(
        &self,
        visit: Visit,
        here: impl Future<Output = Result<Map<String, Value>>>,
    ) -> Result<Map<String, Value>> {
        let mut parts = self.elsewhere(visit).await?;
        parts.push(here.await?);
        Ok(parts.into_iter().flatten().collect())
    }

    /// Returns the partitions on this server, or the topic itself.
    pub(super) async fn members(&self) -> Result<Vec<Topic<'a>>> {
        let mut paths = self.path.or_partitions(self.member_count().await?);
        paths.retain(|it| self.cx.catalog().placement().holds(it));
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

    /// Like [`Self::require_partitions`], but a plain topic is a conflict, as in Pulsar.
    pub(super) async fn partitions_to_change(&self) -> Result<u32> {
        match self.require_partitions().await {
            Err(error) if error.is_not_found() && self.find().await.is_ok() => {
                Err(HttpError::conflict(error.into_reason()))
            }
            count => count,
        }
    }

    /// Returns the partitions on this server.
    pub(super) async fn partitions(&self) -> Result<Vec<TopicPath>> {
        let count = self.partition_count().await?;
        Ok(self.cx.catalog().placement().held(&self.path, 0..count))
    }

    /// Returns the subscriptions of the topic or of all its partitions, and whether each is durable.
    pub(super) async fn subscriptions(&self) -> Result<Vec<(String, bool)>> {
        let mut all = self.elsewhere(Visit::Subscriptions).await?;
        all.push(self.subscriptions_here().await?);
        Ok(all.concat())
    }

    pub(super) async fn subscriptions_here(&self) -> Result<Vec<(String, bool)>> {
        let (partitions, mut all) = (self.partitions().await?, Vec::new());
        if partitions.is_empty() {
            all = self.stats().await?.subscriptions;
        }
        for path in &partitions {
            if let Some((_, stats)) = self.cx.topic_stats(&path.name).await? {
                all.extend(stats.subscriptions);
            }
        }
        Ok(all.into_iter().map(|it| (it.name, it.durable)).collect())
    }

    pub(super) async fn stats(&self) -> Result<TopicStats> {
        let found = self.cx.topic_stats(&self.path.name).await?;
        Ok(found.ok_or_else(|| self.not_found())?.1)
    }

    /// Call it before any lookup, so that the status does not reveal whether a hidden topic exists.
    pub(super) fn check_visible(&self) -> Result<()> {
        match self.cx.is_visible(&self.path.name) {
            true => Ok(()),
            false => Err(HttpError::forbidden(format!(
                "this role has no permission on the namespace of {:?}",
                self.path.name
            ))),
        }
    }

    pub(super) fn not_found(&self) -> HttpError {
        HttpError::not_found(format!("no topic {:?}", self.path.name))
    }

    pub(super) async fn subscription_names(&self) -> Result<BTreeSet<String>> {
        let subscriptions = self.subscriptions().await?;
        Ok(subscriptions.into_iter().map(|(name, _)| name).collect())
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

    /// Returns the subscription of each partition on this server that has it, or that of the topic itself.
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
        Ok(members)
    }

    /// Joins the results of this server's members and of all others. Fails with 404 if there is none.
    pub(super) async fn gather<T: DeserializeOwned>(
        &self,
        mut here: Vec<T>,
        visit: impl FnOnce(String) -> Visit,
    ) -> Result<Vec<T>> {
        let others: Vec<Vec<T>> = self.topic.elsewhere(visit(self.name.clone())).await?;
        here.extend(others.into_iter().flatten());
        match here.is_empty() {
            true => Err(self.topic.no_subscription(&self.name)),
            false => Ok(here),
        }
    }

    /// Changes the subscription on each partition that has it, or on the topic itself.
    pub(super) async fn change(self, change: SubscriptionChange) -> Result {
        self.topic.elsewhere::<()>(Visit::Ping).await?;
        let here = self.change_here(change.clone()).await?;
        self.gather(here, |name| Visit::ChangeSubscription(name, change))
            .await?;
        Ok(response::no_content())
    }

    /// Returns the topics on which it has changed.
    pub(super) async fn change_here(&self, change: SubscriptionChange) -> Result<Vec<String>> {
        let mut changed = Vec::new();
        for member in self.members().await? {
            changed.push(member.topic.path.name.clone());
            member.call(change.clone().into()).await?;
        }
        Ok(changed)
    }

    pub(super) async fn stats(&self) -> Result<SubscriptionStats> {
        let mut all = self.topic.stats().await?.subscriptions.into_iter();
        all.find(|it| it.name == self.name)
            .ok_or_else(|| self.topic.no_subscription(&self.name))
    }

    /// Sends a request about this subscription to its shard and responds with 204. A seek skips gaps,
    /// as in Pulsar, unless the parameter `exact` is set.
    pub(super) async fn call(self, op: SubscriptionOp) -> Result {
        let op = match op {
            SubscriptionOp::Seek(to, SeekKind::Plain)
                if self.topic.cx.request().flag("exact", false)? =>
            {
                SubscriptionOp::Seek(to, SeekKind::Exact)
            }
            op => op,
        };
        let request = |topic| Request::Subscription(topic, self.name, op);
        self.topic.call(request).await
    }
}
