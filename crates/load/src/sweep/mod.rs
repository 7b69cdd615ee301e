//! Finds the highest rate at which a workload holds its latency objectives.

mod objective;
mod report;
mod search;

pub use objective::Objective;
pub use report::Sweep;

use crate::bench::{Bench, Watch};
use crate::error::LoadError;
use crate::runs::session::{Session, on_target};
use crate::scenario::Options;
use crate::units;
use pelton_measure::BusyThreads;
use pelton_measure::compare::median;
use report::Step;

/// The rounds at each rate. Their median decides, so one stall of the host does not.
const ROUNDS: usize = 3;

/// Measures the workload of `options` at several rates, for its duration at each.
/// Its rate is the highest rate to try; it defaults to that of a closed loop.
///
/// # Errors
/// If the run cannot be carried out or is stopped before it measures a rate.
pub fn sweep(
    options: &Options,
    objectives: &[Objective],
    watch: &Watch<'_>,
) -> Result<Sweep, LoadError> {
    let round_s = options.seconds() / ROUNDS as f64;
    let workload = match &*options.workloads {
        [only] if only.backlog_bytes + only.behind_bytes == 0 && only.rate != Some(0) => only,
        _ => {
            return Err(LoadError::Options {
                why: "a sweep takes no groups, steps, --backlog, --behind or --rate 0".into(),
                remedy: "omit them, or use `bench run`",
            });
        }
    };
    let mut one_round = options.clone();
    one_round.seconds = Some(round_s);
    one_round.workloads[0].rate.get_or_insert(1);
    one_round.check()?;
    let samples = objectives
        .iter()
        .map(Objective::samples_min)
        .max()
        .unwrap_or(1);
    // With a margin for random arrivals.
    let lowest = (1.2 * (samples * workload.batch as u64) as f64 / round_s).ceil() as u64;
    let _busy = options.busy.then(BusyThreads::start).transpose()?;
    let sweep = on_target(
        &mut Bench::new(options, watch),
        &options.workloads,
        "engine",
        |bench, target| {
            let mut session = Session::open(bench, target, &options.workloads, Vec::new())?;
            let mut sweep = Sweep::new(options.target(), session.describe(0), objectives);
            bench.progress("warming up");
            session.warm_up(options.warm_up_ns(options.seconds()))?;
            let highest = match workload.rate {
                Some(rate) => rate,
                None => {
                    let (part, _) = session.measure(options.seconds())?.remove(0);
                    let rate = part.achieved_per_s / workload.subscriptions as f64;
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
        },
    )?;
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
    session.drivers[0].workload.rate = Some(rate);
    let mut parts = Vec::new();
    let mut shortfalls = Vec::new();
    while parts.len() < ROUNDS && sweep.violations().is_empty() {
        let (part, shortfall) = session.measure(round_s)?.remove(0);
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
