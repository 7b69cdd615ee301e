//! What the core counts for its shard as a whole, until the shell takes it (rule D152).

use pelton_metrics::{Counter, Counters, Histogram, Lapse, SHARD_DIGITS, ShardMetrics};

use crate::Broker;

/// Plans below this size are counted by one increment.
const SMALL_PLANS: usize = 128;

#[derive(Debug)]
pub(crate) struct Tally {
    pub(crate) counters: Counters,
    /// Passes by the entries that they handed over.
    small_plans: [u64; SMALL_PLANS],
    /// Histograms are made at their first value: most shards never have one.
    large_plans: Option<Histogram>,
    lapses: [Option<Histogram>; Lapse::ALL.len()],
}

impl Default for Tally {
    fn default() -> Tally {
        Tally {
            counters: Counters::new(),
            small_plans: [0; SMALL_PLANS],
            large_plans: None,
            lapses: Default::default(),
        }
    }
}

impl Tally {
    #[cold]
    pub(crate) fn count(&mut self, counter: Counter) {
        self.counters.increment(counter);
    }

    #[inline(always)]
    pub(crate) fn plan(&mut self, entries: u64) {
        match self.small_plans.get_mut(entries as usize) {
            Some(passes) => *passes = passes.wrapping_add(1),
            None => record(&mut self.large_plans, entries),
        }
    }

    pub(crate) fn lapse_ns(&mut self, lapse: Lapse, ns: u64) {
        record(&mut self.lapses[lapse as usize], ns);
    }

    pub(crate) fn lapse_ms(&mut self, lapse: Lapse, ms: u64) {
        self.lapse_ns(lapse, ms.saturating_mul(1_000_000));
    }
}

#[cold]
fn record(histogram: &mut Option<Histogram>, value: u64) {
    let histogram = histogram.get_or_insert_with(|| Histogram::new(SHARD_DIGITS));
    histogram.record(value);
}

impl Broker {
    /// Adds what the core counted and timed since the last call.
    pub fn take_tally(&mut self, into: &mut ShardMetrics) {
        let tally = std::mem::take(&mut self.tally);
        into.counters.merge(&tally.counters);
        for (entries, passes) in (0..).zip(tally.small_plans) {
            if entries > 0 && passes > 0 {
                into.plan_entries.record_n(entries, passes);
            }
        }
        let lapses = into.lapses.iter_mut().zip(tally.lapses);
        for (all, more) in lapses.chain([(&mut into.plan_entries, tally.large_plans)]) {
            if let Some(more) = more {
                all.merge(&more);
            }
        }
    }
}
