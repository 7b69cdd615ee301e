//! Opens an engine, runs its shards on threads or under a driver, and shuts them down.

pub(crate) mod budget;
pub(crate) mod driver;
pub(crate) mod options;
pub(crate) mod plan;
pub(crate) mod runtime;
mod shrink;
pub(crate) mod spawn;
pub(crate) mod split;
pub(crate) mod start;
