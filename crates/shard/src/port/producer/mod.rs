//! The client side of a producer.
//!
//! `handle` sends each entry either through a slot of the producer's ring (`publish`, with a buffer
//! from `slot_memory` or `spare_slots`) or directly to the topic's shared tail (`tail_sender`). The shard reports
//! the results in the pages of `receipt`. `send_order` merges the rings of a handle that has several.

pub(super) mod handle;
pub(super) mod publish;
pub(super) mod receipt;
pub(super) mod send_order;
pub(super) mod slot_memory;
pub(super) mod spare_slots;
pub(super) mod tail_sender;
