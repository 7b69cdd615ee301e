//! Async sends and shutdown: backpressure and cancellation.

use std::cell::Cell;
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Waker};

use pelton::error::{ReceiptError, SendError};
use pelton::policy::{BacklogPolicy, BacklogQuota};
use pelton::{Durability, Engine, InitialPosition, Message, Producer, SubscriptionKind, Verdict};

use crate::common::{LONG, Wakes, block_on, memory, receive, small};
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

/// Polls `future` twice, so that a yield does not count as waiting, and drops it.
fn cancel<T>(future: impl Future<Output = T>) {
    let (mut future, mut context) = (pin!(future), Context::from_waker(Waker::noop()));
    assert!((0..2).all(|_| future.as_mut().poll(&mut context).is_pending()));
}

/// Returns a producer whose queue is full of "a" and "b".
fn full_producer(fixture: &mut Fixture) -> Producer {
    let producer = fixture.topic.producer().queue(2).begin();
    let mut producer = fixture.driver.run_until(producer).unwrap();
    producer.try_send("a").unwrap();
    producer.try_send("b").unwrap();
    producer
}

#[test]
fn a_send_waits_for_room_and_is_woken_once_there_is_some() {
    let mut fixture = Fixture::new(Durability::Synced);
    let mut consumer = fixture.join(SubscriptionKind::Exclusive, |it| it);
    let mut producer = full_producer(&mut fixture);
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let mut context = Context::from_waker(&waker);
    let mut send = pin!(producer.send_async("c"));
    assert!(send.as_mut().poll(&mut context).is_pending());
    assert_eq!(wakes.take(), 0, "it waits without spinning");
    fixture.run_briefly();
    assert_eq!(wakes.take(), 1);
    let Poll::Ready(Ok(receipt)) = send.poll(&mut context) else {
        panic!("the queue is empty")
    };
    fixture.driver.run_until(receipt).unwrap();
    assert_eq!(fixture.read(&mut consumer), "abc");
}

#[test]
fn a_cancelled_send_has_sent_nothing() {
    let mut fixture = Fixture::new(Durability::Synced);
    let mut consumer = fixture.join(SubscriptionKind::Exclusive, |it| it);
    let mut producer = full_producer(&mut fixture);
    cancel(producer.send_async("x"));
    cancel(producer.send_async(Message::from("y").key(b"k")));
    let mut batch = ["c", "d"].into_iter();
    cancel(producer.send_batch_async(&mut batch));
    assert_eq!((producer.sent(), batch.len()), (2, 2));
    fixture.driver.run_until(async {
        producer.send_batch_async(batch).await.unwrap();
        producer.send_async("e").await.unwrap();
        producer.flush_async().await.unwrap();
    });
    assert_eq!(fixture.read(&mut consumer), "abcde");
}

#[test]
fn a_cancelled_flush_keeps_its_failure_for_the_next() {
    let mut fixture = Fixture::new(Durability::Synced);
    let limit = fixture.topic.update_policy_async(|policy| {
        policy.delayed_delivery_max_delay_in_millis = 1;
    });
    fixture.driver.run_until(limit).unwrap();
    let too_late = Message::from("x").deliver_after(LONG);
    fixture.producer.send_message(too_late).unwrap();
    cancel(fixture.producer.flush_async());
    let flushed = fixture.driver.run_until(fixture.producer.flush_async());
    assert_eq!(flushed, Err(ReceiptError::DelayTooLong));
}

#[test]
fn sends_wait_for_memory_and_cancelling_them_holds_up_nobody() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let open = |_| driver.run_until(topic.producer().begin()).unwrap();
    let [mut first, mut second] = [0, 1].map(open);
    let large = vec![7; 1 << 20];
    while first.try_send(&large).is_ok() {}
    cancel(first.send_async(&large));
    cancel(first.send_batch_async([&large[..]]));
    let queued = first.sent();
    driver.run_until(async {
        for _ in 0..10 {
            second.send_async(&large).await.unwrap();
            second.send_batch_async([&large[..]]).await.unwrap();
        }
        for _ in 0..queued + 20 {
            consumer.recv_async().await.unwrap().ack();
        }
    });
    assert_eq!(first.sent(), queued);
}

#[test]
fn a_slow_consumer_holds_an_async_producer_back() {
    let mut fixture = Fixture::new(Durability::Memory);
    let mut consumer = fixture.join(SubscriptionKind::Exclusive, |it| it);
    let producer = fixture.topic.producer().queue(2).begin();
    let mut producer = fixture.driver.run_until(producer).unwrap();
    let quota = fixture.topic.update_policy_async(|policy| {
        policy.backlog_quota = BacklogQuota {
            limit_size: 1,
            limit_time: -1,
            policy: BacklogPolicy::ProducerRequestHold,
        };
    });
    fixture.driver.run_until(quota).unwrap();
    let sent = Cell::new(0);
    let mut sending = pin!(async {
        for number in 0..100u8 {
            producer.send_async([number]).await.unwrap();
            sent.set(number + 1);
        }
    });
    for number in 0..100 {
        let delivery = fixture.driver.run_until(std::future::poll_fn(|context| {
            if sent.get() < 100 {
                let _ = sending.as_mut().poll(context);
            }
            consumer.poll_recv(context)
        }));
        let delivery = delivery.unwrap();
        assert_eq!(delivery.payload(), [number]);
        assert!(sent.get() <= number + 3, "one is stored and two are queued");
        delivery.ack();
    }
}

#[test]
fn an_async_send_reports_bad_input_and_a_closed_engine() {
    let mut fixture = Fixture::new(Durability::Memory);
    let mut producer = full_producer(&mut fixture);
    let error = block_on(producer.send_async(vec![0; 6 << 20])).unwrap_err();
    assert!(matches!(error, SendError::TooLarge { .. }), "{error}");
    let empty = producer.send_batch_async::<&str>([]);
    let error = fixture.driver.run_until(empty).unwrap_err();
    assert!(matches!(error, SendError::BatchSize { .. }), "{error}");

    // The first topic now has an open tail, which would take these sends in place of the queue.
    let mut fixture = Fixture::new(Durability::Memory);
    let mut producer = full_producer(&mut fixture);
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let mut send = pin!(producer.send_async("c"));
    assert!((send.as_mut().poll(&mut Context::from_waker(&waker))).is_pending());
    fixture.world.kill(fixture.driver);
    assert!(wakes.take() > 0);
    assert!(matches!(block_on(send), Err(SendError::Closed { .. })));
}

#[test]
fn shutdown_is_awaited_without_blocking_and_can_be_awaited_again() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let ((entered, is_inside), (leave, may_leave)) = (mpsc::channel(), mpsc::channel::<()>());
    let handler = topic.subscribe("s").handler(move |_| {
        entered.send(()).unwrap();
        let _ = may_leave.recv();
        Verdict::Ack
    });
    let _guard = handler.unwrap();
    topic.producer().open().unwrap().send("x").unwrap();
    is_inside.recv_timeout(LONG).unwrap();

    // The shard cannot stop while it is in the handler.
    cancel(engine.begin_shutdown(LONG));
    let shutdown = engine.begin_shutdown(LONG);
    drop(leave);
    let report = block_on(shutdown);
    assert!(report.clean && report.waited, "{report}");
    assert_eq!(engine.shutdown(LONG), report);
}

#[test]
fn an_engine_dropped_after_a_cancelled_shutdown_has_stored_everything() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    topic
        .create_subscription("s", InitialPosition::Earliest)
        .unwrap();
    let mut producer = topic.producer().open().unwrap();
    let receipts = Vec::from_iter((0..500).map(|_| producer.send("x").unwrap()));
    drop(engine.begin_shutdown(LONG));
    drop(engine);
    assert!(
        receipts
            .iter()
            .all(|it| matches!(it.try_get(), Some(Ok(_))))
    );

    let engine = small(directory.path()).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    receive(&mut topic.subscribe("s").open().unwrap(), 500);
}

#[test]
fn the_thread_of_a_driver_only_starts_a_shutdown() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    assert!(!driver.run_until(engine.begin_shutdown(LONG)).waited);
    assert!(driver.shutdown(LONG).unwrap().clean);
}

#[test]
fn the_futures_can_be_spawned() {
    fn spawn<T: Send>(future: impl Future<Output = T> + Send) -> T {
        block_on(future)
    }
    let engine = memory();
    let report = spawn(async {
        let topic = engine.topic("t").begin().await.unwrap();
        let update = topic.update_policy_async(|policy| policy.message_ttl_seconds = 9);
        update.await.unwrap();
        let mut producer = topic.producer().begin().await.unwrap();
        producer.send_async(String::from("a")).await.unwrap();
        producer.send_batch_async(["b", "c"]).await.unwrap();
        producer.flush_async().await.unwrap();
        engine.begin_shutdown(LONG).await
    });
    assert!(report.stored);
}
