//! The admin thread's part in a cluster: it passes a request about a topic to the server that has the
//! topic, and answers the calls of other nodes.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hyper::http::request::Parts;
use pelton_shard::cluster::OWNER_TIMEOUT;
use pelton_shard::{Clock, ReplyTo, broker, take_back_here};
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio::{task, time};

use super::call::call;
use super::context::Context;
use super::detail::MetricsDetail;
use super::handlers::namespaces;
use super::handlers::settings::schemas;
use super::handlers::subscriptions::letters;
use super::hosted::{Hosted, ShardServers};
use super::request::Request;
use super::response::{HttpError, Result};
use super::route::Route;
use super::target::Topic;
use super::visit;
use crate::call::{Answer, Call, LetterContent, Listing};
use crate::catalog::Origin;
use crate::error::Refusal;
use crate::member::Member;
use crate::pulsar::count_partitions;
use crate::state::Shared;
use crate::topic::TopicPath;

const OWNER_POLL: Duration = Duration::from_millis(50);

/// How long a change waits while JetStream is full. With [`OWNER_TIMEOUT`] it fits a request's 30 s.
const SPACE_TIMEOUT: Duration = Duration::from_secs(20);

/// A logical shard, an encoded [`Call`] and the way back for its [`Answer`].
pub(crate) type IncomingCall = (u32, Vec<u8>, ReplyTo<Vec<u8>>);

/// Connects the admin thread to the logical shards of its node.
#[derive(Debug)]
pub(crate) struct NodeLink {
    pub(crate) member: Member,
    pub(crate) servers: watch::Receiver<ShardServers>,
    pub(crate) calls: mpsc::UnboundedReceiver<IncomingCall>,
}

pub(super) struct Node {
    member: Member,
    hosted: Rc<Hosted>,
}

impl Node {
    /// Starts to answer calls.
    pub(super) fn start(
        link: NodeLink,
        front: Arc<Shared>,
        clock: Clock,
        detail: MetricsDetail,
    ) -> Rc<Node> {
        let NodeLink {
            member,
            servers,
            mut calls,
        } = link;
        let hosted = Hosted::start(front, servers, clock, detail);
        let node = Rc::new(Node { member, hosted });
        let answering = Rc::clone(&node);
        task::spawn_local(async move {
            while let Some((shard, call, reply)) = calls.recv().await {
                let node = Rc::clone(&answering);
                task::spawn_local(async move {
                    let answer = node.answer(shard, &call).await;
                    let answer: Answer<_> = answer.map_err(|it| (it.code as i32, it.text));
                    reply.send(json!(answer).to_string().into_bytes());
                });
            }
        });
        node
    }

    /// Returns the context in which an authorized request runs, or redirects it to another node.
    pub(super) async fn context(
        &self,
        head: &Parts,
        path: &[&str],
        route: &Route<'_>,
        request: Request,
        is_tls: bool,
        restricted_to: Option<String>,
    ) -> Result<Context> {
        let topic = route.topic(&head.method, &request)?;
        if matches!(path, ["admin", ..]) && route.may_write(&head.method) {
            self.wait_for_space().await?;
        }
        let cx = match &topic {
            Some(topic) => {
                let target = head.uri.path_and_query().map_or("/", |it| it.as_str());
                let shard = match TopicPath::parse(topic) {
                    Ok(it) if !matches!(path, ["admin", _, "schemas", ..]) => {
                        self.member.find_shard(&it).await?
                    }
                    // The home has the schemas of all partitions.
                    Ok(it) => {
                        let front =
                            self.hosted
                                .front_context(&self.member, Request::of_query(""), None);
                        // After a failure, the handler tries again once the shard has an owner.
                        let subject = schemas::subject(front.shared(), it.clone()).await;
                        self.member.home_of(&subject.unwrap_or(it).name)
                    }
                    Err(_) => self.member.home_of(topic),
                };
                let shard = self.local_shard(shard, topic, target, is_tls).await?;
                let cx = self.hosted.shard_context(shard, request, restricted_to);
                cx.ok_or_else(|| {
                    HttpError::unavailable(format!("logical shard {shard} is changing its owner"))
                })?
            }
            None => self
                .hosted
                .front_context(&self.member, request, restricted_to),
        };
        // The handler must see every change that another node has acknowledged. Probes must not wait for NATS.
        if matches!(path, ["admin", ..]) && !matches!(path, [_, _, "brokers", "health" | "ready"]) {
            let _ = self.member.cluster.refresh_records().await;
            cx.catalog().reload().await??;
            if let Some(topic) = &topic {
                cx.catalog().barrier(topic).await??;
            }
        }
        Ok(cx)
    }

    /// A change that had begun would get no response, and take effect at some later time.
    async fn wait_for_space(&self) -> Result<()> {
        let deadline = time::Instant::now() + SPACE_TIMEOUT;
        while self.member.cluster.is_full() {
            if time::Instant::now() >= deadline {
                return Err(HttpError::unavailable(
                    "JetStream is full, so nothing was changed; see `pelton cluster status`, and try again",
                ));
            }
            time::sleep(OWNER_POLL).await;
        }
        Ok(())
    }

    /// Fails with a redirect to the path and query `target` if another node serves the topic.
    async fn local_shard(
        &self,
        shard: u32,
        topic: &str,
        target: &str,
        is_tls: bool,
    ) -> Result<u32> {
        let deadline = time::Instant::now() + OWNER_TIMEOUT;
        loop {
            let refusal = match self.member.locate(shard, topic) {
                Ok(owner) if owner.is_local => return Ok(owner.shard),
                Ok(owner) => {
                    let admin = owner.endpoints.admin_url.unwrap_or_default();
                    let admin = admin.replacen("http:", if is_tls { "https:" } else { "http:" }, 1);
                    return Err(HttpError::redirect(
                        owner.shard,
                        &format!("{admin}{target}"),
                    ));
                }
                Err(refusal) => refusal,
            };
            if time::Instant::now() >= deadline {
                return Err(HttpError::unavailable(refusal.text));
            }
            time::sleep(OWNER_POLL).await;
        }
    }

    async fn answer(&self, shard: u32, encoded: &[u8]) -> std::result::Result<Value, Refusal> {
        let invalid = crate::call::unknown;
        let failed = |error: HttpError| Refusal::not_ready(error.into_reason());
        let decoded = serde_json::from_slice(encoded).map_err(|_| invalid())?;
        let (query, restricted_to) = match &decoded {
            Call::Namespace { query, .. } => (query.as_str(), None),
            Call::Visit {
                query,
                restricted_to,
                ..
            } => (query.as_str(), restricted_to.clone()),
            Call::Letters { restricted_to, .. } | Call::TakeBack { restricted_to, .. } => {
                ("", restricted_to.clone())
            }
            _ => ("", None),
        };
        let cx = self
            .hosted
            .shard_context(shard, Request::of_query(query), restricted_to)
            .ok_or_else(Refusal::stopping)?;
        let (shared, catalog) = (cx.shared(), cx.catalog());
        Ok(match decoded {
            Call::Partitions { topic, may_create } => {
                json!(count_partitions(shared, TopicPath::parse(&topic)?, may_create).await?)
            }
            Call::Schema { topic, version } => {
                json!(catalog.schema(TopicPath::parse(&topic)?, version).await??)
            }
            Call::ImportSchema { topic, schema } => {
                let topic = TopicPath::parse(&topic)?;
                let schema = serde_json::from_value(schema).map_err(|_| invalid())?;
                json!(
                    catalog
                        .register_schema(topic, schema, Origin::DeadLetter)
                        .await?
                )
            }
            Call::Topics => {
                let mut deletions = shared.router.recent_deletions();
                let topics = cx.topic_names().await.map_err(failed)?;
                // The others show by their absence.
                let existing = BTreeSet::from_iter(&topics);
                deletions.retain(|(_, name)| existing.contains(name));
                drop(existing);
                json!(Listing {
                    topics,
                    deletions,
                    partitioned: catalog.partitioned_topics().await??,
                    partitions: catalog.partition_names().await??,
                })
            }
            Call::CountTopics { namespace } => json!(shared.router.count_topics(&namespace)),
            Call::FindShard { topic } => {
                json!(catalog.placement().shard_of(&TopicPath::parse(&topic)?))
            }
            Call::AdmitSchema {
                topic,
                schema,
                role,
                is_trial,
            } => {
                let topic = TopicPath::parse(&topic)?;
                let schema = serde_json::from_value(schema).map_err(|_| invalid())?;
                // A reservation is not kept for another node, which may fail before it ends it.
                json!(match is_trial {
                    true => catalog.check_schema(topic, schema, role).await?.version,
                    false => catalog.admit_schema(topic, schema, role, None).await?,
                })
            }
            Call::Step { topic, step } => {
                let step = serde_json::from_value(step).map_err(|_| invalid())?;
                json!(catalog.step(TopicPath::parse(&topic)?, step).await?)
            }
            Call::Query { topic, query } => {
                let query = serde_json::from_value(query).map_err(|_| invalid())?;
                catalog.query(TopicPath::parse(&topic)?, query).await?
            }
            Call::Visit {
                topic,
                incarnation,
                epoch,
                visit,
                ..
            } => {
                let path = TopicPath::parse(&topic)?;
                let result =
                    visit::answer(Topic { cx: &cx, path }, incarnation, epoch, visit).await;
                json!(result.map_err(HttpError::into_parts))
            }
            Call::Letter(letter) => {
                // The engine notices the partitions only while it has the first one.
                if catalog.placement().is_spread(letter.topic()) {
                    return Err(Refusal::not_allowed(format!(
                        "topic {} has partitions",
                        letter.topic()
                    )));
                }
                if let Ok(path) = TopicPath::parse(letter.topic())
                    && let Err(refusal) = catalog.placement().check_held(&path)
                {
                    return match self.member.spread_shard(&path) {
                        holder if holder == shard => Err(refusal),
                        holder => self.member.call(holder, &Call::Letter(letter)).await,
                    };
                }
                let letter = letter.decode().ok_or_else(invalid)?.into();
                let request = broker::Request::Shard(broker::ShardOp::DeadLetter(letter));
                let reply = call(&shared.handles[0], request).await.map_err(failed)?;
                json!(matches!(reply, broker::Reply::Letters(0)).then_some(0))
            }
            Call::Letters { store, task, .. } => {
                let result = letters::run_here(&cx, &store, task).await;
                json!(result.map_err(HttpError::into_parts))
            }
            Call::TakeBack {
                topic,
                subscription,
                letters,
                ..
            } => {
                let letters = Option::from_iter(letters.into_iter().map(LetterContent::decode));
                let taken =
                    take_back_here(&cx, &topic, &subscription, letters.ok_or_else(invalid)?);
                json!(taken.await.map_err(HttpError::into_parts))
            }
            Call::Namespace { name, change, .. } => {
                json!(
                    namespaces::change_topics(&cx, &name, change)
                        .await
                        .map_err(failed)?
                )
            }
        })
    }
}
