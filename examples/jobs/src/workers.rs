//! The threads that run jobs and report dead letters. They end when the engine does.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use pelton::{Consumer, Delivery, Select};

use crate::queue::ACK_TIMEOUT;

const THREADS: usize = 4;

/// Starts the workers, given one consumer for each priority.
///
/// The workers share the consumers. With a set for each, a job could wait in the window of a worker that is
/// busy or hangs, while another runs less urgent ones.
pub(crate) fn start(consumers: Vec<Consumer>) {
    for consumers in std::iter::repeat_n(Arc::new(Mutex::new(consumers)), THREADS) {
        let next = move || Select::biased().recv(&mut consumers.lock().ok()?).ok();
        thread::spawn(move || {
            while let Some((_, job)) = next() {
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
fn perform(job: &Delivery) -> bool {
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
        while let Ok(letter) = consumer.recv() {
            report("dead", letter);
        }
    });
}

/// The ack comes last, so a crash can repeat the line but cannot lose it.
fn report(outcome: &str, job: Delivery) {
    println!(
        "{outcome} {}",
        String::from_utf8_lossy(job.key().unwrap_or_default())
    );
    job.ack();
}
