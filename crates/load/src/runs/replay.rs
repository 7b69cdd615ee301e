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
use crate::workload::wait::STALL_NS;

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
    let mut options = bench.options.clone();
    options.workload.partitions = match target {
        Target::Engine(engine) => engine.shards(),
        Target::Server(_) => 0,
    };
    let content = Content::replayed(events, options.workload.all_partitions());
    let mut session = Session::with_content(bench, target, &options, content)?;
    session.driver.open_windows()?;
    let (pace, pace_text) = pace(&options, events);
    let lines = units::count(events.len() as u64);
    bench.progress(&format!("replay: {lines} lines, {pace_text}"));
    session.begin()?;
    let start_ns = session.driver.now_ns();
    let mut schedule = Schedule::new(pace.clone(), start_ns).at_most(events.len() as u64);
    let mut is_stuck = false;
    while let now_ns = session.driver.now_ns()
        && let Some(due_ns) = schedule.next_ns(now_ns)
        && !(is_stuck || bench.stopped())
    {
        let sent = schedule.sent();
        session.driver.run(&mut schedule, now_ns + STALL_NS)?;
        is_stuck = due_ns <= now_ns && schedule.sent() == sent && !bench.stopped();
    }
    if is_stuck {
        session.driver.give_up();
    }
    session.driver.measurements.timeline.pause();
    session.driver.drain()?;
    let mut part = session.part("replay", (session.driver.now_ns() - start_ns) as f64 / 1e9)?;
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
        _ => options.rate.map(|rate| rate as f64),
    };
    let keys = match &options.format.key {
        Some(field) => format!("{} keys by {field:?}", events.key_count()),
        None => "no key".into(),
    };
    part.title = format!(
        "{lines} lines, {keys}, {pace_text}{}",
        session.describe_target()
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
    if let Some(rate) = options.rate {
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
