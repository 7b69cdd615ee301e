//! Three turns of 5 ms with three causes, as the flight recorder sees them.
//!
//! `taskset -c 0 cargo run --release --example flight_recorder` runs all threads on one CPU, so that
//! one can take it from another. It writes `pelton-trace.json`.
#![expect(clippy::disallowed_methods, reason = "it delays a shard on purpose")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use pelton::{Activity, Engine, Verdict};

const DELAY: Duration = Duration::from_millis(5);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let engine = Engine::in_memory().flight_recorder(true).open()?;
    let topic = engine.topic("work").open()?;
    let _handler = topic.subscribe("slow").handler(|entry| {
        let start = Instant::now();
        while start.elapsed() < DELAY {
            match entry.messages().next().map(|it| it.payload) {
                Some(b"sleep") => thread::sleep(DELAY),
                // Invites the scheduler to run the busy thread, if there is one.
                Some(b"yield") => thread::yield_now(),
                _ => {}
            }
        }
        Verdict::Ack
    })?;
    let sender = topic.sender().open()?;
    let send = |payload: &str| sender.send(payload).inspect(|_| thread::sleep(4 * DELAY));
    send("compute")?;
    send("sleep")?;
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                std::hint::spin_loop()
            }
        });
        let sent = send("yield");
        is_done.store(true, Ordering::Relaxed);
        sent
    })?;

    let trace = engine.trace()?.expect("the recorder is on");
    for span in trace.shards()[0]
        .iter()
        .filter(|it| it.took_ns >= 1_000_000)
    {
        let (name, ms) = (span.activity.name(), span.took_ns as f64 / 1e6);
        match span.activity {
            Activity::Turn(_) => println!("{name} {ms:.1} ms"),
            activity if activity.is_delay() => println!("  {name} {ms:.1} ms"),
            _ => {}
        }
    }
    Ok(std::fs::write("pelton-trace.json", trace.to_json())?)
}
