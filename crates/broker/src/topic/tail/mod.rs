//! The shard's side of the fast path, on which producers and consumers meet in a topic's shared tail.

mod burst;
mod credit;
mod fast_path;
mod folds;
mod reserve;
mod shared_tail;
pub(super) mod slot;
mod state;
mod watermarked;
