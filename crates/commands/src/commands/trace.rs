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
/// The most rows of one subscription and cause, and of all.
const GROUP_ROWS_MAX: usize = 5;
const ROWS_MAX: usize = 50;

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
    /// Longest first.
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
    let text = source.call(&Request::Trace {
        topic: args.topic.clone(),
        subscription: args.subscription.clone(),
    })?;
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
        slow_messages(&other_data, args.subscription.is_some()),
        args.file.display()
    ))
}

fn time(us: f64) -> String {
    units::duration((us * 1e3) as u64)
}

/// Returns the rows to show, longest first, and the number of those that there is no room for.
///
/// Each slow job has a cause of its own, while the messages that waited for one thing are alike. So
/// only the worst of those is shown, unless the list `is_narrow`.
fn select(all: &[SlowMessage], is_narrow: bool) -> (Vec<&SlowMessage>, usize) {
    let (mut counts, mut rows) = (BTreeMap::new(), Vec::new());
    for (index, it) in all.iter().enumerate() {
        let rank = counts
            .entry((&it.topic, &it.subscription, &it.cause))
            .or_insert(0);
        *rank += 1;
        let is_wait = !matches!(&*it.cause, "slow job" | "slow handler");
        if *rank
            <= if is_wait && !is_narrow {
                1
            } else {
                GROUP_ROWS_MAX
            }
        {
            rows.push((*rank, is_wait, index));
        }
    }
    // Without room for all, each subscription and cause gets its worst row first.
    rows.sort_unstable();
    let omitted = rows.len().saturating_sub(ROWS_MAX);
    rows.truncate(ROWS_MAX);
    rows.sort_unstable_by_key(|it| it.2);
    (rows.iter().map(|it| &all[it.2]).collect(), omitted)
}

/// Returns a table with the slowest messages of each subscription and cause, or nothing.
fn slow_messages(data: &OtherData, is_narrow: bool) -> String {
    let (shown, omitted) = select(&data.slow_messages, is_narrow);
    if shown.is_empty() {
        return String::new();
    }
    let rows = shown.into_iter().map(|it| {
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
        cells.map(|it| printable(it).to_string())
    });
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
    let more = match omitted {
        0 => String::new(),
        _ => format!("and {omitted} more; choose among them with --topic and --subscription\n"),
    };
    table(header, rows) + &more + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(subscription: &str, cause: &str) -> SlowMessage {
        SlowMessage {
            topic: "t".into(),
            subscription: subscription.into(),
            position: String::new(),
            attempt: 1,
            stage: String::new(),
            cause: cause.into(),
            took_us: 0.0,
            ended_us: 0.0,
        }
    }

    #[test]
    fn the_shortest_job_is_shown_however_many_others_are_longer() {
        let jobs = (0..120).map(|it| message(&(it % 20).to_string(), "slow job"));
        let waits = (0..120).map(|it| message(&(it % 60).to_string(), "no free worker"));
        let all = Vec::from_iter(waits.chain(jobs).chain([message("fast", "slow handler")]));
        let (shown, omitted) = select(&all, false);
        assert_eq!(
            (shown.len(), omitted),
            (ROWS_MAX, 60 + 20 * 5 + 1 - ROWS_MAX)
        );
        assert_eq!(shown[ROWS_MAX - 1].subscription, "fast");
    }
}
