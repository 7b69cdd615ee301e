//! The ways to receive and settle messages, and flow control.
//!
//! Start with a [`Consumer`] for a loop of your own, a [`Reader`] to replay a topic, or
//! [`Workers`](workers::Workers) to run jobs. Choose another handle only in these cases:
//!
//! | You need | Use | From |
//! |---|---|---|
//! | a pool whose threads or tasks you run yourself | [`SharedConsumer`] | [`SubscribeBuilder::open_shared`] |
//! | one loop for several consumers or pools | [`Select`] | [`Select::new`] |
//! | to consume on the engine's own thread, or to forward exactly once | a handler or a [`Stage`] | [`pipeline`] |
//!
//! # Entries and messages
//!
//! An **entry** is the unit of storage and delivery. It holds one message or a
//! [batch](Producer::send_batch) of up to 100,000. Positions, receipts and deliveries refer to
//! entries; permits, windows and rates count **messages**. All costs except copying the bytes are per
//! entry, so batching raises throughput. [`Messages`] describes the encoding. What Pulsar clients have
//! sent is decompressed and reassembled.
//!
//! A [`Consumer`] receives either one message at a time or one entry, which may be a whole batch. Use
//! one row of this table for each consumer. Start with the first: an ack of a [`Delivery`] covers every
//! message of its batch, whether or not you have read it.
//!
//! | Returns | Blocks | Never blocks | Async |
//! |---|---|---|---|
//! | a [`ReceivedMessage`] | [`recv_message`](Consumer::recv_message) | [`try_recv_message`](Consumer::try_recv_message) | [`recv_message_async`](Consumer::recv_message_async) |
//! | a [`Delivery`] | [`recv`](Consumer::recv) | [`try_recv`](Consumer::try_recv) | [`recv_async`](Consumer::recv_async) |
//!
//! [`Consumer::messages`] is a loop over the first row, and [`Consumer::into_message_stream`] its async form.
//! Pools, readers and a [`Select`] have both too.
//!
//! To **settle** a delivery is to finish it with an [ack](Delivery::ack), a [nack](Delivery::nack), a
//! [release](Delivery::release) or a [reject](Delivery::reject). [`OnDrop`] decides what happens to one
//! that is dropped unsettled.
//!
//! If a consumer mixes both kinds, later entries can overtake the rest of a batch. Acks are
//! cheapest in the order of delivery.
//!
//! # Flow control
//!
//! A consumer grants one **permit** for each message it is ready to receive. By default it grants a
//! [window](SubscribeBuilder::window) of 1,000 and replenishes it half a window at a time. Use
//! [`SubscribeBuilder::manual_permits`] to grant permits yourself.
//!
//! Entries are never split. One permit is enough for a whole batch, and later grants repay the
//! overshoot, so `delivered - granted` is always less than the largest batch.
//!
//! A slow consumer does not delay others. Entries waiting to be received may use 16 MiB per shard, or
//! about 64 MiB in an engine without a directory, in addition to the [tail cache](Builder::tail_bytes).
//! Both sizes scale with the [memory limit](Builder::memory_limit). Above that, dispatch pauses for
//! consumers that have 16 reads' worth of entries queued.

// For the links in the documentation above.
#[cfg(doc)]
use crate::*;

pub use crate::consumer::{
    Entry, LastPosition, MessageSource, MessageStream, OnDrop, Select, Selectable,
    SelectedMessages, SharedConsumer, WINDOW_MESSAGES_MAX,
};
pub use crate::message::Messages;

#[doc(inline)]
pub use pelton_codec::DECODED_BYTES_MAX;
#[doc(inline)]
pub use pelton_codec::MessageProperties;
#[doc(inline)]
pub use pelton_control::backlog::{Jobs, Origin, Page, PageStart, PeekedMessage};
#[doc(inline)]
pub use pelton_shard::broker::keys::KeyRange;
#[doc(inline)]
pub use pelton_shard::broker::{Cancellation, EntryState, Pause, Properties};
