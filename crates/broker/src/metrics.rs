//! Shard-wide counters and histograms, buffered until the shard collects them.

use pelton_metrics::{Counter, Counters, Histogram, Lapse, SHARD_DIGITS, ShardMetrics, Warning};
use pelton_storage::Reconciled;

/// Passes that deliver fewer entries are counted with a single increment.
const SMALL_PLANS: usize = 128;

#[derive(Debug)]
pub(crate) struct Metrics {
    counters: Counters,
    /// Dispatch passes by the number of entries delivered.
    small_plans: [u64; SMALL_PLANS],
    /// Histograms are allocated on first use, since most shards never need them.
    large_plans: Option<Histogram>,
    lapses: [Option<Histogram>; Lapse::ALL.len()],
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics {
            counters: Counters::new(),
            small_plans: [0; SMALL_PLANS],
            large_plans: None,
            lapses: Default::default(),
        }
    }
}

impl Metrics {
    /// Adds everything to `into` and resets.
    pub(crate) fn drain_into(&mut self, into: &mut ShardMetrics) {
        let taken = std::mem::take(self);
        into.counters.merge(&taken.counters);
        for (entries, passes) in (0..).zip(taken.small_plans) {
            if entries > 0 && passes > 0 {
                into.plan_entries.record_n(entries, passes);
            }
        }
        let lapses = into.lapses.iter_mut().zip(taken.lapses);
        for (all, more) in lapses.chain([(&mut into.plan_entries, taken.large_plans)]) {
            if let Some(more) = more {
                all.merge(&more);
            }
        }
    }

    #[cold]
    pub(crate) fn count(&mut self, counter: impl Into<Counter>) {
        self.counters.add(counter.into(), 1);
    }

    /// Counts a fallback from the fast path, if its `cause` has one of the `counters`.
    pub(crate) fn count_fallback<C: PartialEq>(&mut self, counters: &[(C, Counter)], cause: C) {
        if let Some(&(_, counter)) = counters.iter().find(|it| it.0 == cause) {
            self.count(counter);
        }
    }

    /// Counts the entries of a shared tail, except for the shard's `own`, which it has counted.
    pub(crate) fn count_appended(&mut self, all: Reconciled, own: Reconciled) {
        let (counters, entries) = (&mut self.counters, all.entries - own.entries);
        counters.add(Counter::EntriesIn, entries);
        counters.add(Counter::ReceiptsSent, entries);
        counters.add(Counter::MessagesIn, all.messages - own.messages);
        counters.add(Counter::BytesIn, all.bytes - own.bytes);
    }

    /// Counts entries that were taken under a read lease, which the shard never sees as an effect.
    pub(crate) fn count_taken(&mut self, entries: u32, messages: u32) {
        self.counters.add(Counter::EntriesOut, entries.into());
        (self.counters).add(Counter::EntriesFromMemory, entries.into());
        self.counters.add(Counter::MessagesOut, messages.into());
        self.plan(entries.into());
    }

    pub(crate) fn count_warnings(&mut self, kind: Warning, messages: u64) {
        self.counters.add_warnings(kind, messages);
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
