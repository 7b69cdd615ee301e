//! The response to each request.

use std::cell::RefCell;
use std::time::Duration;

use pelton_ordered::OrderedMap;
use pelton_shard::broker::{FoundTopic, InitialPosition, SubscriptionOp, TopicStats};
use pelton_shard::{Caller as _, ShardCall, ShardStats, Trace};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::backlog::jobs_of;
use crate::letters::stores;
use crate::protocol::{Request, Response};
use crate::report::overview::{self, Overview};
use crate::report::{
    Backup, Collector, Measured, RATE_NS_MIN, Selection, Snapshots, explain, peek, stats, total,
};
use crate::retry::retry_now;
use crate::target::{Target, stopped};
use crate::timer::Timer;

/// The time limit of a report. It is shorter than a client's, so that the client learns the cause.
const TIMEOUT: Duration = Duration::from_secs(20);

/// How long statistics wait for the disk, which they need only for the time of the last publish.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A subscription keeps up if it delivers as many messages as its backlog has within this time.
const KEEP_UP_SECONDS: f64 = 0.1;

/// The state that outlives a request. No borrow is held across an await.
pub(crate) struct Answers<'a> {
    target: Target,
    timer: &'a Timer,
    started_unix_ms: u64,
    collector: RefCell<Collector>,
    snapshots: RefCell<Snapshots>,
    /// Those of the last overview. Allocating their histograms again would cost more than all the rest.
    spares: RefCell<Vec<ShardStats>>,
}

fn to_json(report: impl Serialize) -> Response {
    Ok(serde_json::to_string(&report).expect("map keys are strings"))
}

impl<'a> Answers<'a> {
    pub(crate) fn new(target: Target, timer: &'a Timer) -> Answers<'a> {
        Answers {
            started_unix_ms: target.now_unix_ms(),
            target,
            timer,
            collector: RefCell::default(),
            snapshots: RefCell::default(),
            spares: RefCell::default(),
        }
    }

    pub(crate) async fn answer(&self, request: Request) -> Response {
        if request.is_untimed() {
            return self.run(request).await;
        }
        let response = self.timer.limit(TIMEOUT, self.run(request)).await;
        response.unwrap_or_else(|| {
            Err(format!(
                "a shard has not replied within {TIMEOUT:?}: a handler or the disk blocks it, or the program does not call its Driver"
            ))
        })
    }

    async fn run(&self, request: Request) -> Response {
        let target = &self.target;
        match request {
            Request::Overview { search, limit } => to_json(
                self.overview(Selection::new(&search, None, Some(limit)))
                    .await?,
            ),
            Request::Explain {
                topic,
                subscription,
            } => to_json(self.explain(topic, subscription).await?),
            Request::Topics { namespace } => {
                to_json(Vec::from_iter(target.topics(&namespace).await?))
            }
            Request::Members { topic } => to_json(target.members(&topic)),
            Request::Stats { topic } => to_json(self.stats(&topic).await?),
            Request::Peek {
                topic,
                subscription,
                query,
            } => to_json(peek::backlogs(target, &topic, subscription.as_deref(), &query).await?),
            Request::Pause {
                topic,
                subscription,
                pause,
            } => {
                let op = SubscriptionOp::SetPaused(pause.starting_at(target.now_unix_ms()));
                to_json(target.change(&topic, &subscription, op).await?)
            }
            Request::SetKey {
                topic,
                subscription,
                key,
                change,
            } => {
                let op = SubscriptionOp::SetKey(
                    key.into_bytes().into(),
                    change.starting_at(target.now_unix_ms()),
                );
                to_json(target.change(&topic, &subscription, op).await?)
            }
            Request::RetryNow {
                topic,
                subscription,
                key,
                id,
            } => {
                let found = target
                    .call(&topic, ShardCall::find_topic(topic.clone()))
                    .await?;
                let jobs = jobs_of(key.as_deref(), id);
                let count = retry_now(target, (&topic, found.id), &subscription, jobs).await?;
                to_json(serde_json::json!({ "retried": count }))
            }
            Request::Trace {
                topic,
                subscription,
            } => Ok(self.trace(topic, subscription).await?.to_json()),
            Request::Backup { path } => to_json(Backup::from(target.backup(path.into()).await?)),
            Request::DeadLetters {
                topic,
                subscription,
                mut task,
            } => {
                let mut listed = Vec::new();
                for store in stores(target, &target.members(&topic), &subscription).await? {
                    listed.extend(task.run(target, &store).await?);
                }
                to_json(task.report(listed)?)
            }
            Request::Rewind {
                topic,
                subscription,
                to,
            } => to_json(target.rewind(&topic, &subscription, to.into()).await?),
        }
    }

    async fn overview(&self, selection: Selection) -> Result<Overview, String> {
        let began_ns = self.timer.now_ns();
        let (mut overview, topics) = loop {
            let (shards, topics) = self.scrape().await?;
            let (now_ns, now_unix_ms) = (self.timer.now_ns(), self.target.now_unix_ms());
            let all = || topics.values().map(|(shard, stats)| (*shard, stats));
            let activity = self.snapshots.borrow_mut().record(
                (now_ns, now_unix_ms),
                now_ns - began_ns,
                &shards,
                all().map(|it| it.1),
            );
            let overview = activity.map(|activity| Overview {
                started_unix_ms: self.started_unix_ms,
                now_unix_ms,
                ..Overview::new(
                    &shards,
                    all(),
                    &selection,
                    &activity,
                    &self.collector.borrow(),
                )
            });
            self.spares.replace(shards);
            match overview {
                Some(overview) => break (overview, topics),
                None => self.timer.sleep(RATE_NS_MIN).await,
            }
        };
        // Explaining a topic takes its consumers off the fast path for a moment, which `top` would do
        // every second.
        let (fast, others): (Vec<_>, Vec<_>) = (overview.topics.iter())
            .filter(|it| !it.subscriptions.is_empty())
            .partition(|it| keeps_up_on_fast_path(it, &topics[&it.name].1));
        let explanations = match fast.is_empty() && overview.is_walk_cheaper() {
            true => self.target.explain_all().await?,
            false => {
                self.target
                    .explain(&Vec::from_iter(others.iter().map(|it| it.name.clone())))
                    .await
            }
        };
        overview.add_waits(&explanations);
        Ok(overview)
    }

    /// Returns the statistics of each shard, and by name those of each topic with its shard.
    async fn scrape(
        &self,
    ) -> Result<(Vec<ShardStats>, OrderedMap<String, (u32, TopicStats)>), String> {
        let (mut shards, mut topics) = (Vec::new(), OrderedMap::new());
        for shard in self.target.shards() {
            let spare = self.spares.borrow_mut().pop().map(|it| it.metrics);
            let mut scraped = shard
                .scrape_into(spare.unwrap_or_default())
                .await
                .map_err(stopped)?;
            for mut stats in std::mem::take(&mut scraped.broker.topics) {
                stats.name = self.target.full_name(&stats.name);
                topics.insert(stats.name.clone(), (shard.index(), stats));
            }
            self.collector
                .borrow_mut()
                .record_shard(self.timer.now_ns(), &scraped);
            shards.push(scraped);
        }
        let all = topics.values().map(|(_, stats)| stats);
        (self.collector.borrow_mut()).record_latencies(self.timer.now_ns(), all);
        Ok((shards, topics))
    }

    async fn trace(&self, topic: Option<String>, only: Option<String>) -> Result<Trace, String> {
        let trace = Trace::take(self.target.shards()).await.map_err(stopped)?;
        let mut trace =
            trace.ok_or("the flight recorder is off; turn it on with Builder::flight_recorder")?;
        if let Some(name) = &only {
            trace = trace.of_subscription(name);
        }
        let Some(topic) = topic else {
            return Ok(trace);
        };
        let trace = trace.of_topic(&topic);
        // What was slow may have been deleted since, so the names are checked only if nothing was.
        let mut exists = !trace.slow_messages().is_empty();
        for member in self.target.members(&topic) {
            if !exists {
                let all = self.target.report(&member).await?.1.stats.subscriptions;
                exists = (only.as_ref()).is_none_or(|name| all.iter().any(|it| it.name == *name));
            }
        }
        match only.filter(|_| !exists) {
            Some(name) => Err(format!("topic {topic:?} has no subscription {name:?}")),
            None => Ok(trace),
        }
    }

    async fn explain(
        &self,
        topic: Option<String>,
        only: Option<String>,
    ) -> Result<explain::Report, String> {
        let is_wanted = |name: &String| only.as_ref().is_none_or(|it| it == name);
        let mut fast_path = Vec::new();
        let mut waiting = match topic {
            None => self.target.explain_all().await?,
            Some(topic) => {
                let (members, mut exists) = (self.target.members(&topic), false);
                for name in &members {
                    let (_, report) = self.target.report(name).await?;
                    exists |= report
                        .stats
                        .subscriptions
                        .iter()
                        .any(|it| is_wanted(&it.name));
                    if let Some(mut path) = report.stats.fast_path {
                        path.topic = report.stats.name;
                        path.subscriptions.retain(|it| is_wanted(&it.name));
                        fast_path.push(*path);
                    }
                }
                if let Some(name) = only.as_ref().filter(|_| !exists) {
                    return Err(format!("topic {topic:?} has no subscription {name:?}"));
                }
                self.target.explain(&members).await
            }
        };
        waiting.retain(|it| is_wanted(&it.subscription));
        Ok(explain::Report {
            now_unix_ms: self.target.now_unix_ms(),
            waiting: (waiting, Vec::new()),
            fast_path,
            ..explain::Report::default()
        })
    }

    async fn stats(&self, topic: &str) -> Result<Value, String> {
        let partitions = self.target.partitions(topic);
        let mut members = self
            .measure(partitions.as_deref().unwrap_or(&[topic.to_owned()]))
            .await?;
        self.timer
            .limit(READ_TIMEOUT, self.read_publish_times(&mut members))
            .await;
        let mut all = Map::new();
        for (found, measured) in members {
            let explanations = self
                .target
                .call(&found.name, ShardCall::explain(found.id))
                .await?;
            let stats = stats::topic(&measured, &found, &explanations, &|consumer, _, _| consumer);
            if partitions.is_none() {
                return Ok(stats);
            }
            all.insert(measured.stats().name.clone(), stats);
        }
        Ok(total::of(all.len() as u32, all))
    }

    /// Measures topics, twice if they have no recent sample to compute rates from.
    async fn measure(&self, topics: &[String]) -> Result<Vec<(FoundTopic, Measured)>, String> {
        loop {
            let mut all = Vec::new();
            for topic in topics {
                let (found, it) = self.target.report(topic).await?;
                let mut collector = self.collector.borrow_mut();
                let measured = collector.record_topic(self.timer.now_ns(), it.shard, it.stats);
                all.push((*found, measured));
            }
            match all.iter().map(|it| it.1.wait_ns()).max() {
                None | Some(0) => return Ok(all),
                Some(wait_ns) => self.timer.sleep(wait_ns).await,
            }
        }
    }

    /// Reads the time of the last publish for the topics that have had none since the engine was opened.
    async fn read_publish_times(&self, topics: &mut [(FoundTopic, Measured)]) {
        for (found, measured) in topics {
            if found.times.published_ms == 0
                && measured.stats().entries > 0
                && let Some(last) = found.last_durable
            {
                let read = ShardCall::publish_time(found.id, InitialPosition::At(last));
                let unix_ms = self.target.call(&found.name, read).await;
                found.times.published_ms = unix_ms.ok().flatten().unwrap_or(0);
            }
        }
    }
}

fn keeps_up_on_fast_path(topic: &overview::Topic, stats: &TopicStats) -> bool {
    let mut paths = stats.fast_path.iter().flat_map(|it| &it.subscriptions);
    let keeps_up = |it: &overview::Subscription| {
        !it.stuck && it.backlog_messages as f64 <= (it.rate_out * KEEP_UP_SECONDS).ceil()
    };
    paths.any(|it| it.receive_fallback.is_none()) && topic.subscriptions.iter().all(keeps_up)
}
