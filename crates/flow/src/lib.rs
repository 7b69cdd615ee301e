//! Flow control: consumer permits, rate limits and read budgets.
//!
//! Messages, entries and bytes have distinct types, because mixing them up is a common bug
//! (apache/pulsar#18553). The crate starts no threads and reads no clock.
//!
//! A dispatch pass gets an [`Allowance`] from the [`Limiter`], plans its reads with a [`Budget`],
//! and reports what it spent. [`Coordinator`] and [`Lessee`] share a limit across shards.
#![forbid(unsafe_code)]

mod acks;
mod admission;
mod average;
mod lease;
mod limiter;
mod permits;
mod rate;
mod read_plan;
mod scope;
mod sync;
#[cfg(test)]
mod tests;
mod throttle;
mod timings;
mod token_bucket;
mod units;

pub use acks::Counted;
pub use admission::{Admission, CONTROL_BURST, CONTROL_PER_S, ControlQuota};
pub use average::Average;
pub use lease::{Coordinator, Lease, LeaseRequest, Lessee};
pub use limiter::{Allowance, Limiter, PassOutcome, Reservation, Terms};
pub use permits::{AVAILABLE_MAX, Account, AckSender, Grant, Granter, Permits};
pub use rate::{DispatchRate, Limits, PublishRate, Rate, is_exempt};
pub use read_plan::{Budget, Stop};
pub use scope::{Scope, ScopeKind, Unit, Wake};
pub use throttle::{Throttle, ThrottleCounts, Withheld};
pub use timings::Timing;
pub use token_bucket::TokenBucket;
pub use units::{Bytes, Entries, Messages};
