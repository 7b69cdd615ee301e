//! Writes a trace in the Trace Event Format. A shard appears as a process, with one track for its
//! event loop and as many for the disk as it had operations in flight.
//!
//! Slow messages are listed in `otherData`. Only their names need escaping.

use std::fmt::{self, Write as _};

use pelton_broker::SlowMessage;
use pelton_metrics::Stage;

use super::Trace;
use crate::stats::{Activity, Span};

const EVENT_LOOP_TRACK: usize = 0;

/// Track ids must be unique across processes.
const TRACKS_PER_SHARD: usize = 100_000;

/// Displays nanoseconds as the format's microseconds.
struct Micros(u64);

impl fmt::Display for Micros {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}", self.0 / 1_000, self.0 % 1_000)
    }
}

pub(super) fn render(trace: &Trace) -> String {
    let mut events = Vec::new();
    for (shard, spans) in trace.shards.iter().enumerate() {
        let pid = shard + 1;
        let track =
            |index: usize| format!(r#""pid":{pid},"tid":{}"#, pid * TRACKS_PER_SHARD + index);
        let label = |kind: &str, index: usize, name: &str| {
            let track = track(index);
            format!(r#"{{"ph":"M","name":"{kind}",{track},"args":{{"name":"{name}"}}}}"#)
        };
        events.push(label(
            "process_name",
            EVENT_LOOP_TRACK,
            &format!("shard {shard}"),
        ));
        events.push(label("thread_name", EVENT_LOOP_TRACK, "event loop"));
        let mut disk_tracks = Vec::new();
        for span in spans {
            let index = match span.activity {
                Activity::Disk { .. } => 1 + place(span, &mut disk_tracks),
                _ => EVENT_LOOP_TRACK,
            };
            events.push(event(span, &track(index)));
        }
        events.extend((1..=disk_tracks.len()).map(|index| label("thread_name", index, "disk")));
    }
    format!(
        "{{\"displayTimeUnit\":\"ns\",\"otherData\":{{\"takenUnixMs\":{},\"takenUs\":{},\"slowMessages\":[{}]}},\"traceEvents\":[\n{}\n]}}\n",
        trace.taken_unix_ms,
        Micros(trace.taken_ns),
        Vec::from_iter(trace.slow_messages.iter().map(slow_message)).join(",\n"),
        events.join(",\n")
    )
}

fn slow_message(message: &SlowMessage) -> String {
    let stages = Stage::ALL
        .into_iter()
        .zip(message.stages_ns)
        .filter(|it| it.1 > 0);
    let stages = stages.map(|(stage, ns)| format!(r#""{}":{}"#, stage.name(), Micros(ns)));
    let fields = [
        ("topic", quoted(&message.topic)),
        ("subscription", quoted(&message.subscription)),
        ("position", quoted(&message.position.to_string())),
        ("attempt", message.attempt.to_string()),
        ("stage", quoted(message.stage.name())),
        ("cause", quoted(message.cause())),
        ("tookUs", Micros(message.took_ns).to_string()),
        ("endedUs", Micros(message.ended_ns).to_string()),
        (
            "stagesUs",
            format!("{{{}}}", Vec::from_iter(stages).join(",")),
        ),
    ];
    let fields = fields.map(|(name, value)| format!(r#""{name}":{value}"#));
    format!("{{{}}}", fields.join(","))
}

/// Returns a JSON string in printable ASCII, which is also safe to print on a terminal.
fn quoted(text: &str) -> String {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ b' '..=b'~') if !b"\"\\".contains(&byte) => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    format!("\"{}\"", String::from_iter(text.encode_utf16().map(escape)))
}

/// Returns the first track that is free, because spans on one track must not overlap. `tracks` has
/// the time at which each becomes free.
fn place(span: &Span, tracks: &mut Vec<u64>) -> usize {
    let free = tracks.iter().position(|&ns| ns <= span.started_ns);
    let index = free.unwrap_or_else(|| {
        tracks.push(0);
        tracks.len() - 1
    });
    tracks[index] = span.ended_ns();
    index
}

fn event(span: &Span, track: &str) -> String {
    let mut arguments = String::new();
    match span.activity {
        Activity::Turn(work) => {
            let counts = [
                ("published", u64::from(work.published)),
                ("control", work.control.into()),
                ("data", work.data.into()),
                ("completions", work.completions.into()),
                ("effects", work.effects.into()),
                ("handled", work.handled.into()),
                ("connections", work.resident.into()),
                ("written_bytes", work.written_bytes),
            ];
            for (name, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
                let _ = write!(arguments, r#""{name}":{count},"#);
            }
            arguments.pop();
        }
        Activity::ShortTurns(count) => arguments = format!(r#""turns":{count}"#),
        Activity::Disk {
            bytes, is_complete, ..
        } => arguments = format!(r#""bytes":{bytes},"complete":{is_complete}"#),
        _ => {}
    }
    let category = if span.activity.is_delay() {
        "delay"
    } else {
        "state"
    };
    format!(
        r#"{{"ph":"X","name":"{}","cat":"{category}",{track},"ts":{},"dur":{},"args":{{{arguments}}}}}"#,
        span.activity.name(),
        Micros(span.started_ns),
        Micros(span.took_ns),
    )
}
