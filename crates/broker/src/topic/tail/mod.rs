//! The shard's side of the fast path, on which producers and consumers meet in a topic's shared tail.

mod credit;
mod fast_path;
mod reserve;
pub(super) mod shared_tail;
mod state;
mod stream;
