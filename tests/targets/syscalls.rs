//! System call counts that depend on how the client and shard threads are scheduled.

use std::time::Duration;

use nix::libc;
use pelton::threading::Idle;
use pelton::{Engine, HandlerGuard, Producer, Verdict};

use crate::calls::Calls;
use crate::trace::traced;
use crate::workloads::{
    BURST, FIRST_BYTES, SEGMENT_BYTES, attach, bursts, measure, memory, spares_ready,
};

pub(crate) fn burst(name: &str) -> Option<f64> {
    let calls = traced(name, || {
        let engine = memory(Idle::default());
        let (mut producer, mut consumer) = attach(&engine);
        measure(|| bursts(&mut producer, &mut consumer, 1_000 * BURST));
    })?;
    Some(calls.total() as f64 / 1_000.0)
}

/// Returns the calls per 1,000 messages, as the mean of many children that each stream once.
///
/// The tracer holds the sender in each call that wakes the shard, which meanwhile runs out of
/// messages and parks again. So one park can lead to thousands of calls, and single runs differ a
/// thousandfold.
pub(crate) fn in_memory(name: &str) -> Option<f64> {
    const RUNS: u32 = 30;
    let mut total = 0;
    for _ in 0..RUNS {
        let calls = traced(name, || {
            let engine = memory(Idle::default());
            let (mut producer, _guard) = attach_handler(&engine);
            measure(|| stream(&mut producer, 100_000));
        })?;
        total += calls.total();
    }
    Some(total as f64 / 100.0 / f64::from(RUNS))
}

pub(crate) fn durable(name: &str) -> Option<f64> {
    let calls = trace_durable(name, |producer| stream(producer, 20_000))?;
    Some(calls.total() as f64 / 20.0)
}

pub(crate) fn receipt(name: &str) -> Option<f64> {
    let calls = trace_durable(name, |producer| (0..200).for_each(|_| stream(producer, 1)))?;
    // A shard yields while it waits for the disk, and the tracer causes the overtaken parks.
    let counted = calls.total() - calls.of(libc::SYS_sched_yield) - calls.overtaken;
    Some(counted as f64 / 200.0)
}

fn trace_durable(name: &str, work: impl Fn(&mut Producer)) -> Option<Calls> {
    traced(name, || {
        let dir = crate::data_dir();
        let builder = Engine::builder(dir.path()).segment_bytes(SEGMENT_BYTES);
        let engine = builder.open().unwrap();
        let (mut producer, _guard) = attach_handler(&engine);
        producer.send(vec![7; FIRST_BYTES]).unwrap();
        stream(&mut producer, 1);
        while !spares_ready(dir.path()) {
            std::thread::sleep(Duration::from_millis(20));
        }
        measure(|| work(&mut producer));
    })
}

fn attach_handler(engine: &Engine) -> (Producer, HandlerGuard) {
    let topic = engine.topic("t").open().unwrap();
    let guard = topic.subscribe("s").handler(|_| Verdict::Ack).unwrap();
    (topic.producer().open().unwrap(), guard)
}

/// Sends without pausing, then waits for the last receipt.
fn stream(producer: &mut Producer, messages: u64) {
    for _ in 0..messages {
        producer.send([7; 64]).unwrap();
    }
    producer.flush().unwrap();
}
