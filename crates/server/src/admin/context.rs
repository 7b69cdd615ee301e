//! A handler's view of the server, limited to what the caller may see.

use std::cell::{Ref, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use pelton_metrics::ShardMetrics;
use pelton_shard::broker::{self, Explanation, FoundTopic, Reply, TopicId};
use pelton_shard::{
    Clock, Control, Ports, PushError, ReplyFrom, Router, ShardHandle, ShardStats, reply,
};
use tokio::time;

use super::collector::Collector;
use super::request::Request;
use super::response::{HttpError, Result};
use crate::auth::Right;
use crate::catalog::Catalog;
use crate::registry::{OwnerRequest, Registration};
use crate::state::Shared;
use crate::topic::{LISTING_TIMEOUT_NS, TopicPath};

/// The delay before a full control lane or a moving topic is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// An authorized request and the server it addresses.
pub(super) struct Context {
    shared: Arc<Shared>,
    clock: Clock,
    collector: Rc<RefCell<Collector>>,
    request: Request,
    /// The role whose permissions limit which topics are visible; `None` sees all.
    restricted_to: Option<String>,
}

impl Context {
    pub(super) fn new(
        shared: Arc<Shared>,
        clock: Clock,
        collector: Rc<RefCell<Collector>>,
        request: Request,
        restricted_to: Option<String>,
    ) -> Context {
        Context {
            shared,
            clock,
            collector,
            request,
            restricted_to,
        }
    }

    pub(super) fn request(&self) -> &Request {
        &self.request
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(super) fn catalog(&self) -> &Catalog {
        &self.shared.catalog
    }

    /// The borrow must not be held across an await, because other requests update the collector.
    pub(super) fn collector(&self) -> Ref<'_, Collector> {
        self.collector.borrow()
    }

    pub(super) fn now_unix_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    /// Returns the shard that owns a topic, or would own it once created.
    pub(super) fn owner(&self, topic: &str) -> &ShardHandle {
        &self.shared.handles[self.shared.router.shard_of(topic) as usize]
    }

    /// Looks a topic up without creating it. Its id is valid on the returned shard.
    pub(super) async fn find(&self, name: &str) -> Result<(&ShardHandle, FoundTopic)> {
        let (shard, name) = (self.owner(name), name.to_owned());
        match call(shard, broker::Request::FindTopic { name }, Ports::None).await? {
            Reply::Found(found) => Ok((shard, *found)),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns whether the caller may see `topic`.
    pub(super) fn is_visible(&self, topic: &str) -> bool {
        self.restricted_to.as_ref().is_none_or(|role| {
            let rights = self.catalog().rights();
            TopicPath::parse(topic).is_ok_and(|path| rights.has(role, Right::ANY, path.namespace()))
        })
    }

    /// Returns the statistics of every shard. Repeats the scan if a topic moved during it, because that
    /// topic could be missing or listed twice.
    pub(super) async fn stats(&self) -> Result<Vec<ShardStats>> {
        let deadline_ns = self.clock.now_ns() + LISTING_TIMEOUT_NS;
        loop {
            let moves = self.shared.router.moves();
            let stats = self.scan().await?;
            if self.shared.router.is_stable_since(moves) || self.clock.now_ns() > deadline_ns {
                return Ok(stats);
            }
            time::sleep(RETRY_DELAY).await;
        }
    }

    /// Like [`Self::stats`], but waits until the collector has a recent sample to compute rates from.
    pub(super) async fn stats_with_rates(&self) -> Result<Vec<ShardStats>> {
        self.collector
            .borrow_mut()
            .discard_stale(self.clock.now_ns());
        loop {
            let stats = self.stats().await?;
            let wait_ns = self.collector().wait_ns();
            if wait_ns == 0 {
                return Ok(stats);
            }
            time::sleep(Duration::from_nanos(wait_ns)).await;
        }
    }

    async fn scan(&self) -> Result<Vec<ShardStats>> {
        let mut stats = Vec::new();
        for shard in &self.shared.handles {
            let (to, from) = reply();
            let spare = Box::new(ShardMetrics::new());
            push(shard, Control::Stats { spare, reply: to }).await?;
            stats.push(receive(from).await?);
        }
        self.collector
            .borrow_mut()
            .record(self.clock.now_ns(), &stats);
        if self.restricted_to.is_some() {
            for shard in &mut stats {
                shard.broker.topics.retain(|it| self.is_visible(&it.name));
                // Notes are free text that can name any topic or file.
                shard.notes.clear();
            }
        }
        Ok(stats)
    }

    /// Returns an explanation for each waiting subscription on any shard.
    pub(super) async fn explanations(&self) -> Result<Vec<Explanation>> {
        let mut all = Vec::new();
        for _ in 0..=Router::EXPLAIN_RETRIES {
            let moves = self.shared.router.moves();
            all.clear();
            for shard in &self.shared.handles {
                all.extend(explain(self, shard, None).await?);
            }
            if self.shared.router.explains_all(moves, &all) {
                break;
            }
        }
        all.retain(|it| self.is_visible(&it.topic));
        Ok(all)
    }

    /// Closes producers or consumers, and waits until each has detached or timed out.
    pub(super) async fn close(
        &self,
        clients: Vec<Arc<Registration>>,
        request: OwnerRequest,
    ) -> Result<()> {
        let send = |client| self.shared.registry.request(client, request);
        for closed in Vec::from_iter(clients.into_iter().map(send)) {
            receive(closed).await?;
        }
        Ok(())
    }
}

/// Explains the waiting subscriptions of one topic, or with `None` of a whole shard.
pub(super) async fn explain(
    cx: &Context,
    shard: &ShardHandle,
    topic: Option<TopicId>,
) -> Result<Vec<Explanation>> {
    match call(shard, broker::Request::Explain { topic }, Ports::None).await? {
        Reply::Explain(mut all) => {
            for reason in all.iter_mut().flat_map(|it| &mut it.reasons) {
                reason.why.hide_topics(|topic| cx.is_visible(topic));
            }
            Ok(all)
        }
        other => Err(unexpected(&other)),
    }
}

/// Sends a request to a shard and waits for its reply.
pub(super) async fn call(
    shard: &ShardHandle,
    request: broker::Request,
    ports: Ports,
) -> Result<Reply> {
    let (control, from) = Control::request(request, ports);
    push(shard, control).await?;
    Ok(receive(from).await??)
}

/// Pushes to a shard's control lane, waiting while it is full.
pub(super) async fn push(shard: &ShardHandle, mut control: Control) -> Result<()> {
    loop {
        match shard.control(control) {
            Ok(()) => return Ok(()),
            Err(PushError::Full(rejected)) => control = rejected,
            Err(PushError::Closed(_)) => return Err(HttpError::internal("the server is stopping")),
        }
        time::sleep(RETRY_DELAY).await;
    }
}

pub(super) async fn receive<T>(from: ReplyFrom<T>) -> Result<T> {
    Ok(poll_fn(|task| from.poll(task.waker())).await?)
}

pub(super) fn unexpected(reply: &Reply) -> HttpError {
    HttpError::internal(format!("unexpected reply from a shard: {reply:?}"))
}
