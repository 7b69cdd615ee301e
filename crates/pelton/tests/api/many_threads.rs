//! Costs that must not grow with the number of threads, workers or partitions.

use std::pin::Pin;
use std::sync::{Arc, Barrier};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use pelton::Durability::{Memory, Synced, Written};
use pelton::consumers::Select;
use pelton::workers::{JobError, Stop};
use pelton::{Driver, Engine, InitialPosition, Producer, SharedConsumer, Topic};

use crate::common::{LONG, Wakes, small};

const MS: Duration = Duration::from_millis(1);

fn backlog_bytes(engine: &Engine, driver: &mut Driver) -> u64 {
    driver.run_until(engine.begin_memory()).unwrap()[0].backlog
}

fn send(producer: &mut Producer, driver: &mut Driver) {
    while producer.try_send([7; 1_000]).is_err() {
        driver.run_for(MS);
    }
}

/// Returns the memory of a stream after 256 further producers have each sent `count` messages.
fn backlog_beside_idle_producers(count: usize) -> u64 {
    let (engine, mut driver) = Engine::simulated(1).open().unwrap();
    let topic = driver
        .run_until(engine.topic("t").durability(Memory).begin())
        .unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let mut producers = [(); 257].map(|()| driver.run_until(topic.producer().begin()).unwrap());
    let (stream, idle) = producers.split_first_mut().unwrap();
    // Each of the others appends to another block of the stream.
    for producer in idle {
        (0..100).for_each(|_| send(stream, &mut driver));
        (0..count).for_each(|_| send(producer, &mut driver));
        for _ in 0..100 + count {
            driver
                .run_until(consumer.recv_message_async())
                .unwrap()
                .ack();
        }
    }
    driver.run_for(10 * MS);
    let metrics = driver.run_until(engine.begin_metrics()).unwrap();
    assert!(metrics.fast_paths().all(|it| it.send_fallback.is_none()));
    backlog_bytes(&engine, &mut driver)
}

#[test]
fn producers_that_have_become_idle_keep_no_block() {
    // The spares of a stream take about 1 MiB, and a block for each producer would take 18.
    let bytes = backlog_beside_idle_producers(1);
    assert!(bytes < 2 << 20, "{bytes}");
}

#[test]
fn producers_that_have_streamed_keep_blocks_within_a_budget() {
    let bytes = backlog_beside_idle_producers(100);
    assert!(bytes < 4_500 << 10, "{bytes}");
}

#[test]
fn the_queues_of_a_sender_stay_within_the_memory_limit_and_leave_room_for_other_topics() {
    const THREADS: usize = 64;
    let engine = Engine::in_memory().memory_limit(64 << 20).open().unwrap();
    let [full, other] = ["full", "other"].map(|name| {
        let topic = engine.topic(name).open().unwrap();
        topic
            .create_subscription("s", InitialPosition::Earliest)
            .unwrap();
        topic
            .update_policy(|it| it.backlog_quota.limit_size = 1)
            .unwrap();
        let sender = topic.sender().open().unwrap();
        sender.store("job").unwrap();
        (topic, sender)
    });
    let fill = |sender: &pelton::Sender| {
        sender.send("job").unwrap();
        1 + std::iter::from_fn(|| sender.try_send([7; 128].as_slice()).ok()).count()
    };
    let all_have_sent = Barrier::new(THREADS);
    let queued: usize = thread::scope(|scope| {
        let threads = [(); THREADS].map(|()| scope.spawn(|| (fill(&full.1), all_have_sent.wait())));
        threads.into_iter().map(|it| it.join().unwrap().0).sum()
    });
    // The limit has 7.7 MiB for messages on their way, and each slot counts 512 bytes.
    assert!((8_000..20_000).contains(&queued), "{queued}");
    assert!(fill(&other.1) > 500);

    full.0
        .update_policy(|it| it.backlog_quota.limit_size = -1)
        .unwrap();
    full.1.flush().unwrap();
    assert_eq!(
        full.0.subscriptions().unwrap()[0].backlog_messages,
        1 + queued as u64
    );
}

/// A future with a waker of its own, which is polled only if that was woken.
struct Task<'a, T>(Pin<Box<dyn Future<Output = T> + 'a>>, Arc<Wakes>);

impl<'a, T> Task<'a, T> {
    fn new(future: impl Future<Output = T> + 'a) -> Task<'a, T> {
        let mut task = Task(Box::pin(future), Arc::default());
        assert!(task.poll().is_pending());
        task
    }

    fn poll(&mut self) -> Poll<T> {
        (self.0.as_mut()).poll(&mut Context::from_waker(&Arc::clone(&self.1).into()))
    }
}

/// Runs the engine and the tasks for some milliseconds, and returns how often they were woken.
fn run(tasks: &mut [Task<'_, ()>], driver: &mut Driver) -> usize {
    let mut wake_ups = 0;
    for _ in 0..100 {
        for task in tasks.iter_mut() {
            while task.1.take() > 0 {
                wake_ups += 1;
                assert!(task.poll().is_pending());
            }
        }
        driver.run_for(MS / 10);
    }
    wake_ups
}

#[test]
fn a_job_with_priorities_wakes_no_more_of_many_workers_than_of_few() {
    let wake_ups = [4, 256].map(|workers| {
        let (engine, mut driver) = Engine::simulated(1).open().unwrap();
        let topics: [Topic; 2] = ["urgent", "bulk"].map(|it| {
            driver
                .run_until(engine.topic(it).durability(Written).begin())
                .unwrap()
        });
        let pools = topics
            .each_ref()
            .map(|it| driver.run_until(it.subscribe("s").begin_shared()).unwrap());
        let work = |mut pools: [SharedConsumer; 2]| async move {
            loop {
                Select::biased()
                    .recv_message_async(&mut pools)
                    .await
                    .unwrap()
                    .1
                    .ack();
            }
        };
        let mut tasks = Vec::from_iter((0..workers).map(|_| Task::new(work(pools.clone()))));
        run(&mut tasks, &mut driver);
        let mut wake_ups = 0;
        for topic in topics.iter().cycle().take(20) {
            let mut producer = driver.run_until(topic.producer().begin()).unwrap();
            producer.send("job").unwrap();
            wake_ups += run(&mut tasks, &mut driver);
            let subscriptions = driver.run_until(topic.begin_subscriptions()).unwrap();
            assert_eq!(subscriptions[0].backlog_messages, 0);
        }
        wake_ups
    });
    assert!(
        wake_ups[1] <= wake_ups[0] && wake_ups[0] <= 3 * 20,
        "{wake_ups:?}"
    );
}

#[test]
fn a_flush_is_not_woken_by_queues_that_it_does_not_wait_for() {
    let (engine, mut driver) = Engine::simulated(1).open().unwrap();
    let topic = driver
        .run_until(engine.topic("t").durability(Synced).begin_partitioned(2))
        .unwrap();
    let [held, flowing] = [0, 1].map(|it| {
        (0u8..)
            .find(|key| topic.partition_of([*key]) == it)
            .unwrap()
    });
    let sender = driver.run_until(topic.sender().begin()).unwrap();
    let store = |key: u8, driver: &mut Driver| {
        driver
            .run_until(sender.store_async(pelton::Message::from("job").key(&[key])))
            .unwrap();
    };
    let first = &topic.partitions()[0];
    driver
        .run_until(first.begin_create_subscription("s", InitialPosition::Earliest))
        .unwrap();
    let mut policy = pelton::Policy::default();
    policy.backlog_quota.limit_size = 1;
    driver
        .run_until(first.update_policy_async(|it| it.clone_from(&policy)))
        .unwrap();
    store(held, &mut driver);
    sender
        .try_send(pelton::Message::from("job").key(&[held]))
        .unwrap();

    let mut flushes = [(); 64].map(|()| Task::new(sender.flush_async()));
    (0..10).for_each(|_| store(flowing, &mut driver));
    assert!(flushes.iter().all(|it| it.1.take() == 0));
    driver
        .run_until(first.update_policy_async(|it| *it = pelton::Policy::default()))
        .unwrap();
    driver.run_for(100 * MS);
    assert!(
        flushes
            .iter_mut()
            .all(|it| it.1.take() == 1 && it.poll() == Poll::Ready(Ok(())))
    );
}

#[test]
fn workers_find_each_job_and_the_end_among_partitions_that_they_have_retired() {
    for durability in [Memory, Written] {
        let (engine, mut driver) = Engine::simulated(1).open_with_shards(2).unwrap();
        let topic = engine
            .topic("t")
            .durability(durability)
            .begin_partitioned(70);
        let topic = driver.run_until(topic).unwrap();
        let pool = driver
            .run_until(topic.subscribe("s").begin_shared())
            .unwrap();
        let (sender, mut workers) = (
            driver.run_until(topic.sender().begin()).unwrap(),
            [pool.clone(), pool],
        );
        for number in 0..500_u32 {
            let (key, worker) = (number.to_le_bytes(), &mut workers[number as usize / 3 % 2]);
            let mut next = Box::pin(worker.recv_message_async());
            // Every other job comes while its worker sleeps.
            if number % 2 == 0 {
                assert!(
                    next.as_mut()
                        .poll(&mut Context::from_waker(Waker::noop()))
                        .is_pending()
                );
            }
            driver
                .run_until(sender.store_async(pelton::Message::new(&key).key(&key)))
                .unwrap();
            let job = driver.run_until(next).unwrap();
            assert_eq!(job.payload(), key);
            job.ack();
            assert!(
                workers
                    .iter_mut()
                    .all(|it| it.try_recv().unwrap().is_none())
            );
        }
        driver.run_until(topic.begin_terminate()).unwrap();
        for worker in &mut workers {
            let end = driver.run_until(worker.recv_message_async());
            assert!(matches!(
                end,
                Err(pelton::error::RecvError::EndOfTopic { .. })
            ));
        }
    }
}

#[test]
fn jobs_that_keep_their_threads_all_start_on_a_runtime_with_enough_of_them() {
    const WORKERS: usize = 4;
    let dir = tempfile::tempdir().unwrap();
    let engine = small(dir.path()).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let workers = topic.workers("s").concurrency(WORKERS).open().unwrap();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(WORKERS).build().unwrap();
    let (all_run, stop) = (Arc::new(Barrier::new(WORKERS)), Stop::new());
    let (report, ended) = std::sync::mpsc::channel();
    let work = move |_| {
        let (all_run, report) = (Arc::clone(&all_run), report.clone());
        async move {
            all_run.wait();
            report
                .send(())
                .map_err(|_| JobError::from("the test has ended"))
        }
    };
    let running = runtime.spawn(workers.run_async_on(tokio::spawn, stop.clone(), work));
    let sender = topic.sender().open().unwrap();
    let all_start = (0..50).all(|_| {
        (0..WORKERS).for_each(|_| _ = sender.send("job").unwrap());
        (0..WORKERS).all(|_| ended.recv_timeout(LONG).is_ok())
    });
    if !all_start {
        // Dropping the runtime would wait for the jobs.
        runtime.shutdown_background();
        panic!("a job waits beside a free thread");
    }
    stop.stop();
    runtime.block_on(running).unwrap().unwrap();
}
