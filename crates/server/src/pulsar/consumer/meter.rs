//! A consumer's delivery rates, sampled when they are read.

const SAMPLE_INTERVAL_NS: u64 = 10_000_000_000;

/// Totals, or rates per second.
#[derive(Clone, Copy, Default)]
pub(super) struct Delivered<T> {
    pub(super) messages: T,
    pub(super) bytes: T,
    pub(super) redelivered: T,
}

/// Running totals, and their two latest samples with timestamps.
pub(super) struct Meter {
    total: Delivered<u64>,
    older: (u64, Delivered<u64>),
    newer: (u64, Delivered<u64>),
}

impl Meter {
    pub(super) fn new(now_ns: u64) -> Meter {
        let total = Delivered::default();
        Meter {
            total,
            older: (now_ns, total),
            newer: (now_ns, total),
        }
    }

    pub(super) fn record(&mut self, messages: u64, bytes: u64, is_redelivery: bool) {
        self.total.messages += messages;
        self.total.bytes += bytes;
        if is_redelivery {
            self.total.redelivered += messages;
        }
    }

    /// Returns the rates since the older sample.
    pub(super) fn rates(&mut self, now_ns: u64) -> Delivered<f64> {
        if now_ns >= self.newer.0 + SAMPLE_INTERVAL_NS {
            self.older = std::mem::replace(&mut self.newer, (now_ns, self.total));
        }
        let (then_ns, then) = self.older;
        let rate = |delta: u64| delta as f64 * 1e9 / now_ns.saturating_sub(then_ns).max(1) as f64;
        Delivered {
            messages: rate(self.total.messages - then.messages),
            bytes: rate(self.total.bytes - then.bytes),
            redelivered: rate(self.total.redelivered - then.redelivered),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_exclude_deliveries_before_the_older_sample() {
        let mut meter = Meter::new(0);
        meter.record(100, 0, false);
        let rates = [2, 10, 20].map(|at_s| meter.rates(at_s * 1_000_000_000).messages);
        assert_eq!(rates, [50.0, 10.0, 0.0]);
    }
}
