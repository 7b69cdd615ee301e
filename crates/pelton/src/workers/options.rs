//! The settings of workers, and the rules that follow from them.

use std::time::Duration;

use crate::port::AttemptLimit;
use crate::{DispatchRate, InitialPosition, SubscribeBuilder, SubscriptionKind};

/// The limit for a topic that has none.
const ATTEMPTS_DEFAULT: u32 = 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) concurrency: usize,
    pub(super) spare_threads: usize,
    pub(super) attempts: Option<u32>,
    pub(super) first_delay: Duration,
    pub(super) max_delay: Duration,
    pub(super) timeout: Option<Duration>,
    pub(super) warn_after: Option<Duration>,
    pub(super) grace_period: Duration,
    pub(super) is_keyed: bool,
    pub(super) key_concurrency: usize,
    pub(super) key_rate: Option<DispatchRate>,
    pub(super) has_histograms: bool,
}

impl Options {
    pub(super) const DEFAULT: Options = Options {
        concurrency: 1,
        spare_threads: 0,
        attempts: None,
        first_delay: Duration::from_secs(1),
        max_delay: Duration::from_secs(600),
        timeout: None,
        warn_after: None,
        grace_period: Duration::from_secs(10),
        is_keyed: false,
        key_concurrency: 1,
        key_rate: None,
        has_histograms: false,
    };

    pub(super) fn check(&self) -> Result<(), &'static str> {
        if self.concurrency == 0 {
            Err("concurrency is zero, so no job would run; use at least 1")
        } else if self.concurrency > 10_000 {
            Err("concurrency is too high; use at most 10,000")
        } else if self.attempts == Some(0) {
            Err("attempts is zero, so no job would run; use 1 for no retries")
        } else if self.timeout == Some(Duration::ZERO) {
            Err("timeout is zero; leave it out for no timeout")
        } else if self.warn_after == Some(Duration::ZERO) {
            Err("warn_after is zero, so every job would be slow; leave it out for no warnings")
        } else if self.spare_threads > 10_000 {
            Err("spare_threads is too high; use at most 10,000")
        } else if self.spare_threads > 0 && self.timeout.is_none() {
            Err("spare_threads replaces threads whose jobs have timed out, so it needs a timeout")
        } else {
            Ok(())
        }
    }

    /// Applies the options to the pool of one topic.
    pub(super) fn configure(&self, builder: SubscribeBuilder) -> SubscribeBuilder {
        let mut builder = match self.is_keyed {
            true => builder.key_concurrency(self.key_concurrency),
            false => builder.kind(SubscriptionKind::Shared),
        };
        if let Some(rate) = self.key_rate {
            builder = builder.key_rate(rate);
        }
        if self.has_histograms {
            builder = builder.latency_histograms();
        }
        // A worker chooses the delay after an error. This backoff is for timeouts, which the shard nacks.
        let builder = (builder.initial(InitialPosition::Earliest))
            .redelivery_backoff(self.first_delay, self.max_delay)
            .for_jobs(
                self.attempts
                    .map_or(AttemptLimit::PolicyOr(ATTEMPTS_DEFAULT), AttemptLimit::Own),
            );
        match self.timeout {
            Some(timeout) => builder.ack_timeout(timeout),
            None => builder,
        }
    }

    /// Returns the delay for a job that has failed after `retries` earlier failures.
    pub(super) fn retry_delay(&self, retries: u32, random: u32) -> Duration {
        let doubled = self
            .first_delay
            .saturating_mul(2u32.saturating_pow(retries));
        let full = doubled.min(self.max_delay);
        full - (full / 2).mul_f64(f64::from(random) / f64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_doubles_up_to_its_limit_and_loses_at_most_half() {
        for (retries, seconds) in [(0, 1), (3, 8), (10, 600), (u32::MAX, 600)] {
            let full = Duration::from_secs(seconds);
            let delays = [0, u32::MAX].map(|it| Options::DEFAULT.retry_delay(retries, it));
            assert_eq!(delays, [full, full / 2]);
        }
        let mut longest = Options::DEFAULT;
        (longest.first_delay, longest.max_delay) = (Duration::MAX, Duration::MAX);
        assert!(longest.retry_delay(9, u32::MAX) > Duration::MAX / 3);
    }
}
