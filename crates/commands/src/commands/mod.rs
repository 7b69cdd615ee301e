//! One thin module per subcommand.

pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod check;
#[cfg(feature = "server")]
pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod explain;
pub(crate) mod flow;
mod letters;
pub(crate) mod log;
pub(crate) mod messages;
pub(crate) mod peek;
#[cfg(feature = "server")]
mod placement;
pub(crate) mod repair;
#[cfg(feature = "server")]
pub(crate) mod serve;
pub(crate) mod simulate;
mod source;
mod steering;
pub(crate) mod subscriptions;
#[cfg(feature = "server")]
pub(crate) mod token;
#[cfg(feature = "top")]
pub(crate) mod top;
mod topic_stats;
pub(crate) mod topics;
pub(crate) mod trace;
