//! Latency and throughput scenarios against a server.

use pelton::Durability;
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::bench::{Bench, ROUNDS, warm_up_ns};
use crate::client::remote::Remote;
use crate::error::LoadError;
use crate::report::Part;
use crate::report::compare::{Comparison, Figure, Round};
use crate::runs::blocking;
use crate::runs::target::Target;
use crate::scenario::{Options, Scenario};
use crate::units;
use crate::workload::schedule::{Pace, Schedule};

/// A rate low enough to avoid queueing while latency is measured.
const LATENCY_PER_S: u64 = 5_000;

const NS_PER_S: u64 = 1_000_000_000;

const WARM_UP_NS: u64 = 200_000_000;

/// Approximate overhead of a SEND frame: command, checksum and metadata.
const FRAMING_BYTES: usize = 80;

/// Returns the scenario's parts and the index of the headline part.
pub(crate) fn run(bench: &mut Bench<'_>, server: &str) -> Result<(Vec<Part>, usize), LoadError> {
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
            ..bench.options.clone()
        };
        parts.push(match scenario {
            Scenario::Rtt => latency(bench, server, &options, seconds)?,
            Scenario::Synced => blocking::run(bench, server, seconds)?,
            _ => stream(bench, server, &options, seconds)?,
        });
    }
    let headline = parts.len().saturating_sub(1).min(1);
    Ok((parts, headline))
}

/// Compares latency at a low rate with a loopback round trip or, for synced topics, latency with
/// one message in flight with fdatasync.
fn latency(
    bench: &mut Bench<'_>,
    server: &str,
    options: &Options,
    seconds: f64,
) -> Result<Part, LoadError> {
    let synced = options.durability() == Durability::Synced;
    let round_ns = (seconds * 1e9) as u64 / ROUNDS;
    let mut target = Target::open(bench, server, options)?;
    target.remote.open_window()?;
    bench.progress("latency: warming up");
    run_for(&mut target.remote, synced, warm_up_ns(WARM_UP_NS, seconds))?;
    target.reset();
    let (mut all, mut receipts) = (Histogram::new(DIGITS), Histogram::new(DIGITS));
    let (mut rounds, mut busy_ns) = (Vec::new(), 0);
    for n in 1..=ROUNDS {
        if bench.stopped() {
            break;
        }
        bench.progress(&format!("latency: round {n} of {ROUNDS}"));
        let others = target.neighbours();
        let baseline = match synced {
            true => bench.fdatasync_ns(round_ns / 4)?,
            false => {
                let bytes = options.message_bytes() + FRAMING_BYTES;
                bench.loopback_ns(bytes, NS_PER_S / LATENCY_PER_S, round_ns / 4)?
            }
        };
        let start_ns = bench.clock.now_ns();
        run_for(&mut target.remote, synced, round_ns * 3 / 4)?;
        busy_ns += bench.clock.now_ns() - start_ns;
        let remote = &mut target.remote;
        let arrived = std::mem::replace(&mut remote.recorder.end_to_end, Histogram::new(DIGITS));
        let receipted = std::mem::replace(&mut remote.publish_receipt, Histogram::new(DIGITS));
        let compared = if synced { &receipted } else { &arrived };
        if let Some(measured) = compared.quantile(5_000) {
            rounds.push(Round {
                measured: measured as f64,
                baseline,
                others: target.others_share(&others),
            });
        }
        all.merge(&arrived);
        receipts.merge(&receipted);
    }
    target.remote.recorder.end_to_end = all;
    target.remote.publish_receipt = receipts;
    let mut part = target.part("latency", options, busy_ns as f64 / 1e9)?;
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
    let (name, what, against) = match synced {
        true => (
            "receipt_p50_vs_fdatasync",
            "receipt p50",
            "one raw write + fdatasync",
        ),
        false => ("p50_vs_loopback", "p50", "a bare round trip over loopback"),
    };
    let figure = Figure::LatencyNs;
    part.comparisons.extend(Comparison::from_rounds(
        name, what, against, figure, &rounds,
    ));
    Ok(part)
}

fn run_for(remote: &mut Remote, one_in_flight: bool, for_ns: u64) -> Result<(), LoadError> {
    let start_ns = remote.now_ns();
    if one_in_flight {
        while remote.now_ns() - start_ns < for_ns && !remote.stopped() {
            remote.round_trip()?;
        }
        return Ok(());
    }
    let pace = Pace::Rate {
        messages_per_s: LATENCY_PER_S,
        batch: 1,
    };
    remote.run(&mut Schedule::new(pace, start_ns), start_ns + for_ns)?;
    remote.drain()
}

/// Measures throughput, saturated or at the requested rate.
fn stream(
    bench: &mut Bench<'_>,
    server: &str,
    options: &Options,
    seconds: f64,
) -> Result<Part, LoadError> {
    let name = options.scenario.name();
    let mut target = Target::open(bench, server, options)?;
    target.remote.open_window()?;
    let pace = |rate: Option<u64>| match rate {
        None => Pace::Saturated,
        Some(messages_per_s) => Pace::Rate {
            messages_per_s,
            batch: options.batch() as u64,
        },
    };
    for (what, for_ns) in [
        ("warming up", warm_up_ns(WARM_UP_NS, seconds)),
        ("measuring", (seconds * 1e9) as u64),
    ] {
        bench.progress(&format!("{name}: {what}"));
        target.reset();
        let start_ns = target.remote.now_ns();
        let mut schedule = Schedule::new(pace(options.rate), start_ns);
        target.remote.run(&mut schedule, start_ns + for_ns)?;
        target.remote.drain()?;
    }
    let seconds = target.remote.measured_s();
    let mut part = target.part(name, options, seconds)?;
    part.offered_per_s = options.rate.map(|rate| rate as f64);
    part.title = match options.batch() {
        1 => format!("single messages of {} B", options.message_bytes()),
        n => format!("batches of {n} messages of {} B", options.message_bytes()),
    };
    part.description =
        "messages per second over one connection, published, delivered, checked and acked";
    Ok(part)
}
