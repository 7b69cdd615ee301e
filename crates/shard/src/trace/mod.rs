//! Traces: the contents of every shard's flight recorder.

mod json;
mod stalls;

use std::cmp::Reverse;

use pelton_broker::SlowMessage;
use pelton_ordered::CompactSort;

pub use stalls::StallTraces;
pub(crate) use stalls::{StallAlarm, StallWriter};

use crate::names::short;
use crate::partition;
use crate::port::{Control, NoReply, ShardHandle};
use crate::stats::{Activity, RECENT_SPANS, SLOW_SPANS, Span};

/// Room for the disk operations in flight, which are usually far fewer.
const IN_FLIGHT_SPANS: usize = 256;

/// The recent history of an engine's shards.
///
/// It has each shard's last 8,192 spans. Before those, it has only what took 1 ms or more.
#[derive(Clone, Debug)]
pub struct Trace {
    shards: Vec<Vec<Span>>,
    slow_messages: Vec<SlowMessage>,
    taken_ns: u64,
    taken_unix_ms: u64,
}

impl Trace {
    /// Requests a trace at once. The result is `None` if the recorder is off, or else the index of
    /// a shard that has stopped.
    #[doc(hidden)]
    pub fn take(
        shards: &[ShardHandle],
    ) -> impl Future<Output = Result<Option<Trace>, usize>> + use<> {
        // Written to here, so that the page faults do not happen in a turn.
        let spare = vec![Span::EMPTY; RECENT_SPANS + 2 * SLOW_SPANS + IN_FLIGHT_SPANS];
        let requests = shards.iter().zip(vec![spare; shards.len()]);
        let replies =
            requests.map(|(shard, spare)| shard.ask(|reply| Control::Trace { spare, reply }));
        let (replies, clock) = (Vec::from_iter(replies), shards[0].clock.clone());
        async move {
            let (mut shards, mut slow_messages) = (Vec::new(), Vec::new());
            for reply in replies {
                match reply.await.map_err(|NoReply| shards.len())? {
                    Some((spans, messages)) => {
                        shards.push(in_order(spans));
                        slow_messages.extend(messages);
                    }
                    None => return Ok(None),
                }
            }
            slow_messages.compact_sort_by_key(|it| Reverse(it.took_ns));
            Ok(Some(Trace {
                shards,
                slow_messages,
                taken_ns: clock.now_ns(),
                taken_unix_ms: clock.wall_ms(),
            }))
        }
    }

    /// Returns the spans of each shard by start time. A span precedes those that it contains.
    #[must_use]
    pub fn shards(&self) -> &[Vec<Span>] {
        &self.shards
    }

    /// Returns the slowest messages of the last ten minutes, longest first. Each shard keeps five
    /// for each subscription, [cause](SlowMessage::cause) and minute, and at most 1,000 for each
    /// minute.
    #[must_use]
    pub fn slow_messages(&self) -> &[SlowMessage] {
        &self.slow_messages
    }

    /// Keeps only the slow messages of a topic, or of its partitions. The spans stay, because they
    /// belong to whole shards.
    #[must_use]
    pub fn of_topic(self, topic: &str) -> Trace {
        let is_it = |name: &str| short(name) == short(topic);
        self.of_topics(|name| is_it(name) || partition::parse(name).is_some_and(|it| is_it(it.0)))
    }

    /// Keeps only the slow messages of the topics whose names `is_kept` accepts.
    #[doc(hidden)]
    #[must_use]
    pub fn of_topics(mut self, is_kept: impl Fn(&str) -> bool) -> Trace {
        self.slow_messages.retain(|it| is_kept(&it.topic));
        self
    }

    /// Keeps only the slow messages of the subscriptions that have this name.
    #[must_use]
    pub fn of_subscription(mut self, name: &str) -> Trace {
        self.slow_messages.retain(|it| &*it.subscription == name);
        self
    }

    /// Renders the trace in the Trace Event Format, which Perfetto and `chrome://tracing` open.
    #[must_use]
    pub fn to_json(&self) -> String {
        json::render(self)
    }
}

fn in_order(mut spans: Vec<Span>) -> Vec<Span> {
    spans.compact_sort_by_key(|it| {
        let is_disk = matches!(it.activity, Activity::Disk { .. });
        let nesting = (Reverse(it.took_ns), it.activity.is_delay());
        (it.started_ns, is_disk, nesting)
    });
    // A slow span is also among the recent ones for a while.
    spans.dedup();
    spans
}
