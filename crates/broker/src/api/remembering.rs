//! How long a topic remembers the ids and the producer names by which it detects duplicates.

use serde::{Deserialize, Serialize};

/// How long a topic remembers the ids of idempotent sends. An id is forgotten at either limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
#[non_exhaustive]
pub struct IdWindow {
    /// The time from the first send. With `None`, that is 10 minutes while the shard has room for the ids, and at
    /// least 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub millis: Option<u64>,
    /// The number of newest ids, or `None` for any number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ids: Option<u32>,
}

impl IdWindow {
    /// Returns the time for which an id is kept while there is room, in milliseconds.
    #[must_use]
    pub fn longest_ms(self) -> u64 {
        self.millis.unwrap_or(10 * 60 * 1_000)
    }

    /// Returns the time before which no id is forgotten to make room, in milliseconds.
    #[must_use]
    pub fn least_ms(self) -> u64 {
        self.millis.unwrap_or(2 * 60 * 1_000)
    }

    pub(crate) fn count_max(self) -> u32 {
        self.ids.unwrap_or(u32::MAX)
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
