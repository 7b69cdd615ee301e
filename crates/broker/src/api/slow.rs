//! A message that the flight recorder has kept.

use std::sync::Arc;

use pelton_flow::RunningJob;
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
    /// The attempt, counted from 1. For a stage other than [`Stage::Acked`], it is the last one.
    pub attempt: u32,
    /// The stage that took the time.
    pub stage: Stage,
    /// The nanoseconds in that stage: of this attempt for [`Stage::Acked`], and otherwise of all.
    pub took_ns: u64,
    /// Whether the stage is [`Stage::Acked`] and the application was working on this message. Otherwise
    /// that stage includes the wait in a consumer's window.
    pub is_job: bool,
    /// The time in each stage. Unless the message was sampled, the stages before the slow one are 0.
    pub stages_ns: StageTimes,
    /// When the attempt ended, in monotonic nanoseconds of the engine's clock.
    pub ended_ns: u64,
    pub(crate) runner: Runner,
}

/// What ran while a message was in a stage that can have several causes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Runner {
    /// What the stage implies.
    Usual,
    /// The subscription's handler.
    Handler,
    /// The rest of the turn that delivered it, which includes any handler of the shard.
    Turn,
}

/// A job that a consumer or a handler has timed itself, and that took [`pelton_flow::SLOW_NS`] or
/// more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowJob {
    /// The entry and its start.
    pub job: RunningJob,
    /// The monotonic time of `end`.
    pub ended_ns: u64,
    /// What has ended it.
    pub end: JobEnd,
}

/// The end of a [`SlowJob`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobEnd {
    /// The application has settled its delivery.
    Settled,
    /// The application has asked for another entry. It may have acked this one by its position
    /// before.
    NextReceive,
    /// A handler has returned from this many calls, of which the job was the last.
    Calls(u32),
}

impl SlowMessage {
    /// Returns the cause in a few words, as `pelton trace` prints it.
    #[must_use]
    pub fn cause(&self) -> &'static str {
        match self.stage {
            _ if self.runner == Runner::Handler => "slow handler",
            _ if self.runner == Runner::Turn => "long turn",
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

    /// Returns whether it names the work that took the time, and not a wait for other work.
    pub(crate) fn is_work(&self) -> bool {
        self.is_job || self.runner == Runner::Handler
    }
}
