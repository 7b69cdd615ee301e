//! Runs a [`Workload`](crate::Workload): the user's own, or the preset of a scenario on a server.

use crate::bench::Bench;
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::session::{Session, Target};
use crate::scenario::Options;

pub(super) fn run(
    bench: &Bench<'_>,
    target: Target<'_>,
    options: &Options,
    seconds: f64,
) -> Result<Part, LoadError> {
    let name = options.scenario.name();
    let mut session = Session::open(bench, target, options)?;
    bench.progress(&format!("{name}: warming up"));
    session.warm_up(options.rate, seconds)?;
    bench.progress(&format!("{name}: measuring"));
    let (mut part, shortfall) = session.measure(options.rate, seconds)?;
    part.title = session.describe();
    part.description = "each message published, delivered, checked and acked by one client thread";
    match options.rate {
        Some(_) => part
            .others
            .push(("generator lag", part.lag.histogram().clone())),
        None => part.notes.push(Part::CLOSED_LOOP.into()),
    }
    part.warnings
        .extend(shortfall.map(|why| format!("the rate was not sustained: {why}")));
    bench.progress("removing the topics");
    part.warnings.extend(session.close());
    Ok(part)
}
