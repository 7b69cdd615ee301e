//! Bounds on system calls per message that hold under any thread schedule. Counts that depend on
//! scheduling are reported by the `targets` benchmark.
//!
//! Each test runs itself as a child process, and the parent counts the calls of all its threads.
#![forbid(unsafe_code)]

mod calls;
#[path = "../ptrace.rs"]
mod ptrace;
#[path = "../skip.rs"]
mod skip;
#[path = "../snapshot.rs"]
mod snapshot;
#[path = "../spooling.rs"]
mod spooling;
mod trace;
mod workloads;

use std::time::Duration;

use nix::libc;
use pelton::threading::{Clock, Idle};
use pelton::{Durability, Engine, InitialPosition, Verdict};

use crate::calls::{Calls, EPOLL_WAIT};
use crate::spooling::{spooled, until_spooled};
use crate::trace::{mark, traced, traced_thread};
use crate::workloads::{
    BURST, FIRST_BYTES, SEGMENT_BYTES, attach, bursts, measure, memory, receive, spares_ready,
};

#[test]
fn an_engine_that_does_not_sleep_makes_no_system_call() {
    let calls = traced("an_engine_that_does_not_sleep_makes_no_system_call", || {
        let engine = memory(Idle::Busy);
        let (mut producer, mut consumer) = attach(&engine);
        measure(|| bursts(&mut producer, &mut consumer, 1_000 * BURST));
    });
    let Some(calls) = calls else { return };
    assert_eq!(calls.total(), 0, "{calls}");
}

#[test]
fn a_lone_message_rings_twice_and_parks_once() {
    const MESSAGES: u64 = 1_000;
    let calls = traced("a_lone_message_rings_twice_and_parks_once", || {
        let engine = memory(Idle::Park);
        let (mut producer, mut consumer) = attach(&engine);
        measure(|| {
            for _ in 0..MESSAGES {
                producer.send([7; 64]).expect("send succeeds");
                receive(&mut consumer);
            }
        });
    });
    let Some(calls) = calls else { return };
    // The message and its ack each wake the shard once; the consumer parks and is woken. The margin
    // covers permit grants and wake-ups left over from the warm-up.
    let twice = 2 * MESSAGES + 8;
    assert!(calls.of(libc::SYS_write) <= twice, "{calls}");
    assert!(calls.of(EPOLL_WAIT) <= twice, "{calls}");
    let late = calls.overtaken.min(MESSAGES);
    assert!(calls.of(libc::SYS_futex) <= twice + late, "{calls}");
    assert!(calls.total() <= 3 * twice + late, "{calls}");
}

/// Checks the calls of a thread that stores one message after another on a busy topic.
fn check_lone_stores(test: &str, durability: Durability) {
    // On a slow disk, the shard gets about one store in thirty, so no longer round would be free of those.
    const STORES: u64 = 20;
    let calls = traced_thread(test, || {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let engine = Engine::builder(dir.path()).idle(Idle::Park).open().unwrap();
        let topic = engine.topic("t").durability(durability).open().unwrap();
        (topic.create_subscription("s", InitialPosition::Earliest)).unwrap();
        let sender = topic.sender().open().unwrap();
        let store = || _ = sender.store([7; 64]).unwrap();
        until_spooled(&engine, store);
        // If the shard is late with a block, it gets the entry. Only the last round counts.
        assert!((0..100).any(|_| {
            let before = spooled(&engine);
            mark();
            (0..STORES).for_each(|_| store());
            mark();
            spooled(&engine) == before + STORES
        }));
    });
    let Some(calls) = calls else { return };
    let writes = calls.of(libc::SYS_pwrite64) + calls.of(libc::SYS_pwritev2);
    assert_eq!(writes, STORES, "{calls}");
    // The shard is woken for further blocks, and by the first store after a pause.
    assert!(calls.total() - writes <= STORES / 10, "{calls}");
}

#[test]
fn a_lone_written_store_writes_once_and_wakes_no_shard() {
    check_lone_stores(
        "a_lone_written_store_writes_once_and_wakes_no_shard",
        Durability::Written,
    );
}

#[test]
fn a_lone_synced_store_writes_once_and_wakes_no_shard() {
    check_lone_stores(
        "a_lone_synced_store_writes_once_and_wakes_no_shard",
        Durability::Synced,
    );
}

const COMMITS: u64 = 200;

/// Traces [`COMMITS`] durable bursts. The shard is driven and its clock stands still, so neither
/// scheduling nor checkpoint timers add commits.
fn durable_bursts(test: &str, burst: u64) -> Option<Calls> {
    // The system's temporary directory may be a tmpfs.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let builder = Engine::builder(dir.path()).segment_bytes(SEGMENT_BYTES);
    let opened = builder.clock(Clock::manual().0).open_driven();
    let (engine, mut driver) = opened.expect("the engine opens");
    if engine
        .disk_report()
        .expect("a durable engine")
        .step
        .is_none()
    {
        skip::skip("io_uring", "the engine uses the pread driver");
        return None;
    }
    traced(test, || {
        let topic = driver.run_until(engine.topic("t").begin()).unwrap();
        let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        driver
            .run_until(producer.send(vec![7; FIRST_BYTES]).unwrap())
            .unwrap();
        while !spares_ready(dir.path()) {
            driver.run_once();
            std::thread::park_timeout(Duration::from_millis(20));
        }
        measure(|| {
            for _ in 0..COMMITS {
                for _ in 1..burst {
                    producer.send([7; 64]).unwrap();
                }
                driver.run_until(producer.send([7; 64]).unwrap()).unwrap();
                while driver.run_once().items > 0 {}
                consumer.for_each(256, |_| Verdict::Ack).unwrap();
            }
        });
    })
}

/// Asserts one submit and one reap per commit, and no other calls but waits.
fn assert_two_calls_per_commit(calls: &Calls) {
    // The driver's wait has a timeout, so a slow disk adds waits.
    let waits = calls.of(EPOLL_WAIT) + calls.of(libc::SYS_timerfd_settime);
    assert!(calls.of(libc::SYS_io_uring_enter) >= COMMITS, "{calls}");
    assert!(calls.total() - waits <= 2 * COMMITS + 4, "{calls}");
}

#[test]
fn a_lone_durable_receipt_enters_the_ring_twice() {
    if let Some(calls) = durable_bursts("a_lone_durable_receipt_enters_the_ring_twice", 1) {
        assert_two_calls_per_commit(&calls);
    }
}

#[test]
fn a_durable_burst_enters_the_ring_twice() {
    // Small enough for one turn of the shard, and so for one commit.
    if let Some(calls) = durable_bursts("a_durable_burst_enters_the_ring_twice", 32) {
        assert_two_calls_per_commit(&calls);
    }
}
