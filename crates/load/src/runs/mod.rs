//! The benchmark scenarios. [`runner`] selects and runs one.

mod backlog;
mod balance;
mod blocking;
mod churn;
mod consumers;
mod control;
mod flood;
mod holes;
mod idle;
mod moves;
mod paced;
mod remote;
mod replay;
mod rtt;
pub(crate) mod runner;
mod sender;
mod server_cpu;
pub(crate) mod session;
mod stream;
mod synced;
mod workload;
