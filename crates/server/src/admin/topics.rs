//! What can be asked of one topic.

use std::collections::BTreeSet;

use pelton_shard::Ports;
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{InitialPosition, Reply, Request, SeekTo, SkipTo};
use serde::Deserialize;
use serde_json::json;

use super::answer::{Answer, Answered, Failure};
use super::ask::{Topic, ask, move_topic, record, unexpected};
use super::route::Asked;
use super::{State, explain, partitions, policies, rates, stats};
use crate::serve::{Ask, Demanded, Named, Record, Stored, made_subscription};

/// One topic, whether it exists or not.
#[derive(Debug)]
pub(super) struct On<'a> {
    pub(super) state: &'a State,
    pub(super) named: Named,
}

impl On<'_> {
    pub(super) async fn answer(&self, asked: &Asked<'_>, row: &[&str]) -> Answered {
        match (asked.method.as_str(), row) {
            (_, ["partitions"]) => partitions::answer(self, asked).await,
            ("GET", ["partitioned-stats"]) => partitions::stats(self).await,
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
            ("PUT", []) => self.create().await,
            ("DELETE", []) => self.delete(asked.is_forced()).await,
            ("GET", ["stats"]) => stats::of_topic(self.state, &self.named.name).await,
            ("GET", ["internalStats"]) => stats::internal(self.state, &self.named.name).await,
            ("GET", ["subscription", name, "explain"]) => {
                explain::of_subscription(self, name).await
            }
            ("POST", ["terminate"]) => self.terminate().await,
            ("PUT", ["unload"]) => self.unload().await,
            ("PUT", ["subscription", name]) => self.subscribe(name, asked.body).await,
            ("DELETE", ["subscription", name]) => self.unsubscribe(name, asked.is_forced()).await,
            ("POST", ["subscription", name, row @ ..]) => self.change(name, row, asked.body).await,
            ("POST", ["all_subscription", "expireMessages", seconds]) => {
                self.expire_all(number(seconds)?).await
            }
            (_, [subscription, "dispatchRate"]) => {
                rates::of_subscription(self, subscription, asked).await
            }
            (method, [name]) => Err(Failure::not_found(format!(
                "{method} of {name:?} is not offered for a topic; {}",
                policies::hint(name)
            ))),
            (method, row) => Err(Failure::not_found(format!(
                "{method} of {:?} is not offered for a topic",
                row.join("/")
            ))),
        }
    }

    pub(super) async fn topic(&self) -> Result<Topic<'_>, Failure> {
        self.state.topic(&self.named.name).await
    }

    async fn create(&self) -> Answered {
        let name = &self.named.name;
        if self.topic().await.is_ok() {
            return Err(Failure::exists(format!("topic {name:?} exists")));
        }
        let durability = self.state.shared.durability_of(&self.named);
        let request = Request::OpenTopic {
            name: name.clone(),
            durability,
        };
        let _topic = ask(self.state.owner(name), request, Ports::None).await?;
        let named = self.named.clone();
        record(self.state, Ask::Govern { named }).await?;
        Ok(Answer::done())
    }

    pub(super) async fn delete(&self, is_forced: bool) -> Answered {
        let (name, shared) = (self.named.name.clone(), &self.state.shared);
        let _bar = is_forced.then(|| shared.bar(&name, None));
        if is_forced {
            let consumers = shared.consumers.of_topic(&name);
            self.state.demand(consumers, Demanded::End).await?;
            // Before the producers: one that waits for room in the backlog cannot end.
            let all = self.state.stats().await?;
            let subscriptions = &stats::find(&all, &name)?.1.subscriptions;
            for subscription in subscriptions.iter().filter(|sub| sub.durable) {
                self.unsubscribe(&subscription.name, false).await?;
            }
            let producers = shared.producers.of_topic(&name);
            self.state.demand(producers, Demanded::End).await?;
        }
        let shard = self.state.owner(&name);
        ask(shard, Request::DeleteTopic { name }, Ports::None).await?;
        let named = self.named.clone();
        record(self.state, Ask::Deleted { named }).await?;
        Ok(Answer::done())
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
            let clients = [&shared.producers, &shared.consumers].map(|all| all.of_topic(name));
            self.state
                .demand(clients.concat(), Demanded::Return)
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
        let topic = self.topic().await?;
        let initial = match start_of(body)? {
            Start::Earliest => InitialPosition::Earliest,
            Start::Latest => InitialPosition::Latest,
            Start::Id(id) => InitialPosition::At(id.position()?),
        };
        let all = self.state.stats().await?;
        let (_, stats) = stats::find(&all, &self.named.name)?;
        if stats.subscriptions.iter().any(|sub| sub.name == name) {
            return Err(Failure::exists(format!("subscription {name:?} exists")));
        }
        let (request, ports) = made_subscription(topic.id(), name.to_owned(), initial);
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

    async fn unsubscribe(&self, name: &str, is_forced: bool) -> Answered {
        let shared = &self.state.shared;
        let _bar = is_forced.then(|| shared.bar(&self.named.name, Some(name)));
        if is_forced {
            let consumers = shared.consumers.of(&self.named.name, name);
            self.state.demand(consumers, Demanded::End).await?;
        }
        let topic = self.topic().await?;
        let request = Request::Unsubscribe {
            topic: topic.id(),
            subscription: name.to_owned(),
        };
        topic.ask(request).await?;
        Ok(Answer::done())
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
            ["skip_all"] => self.skip(&topic, name, SkipTo::End).await,
            ["skip", messages] => {
                let messages = number(messages)?;
                self.skip(&topic, name, SkipTo::Messages(messages)).await
            }
            ["expireMessages", seconds] => self.expire(&topic, name, number(seconds)?).await,
            ["resetcursor", unix_ms] => {
                let unix_ms = number(unix_ms)?;
                self.seek(&topic, name, InitialPosition::Since(unix_ms))
                    .await
            }
            ["resetcursor"] => match start_of(body)? {
                Start::Earliest => self.seek(&topic, name, InitialPosition::Earliest).await,
                Start::Latest => self.seek(&topic, name, InitialPosition::Latest).await,
                Start::Id(id) => {
                    let at = InitialPosition::At(id.position()?);
                    self.seek(&topic, name, at).await
                }
            },
            _ => Err(Failure::not_found(format!(
                "{:?} is not offered for a subscription",
                row.join("/")
            ))),
        }
    }

    /// In parts, so that a long backlog does not hold up others.
    async fn skip(&self, topic: &Topic<'_>, name: &str, to: SkipTo) -> Answered {
        let mut to = to;
        loop {
            let request = Request::Skip {
                topic: topic.id(),
                subscription: name.to_owned(),
                to,
            };
            match topic.ask(request).await? {
                Reply::Skipped { more: false, .. } => return Ok(Answer::done()),
                Reply::Skipped { messages, .. } => {
                    if let SkipTo::Messages(left) = &mut to {
                        *left = left.saturating_sub(messages);
                    }
                }
                other => return Err(unexpected(&other)),
            }
        }
    }

    async fn expire(&self, topic: &Topic<'_>, name: &str, seconds: u64) -> Answered {
        let now_ms = self.state.clock.wall_ms();
        let unix_ms = now_ms.saturating_sub(seconds.saturating_mul(1_000));
        self.skip(topic, name, SkipTo::PublishedAt { unix_ms })
            .await
    }

    async fn expire_all(&self, seconds: u64) -> Answered {
        let topic = self.topic().await?;
        let all = self.state.stats().await?;
        let (_, stats) = stats::find(&all, &self.named.name)?;
        for subscription in &stats.subscriptions {
            self.expire(&topic, &subscription.name, seconds).await?;
        }
        Ok(Answer::done())
    }

    async fn seek(&self, topic: &Topic<'_>, name: &str, start: InitialPosition) -> Answered {
        let request = Request::Seek {
            topic: topic.id(),
            subscription: name.to_owned(),
            to: SeekTo::Start(start),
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
            namespace: self.named.namespace(),
            in_force,
        };
        scope.answer(name, asked).await
    }
}

/// The last schema of a topic, or that of one version.
pub(super) async fn schema(state: &State, named: &Named, version: &[&str]) -> Answered {
    let version = match version {
        [] => None,
        [version] => Some(number(version)?),
        _ => {
            return Err(Failure::not_found(
                "a schema has a version, and nothing else",
            ));
        }
    };
    let named = named.clone();
    let asked = record(state, Ask::Schema { named, version }).await?;
    let Record::Schema(Some(found)) = asked else {
        return Err(Failure::not_found("the topic has no such schema"));
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let properties = found.schema.properties.iter();
    let properties: serde_json::Map<String, serde_json::Value> = properties
        .map(|(key, value)| (text(key), text(value).into()))
        .collect();
    Ok(Answer::json(&json!({
        "version": found.version,
        "type": type_name(&found.schema),
        "timestamp": 0,
        "data": text(&found.schema.data),
        "properties": properties,
    })))
}

/// `ProtobufNative` as `PROTOBUF_NATIVE`.
fn type_name(schema: &Stored) -> String {
    let mut name = String::new();
    for letter in format!("{:?}", schema.schema_type()).chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

/// A body that names a place in a topic.
enum Start {
    Earliest,
    Latest,
    Id(MessageId),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MessageId {
    ledger_id: i64,
    entry_id: i64,
}

impl MessageId {
    fn position(&self) -> Result<Position, Failure> {
        match (self.ledger_id.try_into(), self.entry_id.try_into()) {
            (Ok(ledger), Ok(entry)) => Ok(Position { ledger, entry }),
            _ => Err(Failure::bad(
                "a message id has a ledgerId and an entryId of 0 or more",
            )),
        }
    }
}

fn start_of(body: &[u8]) -> Result<Start, Failure> {
    if body.is_empty() {
        return Ok(Start::Latest);
    }
    if let Ok(word) = serde_json::from_slice::<String>(body) {
        return match &*word {
            "earliest" => Ok(Start::Earliest),
            "latest" => Ok(Start::Latest),
            _ => Err(Failure::bad(format!(
                "{word:?} is no place in a topic: \"earliest\", \"latest\" and message ids are"
            ))),
        };
    }
    let id: MessageId = serde_json::from_slice(body).map_err(|error| {
        Failure::bad(format!(
            "the body is no message id ({{\"ledgerId\":..,\"entryId\":..}}): {error}"
        ))
    })?;
    // As clients write the two ends of a topic.
    match (id.ledger_id, id.entry_id) {
        (-1, -1) => Ok(Start::Earliest),
        (i64::MAX, i64::MAX) => Ok(Start::Latest),
        _ => Ok(Start::Id(id)),
    }
}

pub(super) fn number(text: &str) -> Result<u64, Failure> {
    text.parse()
        .map_err(|_| Failure::bad(format!("{text:?} is not a whole number of 0 or more")))
}
