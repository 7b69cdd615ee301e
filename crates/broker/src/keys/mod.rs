//! Key_Shared ownership and ordering.
//!
//! Keys are represented by their 16-bit [`key_hash`]. [`Owners`] assigns hashes to consumers, and
//! [`KeyOrder`] decides which entries can be delivered. A keyed pool has `KeyQueues` instead, which
//! tells keys apart by their [`stored_hash`].

mod fair;
mod hash;
mod lookup;
mod order;
mod overrides;
mod owners;
mod points;
mod queues;
mod range;
mod ring;
mod split;
mod sticky;

#[cfg(test)]
mod order_model;

pub(crate) use fair::{
    JobWait, KeyId, KeyQueues, KeyReport, KeyWait, Line, Offered, Turn, shown_key,
};
pub use hash::{
    Murmur3, key_hash, may_have_key, murmur3_32, narrow_hash, stored_hash, stored_unkeyed_hash,
    unkeyed_hash,
};
pub(crate) use order::Wait;
pub use order::{Blocked, Draining, KeyOrder, Unblocked, look_ahead_limit};
pub(crate) use overrides::KeyOverride;
pub use overrides::{KeyChange, KeyOverrides};
pub use owners::Owners;
pub use range::{AssignError, Change, Changes, KeyRange};
pub use ring::Ring;
pub use split::Split;
pub use sticky::Sticky;
