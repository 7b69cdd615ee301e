//! Pauses reading. A client over a limit is slowed down, because some clients disconnect on an error.

use pelton_shard::broker::flow::Admission;
use pelton_shard::nanos;
use pelton_wire::Command;

use crate::pulsar::context::Context;

/// The condition on which a paused connection resumes.
#[derive(Clone, Copy)]
pub(super) enum Pause {
    /// A wake-up: room in a producer's ring or in the memory budget, or the result of authentication.
    Wake,
    /// Its outstanding receipts, requests and responses to fall to half of their limits.
    Backlog,
    /// Its request quota, or the publish rate of a producer's topic.
    Quota { until_ns: u64 },
}

/// A connection's quota of the control lane, so that one client cannot fill it.
#[derive(Default)]
pub(super) struct RequestQuota(Admission);

impl RequestQuota {
    /// Charges a command. Closes are free, because they release resources.
    #[inline]
    pub(super) fn admit(&self, command: &Command<'_>, cx: &Context) -> Result<(), Pause> {
        match command {
            Command::Producer(_)
            | Command::Subscribe(_)
            | Command::Unsubscribe(_)
            | Command::Seek(_)
            | Command::GetLastMessageId(_)
            | Command::ConsumerStats(_)
            | Command::PartitionedMetadata(_)
            | Command::WatchTopicList(_)
            | Command::GetTopicsOfNamespace(_) => {
                cx.handle().admit(&self.0, 1).map_err(|error| Pause::Quota {
                    until_ns: cx.now.mono_ns + nanos(error.retry_after),
                })
            }
            _ => Ok(()),
        }
    }
}
