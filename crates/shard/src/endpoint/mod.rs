//! The shard's side of producers and consumers.

pub(crate) mod consumers;
pub(crate) mod handler;
pub(crate) mod polled;
pub(crate) mod producer_port;
pub(crate) mod producers;
mod receipts;
pub(crate) mod reservations;
mod siblings;
mod skipped;
pub(crate) mod slots;
pub(crate) mod verdicts;
