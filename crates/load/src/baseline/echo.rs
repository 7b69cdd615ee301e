//! The hops of a publish and a delivery without an engine, paced as the engine's load is.

use std::hint::spin_loop;
use std::thread::{self, Thread};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded};
use pelton::threading::{Clock, Idle};
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::driver::tuning::BURST;
use crate::driver::tuning::CAPACITY;
use crate::workload::schedule::Schedule;
use crate::workload::wait::Waiter;

/// Sends each intended time of `schedule` to a second thread and back, until the schedule ends or
/// `over` accepts the time. Returns the latencies from those times.
/// The thread spins for as long as a shard with `idle` may, then parks.
///
/// # Panics
/// If the thread cannot be spawned.
pub(crate) fn round_trips(
    clock: &Clock,
    idle: Idle,
    schedule: Schedule,
    over: impl Fn(u64) -> bool,
) -> Histogram {
    let (to_echo, from_client) = bounded(CAPACITY);
    let (to_client, from_echo) = bounded(CAPACITY);
    let client = thread::current();
    // A handle is monotonic only for one thread, and sharing it would bounce its cache line.
    let echo_clock = clock.clone();
    thread::scope(|scope| {
        let echo = thread::Builder::new()
            .name("pelton-load-mid".into())
            .spawn_scoped(scope, move || {
                echo(&echo_clock, idle, &from_client, &to_client, &client)
            })
            .expect("failed to spawn the baseline thread");
        let latency = send(clock, schedule, (&to_echo, &from_echo), echo.thread(), over);
        drop(to_echo);
        echo.thread().unpark();
        latency
    })
}

fn send(
    clock: &Clock,
    mut schedule: Schedule,
    (to_echo, from_echo): (&Sender<u64>, &Receiver<u64>),
    echo: &Thread,
    over: impl Fn(u64) -> bool,
) -> Histogram {
    let mut latency = Histogram::unbounded(DIGITS);
    let mut waiter = Waiter::default();
    let mut in_flight = 0;
    while let now_ns = clock.now_ns()
        && !over(now_ns)
    {
        let mut sent = 0;
        let mut received = 0;
        // With this bound neither channel is ever full.
        while sent < BURST.min(CAPACITY - in_flight)
            && let Some(due_ns) = schedule.due_ns(now_ns)
        {
            to_echo.send(due_ns).expect("the echo thread is running");
            schedule.advance();
            sent += 1;
        }
        if sent > 0 {
            echo.unpark();
        }
        let mut received_ns = None;
        for due_ns in from_echo.try_iter().take(BURST) {
            let received_ns = received_ns.get_or_insert_with(|| clock.now_ns());
            latency.record(received_ns.saturating_sub(due_ns));
            received += 1;
        }
        in_flight = in_flight + sent - received;
        let next_ns = schedule.next_ns(now_ns);
        if next_ns.is_none() && in_flight == 0 {
            break;
        }
        let until_ns = next_ns.filter(|&ns| ns > now_ns).unwrap_or(u64::MAX);
        if received > 0 {
            waiter.received();
        } else if sent > 0 {
            waiter.sent();
        } else if let Some(ns) = waiter.idle(clock.now_ns(), until_ns, in_flight > 0) {
            thread::park_timeout(Duration::from_nanos(ns));
        }
    }
    latency
}

fn echo(
    clock: &Clock,
    idle: Idle,
    from_client: &Receiver<u64>,
    to_client: &Sender<u64>,
    client: &Thread,
) {
    let spin_ns = match idle {
        Idle::Park => 0,
        Idle::Adaptive { ceiling_ns } => ceiling_ns,
        Idle::Busy => u64::MAX,
    };
    let mut idle_since_ns = None;
    loop {
        match from_client.try_recv() {
            Ok(first) => {
                for due_ns in [first]
                    .into_iter()
                    .chain(from_client.try_iter().take(BURST))
                {
                    to_client
                        .send(due_ns)
                        .expect("the receiver outlives this thread");
                }
                client.unpark();
                idle_since_ns = None;
            }
            Err(TryRecvError::Empty) => {
                let now_ns = clock.now_ns();
                match now_ns - *idle_since_ns.get_or_insert(now_ns) < spin_ns {
                    true => spin_loop(),
                    false => thread::park(),
                }
            }
            Err(TryRecvError::Disconnected) => return,
        }
    }
}
