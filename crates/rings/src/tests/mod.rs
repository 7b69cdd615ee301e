//! Ring tests. With `--cfg loom`, the concurrency models run instead.

#[cfg(not(loom))]
mod block;
#[cfg(not(loom))]
mod known_failures;
#[cfg(not(loom))]
mod lanes;
#[cfg(not(loom))]
mod shared;
#[cfg(not(loom))]
mod slots;
#[cfg(not(loom))]
mod spsc;
#[cfg(not(loom))]
mod stamps;

#[cfg(loom)]
mod block_models;
#[cfg(loom)]
mod id_mark_models;
#[cfg(loom)]
mod idle_models;
#[cfg(loom)]
#[path = "../../../../tests/loom_mutants.rs"]
mod loom_mutants;
#[cfg(loom)]
mod models;
#[cfg(loom)]
mod mutants;
#[cfg(loom)]
mod offer_models;
#[cfg(loom)]
mod pool_lease_models;
#[cfg(loom)]
mod reply_models;
#[cfg(loom)]
mod shared_models;
#[cfg(loom)]
mod undertaking_models;
#[cfg(loom)]
mod wake_models;
#[cfg(loom)]
mod watermark_models;
