//! Finds the highest rate at which a workload holds its latency objectives.

mod objective;
mod report;
mod search;

pub use objective::Objective;
pub use report::Sweep;

use crate::bench::{Bench, Watch};
use crate::error::LoadError;
use crate::runs::runner::on_target;
use crate::runs::session::Session;
use crate::scenario::Options;
use crate::units;
use pelton_measure::BusyThreads;
use pelton_measure::compare::median;
use report::Step;

/// The rounds at each rate. Their median decides, so one stall of the host does not.
const ROUNDS: usize = 3;

/// Measures the workload of `options` at several rates, for [`Options::seconds`] at each.
/// [`Options::rate`] is the highest rate to try; it defaults to that of a closed loop.
///
/// # Errors
/// If the run cannot be carried out or is stopped before it measures a rate.
pub fn sweep(
    options: &Options,
    objectives: &[Objective],
    watch: &Watch<'_>,
) -> Result<Sweep, LoadError> {
    let round_s = options.seconds() / ROUNDS as f64;
    let one_round = Options {
        rate: options.rate.or(Some(1)),
        seconds: Some(round_s),
        ..options.clone()
    };
    one_round.check()?;
    let samples = objectives
        .iter()
        .map(Objective::samples_min)
        .max()
        .unwrap_or(1);
    // With a margin for random arrivals.
    let lowest = (1.2 * (samples * options.batch() as u64) as f64 / round_s).ceil() as u64;
    let _busy = options.busy.then(BusyThreads::start).transpose()?;
    let sweep = on_target(&mut Bench::new(options, watch), |bench, target| {
        let mut session = Session::open(bench, target, options)?;
        let mut sweep = Sweep::new(options.target(), session.describe(), objectives);
        bench.progress("warming up");
        session.warm_up(options.rate, options.seconds())?;
        let highest = match options.rate {
            Some(rate) => rate,
            None => {
                let (part, _) = session.measure(None, options.seconds())?;
                let rate = part.achieved_per_s / options.workload.subscriptions as f64;
                bench.progress(&format!("closed loop: {}", units::rate(rate, "msg")));
                sweep.check(&part);
                *sweep.closed_loop_per_s.insert(rate) as u64
            }
        };
        if highest < lowest && !bench.stopped() {
            return Err(LoadError::Options {
                why: format!(
                    "at {highest} msg/s or less, a round has too few messages for the percentile"
                ),
                remedy: "raise --duration or --rate, or choose a lower percentile",
            });
        }
        search::search((lowest, highest), |rate| {
            let step = measure(&mut session, &mut sweep, rate, round_s)?;
            if bench.stopped() || !sweep.violations().is_empty() {
                return Ok::<_, LoadError>(None);
            }
            bench.progress(&sweep.step_line(&step));
            let holds = step.missed.is_none();
            sweep.add(step);
            Ok(Some(holds))
        })?;
        sweep.interrupted = bench.is_interrupted();
        sweep.warnings.extend(session.close());
        Ok(sweep)
    })?;
    match sweep.interrupted && sweep.steps.is_empty() {
        true => Err(LoadError::Interrupted),
        false => Ok(sweep),
    }
}

fn measure(
    session: &mut Session<'_>,
    sweep: &mut Sweep,
    rate: u64,
    round_s: f64,
) -> Result<Step, LoadError> {
    let mut parts = Vec::new();
    let mut shortfalls = Vec::new();
    while parts.len() < ROUNDS && sweep.violations().is_empty() {
        let (part, shortfall) = session.measure(Some(rate), round_s)?;
        sweep.check(&part);
        parts.push(part);
        shortfalls.extend(shortfall);
    }
    let value_ns = |it: &Objective| {
        median(
            parts
                .iter()
                .filter_map(|part| Some(it.value_ns(part)? as f64)),
        )
        .map(|ns| ns as u64)
    };
    let exceeded = sweep
        .objectives
        .iter()
        .find(|it| value_ns(it).is_none_or(|ns| ns >= it.bound_ns));
    let missed = match shortfalls.len() > ROUNDS / 2 {
        true => shortfalls.pop(),
        false => exceeded.map(Objective::to_string),
    };
    Ok(Step {
        offered_per_s: rate,
        achieved_per_s: median(parts.iter().map(|part| part.achieved_per_s)).unwrap_or(0.0),
        latency_ns: sweep
            .columns()
            .iter()
            .map(|it| (it.name(), value_ns(it)))
            .collect(),
        missed,
    })
}
