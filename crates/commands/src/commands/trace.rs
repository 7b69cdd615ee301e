//! `pelton trace`: saves an engine's flight recorder and lists its slowest messages and longest delays.

use std::collections::BTreeMap;

use pelton_control::protocol::Request;
use pelton_load::render::table;
use pelton_load::text::printable;
use pelton_load::units;
use serde::Deserialize;

use super::source::Source;
use crate::args::manage::Trace;
use crate::files::{check_output, is_stdout, write};
use crate::outcome::{CliError, print};

const DELAYS_SHOWN: usize = 10;
/// Each slow job has a cause of its own, while the messages that waited for one thing are alike.
const JOBS_SHOWN: usize = 10;
const WAITS_SHOWN: usize = 3;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct TraceFile {
    other_data: OtherData,
    trace_events: Vec<Event>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct OtherData {
    taken_us: f64,
    /// Longest first. An engine of version 0.5.0 has none.
    #[serde(default)]
    slow_messages: Vec<SlowMessage>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SlowMessage {
    topic: String,
    subscription: String,
    position: String,
    attempt: u32,
    stage: String,
    cause: String,
    took_us: f64,
    ended_us: f64,
}

/// Times are in microseconds.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Event {
    name: String,
    cat: String,
    /// The shard's index plus one.
    pid: u64,
    ts: f64,
    dur: f64,
}

pub(crate) fn run(args: &Trace) -> Result<(), CliError> {
    if !is_stdout(&args.file) {
        check_output(&args.file, None)?;
    }
    let source = Source::new(&args.source)?;
    let text = source.call(&Request::Trace)?;
    let TraceFile {
        other_data,
        trace_events: mut delays,
    } = source.parse(&text)?;
    if is_stdout(&args.file) {
        return print(&text);
    }
    write(&args.file, &text)?;
    delays.retain(|event| event.cat == "delay");
    delays.sort_by(|a, b| b.dur.total_cmp(&a.dur));
    let rows = delays.into_iter().take(DELAYS_SHOWN).map(|it| {
        let shard = it.pid.saturating_sub(1).to_string();
        [
            time(it.dur),
            it.name,
            shard,
            time(other_data.taken_us - it.ts),
        ]
    });
    let delays = match rows.len() {
        0 => "no delay was recorded\n".to_owned(),
        _ => table([">LONGEST", "CAUSE", ">SHARD", ">AGO"], rows),
    };
    print(&format!(
        "{}{delays}wrote {}; open it at https://ui.perfetto.dev\n",
        slow_messages(&other_data),
        args.file.display()
    ))
}

fn time(us: f64) -> String {
    units::duration((us * 1e3) as u64)
}

/// Returns a table with the slowest messages of each cause, or nothing.
fn slow_messages(data: &OtherData) -> String {
    let (mut counts, mut rows) = (BTreeMap::new(), Vec::new());
    for it in &data.slow_messages {
        let count = counts.entry(&it.cause).or_insert(0);
        *count += 1;
        if *count <= WAITS_SHOWN || (it.cause == "slow job" && *count <= JOBS_SHOWN) {
            let (took, ago) = (time(it.took_us), time(data.taken_us - it.ended_us));
            let attempt = it.attempt.to_string();
            let cells = [
                &took,
                &it.cause,
                &it.stage,
                &it.topic,
                &it.subscription,
                &it.position,
                &attempt,
                &ago,
            ];
            rows.push(cells.map(|it| printable(it).to_string()));
        }
    }
    if rows.is_empty() {
        return String::new();
    }
    let header = [
        ">SLOWEST",
        "CAUSE",
        "STAGE",
        "TOPIC",
        "SUBSCRIPTION",
        "POSITION",
        ">ATTEMPT",
        ">AGO",
    ];
    table(header, rows) + "\n"
}
