//! The part of a shard's memory budget that its clients use.
//!
//! Entries on their way from a producer to the log take a [`Reservation`] from their topic's account.
//! A [`Borrower`] that gets none joins a queue, and the shard calls it when its turn has come.

mod account;
mod borrower;
mod client;
mod pool;
mod slots;
mod stats;

pub use account::{Purpose, Reservation};
pub use borrower::{Borrower, WaitQueue};
pub(crate) use borrower::{Lender, Waiter};
pub(crate) use client::LARGE_PADDING_MAX;
pub use client::{Budget, ClientMemory};
pub(crate) use pool::{BufferPool, Pooled};
pub(crate) use slots::{SlotAccount, SlotCharge};
pub use stats::MemoryStats;
