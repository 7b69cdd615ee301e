//! Requests to a shard, as opposed to messages and acks.
//!
//! `call` and `pages` send requests to the broker and decode their replies. `backup`, `frontend`
//! and `moving` define the contents of other [`Control`](super::Control) items. `stop` bypasses the
//! control lane, so that a full lane cannot delay a shutdown.

pub(super) mod backup;
pub(super) mod call;
pub(super) mod frontend;
pub(super) mod moving;
pub(super) mod pages;
pub(super) mod stop;
