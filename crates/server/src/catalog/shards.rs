//! Blocking requests from the catalog thread to the shards that own topics.

use std::collections::BTreeSet;

use pelton_shard::broker::{
    ConsumerOp, FoundTopic, InitialPosition, NamedOp, Reply, Request, RequestError, SubscriptionOp,
    TopicOp, TopicStats,
};
use pelton_shard::{
    Clock, Ports, ReplyFrom, RequestResult, Router, Runtime, ShardHandle, block_on,
};

use crate::error::Refusal;
use crate::topic::LISTING_TIMEOUT_NS;
use crate::topic::{TopicPath, create_subscription};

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

    /// Sends a request to every shard in turn.
    pub(super) fn broadcast(&self, request: impl Fn() -> Request) -> Result<Vec<Reply>, Refusal> {
        let replies = self
            .handles
            .iter()
            .map(|shard| wait(shard.send_request(request(), Ports::None)));
        replies.filter_map(Result::transpose).collect()
    }

    /// Waits for all requests, even if one fails. A reply is `None` if its subject does not exist.
    pub(super) fn run<'a>(
        &self,
        requests: impl IntoIterator<Item = (&'a TopicPath, Request)>,
    ) -> Result<Vec<Option<Reply>>, Refusal> {
        let sent: Vec<_> = requests
            .into_iter()
            .map(|(topic, request)| self.owner(topic).send_request(request, Ports::None))
            .collect();
        let replies: Vec<_> = sent.into_iter().map(wait).collect();
        replies.into_iter().collect()
    }

    /// Lists the topics that clients can reach. Repeats the scan if a topic moved during it.
    pub(super) fn topics(&self) -> Result<Vec<TopicPath>, Refusal> {
        let mut names = BTreeSet::new();
        let deadline_ns = self.clock.now_ns() + LISTING_TIMEOUT_NS;
        while self.clock.now_ns() < deadline_ns {
            let moves = self.router.moves();
            for shard in &self.handles {
                block_on(shard.topic_names(|page| names.extend(page)))?;
            }
            if self.router.is_stable_since(moves) {
                return Ok(names.iter().filter_map(|name| self.path_of(name)).collect());
            }
        }
        Err(Refusal::not_ready(
            "topics cannot be listed while they are moving",
        ))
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
        let find =
            |topic: &'a TopicPath| (topic, Request::Named(topic.name.clone(), NamedOp::Find));
        let replies = topics.iter().zip(self.run(topics.iter().map(find))?);
        let found = replies.filter_map(|(topic, reply)| match reply {
            Some(Reply::Found(found)) => Some((topic, found)),
            _ => None,
        });
        Ok(found.collect())
    }

    pub(super) fn exists(&self, topic: &TopicPath) -> Result<bool, Refusal> {
        Ok(!self.find(std::slice::from_ref(topic))?.is_empty())
    }

    /// Returns `None` if the topic does not exist.
    pub(super) fn stats(
        &self,
        topic: &TopicPath,
    ) -> Result<Option<(FoundTopic, TopicStats)>, Refusal> {
        let Some((_, found)) = self.find(std::slice::from_ref(topic))?.pop() else {
            return Ok(None);
        };
        let request = Request::Topic(found.id, TopicOp::Stats);
        match wait(self.owner(topic).send_request(request, Ports::None))? {
            Some(Reply::TopicStats { stats, .. }) => Ok(Some((*found, *stats))),
            _ => Ok(None),
        }
    }

    /// Returns whether any of the topics has a producer or has had a message.
    pub(super) fn is_any_written(&self, topics: &[TopicPath]) -> Result<bool, Refusal> {
        let found = self.find(topics)?.into_iter();
        let requests = found.map(|(path, found)| (path, Request::Topic(found.id, TopicOp::Stats)));
        Ok(self.run(requests)?.iter().flatten().any(|reply| {
            matches!(reply, Reply::TopicStats { stats, .. } if stats.producers > 0 || stats.messages > 0)
        }))
    }

    /// Creates a durable subscription on each topic that lacks it.
    pub(super) fn subscribe(
        &self,
        topics: &[TopicPath],
        name: &str,
        initial: InitialPosition,
    ) -> Result<(), Refusal> {
        let mut sent = Vec::new();
        for (topic, found) in self.find(topics)? {
            if !found.subscriptions.iter().any(|it| it == name) {
                let (request, ports) = create_subscription(found.id, name.to_owned(), initial);
                sent.push((topic, self.owner(topic).send_request(request, ports)));
            }
        }
        let (mut closes, mut result) = (Vec::new(), Ok(()));
        for (topic, from) in sent {
            match wait(from) {
                Ok(Some(Reply::Consumer(consumer))) => {
                    closes.push((topic, Request::Consumer(consumer, ConsumerOp::Close)))
                }
                other => result = result.and(other.map(drop)),
            }
        }
        self.run(closes).and(result)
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

    fn owner(&self, topic: &TopicPath) -> &ShardHandle {
        &self.handles[self.router.shard_of(&topic.name) as usize]
    }
}

fn wait(from: ReplyFrom<RequestResult>) -> Result<Option<Reply>, Refusal> {
    match from.wait() {
        Ok(Err(RequestError::NotFound { .. })) => Ok(None),
        Ok(answer) => Ok(Some(answer?)),
        Err(_) => Err(Refusal::not_ready("the server is stopping")),
    }
}
