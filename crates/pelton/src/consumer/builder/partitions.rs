//! Attaches a consumer or a pool to all partitions of a topic.

use std::sync::Arc;

use super::SubscribeBuilder;
use crate::consumer::Consumer;
use crate::consumer::position::is_of_one_partition;
use crate::consumer::receive::follower::Follower;
use crate::consumer::receive::round_robin::RoundRobin;
use crate::context::TopicContext;
use crate::error::Error;
use crate::partitions::Partitions;
use crate::pending::{Pending, is_blocking_call, with_blocking_call};
use crate::port::{TopicId, UnattachedConsumer};
use crate::{Durability, InitialPosition};

impl SubscribeBuilder {
    /// Returns a builder with the same options for one of the topic's partitions.
    fn for_partition(&self, partition: &Arc<TopicContext>) -> SubscribeBuilder {
        SubscribeBuilder {
            topic: Arc::clone(partition),
            whole: Partitions::Plain(Arc::clone(partition)),
            ..self.clone()
        }
    }

    /// Like [`SubscribeBuilder::for_partition`], for one that is added while the consumer is open.
    pub(in crate::consumer) fn for_added(
        &self,
        index: u32,
        id: TopicId,
        durability: Durability,
    ) -> SubscribeBuilder {
        let added = self.whole.context_of(index, id, durability);
        (self.for_partition(&added)).initial(InitialPosition::Earliest)
    }

    /// Opens a consumer that receives from one on each partition.
    pub(super) fn begin_round_robin(self) -> Pending<Result<Consumer, Error>> {
        let attaching = self.begin_on_all(SubscribeBuilder::begin);
        Pending::of_future(self.whole.wait_policy(), async move {
            let consumers = attaching.await?;
            let follower = Follower::start(self.clone(), consumers.len()).await;
            // No shard gets the other end of its own queue, and it sends no request with the id.
            let (queue, _account, _ports) = UnattachedConsumer::new(0, 0);
            let (id, first) = (consumers[0].handle.id(), &self.topic);
            let (name, engine) = (self.whole.name().to_owned(), first.engine.clone());
            let topic = TopicContext::new(name, first.id, first.durability, engine);
            let named_as_whole = SubscribeBuilder {
                topic: Arc::clone(&topic),
                whole: Partitions::Plain(topic),
                stops: Vec::new(),
                delays: Default::default(),
                ..self
            };
            let mut consumer = named_as_whole.into_consumer(queue, id);
            consumer.partitions = Some(Box::new(RoundRobin::new(consumers, follower)));
            Ok(consumer)
        })
    }

    /// Calls `begin` for each partition, also for those that were added after the topic was opened.
    ///
    /// The first partition is asked alone, and the others only after it has accepted. If two
    /// exclusive consumers race, the one that is refused there thus takes no partition from the
    /// other, even if their handles know different numbers of partitions.
    ///
    /// A message that is sent after this call must reach the new subscription, although the
    /// requests to the other partitions have not been sent yet. So a *hold* on each of those makes
    /// later sends wait until its request is answered. A blocking caller needs none, because it
    /// sends nothing before it has the result.
    pub(super) fn begin_on_all<T, F>(
        &self,
        begin: F,
    ) -> impl Future<Output = Result<Vec<T>, Error>> + Send + use<T, F>
    where
        T: Send + 'static,
        F: Fn(SubscribeBuilder) -> Pending<Result<T, Error>> + Clone + Send + 'static,
    {
        let begin_known = || self.begin_on_known(begin.clone());
        let known = match self.initial.filter(is_of_one_partition) {
            Some(_) => (self.whole).begin_on_only("a start at a position", |_| begin_known()),
            None => begin_known(),
        };
        let options = self.clone();
        async move {
            let mut all = known.await?;
            while let Some(added) = options.whole.get(all.len()).await {
                all.push(begin(options.for_partition(&added)).await?);
            }
            Ok(all)
        }
    }

    fn begin_on_known<T: Send + 'static>(
        &self,
        begin: impl Fn(SubscribeBuilder) -> Pending<Result<T, Error>> + Send + 'static,
    ) -> Pending<Result<Vec<T>, Error>> {
        let precedences = self.topic.shards().precedences();
        let precedences = precedences.filter(|_| !is_blocking_call());
        let others = self.whole.known()[1..].iter();
        let holds =
            Vec::from_iter((others.clone()).map(|it| precedences.map(|all| all.begin(it.id))));
        let others = Vec::from_iter(others.map(|it| self.for_partition(it)));
        let first = begin(self.for_partition(self.whole.first()));
        let attach = async move {
            let mut all = vec![first.await?];
            // A request normally makes later sends wait by itself. The holds already do that, so
            // begin these as blocking calls, which do not.
            let begin = || Vec::from_iter(others.into_iter().map(begin));
            for (request, _hold) in with_blocking_call(true, begin).into_iter().zip(holds) {
                all.push(request.await?);
            }
            Ok(all)
        };
        match is_blocking_call() {
            true => Pending::of_future(self.whole.wait_policy(), attach),
            false => Pending::eager(self.whole.wait_policy(), attach),
        }
    }
}
