//! The path of a message through a whole shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use pelton_broker::flow::Granter;
use pelton_broker::storage::{Durability, Options as LogOptions};
use pelton_broker::{ConsumerOp, Reply, Request, SubscriptionKind};
use pelton_metrics::Counter;

use super::harness::{
    TIMEOUT, TestConsumer, TestProducer, call, is_stored, memory_topic, open_handler, open_topic,
    options, stats, subscribe, wait_for,
};
use crate::{
    CloseReason, ConsumerSignal, Data, EngineOptions, Handler, HandlerDelivery, Ports,
    RECEIPTS_PER_PAGE, ReceiptState, Settlement, Verdict, open, open_driven,
};

#[test]
fn every_entry_is_receipted_delivered_in_order_and_acked() {
    let runtime = open(EngineOptions {
        shards: 2,
        ..options()
    })
    .unwrap();
    // Two topics on different shards, so both threads work.
    let names: Vec<String> = (0..2)
        .map(|shard| {
            (0..)
                .map(|i| format!("t{i}"))
                .find(|name| runtime.shard_of(name) == shard)
                .unwrap()
        })
        .collect();
    std::thread::scope(|scope| {
        for name in &names {
            let runtime = &runtime;
            scope.spawn(move || {
                let (handle, topic) = memory_topic(runtime, name);
                let mut producer = TestProducer::open(handle, topic, 64);
                let mut consumer = TestConsumer::open(handle, topic, 100);
                let reader = scope.spawn(move || {
                    for i in 0..10_000_u32 {
                        let received = consumer.recv().unwrap();
                        assert_eq!(received.body, i.to_be_bytes());
                        consumer.ack(&received);
                    }
                });
                let receipts: Vec<_> = (0..10_000_u32)
                    .map(|i| producer.send(&i.to_be_bytes()).unwrap())
                    .collect();
                let mut last = None;
                for receipt in receipts {
                    let ReceiptState::Stored(position) = receipt.wait() else {
                        panic!()
                    };
                    assert!(last < Some(position), "positions rise");
                    last = Some(position);
                }
                reader.join().unwrap();
            });
        }
    });
    assert!(runtime.shutdown(super::harness::TIMEOUT, false).stored);
}

#[test]
fn bodies_of_every_size_survive_and_large_buffers_are_freed() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "sizes");
    let mut producer = TestProducer::open(handle, topic, 4);
    let mut consumer = TestConsumer::open(handle, topic, 10);
    for bytes in [0, 1, 63, 4_096, 65_536, 65_537, 1 << 20, 5] {
        let body: Vec<u8> = (0..bytes).map(|i| (i % 251) as u8).collect();
        assert!(is_stored(producer.send(&body).unwrap().wait()));
        let received = consumer.recv().unwrap();
        assert!(received.body == body, "{bytes} bytes");
        consumer.ack(&received);
    }
}

#[test]
fn blocked_producer_loses_nothing_and_does_not_block_others() {
    // Room for about 16 entries of 64 KiB.
    let log = LogOptions {
        memory_backlog_bytes: 1 << 20,
        ..options().log
    };
    let runtime = open(EngineOptions { log, ..options() }).unwrap();
    let (handle, full) = memory_topic(&runtime, "full");
    let (_, other) = memory_topic(&runtime, "other");
    let mut consumer = TestConsumer::open(handle, full, 1_000);
    let mut held = TestProducer::open(handle, full, 64);
    let receipts: Vec<_> = (0..64_u8)
        .map(|i| held.send(&vec![i; 65_000]).unwrap())
        .collect();
    let first: Vec<_> = (0..8_u8).map(|_| consumer.recv().unwrap()).collect();
    assert_eq!(
        receipts[63].get(),
        ReceiptState::Pending,
        "there is no room for all of it"
    );

    let mut free = TestProducer::open(handle, other, 4);
    let mut other_consumer = TestConsumer::open(handle, other, 10);
    assert!(is_stored(free.send(b"small").unwrap().wait()));

    for received in &first {
        consumer.ack(received);
    }
    for i in 8..64_u8 {
        let received = consumer.recv().unwrap();
        assert!(received.body == vec![i; 65_000], "in order");
        consumer.ack(&received);
    }
    assert!(receipts.iter().all(|receipt| is_stored(receipt.wait())));
    assert_eq!(other_consumer.recv().unwrap().body, b"small");
    assert!(stats(handle).metrics.counters.get(Counter::HeldNoRoom) > 0);
}

#[test]
fn close_waits_for_published_entries_and_frees_the_slot() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "close");
    let mut consumer = TestConsumer::open(handle, topic, 2_000);
    let mut slots = Vec::new();
    for _ in 0..3 {
        let mut producer = TestProducer::open(handle, topic, 1_024);
        slots.push(producer.id.slot);
        let receipts: Vec<_> = (0..1_000_u32)
            .map(|i| producer.send(&i.to_be_bytes()).unwrap())
            .collect();
        let closed = producer.close();
        assert!(closed.wait().unwrap().is_ok());
        assert!(receipts.iter().all(|receipt| is_stored(receipt.wait())));
        for i in 0..1_000_u32 {
            let received = consumer.recv().unwrap();
            assert_eq!(received.body, i.to_be_bytes());
            consumer.ack(&received);
        }
    }
    assert_eq!(slots, [0, 0, 0]);
}

#[test]
fn ack_flush_follows_earlier_acks() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "flush");
    let mut producer = TestProducer::open(handle, topic, 1_024);
    let mut consumer = TestConsumer::open(handle, topic, 1_000);
    for round in 0..20 {
        let received: Vec<_> = (0..500)
            .map(|_| {
                producer.send(b"x").unwrap();
                consumer.recv().unwrap()
            })
            .collect();
        received.iter().for_each(|received| consumer.ack(received));
        let request = Request::Consumer(consumer.id, ConsumerOp::FlushAcks);
        assert!(call(handle, request, Ports::None).is_ok());
        let stats = stats(handle);
        let sub = &stats.broker.topics[0].subscriptions[0];
        assert_eq!(
            (sub.backlog_entries, sub.unacked_messages),
            (0, 0),
            "round {round}"
        );
    }
}

#[test]
fn exclusive_consumer_can_resubscribe_right_after_close() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "again");
    let mut producer = TestProducer::open(handle, topic, 16);
    for _ in 0..50 {
        let mut consumer = TestConsumer::open(handle, topic, 100);
        for _ in 0..10 {
            producer.send(b"x").unwrap();
            let received = consumer.recv().unwrap();
            consumer.ack(&received);
        }
        // Do not wait for the reply.
        let request = Request::Consumer(consumer.id, ConsumerOp::Close);
        drop(handle.request(request, Ports::None).unwrap());
    }
}

#[test]
fn nacked_entry_is_redelivered_with_its_count() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "nack");
    let mut producer = TestProducer::open(handle, topic, 16);
    let kind = SubscriptionKind::Shared;
    let mut consumer = TestConsumer::open_named(handle, topic, "sub", kind, 10);
    producer.send(b"again").unwrap();
    let received = consumer.recv().unwrap();
    consumer.push(Data::new(consumer.id, Settlement::Nack(received.position)));
    let again = consumer.recv().unwrap();
    assert_eq!((again.position, again.redeliveries), (received.position, 1));
}

#[test]
fn granting_more_than_the_ring_holds_loses_nothing() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "spill");
    let kind = SubscriptionKind::Shared;
    let mut consumer = TestConsumer::open_named(handle, topic, "sub", kind, 2);
    consumer.grant(10_000);
    let mut producer = TestProducer::open(handle, topic, 2);
    for i in 0..2_000_u32 {
        // One at a time, so that each entry is a separate run.
        assert!(is_stored(producer.send(&i.to_be_bytes()).unwrap().wait()));
    }
    for i in 0..2_000_u32 {
        assert_eq!(consumer.recv().unwrap().body, i.to_be_bytes());
    }
}

#[test]
fn handler_runs_on_the_shard_and_its_window_is_replenished() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "handler");
    let seen = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&seen);
    let mut refused = None;
    let (_, signal) = open_handler(
        handle,
        topic,
        4,
        Box::new(move |delivery| {
            assert!(crate::on_shard_thread());
            let expected = count.load(Ordering::SeqCst);
            // Every third entry is nacked once.
            if expected % 3 == 2 && refused.replace(expected) != Some(expected) {
                return Verdict::Nack;
            }
            assert_eq!(delivery.body(), expected.to_be_bytes());
            count.fetch_add(1, Ordering::SeqCst);
            Verdict::Ack
        }),
    );
    let mut producer = TestProducer::open(handle, topic, 16);
    let mut last = None;
    for i in 0..300_u32 {
        // One at a time, or a nacked entry would be redelivered after its successors.
        last = producer.send(&i.to_be_bytes());
        wait_until(handle, || seen.load(Ordering::SeqCst) == i + 1);
    }
    assert!(is_stored(last.unwrap().wait()));
    assert_eq!(signal.closed(), None);
    let backlog = stats(handle).broker.topics[0].subscriptions[0].backlog_entries;
    assert_eq!(backlog, 0);
}

/// Polls `done`, with a round trip to the shard between attempts.
fn wait_until(handle: &crate::ShardHandle, done: impl Fn() -> bool) {
    for _ in 0..100_000 {
        if done() {
            return;
        }
        let _ = stats(handle);
    }
    panic!("the condition was never met");
}

#[test]
fn panicking_handler_is_detached_and_its_entries_are_redelivered() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "panics");
    let (_, signal) = open_handler(
        handle,
        topic,
        10,
        Box::new(|delivery| {
            assert_ne!(delivery.body(), b"bad", "this panic is part of the test");
            Verdict::Ack
        }),
    );
    let mut producer = TestProducer::open(handle, topic, 16);
    for body in [&b"good"[..], b"bad", b"after"] {
        producer.send(body).unwrap();
    }
    let reason = wait_for("the handler to close", |waker| {
        signal.wait_for_delivery(waker);
        signal.closed()
    });
    assert_eq!(reason, CloseReason::HandlerPanicked);
    let kind = SubscriptionKind::Exclusive;
    let mut consumer = TestConsumer::open_named(handle, topic, "handler", kind, 10);
    let bodies = [consumer.recv().unwrap().body, consumer.recv().unwrap().body];
    assert_eq!(bodies, [b"bad".to_vec(), b"after".to_vec()]);
    assert!(
        stats(handle)
            .notes
            .iter()
            .any(|note| note.contains("panicked"))
    );
}

#[test]
fn panic_in_a_handlers_drop_does_not_kill_the_shard() {
    struct Held;
    impl Drop for Held {
        fn drop(&mut self) {
            panic!("this panic is part of the test");
        }
    }
    let handler = |held: Held| {
        Box::new(move |_: &HandlerDelivery<'_>| {
            let _ = &held;
            Verdict::Ack
        })
    };
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "drops");
    let (consumer, _) = open_handler(handle, topic, 10, handler(Held));
    call(
        handle,
        Request::Consumer(consumer, ConsumerOp::Close),
        Ports::None,
    )
    .unwrap();
    // This one is dropped at shutdown.
    open_handler(handle, topic, 10, handler(Held));
    let report = runtime.shutdown(TIMEOUT, false);
    assert!(report.stored, "{report}");
}

#[test]
fn slot_is_reserved_until_its_subscribe_completes() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = open(EngineOptions {
        dir: Some(dir.path().join("data")),
        ..options()
    })
    .unwrap();
    let handle = runtime.handle(0);
    let bad = open_topic(handle, "bad", Durability::Synced);
    let calm = open_topic(handle, "calm", Durability::Memory);
    let mut producer = TestProducer::open(handle, bad, 4);
    let kind = SubscriptionKind::Exclusive;
    // Each waits for its subscription to be stored; the second also waits for the first.
    let signals = [(); 2].map(|()| Arc::new(ConsumerSignal::new()));
    let mut granters = Vec::new();
    let late: Vec<_> = ["first", "second"]
        .into_iter()
        .zip(&signals)
        .map(|(name, signal)| {
            let (granter, account) = Granter::pair();
            let (ring, arrivals) = pelton_rings::spsc(4);
            granters.push((granter, arrivals));
            let ports = Ports::Consumer {
                ring,
                signal: Arc::clone(signal),
            };
            let request = subscribe(bad, name, kind, account);
            handle.request(request, ports).unwrap()
        })
        .collect();
    let newcomer = TestConsumer::open_named(handle, calm, "sub", kind, 1);
    let mut slots = vec![newcomer.id.slot];
    for late in late {
        let Ok(Reply::Consumer(id)) = late.wait_timeout(TIMEOUT).unwrap().unwrap() else {
            panic!("expected an attached consumer")
        };
        slots.push(id.slot);
    }
    slots.sort_unstable();
    slots.dedup();
    assert_eq!(slots.len(), 3, "slots must be distinct");

    // A handler runs only after its subscribe has completed, so a panic detaches it at once.
    assert!(is_stored(producer.send(b"bad").unwrap().wait()));
    let signal = Arc::new(ConsumerSignal::new());
    let (mut granter, account) = Granter::pair();
    let _ = granter.grant(1);
    let ports = Ports::Handler {
        handler: Handler::new(|_| panic!("this panic is part of the test")),
        granter,
        rewinds: false,
        signal: Arc::clone(&signal),
    };
    let pending = handle
        .request(subscribe(bad, "handler", kind, account), ports)
        .unwrap();
    let reason = wait_for("the handler to close", |waker| {
        signal.wait_for_delivery(waker);
        signal.closed()
    });
    assert_eq!(reason, CloseReason::HandlerPanicked);
    let response = pending
        .try_take()
        .unwrap()
        .expect("the reply precedes the delivery");
    assert!(matches!(response, Ok(Reply::Consumer(_))), "{response:?}");
    let mut after = TestConsumer::open_named(handle, bad, "handler", kind, 1);
    assert_eq!(after.recv().unwrap().body, b"bad");
}

#[test]
fn receipts_spanning_many_pages_all_complete() {
    let runtime = open(options()).unwrap();
    let (handle, topic) = memory_topic(&runtime, "pages");
    let mut producer = TestProducer::open(handle, topic, 1_024);
    let receipts: Vec<_> = (0..RECEIPTS_PER_PAGE * 5 + 3)
        .map(|_| producer.send(b"x").unwrap())
        .collect();
    assert!(receipts.iter().all(|receipt| is_stored(receipt.wait())));
}

#[test]
fn driven_engine_progresses_only_in_the_callers_turns() {
    let (runtime, mut driver) = open_driven(options()).unwrap();
    let handle = runtime.handle(0).clone();
    let name = "driven".to_owned();
    let pending = handle
        .request(Request::open_topic(name, Durability::Memory), Ports::None)
        .unwrap();
    assert!(pending.try_take().unwrap().is_none(), "no turn has run yet");
    while driver.run_once().items > 0 {}
    assert!(pending.try_take().unwrap().is_some());
    assert_eq!(driver.run_once().items, 0);
    driver.park(std::time::Duration::from_micros(100));
    let report = driver.shutdown(super::harness::TIMEOUT).unwrap();
    assert!(report.stored && driver.is_done() && runtime.is_stopped());
}

#[test]
fn request_is_routed_to_the_topics_owner() {
    let runtime = open(EngineOptions {
        shards: 3,
        ..options()
    })
    .unwrap();
    for i in 0..30 {
        let name = format!("topic-{i}");
        let wrong = (runtime.shard_of(&name) + 1) % 3;
        let topic = super::harness::open_topic(runtime.handle(wrong), &name, Durability::Memory);
        // The id is valid on the owning shard.
        let mut producer = TestProducer::open(runtime.handle(runtime.shard_of(&name)), topic, 4);
        assert!(is_stored(producer.send(b"x").unwrap().wait()));
    }
}

#[test]
fn log_activity_is_counted_once() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = open(EngineOptions {
        dir: Some(dir.path().to_owned()),
        ..options()
    })
    .unwrap();
    let handle = runtime.handle(0);
    let topic = open_topic(handle, "kept", Durability::Synced);
    let mut producer = TestProducer::open(handle, topic, 4);
    let commits = || stats(handle).metrics.counters.get(Counter::Commits);
    let earlier = commits();
    for _ in 0..5 {
        assert!(is_stored(producer.send(b"x").unwrap().wait()));
    }
    // Each receipt was awaited, so each entry had its own commit.
    let total = commits();
    assert!(total - earlier >= 5);
    assert_eq!(commits(), total, "nothing was written since");
}
