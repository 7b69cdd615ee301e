//! Counts how often messages have left the fast path.

use pelton_shard::broker::{RECEIVE_FALLBACK_COUNTERS, SEND_FALLBACK_COUNTERS};
use pelton_shard::metrics::Counter;

use crate::{EngineMetrics, ReceiveFallback, SendFallback};

impl EngineMetrics {
    /// Returns how often the sends to any topic have left the fast path, for each cause that has occurred.
    ///
    /// Unlike [`EngineMetrics::fast_paths`], this includes fallbacks that were over within a few messages.
    pub fn send_fallbacks(&self) -> impl Iterator<Item = (SendFallback, u64)> {
        self.occurred(&SEND_FALLBACK_COUNTERS)
    }

    /// Like [`EngineMetrics::send_fallbacks`], for receives that have left it while the sends stayed.
    pub fn receive_fallbacks(&self) -> impl Iterator<Item = (ReceiveFallback, u64)> {
        self.occurred(&RECEIVE_FALLBACK_COUNTERS)
    }

    fn occurred<C: Copy>(&self, counters: &[(C, Counter)]) -> impl Iterator<Item = (C, u64)> {
        counters.iter().filter_map(|&(cause, counter)| {
            let count: u64 = self.shards().map(|it| it.counters.get(counter)).sum();
            (count > 0).then_some((cause, count))
        })
    }
}
