//! Runs [`Workload`]s: the groups of a run at once, or its steps one after the other.

use pelton::Durability;

use crate::bench::Bench;
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::cold;
use crate::runs::session::{Session, Target, on_target};
use crate::workload::spec::Workload;

pub(super) fn run(bench: &mut Bench<'_>) -> Result<Vec<Part>, LoadError> {
    // The first steps may need no directory, but a run that cannot have one should fail at once.
    let is_on_disk = |it: &Workload| it.durability != Durability::Memory;
    if bench.options.server.is_none() && bench.options.workloads.iter().any(is_on_disk) {
        bench.work()?;
    }
    let mut parts = Vec::new();
    for (index, groups) in bench.options.steps().enumerate() {
        if bench.stopped() {
            break;
        }
        match step(bench, groups, &format!("engine-{index}")) {
            Err(LoadError::Interrupted) => break,
            measured => parts.extend(measured?),
        }
    }
    Ok(parts)
}

/// Measures `groups` on new topics, and on a new engine unless the target is a server.
fn step(bench: &mut Bench<'_>, groups: &[Workload], dir: &str) -> Result<Vec<Part>, LoadError> {
    let (options, seconds) = (bench.options, bench.options.step_seconds());
    let filled = cold::fill(bench, groups, dir)?;
    on_target(bench, groups, dir, |bench, target| {
        // Only now, because opening the engine has read some of its files.
        if let (Target::Engine(engine), false) = (target, filled.is_empty()) {
            (engine.dir().map_or(Ok(()), cold::drop_cached)).map_err(LoadError::engine)?;
        }
        let name = match groups {
            [only] => options.name_of(only),
            _ => options.name,
        };
        let mut session = Session::open(bench, target, groups, filled)?;
        bench.progress(&format!("{name}: warming up"));
        session.warm_up(options.warm_up_ns(seconds))?;
        bench.progress(&format!("{name}: measuring"));
        let mut parts = Vec::new();
        for (index, (mut part, shortfall)) in session.measure(seconds)?.into_iter().enumerate() {
            let group = &groups[index];
            part.name = options.name_of(group).into();
            part.is_group = !options.has_steps && !group.name.is_empty();
            part.title = session.describe(index);
            part.description = match group.readers {
                0 => "each message published, delivered, checked and acked by one client thread",
                _ => "the rate and the latency are those of a seek and the read that follows it",
            };
            match group.rate {
                Some(_) => part
                    .others
                    .push(("generator lag", part.lag.histogram().clone())),
                None if group.in_flight == Some(1) => {}
                None => part.notes.push(Part::CLOSED_LOOP.into()),
            }
            let backlog =
                "the latency of a message of the backlog counts from the start of the run";
            let has_backlog = group.backlog_bytes > 0 && group.readers == 0;
            part.notes.extend(has_backlog.then(|| backlog.into()));
            let warning = shortfall.map(|why| format!("the rate was not sustained: {why}"));
            part.warnings.extend(warning);
            parts.push(part);
        }
        if parts.len() > 1 {
            let whole = Part::of_groups(&mut parts);
            parts.insert(0, whole);
        }
        bench.progress("removing the topics");
        parts[0].warnings.extend(session.close());
        Ok(parts)
    })
}
