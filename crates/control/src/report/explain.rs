//! Why subscriptions are not receiving messages.

use pelton_shard::broker::{Explanation, FastPath};
use pelton_shard::cluster::ShardStatus;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

/// The report of `pelton explain`.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The time of the report.
    pub now_unix_ms: u64,
    /// Those of this engine, and of the other logical shards of a spread topic.
    #[serde(serialize_with = "one_by_one")]
    pub waiting: (Vec<Explanation>, Vec<Value>),
    /// Those of the topic that was asked for, or of its partitions.
    #[serde(serialize_with = "with_texts", skip_serializing_if = "Vec::is_empty")]
    pub fast_path: Vec<FastPath>,
    /// The logical shards of a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logical_shards: Option<Vec<ShardStatus>>,
    /// The node of a cluster that reports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// A JSON tree of all explanations would be ten times as large as their text.
fn one_by_one<S: Serializer>(
    (here, elsewhere): &(Vec<Explanation>, Vec<Value>),
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(here.iter().map(to_json).chain(elsewhere.iter().cloned()))
}

/// Serializes an explanation, adding a readable `text` to each reason.
#[must_use]
pub fn to_json(explanation: &Explanation) -> Value {
    let mut value = json!(explanation);
    value["schema"] = json!(1);
    value["sinceUnixMs"] = json!(explanation.first().map(|first| first.since_unix_ms));
    if let Some(reasons) = value["reasons"].as_array_mut() {
        for (value, reason) in reasons.iter_mut().zip(&explanation.reasons) {
            value["text"] = reason.why.to_string().into();
        }
    }
    value
}

/// Serializes fast paths, adding a readable `text` to each.
fn with_texts<S: Serializer>(paths: &[FastPath], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(paths.iter().map(|path| {
        let mut value = json!(path);
        value["text"] = path.to_string().into();
        value
    }))
}
