//! A durable job queue with two priorities. It can be killed at any time, and runs each job at least once.
//!
//! Usage: `job-queue [DIR]`. It reads commands from standard input, then runs until no job is left.
//!
//! | Command | Answer |
//! |---|---|
//! | `add QUEUE DELAY_MS ID TASK` | `queued ID POSITION` once it is durable, or `duplicate ID POSITION` |
//! | `cancel QUEUE POSITION` | `cancel POSITION RESULT` |
//!
//! The queues are `urgent` and `normal`. A task is `sleep MS`, `hang` or `abort`, and any other fails.
//! A job ends with the line `done ID`, or with `dead ID` after three attempts.
#![forbid(unsafe_code)]
#![expect(
    clippy::disallowed_methods,
    reason = "an application has its own threads"
)]

mod queue;
mod workers;

use std::time::Duration;

use pelton::workers::Stop;
use pelton::{Engine, Position, Topic};

use crate::queue::{DEAD_LETTERS, Queue, WORKERS};

type Result<T = (), E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

/// The most urgent comes first.
const QUEUES: [&str; 2] = ["urgent", "normal"];

fn main() {
    if let Err(error) = run() {
        eprintln!("job-queue: {error}");
        std::process::exit(1);
    }
}

fn run() -> Result {
    let dir = std::env::args().nth(1).unwrap_or("jobs.data".into());
    // Small segments keep a restart short.
    let engine = Engine::builder(dir)
        .shards(1)
        .segment_bytes(1 << 20)
        .open()?;
    let queues = QUEUES
        .iter()
        .map(|name| Queue::open(&engine, name))
        .collect::<Result<Vec<_>>>()?;
    let stop = Stop::new();
    let running = workers::start(queues[0].topic(), queues[1].topic(), stop.clone())?;
    workers::report_dead_letters(
        engine
            .topic(DEAD_LETTERS)
            .open()?
            .subscribe(WORKERS)
            .open()?,
    );

    for line in std::io::stdin().lines() {
        match execute(&line?, &queues) {
            Ok(answer) => println!("{answer}"),
            Err(error) => println!("error {error}"),
        }
    }
    // A job leaves its queue only after its dead letter is stored, so that topic comes last.
    for name in QUEUES.into_iter().chain([DEAD_LETTERS]) {
        let topic = engine.topic(name).open()?;
        while has_backlog(&topic)? {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    stop.stop();
    running.join().or(Err("the workers have panicked"))??;
    match engine.shutdown(Duration::from_secs(60)).clean {
        true => Ok(()),
        false => Err("the shutdown was not clean, so some jobs may run again".into()),
    }
}

fn has_backlog(topic: &Topic) -> Result<bool> {
    let subscriptions = topic.subscriptions()?;
    Ok(subscriptions.iter().any(|it| it.backlog_messages > 0))
}

fn execute(line: &str, queues: &[Queue]) -> Result<String> {
    let find = |name| {
        QUEUES
            .iter()
            .position(|it| *it == name)
            .ok_or("QUEUE must be urgent or normal")
    };
    match Vec::from_iter(line.splitn(5, ' '))[..] {
        ["add", queue, delay_ms, id, task] => {
            let delay_ms = delay_ms.parse().or(Err("DELAY_MS must be a number"))?;
            let receipt = queues[find(queue)?].add(id, task, Duration::from_millis(delay_ms))?;
            let position = receipt.wait()?;
            let outcome = if receipt.is_duplicate() {
                "duplicate"
            } else {
                "queued"
            };
            Ok(format!("{outcome} {id} {position}"))
        }
        ["cancel", queue, text] => {
            let position: Position = text.parse().or(Err("POSITION must be LEDGER:ENTRY"))?;
            Ok(format!(
                "cancel {text} {:?}",
                queues[find(queue)?].cancel(position)?
            ))
        }
        _ => Err("use `add QUEUE DELAY_MS ID TASK` or `cancel QUEUE POSITION`".into()),
    }
}
