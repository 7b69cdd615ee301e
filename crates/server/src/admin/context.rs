//! A handler's view of the server, limited to what the caller may see.

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use pelton_control::report::{Activity, Collector, Measured, RATE_NS_MIN, Snapshots};
use pelton_shard::broker::{Explanation, FastPath, FoundTopic, TopicId, TopicStats};
use pelton_shard::{Clock, Retry, ShardCall, ShardHandle, ShardStats};
use tokio::sync::Mutex;
use tokio::time;

use super::call::{RETRY_DELAY, call};
use super::compaction::Compactor;
use super::detail::MetricsDetail;
use super::request::Request;
use super::response::Result;
use crate::auth::Right;
use crate::catalog::Catalog;
use crate::listing::topic_names;
use crate::member::Member;
use crate::registry::{OwnerRequest, Registration};
use crate::state::Shared;
use crate::topic::{LISTING_TIMEOUT_NS, TopicPath, namespace_of};

/// The state of the admin thread that outlives a request.
pub(super) struct Admin {
    collector: RefCell<Collector>,
    snapshots: RefCell<Snapshots>,
    /// Held during a walk over all topics, so that the pages of concurrent requests do not add up
    /// to a long turn.
    walk: Mutex<()>,
    compactor: Rc<Compactor>,
    metrics_detail: MetricsDetail,
}

impl Admin {
    pub(super) fn new(metrics_detail: MetricsDetail, compactor: Rc<Compactor>) -> Admin {
        Admin {
            collector: RefCell::default(),
            snapshots: RefCell::default(),
            walk: Mutex::new(()),
            compactor,
            metrics_detail,
        }
    }
}

/// The statistics of the whole server.
pub(super) struct ServerStats {
    /// By index, without their topics.
    pub(super) shards: Vec<ShardStats>,
    /// By shard, and then by name.
    pub(super) topics: Vec<Measured>,
}

/// An authorized request and the server it addresses.
pub(super) struct Context {
    shared: Arc<Shared>,
    clock: Clock,
    admin: Rc<Admin>,
    request: Request,
    /// The role whose permissions limit which topics are visible; `None` sees all.
    restricted_to: Option<String>,
    /// In a cluster, the logical shards that reports cover in place of the shards of `shared`.
    logical: Option<BTreeMap<u32, Arc<Shared>>>,
}

impl Context {
    pub(super) fn new(
        shared: Arc<Shared>,
        clock: Clock,
        admin: Rc<Admin>,
        request: Request,
        restricted_to: Option<String>,
    ) -> Context {
        Context {
            shared,
            clock,
            admin,
            request,
            restricted_to,
            logical: None,
        }
    }

    pub(super) fn with_shards(self, logical: BTreeMap<u32, Arc<Shared>>) -> Context {
        let logical = Some(logical);
        Context { logical, ..self }
    }

    /// Returns the shards that reports cover, with their numbers.
    pub(super) fn shards(&self) -> Vec<(u32, &ShardHandle)> {
        match &self.logical {
            Some(servers) => servers
                .iter()
                .map(|(shard, it)| (*shard, &it.handles[0]))
                .collect(),
            None => (0..).zip(&self.shared.handles).collect(),
        }
    }

    /// Returns the catalogs of the servers that reports cover.
    pub(super) fn catalogs(&self) -> impl Iterator<Item = &Catalog> {
        let logical = self.logical.iter().flat_map(BTreeMap::values);
        logical.chain([&self.shared]).map(|it| &it.catalog)
    }

    /// Returns the way to all logical shards, if this is the front server of a node.
    pub(super) fn front(&self) -> Option<&Member> {
        self.shared.member.as_ref().filter(|it| it.is_front())
    }

    /// Returns the server that has a topic's clients.
    pub(super) fn server_of(&self, topic: &str) -> &Shared {
        let find = || {
            let (servers, member) = (self.logical.as_ref()?, self.shared.member.as_ref()?);
            let path = TopicPath::parse(topic).ok()?;
            let candidates = [member.home_of(topic), member.spread_shard(&path)];
            candidates
                .iter()
                .filter_map(|it| servers.get(it))
                .find(|it| it.catalog.placement().holds(&path))
        };
        find().unwrap_or(&self.shared)
    }

    /// Returns the level of detail of a scrape that asks for none.
    pub(super) fn metrics_detail(&self) -> MetricsDetail {
        self.admin.metrics_detail
    }

    pub(super) fn request(&self) -> &Request {
        &self.request
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(super) fn compactor(&self) -> &Rc<Compactor> {
        &self.admin.compactor
    }

    pub(super) fn catalog(&self) -> &Catalog {
        &self.shared.catalog
    }

    /// The borrow must not be held across an await, because other requests update the collector.
    pub(super) fn collector(&self) -> Ref<'_, Collector> {
        self.admin.collector.borrow()
    }

    pub(super) fn now_unix_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    /// Returns the shard that owns a topic, or would own it once created.
    pub(super) fn owner(&self, topic: &str) -> &ShardHandle {
        self.server_of(topic).owner(topic)
    }

    /// Looks a topic up without creating it. Its id is valid on the returned shard.
    pub(super) async fn find(&self, name: &str) -> Result<(&ShardHandle, FoundTopic)> {
        let shard = self.owner(name);
        let found = call(shard, ShardCall::find_topic(name.to_owned())).await?;
        Ok((shard, *found))
    }

    /// Replaces the name under which a topic was created by its full name, if clients can reach it.
    fn qualify(&self, topic: &mut String) {
        if let Some(full) = self.shared.router.full_name(topic) {
            *topic = full;
        }
    }

    /// Returns whether the caller may see `topic`.
    pub(super) fn is_visible(&self, topic: &str) -> bool {
        self.restricted_to.as_ref().is_none_or(|role| {
            let rights = self.catalog().rights();
            TopicPath::parse(topic).is_ok_and(|path| rights.has(role, Right::ANY, path.namespace()))
        })
    }

    /// Returns the fast path of a topic, if it exists and has had a producer of the library.
    pub(super) async fn fast_path(&self, name: &str) -> Result<Option<FastPath>> {
        let Some((_, stats)) = self.topic_stats(name).await? else {
            return Ok(None);
        };
        Ok(stats.fast_path.map(|mut path| {
            path.topic = stats.name;
            *path
        }))
    }

    /// Returns a topic's shard and statistics, or `None` if it does not exist.
    pub(super) async fn topic_stats(&self, name: &str) -> Result<Option<(u32, TopicStats)>> {
        let ask = async {
            let (shard, found) = self.find(name).await?;
            call(shard, ShardCall::topic_stats(found.id)).await
        };
        match ask.await {
            Ok(mut report) => {
                self.qualify(&mut report.stats.name);
                let logical = self
                    .server_of(name)
                    .member
                    .as_ref()
                    .and_then(Member::own_shard);
                let shard = logical.unwrap_or(report.shard);
                Ok(Some((shard, report.stats)))
            }
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Measures those of `names` that exist. Waits until each has a recent sample to compute rates
    /// from.
    pub(super) async fn measure(&self, names: &BTreeSet<String>) -> Result<Vec<Measured>> {
        loop {
            let mut topics = Vec::new();
            for name in names {
                if let Some((shard, topic)) = self.topic_stats(name).await? {
                    let mut collector = self.admin.collector.borrow_mut();
                    topics.push(collector.record_topic(self.clock.now_ns(), shard, topic));
                }
            }
            match topics.iter().map(Measured::wait_ns).max() {
                None | Some(0) => return Ok(topics),
                Some(wait_ns) => time::sleep(Duration::from_nanos(wait_ns)).await,
            }
        }
    }

    /// Returns the statistics of every shard and topic.
    pub(super) async fn stats(&self) -> Result<ServerStats> {
        Ok(self.restrict(self.unrestricted_stats().await?))
    }

    /// Like [`Context::stats`], with the latest activity. Measures twice if nobody has lately.
    pub(super) async fn activity(&self) -> Result<(ServerStats, Activity)> {
        let began_ns = self.clock.now_ns();
        loop {
            let stats = self.unrestricted_stats().await?;
            let now_ns = self.clock.now_ns();
            let activity = self.admin.snapshots.borrow_mut().record(
                (now_ns, self.now_unix_ms()),
                now_ns - began_ns,
                &stats.shards,
                stats.topics.iter().map(Measured::stats),
            );
            if let Some(activity) = activity {
                return Ok((self.restrict(stats), activity));
            }
            drop(stats);
            time::sleep(Duration::from_nanos(RATE_NS_MIN)).await;
        }
    }

    async fn unrestricted_stats(&self) -> Result<ServerStats> {
        let mut shards = self
            .walk(|number, shard| self.shard_stats(number, shard))
            .await?;
        let topics = shards.iter_mut().flat_map(|stats| {
            let shard = stats.shard;
            stats.broker.topics.drain(..).map(move |mut topic| {
                self.qualify(&mut topic.name);
                (shard, topic)
            })
        });
        let mut collector = self.admin.collector.borrow_mut();
        let topics = collector.record_all(self.clock.now_ns(), topics);
        Ok(ServerStats { shards, topics })
    }

    fn restrict(&self, mut stats: ServerStats) -> ServerStats {
        if self.restricted_to.is_some() {
            stats.topics.retain(|it| self.is_visible(&it.stats().name));
            // Notes are free text that can name any topic or file.
            stats.shards.iter_mut().for_each(|it| it.notes.clear());
        }
        stats
    }

    async fn shard_stats(&self, number: u32, shard: &ShardHandle) -> Result<ShardStats> {
        let mut stats = shard.scrape().await?;
        stats.shard = number;
        (self.admin.collector.borrow_mut()).record_shard(self.clock.now_ns(), &stats);
        Ok(stats)
    }

    /// Returns the full names of all topics that clients can reach.
    pub(super) async fn topic_names(&self) -> Result<Vec<String>> {
        self.topic_names_in(None).await
    }

    /// Like [`Self::topic_names`], for one namespace if it is given.
    pub(super) async fn topic_names_in(&self, namespace: Option<&str>) -> Result<Vec<String>> {
        let list = |_, shard| async move {
            let mut names = Vec::new();
            topic_names(shard, namespace, |page| names.extend(page)).await?;
            Ok(names)
        };
        let names = match self.front() {
            Some(member) => member.list().await?.topics,
            None => self.walk(list).await?.concat(),
        };
        let names = names
            .iter()
            .filter_map(|name| self.shared.router.full_name(name))
            .filter(|name| namespace.is_none_or(|it| it == namespace_of(name)));
        Ok(names.filter(|name| self.is_visible(name)).collect())
    }

    /// Returns all topics of the logical shards if this is a node's front server, and else none.
    pub(super) async fn topics_elsewhere(&self) -> Result<Vec<String>> {
        match self.front() {
            Some(member) => Ok(member
                .list()
                .await
                .map(|it| [it.partitioned, it.topics].concat())?),
            None => Ok(Vec::new()),
        }
    }

    /// Returns whether the caller may see only some topics, and no free text.
    pub(super) fn is_restricted(&self) -> bool {
        self.restricted_to.is_some()
    }

    pub(super) fn restricted_to(&self) -> Option<String> {
        self.restricted_to.clone()
    }

    pub(super) async fn partitioned_topics(&self) -> Result<Vec<String>> {
        match self.front() {
            Some(member) => Ok(member.list().await?.partitioned),
            None => Ok(self.catalog().partitioned_topics().await??),
        }
    }

    /// Visits every shard. Starts again if a topic moved meanwhile, because that topic could be
    /// missing or listed twice.
    async fn walk<'a, T, F>(&'a self, visit: impl Fn(u32, &'a ShardHandle) -> F) -> Result<Vec<T>>
    where
        F: Future<Output = Result<T>>,
    {
        let _walking = self.admin.walk.lock().await;
        let deadline_ns = self.clock.now_ns() + LISTING_TIMEOUT_NS;
        let retry = Retry::Until(self.clock.clone(), deadline_ns);
        let visit = &visit;
        let walk = self
            .shared
            .router
            .walk(retry, |earlier: Option<Vec<T>>| async move {
                if earlier.map(drop).is_some() {
                    time::sleep(RETRY_DELAY).await;
                }
                let mut results = Vec::new();
                for (number, shard) in self.shards() {
                    results.push(visit(number, shard).await?);
                }
                Result::Ok(results)
            });
        Ok(walk.await?.result)
    }

    /// Returns an explanation for each waiting subscription on any shard.
    pub(super) async fn explanations(&self) -> Result<Vec<Explanation>> {
        let _walking = self.admin.walk.lock().await;
        let walk = self.shared.router.walk_explanations(|| async {
            let mut all = Vec::new();
            for (_, shard) in self.shards() {
                all.extend(shard.explain_all().await?);
            }
            Result::Ok(all)
        });
        let mut all = walk.await?;
        all.retain(|it| self.is_visible(&it.topic));
        Ok(self.hide_topics(all))
    }

    /// Explains the waiting subscriptions of one topic.
    pub(super) async fn explain(
        &self,
        shard: &ShardHandle,
        topic: TopicId,
    ) -> Result<Vec<Explanation>> {
        Ok(self.hide_topics(call(shard, ShardCall::explain(topic)).await?))
    }

    /// Uses full names, and removes other topics that the client may not see from the reasons.
    fn hide_topics(&self, mut all: Vec<Explanation>) -> Vec<Explanation> {
        all.iter_mut().for_each(|it| self.qualify(&mut it.topic));
        for reason in all.iter_mut().flat_map(|it| &mut it.reasons) {
            reason.why.hide_topics(|topic| self.is_visible(topic));
        }
        all
    }

    /// Explains the waiting subscriptions of one topic. Returns none if it does not exist.
    pub(super) async fn explanations_of(&self, name: &str) -> Result<Vec<Explanation>> {
        match self.find(name).await {
            Ok((shard, found)) => self.explain(shard, found.id).await,
            Err(error) if error.is_not_found() => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Closes producers or consumers, and waits until each has detached or timed out.
    pub(super) async fn close(
        &self,
        clients: Vec<Arc<Registration>>,
        request: OwnerRequest,
    ) -> Result<()> {
        let send = |client| self.shared.registry.request(client, request);
        for closed in Vec::from_iter(clients.into_iter().map(send)) {
            closed.await?;
        }
        Ok(())
    }
}
