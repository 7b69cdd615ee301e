//! Idle shards sleep, and wake-ups are neither lost nor redundant.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crossbeam_channel::bounded;
use pelton_metrics::{Counter, Counters};

use super::harness::{
    TIMEOUT, TestConsumer, TestProducer, is_stored, memory_topic, open_handler,
    open_stalled_handler, options, spawn, stats,
};
use crate::port::ProducerSignal;
use crate::{Data, EngineOptions, Idle, Runtime, Settlement, ShardHandle, Verdict, open};

/// Observes a shard's thread through procfs.
struct ShardThread<'a> {
    handle: &'a ShardHandle,
    stat: PathBuf,
}

impl<'a> ShardThread<'a> {
    /// Identifies the thread of the shard that owns `topic` by running a handler on it.
    fn of(runtime: &'a Runtime, topic: &str) -> Self {
        let mut names = (0..).map(|i| format!("probe-{i}"));
        let name = names.find(|name| runtime.shard_of(name) == runtime.shard_of(topic));
        let (handle, probe) = memory_topic(runtime, &name.unwrap());
        let (sender, thread) = bounded(1);
        open_handler(
            handle,
            probe,
            1,
            Box::new(move |_| {
                sender
                    .send(std::fs::read_link("/proc/thread-self"))
                    .unwrap();
                Verdict::Ack
            }),
        );
        let mut producer = TestProducer::open(handle, probe, 2);
        assert!(is_stored(producer.send(b"x").unwrap().wait()));
        let thread = thread.recv_timeout(TIMEOUT).unwrap().unwrap();
        let stat = Path::new("/proc").join(thread).join("stat");
        Self { handle, stat }
    }

    /// Waits until the thread blocks in the kernel. The doorbell alone is not enough: the shard
    /// checks for work once more after announcing its sleep.
    fn wait_for_sleep(&self) {
        let clock = crate::Clock::new();
        let start_ns = clock.now_ns();
        while !(self.handle.shared.doorbell().is_announced()
            && std::fs::read_to_string(&self.stat)
                .unwrap()
                .contains(") S "))
        {
            let waited = Duration::from_nanos(clock.now_ns() - start_ns);
            assert!(waited < TIMEOUT, "the shard never sleeps");
            std::thread::park_timeout(Duration::from_micros(50));
        }
    }

    /// Returns the counters once the shard sleeps. The request is one wake-up.
    fn counters(&self) -> Counters {
        self.wait_for_sleep();
        stats(self.handle).metrics.counters
    }
}

#[test]
fn busypoll_quota_idle_shard_sleeps_under_any_parking_policy() {
    for idle in [Idle::Park, Idle::default()] {
        let runtime = open(EngineOptions {
            idle,
            shards: 2,
            ..options()
        })
        .unwrap();
        let (handle, topic) = memory_topic(&runtime, "idle");
        // This one opens the topic's shared tail.
        let mut producer = TestProducer::open_with(handle, topic, 16, ProducerSignal::new());
        let thread = ShardThread::of(&runtime, "idle");
        for _ in 0..100 {
            assert!(is_stored(producer.send(b"x").unwrap().wait()));
        }
        let earlier = thread.counters();
        // A periodic wake-up would show in this interval.
        let (_never, silence) = bounded::<()>(0);
        let _ = silence.recv_timeout(Duration::from_millis(500));
        let counters = thread.counters().since(&earlier);
        assert_eq!(counters.get(Counter::Rescues), 0);
        let (sleeps, turns) = (counters.get(Counter::Sleeps), counters.get(Counter::Turns));
        // The two requests for counters take turns of their own.
        assert!(
            sleeps <= 5 && turns <= 3,
            "{idle:?}: {sleeps} sleeps, {turns} turns"
        );
    }
}

/// Three threads push single items at random, and the shard parks after each.
#[test]
fn wake_stolen_no_push_waits_for_a_timeout() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "stolen");
    let threads: Vec<_> = (0..3)
        .map(|i| {
            let handle: ShardHandle = handle.clone();
            let mut producer = TestProducer::open(&handle, topic, 4);
            spawn(move || {
                for round in 0..5_000_u32 {
                    // Either a publish or a control request, one at a time.
                    if (round + i) % 5 == 0 {
                        let _ = stats(&handle);
                    } else {
                        assert!(is_stored(producer.send(b"x").unwrap().wait()));
                    }
                }
            })
        })
        .collect();
    threads
        .into_iter()
        .for_each(|thread| thread.join().unwrap());
    let metrics = stats(handle).metrics;
    assert_eq!(metrics.counters.get(Counter::Rescues), 0);
}

#[test]
fn wake_stolen_every_sender_waiting_for_space_resumes() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "senders");
    let (done, ends) = bounded(4);
    let mut consumer = TestConsumer::open(handle, topic, 1_000);
    for i in 0..4_u8 {
        let mut producer = TestProducer::open(handle, topic, 2);
        let done = done.clone();
        spawn(move || {
            for _ in 0..2_000 {
                producer.send(&[i]).unwrap();
            }
            done.send(producer).unwrap();
        });
    }
    for _ in 0..8_000 {
        let received = consumer.recv().unwrap();
        consumer.ack(&received);
    }
    for _ in 0..4 {
        ends.recv_timeout(TIMEOUT).unwrap();
    }
}

#[test]
fn single_item_in_either_lane_wakes_the_shard() {
    const ARRIVALS: usize = 1_000;
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "single");
    let mut producer = TestProducer::open(handle, topic, 16);
    let mut consumer = TestConsumer::open(handle, topic, 2 * ARRIVALS as u32);
    assert!(is_stored(producer.send(b"x").unwrap().wait()));
    let mut received = consumer.recv().unwrap();
    let thread = ShardThread::of(&runtime, "single");
    let earlier = stats(handle).metrics.counters;
    // A control request, an ack and an entry, each sent to a sleeping shard.
    for way in ["control", "nack", "entry"] {
        for _ in 0..ARRIVALS {
            thread.wait_for_sleep();
            match way {
                "control" => drop(stats(handle)),
                "entry" => assert!(is_stored(producer.send(b"x").unwrap().wait())),
                _ => {
                    consumer.push(Data::new(consumer.id, Settlement::Nack(received.position)));
                    received = consumer.recv().unwrap();
                }
            }
        }
    }
    let counted = stats(handle).metrics.counters.since(&earlier);
    let total = |counter| counted.get(counter);
    let sleeps = total(Counter::Sleeps);
    assert!(sleeps >= 3 * ARRIVALS as u64, "{sleeps} sleeps");
    assert_eq!(total(Counter::Wakes), sleeps, "the others were time-outs");
    assert_eq!(total(Counter::Rescues), 0);
}

#[test]
fn burst_wakes_the_shard_once() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "burst");
    let (go, is_in) = open_stalled_handler(handle, topic, 2_000);
    let mut producer = TestProducer::open(handle, topic, 1_024);
    let thread = ShardThread::of(&runtime, "burst");
    let earlier = thread.counters();
    thread.wait_for_sleep();
    // The first entry wakes the shard, which is blocked in the handler while the rest arrive.
    let first = producer.send(b"x").unwrap();
    is_in.recv_timeout(TIMEOUT).unwrap();
    let rest: Vec<_> = (0..1_000).map(|_| producer.send(b"x").unwrap()).collect();
    drop(go);
    assert!(is_stored(first.wait()) && is_stored(rest.last().unwrap().wait()));
    let counters = thread.counters().since(&earlier);
    let wakes = [Counter::Wakes, Counter::WakesUseless].map(|it| counters.get(it));
    // One wake-up for the burst and one for the stats request.
    assert_eq!(wakes, [2, 0]);
}

#[test]
fn a_busy_shard_still_stops() {
    let runtime = open(EngineOptions {
        idle: Idle::Busy,
        ..options()
    })
    .unwrap();
    let (handle, topic) = memory_topic(&runtime, "busy");
    let mut producer = TestProducer::open(handle, topic, 16);
    assert!(is_stored(producer.send(b"x").unwrap().wait()));
    assert!(runtime.shutdown(TIMEOUT, false).stored);
}
