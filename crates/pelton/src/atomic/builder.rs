//! Opens an atomic writer.

use std::sync::Arc;

use super::receipt::Origin;
use super::{AtomicWriter, Destination};
use crate::context::{EngineContext, TopicContext};
use crate::error::{Action, Error, ErrorKind};
use crate::partitions::Partitions;
use crate::pending::Pending;
use crate::port::{ShardCall, WriterState};
use crate::producer::ProducerBuilder;
use crate::wait::Waiter;
use crate::{Durability, Topic};

/// Configures and opens an [`AtomicWriter`]. Created by [`Engine::atomic_writer`](crate::Engine::atomic_writer).
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct AtomicWriterBuilder {
    engine: EngineContext,
    sources: Vec<Arc<TopicContext>>,
    destinations: Vec<Partitions>,
}

impl AtomicWriterBuilder {
    pub(crate) fn new(engine: EngineContext) -> AtomicWriterBuilder {
        AtomicWriterBuilder {
            engine,
            sources: Vec::new(),
            destinations: Vec::new(),
        }
    }

    /// Adds a topic whose deliveries the writes may acknowledge, with all of its [`partitions`](Topic::partitions).
    pub fn source(mut self, topic: &Topic) -> AtomicWriterBuilder {
        self.sources.extend_from_slice(topic.whole().known());
        self
    }

    /// Adds a topic that the writes may send to. The writer counts as one of its producers.
    ///
    /// It needs [one partition](Topic#partitions). Add each of several, and choose with [`Topic::partition_of`].
    pub fn destination(mut self, topic: &Topic) -> AtomicWriterBuilder {
        self.destinations.push(topic.whole().clone());
        self
    }

    /// Opens the writer. Its topics cannot [move](crate::Engine::move_topic) until it is dropped and
    /// its writes have finished.
    ///
    /// # Errors
    /// Fails unless all topics and partitions are [`Synced`](Durability::Synced) and on one shard, and each
    /// destination has one partition and accepts a producer.
    pub fn open(self) -> Result<AtomicWriter, Error> {
        let topic = self.topics().next().ok_or_else(no_topic)?.name.clone();
        let wait = self.engine.shards.wait_policy();
        wait.call(Action::LookUp(topic), || self.begin())
    }

    /// The non-blocking form of [`AtomicWriterBuilder::open`].
    pub fn begin(self) -> Pending<Result<AtomicWriter, Error>> {
        Pending::of_future(self.engine.shards.wait_policy(), self.open_async())
    }

    fn topics(&self) -> impl Iterator<Item = &Arc<TopicContext>> {
        let destinations = self.destinations.iter().map(Partitions::first);
        self.sources.iter().chain(destinations)
    }

    async fn open_async(self) -> Result<AtomicWriter, Error> {
        let topics = (self.destinations.iter()).map(|it| it.only("an atomic write's destination"));
        let topics = topics.collect::<Result<Vec<_>, _>>()?;
        let state = Arc::<WriterState>::default();
        let shard = self.pin_topics(&state).await?;
        let (mut destinations, mut names) = (Vec::new(), Vec::new());
        for topic in topics {
            let builder = ProducerBuilder::new(Arc::clone(topic)).for_forwarder();
            // The producer only identifies the writer to the topic. Writes reach the shard through
            // its data lane, so the producer's queue stays empty and can be tiny.
            let producer = builder.queue(2).begin().await?;
            names.push((producer.id(), topic.name.clone()));
            destinations.push(Destination {
                topic: topic.id,
                producer,
                order: topic.shards().precedences().map(|it| it.order_of(topic.id)),
                sent: 0,
                route: None,
            });
        }
        let wait = self.engine.shards.wait_policy();
        Ok(AtomicWriter {
            sources: self.sources.iter().map(|it| it.id).collect(),
            destinations,
            origin: Arc::new(Origin {
                wait,
                names,
                unseen: Arc::clone(&state.unseen),
            }),
            state,
            shard,
            in_flight: Default::default(),
            inputs: Vec::new(),
            waiter: Waiter::new(wait),
            engine: self.engine,
        })
    }

    /// Keeps the topics from moving, and returns their shard.
    async fn pin_topics(&self, state: &Arc<WriterState>) -> Result<u32, Error> {
        let mut first = None;
        for context in self.topics() {
            let (topic, durability) = (context.name.clone(), context.durability);
            if !context.shards().is_same_engine(&self.engine.shards) {
                let text = format!(
                    "topic {topic:?} belongs to another engine; write to a local topic, and forward that with a stage"
                );
                return Err(Error::new(ErrorKind::Invalid, text));
            }
            if durability != Durability::Synced {
                let text = format!(
                    "topic {topic:?} is {durability:?}, but atomic writes need Synced topics"
                );
                return Err(Error::new(ErrorKind::Unsupported, text));
            }
            let pinned = context
                .request(
                    ShardCall::add_writer(context.id, Arc::downgrade(state)),
                    |it| it,
                )
                .await;
            let own = pinned.map_err(|failure| Action::LookUp(topic.clone()).failed(failure))?;
            let &mut (shard, first) = first.get_or_insert((own, &context.name));
            if own != shard {
                let text = format!(
                    "topic {topic:?} is not on shard {shard} with {first:?}, and an atomic write cannot span shards; move it there with Engine::move_topic"
                );
                return Err(Error::new(ErrorKind::Conflict, text));
            }
        }
        Ok(first.ok_or_else(no_topic)?.0)
    }
}

fn no_topic() -> Error {
    Error::new(
        ErrorKind::Invalid,
        "an atomic writer needs a source or a destination",
    )
}
