//! Handles that share a consumer between threads, or receive from several sources.
//!
//! Start with a [`Consumer`] for a loop of your own, a [`Reader`] to replay a topic, or
//! [`Workers`](workers::Workers) to run jobs. Choose another handle only in these cases:
//!
//! | You need | Use | From |
//! |---|---|---|
//! | a pool whose threads or tasks you run yourself | [`SharedConsumer`] | [`SubscribeBuilder::open_shared`], [`PartitionedTopic::subscribe_shared`] |
//! | one loop for all partitions of a topic | [`PartitionedConsumer`] | [`PartitionedTopic::subscribe`] |
//! | one loop for several consumers or pools | [`Select`] | [`Select::new`] |
//! | to consume on the engine's own thread, or to forward exactly once | a handler or a [`Stage`] | [`pipeline`] |
//!
//! [`receiving`] describes the ways to receive and settle a message, and flow control.

// For the links in the documentation above.
#[cfg(doc)]
use crate::*;

pub use crate::consumer::{Select, SharedConsumer};
pub use crate::topic::PartitionedConsumer;
