//! Handlers, exactly-once stages and atomic writes, which carry messages from topic to topic.
//!
//! All three acknowledge an input only if its outputs are stored. Choose one if outputs must not
//! repeat, or to save the hop to another thread. Otherwise [`Sender::store`] before the ack is
//! enough.
//!
//! | Kind | Runs on | After a crash | Opened with |
//! |---|---|---|---|
//! | Handler | the shard's thread | an output can repeat | [`SubscribeBuilder::handler`] |
//! | Exactly-once stage | the shard's thread, or yours as a [`Stage`] | the destination drops repeats | [`SubscribeBuilder::exactly_once`] |
//! | [`AtomicWriter`] | your thread | outputs and acks are stored together or not at all | [`Engine::atomic_writer`] |
//!
//! Handlers and stages publish through a [`Forwarder`]. A stage needs its inputs in order, from an
//! Exclusive or Failover subscription. For a pool of workers on a Shared or KeyShared subscription, use
//! atomic writes.

// For the links in the documentation above.
#[cfg(doc)]
use crate::*;

pub use crate::atomic::{
    AtomicWriter, AtomicWriterBuilder, StoredWrite, WRITE_OPERATIONS_MAX, Write, WriteReceipt,
};
pub use crate::consumer::{HandlerDelivery, HandlerGuard, Stage, StageBuilder, StageDelivery};
pub use crate::producer::Forwarder;

#[doc(inline)]
pub use pelton_shard::port::CloseReason;
