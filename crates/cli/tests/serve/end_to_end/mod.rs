//! Seeded end-to-end test of the real server. Every subscription can read every receipted message
//! that was sent while it existed: whole, with its schema, and either in order on the topic or on its
//! dead-letter topic. Only a policy, an operator or a restore may remove one. No position ever names
//! two messages.
//!
//! A seed fixes the steps: sends, admin operations, a full disk, disconnects, kills and restores. It
//! does not fix the server's timing, so a failing seed may need several runs to fail again.
//!
//! `PELTON_E2E_SEEDS=N` runs N seeds. `PELTON_E2E_SEED=N` runs seed N, or starts at N if both are set.

mod check;
mod consumer;
mod disk;
mod full_disk;
mod message;
mod oracle;
mod producer;
mod steps;
mod topic;
mod world;

use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

/// The version strings by which the server tells clients apart.
const JAVA: &str = "Pulsar-Java-v4.0.0";
const CPP: &str = "Pulsar-CPP-v3.7.0";

const DEFAULT_SEEDS: u64 = 2;

/// Seeds that run at once. Each spends most of its time waiting.
const WORKERS: usize = 4;

#[test]
fn every_receipted_message_reaches_every_subscription() {
    let number = |name| Some(std::env::var(name).ok()?.parse::<u64>().expect(name));
    let first = number("PELTON_E2E_SEED");
    let count = number("PELTON_E2E_SEEDS").unwrap_or(first.map_or(DEFAULT_SEEDS, |_| 1));
    let first = first.unwrap_or(0);
    if let Err(error) = disk::Disk::mount() {
        crate::skip::skip("mount", format!("running without a full disk: {error}"));
    }
    let next = AtomicU64::new(first);
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let seeds = seeds.take_while(|&seed| seed < first + count);
        seeds
            .map(|seed| (seed, catch_unwind(|| steps::run(seed))))
            .collect::<Vec<_>>()
    };
    let results = thread::scope(|scope| {
        [(); WORKERS]
            .map(|()| scope.spawn(work))
            .map(|worker| worker.join().unwrap())
    });
    let mut totals = world::Counts::default();
    let mut failures = Vec::new();
    for (seed, result) in results.into_iter().flatten() {
        match result {
            Ok(counts) => totals.merge(counts),
            Err(panic) => {
                let reason = panic.downcast_ref::<String>().map_or("see above", |it| it);
                failures.push(format!("PELTON_E2E_SEED={seed}: {reason}"));
            }
        }
    }
    println!(
        "{} of {count} seeds passed: {totals:?}",
        count - failures.len() as u64
    );
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
