//! Consumer statistics. Dispatch never reads them.

use super::Consumer;
use super::cap::Cap;
use crate::api::{CapScope, ConsumerStats, Now, Obstacle, Reason, Stall, Timestamps, Wait, Why};

/// Counters of one attachment. Times are monotonic nanoseconds, with 0 for never.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    delivered_bytes: u64,
    returned_messages: u64,
    /// Messages that needed no ack because they expired, were evicted or were never stored.
    discarded_messages: u64,
    chunked_messages: u64,
    drained_keys: u64,
    /// The permit total when it was last observed.
    granted: u64,
    first_flow_ns: u64,
    flow_ns: u64,
    first_sent_ns: u64,
    acked_ns: u64,
}

impl Activity {
    /// A grant is a single store that reads no clock, so it is dated when the shard observes it.
    #[inline(always)]
    pub(super) fn observe_grants(&mut self, granted: u64, at_ns: u64) {
        if granted != self.granted {
            if self.granted == 0 {
                self.first_flow_ns = at_ns;
            }
            (self.granted, self.flow_ns) = (granted, at_ns.max(self.flow_ns));
        }
    }
}

impl Consumer {
    #[inline(always)]
    pub(super) fn count_sent(&mut self, bytes: u64, now_ns: u64) {
        let activity = &mut self.activity;
        activity.observe_grants(self.account.granted(), self.sent_ns);
        activity.delivered_bytes = activity.delivered_bytes.wrapping_add(bytes);
        if activity.first_sent_ns == 0 {
            activity.first_sent_ns = now_ns;
        }
        self.sent_ns = now_ns;
    }

    #[inline(always)]
    pub(crate) fn count_ack(&mut self, now_ns: u64) {
        self.activity.acked_ns = now_ns;
    }

    pub(crate) fn count_returned(&mut self, messages: u32) {
        self.activity.returned_messages += u64::from(messages);
    }

    pub(crate) fn count_discarded(&mut self, messages: u32) {
        self.activity.discarded_messages += u64::from(messages);
    }

    pub(super) fn discarded_messages(&self) -> u64 {
        self.activity.discarded_messages
    }

    pub(crate) fn count_chunked(&mut self, messages: u64) {
        self.activity.chunked_messages += messages;
    }

    pub(crate) fn count_drained_key(&mut self) {
        self.activity.drained_keys += 1;
    }

    /// Returns the counters, with any unobserved grant dated to the last delivery.
    fn activity(&self) -> Activity {
        let mut activity = self.activity;
        activity.observe_grants(self.account.granted(), self.sent_ns);
        activity
    }

    /// Returns the times of the last grant and the last ack.
    pub(crate) fn last_active_ns(&self) -> (u64, u64) {
        (self.activity().flow_ns, self.activity.acked_ns)
    }

    pub(crate) fn stats(&self, now: Now) -> ConsumerStats {
        let (activity, delivered) = (self.activity(), self.account.delivered());
        let lost = activity.returned_messages + activity.discarded_messages;
        let sent_ns = (delivered > 0).then_some(self.sent_ns);
        ConsumerStats {
            id: self.first_id(),
            name: self.name.clone(),
            blocked: self.blocked,
            writable: self.unwritable_ns.is_none(),
            available_permits: self.account.available(),
            delivered_messages: delivered,
            unacked_messages: self.unacked(),
            avg_messages_per_entry: self.average.get().unwrap_or(0.0),
            delivered_bytes: activity.delivered_bytes,
            acked_messages: delivered.saturating_sub(self.unacked() + lost),
            returned_messages: activity.returned_messages,
            chunked_messages: activity.chunked_messages,
            revoked_permits: self.revoked_permits,
            drained_keys: activity.drained_keys,
            first_flow_unix_ms: now.unix_ms(activity.first_flow_ns),
            first_sent_unix_ms: now.unix_ms(activity.first_sent_ns),
            last: Timestamps {
                flow_unix_ms: now.unix_ms(activity.flow_ns),
                sent_unix_ms: sent_ns.map_or(0, |ns| now.wall_ms_at(ns)),
                acked_unix_ms: now.unix_ms(activity.acked_ns),
            },
        }
    }

    /// Returns what blocks this consumer, regardless of the others.
    pub(crate) fn blocked_by(&self) -> Option<Wait> {
        if self.account.available() <= 0 || self.awaits_demand {
            Some(Wait::NoPermits)
        } else if self.blocked {
            Some(Wait::UnackedCap)
        } else {
            self.unwritable_ns.map(|_| Wait::Unwritable)
        }
    }

    /// Like [`Consumer::blocked_by`], with details.
    pub(crate) fn explain(&self, cap: &Cap, now: Now) -> Option<Reason> {
        let consumer = self.name.clone();
        let (since_ns, why) = match self.blocked_by()? {
            _ if self.awaits_demand => (self.sent_ns, Why::NotReceiving { consumer }),
            // The shard fills in the socket's figures.
            Wait::Unwritable => (
                self.unwritable_ns?,
                Why::Unwritable {
                    consumer,
                    queued_bytes: None,
                    high_water_mark: None,
                },
            ),
            Wait::UnackedCap => (
                self.sent_ns,
                cap.why(CapScope::Consumer(consumer), self.unacked),
            ),
            _ if self.account.window().is_some() => {
                (self.sent_ns, self.slow(self.account.window()))
            }
            _ => {
                let (available, flow_ns) = (self.account.available(), self.activity().flow_ns);
                let why = Why::NoPermits {
                    consumer,
                    available,
                    granted: self.account.granted(),
                    delivered: self.account.delivered(),
                    owed: 1 - available,
                    last_flow_ago_ms: (flow_ns > 0).then(|| now.us_since(flow_ns) / 1_000),
                };
                (self.sent_ns, why)
            }
        };
        Some(Reason {
            consumer: Some(self.first_id()),
            ..now.reason(since_ns, why)
        })
    }

    /// Says that it is slow, and has filled `full_window` if that is given.
    pub(crate) fn slow(&self, full_window: Option<u32>) -> Why {
        Why::ConsumerSlow {
            consumer: self.name.clone(),
            unacked: self.unacked(),
            full_window,
        }
    }

    /// Returns a reason that has applied to this consumer since its last delivery.
    pub(crate) fn reason(&self, why: Why, now: Now) -> Reason {
        Reason {
            consumer: Some(self.first_id()),
            ..now.reason(self.sent_ns, why)
        }
    }

    /// Adds the reason for `stall` to those of its subscription.
    pub(crate) fn explain_stall(&self, stall: Stall, reasons: &mut Vec<Reason>, now: Now) {
        let (consumer, id) = (self.name.clone(), Some(self.first_id()));
        let why = match stall {
            Stall::Postponed { until_ns } => Why::Postponed {
                consumer,
                retry_in_ms: now.ms_until(until_ns),
            },
            Stall::Cycle(topics) => Why::WaitCycle {
                consumer,
                topics,
                needs_follow_ups: self.is_pool()
                    && reasons.iter().any(|it| it.why == Why::BacklogQuota),
            },
            Stall::Destination { topic, cause } => {
                let Some(cause) = cause.or(self.unwritable_ns.map(|_| Obstacle::Full)) else {
                    return;
                };
                Why::DestinationBlocked {
                    consumer,
                    topic,
                    cause,
                }
            }
        };
        reasons.retain(|it| match it.why {
            Why::CaughtUp { .. } => false,
            Why::Unwritable { .. } | Why::NoPermits { .. } | Why::ConsumerSlow { .. } => {
                it.consumer != id
            }
            _ => true,
        });
        reasons.push(Reason {
            consumer: id,
            ..now.reason(self.unwritable_ns.unwrap_or(self.sent_ns), why)
        });
    }
}
