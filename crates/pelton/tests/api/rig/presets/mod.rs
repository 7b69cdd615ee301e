//! The campaigns. `all_random` has every feature. Each of the others follows a few more closely,
//! with a plan under which the history is more exact.

mod all_random;
mod atomic_random;
mod attempts_random;
mod backlog_random;
mod bursts_random;
mod jobs_random;
mod late_acks_random;
mod moves_random;
mod pools_random;
mod rejects_random;
mod spools_random;
mod stages_random;
mod streams_random;
mod tenants_random;
