//! Async calls return to their executor even if they never have to wait.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Poll, Waker};

use pelton::simulation::ManualClock;
use pelton::threading::Clock;
use pelton::{Consumer, Driver, Engine, InitialPosition, Producer, Topic};

use crate::common::Wakes;

const BACKLOG: usize = 1_000;
/// The operations between two yields while the clock stands still.
const SLICE: usize = 128;

struct Driven {
    topic: Topic,
    producer: Producer,
    driver: Driver,
    clock: ManualClock,
    engine: Engine,
}

impl Driven {
    fn new() -> Driven {
        let (engine_clock, clock) = Clock::manual();
        let builder = Engine::in_memory().clock(engine_clock);
        let (engine, mut driver) = builder.open_driven().unwrap();
        let topic = driver.run_until(engine.topic("t").begin()).unwrap();
        Driven {
            producer: driver.run_until(topic.producer().begin()).unwrap(),
            topic,
            driver,
            clock,
            engine,
        }
    }

    /// Returns consumers whose whole backlog is ready to be received.
    fn backlogged<const N: usize>(&mut self) -> [Consumer; N] {
        let consumers = std::array::from_fn(|index| {
            let subscribe = self.topic.subscribe(index.to_string());
            self.driver.run_until(subscribe.begin()).unwrap()
        });
        self.fill();
        consumers
    }

    fn fill(&mut self) {
        (0..BACKLOG).for_each(|_| drop(self.producer.send("x").unwrap()));
        while self.driver.run_once().items > 0 {}
    }
}

/// Runs `operation` [`BACKLOG`] times in one task, and returns the most that one poll completed.
fn longest_poll(mut operation: impl AsyncFnMut()) -> usize {
    let done = AtomicUsize::new(0);
    let mut task = pin!(async {
        for _ in 0..BACKLOG {
            operation().await;
            done.fetch_add(1, SeqCst);
        }
    });
    let (wakes, mut longest) = (Arc::new(Wakes::default()), 0);
    let waker = Waker::from(Arc::clone(&wakes));
    loop {
        let polled = task.as_mut().poll(&mut Context::from_waker(&waker));
        longest = longest.max(done.swap(0, SeqCst));
        if polled.is_ready() {
            return longest;
        }
        assert!(wakes.take() > 0, "a task that yields must be woken");
    }
}

#[test]
fn a_receive_loop_yields_and_loses_nothing() {
    let mut driven = Driven::new();
    let [mut consumer] = driven.backlogged();
    let mut last = None;
    let longest = longest_poll(async || {
        let delivery = consumer.recv_async().await.unwrap();
        assert!(last.replace(delivery.position()) < Some(delivery.position()));
        delivery.ack();
    });
    assert_eq!(longest, SLICE);
    assert!(consumer.try_recv().unwrap().is_none());
}

#[test]
fn slow_work_yields_sooner() {
    let mut driven = Driven::new();
    let [mut consumer] = driven.backlogged();
    let mut now_ns = 0;
    let longest = longest_poll(async || {
        consumer.recv_async().await.unwrap().ack();
        now_ns += 20_000;
        driven.clock.set_ns(now_ns);
    });
    assert_eq!(longest, 4);
}

#[test]
fn async_workers_share_one_slice_however_many_they_are() {
    for (workers, job_ns, most) in [(1, 0, SLICE), (256, 0, SLICE), (256, 20_000, 4)] {
        let mut driven = Driven::new();
        let workers = driven.topic.workers("s").concurrency(workers).begin();
        let workers = driven.driver.run_until(workers).unwrap();
        driven.fill();
        let (done, clock) = (AtomicUsize::new(0), &driven.clock);
        let mut running = pin!(workers.run_async(std::future::pending::<()>(), async |_| {
            clock.set_ns(job_ns * (done.fetch_add(1, SeqCst) as u64 + 1));
            Ok::<(), String>(())
        }));
        let (mut context, mut longest) = (Context::from_waker(Waker::noop()), 0);
        for _ in 0..2 * BACKLOG {
            let before = done.load(SeqCst);
            assert!(running.as_mut().poll(&mut context).is_pending());
            longest = longest.max(done.load(SeqCst) - before);
            driven.driver.run_once();
        }
        assert_eq!(done.load(SeqCst), BACKLOG);
        assert!(longest <= most, "{longest}");
    }
}

#[test]
fn a_task_that_selects_over_async_workers_and_a_consumer_yields() {
    let mut driven = Driven::new();
    let idle = driven.driver.run_until(driven.engine.topic("idle").begin());
    let workers = idle.unwrap().workers("s").begin();
    let workers = driven.driver.run_until(workers).unwrap();
    let [mut consumer] = driven.backlogged();
    let work = async |_| Ok::<(), String>(());
    let mut running = pin!(workers.run_async(std::future::pending::<()>(), work));
    let longest = longest_poll(async || {
        let select = poll_fn(|context| {
            assert!(running.as_mut().poll(context).is_pending());
            consumer.poll_recv(context)
        });
        select.await.unwrap().ack();
    });
    assert_eq!(longest, SLICE);
}

#[test]
fn a_reader_yields() {
    let mut driven = Driven::new();
    let reader = driven.topic.reader(InitialPosition::Latest).begin();
    let mut reader = driven.driver.run_until(reader).unwrap();
    let [_keeps_the_entries] = driven.backlogged();
    let longest = longest_poll(async || drop(reader.read_async().await.unwrap()));
    assert_eq!(longest, SLICE);
}

#[cfg(feature = "stream")]
#[test]
fn a_stream_yields() {
    use futures_core::Stream;

    let mut driven = Driven::new();
    let [consumer] = driven.backlogged();
    let mut stream = consumer.into_message_stream();
    let longest = longest_poll(async || {
        let next = poll_fn(|context| std::pin::Pin::new(&mut stream).poll_next(context));
        next.await.unwrap().unwrap().ack();
    });
    assert_eq!(longest, SLICE);
}

#[test]
fn a_partitioned_consumer_yields() {
    let engine = crate::common::memory();
    let topic = engine.topic("t").open_partitioned(2).unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let sender = topic.sender().open().unwrap();
    (0..BACKLOG).for_each(|_| drop(sender.send("x").unwrap()));
    for partition in topic.partitions() {
        let is_sent =
            |it: &pelton::stats::SubscriptionStats| it.delivered_messages == BACKLOG as u64 / 2;
        crate::common::eventually(&engine, (partition.name(), "s"), is_sent);
    }
    crate::common::some_turns(&engine);
    let longest = longest_poll(async || consumer.recv_async().await.unwrap().ack());
    assert!(longest <= SLICE, "{longest}");
}

#[test]
fn send_loops_yield() {
    let loops: [fn(&mut Producer) -> usize; 4] = [
        |it| longest_poll(async || drop(it.send_async("x").await.unwrap())),
        |it| longest_poll(async || drop(it.send_batch_async(["x"]).await.unwrap())),
        |it| longest_poll(async || it.ready().await.unwrap()),
        |it| longest_poll(async || it.flush_async().await.unwrap()),
    ];
    for send_loop in loops {
        assert_eq!(send_loop(&mut Driven::new().producer), SLICE);
    }
}

#[test]
fn a_send_yields_only_once_although_another_task_uses_its_sender() {
    let mut driven = Driven::new();
    let sender = driven.topic.sender().begin();
    let sender = driven.driver.run_until(sender).unwrap();
    drop(driven.driver.run_until(sender.send_async("x")).unwrap());
    let [busy, other] = [(); 2].map(|()| Waker::from(Arc::new(Wakes::default())));
    let [mut busy, mut other] = [&busy, &other].map(Context::from_waker);
    let mut spend_slice = |context: &mut Context<'_>| {
        // The first call may be the one after a yield.
        let _ = pin!(driven.producer.ready()).poll(context);
        while pin!(driven.producer.ready()).poll(context).is_ready() {}
    };

    spend_slice(&mut busy);
    let mut send = pin!(sender.send_async("x"));
    assert!(send.as_mut().poll(&mut other).is_pending());
    assert!(pin!(sender.send_async("x")).poll(&mut busy).is_ready());
    spend_slice(&mut busy);
    assert!(send.poll(&mut other).is_ready());
}

#[test]
fn a_task_that_selects_over_several_consumers_yields_and_keeps_their_priority() {
    let mut driven = Driven::new();
    let idle = driven.topic.subscribe("idle").manual_permits().begin();
    let idle = driven.driver.run_until(idle).unwrap();
    let [first, second, third] = driven.backlogged();
    let mut consumers = [idle, first, second, third];
    let longest = longest_poll(async || {
        let select = poll_fn(|context| {
            let mut polls = consumers.iter_mut().map(|it| it.poll_recv(context));
            match polls.position(|polled| polled.map_ok(|it| it.ack()).is_ready()) {
                Some(index) => Poll::Ready(index),
                None => Poll::Pending,
            }
        });
        assert_eq!(select.await, 1);
    });
    assert_eq!(longest, SLICE);
}

#[test]
fn backlogged_tasks_take_turns_on_tokio() {
    let mut driven = Driven::new();
    let consumers: [Consumer; 3] = driven.backlogged();
    let (sender, order) = std::sync::mpsc::channel();
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(async {
        let tasks = consumers.map(|mut consumer| {
            let sender = sender.clone();
            tokio::spawn(async move {
                for _ in 0..BACKLOG {
                    consumer.recv_async().await.unwrap().ack();
                    sender.send(consumer.subscription().to_owned()).unwrap();
                }
            })
        });
        for task in tasks {
            task.await.unwrap();
        }
    });
    let order = Vec::from_iter(order.try_iter());
    assert_eq!(order.len(), 3 * BACKLOG);
    let mut received = [0; 3];
    for task in order {
        received[task.parse::<usize>().unwrap()] += 1;
        let lead = received.iter().max().unwrap() - received.iter().min().unwrap();
        // The first task gets two slices, because the others start by yielding.
        assert!(lead <= 2 * SLICE, "{received:?}");
    }
}
