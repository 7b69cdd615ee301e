//! The response of `/pelton/overview`.

use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Overview {
    pub(super) version: String,
    pub(super) node: Option<String>,
    pub(super) now_unix_ms: u64,
    pub(super) topics_total: u64,
    pub(super) topics_matched: u64,
    pub(super) totals: Totals,
    pub(super) shards: Vec<Shard>,
    pub(super) topics: Vec<Topic>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Totals {
    pub(super) rate_in: f64,
    pub(super) rate_out: f64,
    pub(super) backlog_messages: u64,
    pub(super) stuck_subscriptions: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Shard {
    pub(super) shard: u32,
    pub(super) topics: u64,
    pub(super) busy_share: f64,
    pub(super) end_to_end: Latency,
    pub(super) turn: Latency,
    pub(super) sync: Latency,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Latency {
    pub(super) p50_ns: Option<u64>,
    pub(super) p99_ns: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) shard: u32,
    pub(super) producers: u64,
    pub(super) rate_in: f64,
    pub(super) subscriptions: Vec<Subscription>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Subscription {
    pub(super) name: String,
    pub(super) r#type: String,
    pub(super) consumers: u64,
    pub(super) backlog_messages: u64,
    pub(super) unacked_messages: u64,
    pub(super) rate_out: f64,
    pub(super) stuck: bool,
    pub(super) waits: Vec<Wait>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Wait {
    pub(super) kind: String,
    pub(super) why: String,
    pub(super) since_unix_ms: u64,
}

impl Overview {
    /// Returns a row for each subscription, and for each topic without one.
    pub(super) fn rows(&self) -> Vec<(&Topic, Option<&Subscription>)> {
        let rows = self.topics.iter().flat_map(|topic| {
            let alone = topic.subscriptions.is_empty().then_some(None);
            topic
                .subscriptions
                .iter()
                .map(Some)
                .chain(alone)
                .map(move |it| (topic, it))
        });
        rows.collect()
    }
}
