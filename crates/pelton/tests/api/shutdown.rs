//! Shutdown is bounded, idempotent, callable from any thread, and loses no receipted entry. Case
//! SHUTDOWN-HANG.

use std::sync::mpsc;

use pelton::{Engine, SendError, Verdict};

use crate::common::{LONG, memory, receive, small};

/// Shuts down and asserts that no shard outlived the deadline.
fn stop(engine: &Engine) {
    let report = engine.shutdown(LONG);
    assert!(report.running.is_empty(), "{report:?}");
}

#[test]
fn shutdown_fails_active_producers_and_keeps_receipted_entries() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path())
        .segment_bytes(1 << 20)
        .open()
        .unwrap();
    let topic = engine.topic("t").open().unwrap();
    drop(topic.subscribe("s").open().unwrap());
    let (first, started) = mpsc::channel();
    let threads: Vec<_> = (0..3u8)
        .map(|id| {
            // The queue is nearly always full, so the shutdown interrupts some blocked producers.
            let mut producer = topic.producer().queue(8).open().unwrap();
            let first = first.clone();
            std::thread::spawn(move || {
                let mut receipts = Vec::new();
                for i in 0u64.. {
                    let mut payload = vec![id; 100];
                    payload[1..9].copy_from_slice(&i.to_le_bytes());
                    match producer.send(&payload) {
                        Ok(receipt) => receipts.push(receipt),
                        Err(SendError::Closed { .. }) => break,
                        Err(error) => panic!("{error}"),
                    }
                    if i == 100 {
                        first.send(()).unwrap();
                    }
                }
                receipts
                    .iter()
                    .map(|receipt| receipt.wait().is_ok())
                    .collect::<Vec<bool>>()
            })
        })
        .collect();
    for _ in 0..3 {
        started.recv_timeout(LONG).unwrap();
    }
    let report = engine.shutdown(LONG);
    assert!(report.clean, "{report:?}");
    let receipted: Vec<Vec<bool>> = threads.into_iter().map(|t| t.join().unwrap()).collect();
    drop((topic, engine));

    let engine = small(directory.path())
        .segment_bytes(1 << 20)
        .open()
        .unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let backlog = crate::common::stats_of(&engine, "t", "s").backlog_entries as usize;
    let mut found: Vec<Vec<bool>> = receipted.iter().map(|r| vec![false; r.len()]).collect();
    for payload in receive(&mut consumer, backlog) {
        let at = u64::from_le_bytes(payload[1..9].try_into().unwrap()) as usize;
        let seen = &mut found[usize::from(payload[0])][at];
        assert!(!*seen, "stored twice");
        *seen = true;
    }
    for (receipted, found) in receipted.iter().zip(&found) {
        assert!(receipted.len() > 100);
        let lost = receipted
            .iter()
            .zip(found)
            .filter(|(receipt, found)| **receipt && !**found);
        assert_eq!(lost.count(), 0, "receipted entries were lost");
    }
}

#[test]
fn shutdown_can_be_immediate_repeated_and_concurrent() {
    for _ in 0..20 {
        let engine = memory();
        stop(&engine);
        stop(&engine);
    }
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    producer.send("x").unwrap();
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| stop(&engine));
        }
    });
    assert!(producer.send("y").is_err());
}

#[test]
fn a_blocked_consumer_is_woken_by_the_stop() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let waiting = std::thread::spawn(move || consumer.recv().map(|delivery| delivery.ack()));
    stop(&engine);
    assert!(waiting.join().unwrap().is_err());
}

#[test]
fn the_engine_can_be_dropped_inside_a_handler() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    let (give, given) = mpsc::channel::<Engine>();
    let (done, is_done) = mpsc::channel();
    let guard = topic
        .subscribe("s")
        .handler(move |_| {
            drop(given.recv().unwrap());
            done.send(()).unwrap();
            Verdict::Ack
        })
        .unwrap();
    give.send(engine).unwrap();
    producer.send("stop").unwrap();
    is_done
        .recv_timeout(LONG)
        .expect("the drop did not wait for its own thread");
    // The shard ends by itself.
    let end = pelton::Clock::new().now_ns() + LONG.as_nanos() as u64;
    while producer.send("more").is_ok() {
        assert!(pelton::Clock::new().now_ns() < end, "the shard never ended");
        std::thread::yield_now();
    }
    drop(guard);
}
