//! Deterministic tests of your code against crashes, disk faults and the passage of time.
//!
//! A [`Simulation`] runs a real engine on a simulated clock and disk, into which a test can inject a
//! [`Fault`]. A test that only needs to control time can pass [`Clock::manual`] to [`Builder::clock`], and
//! advance it with the [`ManualClock`].

// For the links in the documentation above.
#[cfg(doc)]
use crate::*;

pub use crate::engine::Simulation;

#[doc(inline)]
pub use pelton_shard::{Fault, ManualClock};
