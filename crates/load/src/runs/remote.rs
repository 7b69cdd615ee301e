//! A server over the wire: how long a message takes beside a bare round trip, then how many it takes.

use pelton::Durability;
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::baseline::neighbours::Neighbours;
use crate::baseline::server_cpu::ServerCpu;
use crate::bench::{Bench, ROUNDS, part_from, warm_up_ns};
use crate::client::remote::Remote;
use crate::error::LoadError;
use crate::report::Part;
use crate::report::compare::{Comparison, Figure, Round};
use crate::scenario::{Options, Scenario, durability_name};
use crate::units;
use crate::workload::schedule::{Pace, Schedule};

/// Messages per second while latency is measured: far from what a server takes, so that none waits for
/// another.
const LATENCY_PER_S: u64 = 5_000;

const NS_PER_S: u64 = 1_000_000_000;

/// Time to warm up.
const WARM_UP_NS: u64 = 200_000_000;

/// What a SEND has beside its message, about: command, checksum and metadata.
const FRAMING_BYTES: usize = 80;

/// The parts of a scenario, and which of them stands for its rate.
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
            _ => stream(bench, server, &options, seconds)?,
        });
    }
    let headline = parts.len().saturating_sub(1).min(1);
    Ok((parts, headline))
}

/// A server under load, and what it costs.
struct Driven {
    remote: Remote,
    cpu: Option<ServerCpu>,
    /// What it had used when the measured time began.
    cpu_ns: Option<u64>,
}

impl Driven {
    fn open(bench: &Bench<'_>, server: &str, options: &Options) -> Result<Driven, LoadError> {
        let topic = format!(
            "persistent://public/default/bench-{}",
            bench.clock.wall_ms()
        );
        let shape = (options.message_bytes(), options.batch());
        let remote = Remote::open(server, &topic, shape, bench.stop())?;
        let cpu = remote.peer().and_then(ServerCpu::of);
        let cpu_ns = None;
        Ok(Driven {
            remote,
            cpu,
            cpu_ns,
        })
    }

    /// Begins a measured time.
    fn restart(&mut self) {
        self.remote.restart();
        self.cpu_ns = self.used_ns();
    }

    fn used_ns(&self) -> Option<u64> {
        self.cpu.as_ref()?.ns()
    }

    /// What it has used since [`Driven::used_ns`] said so much.
    fn used_since_ns(&self, before_ns: Option<u64>) -> Option<u64> {
        Some(self.used_ns()?.saturating_sub(before_ns?))
    }

    /// What was measured, with the CPU time that the server took for it; its acks are applied then.
    fn part(
        mut self,
        name: &'static str,
        options: &Options,
        seconds: f64,
    ) -> Result<Part, LoadError> {
        let used_ns = self.used_since_ns(self.cpu_ns);
        self.remote.finish()?;
        let remote = &mut self.remote;
        let messages = remote.seen.messages;
        let figures = (&mut remote.seen, &remote.publish_receipt, &remote.lag);
        let durability = durability_name(options.durability());
        let mut part = part_from(name, durability, figures, seconds);
        if let Some(cpu_ns) = used_ns
            && messages > 0
        {
            part.cpu.server_ns_per_message = Some(cpu_ns as f64 / messages as f64);
        }
        part.verdict = self.remote.seen.verifier.verdict();
        Ok(part)
    }
}

/// One message after the other, beside what the machine takes for the like: open loop at a low rate
/// against a round trip over loopback, or one in flight against a sync.
fn latency(
    bench: &mut Bench<'_>,
    server: &str,
    options: &Options,
    seconds: f64,
) -> Result<Part, LoadError> {
    let synced = options.durability() == Durability::Synced;
    let round_ns = (seconds * 1e9) as u64 / ROUNDS;
    let mut driven = Driven::open(bench, server, options)?;
    bench.say("latency: warming up");
    go(&mut driven.remote, synced, warm_up_ns(WARM_UP_NS, seconds))?;
    driven.restart();
    let (mut all, mut receipts) = (Histogram::new(DIGITS), Histogram::new(DIGITS));
    let (mut rounds, mut busy_ns) = (Vec::new(), 0);
    for n in 1..=ROUNDS {
        if bench.stopped() {
            break;
        }
        bench.say(&format!("latency: round {n} of {ROUNDS}"));
        let (neighbours, used_ns) = (Neighbours::now(), driven.used_ns());
        let since_ns = bench.clock.now_ns();
        let raw = match synced {
            true => bench.fdatasync_ns(round_ns / 4)?,
            false => {
                let bytes = options.message_bytes() + FRAMING_BYTES;
                bench.loopback_ns(bytes, NS_PER_S / LATENCY_PER_S, round_ns / 4)?
            }
        };
        let start_ns = bench.clock.now_ns();
        go(&mut driven.remote, synced, round_ns * 3 / 4)?;
        let end_ns = bench.clock.now_ns();
        busy_ns += end_ns - start_ns;
        let remote = &mut driven.remote;
        let arrived = std::mem::replace(&mut remote.seen.end_to_end, Histogram::new(DIGITS));
        let receipted = std::mem::replace(&mut remote.publish_receipt, Histogram::new(DIGITS));
        let judged = if synced { &receipted } else { &arrived };
        if let Some(product) = judged.quantile(5_000) {
            // The server is another process, but no stranger.
            let cpus = std::thread::available_parallelism().map_or(1, usize::from) as f64;
            let used_ns = driven.used_since_ns(used_ns).unwrap_or(0);
            let server = used_ns as f64 / (end_ns - since_ns) as f64 / cpus;
            rounds.push(Round {
                product: product as f64,
                raw,
                others: (neighbours.share() - server).max(0.0),
            });
        }
        all.merge(&arrived);
        receipts.merge(&receipted);
    }
    driven.remote.seen.end_to_end = all;
    driven.remote.publish_receipt = receipts;
    let mut part = driven.part("latency", options, busy_ns as f64 / 1e9)?;
    part.offered_per_s = (!synced).then_some(LATENCY_PER_S as f64);
    part.title = match synced {
        true => format!("one message of {} B in flight", options.message_bytes()),
        false => format!(
            "messages of {} B, {} at fixed times",
            options.message_bytes(),
            units::rate(LATENCY_PER_S as f64, "msg")
        ),
    };
    part.meaning = "how long a message takes from its producer over the server to its consumer";
    let (name, what, against) = match synced {
        true => (
            "receipt_p50_vs_fdatasync",
            "receipt p50",
            "one raw write + fdatasync",
        ),
        false => ("p50_vs_loopback", "p50", "a bare round trip over loopback"),
    };
    let figure = Figure::LatencyNs;
    part.comparisons
        .extend(Comparison::of_rounds(name, what, against, figure, &rounds));
    Ok(part)
}

fn go(remote: &mut Remote, one_in_flight: bool, for_ns: u64) -> Result<(), LoadError> {
    let start_ns = remote.now_ns();
    if one_in_flight {
        while remote.now_ns() - start_ns < for_ns && !remote.stopped() {
            remote.there_and_back()?;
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

/// As many messages as go through, or as many as are asked for.
fn stream(
    bench: &mut Bench<'_>,
    server: &str,
    options: &Options,
    seconds: f64,
) -> Result<Part, LoadError> {
    let name = options.scenario.name();
    let mut driven = Driven::open(bench, server, options)?;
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
        bench.say(&format!("{name}: {what}"));
        driven.restart();
        let start_ns = driven.remote.now_ns();
        let mut schedule = Schedule::new(pace(options.rate), start_ns);
        driven.remote.run(&mut schedule, start_ns + for_ns)?;
        driven.remote.drain()?;
    }
    let seconds = driven.remote.measured_s();
    let mut part = driven.part(name, options, seconds)?;
    part.offered_per_s = options.rate.map(|rate| rate as f64);
    part.title = match options.batch() {
        1 => format!("single messages of {} B", options.message_bytes()),
        n => format!("batches of {n} messages of {} B", options.message_bytes()),
    };
    part.meaning =
        "messages per second over one connection, published, delivered, checked and acked";
    Ok(part)
}
