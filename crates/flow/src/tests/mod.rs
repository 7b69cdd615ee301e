//! Rate limit tests on a virtual clock, and loom mutants of the parking protocol.

#[cfg(not(loom))]
mod bucket;
#[cfg(not(loom))]
mod known_failures;
#[cfg(not(loom))]
mod scopes;
#[cfg(not(loom))]
mod shards;
#[cfg(not(loom))]
mod world;

#[cfg(loom)]
#[path = "../../../../tests/loom_mutants.rs"]
mod loom_mutants;
#[cfg(loom)]
mod mutants;
#[path = "../../../../tests/volume.rs"]
mod volume;
