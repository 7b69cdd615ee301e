//! `pelton explain`: shows why a server's subscriptions are not receiving messages.

use std::time::Duration;

use hyper::{Request, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use crate::args::Explain;
use crate::client::AdminClient;
use crate::outcome::{CliError, print};

/// The time limit for the whole request.
const TIMEOUT: Duration = Duration::from_secs(30);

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

/// The body of `/pelton/explain`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    now_unix_ms: u64,
    waiting: Vec<WaitingSubscription>,
}

pub(crate) fn run(args: &Explain) -> Result<(), CliError> {
    let mut path = "/pelton/explain".to_owned();
    if let Some(topic) = &args.topic {
        path += &format!("?topic={}", utf8_percent_encode(topic, NON_ALPHANUMERIC));
    }
    if let Some(name) = &args.subscription {
        path += &format!(
            "&subscription={}",
            utf8_percent_encode(name, NON_ALPHANUMERIC)
        );
    }
    let client = AdminClient::new(&args.url, args.token.as_deref())?;
    let remedy = |status| match status {
        StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED => {
            Some("check the name, or omit it to list all waiting subscriptions")
        }
        _ => Some("try again later"),
    };
    let text = client.call(Request::get(path), String::new(), Some(TIMEOUT), remedy)?;
    match args.json {
        true => print(&(text + "\n")),
        false => print(&render(&client.parse(&text)?)),
    }
}

fn render(report: &Report) -> String {
    let mut text = String::new();
    for sub in &report.waiting {
        text += &format!("{}  {}  {}\n", sub.topic, sub.subscription, sub.kind);
        for Reason {
            kind,
            since_unix_ms,
            text: why,
        } in &sub.reasons
        {
            let seconds = report.now_unix_ms.saturating_sub(*since_unix_ms) as f64 / 1e3;
            text += &format!("    {kind:<20} for {seconds:.1} s: {why}\n");
        }
    }
    if text.is_empty() {
        text += "nothing waits\n";
    }
    text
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
