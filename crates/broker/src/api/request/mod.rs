//! Control requests, replies and errors.
//!
//! A request is an address and an operation. Routing and moves look only at the address. Everything
//! else that precedes execution is in the operation's [`Handling`].

mod attach;
mod consumer;
mod error;
mod handling;
mod named;
mod position;
mod reply;
mod shard;
mod subscribe_limits;
mod subscription;
mod subscription_kind;
mod topic;

use std::collections::BTreeSet;

use pelton_storage::Durability;

pub use attach::*;
pub use consumer::*;
pub use error::*;
pub use handling::*;
pub use named::*;
pub use position::*;
pub use reply::*;
pub use shard::*;
pub use subscribe_limits::*;
pub use subscription::*;
pub use subscription_kind::*;
pub use topic::*;

use super::{ConsumerId, ProducerId, TopicId};

/// A control request to a shard. A [`TopicId`] comes from [`Reply::Topic`] or [`Reply::Found`].
#[derive(Debug)]
pub enum Request {
    /// An operation on the topic of this name.
    Named(String, NamedOp),
    /// An operation on a topic.
    Topic(TopicId, TopicOp),
    /// An operation on a topic's subscription of this name.
    Subscription(TopicId, String, SubscriptionOp),
    /// Attaches a producer. If it waits for exclusive access, the reply is deferred until it has
    /// it.
    OpenProducer(Box<OpenProducer>),
    /// Detaches a producer.
    CloseProducer {
        /// The id of the attachment.
        producer: ProducerId,
    },
    /// Attaches a consumer, creating the subscription if necessary.
    Subscribe(Box<Subscribe>),
    /// An operation on an attached consumer.
    Consumer(ConsumerId, ConsumerOp),
    /// An operation on the shard that receives it.
    Shard(ShardOp),
}

/// The subject of a request, which the request follows to another shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Address<'a> {
    /// The topic of this name, which need not exist.
    Named(&'a str),
    /// A topic, or one of its subscriptions.
    Topic(TopicId),
    /// An attached producer.
    Producer(ProducerId),
    /// An attached consumer.
    Consumer(ConsumerId),
    /// The shard that receives the request.
    Shard,
}

impl Request {
    /// Returns a request that opens a topic, creating it without subscriptions if necessary.
    #[must_use]
    pub fn open_topic(name: String, durability: Durability) -> Request {
        let create = NamedOp::Create {
            durability,
            subscriptions: BTreeSet::new(),
            subscription_settings: Box::default(),
            policy: None,
            is_partition: false,
        };
        Request::Named(name, create)
    }

    /// Returns the request's subject.
    #[must_use]
    pub fn address(&self) -> Address<'_> {
        match self {
            Request::Named(name, _) => Address::Named(name),
            Request::Topic(topic, _) | Request::Subscription(topic, ..) => Address::Topic(*topic),
            Request::OpenProducer(request) => Address::Topic(request.topic),
            Request::Subscribe(request) => Address::Topic(request.topic),
            Request::CloseProducer { producer } => Address::Producer(*producer),
            Request::Consumer(consumer, _) => Address::Consumer(*consumer),
            Request::Shard(_) => Address::Shard,
        }
    }

    /// Returns the topic id in the request, which differs on each shard that the topic moves to.
    pub fn topic_mut(&mut self) -> Option<&mut TopicId> {
        match self {
            Request::Topic(topic, _) | Request::Subscription(topic, ..) => Some(topic),
            Request::OpenProducer(request) => Some(&mut request.topic),
            Request::Subscribe(request) => Some(&mut request.topic),
            Request::Named(..)
            | Request::CloseProducer { .. }
            | Request::Consumer(..)
            | Request::Shard(_) => None,
        }
    }

    /// Returns the name of the topic, if the request names it or carries a dead letter for it.
    #[must_use]
    pub fn topic_name(&self) -> Option<&str> {
        match self {
            Request::Named(name, _) => Some(name),
            Request::Shard(ShardOp::DeadLetter(letters)) => Some(&letters.topic),
            _ => None,
        }
    }

    /// Returns what has to happen before the request is executed.
    #[must_use]
    pub fn handling(&self) -> Handling<'_> {
        match self {
            Request::Named(_, op) => op.handling(),
            Request::Topic(_, op) => op.handling(),
            Request::Subscription(_, name, op) => op.handling(name),
            Request::OpenProducer(it) if it.access == ProducerAccess::ExclusiveWithFencing => {
                Handling::changes(Needs::Closed).opens()
            }
            // Sends must not wait for it, because it may wait until their producer closes.
            Request::OpenProducer(_) => Handling::ordered(Needs::Counts).opens(),
            Request::CloseProducer { .. } => {
                Handling::immediate(Needs::Counts).behind(Fence::Entries)
            }
            // A client that closes a consumer and subscribes again must find the old one gone.
            Request::Subscribe(request) => Handling::changes(Needs::OwnLeases)
                .behind(Fence::Fenced)
                .looks_up(Lookup::Start {
                    initial: request.initial,
                    unless_exists: Some(&request.subscription),
                })
                .opens(),
            Request::Consumer(_, op) => op.handling(),
            Request::Shard(op) => op.handling(),
        }
    }
}

impl From<OpenProducer> for Request {
    fn from(request: OpenProducer) -> Request {
        Request::OpenProducer(Box::new(request))
    }
}

impl From<Subscribe> for Request {
    fn from(request: Subscribe) -> Request {
        Request::Subscribe(Box::new(request))
    }
}
