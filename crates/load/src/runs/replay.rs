//! The `replay` scenario: publishes the events of a file.

use std::sync::Arc;

use pelton::Engine;

use crate::baseline::neighbours::Neighbours;
use crate::bench::{Bench, Meter, Shape, p50_over_limit, part_of};
use crate::client::recorder::Content;
use crate::error::LoadError;
use crate::report::Part;
use crate::scenario::{Options, durability_name};
use crate::units;
use crate::workload::events::Events;
use crate::workload::schedule::{Pace, Schedule};

/// Reads the input file.
pub(crate) fn read(options: &Options) -> Result<Arc<Events>, LoadError> {
    let path = options
        .input
        .as_deref()
        .expect("checked: replay has an input");
    let events = Events::read(path, options.key.as_deref())?;
    Ok(Arc::new(events))
}

pub(crate) fn run(
    bench: &mut Bench<'_>,
    engine: &Engine,
    events: &Arc<Events>,
) -> Result<Part, LoadError> {
    let shape = Shape {
        keys: Some(events.key_count()),
        message_bytes: events.longest() + crate::workload::payload::HEADER_BYTES,
        window: 1_024,
        ..Shape::one_to_one(bench.options)
    };
    let shards = engine.shards();
    // Route each key to one topic to preserve its order.
    let topic_by_key: Vec<usize> = (0..events.key_count())
        .map(|key| {
            let name = events.key_name(u32::try_from(key).expect("an id of the file's keys"));
            match events.key_field {
                Some(_) => pelton::key_hash(name.as_bytes()) as usize % shards,
                None => 0,
            }
        })
        .collect();
    let mut client = bench.client(engine, "replay", &shape)?;
    client.recorder.content = Content::Lines {
        events: Arc::clone(events),
        sent: lines_by_producer(events, &topic_by_key, shards),
    };
    client.open_windows()?;
    let (pace, pace_text) = pace(bench.options, events);
    let baseline_before = bench.latency_limit(shape.durability)?;
    let neighbours = Neighbours::now();
    let meter = Meter::start(engine)?;
    bench.progress(&format!(
        "replay: {} lines, {pace_text}",
        units::count(events.len() as u64)
    ));
    let start_ns = client.now_ns();
    let mut schedule = Schedule::new(pace.clone(), start_ns).at_most(events.len() as u64);
    client.run_with(&mut schedule, u64::MAX, |client, n, due_ns| {
        let line = usize::try_from(n).expect("an index");
        let key = events.key(line);
        let key_name = events
            .key_field
            .as_ref()
            .map(|_| events.key_name(key).as_bytes());
        client.try_send_content(
            topic_by_key[key as usize],
            (key, key_name),
            events.line(line),
            due_ns,
        )
    })?;
    client.drain()?;
    let seconds = (client.now_ns() - start_ns) as f64 / 1e9;
    let mut part = part_of("replay", &shape, &mut client, seconds);
    meter.stop(&mut client, &mut part)?;
    let baseline_after = bench.latency_limit(shape.durability)?;
    part.verdict = client.recorder.verifier.verdict();
    part.offered_per_s = match &pace {
        Pace::Saturated => None,
        Pace::Rate { messages_per_s, .. } => Some(*messages_per_s as f64),
        Pace::Times(offsets) => offsets
            .last()
            .filter(|&&last_ns| last_ns > 0)
            .map(|&last_ns| events.len() as f64 * 1e9 / last_ns as f64),
    };
    part.title = title(events, &shape, shards, &pace_text);
    part.description =
        "recorded events: every line must arrive once, unchanged, and in order per key";
    part.notes.extend(input_notes(events));
    if pace != Pace::Saturated {
        part.comparisons.extend(p50_over_limit(
            &part,
            shape.durability,
            ([baseline_before, baseline_after], neighbours.share()),
        ));
    }
    Ok(part)
}

/// Describes the lines that were skipped or retimed.
fn input_notes(events: &Events) -> impl Iterator<Item = String> {
    let blank = (events.blank > 0).then(|| format!("blank lines skipped: {}", events.blank));
    let out_of_order = (events.out_of_order > 0 && events.timed).then(|| {
        format!(
            "lines whose time_ms goes backwards, sent with the preceding line: {}",
            events.out_of_order
        )
    });
    blank.into_iter().chain(out_of_order)
}

/// Returns the lines that each producer sends, in order.
fn lines_by_producer(events: &Events, topic_by_key: &[usize], producers: usize) -> Vec<Vec<u32>> {
    let mut lines: Vec<Vec<u32>> = vec![Vec::new(); producers];
    for line in 0..events.len() {
        let producer = topic_by_key[events.key(line) as usize];
        lines[producer].push(u32::try_from(line).expect("a file in memory has fewer lines"));
    }
    lines
}

/// Returns the pace and its description: the given rate, else the file's timestamps, else
/// saturated.
fn pace(options: &Options, events: &Events) -> (Pace, String) {
    if let Some(rate) = options.rate {
        return (
            Pace::Rate {
                messages_per_s: rate,
                batch: 1,
            },
            format!("at {}", units::rate(rate as f64, "msg")),
        );
    }
    if !events.timed || events.span_ns() == 0 {
        let pace_text = match options.speed {
            Some(_) => "as fast as possible (time_ms does not advance, so --speed has no effect)",
            None => "as fast as possible",
        };
        return (Pace::Saturated, pace_text.into());
    }
    let span_s = events.span_ns() as f64 / 1e9;
    let speed = options.speed.unwrap_or(span_s / options.seconds());
    let pace_text = format!(
        "{} of events at {} times their speed",
        units::duration(events.span_ns()),
        units::factor(speed)
    );
    (Pace::Times(events.offsets_ns(speed)), pace_text)
}

fn title(events: &Events, shape: &Shape, shards: usize, pace_text: &str) -> String {
    let keys = match &events.key_field {
        Some(field) => format!("{} keys by {field:?}", events.key_count()),
        None => "no key".into(),
    };
    format!(
        "{} lines, {keys}, {pace_text}; {}, {shards} shard{}",
        units::count(events.len() as u64),
        durability_name(shape.durability),
        if shards == 1 { "" } else { "s" },
    )
}
