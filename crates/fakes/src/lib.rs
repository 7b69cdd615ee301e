//! An in-memory disk and metadata store with seeded fault injection.
//!
//! The caller decides when each operation completes. Faults follow real hardware: a power cut keeps
//! an arbitrary subset of unsynced data, and a failed sync may discard dirty pages.
#![forbid(unsafe_code)]

mod disk;
mod meta;
mod rng;

pub use disk::{Disk, Fault};
pub use meta::Meta;
pub use rng::Rng;
