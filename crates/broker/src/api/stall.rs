//! Stall causes of handlers and stages, which the shard reports to the core.

use std::fmt;

use serde::Serialize;

use super::ConsumerId;

/// Why a topic does not take what is forwarded to it.
///
/// A stage continues after `Full`, `BacklogQuota` and `DiskFull`. It waits at a quota even if that
/// refuses other producers, and `Full` includes a lack of room for a new key of a compacted view.
/// The others are final: a handler stays attached but is not called again, and a `Stage` returns
/// `StageError::Destination`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Obstacle {
    /// It has no room in memory, or its shard is behind. An atomic write also reports this while the
    /// shard completes an earlier change to the topic, such as a new subscription or policy.
    Full,
    /// Its backlog quota is exceeded.
    BacklogQuota,
    /// Too many of its messages, or of its dead letters, wait for their first consumer.
    Unclaimed,
    /// Its disk is full, or its log cannot create a segment.
    DiskFull,
    /// Its log has failed.
    LogPoisoned,
    /// It is terminated.
    Terminated,
    /// Another producer has taken exclusive access.
    Fenced,
    /// The forwarder is closed, usually because its engine stops.
    Closed,
}

impl Obstacle {
    /// Returns whether it ends by itself, or once a backlog is consumed or space is freed.
    #[must_use]
    pub fn is_transient(self) -> bool {
        matches!(
            self,
            Self::Full | Self::BacklogQuota | Self::Unclaimed | Self::DiskFull
        )
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Obstacle::Full => "the topic has no room",
            Obstacle::BacklogQuota => "the topic is at its backlog quota",
            Obstacle::Unclaimed => {
                "nobody consumes the topic or its dead letters; subscribe, or set a retention or a TTL"
            }
            Obstacle::DiskFull => "the disk is full",
            Obstacle::LogPoisoned => "the log has failed",
            Obstacle::Terminated => "the topic is terminated",
            Obstacle::Fenced => "another producer has taken exclusive access",
            Obstacle::Closed => "the forwarder or its engine is closed",
        })
    }
}

/// The cause of a consumer's stall, if it lies outside the subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stall {
    /// A topic that it forwards to.
    Destination {
        /// The topic's name.
        topic: String,
        /// `None` while the topic takes entries.
        cause: Option<Obstacle>,
    },
    /// The end of a delay that it has asked for.
    Postponed {
        /// In monotonic nanoseconds.
        until_ns: u64,
    },
    /// The stages of these topics, each of which waits for the next. The last is its own topic.
    Cycle(Vec<String>),
}

/// A consumer that waits until a topic takes its output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// The consumer.
    pub consumer: ConsumerId,
    /// Its subscription.
    pub subscription: String,
    /// Its topic.
    pub source: String,
    /// The topic that it waits for.
    pub destination: String,
}
