//! The public modules, which group the crate's types by job.
//!
//! They hold only documentation and re-exports. The code is in the private modules beside this one,
//! which are divided by implementation, and in the lower crates.
//!
//! A program with `use pelton::*` imports these names, and they then hide or clash with a dependency of
//! the same name. So do not name a module after a popular crate, such as `config`, `time` or `log`.
//!
//! Do not re-export a released item from a second released module or from the root. In a program
//! that imports both with globs, one import could become unused, which is a new warning.

pub mod balancing;
pub mod consumers;
pub mod diagnostics;
pub mod pipeline;
pub mod policy;
pub mod producers;
pub mod receiving;
pub mod sending;
pub mod simulation;
pub mod stats;
pub mod storage;
pub mod threading;
