//! An in-memory disk with seeded fault injection.
//!
//! The caller decides when each operation completes. Faults follow real hardware: a power cut keeps
//! an arbitrary subset of unsynced data, and a failed sync may discard dirty pages.

mod disk;
mod file;
mod rng;
mod spools;
mod tail;

pub use disk::{Disk, Fault};
pub use file::{File, SECTOR};
pub use rng::Rng;
pub use spools::SimulatedSpools;
pub use tail::SimulatedTail;
