//! A message that the flight recorder has kept.

use std::sync::Arc;

use pelton_metrics::{Stage, StageTimes};
use pelton_storage::Position;

/// A message that has spent a long time in one stage. One that was slow in several is listed for each.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SlowMessage {
    /// Its topic or partition.
    pub topic: Arc<str>,
    /// The subscription in which it was slow.
    pub subscription: Arc<str>,
    /// Its entry.
    pub position: Position,
    /// Its last attempt, counted from 1.
    pub attempt: u32,
    /// The stage that took the time.
    pub stage: Stage,
    /// The nanoseconds in that stage, over all attempts.
    pub took_ns: u64,
    /// Whether the stage is [`Stage::Acked`] and the application was working on this message. Otherwise
    /// that stage includes the wait in a consumer's window.
    pub is_job: bool,
    /// The time in each stage. Unless the message was sampled, the stages before the slow one are 0.
    pub stages_ns: StageTimes,
    /// When it was acked or given up, in monotonic nanoseconds of the engine's clock.
    pub ended_ns: u64,
}

impl SlowMessage {
    /// Returns the cause in a few words, as `pelton trace` prints it.
    #[must_use]
    pub fn cause(&self) -> &'static str {
        match self.stage {
            Stage::Received => "send queued",
            Stage::Appended => "long turn",
            Stage::Durable => "slow commit",
            Stage::Planned => "backoff or busy shard",
            Stage::Read => "slow read",
            Stage::PermitWait => "no free worker",
            Stage::LimiterWait => "rate limit",
            Stage::HandedOver => "late receive",
            Stage::Acked if self.is_job => "slow job",
            Stage::Acked => "held by consumer",
        }
    }
}
