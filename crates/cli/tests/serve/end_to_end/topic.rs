//! A topic as the test believes it to be, with its clients.

use std::collections::BTreeMap;

use pelton_testkit::PollingClient;

use super::consumer::Consumer;
use super::message::{Layout, Message, Schema};
use super::producer::Producer;
use super::world::Context;
use super::{CPP, JAVA};

/// A client's view of its partition.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) name: &'a str,
    pub(super) deduplicates: bool,
    pub(super) schema: Option<Schema>,
}

pub(super) struct Partition {
    pub(super) name: String,
    pub(super) producers: [Producer; 2],
    /// By subscription name.
    pub(super) consumers: BTreeMap<String, Consumer>,
}

#[derive(Default)]
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) is_partitioned: bool,
    pub(super) deduplicates: bool,
    /// A backlog quota may remove any message.
    pub(super) evicts: bool,
    /// The newest one, which clients declare and new messages have.
    pub(super) schema: Option<Schema>,
    /// One for a topic that is not partitioned.
    pub(super) partitions: Vec<Partition>,
}

impl Topic {
    /// New partitions inherit every subscription.
    pub(super) fn grow(&mut self, count: usize) {
        for index in self.partitions.len()..count {
            let name = match self.is_partitioned {
                true => format!("{}-partition-{index}", self.name),
                false => self.name.clone(),
            };
            let consumers = self
                .subscriptions()
                .into_iter()
                .map(|name| (name, Consumer::default()))
                .collect();
            let producers = [Producer::new("java", JAVA), Producer::new("cpp", CPP)];
            self.partitions.push(Partition {
                name,
                producers,
                consumers,
            });
        }
    }

    pub(super) fn subscriptions(&self) -> Vec<String> {
        self.partitions
            .iter()
            .take(1)
            .flat_map(|it| it.consumers.keys().cloned())
            .collect()
    }

    pub(super) fn consumers(&mut self) -> impl Iterator<Item = &mut Consumer> {
        self.partitions
            .iter_mut()
            .flat_map(|it| it.consumers.values_mut())
    }

    pub(super) fn connections(&mut self) -> impl Iterator<Item = &mut PollingClient> {
        self.partitions.iter_mut().flat_map(|partition| {
            let producers = partition.producers.iter_mut().map(|it| &mut it.connection);
            producers.chain(
                partition
                    .consumers
                    .values_mut()
                    .map(|it| &mut it.connection),
            )
        })
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.partitions
            .iter()
            .flat_map(|it| &it.producers)
            .all(Producer::is_flushed)
    }

    /// Producers resend until they have a receipt, so a message is required as soon as it is queued.
    pub(super) fn send(
        &mut self,
        partition: usize,
        producer: usize,
        layout: Layout,
        bytes: usize,
        cx: &mut Context,
    ) {
        let partition = &mut self.partitions[partition];
        let message = Message {
            id: cx.history.next_id(),
            layout,
            bytes,
            schema: self.schema,
        };
        cx.history.add(&partition.name, message);
        partition.producers[producer].send(message);
        if !self.evicts {
            partition
                .consumers
                .values_mut()
                .for_each(|it| it.oracle.require(message.id));
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context) {
        for partition in &mut self.partitions {
            let target = Target {
                name: &partition.name,
                deduplicates: self.deduplicates,
                schema: self.schema,
            };
            for producer in &mut partition.producers {
                producer.poll(target, cx);
            }
            for (subscription, consumer) in &mut partition.consumers {
                consumer.poll(target, subscription, cx);
            }
        }
    }
}
