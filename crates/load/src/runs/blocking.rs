//! The `synced` scenario against a server: one client that sleeps between sends and blocks for each
//! receipt, as most applications do.

use std::{thread, time::Duration};

use pelton_metrics::{Histogram, Summary};

use crate::DIGITS;
use crate::bench::rounds::Rounds;
use crate::bench::{Bench, warm_up_ns};
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::paced::Paced;
use crate::runs::session::{Session, Target};
use crate::scenario::Server;
use crate::units;
use crate::workload::schedule::Schedule;
use crate::workload::wait::STOP_POLL_NS;

const RATE_PER_S: u64 = 1_000;

/// Short, so that the first seconds of a new data directory are measured too.
const WARM_UP_NS: u64 = 50_000_000;

/// Measures the time from send to receipt.
pub(super) fn run(bench: &mut Bench<'_>, server: &Server, seconds: f64) -> Result<Part, LoadError> {
    let options = bench.options;
    let rate = options.rate.unwrap_or(RATE_PER_S);
    let bytes = options.message_bytes();
    let mut session = Session::open(bench, Target::Server(server), options)?;
    let paced = Paced::new(rate, 1, seconds);
    bench.progress("synced: warming up");
    let now_ns = bench.clock.now_ns();
    let end_ns = now_ns + warm_up_ns(WARM_UP_NS, seconds);
    time_calls(bench, paced.schedule(now_ns), end_ns, || {
        session.driver.send_and_wait()
    })?;
    session.driver.receive_backlog()?;
    session.begin()?;
    let mut receipts = Histogram::unbounded(DIGITS);
    let mut measured_ns = 0;
    let plan = Rounds::new("synced:").count(paced.rounds());
    plan.run(bench, |bench, _| {
        let start_ns = bench.clock.now_ns();
        let measured = time_calls(
            bench,
            paced.schedule(start_ns),
            paced.end_ns(start_ns),
            || session.driver.send_and_wait(),
        )?;
        measured_ns += paced.round_ns(bench.clock.now_ns() - start_ns, bench.stopped());
        // Receiving between rounds checks every message and keeps deliveries out of the timing.
        session.driver.receive_backlog()?;
        receipts.merge(&measured);
        Ok([])
    })?;
    let mut part = session.part("synced, blocking", measured_ns as f64 / 1e9)?;
    part.warnings.extend(session.close());
    // Deliveries were held back, so their latency says nothing about the server.
    part.end_to_end.clear();
    part.timeline
        .iter_mut()
        .for_each(|point| point.end_to_end = Summary::default());
    part.publish_receipt = receipts;
    part.offered_per_s = Some(rate as f64);
    part.title = format!(
        "one blocking client, messages of {bytes} B at {}",
        units::rate(rate as f64, "msg")
    );
    part.description = "time from each send to its receipt";
    Ok(part)
}

/// Sleeps until each time of `schedule` before `end_ns` and returns the durations of `call`.
///
/// These are service times: a slow call is not charged for the calls that it delays.
fn time_calls(
    bench: &Bench<'_>,
    mut schedule: Schedule,
    end_ns: u64,
    mut call: impl FnMut() -> Result<(), LoadError>,
) -> Result<Histogram, LoadError> {
    let mut durations = Histogram::unbounded(DIGITS);
    while let now_ns = bench.clock.now_ns()
        && let Some(due_ns) = schedule.next_ns(now_ns)
        && now_ns.max(due_ns) < end_ns
        && !bench.stopped()
    {
        if due_ns > now_ns {
            thread::park_timeout(Duration::from_nanos((due_ns - now_ns).min(STOP_POLL_NS)));
            continue;
        }
        call()?;
        durations.record(bench.clock.now_ns() - now_ns);
        schedule.advance();
    }
    Ok(durations)
}
