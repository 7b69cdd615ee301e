//! Configuring and opening a sender.

use super::Sender;
use super::queue::Partition;
use crate::error::{Action, Error};
use crate::pending::Pending;
use crate::producer::ProducerBuilder;

/// Configures and opens a [`Sender`]. Created by [`Topic::sender`](crate::Topic::sender).
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct SenderBuilder {
    topic: String,
    /// Never empty.
    partitions: Vec<ProducerBuilder>,
}

impl SenderBuilder {
    pub(crate) fn new(topic: &str, partitions: Vec<ProducerBuilder>) -> SenderBuilder {
        SenderBuilder {
            topic: topic.to_owned(),
            partitions,
        }
    }

    /// Sets the name of its producers. See [`ProducerBuilder::name`].
    pub fn name(self, name: impl Into<String>) -> SenderBuilder {
        let name = name.into();
        self.map(|it| it.name(&name))
    }

    /// Sets the capacity of each thread's queue to each partition. See [`ProducerBuilder::queue`].
    pub fn queue(self, entries: usize) -> SenderBuilder {
        self.map(|it| it.queue(entries))
    }

    fn map(mut self, set: impl Fn(ProducerBuilder) -> ProducerBuilder) -> SenderBuilder {
        self.partitions = self.partitions.into_iter().map(set).collect();
        self
    }

    /// Opens the sender, with the queues for one thread. Blocks until those are attached.
    ///
    /// It opens at any full backlog quota. Its sends then wait or are refused, as the quota's
    /// policy says.
    ///
    /// # Errors
    /// Otherwise the same as [`ProducerBuilder::open`].
    pub fn open(self) -> Result<Sender, Error> {
        let (topic, wait) = (self.topic.clone(), self.partitions[0].topic().wait_policy());
        wait.call(Action::OpenProducer(topic), || self.begin())
    }

    /// The non-blocking form of [`SenderBuilder::open`].
    pub fn begin(self) -> Pending<Result<Sender, Error>> {
        Pending::of_future(self.partitions[0].topic().wait_policy(), async move {
            let mut partitions = Vec::new();
            for options in self.partitions {
                let options = options.for_sender().over_quota().in_one_order();
                partitions.push(Partition::new(options.clone(), options.begin().await?));
            }
            Ok(Sender::new(self.topic, partitions, false))
        })
    }
}
