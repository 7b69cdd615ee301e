//! Batches, claims and requests, which a [`Sender`] does not have, and the limits of a message.
//!
//! Start with a [`Sender`]. Any thread or task can use it, also for a
//! [partitioned topic](Topic#partitions). Choose another handle only in these cases:
//!
//! | You need | Use | From |
//! |---|---|---|
//! | batches, claims or requests, sequence ids or exclusive access | [`Producer`], one for each thread | [`Topic::producer`] |
//! | to acknowledge an input only if its outputs are stored | [`Forwarder`] or [`AtomicWriter`] | [`pipeline`] |
//!
//! # The methods of a producer
//!
//! A [`Producer`] has a method for each thing that it can send, and for each way to wait while its
//! queue is full:
//!
//! | Sends | Blocks | Never blocks | Async |
//! |---|---|---|---|
//! | a [`Message`] or [a payload](AsMessage) | [`send`](Producer::send) | [`try_send`](Producer::try_send) | [`send_async`](Producer::send_async) |
//! | a batch | [`send_batch`](Producer::send_batch) | | [`send_batch_async`](Producer::send_batch_async) |
//!
//! [`Producer::claim`] returns a [`Claim`], which lets you serialize a payload straight into the queue.
//! [`Producer::request`] sends a message and waits for the [`Reply`] that a consumer gives with
//! [`ReceivedMessage::reply`].

// For the links in the documentation above.
#[cfg(doc)]
use crate::*;

pub use crate::message::{AsMessage, ID_BYTES_MAX, KEY_BYTES_MAX, key_hash};
pub use crate::producer::{Claim, PendingReply, QUEUE_ENTRIES_MAX};
pub use crate::producer::{Producer, ProducerBuilder};
pub use crate::reply::{Reply, ReplyTo};

#[doc(inline)]
pub use pelton_shard::broker::{MESSAGES_PER_ENTRY_MAX, ProducerAccess};
