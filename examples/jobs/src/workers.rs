//! The threads that run jobs and report dead letters. They end when the engine does.

use std::thread;
use std::time::Duration;

use pelton::{Consumer, ReceivedMessage, Select, SharedConsumer};

use crate::queue::ACK_TIMEOUT;

const THREADS: usize = 4;

/// Starts the workers, given one pool for each priority.
pub(crate) fn start(pools: Vec<SharedConsumer>) {
    for pools in std::iter::repeat_n(pools, THREADS) {
        thread::spawn(move || {
            for (_, job) in Select::biased().messages(pools).flatten() {
                if perform(&job) {
                    report("done", job);
                } else {
                    job.nack();
                }
            }
        });
    }
}

/// Returns whether the job has succeeded.
fn perform(job: &ReceivedMessage) -> bool {
    match &*String::from_utf8_lossy(job.payload()) {
        "abort" => std::process::abort(),
        // Nothing can stop a thread, so each attempt costs a worker until the next restart.
        "hang" => loop {
            thread::park();
        },
        task if let Some(Ok(ms)) = task.strip_prefix("sleep ").map(str::parse) => {
            let time = Duration::from_millis(ms);
            job.extend_ack_timeout(time + ACK_TIMEOUT);
            thread::sleep(time);
            true
        }
        _ => false,
    }
}

pub(crate) fn report_dead_letters(mut consumer: Consumer) {
    thread::spawn(move || {
        for letter in consumer.messages().flatten() {
            report("dead", letter);
        }
    });
}

/// The ack comes last, so a crash can repeat the line but cannot lose it.
fn report(outcome: &str, job: ReceivedMessage) {
    println!(
        "{outcome} {}",
        String::from_utf8_lossy(job.key().unwrap_or_default())
    );
    job.ack();
}
