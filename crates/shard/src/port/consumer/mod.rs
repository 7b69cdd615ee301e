//! The client side of a consumer.
//!
//! `handle` receives entries either from the consumer's ring or directly from the topic's shared
//! tail (`lease_holder`). A `handler` has neither: the shard calls it on its own thread. The workers
//! of a `pool` take the entries that the shard offers.

pub(super) mod handle;
pub(super) mod handler;
mod lease_holder;
pub(super) mod pool;
pub(super) mod timing;
