//! The public modules, which group the crate's types by job.
//!
//! They hold only documentation and re-exports. The code is in the private modules beside this one,
//! which are divided by implementation, and in the lower crates.
//!
//! A program with `use pelton::*` imports these names, and they then hide or clash with a dependency of
//! the same name. So do not name a module after a popular crate, such as `config`, `time` or `log`.
//!
//! Give a new item one path. A path that the manual shows changes only with an upgrade step.

pub mod balancing;
pub mod consumers;
pub mod diagnostics;
pub mod pipeline;
pub mod policy;
pub mod producers;
pub mod simulation;
pub mod stats;
pub mod storage;
pub mod threading;
