//! The latencies and counts of a run.

use std::mem;

use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::driver::content::Received;
use crate::report::Part;
use crate::timeline::{Timeline, Totals};
use crate::units;
use crate::workload::schedule::Lag;

/// The measurements since the last [`Measurements::reset`].
#[derive(Debug)]
pub(crate) struct Measurements {
    /// From the intended send time until a consumer starts on the message that it then acks.
    pub(crate) end_to_end: Histogram,
    pub(crate) receipt: Histogram,
    pub(super) lag: Lag,
    /// Distinct messages acked, over all subscriptions.
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    nacked: u64,
    pub(crate) timeline: Timeline,
}

impl Measurements {
    pub(super) fn new(timeline: Timeline) -> Measurements {
        Measurements {
            end_to_end: Histogram::new(DIGITS),
            receipt: Histogram::new(DIGITS),
            lag: Lag::new(),
            messages: 0,
            bytes: 0,
            nacked: 0,
            timeline,
        }
    }

    pub(super) fn reset(&mut self, totals: Totals) {
        let timeline = mem::replace(&mut self.timeline, Timeline::new(None));
        *self = Measurements::new(timeline);
        self.timeline.start(totals);
    }

    /// Records the `new` messages of an entry that were not delivered before.
    pub(super) fn record_delivery(&mut self, entry: &Received, new: u64, now_ns: u64) {
        if let (Some(first), 1..) = (entry.first, new) {
            let latency_ns = now_ns.saturating_sub(first.intended_ns);
            self.end_to_end.record_n(latency_ns, new);
            self.timeline.record_deliveries(latency_ns, new);
            self.messages += new;
            self.bytes += entry.bytes as u64;
        }
    }

    pub(super) fn record_nack(&mut self, entry: &Received) {
        self.nacked += u64::from(entry.messages);
    }

    pub(super) fn record_receipt(&mut self, latency_ns: u64) {
        self.receipt.record(latency_ns);
        self.timeline.record_receipt(latency_ns);
    }

    /// Ends the current interval if it is over, and returns when the next one will be.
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
