//! Idle shards: they sleep, no wake-up is lost, and none is sent without need.

use std::time::Duration;

use crossbeam_channel::bounded;
use pelton_metrics::Counter;

use super::harness::{
    PATIENCE, TestConsumer, TestProducer, is_stored, memory_topic, open_stalled_handler, options,
    spawn, stats,
};
use crate::{Data, EngineOptions, Idle, ShardHandle, open};

/// A thread that loses its CPU at the wrong moment spoils one round; a fault spoils all of them.
#[track_caller]
fn holds_in_some_round(mut round: impl FnMut() -> bool) {
    assert!((0..10).any(|_| round()), "it held in no round");
}

/// Case BUSYPOLL-QUOTA, step 1, and runtime 7.6, over a shorter time.
#[test]
fn busypoll_quota_an_idle_shard_sleeps_whatever_its_policy_was_before() {
    for idle in [Idle::Park, Idle::default()] {
        let runtime = open(EngineOptions {
            idle,
            shards: 2,
            ..options()
        })
        .unwrap();
        let (handle, topic) = memory_topic(&runtime, "idle");
        let mut producer = TestProducer::open(handle, topic, 16);
        holds_in_some_round(|| {
            for _ in 0..100 {
                assert!(is_stored(producer.send(b"x").unwrap().wait()));
            }
            let _ = stats(handle);
            // Nothing happens for this long: that is what is measured.
            let (_never, silence) = bounded::<()>(0);
            let _ = silence.recv_timeout(Duration::from_millis(500));
            let metrics = stats(handle).metrics;
            let count = |counter| metrics.counters.get(counter);
            assert_eq!(count(Counter::Rescues), 0);
            let (sleeps, turns) = (count(Counter::Sleeps), count(Counter::Turns));
            let awake_ns = count(Counter::BusyNs) + count(Counter::SpinNs);
            println!("{idle:?}: {sleeps} sleeps, {turns} turns, awake for {awake_ns} ns of 500 ms");
            // The first is the end of the request before, the last the beginning of this one.
            sleeps <= 5 && turns <= 3 && awake_ns < 5_000_000
        });
    }
}

/// Case WAKE-STOLEN, step 1, and T9: single pushes at random from three threads, the shard parks after each.
#[test]
fn wake_stolen_no_push_waits_for_a_time_out() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "stolen");
    let threads: Vec<_> = (0..3)
        .map(|i| {
            let handle: ShardHandle = handle.clone();
            let mut producer = TestProducer::open(&handle, topic, 4);
            spawn(move || {
                for round in 0..5_000_u32 {
                    // Data by ring and bit, or control by the lane; one at a time.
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

/// Case WAKE-STOLEN, step 2: producers that wait for room are all told.
#[test]
fn wake_stolen_every_sender_that_waits_for_room_goes_on() {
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
        let got = consumer.recv().unwrap();
        consumer.ack(&got);
    }
    for _ in 0..4 {
        ends.recv_timeout(PATIENCE).unwrap();
    }
}

/// Waits until the shard sleeps: it has announced that, and has `time` to look at everything once more.
fn wait_for_sleep(handle: &ShardHandle, time: Duration) {
    let (_never, silence) = bounded::<()>(0);
    while !handle.shared.doorbell().is_announced() {
        std::thread::yield_now();
    }
    let _ = silence.recv_timeout(time);
}

#[test]
fn t14_a_single_arrival_in_either_lane_ends_the_sleep_and_no_time_out_does() {
    const ARRIVALS: usize = 1_000;
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "single");
    let mut producer = TestProducer::open(handle, topic, 16);
    let mut consumer = TestConsumer::open(handle, topic, 2 * ARRIVALS as u32);
    assert!(is_stored(producer.send(b"x").unwrap().wait()));
    let mut got = consumer.recv().unwrap();
    let clock = runtime.clock();
    let mut counted = Vec::new();
    let _ = stats(handle);
    // Control, an item of the data lane, and an entry: one at a time, each to a shard that sleeps.
    for way in ["control", "nack", "entry"] {
        let arrive = |_| {
            wait_for_sleep(handle, Duration::from_micros(100));
            let since_ns = clock.now_ns();
            match way {
                "control" => counted.push(stats(handle).metrics.counters),
                "entry" => assert!(is_stored(producer.send(b"x").unwrap().wait())),
                _ => {
                    consumer.push(Data::Nack {
                        consumer: consumer.id,
                        position: got.position,
                    });
                    got = consumer.recv().unwrap();
                }
            }
            clock.now_ns() - since_ns
        };
        let mut took_ns: Vec<u64> = (0..ARRIVALS).map(arrive).collect();
        took_ns.sort_unstable();
        let p50_ns = took_ns[ARRIVALS / 2];
        // The slowest are the machine's; a single one that waited for a time-out shows in the counts below.
        assert!(p50_ns < 50_000_000, "{way}: p50 {p50_ns} ns");
    }
    counted.push(stats(handle).metrics.counters);
    let total = |counter| counted.iter().map(|part| part.get(counter)).sum::<u64>();
    let sleeps = total(Counter::Sleeps);
    assert!(sleeps >= 2 * ARRIVALS as u64, "{sleeps} sleeps");
    assert_eq!(total(Counter::Wakes), sleeps, "the others were time-outs");
    assert_eq!(total(Counter::Rescues), 0);
}

#[test]
fn t11_a_shard_that_does_not_sleep_is_not_woken_and_a_burst_wakes_it_once() {
    holds_in_some_round(a_burst_wakes_once);
}

fn a_burst_wakes_once() -> bool {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "burst");
    let (go, is_in) = open_stalled_handler(handle, topic, 2_000);
    let mut producer = TestProducer::open(handle, topic, 1_024);
    let _ = stats(handle);
    wait_for_sleep(handle, Duration::from_millis(50));
    // The first entry of the burst ends the sleep; the shard stands in the handler for the others.
    let first = producer.send(b"x").unwrap();
    is_in.recv_timeout(PATIENCE).unwrap();
    let rest: Vec<_> = (0..1_000).map(|_| producer.send(b"x").unwrap()).collect();
    drop(go);
    assert!(is_stored(first.wait()) && is_stored(rest.last().unwrap().wait()));
    wait_for_sleep(handle, Duration::from_millis(50));
    let metrics = stats(handle).metrics;
    let wakes = [Counter::Wakes, Counter::WakesUseless].map(|it| metrics.counters.get(it));
    println!("wakes, and useless ones: {wakes:?}");
    // One for the burst, one for the question. Another ring would end the sleep in between for nothing.
    wakes == [2, 0]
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
    assert!(runtime.shutdown(PATIENCE, false).clean);
}
