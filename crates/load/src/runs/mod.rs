//! The runs: that of workloads, and the scenarios with code of their own. [`runner`] selects one.

mod balance;
mod cold;
mod control;
mod flood;
mod moves;
mod replay;
pub(crate) mod runner;
mod sender;
mod server_cpu;
pub(crate) mod session;
mod topics;
mod workload;
