//! The workers that run jobs, and the thread that reports dead letters.

use std::thread::{self, JoinHandle};
use std::time::Duration;

use pelton::error::WorkersError;
use pelton::workers::{Job, Report, Stop};
use pelton::{Consumer, ReceivedMessage, Topic};

use crate::Result;
use crate::queue::{ATTEMPTS, WORKERS};

const TIMEOUT: Duration = Duration::from_secs(1);

/// Starts four workers, which take a normal job only if no urgent one is ready.
pub(crate) fn start(
    urgent: &Topic,
    normal: &Topic,
    stop: Stop,
) -> Result<JoinHandle<Result<Report, WorkersError>>> {
    let workers = urgent
        .workers(WORKERS)
        .then(normal)
        .concurrency(4)
        .backoff(Duration::from_millis(100), Duration::from_secs(10))
        .timeout(TIMEOUT)
        // Each attempt at a job that hangs costs a thread, so this allows for ten such jobs.
        .spare_threads(10 * ATTEMPTS as usize)
        .open()?;
    Ok(thread::spawn(|| workers.run(stop, perform)))
}

fn perform(job: &Job) -> Result<(), &'static str> {
    match &*String::from_utf8_lossy(job.payload()) {
        "abort" => std::process::abort(),
        "hang" => loop {
            thread::park();
        },
        task if let Some(Ok(ms)) = task.strip_prefix("sleep ").map(str::parse) => {
            let time = Duration::from_millis(ms);
            job.extend_ack_timeout(time + TIMEOUT);
            thread::sleep(time);
            report("done", job);
            Ok(())
        }
        _ => Err("the task is unknown"),
    }
}

pub(crate) fn report_dead_letters(mut consumer: Consumer) {
    thread::spawn(move || {
        for letter in consumer.messages().flatten() {
            report("dead", &letter);
            letter.ack();
        }
    });
}

/// The ack follows this, so a crash can repeat the line but cannot lose it.
fn report(outcome: &str, job: &ReceivedMessage) {
    println!(
        "{outcome} {}",
        String::from_utf8_lossy(job.key().unwrap_or_default())
    );
}
