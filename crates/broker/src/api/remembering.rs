//! How long a topic remembers the ids and the producer names by which it detects duplicates.

use serde::{Deserialize, Serialize};

/// How long a topic remembers the ids of idempotent sends. An id is forgotten at either limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
#[non_exhaustive]
pub struct IdWindow {
    /// The time from the first send. Default: 10 minutes.
    pub millis: u64,
    /// The number of newest ids. Default: 10,000.
    pub ids: u32,
}

impl Default for IdWindow {
    fn default() -> Self {
        Self {
            millis: 10 * 60 * 1_000,
            ids: 10_000,
        }
    }
}

/// Limits on the idle producer names that a topic with deduplication remembers.
///
/// A name is idle while it has no open producer. Once it is forgotten, a message that is resent
/// under it is stored again. The defaults are Pulsar's.
///
/// The limits cover the names that are open when they are set, or opened later. Other names are kept, because the
/// log cannot distinguish them from those of exactly-once stages, which are never forgotten. The order of the names
/// survives restarts and moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
#[non_exhaustive]
pub struct DeduplicationLimits {
    /// The most idle names, or 0 for no limit. The longest idle goes first. Default: 10,000.
    pub max_idle_names: u32,
    /// How long a name may be idle, or 0 for no limit. The time starts again with the engine.
    /// Default: 6 hours.
    pub max_idle_seconds: u32,
}

impl Default for DeduplicationLimits {
    fn default() -> Self {
        Self {
            max_idle_names: 10_000,
            max_idle_seconds: 6 * 60 * 60,
        }
    }
}
