//! Latency and throughput scenarios against a server.

use pelton::{Durability, SubscriptionKind};

use crate::bench::rounds::{ROUNDS, Rounds};
use crate::bench::{Bench, warm_up_ns};
use crate::driver::Driver;
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::session::{Session, Target};
use crate::runs::{blocking, workload};
use crate::scenario::{Options, Scenario, Server};
use crate::units;
use crate::workload::schedule::{Pace, Schedule};
use crate::workload::spec::Workload;

/// A rate low enough to avoid queueing while latency is measured.
const LATENCY_PER_S: u64 = 5_000;

const WARM_UP_NS: u64 = 200_000_000;

/// Returns the scenario's parts and the index of the headline part.
pub(crate) fn run(bench: &mut Bench<'_>, server: &Server) -> Result<(Vec<Part>, usize), LoadError> {
    let scenarios: &[Scenario] = match &bench.options.scenario {
        Scenario::Mix => &[Scenario::Rtt, Scenario::Throughput, Scenario::Batch],
        one => std::slice::from_ref(one),
    };
    let seconds = bench.options.seconds() / scenarios.len() as f64;
    let mut parts = Vec::new();
    for &scenario in scenarios {
        if bench.stopped() {
            break;
        }
        let options = Options {
            scenario,
            workload: preset(scenario),
            ..bench.options.clone()
        };
        parts.push(match scenario {
            Scenario::Rtt => latency(bench, server, &options, seconds)?,
            Scenario::Synced => blocking::run(bench, server, seconds)?,
            _ => workload::run(bench, Target::Server(server), &options, seconds)?,
        });
    }
    let headline = parts.len().saturating_sub(1).min(1);
    Ok((parts, headline))
}

fn preset(scenario: Scenario) -> Workload {
    let one_to_one = Workload {
        window: 10_000,
        ..Workload::default()
    };
    match scenario {
        Scenario::Shared => Workload {
            consumers: 100,
            kind: SubscriptionKind::Shared,
            ..Workload::default()
        },
        Scenario::Fanout => Workload {
            subscriptions: 10,
            ..one_to_one
        },
        _ => one_to_one,
    }
}

/// Measures latency at a low rate or, for synced topics, with one message in flight.
fn latency(
    bench: &mut Bench<'_>,
    server: &Server,
    options: &Options,
    seconds: f64,
) -> Result<Part, LoadError> {
    let synced = options.durability() == Durability::Synced;
    let round_ns = (seconds * 1e9) as u64 / ROUNDS;
    let mut session = Session::open(bench, Target::Server(server), options)?;
    session.driver.open_windows()?;
    bench.progress("latency: warming up");
    run_for(
        &mut session.driver,
        synced,
        warm_up_ns(WARM_UP_NS, seconds),
        bench,
    )?;
    session.begin()?;
    let mut busy_ns = 0;
    Rounds::new("latency:").run(bench, |bench, _| {
        let start_ns = bench.clock.now_ns();
        run_for(&mut session.driver, synced, round_ns, bench)?;
        busy_ns += bench.clock.now_ns() - start_ns;
        Ok([])
    })?;
    let mut part = session.part("latency", busy_ns as f64 / 1e9)?;
    part.warnings.extend(session.close());
    part.offered_per_s = (!synced).then_some(LATENCY_PER_S as f64);
    part.title = match synced {
        true => format!("one message of {} B in flight", options.message_bytes()),
        false => format!(
            "messages of {} B, {} on a fixed schedule",
            options.message_bytes(),
            units::rate(LATENCY_PER_S as f64, "msg")
        ),
    };
    part.description = "producer-to-consumer latency through the server";
    Ok(part)
}

fn run_for(
    driver: &mut Driver<'_>,
    one_in_flight: bool,
    for_ns: u64,
    bench: &Bench<'_>,
) -> Result<(), LoadError> {
    let start_ns = driver.now_ns();
    let end_ns = start_ns + for_ns;
    if one_in_flight {
        while driver.now_ns() < end_ns && !bench.stopped() {
            driver.run(&mut Schedule::new(Pace::Saturated, 0).at_most(1), end_ns)?;
            driver.drain()?;
        }
        return Ok(());
    }
    let pace = Pace::Rate {
        messages_per_s: LATENCY_PER_S,
        batch: 1,
    };
    driver.run(&mut Schedule::new(pace, start_ns), end_ns)?;
    driver.drain()
}
