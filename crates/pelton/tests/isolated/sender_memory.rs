//! The queues and the memory of a sender depend only on the threads that send.

use std::pin::pin;
use std::sync::Barrier;
use std::task::{Context, Waker};

use pelton::{Engine, InitialPosition, Message};

use crate::snapshot::Stats;
use crate::{ALLOCATOR, in_own_process};

const TASKS: u64 = 100_000;
const THREADS: usize = 4;

fn queues(engine: &Engine) -> usize {
    let shards = engine.stats().unwrap().shards;
    shards
        .iter()
        .flat_map(|it| &it.broker.topics)
        .map(|it| it.producers)
        .sum()
}

fn check_growth(what: &str, before: usize, bytes_max: usize) {
    let bytes = ALLOCATOR.live_bytes().saturating_sub(before);
    println!("{what}: {bytes} bytes");
    assert!(bytes <= bytes_max);
}

/// A quota holds the sends until all tasks exist, so nearly all of them wait for room at once.
fn many_tasks() {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    topic
        .create_subscription("s", InitialPosition::Earliest)
        .unwrap();
    topic
        .update_policy(|it| it.backlog_quota.limit_size = 1)
        .unwrap();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(THREADS).build().unwrap();
    let before = ALLOCATOR.live_bytes();
    let sender = topic.sender().open().unwrap();
    let tasks = Vec::from_iter((0..TASKS).map(|_| {
        let sender = sender.clone();
        runtime.spawn(async move { sender.store_async("job").await.unwrap() })
    }));
    runtime.block_on(runtime.spawn(async {})).unwrap();
    topic
        .update_policy(|it| *it = pelton::Policy::default())
        .unwrap();
    tasks
        .into_iter()
        .for_each(|it| _ = runtime.block_on(it).unwrap());
    assert_eq!(topic.subscriptions().unwrap()[0].backlog_messages, TASKS);
    assert!(queues(&engine) <= THREADS);

    // What remains after the drop is the topic's backlog.
    let with_sender = ALLOCATOR.live_bytes();
    check_growth("a sender and its backlog", before, 16 << 20);
    drop(sender);
    while queues(&engine) > 0 {}
    let bytes = with_sender.saturating_sub(ALLOCATOR.live_bytes());
    println!("the sender alone: {bytes} bytes");
    assert!(bytes <= THREADS << 20);
}

fn threads_that_come_and_go() {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine
        .topic("t")
        .durability(pelton::Durability::NonPersistent);
    let sender = topic.open_partitioned(2).unwrap().sender().open().unwrap();
    let barrier = Barrier::new(THREADS);
    let run = || {
        (0..2).for_each(|_| _ = sender.store("job").unwrap());
        barrier.wait();
    };
    let round = |_| {
        std::thread::scope(|scope| {
            for thread in [(); THREADS].map(|()| scope.spawn(run)) {
                thread.join().unwrap();
            }
        })
    };
    (0..10).for_each(round);
    let before = ALLOCATOR.live_bytes();
    (0..250).for_each(round);
    check_growth("1,000 threads", before, 256 << 10);
    assert_eq!(queues(&engine), 2 * THREADS);
}

/// The shard never runs, so the queue stays full.
fn cancelled_sends() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let sender = driver.run_until(topic.sender().queue(2).begin()).unwrap();
    let (message, context) = (
        Message::from("job").id(b"1"),
        &mut Context::from_waker(Waker::noop()),
    );
    while sender.try_send(message).is_ok() {}
    let mut patient = pin!(sender.send_async(message));
    let before = ALLOCATOR.live_bytes();
    for _ in 0..10_000 {
        assert!(patient.as_mut().poll(context).is_pending());
        assert!(pin!(sender.send_async(message)).poll(context).is_pending());
    }
    check_growth("10,000 cancelled sends", before, 16 << 10);
}

#[test]
fn tasks_clones_and_past_threads_keep_no_memory() {
    in_own_process(|| {
        many_tasks();
        threads_that_come_and_go();
        cancelled_sends();
    });
}
