//! What was written to a consumer, and how fast lately. A sample is taken when somebody asks.

/// A sample older than this makes room for a newer one; rates are since the last but one.
const SAMPLE_NS: u64 = 10_000_000_000;

/// Counts, or the same a second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Written<T> {
    pub(crate) messages: T,
    pub(crate) bytes: T,
    /// Messages that had been asked for again.
    pub(crate) again: T,
}

#[derive(Debug)]
pub(crate) struct Meter {
    pub(crate) total: Written<u64>,
    older: (u64, Written<u64>),
    newer: (u64, Written<u64>),
}

impl Meter {
    pub(crate) fn new(now_ns: u64) -> Meter {
        let total = Written::default();
        let (older, newer) = ((now_ns, total), (now_ns, total));
        Meter {
            total,
            older,
            newer,
        }
    }

    pub(crate) fn rates(&mut self, now_ns: u64) -> Written<f64> {
        if now_ns >= self.newer.0 + SAMPLE_NS {
            self.older = std::mem::replace(&mut self.newer, (now_ns, self.total));
        }
        let (then_ns, then) = self.older;
        let rate = |more: u64| more as f64 * 1e9 / now_ns.saturating_sub(then_ns).max(1) as f64;
        Written {
            messages: rate(self.total.messages - then.messages),
            bytes: rate(self.total.bytes - then.bytes),
            again: rate(self.total.again - then.again),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_forgets_what_was_before_the_last_sample_but_one() {
        let mut meter = Meter::new(0);
        meter.total.messages = 100;
        let rates = [2, 10, 20].map(|at_s| meter.rates(at_s * 1_000_000_000).messages);
        assert_eq!(rates, [50.0, 10.0, 0.0]);
    }
}
