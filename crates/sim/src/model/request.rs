//! Topic requests as the model tracks them.

use pelton_broker::storage::{Durability, Position};
use pelton_broker::{InitialPosition, Policy, SeekTo};

use crate::client::SubscribeOptions;

/// An operation on a topic.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    OpenTopic(Durability),
    DeleteTopic,
    /// Opens the producer at this index.
    OpenProducer(usize),
    /// Attaches the consumer at this index.
    Subscribe(usize, SubscribeOptions, InitialPosition),
    Unsubscribe(String),
    Seek(String, SeekTo),
    LastPosition(String),
    SetPolicy(Box<Policy>),
    Terminate,
}

#[derive(Debug)]
pub(crate) struct QueuedRequest {
    pub(crate) id: u64,
    /// The targeted incarnation, or `None` to address the topic by name.
    pub(crate) life: Option<u64>,
    pub(crate) operation: Operation,
}

/// The expected last position of a topic and mark-delete position of a subscription.
#[derive(Clone, Debug)]
pub(crate) struct ExpectedLast {
    pub(crate) topic: usize,
    /// Minimum number of entries up to and including the last position.
    pub(crate) ready: usize,
    /// `None` if the model does not know it.
    pub(crate) mark_delete: Option<Position>,
}
