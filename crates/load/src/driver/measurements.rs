//! The latencies and counts of a run.

use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::driver::content::Received;
use crate::report::Part;
use crate::timeline::{Timeline, Totals};
use crate::units;
use crate::workload::payload::Header;
use crate::workload::schedule::Lag;

/// The measurements since the last [`Measurements::reset`].
#[derive(Debug)]
pub(crate) struct Measurements {
    /// When they began. The latency of an older message, as of a backlog, counts from then.
    start_ns: u64,
    /// From the intended send time until a consumer starts on the message that it then acks.
    end_to_end: Histogram,
    receipt: Histogram,
    pub(super) lag: Lag,
    /// Distinct messages acked, over all subscriptions.
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    nacked: u64,
    /// The most jobs of one key that have run at once. The warm-up counts too.
    pub(super) key_running_max: usize,
    pub(crate) timeline: Timeline,
}

impl Measurements {
    pub(super) fn new(timeline: Timeline) -> Measurements {
        Measurements {
            start_ns: 0,
            end_to_end: Histogram::unbounded(DIGITS),
            receipt: Histogram::unbounded(DIGITS),
            lag: Lag::new(),
            messages: 0,
            bytes: 0,
            nacked: 0,
            key_running_max: 0,
            timeline,
        }
    }

    pub(super) fn reset(&mut self, totals: Totals, now_ns: u64) {
        self.start_ns = now_ns;
        self.end_to_end.clear();
        self.receipt.clear();
        self.lag = Lag::new();
        self.messages = 0;
        self.bytes = 0;
        self.nacked = 0;
        self.timeline.start(totals);
    }

    #[inline]
    pub(super) fn latency_ns(&self, message: &Header, now_ns: u64) -> u64 {
        now_ns.saturating_sub(message.intended_ns.max(self.start_ns))
    }

    /// Counts `messages` new messages with the same latency.
    #[inline]
    pub(super) fn record_latencies(&mut self, latency_ns: u64, messages: u64) {
        self.end_to_end.record_n(latency_ns, messages);
        self.timeline.record_deliveries(latency_ns, messages);
        self.messages += messages;
    }

    /// Records the `new` messages of an entry that were not delivered before.
    pub(super) fn record_delivery(&mut self, entry: &Received, new: u64, now_ns: u64) {
        if let (Some(first), 1..) = (entry.first, new) {
            self.record_latencies(self.latency_ns(&first, now_ns), new);
            self.bytes += entry.bytes as u64;
        }
    }

    pub(super) fn record_nack(&mut self, entry: &Received) {
        self.nacked += u64::from(entry.messages);
    }

    /// Records a receipt. The timeline shows it only if `is_plotted`, since that doubles the cost.
    #[inline]
    pub(super) fn record_receipt(&mut self, latency_ns: u64, is_plotted: bool) {
        self.receipt.record(latency_ns);
        if is_plotted {
            self.timeline.record_receipt(latency_ns);
        }
    }

    /// Ends the current interval if it is over, and returns when the next one will be.
    #[inline]
    pub(super) fn tick(&mut self, now_ns: u64, totals: Totals) -> u64 {
        if now_ns >= self.timeline.ends_ns() {
            self.timeline.cut(totals);
        }
        self.timeline.ends_ns()
    }

    /// Fills `part` with measurements that took `seconds`.
    pub(super) fn report(&mut self, part: &mut Part, seconds: f64, totals: Totals) {
        part.set_rates(self.messages, self.bytes, seconds);
        part.end_to_end.merge(&self.end_to_end);
        part.publish_receipt.merge(&self.receipt);
        part.lag.merge(&self.lag);
        part.timeline = self.timeline.finish(totals);
        if self.nacked > 0 {
            part.figures
                .push(("nacked", units::many(self.nacked, "message")));
            part.numbers
                .push(("nacked_messages".into(), self.nacked as f64));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::table::latency_row;

    #[test]
    fn a_stall_of_minutes_is_reported_in_full_or_as_a_lower_bound() {
        const STALL_NS: u64 = 700_000_000_000;
        let totals = Totals {
            published: 0,
            backlog: 0,
        };
        let mut measurements = Measurements::new(Timeline::new(None, None));
        measurements.reset(totals, 0);
        measurements.record_latencies(STALL_NS, 1_000);
        measurements.record_receipt(STALL_NS, true);
        let mut part = Part::new("run", "memory");
        measurements.report(&mut part, 1.0, totals);
        let cells = |histogram| latency_row(String::new(), histogram);
        assert_eq!(cells(&part.end_to_end)[1..4], ["700 s"; 3]);
        assert_eq!(part.publish_receipt.summary().max, STALL_NS);
        assert_eq!(part.timeline[0].end_to_end.p99, Some(STALL_NS));

        let mut of_a_shard = Histogram::new(DIGITS);
        of_a_shard.record(STALL_NS);
        assert_eq!(cells(&of_a_shard)[6], "≥60.0 s");
    }
}
