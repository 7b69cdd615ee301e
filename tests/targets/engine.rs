//! Latencies of the embedded engine.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, raise};
use pelton::Engine;
use pelton::stats::Counter;
use pelton::threading::Idle;

use crate::data_dir;
use crate::workloads::{BURST, attach, bursts, memory, receive};

fn millis(work: impl FnOnce()) -> f64 {
    let start = Instant::now();
    work();
    start.elapsed().as_secs_f64() * 1e3
}

fn percentile(percent: usize, sample: impl FnMut() -> f64) -> f64 {
    let mut samples: Vec<_> = std::iter::repeat_with(sample).take(1_000).collect();
    samples.sort_by(f64::total_cmp);
    samples[samples.len() * percent / 100]
}

pub(crate) fn timer(_: &str) -> Option<f64> {
    let (_runtime, mut driver) = pelton_shard::open_driven(Default::default()).unwrap();
    let median = percentile(50, || {
        driver.run_once();
        millis(|| _ = driver.park(Duration::from_micros(300)))
    });
    Some(median * 1e3)
}

pub(crate) fn wake_up(_: &str) -> Option<f64> {
    let engine = memory(Idle::Park);
    let (mut producer, mut consumer) = attach(&engine);
    Some(percentile(99, || {
        thread::sleep(Duration::from_micros(200));
        millis(|| {
            producer.send([7; 64]).unwrap();
            receive(&mut consumer);
        })
    }))
}

pub(crate) fn idle(_: &str) -> Option<f64> {
    let engine = memory(Idle::default());
    let (mut producer, mut consumer) = attach(&engine);
    bursts(&mut producer, &mut consumer, BURST);
    let earlier = engine.metrics().unwrap().merged().counters;
    let idle_ms = millis(|| thread::sleep(Duration::from_millis(500)));
    let counters = engine.metrics().unwrap().merged().counters.since(&earlier);
    let awake_ns = counters.get(Counter::BusyNs) + counters.get(Counter::SpinNs);
    Some(awake_ns as f64 / 1e6 / idle_ms * 100.0)
}

pub(crate) fn shutdown(_: &str) -> Option<f64> {
    let dir = data_dir();
    let engine = Engine::builder(dir.path()).open().unwrap();
    let (mut producer, mut consumer) = attach(&engine);
    thread::scope(|scope| {
        scope.spawn(move || while producer.send([7; 64]).is_ok() {});
        receive(&mut consumer);
        Some(millis(|| {
            assert!(engine.shutdown(Duration::from_secs(60)).stored)
        }))
    })
}

/// Returns the slowest of ten recoveries of one directory.
pub(crate) fn reopen(name: &str) -> Option<f64> {
    const CHILD_DIR: &str = "PELTON_TARGETS_CHILD_DIR";
    if let Ok(dir) = std::env::var(CHILD_DIR) {
        let engine = Engine::builder(dir).open().unwrap();
        let (mut producer, mut consumer) = attach(&engine);
        bursts(&mut producer, &mut consumer, 50 * BURST);
        raise(Signal::SIGKILL).unwrap();
    }
    let dir = data_dir();
    let recoveries = (0..10).map(|_| {
        let mut child = Command::new(std::env::current_exe().unwrap());
        let status = child.arg(name).env(CHILD_DIR, dir.path()).status().unwrap();
        assert_eq!(status.signal(), Some(Signal::SIGKILL as i32));
        let start = Instant::now();
        let engine = Engine::builder(dir.path()).open().unwrap();
        attach(&engine);
        let took = start.elapsed();
        engine.shutdown(Duration::from_secs(60));
        took.as_secs_f64() * 1e3
    });
    recoveries.reduce(f64::max)
}
