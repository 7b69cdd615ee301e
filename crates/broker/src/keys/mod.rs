//! Key_Shared ownership and ordering.
//!
//! Keys are represented by their 16-bit [`key_hash`]. [`Owners`] assigns hashes to consumers, and
//! [`KeyOrder`] decides which entries can be delivered.

mod hash;
mod lookup;
mod order;
mod owners;
mod points;
mod queues;
mod ring;
mod split;
mod sticky;
mod tree;

#[cfg(test)]
mod order_model;

pub use hash::{Murmur3, key_hash, murmur3_32, unkeyed_hash};
pub use order::{Blocked, Draining, KeyOrder, Unblocked, look_ahead_limit};
pub use owners::{AssignError, Change, Changes, KeyRange, Owners};
pub use ring::Ring;
pub use split::Split;
pub use sticky::Sticky;
