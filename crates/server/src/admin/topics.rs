//! What can be asked of one topic.

use std::collections::BTreeSet;

use pelton_shard::Ports;
use pelton_shard::broker::{InitialPosition, Reply, Request, SeekTo, SkipTo};
use serde_json::Value;

use super::answer::{Answer, Answered, Failure};
use super::ask::{Topic, ask, move_topic, record, unexpected};
use super::route::Asked;
use super::{State, delete, explain, partitions, policies, position, rates, stats};
use crate::catalog::Operation;
use crate::registry::OwnerRequest;
use crate::topic::{TopicPath, create_subscription};

/// One topic, whether it exists or not.
#[derive(Debug)]
pub(super) struct On<'a> {
    pub(super) state: &'a State,
    pub(super) named: TopicPath,
}

impl On<'_> {
    pub(super) async fn answer(&self, asked: &Asked<'_>, row: &[&str]) -> Answered {
        let mut row = row.to_vec();
        let spaced;
        // A `+` in a subscription name is read as a space if only that subscription exists.
        if let ["subscription", name, ..] | [name, "dispatchRate"] = &mut row[..]
            && let Some(decoded) = asked.form_decoded(name)
        {
            spaced = decoded;
            let existing = self.subscriptions().await?;
            if !existing.contains(*name) && existing.contains(&spaced) {
                *name = &spaced;
            }
        }
        let row = &row[..];
        match (asked.method.as_str(), row) {
            ("PUT", ["subscription", name]) => self.subscribe(name, asked.body).await,
            ("DELETE", ["subscription", name]) => {
                delete::subscription(self, name, asked.flag("force", false)?).await
            }
            (_, ["partitions"]) => partitions::answer(self, asked).await,
            ("GET", ["partitioned-stats"]) => partitions::stats(self, asked).await,
            ("GET", ["subscriptions"]) => Ok(Answer::json(&self.subscriptions().await?)),
            (_, [policy]) if policies::is_known(policy) => self.policy(policy, asked).await,
            (method, _) => match partitions::instead(self).await? {
                Some(text) if method == "PUT" && row.is_empty() => Err(Failure::exists(text)),
                Some(text) => Err(Failure::not_found(text)),
                None => self.answer_of_one(asked, row).await,
            },
        }
    }

    /// What cannot be asked of all partitions at once.
    async fn answer_of_one(&self, asked: &Asked<'_>, row: &[&str]) -> Answered {
        match (asked.method.as_str(), row) {
            ("PUT", []) => self.create(asked.body).await,
            ("DELETE", []) => delete::topic(self, 0, asked).await,
            ("GET", ["stats"]) => stats::of_topic(self.state, &self.named.name, asked).await,
            ("GET", ["internalStats"]) => stats::internal(self.state, &self.named.name).await,
            ("GET", ["subscription", name, "explain"]) => {
                explain::of_subscription(self, name).await
            }
            ("POST", ["terminate"]) => self.terminate().await,
            ("PUT", ["unload"]) => self.unload().await,
            // The second form also reaches a subscription that is named "subscription".
            (_, [name, "dispatchRate"] | ["subscription", name, "dispatchRate"]) => {
                rates::of_subscription(self, name, asked).await
            }
            ("POST", ["subscription", name, row @ ..]) => self.change(name, row, asked.body).await,
            ("POST", ["all_subscription", "expireMessages", seconds]) => {
                self.expire(None, number(seconds)?).await
            }
            (method, row) => Err(Failure::not_found(format!(
                "{method} of {:?} is not offered for a topic",
                row.join("/")
            ))),
        }
    }

    pub(super) async fn topic(&self) -> Result<Topic<'_>, Failure> {
        self.state.topic(&self.named.name).await
    }

    pub(super) async fn exists(&self) -> Result<bool, Failure> {
        Ok(partitions::count(self).await? > 0 || self.topic().await.is_ok())
    }

    pub(super) async fn operate(&self, operation: Operation) -> Answered {
        let named = self.named.clone();
        let subject = match &operation {
            Operation::Subscribe { name, .. } => format!("subscription {name:?}"),
            _ => format!("topic {:?}", named.name),
        };
        match record(self.state.shared.catalog.operate(named, operation)).await? {
            crate::catalog::Outcome::Exists => Err(Failure::exists(format!("{subject} exists"))),
            _ => Ok(Answer::done()),
        }
    }

    async fn create(&self, body: &[u8]) -> Answered {
        refuse_properties(&serde_json::from_slice(body).unwrap_or_default())?;
        self.operate(Operation::Create).await
    }

    async fn terminate(&self) -> Answered {
        let topic = self.topic().await?;
        topic.ask(Request::Terminate { topic: topic.id() }).await?;
        Ok(Answer::done())
    }

    /// To the next shard. If there is no other one, its clients are closed and come again.
    async fn unload(&self) -> Answered {
        let name = &self.named.name;
        let owner = self.state.owner(name);
        let shards = self.state.shared.handles.len() as u32;
        if shards == 1 {
            let (_exists, shared) = (self.topic().await?, &self.state.shared);
            let clients = [shared.registry.producers(), shared.registry.consumers()]
                .map(|all| all.of_topic(name));
            self.state
                .demand(clients.concat(), OwnerRequest::Reconnect)
                .await?;
            return Ok(Answer::done());
        }
        let next = (owner.index() + 1) % shards;
        let _record = move_topic(owner, name.clone(), next).await?;
        Ok(Answer::done())
    }

    /// Its own, or those of any of its partitions.
    pub(super) async fn subscriptions(&self) -> Result<BTreeSet<String>, Failure> {
        let mut names = partitions::names(self).await?;
        let all = self.state.stats().await?;
        if names.is_empty() {
            names.insert(stats::find(&all, &self.named.name)?.1.name.clone());
        }
        let topics = all.iter().flat_map(|shard| &shard.broker.topics);
        let topics = topics.filter(|topic| names.contains(&topic.name));
        let subscriptions = topics.flat_map(|topic| &topic.subscriptions);
        Ok(subscriptions.map(|sub| sub.name.clone()).collect())
    }

    /// Makes one that is kept, as a consumer would that leaves at once.
    async fn subscribe(&self, name: &str, body: &[u8]) -> Answered {
        let SeekTo::Start(initial) = position::parse(body, &self.named)? else {
            return Err(Failure::bad(
                "a subscription cannot start at a batchIndex: create it, then use resetcursor",
            ));
        };
        if partitions::count(self).await? > 0 {
            return partitions::subscribe(self, name, initial).await;
        }
        let topic = self.topic().await?;
        let all = self.state.stats().await?;
        let (_, stats) = stats::find(&all, &self.named.name)?;
        if stats.subscriptions.iter().any(|sub| sub.name == name) {
            return Err(Failure::exists(format!("subscription {name:?} exists")));
        }
        let (request, ports) = create_subscription(topic.id(), name.to_owned(), initial);
        match ask(topic.shard, request, ports).await? {
            Reply::Consumer(consumer) => {
                // It may have moved meanwhile.
                let owner = self.state.owner(&self.named.name);
                ask(owner, Request::CloseConsumer { consumer }, Ports::None).await?;
                Ok(Answer::done())
            }
            other => Err(unexpected(&other)),
        }
    }

    /// What moves a subscription.
    async fn change(&self, name: &str, row: &[&str], body: &[u8]) -> Answered {
        let topic = self.topic().await?;
        match row {
            [what @ ("pause" | "resume")] => {
                let request = Request::SetPaused {
                    topic: topic.id(),
                    subscription: name.to_owned(),
                    paused: *what == "pause",
                };
                topic.ask(request).await?;
                Ok(Answer::done())
            }
            ["skip_all"] => self.skip(Some(name), SkipTo::End).await,
            ["skip", messages] => {
                let messages = number(messages)?;
                self.skip(Some(name), SkipTo::Messages(messages)).await
            }
            ["expireMessages", seconds] => self.expire(Some(name), number(seconds)?).await,
            ["resetcursor", unix_ms] => {
                let unix_ms = number(unix_ms)?;
                self.seek(&topic, name, InitialPosition::Since(unix_ms).into())
                    .await
            }
            ["resetcursor"] => {
                self.seek(&topic, name, position::parse(body, &self.named)?)
                    .await
            }
            _ => Err(Failure::not_found(format!(
                "{:?} is not offered for a subscription",
                row.join("/")
            ))),
        }
    }

    /// Skips on one subscription, or with `None` on all of them.
    async fn skip(&self, only: Option<&str>, to: SkipTo) -> Answered {
        let mut subscriptions = Vec::from_iter(self.subscriptions().await?);
        if let Some(name) = only {
            subscriptions.retain(|it| it == name);
            if subscriptions.is_empty() {
                return Err(Failure::not_found(format!("no subscription {name:?}")));
            }
        }
        self.operate(Operation::Skip { subscriptions, to }).await
    }

    async fn expire(&self, only: Option<&str>, seconds: u64) -> Answered {
        let now_ms = self.state.clock.wall_ms();
        let unix_ms = now_ms.saturating_sub(seconds.saturating_mul(1_000));
        self.skip(only, SkipTo::PublishedAt { unix_ms }).await
    }

    async fn seek(&self, topic: &Topic<'_>, name: &str, to: SeekTo) -> Answered {
        let request = Request::Seek {
            topic: topic.id(),
            subscription: name.to_owned(),
            to,
        };
        topic.ask(request).await?;
        Ok(Answer::done())
    }

    async fn policy(&self, name: &str, asked: &Asked<'_>) -> Answered {
        let in_force = match partitions::count(self).await? {
            0 => Some(self.topic().await?.found.policy),
            _ => None,
        };
        let scope = policies::Scope {
            state: self.state,
            name: &self.named.name,
            parent: &self.named.parent,
            namespace: self.named.namespace(),
            in_force,
        };
        scope.answer(name, asked).await
    }
}

/// Refuses a non-empty map of topic or subscription properties, which would otherwise be dropped.
pub(super) fn refuse_properties(properties: &Value) -> Result<(), Failure> {
    match properties.as_object() {
        Some(map) if !map.is_empty() => Err(Failure::bad(
            "properties of topics and subscriptions are not supported",
        )),
        _ => Ok(()),
    }
}

pub(super) fn number(text: &str) -> Result<u64, Failure> {
    text.parse()
        .map_err(|_| Failure::bad(format!("{text:?} is not a whole number of 0 or more")))
}
