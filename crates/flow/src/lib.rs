//! Flow control: consumer permits, rate limits and read budgets.
//!
//! Messages, entries and bytes have distinct types, because mixing them up is a common bug
//! (apache/pulsar#18553). The crate starts no threads and reads no clock.
//!
//! A dispatch pass gets an [`Allowance`] from the [`Limiter`], plans its reads with a [`Budget`],
//! and reports what it spent. [`Coordinator`] and [`Requester`] share a limit across shards.
//!
//! A consumer with a read lease needs no pass. It stays within [`LeaseTerms`], for which the shard has
//! reserved [`LeaseTokens`]. A [`Judge`] decides about each entry in both cases.
#![forbid(unsafe_code)]

mod acks;
mod admission;
mod allotment;
mod average;
mod bottleneck;
mod counted;
mod job_timer;
mod judge;
mod lease_tokens;
mod limiter;
mod notices;
mod permits;
mod picker;
mod rate;
mod read_plan;
mod refund;
mod removals;
mod scattered;
mod scope;
mod sync;
mod terms;
#[cfg(test)]
mod tests;
mod throttle;
mod timings;
mod token_bucket;
mod units;
mod wake_request;

pub use admission::{Admission, CONTROL_BURST, CONTROL_PER_S, ControlQuota};
pub use allotment::{Allotment, AllotmentRequest, Coordinator, Requester};
pub use average::Average;
pub use bottleneck::{Bottleneck, Totals};
pub use counted::Counted;
pub use job_timer::{JobTimer, RunningJob, SLOW_NS};
pub use judge::{
    Admit, Filter, Halt, HashSet16, Judge, Judged, Judgement, PermitsLeft, Unlimited, expires_ms,
    routing_hash,
};
pub use lease_tokens::{LeaseTokens, Spent};
pub use limiter::{Allowance, Limiter, PassOutcome, Reservation, Terms};
pub use notices::{FinalCounts, Notices, Question, Received};
pub use permits::{AVAILABLE_MAX, Account, AckSender, Grant, Granter, Permits, Stopwatch};
pub use picker::{Picker, Stretch};
pub use rate::{DispatchRate, Limits, PublishRate, Rate, is_exempt};
pub use read_plan::{Budget, Stop};
pub use refund::Refund;
pub use removals::{Removals, Unreceived};
pub use scope::{Scope, ScopeKind, Unit, Wake};
pub use terms::{LeaseRules, LeaseTerms, Need, SharedTerms};
pub use throttle::{Throttle, ThrottleCounts, Withheld};
pub use timings::{Timing, Timings};
pub use token_bucket::TokenBucket;
pub use units::{Amounts, Bytes, Entries, Messages};
pub use wake_request::WakeRequest;
