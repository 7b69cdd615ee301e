//! The recent latencies of the subscriptions that have histograms of their own.

use pelton_ordered::OrderedMap;
use pelton_shard::broker::TopicStats;
use pelton_shard::metrics::{Histogram, Summary};

/// Samples of one subscription's histogram from arrival to ack.
#[derive(Debug)]
struct History {
    older: Option<Histogram>,
    newer: Histogram,
    newer_ns: u64,
    /// What was added between `older` and the last record.
    recent: Summary,
}

/// The histories, by topic and subscription.
#[derive(Debug, Default)]
pub(super) struct Latencies(OrderedMap<(String, String), History>);

impl Latencies {
    /// Records the subscriptions of all topics, and forgets those that no longer exist. It keeps a
    /// sample of each for every `interval_ns`.
    pub(super) fn record<'a>(
        &mut self,
        now_ns: u64,
        interval_ns: u64,
        topics: impl Iterator<Item = &'a TopicStats>,
    ) {
        let mut earlier = std::mem::take(&mut self.0);
        let subs = topics.flat_map(|topic| topic.subscriptions.iter().map(move |it| (topic, it)));
        for (topic, sub) in subs {
            let Some(total) = sub.latency.as_ref().map(|it| &it.end_to_end) else {
                continue;
            };
            let names = (topic.name.clone(), sub.name.clone());
            let mut history = earlier.remove(&names).unwrap_or_else(|| History {
                older: None,
                newer: total.clone(),
                newer_ns: now_ns,
                recent: Summary::default(),
            });
            if now_ns >= history.newer_ns + interval_ns {
                history.older = Some(std::mem::replace(&mut history.newer, total.clone()));
                history.newer_ns = now_ns;
            }
            history.recent = match &history.older {
                Some(older) => total.since(older).summary(),
                None => total.summary(),
            };
            self.0.insert(names, history);
        }
    }

    pub(super) fn recent(&self, topic: &str, subscription: &str) -> Option<Summary> {
        let names = (!self.0.is_empty()).then(|| (topic.to_owned(), subscription.into()))?;
        Some(self.0.get(&names)?.recent)
    }
}
