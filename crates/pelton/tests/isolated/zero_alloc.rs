//! Publish, dispatch, receive and ack allocate nothing in steady state.

use pelton::SubscriptionKind::KeyShared;
use pelton::threading::Idle;
use pelton::{Consumer, Durability, Engine, Message, Producer, SubscribeBuilder, Verdict};
use pelton_sys::alloc::Counted;

use crate::first_message::FirstMessage;
use crate::volume::volume;
use crate::{ALLOCATOR, in_own_process};

const BODY: [u8; 64] = [0x5a; 64];
/// Messages sent before any is received.
const BURST: u64 = 200;

fn job_count() -> u64 {
    volume(30_000, 100_000)
}

fn messages() -> u64 {
    volume(60_000, 1_000_000)
}

/// Counts allocations for [`messages`] in entries of `batch` messages. `receive` takes at least one
/// entry and returns how many. The test drives the shard, so pools reach the same size in every run.
fn driven(batch: u64, mut receive: impl FnMut(&mut Consumer) -> u64) -> Counted {
    let (clock, manual_clock) = pelton::threading::Clock::manual();
    let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let burst = BURST / batch;
    let mut now_ns = 0;
    let mut transfer = |count: u64| {
        for _ in 0..count / BURST {
            // Advance the clock so that periodic work is counted too.
            now_ns += 5_000_000;
            manual_clock.set_ns(now_ns);
            for _ in 0..burst {
                send(&mut producer, batch);
            }
            while driver.run_once().items > 0 {}
            let mut received = 0;
            while received < burst {
                received += receive(&mut consumer);
            }
        }
    };
    let messages = messages();
    transfer(messages / 5);
    ALLOCATOR.arm();
    transfer(messages);
    ALLOCATOR.disarm()
}

/// Counts allocations while four clones of a pool take turns. The jobs of a burst have `keys` different keys.
fn pooled(keys: u64, with: fn(SubscribeBuilder) -> SubscribeBuilder) -> Counted {
    let (clock, manual_clock) = pelton::threading::Clock::manual();
    let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let pool = driver.run_until(with(topic.subscribe("s")).begin_shared());
    let mut workers = vec![pool.unwrap(); 4];
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let mut now_ns = 0;
    let bursts = job_count() / BURST;
    let mut transfer = || {
        for _ in 0..bursts {
            now_ns += 5_000_000;
            manual_clock.set_ns(now_ns);
            for key in (0..BURST).map(|it| [(it % keys) as u8]) {
                producer
                    .send_message(Message::new(&BODY).key(&key))
                    .unwrap();
            }
            let mut received = 0;
            while received < BURST as usize {
                while driver.run_once().items > 0 {}
                while let Some(job) = workers[received % 4].try_recv_message().unwrap() {
                    job.ack();
                    received += 1;
                }
            }
            while driver.run_once().items > 0 {}
        }
    };
    (0..2).for_each(|_| transfer());
    ALLOCATOR.arm();
    transfer();
    ALLOCATOR.disarm()
}

/// Counts allocations while the shard's thread and the client park for each message.
fn threaded(messages: u64) -> Counted {
    // On a real clock, the spare blocks would follow the rate that the host allows.
    let (clock, _manual_clock) = pelton::threading::Clock::manual();
    let engine = Engine::in_memory().idle(Idle::Park).waiting(Idle::Park);
    let engine = engine.clock(clock).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    let mut transfer = || {
        for _ in 0..messages {
            send(&mut producer, 1);
            producer.flush().unwrap();
            consumer.recv().unwrap().ack();
        }
    };
    // The topic's blocks grow to their full size and number.
    (0..8).for_each(|_| transfer());
    ALLOCATOR.arm();
    transfer();
    ALLOCATOR.disarm()
}

/// Counts allocations for entries that need more buffers than a producer's slots may keep.
fn leased() -> Counted {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let sink = topic.subscribe("s").begin_handler(|_| Verdict::Ack);
    let _sink = driver.run_until(sink).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let payload = vec![7; 60_000];
    let mut transfer = || {
        for _ in 0..256 {
            for _ in 0..8 {
                producer.send(&payload).unwrap();
            }
            while driver.run_once().items > 0 {}
        }
    };
    transfer();
    ALLOCATOR.arm();
    transfer();
    ALLOCATOR.disarm()
}

/// Counts allocations of async sends that wait for room, and of receives that yield.
fn asynchronous() -> Counted {
    let (clock, _manual_clock) = pelton::threading::Clock::manual();
    let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
    driver.run_until(async {
        let topic = engine.topic("t").begin().await.unwrap();
        let mut consumer = topic.subscribe("s").begin().await.unwrap();
        let mut producer = topic.producer().queue(16).begin().await.unwrap();
        let mut transfer = async || {
            for _ in 0..100 {
                for _ in 0..100 {
                    producer.send_async(&BODY).await.unwrap();
                    producer.send_batch_async([&BODY[..]; 2]).await.unwrap();
                }
                for _ in 0..200 {
                    consumer.recv_async().await.unwrap().ack();
                }
            }
        };
        transfer().await;
        ALLOCATOR.arm();
        transfer().await;
        ALLOCATOR.disarm()
    })
}

/// Counts allocations of a sender. On a non-persistent topic, every message goes through its queue.
fn sent(durability: Durability) -> Counted {
    let (clock, _manual_clock) = pelton::threading::Clock::manual();
    let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
    let topic = driver
        .run_until(engine.topic("t").durability(durability).begin())
        .unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let sender = driver.run_until(topic.sender().begin()).unwrap();
    let bursts = job_count() / BURST;
    let mut transfer = || {
        for _ in 0..bursts {
            (0..BURST).for_each(|_| drop(sender.send(BODY).unwrap()));
            while driver.run_once().items > 0 {}
            consumer
                .messages()
                .take(BURST as usize)
                .for_each(|it| it.unwrap().ack());
        }
    };
    // The topic's blocks grow to their full size and number.
    (0..3).for_each(|_| transfer());
    ALLOCATOR.arm();
    transfer();
    ALLOCATOR.disarm()
}

/// Counts allocations for 20 bursts of `burst` messages with `bytes` to each of `topics` non-persistent topics in turn.
fn queued(topics: usize, burst: usize, bytes: usize) -> Counted {
    let (clock, _manual_clock) = pelton::threading::Clock::manual();
    let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
    let mut pipes = Vec::from_iter((0..topics).map(|index| {
        let topic = (engine.topic(format!("t{index}"))).durability(Durability::NonPersistent);
        let topic = driver.run_until(topic.begin()).unwrap();
        let consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
        (
            driver.run_until(topic.producer().begin()).unwrap(),
            consumer,
        )
    }));
    let payload = vec![0x5a; bytes];
    let mut transfer = || {
        for (producer, consumer) in &mut pipes {
            (0..burst).for_each(|_| drop(producer.send(&payload).unwrap()));
            while driver.run_once().items > 0 {}
            (0..burst).for_each(|_| consumer.recv().unwrap().ack());
        }
    };
    // A lone producer has used all its pages of receipts by then.
    (0..if topics == 1 { 100 } else { 2 }).for_each(|_| transfer());
    ALLOCATOR.arm();
    (0..20).for_each(|_| transfer());
    ALLOCATOR.disarm()
}

/// Counts allocations of requests, ten in flight, and of their replies.
fn requests() -> Counted {
    let (clock, _manual_clock) = pelton::threading::Clock::manual();
    let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let timeout = std::time::Duration::from_secs(60);
    let mut transfer = || {
        for _ in 0..4_000 {
            let mut all = [(); 10].map(|()| producer.try_request(BODY, timeout).unwrap());
            while driver.run_once().items > 0 {}
            for pending in &mut all {
                assert!(pending.try_take().is_none());
                let request = consumer.recv_message().unwrap();
                assert!(request.reply(request.payload()));
                request.ack();
                assert_eq!(pending.try_take().unwrap().unwrap().payload(), BODY);
            }
        }
    };
    transfer();
    ALLOCATOR.arm();
    transfer();
    ALLOCATOR.disarm()
}

/// Counts allocations of async workers, each of whose jobs sends another.
fn jobs() -> Counted {
    let (clock, _manual_clock) = pelton::threading::Clock::manual();
    let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let timeout = std::time::Duration::from_secs(30);
    let workers = topic.workers("s").concurrency(4).timeout(timeout);
    let workers = driver.run_until(workers.begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    (0..BURST).for_each(|_| send(&mut producer, 1));
    let state = std::cell::RefCell::new((producer, 0, None));
    let stop = tokio::sync::Notify::new();
    // Reading the volume allocates.
    let (first_counted, last_counted) = (messages() / 5, messages() / 2);
    let run = workers.run_async(stop.notified(), async |job| {
        let (producer, done, counted) = &mut *state.borrow_mut();
        *done += 1;
        if *done == first_counted {
            ALLOCATOR.arm();
        } else if *done == last_counted {
            *counted = Some(ALLOCATOR.disarm());
            stop.notify_one();
        }
        producer.send(job.payload()).map(drop)
    });
    assert_eq!(driver.run_until(run).unwrap().failed, 0);
    state.into_inner().2.unwrap()
}

/// Counts allocations while short-lived topics come and go.
fn churned(topics: u32) -> Counted {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    ALLOCATOR.arm();
    for _ in 0..topics {
        driver.run_until(engine.topic("t").begin()).unwrap();
        driver.run_until(engine.begin_delete_topic("t")).unwrap();
    }
    ALLOCATOR.disarm()
}

fn send(producer: &mut Producer, batch: u64) {
    if batch == 1 {
        producer
            .send_message(Message::new(&BODY).key(b"key"))
            .unwrap();
    } else {
        producer
            .send_batch((0..batch).map(|_| Message::new(&BODY)))
            .unwrap();
    }
}

#[test]
fn messages_allocate_nothing() {
    in_own_process(|| {
        let pools = [
            pooled(1, |it| it),
            pooled(1, |it| {
                it.window(16).ack_timeout(std::time::Duration::from_secs(1))
            }),
            pooled(BURST, |it| it.kind(KeyShared)),
            // Most jobs wait for an earlier one of their key.
            pooled(10, |it| it.kind(KeyShared)),
            pooled(50, |it| it.kind(KeyShared).window(16)),
        ];
        assert_eq!(pools, [Counted::default(); 5]);

        let by_delivery = driven(1, |consumer| {
            let delivery = consumer.recv().unwrap();
            assert_eq!(delivery.first().key, Some(&b"key"[..]));
            delivery.ack();
            1
        });
        let in_place = driven(1, |consumer| {
            consumer.for_each(256, |_| Verdict::Ack).unwrap() as u64
        });
        let batches = driven(100, |consumer| {
            let delivery = consumer.recv().unwrap();
            assert_eq!(delivery.messages().count(), 100);
            delivery.ack();
            1
        });
        assert_eq!([by_delivery, in_place, batches], [Counted::default(); 3]);

        // The engine tracks the acks of up to 64 messages without a buffer.
        for batch in [1, 50] {
            let by_message = driven(batch, |consumer| {
                (0..batch).for_each(|_| consumer.recv_message().unwrap().ack());
                1
            });
            assert_eq!(by_message, Counted::default(), "batches of {batch}");
        }

        assert_eq!(sent(Durability::Memory), Counted::default());
        assert_eq!(sent(Durability::NonPersistent), Counted::default());
        assert_eq!(leased(), Counted::default());
        assert_eq!(asynchronous(), Counted::default());
        assert_eq!(requests(), Counted::default());
        assert_eq!(jobs(), Counted::default());
        for bytes in [17_000, 300_000] {
            assert_eq!(queued(1, 3, bytes), Counted::default(), "{bytes} bytes");
        }
        // Queues that keep overflowing allocate the link to their next slots, but no slots and no bodies.
        let overflowing = queued(50, 40, 200);
        assert!(
            overflowing.allocations < 50 * 40 * 20 / 4,
            "{overflowing:?}"
        );

        // A table by topic id grows with every topic that ever existed, so it may hold only
        // pointers.
        let churn = churned(8_192);
        assert!(churn.largest <= 8_192 * 8, "{churn:?}");

        // Scheduling decides when pools grow, so this bound only rules out allocation per wake-up.
        let parked = threaded(5_000);
        assert!(parked.allocations < 50, "{parked:?}");
    });
}
