//! `pelton explain`: shows why subscriptions are not receiving messages.

use pelton_control::protocol::Request;
use pelton_load::render::table;
use pelton_load::text::printable;
use pelton_shard::cluster::ShardStatus;
use serde::Deserialize;

use super::source::Source;
use crate::args::Explain;
use crate::outcome::{CliError, json_line, print};

#[derive(Debug, Deserialize)]
struct WaitingSubscription {
    topic: String,
    subscription: String,
    #[serde(rename = "type")]
    kind: String,
    reasons: Vec<Reason>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Reason {
    kind: String,
    since_unix_ms: u64,
    text: String,
}

#[derive(Debug, Deserialize)]
struct FastPath {
    text: String,
}

/// The body of `/pelton/explain`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    now_unix_ms: u64,
    waiting: Vec<WaitingSubscription>,
    #[serde(default)]
    fast_path: Vec<FastPath>,
    #[serde(default)]
    logical_shards: Vec<ShardStatus>,
    node: Option<String>,
}

pub(crate) fn run(args: &Explain) -> Result<(), CliError> {
    let source = Source::new(&args.source)?;
    let text = source.call(&Request::Explain {
        topic: args.topic.clone(),
        subscription: args.subscription.clone(),
    })?;
    match args.json {
        true => print(&json_line(text)),
        false => print(&render(&source.parse(&text)?)),
    }
}

fn render(report: &Report) -> String {
    let mut text = String::new();
    for sub in &report.waiting {
        let names = format!("{}  {}  {}", sub.topic, sub.subscription, sub.kind);
        text += &format!("{}\n", printable(&names));
        for Reason {
            kind,
            since_unix_ms,
            text: why,
        } in &sub.reasons
        {
            let seconds = report.now_unix_ms.saturating_sub(*since_unix_ms) as f64 / 1e3;
            let kind = printable(kind);
            let why = printable(why);
            text += &format!("    {kind:<20} for {seconds:.1} s: {why}\n");
        }
    }
    if text.is_empty() {
        text += "nothing waits\n";
    }
    for line in report.fast_path.iter().flat_map(|it| it.text.lines()) {
        text += &format!("{}\n", printable(line));
    }
    if let Some(node) = &report.node {
        text += &format!("reported by node {}\n", printable(node));
    }
    if !report.logical_shards.is_empty() {
        text += &format!("\n{}", shard_table(&report.logical_shards));
    }
    text
}

pub(super) fn shard_table(shards: &[ShardStatus]) -> String {
    let row = |it: &ShardStatus| {
        let mut state = match (it.is_serving, &it.error) {
            (true, _) => "serving".to_owned(),
            _ if it.lacks_room => "no node has room".to_owned(),
            (_, Some(error)) => format!("failed: {error}"),
            _ => "not served".to_owned(),
        };
        if let Some(node) = &it.pinned_to {
            state += &format!(", pinned to {node}");
        }
        [
            it.shard.to_string(),
            it.owner.clone().unwrap_or_else(|| "-".to_owned()),
            it.epoch.to_string(),
            it.sequence.to_string(),
            format!("{} ms", it.replication_lag_ms),
            state,
        ]
    };
    table(
        [">shard", "owner", ">epoch", ">sequence", ">lag", "state"],
        shards.iter().map(row),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_printed_with_its_duration() {
        let report = r#"{"nowUnixMs":10500,"waiting":[
            {"topic":"t","subscription":"a","type":"Shared","reasons":[
                {"kind":"no_permits","sinceUnixMs":8000,"text":"ask for more","owed":1}]},
            {"topic":"t","subscription":"b","type":"Exclusive","reasons":[]}]}"#;
        let report: Report = serde_json::from_str(report).unwrap();
        let line = "t  a  Shared\n    no_permits           for 2.5 s: ask for more\n";
        assert_eq!(render(&report), format!("{line}t  b  Exclusive\n"));
    }
}
