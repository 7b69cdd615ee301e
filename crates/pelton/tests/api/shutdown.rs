//! Shutdown is bounded, idempotent, callable from any thread, and loses no receipted entry. Case
//! SHUTDOWN-HANG.

use std::sync::mpsc;

use pelton::error::SendError;
use pelton::policy::BacklogPolicy;
use pelton::{Durability, Engine, Policy, SubscriptionKind, Verdict};

use crate::common::{LONG, memory, receive, small};
use crate::fixture::Fixture;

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
    let end = pelton::threading::Clock::new().now_ns() + LONG.as_nanos() as u64;
    while producer.send("more").is_ok() {
        assert!(
            pelton::threading::Clock::new().now_ns() < end,
            "the shard never ended"
        );
        std::thread::yield_now();
    }
    drop(guard);
}

/// Queues ten sends, of which a quota admits two, and shuts down.
fn shut_down_at_a_quota(action: BacklogPolicy, is_held_before: bool, is_dropped: bool) {
    let mut it = Fixture::new(Durability::Synced);
    let _consumer = it.join(SubscriptionKind::Shared, |it| it);
    let mut policy = Policy::default();
    (policy.backlog_quota.limit_size, policy.backlog_quota.policy) = (1_500, action);
    it.set_policy(&policy);
    let receipts = [(); 10].map(|()| it.producer.send([0; 1_000]).unwrap());
    if is_held_before {
        it.run_briefly();
    }
    let _kept = (!is_dropped).then_some(it.producer);
    let report = it.driver.shutdown(LONG).unwrap();
    assert_eq!(receipts.iter().filter(|it| it.wait().is_ok()).count(), 2);
    assert_eq!((report.stored, report.refused_entries), (false, 8));
}

#[test]
fn a_shutdown_that_gives_up_held_sends_is_not_clean() {
    for (is_held_before, is_dropped) in [(true, false), (true, true), (false, false)] {
        shut_down_at_a_quota(
            BacklogPolicy::ProducerRequestHold,
            is_held_before,
            is_dropped,
        );
    }
}

#[test]
fn a_shutdown_whose_queued_sends_are_refused_is_not_clean() {
    shut_down_at_a_quota(BacklogPolicy::ProducerException, false, false);
}

#[test]
fn a_shutdown_stores_the_sends_that_wait_for_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    let builder = Engine::builder(directory.path()).segment_bytes(4 << 20);
    let (engine, mut driver) = builder.tail_bytes(1 << 20).open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let body = vec![0; 200_000];
    let sends = std::iter::from_fn(|| producer.try_send(&body).ok());
    let receipts = Vec::from_iter(sends.take(200));
    assert!(receipts.len() > 20);
    let report = driver.shutdown(LONG).unwrap();
    assert!(receipts.iter().all(|it| it.wait().is_ok()), "{report:?}");
    assert!(report.clean, "{report:?}");
}
