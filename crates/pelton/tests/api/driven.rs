//! Engines driven by the calling thread.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pelton::error::{ErrorKind, ReceiptError, SendError};
use pelton::policy::DispatchRate;
use pelton::producers::ProducerAccess;
use pelton::threading::Clock;
use pelton::{
    Consumer, Delivery, Driver, Durability, Engine, InitialPosition, Message, Pending, Policy,
    RecvError, SubscriptionKind, Topic, Verdict,
};
use pelton_shard::broker::update;

use crate::common::small;
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

#[test]
fn a_message_round_trips_on_one_thread() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    for i in 0..1_000u32 {
        let receipt = producer.send(i.to_le_bytes()).unwrap();
        // The first entry goes through the queue, and opens the topic's shared tail.
        assert_eq!(receipt.try_get().is_none(), i == 0);
        let items = driver.run_once().items;
        assert!(items > 0 || i > 0);
        receipt
            .try_get()
            .expect("a memory topic answers in the same turn")
            .unwrap();
        let delivery = consumer
            .try_recv()
            .unwrap()
            .expect("dispatched in the same turn");
        assert_eq!(delivery.payload(), i.to_le_bytes());
        delivery.ack();
    }
    driver.run_until(consumer.begin_flush_acks()).unwrap();
    let stats = driver.run_until(engine.begin_stats()).unwrap();
    let stats = stats.subscription("t", "s").unwrap();
    assert_eq!((stats.acked_messages, stats.backlog_entries), (1_000, 0));
}

#[test]
fn blocking_calls_on_the_driver_thread_return_would_block() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let error = engine.topic("t").open().unwrap_err();
    assert!(error.failed_with(ErrorKind::WouldBlock, r#"opening topic "t" would deadlock"#));
    assert!(error.to_string().contains("run_until"), "{error}");
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    assert!(matches!(consumer.recv(), Err(RecvError::WouldBlock { .. })));
    let receipt = producer.send("x").unwrap();
    assert_eq!(receipt.wait(), Err(ReceiptError::WouldBlock));
    assert_eq!(producer.flush(), Err(ReceiptError::WouldBlock));
    let pending: Pending<_> = engine.begin_metrics();
    let pending = pending.wait().expect_err("waiting would deadlock");
    driver.run_until(pending).unwrap();
    assert!(receipt.wait().is_ok(), "a completed receipt does not block");
    consumer.recv().unwrap().ack();
}

/// Makes the blocking calls that change something, which must all refuse to wait.
fn make_blocking_calls(engine: &Engine, topic: &Topic) {
    let (rate, name) = (DispatchRate::messages_per_second(1), topic.name());
    let policy = update!(Policy {
        message_ttl_seconds: 1,
        ..Policy::default()
    });
    let fencing = topic
        .producer()
        .access(ProducerAccess::ExclusiveWithFencing);
    let errors = [
        format!("{:?}", engine.delete_topic("doomed")),
        format!("{:?}", engine.topic("new").open()),
        format!("{:?}", engine.topic("parts").open_partitioned(2)),
        format!("{:?}", engine.set_dispatch_rate(rate)),
        format!(
            "{:?}",
            engine.move_topic(name, 1 - topic.shard() as u32, "")
        ),
        format!("{:?}", engine.metrics()),
        format!("{:?}", topic.set_paused("s", true)),
        format!(
            "{:?}",
            topic.set_subscription_dispatch_rate("s", Some(rate))
        ),
        format!("{:?}", topic.seek("s", InitialPosition::Latest)),
        format!("{:?}", topic.unsubscribe("s")),
        format!(
            "{:?}",
            topic.create_subscription("a", InitialPosition::Latest)
        ),
        format!("{:?}", topic.subscribe("b").open()),
        format!("{:?}", topic.subscribe("c").handler(|_| Verdict::Ack)),
        format!("{:?}", topic.update_policy(|it| it.clone_from(&policy))),
        format!("{:?}", topic.update_policy(|it| it.message_ttl_seconds = 1)),
        format!("{:?}", fencing.open()),
        format!("{:?}", topic.terminate()),
    ];
    for error in errors {
        assert!(error.starts_with("Err(WouldBlock"), "{error}");
    }
}

#[test]
fn a_call_that_would_block_has_done_nothing() {
    for is_in_handler in [false, true] {
        let world = Engine::simulated(1);
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let engine = Arc::new(engine);
        let [topic, source, _] = ["t", "source", "doomed"]
            .map(|name| driver.run_until(engine.topic(name).begin()).unwrap());
        drop(driver.run_until(topic.subscribe("s").begin()).unwrap());
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        driver.run_until(producer.send("kept").unwrap()).unwrap();
        let (shard, (done, is_done)) = (topic.shard(), std::sync::mpsc::channel());
        let (inner, target) = (Arc::clone(&engine), topic.clone());
        let calls = move || {
            make_blocking_calls(&inner, &target);
            done.send(()).unwrap();
            Verdict::Ack
        };
        let _guard = if is_in_handler {
            let handler = source.subscribe("h").begin_handler(move |_| calls());
            let guard = driver.run_until(handler).unwrap();
            let mut trigger = driver.run_until(source.producer().begin()).unwrap();
            trigger.send("now").unwrap();
            Some(guard)
        } else {
            let _ = calls();
            None
        };
        driver.run_for(Duration::from_secs(5));
        is_done.try_recv().unwrap();

        let topics = driver.run_until(engine.begin_topics()).unwrap();
        let names = Vec::from_iter(topics.iter().map(|it| it.name.as_str()));
        assert_eq!(
            (names, topic.shard()),
            (vec!["doomed", "source", "t"], shard)
        );
        assert_eq!(
            driver.run_until(topic.begin_policy()),
            Ok(Policy::default())
        );
        let all = driver.run_until(topic.begin_subscriptions()).unwrap();
        let states = all.iter().map(|it| (it.backlog_messages, it.paused));
        assert_eq!(Vec::from_iter(states), [(1, false)]);
        driver.run_until(producer.send("open").unwrap()).unwrap();
    }
}

#[test]
fn batches_by_key_that_would_block_send_nothing() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().queue(2).begin()).unwrap();
    let messages = |keys: &'static [u8]| keys.chunks(1).map(|it| Message::new(it).key(it));
    let error = producer.send_batch_by_key(messages(b"abc")).unwrap_err();
    assert!(matches!(error, SendError::WouldBlock { .. }), "{error}");
    assert_eq!(producer.sent(), 0);
    assert_eq!(
        producer.send_batch_by_key(messages(b"aba")).unwrap().len(),
        2
    );
}

#[test]
fn run_until_completes_futures_with_disk_and_handlers() {
    let directory = tempfile::tempdir().unwrap();
    let mut seen = 0u32;
    for round in 0..2 {
        let (engine, mut driver) = small(directory.path()).open_driven().unwrap();
        let topic = driver.run_until(engine.topic("t").begin()).unwrap();
        assert_eq!(topic.durability(), Durability::Synced);
        let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
        let (count, counted) = std::sync::mpsc::channel();
        let handler = topic.subscribe("h").begin_handler(move |entry| {
            count.send(entry.message_count()).unwrap();
            Verdict::Ack
        });
        let guard = driver.run_until(handler).unwrap();
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        let receipts: Vec<_> = (0..50u32)
            .map(|i| producer.send(i.to_le_bytes()).unwrap())
            .collect();
        for receipt in receipts {
            driver.run_until(receipt).unwrap();
        }
        for _ in 0..50 {
            let delivery = driver.run_until(consumer.recv_async()).unwrap();
            assert_eq!(delivery.payload(), (seen % 50).to_le_bytes());
            seen += 1;
            delivery.ack();
        }
        driver.run_until(consumer.begin_flush_acks()).unwrap();
        driver.run_until(guard.close()).unwrap();
        assert_eq!(counted.try_iter().sum::<u32>(), 50, "round {round}");
        let flushed =
            std::future::poll_fn(|context: &mut Context<'_>| producer.poll_flush(context));
        driver.run_until(flushed).unwrap();
        drop((producer, consumer, topic));
        let report = driver
            .shutdown(crate::common::LONG)
            .expect("a shutdown report");
        assert!(report.clean, "{report:?}");
    }
}

#[test]
fn an_engine_without_its_driver_is_closed() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    drop(driver);
    let mut context = Context::from_waker(Waker::noop());
    assert!(matches!(
        consumer.poll_recv(&mut context),
        Poll::Ready(Err(RecvError::Closed { .. }))
    ));
    assert!(
        engine
            .topic("u")
            .open()
            .failed_with(ErrorKind::Closed, "closed")
    );
}

#[test]
fn acks_that_overflow_the_lane_are_applied_later() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let subscribe = topic.subscribe("s").window(30_000);
    let mut consumer = driver.run_until(subscribe.begin()).unwrap();
    let mut producer = driver
        .run_until(topic.producer().queue(32_768).begin())
        .unwrap();
    for i in 0..20_000u32 {
        producer.try_send(i.to_le_bytes()).unwrap();
    }
    while driver.run_once().items > 0 {}
    // The lane holds 16,384 items and is not being drained, yet no ack blocks.
    for i in 0..20_000u32 {
        let delivery = consumer.try_recv().unwrap().expect("all were dispatched");
        assert_eq!(delivery.payload(), i.to_le_bytes());
        delivery.ack();
    }
    while driver.run_once().items > 0 {}
    driver.run_until(consumer.begin_flush_acks()).unwrap();
    let stats = driver.run_until(engine.begin_stats()).unwrap();
    let stats = stats.subscription("t", "s").unwrap();
    assert_eq!((stats.acked_messages, stats.backlog_entries), (20_000, 0));
}

/// Counts wake-ups instead of timing them, because a missed wake-up is hidden by the driver's
/// timeout.
#[test]
fn a_future_woken_by_another_thread_wakes_the_driver() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let (ask, asked) = std::sync::mpsc::channel::<Waker>();
    let waker_thread = std::thread::spawn(move || {
        for waker in asked {
            // Long enough for the driver to park, but well below its timeout of 5 ms.
            std::thread::sleep(std::time::Duration::from_millis(1));
            waker.wake();
        }
    });
    let deadline_ns = engine.clock().now_ns() + crate::common::LONG.as_nanos() as u64;
    let mut wakes = 0;
    // Only wake-ups that arrive during a sleep are counted.
    while wakes <= 10 {
        assert!(engine.clock().now_ns() < deadline_ns, "{wakes} wake-ups");
        let mut polls = 0;
        driver.run_until(std::future::poll_fn(|context| {
            polls += 1;
            if polls == 1 {
                ask.send(context.waker().clone()).unwrap();
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        }));
        let stats = driver.run_until(engine.begin_stats()).unwrap();
        wakes = stats.merged().counters.get(pelton::stats::Counter::Wakes);
    }
    drop(ask);
    waker_thread.join().unwrap();
}

#[test]
fn a_consumer_dropped_while_the_control_lane_is_full_is_detached_later() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    // The driver is not running, so the lane fills up.
    let mut context = Context::from_waker(Waker::noop());
    let asked: Vec<_> = (0..2_000)
        .map(|_| {
            let mut asked = Box::pin(engine.topic("t").begin());
            assert!(asked.as_mut().poll(&mut context).is_pending());
            asked
        })
        .collect();
    drop(consumer);
    for asked in asked {
        driver.run_until(asked).unwrap();
    }
    // The subscription is Exclusive, so this requires the first consumer to be detached.
    driver.run_until(topic.subscribe("s").begin()).unwrap();
}

/// More acks than the data lane holds.
const ACKS: u32 = 40_000;

/// Publishes [`ACKS`] entries and receives them all.
fn received_all(engine: &Engine, driver: &mut Driver) -> (Topic, Consumer, Vec<Delivery>) {
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let subscribe = topic.subscribe("s").window(2 * ACKS);
    let mut consumer = driver.run_until(subscribe.begin()).unwrap();
    let producer = topic.producer().queue(65_536).begin();
    let mut producer = driver.run_until(producer).unwrap();
    for i in 0..ACKS {
        producer.try_send(i.to_le_bytes()).unwrap();
    }
    while driver.run_once().items > 0 {}
    let deliveries: Vec<_> = std::iter::from_fn(|| consumer.try_recv().unwrap()).collect();
    assert_eq!(deliveries.len(), ACKS as usize);
    (topic, consumer, deliveries)
}

#[test]
fn a_flush_on_the_driver_thread_covers_overflowed_acks() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let (_topic, mut consumer, deliveries) = received_all(&engine, &mut driver);
    deliveries.into_iter().for_each(Delivery::ack);
    let flush = consumer.begin_flush_acks();
    driver.run_until(flush).unwrap();
    let stats = driver.run_until(engine.begin_stats()).unwrap();
    let stats = stats.subscription("t", "s").unwrap();
    assert_eq!(stats.acked_messages, u64::from(ACKS));
}

#[test]
fn a_consumer_dropped_on_the_driver_thread_closes_after_its_acks() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let (topic, consumer, deliveries) = received_all(&engine, &mut driver);
    deliveries.into_iter().for_each(Delivery::ack);
    drop(consumer);
    let mut next = driver.run_until(topic.subscribe("s").begin()).unwrap();
    while driver.run_once().items > 0 {}
    assert!(
        next.try_recv().unwrap().is_none(),
        "an acked entry was redelivered"
    );
}

#[test]
fn a_thousand_consumers_dropped_between_two_turns_are_all_closed() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let shared = || topic.subscribe("s").kind(SubscriptionKind::Shared);
    let consumers: Vec<_> = (0..1_000)
        .map(|_| driver.run_until(shared().window(5).begin()).unwrap())
        .collect();
    let producer = topic.producer().queue(8_192).begin();
    let mut producer = driver.run_until(producer).unwrap();
    for i in 0..5_000u32 {
        producer.try_send(i.to_le_bytes()).unwrap();
    }
    while driver.run_once().items > 0 {}
    drop(consumers);
    let mut next = driver.run_until(shared().window(10_000).begin()).unwrap();
    while driver.run_once().items > 0 {}
    let again = std::iter::from_fn(|| next.try_recv().unwrap()).map(Delivery::ack);
    assert_eq!(again.count(), 5_000);
    drop((next, producer));
    driver.run_until(engine.begin_delete_topic("t")).unwrap();
}

#[test]
fn advancing_a_manual_clock_fires_timers() {
    let (clock, manual_clock) = Clock::manual();
    let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let subscribing = topic.subscribe("s").kind(SubscriptionKind::Shared).begin();
    let mut consumer = driver.run_until(subscribing).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let hour = Duration::from_secs(3_600);
    let message = Message::from("later").deliver_after(hour);
    driver
        .run_until(producer.send_message(message).unwrap())
        .unwrap();

    let mut at = |ms: u64| {
        manual_clock.set_ns(ms * 1_000_000);
        manual_clock.set_wall_ms(ms);
        while driver.run_once().items > 0 {}
        consumer.try_recv().unwrap().map(Delivery::ack).is_some()
    };
    assert!(!at(3_599_999));
    assert!(at(3_600_000));
}
