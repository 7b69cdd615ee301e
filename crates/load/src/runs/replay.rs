//! The `replay` scenario: publishes the events of a file.

use std::sync::Arc;

use crate::bench::Bench;
use crate::driver::content::Content;
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::session::{Session, Target};
use crate::scenario::Options;
use crate::units;
use crate::workload::events::Events;
use crate::workload::schedule::{Pace, Schedule};
use crate::workload::spec::Workload;

/// Reads the input file.
pub(super) fn read(options: &Options) -> Result<Arc<Events>, LoadError> {
    let path = options
        .input
        .as_deref()
        .expect("checked: replay has an input");
    Events::read(path, &options.format).map(Arc::new)
}

pub(super) fn run(
    bench: &Bench<'_>,
    target: Target<'_>,
    events: &Arc<Events>,
) -> Result<Part, LoadError> {
    let options = bench.options;
    // An engine has a topic on each shard.
    let workload = Workload {
        topics: match target {
            Target::Engine(engine) => engine.shards(),
            Target::Server(_) => 1,
        },
        ..options.workloads[0].clone()
    };
    let mut session = Session::new(target);
    session.attach(
        bench,
        0,
        &workload,
        Content::replayed(events, workload.topics),
        None,
    )?;
    session.drivers[0].start()?;
    let (pace, pace_text) = pace(options, events);
    let lines = units::count(events.len() as u64);
    bench.progress(&format!("replay: {lines} lines, {pace_text}"));
    session.begin()?;
    let start_ns = bench.clock.now_ns();
    let mut schedule = Schedule::new(pace.clone(), start_ns).at_most(events.len() as u64);
    session.drivers[0].send_all(&mut schedule)?;
    let is_stuck = session.drivers[0].is_stalled();
    session.drivers[0].drain()?;
    let mut part = session
        .parts((bench.clock.now_ns() - start_ns) as f64 / 1e9)?
        .remove(0);
    part.name = options.name.into();
    if is_stuck {
        part.broken.push(format!(
            "{} lines could not be sent for 10 s",
            schedule.left()
        ));
    }
    part.offered_per_s = match &pace {
        Pace::Times(offsets) => offsets
            .last()
            .filter(|&&last_ns| last_ns > 0)
            .map(|&last_ns| events.len() as f64 * 1e9 / last_ns as f64),
        _ => part.offered_per_s,
    };
    let keys = match &options.format.key {
        Some(field) => format!("{} keys by {field:?}", events.key_count()),
        None => "no key".into(),
    };
    part.title = format!(
        "{lines} lines, {keys}, {pace_text}{}",
        session.describe_target(0)
    );
    part.description =
        "recorded events: every line must arrive once, unchanged, and in order per key";
    part.notes.extend_from_slice(events.notes());
    part.warnings.extend(session.close());
    Ok(part)
}

/// Returns the pace and its description: the given rate, else the file's timestamps, else
/// saturated.
fn pace(options: &Options, events: &Events) -> (Pace, String) {
    if let Some(rate) = options.workloads[0].rate {
        return (
            Pace::Rate {
                messages_per_s: rate,
                batch: 1,
            },
            format!("at {}", units::rate(rate as f64, "msg")),
        );
    }
    if events.span_ns() == 0 {
        let pace_text = match options.speed {
            Some(_) => {
                "as fast as possible (--speed has no effect without times that advance; see --time-field)"
            }
            None if options.seconds.is_some() => {
                "as fast as possible (--duration has no effect without times that advance; see --time-field)"
            }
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
