//! `pelton trace`: saves an engine's flight recorder and lists its longest delays.

use pelton_control::protocol::Request;
use pelton_load::render::table;
use pelton_load::units;
use serde::Deserialize;

use super::source::Source;
use crate::args::manage::Trace;
use crate::files::{check_output, is_stdout, write};
use crate::outcome::{CliError, print};

const DELAYS_SHOWN: usize = 10;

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
    let time = |us: f64| units::duration((us * 1e3) as u64);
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
        "{delays}wrote {}; open it at https://ui.perfetto.dev\n",
        args.file.display()
    ))
}
