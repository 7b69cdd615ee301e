//! Blocking requests from the catalog thread to the shards that own topics.

pub(super) mod skip;

use std::cell::RefCell;
use std::collections::BTreeMap;

use pelton_shard::broker::{
    FoundTopic, InitialPosition, NamedOp, Reply, Request, RequestError, SubscriptionOp, TopicStats,
};
use pelton_shard::partition::Inherited;
use pelton_shard::{
    CallError, CallReply, Clock, Retry, Router, Runtime, ShardCall, ShardHandle, block_on,
    delete_topics,
};

use crate::error::Refusal;
use crate::listing::topic_names;
use crate::registry::Registry;
use crate::topic::LISTING_TIMEOUT_NS;
use crate::topic::TopicPath;

/// Requests are sent in batches, so that the shards can group their metadata writes.
#[derive(Clone)]
pub(super) struct Shards {
    handles: Vec<ShardHandle>,
    router: Router,
    clock: Clock,
}

impl Shards {
    pub(super) fn new(runtime: &Runtime) -> Shards {
        Shards {
            handles: runtime.handles().to_vec(),
            router: runtime.router(),
            clock: runtime.clock(),
        }
    }

    pub(super) fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    pub(super) fn count_topics(&self, namespace: &str) -> u64 {
        self.router.count_topics(namespace)
    }

    /// Sends a request to every shard in turn.
    pub(super) fn broadcast(&self, request: impl Fn() -> Request) -> Result<Vec<Reply>, Refusal> {
        let replies = self.handles.iter().map(|shard| wait(shard.call(request())));
        replies.filter_map(Result::transpose).collect()
    }

    /// Waits for all requests, even if one fails. A reply is `None` if its subject does not exist.
    pub(super) fn run<'a, T>(
        &self,
        requests: impl IntoIterator<Item = (&'a TopicPath, impl Into<ShardCall<T>>)>,
    ) -> Result<Vec<Option<T>>, Refusal> {
        block_on(self.send(requests))
    }

    /// Like [`Self::run`], but returns once the requests are sent.
    pub(super) fn send<'a, T, R: Into<ShardCall<T>>, I: IntoIterator<Item = (&'a TopicPath, R)>>(
        &self,
        requests: I,
    ) -> impl Future<Output = Result<Vec<Option<T>>, Refusal>> + use<'a, T, R, I> {
        let send = |(topic, request): (&TopicPath, R)| self.owner(&topic.name).call(request);
        let sent: Vec<CallReply<T>> = requests.into_iter().map(send).collect();
        async move {
            let mut replies = Vec::new();
            for reply in sent {
                replies.push(unless_missing(reply.await));
            }
            replies.into_iter().collect()
        }
    }

    /// Lists the topics that clients can reach. Repeats the scan if a topic moved during it.
    /// `filter` removes the unwanted ones from each page.
    pub(super) fn topics(
        &self,
        scope: Option<&str>,
        filter: impl FnMut(&mut Vec<TopicPath>),
    ) -> Result<Vec<TopicPath>, Refusal> {
        let filter = RefCell::new(filter);
        let retry = Retry::Until(self.clock.clone(), self.now_ns() + LISTING_TIMEOUT_NS);
        let names = block_on(self.router.walk(retry, |earlier| async {
            let mut names: BTreeMap<String, TopicPath> = earlier.unwrap_or_default();
            for shard in &self.handles {
                let add = |page: Vec<String>| {
                    let mut page = Vec::from_iter(page.iter().filter_map(|it| self.path_of(it)));
                    filter.borrow_mut()(&mut page);
                    names.extend(page.into_iter().map(|it| (it.name.clone(), it)));
                };
                topic_names(shard, scope, add).await?;
            }
            Ok::<_, Refusal>(names)
        }))?;
        if !names.is_complete {
            return Err(Refusal::not_ready(
                "topics cannot be listed while they are moving",
            ));
        }
        Ok(names.result.into_values().collect())
    }

    /// Returns the path by which clients reach a topic, if they can.
    pub(super) fn path_of(&self, name: &str) -> Option<TopicPath> {
        TopicPath::parse(&self.router.full_name(name)?).ok()
    }

    /// Returns those of `topics` that exist.
    pub(super) fn find<'a>(
        &self,
        topics: &'a [TopicPath],
    ) -> Result<Vec<(&'a TopicPath, Box<FoundTopic>)>, Refusal> {
        let find = |topic: &'a TopicPath| (topic, ShardCall::find_topic(topic.name.clone()));
        let replies = topics.iter().zip(self.run(topics.iter().map(find))?);
        Ok(replies
            .filter_map(|(topic, it)| Some((topic, it?)))
            .collect())
    }

    pub(super) fn exists(&self, topic: &TopicPath) -> Result<bool, Refusal> {
        Ok(self.find_one(topic)?.is_some())
    }

    pub(super) fn find_one(&self, topic: &TopicPath) -> Result<Option<Box<FoundTopic>>, Refusal> {
        let found = self.find(std::slice::from_ref(topic))?.pop();
        Ok(found.map(|(_, it)| it))
    }

    /// Returns `None` if the topic does not exist.
    pub(super) fn stats(
        &self,
        topic: &TopicPath,
    ) -> Result<Option<(FoundTopic, TopicStats)>, Refusal> {
        let Some(found) = self.find_one(topic)? else {
            return Ok(None);
        };
        let report = wait(
            self.owner(&topic.name)
                .call(ShardCall::topic_stats(found.id)),
        )?;
        Ok(report.map(|it| (*found, it.stats)))
    }

    /// Returns the statistics of those of `topics` that exist.
    pub(super) fn stats_of<'a>(
        &self,
        topics: &'a [TopicPath],
    ) -> Result<Vec<(&'a TopicPath, TopicStats)>, Refusal> {
        let found = self.find(topics)?;
        let reports =
            self.run((found.iter()).map(|(path, it)| (*path, ShardCall::topic_stats(it.id))))?;
        let all = found.iter().zip(reports);
        Ok(all
            .filter_map(|((path, _), it)| Some((*path, it?.stats)))
            .collect())
    }

    /// Gives new partitions what they [lack](Inherited::missing_from).
    pub(super) fn catch_up(&self, new: &[TopicPath], inherited: &Inherited) -> Result<(), Refusal> {
        let mut requests = Vec::new();
        for (path, found) in self.find(new)? {
            requests.extend(
                inherited
                    .missing_from(&found)
                    .into_iter()
                    .map(|it| (path, it)),
            );
        }
        self.run(requests).map(drop)
    }

    /// Makes the library's open consumers attach to those of `partitions` that are new to them.
    pub(super) fn announce(&self, partitions: &[TopicPath]) -> Result<(), Refusal> {
        for (_, it) in self.find(partitions)? {
            self.router.announce(&it.name, it.id, it.durability);
        }
        Ok(())
    }

    /// Creates a durable subscription on each topic that lacks it.
    pub(super) fn subscribe(
        &self,
        topics: &[TopicPath],
        name: &str,
        initial: InitialPosition,
    ) -> Result<(), Refusal> {
        let mut found = self.find(topics)?;
        found.retain(|(_, topic)| !topic.subscriptions.iter().any(|it| it == name));
        let op = || SubscriptionOp::CreateWithin(initial, Default::default());
        let create = |id| Request::Subscription(id, name.to_owned(), op());
        let requests = found.iter().map(|(path, topic)| (*path, create(topic.id)));
        self.run(requests).map(drop)
    }

    /// Deletes the selected durable subscriptions of each topic.
    pub(super) fn unsubscribe(
        &self,
        topics: &[TopicPath],
        selects: impl Fn(&str) -> bool,
    ) -> Result<(), Refusal> {
        let mut requests = Vec::new();
        for (path, found) in self.find(topics)? {
            let topic = found.id;
            for subscription in found.subscriptions.into_iter().filter(|name| selects(name)) {
                requests.push((
                    path,
                    Request::Subscription(topic, subscription, SubscriptionOp::Delete),
                ));
            }
        }
        self.run(requests).map(drop)
    }

    pub(super) fn delete(&self, topics: &[TopicPath]) -> Result<(), Refusal> {
        let requests = topics
            .iter()
            .map(|topic| (topic, Request::Named(topic.name.clone(), NamedOp::Delete)));
        self.run(requests).map(drop)
    }

    /// Deletes all topics that [`Self::find`] has returned, or none if one has had an entry or a new
    /// subscription since. Returns whether it did.
    pub(super) fn delete_unchanged(
        &self,
        found: &[(&TopicPath, Box<FoundTopic>)],
    ) -> Result<bool, Refusal> {
        let earlier = BTreeMap::from_iter(found.iter().map(|(_, it)| (it.id, it)));
        let is_unchanged = |now: &FoundTopic| {
            (earlier.get(&now.id))
                .is_some_and(|it| it.last == now.last && it.subscriptions == now.subscriptions)
        };
        let names = Vec::from_iter(found.iter().map(|(it, _)| it.name.clone()));
        let owner_of = |name: &str| self.owner(name);
        match block_on(delete_topics(names, owner_of, is_unchanged)).map_err(Refusal::from) {
            Err(refusal) if refusal.is_in_use() => Ok(false),
            result => result,
        }
    }

    fn owner(&self, topic: &str) -> &ShardHandle {
        &self.handles[self.router.shard_of(topic) as usize]
    }

    /// Returns whether any of the topics has a producer or has had a message.
    ///
    /// A client's producer counts only once the client has its response. Until then, the shard may have
    /// attached it while its schema is still to be registered.
    pub(super) fn is_any_written(
        &self,
        registry: &Registry,
        topics: &[TopicPath],
    ) -> Result<bool, Refusal> {
        let mut opening = BTreeMap::new();
        for TopicPath { name, .. } in topics {
            let producers = registry.producers().of_topic(name);
            let unanswered = producers.iter().filter(|it| it.client().is_none()).count();
            if unanswered < producers.len() {
                return Ok(true);
            }
            opening.insert(name, unanswered);
        }
        let stats = self.stats_of(topics)?;
        Ok((stats.iter()).any(|(path, it)| it.producers > opening[&path.name] || it.messages > 0))
    }
}

fn wait<T>(reply: CallReply<T>) -> Result<Option<T>, Refusal> {
    unless_missing(block_on(reply))
}

fn unless_missing<T>(result: Result<T, CallError>) -> Result<Option<T>, Refusal> {
    match result {
        Err(CallError::Refused(RequestError::NotFound { .. })) => Ok(None),
        result => Ok(Some(result?)),
    }
}
