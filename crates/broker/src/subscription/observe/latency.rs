//! The histograms of a subscription that has asked for its own, and the picks that feed them.
//!
//! The shard picks among the entries of all topics, which leaves few samples to a quiet topic
//! beside a busy one. So such a subscription picks for itself, when it first finds entries ready.

use std::ops::Range;
use std::sync::Arc;

use pelton_flow::{Picker, Stretch};
use pelton_metrics::StageTimes;
use pelton_storage::TopicSlot;

use crate::api::SubscriptionLatency;
use crate::context::Ctx;
use crate::sampling::{LONG_LIST, SAMPLE_INTERVAL_NS};

/// Visiting more new entries than this would make the turn long.
const VISITED_MAX: u64 = 4_096;

#[derive(Debug)]
pub(super) struct OwnLatency {
    /// A report shares them, so they are copied only if a sample ends while that is in use.
    histograms: Arc<SubscriptionLatency>,
    picker: Picker,
    /// The entries before this ordinal have had their chance.
    picked_end: u64,
}

impl OwnLatency {
    pub(super) fn new(picked_end: u64) -> OwnLatency {
        OwnLatency {
            histograms: Arc::new(SubscriptionLatency::new()),
            picker: Picker::default(),
            picked_end,
        }
    }

    pub(super) fn histograms(&self) -> &Arc<SubscriptionLatency> {
        &self.histograms
    }

    #[cold]
    pub(super) fn record(&mut self, spent_ns: &StageTimes, samples: u32) {
        Arc::make_mut(&mut self.histograms).record(spent_ns, samples.into());
    }

    /// Adds the ordinal and the weight of some of the `ready` entries to `picks`. Those of earlier
    /// calls are left out.
    pub(super) fn pick(
        &mut self,
        ready: Range<u64>,
        slot: TopicSlot,
        picks: &mut Vec<(u64, u32)>,
        cx: &Ctx,
    ) {
        let first = ready.start.max(self.picked_end);
        self.picked_end = self.picked_end.max(ready.end);
        let entries = ready.end.saturating_sub(first);
        let messages_of = |ordinal| cx.log.messages(slot, ordinal).unwrap_or(1);
        if entries > VISITED_MAX {
            let spread = spread(first..ready.end, &mut self.picker);
            return picks
                .extend(spread.map(|(at, size)| (at, messages_of(at).saturating_mul(size))));
        }
        let new = Stretch {
            first,
            entries,
            messages: (first..ready.end)
                .map(|it| u64::from(messages_of(it)))
                .sum(),
            at_ns: cx.now.mono_ns,
        };
        (self.picker).pick(new, SAMPLE_INTERVAL_NS, messages_of, |ordinal, weight| {
            picks.push((ordinal, weight));
            true
        });
    }
}

/// Cuts a backlog into strata. Returns a random ordinal of each, with the number of its entries.
pub(super) fn spread(all: Range<u64>, picker: &mut Picker) -> impl Iterator<Item = (u64, u32)> {
    let entries = all.end.saturating_sub(all.start);
    let strata = entries.isqrt().min(LONG_LIST as u64);
    (0..strata).map(move |index| {
        let [from, to] = [index, index + 1].map(|it| all.start + entries * it / strata);
        (from + picker.below(to - from), (to - from) as u32)
    })
}
