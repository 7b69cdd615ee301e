//! Which entries a topic keeps, and for how long: retention, quotas, expiry and compaction.

mod activity;
mod compaction;
mod continuous;
pub(super) mod expiry;
mod gaps;
mod packed;
pub(super) mod quota;
mod release;
pub(super) mod retention;
mod sweep;
pub(super) mod sweeper;
pub(super) mod unclaimed;
