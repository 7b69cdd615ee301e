//! The admin API's statistics of a topic, as `topics` and `subscriptions` show them.

use std::collections::BTreeMap;

use pelton_client::{Admin, Method, topic_path};
use pelton_load::render::table;
use pelton_load::units;
use pelton_wire::TopicName;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::outcome::{CliError, json_line, print};

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct TopicStats {
    pub(super) msg_rate_in: f64,
    pub(super) msg_rate_out: f64,
    pub(super) msg_in_counter: u64,
    pub(super) storage_size: f64,
    publishers: Vec<IgnoredAny>,
    metadata: Value,
    pelton: Value,
    subscriptions: BTreeMap<String, SubscriptionStats>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SubscriptionStats {
    r#type: Option<String>,
    consumers: Vec<IgnoredAny>,
    msg_backlog: u64,
    unacked_messages: u64,
    msg_rate_out: f64,
}

impl TopicStats {
    pub(super) fn partitions(&self) -> u64 {
        self.metadata["partitions"].as_u64().unwrap_or(0)
    }

    /// Only Pulsar clients are listed as publishers, and only Pelton counts the others.
    pub(super) fn producers(&self) -> u64 {
        let all = self.pelton["producers"].as_u64().unwrap_or(0);
        all.max(self.publishers.len() as u64)
    }

    pub(super) fn subscriptions_table(&self) -> String {
        let rows = self.subscriptions.iter().map(|(name, it)| {
            [
                name.clone(),
                it.r#type.clone().unwrap_or_default(),
                it.consumers.len().to_string(),
                units::count(it.msg_backlog),
                units::count(it.unacked_messages),
                units::rate(it.msg_rate_out, "msg"),
            ]
        });
        table(
            [
                "SUBSCRIPTION",
                "TYPE",
                ">CONSUMERS",
                ">BACKLOG",
                ">UNACKED",
                ">OUT",
            ],
            rows,
        )
    }
}

/// Returns the number of partitions, which is 0 for a topic that is unpartitioned or missing.
pub(super) fn partition_count(admin: &Admin, topic: &TopicName<'_>) -> Result<u32, CliError> {
    match admin.get::<Value>(&(topic_path(topic) + "/partitions")) {
        Ok(found) => Ok(found["partitions"].as_u64().unwrap_or(0) as u32),
        Err(error) if error.status() == Some(404) => Ok(0),
        Err(error) => Err(error.into()),
    }
}

/// Returns the statistics over all partitions, as JSON.
pub(super) fn fetch(admin: &Admin, topic: &TopicName<'_>) -> Result<String, CliError> {
    let route = match partition_count(admin, topic)? {
        0 => "/stats",
        _ => "/partitioned-stats",
    };
    Ok(admin.call(Method::GET, &(topic_path(topic) + route), "")?)
}

/// Reports a change as a sentence, or else as JSON.
pub(super) fn print_done(as_json: bool, sentence: &str, json: &Value) -> Result<(), CliError> {
    match as_json {
        true => print(&json_line(json)),
        false => print(&format!("{}\n", pelton_load::text::printable(sentence))),
    }
}
