//! Claims, requests and replies, and the limits of a message.
//!
//! Most programs need only a [`Sender`], which any thread or task can use. Claims and requests
//! need one of the [`producers`].
//!
//! [`Producer::claim`] returns a [`Claim`], which lets you serialize a payload straight into the queue.
//! [`Producer::request`] sends a message and waits for the [`Reply`] that a consumer gives with
//! [`ReceivedMessage::reply`].

// For the links in the documentation above.
#[cfg(doc)]
use crate::*;

pub use crate::message::{ID_BYTES_MAX, KEY_BYTES_MAX, MESSAGE_HEADER_BYTES, key_hash};
pub use crate::producer::{Claim, PendingReply, QUEUE_ENTRIES_MAX};
pub use crate::reply::{Reply, ReplyTo};

#[doc(inline)]
pub use pelton_shard::broker::{MESSAGES_PER_ENTRY_MAX, ProducerAccess};
