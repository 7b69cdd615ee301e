//! Pauses reading. A client over a limit is slowed down, because some clients disconnect on an error.

use std::time::Duration;

use pelton_shard::broker::flow::{Admission, CONTROL_BURST, CONTROL_PER_S};
use pelton_shard::{ShardHandle, nanos};
use pelton_wire::Command;

use crate::pulsar::context::Context;

/// The number of requests for which a connection that has used up its quota waits.
///
/// If it resumed as soon as one request was allowed, every further request would cost the shard a
/// timer, a sleep and a wake-up. A larger number would delay the sends and acks that are behind the
/// request for longer. The sustained rate does not depend on it, as long as it is below the burst:
/// the quota keeps refilling during the pause.
const RESUME_REQUESTS: u64 = CONTROL_BURST / 8;

/// The time in which the quota gains the rest of [`RESUME_REQUESTS`] after the first.
const BACKOFF: Duration = Duration::from_micros((RESUME_REQUESTS - 1) * 1_000_000 / CONTROL_PER_S);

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
            | Command::GetTopicsOfNamespace(_) => self.charge(cx.handle(), cx.now.mono_ns),
            _ => Ok(()),
        }
    }

    fn charge(&self, shard: &ShardHandle, now_ns: u64) -> Result<(), Pause> {
        let admitted = shard.admit(&self.0, 1, BACKOFF);
        admitted.map_err(|quota| Pause::Quota {
            until_ns: now_ns + nanos(quota.retry_after),
        })
    }
}

#[cfg(test)]
mod tests {
    use pelton_shard::{Clock, EngineOptions, open_driven};

    use super::*;

    #[test]
    fn a_client_over_its_quota_pauses_once_for_many_requests_and_keeps_its_rate() {
        const REQUESTS: u64 = 3_000;
        let (clock, time) = Clock::manual();
        let options = EngineOptions {
            clock,
            ..EngineOptions::default()
        };
        let (runtime, _driver) = open_driven(options).unwrap();
        let (shard, quota) = (runtime.handle(0), RequestQuota::default());
        let (began_ns, mut pauses) = (shard.now_ns(), 0);
        for _ in 0..REQUESTS {
            while let Err(Pause::Quota { until_ns }) = quota.charge(shard, shard.now_ns()) {
                pauses += 1;
                time.set_ns(until_ns);
            }
        }
        assert!(pauses <= REQUESTS / 32, "{pauses} pauses");
        // The burst and one more request are free. Each of the others takes a millisecond.
        let (least_ms, ms) = (
            REQUESTS - CONTROL_BURST - 1,
            (shard.now_ns() - began_ns) / 1_000_000,
        );
        assert!((least_ms..least_ms + 32).contains(&ms), "{ms} ms");
    }
}
