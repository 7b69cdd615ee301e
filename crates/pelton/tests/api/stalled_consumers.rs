//! A stalled consumer must not delay others.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use pelton::policy::Retention;
use pelton::{Durability, Engine, InitialPosition, Topic};

use crate::common::{LONG, Wakes, receive, stats_of};
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;
use crate::snapshot::Stats;
use crate::volume::volume;

/// Each entry occupies a 64 KiB block, so a full window needs twice the memory allowed for
/// deliveries.
const ENTRY_BYTES: usize = 40_000;
/// More than a full window.
const ENTRIES: usize = 1_500;

fn engine(directory: &tempfile::TempDir) -> Engine {
    let builder = Engine::builder(directory.path()).tail_bytes(1 << 20);
    builder.open().unwrap()
}

fn topic(engine: &Engine, name: &str) -> Topic {
    let topic = engine.topic(name).durability(Durability::Written);
    topic.open().unwrap()
}

#[test]
fn a_stalled_consumer_does_not_block_its_topic() {
    let directory = tempfile::tempdir().unwrap();
    let engine = engine(&directory);
    let topic = topic(&engine, "t");
    let mut slow = topic.subscribe("slow").open().unwrap();
    let mut fast = topic.subscribe("fast").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    for i in 0..ENTRIES {
        let receipt = producer.send(vec![i as u8; ENTRY_BYTES]).unwrap();
        assert!(receipt.wait_timeout(LONG).unwrap().is_some(), "entry {i}");
        let delivery = fast.recv_timeout(LONG).unwrap().expect("it is not delayed");
        assert_eq!(delivery.payload()[0], i as u8);
        delivery.ack();
    }
    // The memory limit paused it with permits left. Receiving resumes dispatch.
    let permits = stats_of(&engine, "t", "slow").consumers[0].available_permits;
    assert!(permits > 0, "{permits}");
    for i in 0..ENTRIES {
        let delivery = slow.recv_timeout(LONG).unwrap();
        let delivery = delivery.unwrap_or_else(|| panic!("entry {i} was not delivered"));
        assert_eq!(delivery.payload()[0], i as u8);
        delivery.ack();
    }
}

#[test]
fn a_stalled_backlog_consumer_does_not_block_other_reads() {
    let directory = tempfile::tempdir().unwrap();
    let engine = engine(&directory);
    let topic = topic(&engine, "t");
    drop(topic.subscribe("slow").open().unwrap());
    let backlog = topic.subscribe("fast");
    drop(backlog.initial(InitialPosition::Earliest).open().unwrap());
    let mut producer = topic.producer().open().unwrap();
    for i in 0..ENTRIES {
        producer.send(vec![i as u8; ENTRY_BYTES]).unwrap();
    }
    producer.flush().unwrap();
    let slow = topic.subscribe("slow").open().unwrap();
    // Its ring fills up with entries read from disk.
    std::thread::sleep(std::time::Duration::from_secs(1));
    let mut fast = topic.subscribe("fast").open().unwrap();
    for i in 0..ENTRIES {
        let delivery = fast.recv_timeout(LONG).unwrap();
        let delivery = delivery.unwrap_or_else(|| panic!("entry {i} was not delivered"));
        assert_eq!(delivery.payload()[0], i as u8);
        delivery.ack();
    }
    drop(slow);
}

#[test]
fn stalled_readers_of_a_memory_topic_block_no_producer_and_hold_a_bounded_amount() {
    const LIMIT: usize = 8 << 20;
    for (bytes, per_reader) in [
        volume((8_000, 625), (2_000, 2_500)),
        (60_000, 100),
        (500_000, 12),
    ] {
        let builder = Engine::in_memory().memory_backlog_bytes(LIMIT as u64);
        let engine = builder.shards(1).open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        let retention = Retention {
            retention_time_in_minutes: -1,
            retention_size_in_mb: -1,
        };
        topic.update_policy(|it| it.retention = retention).unwrap();
        let mut working = topic.subscribe("working").open().unwrap();
        let mut producer = topic.producer().open().unwrap();
        let mut readers = Vec::new();
        for round in 0..8_u8 {
            readers.push(topic.reader(InitialPosition::Latest).open().unwrap());
            for index in 0..per_reader {
                let receipt = producer.send(vec![round; bytes]).unwrap();
                let position = receipt.wait_timeout(LONG).unwrap();
                assert!(
                    position.is_some(),
                    "{bytes} bytes: entry {index} of round {round}"
                );
                receive(&mut working, 1);
            }
        }
        let backlog = engine.memory().unwrap()[0].backlog;
        assert!(backlog < 2 * LIMIT as u64, "{bytes} bytes: {backlog}");
        // What a reader has prefetched stays readable.
        assert_eq!(readers[0].read().unwrap().payload(), vec![0; bytes]);
    }
}

#[test]
fn stalled_readers_cost_a_non_persistent_topic_no_send_and_hold_a_bounded_amount() {
    const LIMIT: u64 = 8 << 20;
    let sizes = [(2_000, 1_100), (60_000, 100), (500_000, 12)];
    for stalled in [Durability::Memory, Durability::NonPersistent] {
        for (bytes, per_reader) in sizes {
            let builder = Engine::in_memory().memory_backlog_bytes(LIMIT);
            let (engine, mut driver) = builder.shards(1).open_driven().unwrap();
            let run = async {
                let open = |name, durability| engine.topic(name).durability(durability).begin();
                let topic = open("stalled", stalled).await.unwrap();
                let live = open("live", Durability::NonPersistent).await.unwrap();
                let mut working = live.subscribe("s").begin().await.unwrap();
                let mut filler = topic.producer().begin().await.unwrap();
                let mut producer = live.producer().begin().await.unwrap();
                let mut readers = Vec::new();
                for round in 0..12_u8 {
                    let reader = topic.reader(InitialPosition::Latest).begin();
                    readers.push(reader.await.unwrap());
                    for _ in 0..per_reader {
                        let _ = filler.send(vec![round; bytes]).unwrap().await;
                    }
                    let sent = producer.send(vec![round; 100_000]).unwrap().await;
                    engine.begin_stats().await.unwrap();
                    let received = working.try_recv().unwrap().map(|it| it.payload()[0]);
                    assert_eq!(received, Some(round), "{stalled:?}, {bytes}: {sent:?}");
                }
                let backlog = engine.begin_memory().await.unwrap()[0].backlog;
                assert!(backlog < 2 * LIMIT, "{stalled:?}, {bytes}: {backlog}");
            };
            driver.run_until(run);
        }
    }
}

#[test]
fn stalled_clones_of_a_pool_keep_at_most_one_block_each() {
    /// Each entry has a block of its own.
    const BYTES: u64 = 500_000;
    let (engine, mut driver) = Engine::simulated(1).open().unwrap();
    let topic = engine.topic("t").durability(Durability::Memory);
    let topic = driver.run_until(topic.begin_partitioned(3)).unwrap();
    let pool = driver.run_until(topic.subscribe("s").begin_shared());
    let mut clones = vec![pool.unwrap(); 8];
    for clone in &mut clones {
        for partition in topic.partitions().iter().cycle().take(6) {
            let mut producer = driver.run_until(partition.producer().begin()).unwrap();
            driver
                .run_until(producer.send(vec![0; BYTES as usize]).unwrap())
                .unwrap();
        }
        (0..6).for_each(|_| driver.run_until(clone.recv_async()).unwrap().ack());
    }
    let mut used = || {
        driver.run_for(LONG);
        driver.run_until(engine.begin_memory()).unwrap()[0].backlog
    };
    let stalled = used();
    assert!(clones.iter_mut().all(|it| it.try_recv().unwrap().is_none()));
    let waiting = used();
    drop(clones);
    assert!(waiting < used() + BYTES, "a waiting clone keeps a block");
    // A block is somewhat larger than its entry.
    assert!(stalled < 8 * BYTES * 3 / 2, "{stalled}");
    assert!(stalled > waiting + BYTES, "kept blocks are not counted");
}

#[test]
fn a_worker_that_has_slept_since_before_memory_became_short_gets_its_job() {
    let world = Engine::simulated(1).memory_backlog_bytes(8 << 20);
    let (engine, mut driver) = world.open().unwrap();
    let [(jobs, mut producer), (other, mut filler)] = ["jobs", "other"].map(|name| {
        let topic = driver
            .run_until(engine.topic(name).durability(Durability::Memory).begin())
            .unwrap();
        let producer = driver.run_until(topic.producer().begin()).unwrap();
        (topic, producer)
    });
    let mut busy = driver
        .run_until(jobs.subscribe("s").begin_shared())
        .unwrap();
    let (mut sleeper, wakes) = (busy.clone(), Arc::<Wakes>::default());
    let (mut first, mut second) = (pin!(busy.recv_async()), pin!(sleeper.recv_async()));
    for (future, waker) in [
        (&mut first, Waker::noop()),
        (&mut second, &wakes.clone().into()),
    ] {
        assert!(
            future
                .as_mut()
                .poll(&mut Context::from_waker(waker))
                .is_pending()
        );
    }
    producer.send("first").unwrap();
    let _running = driver.run_until(first).unwrap();

    let sink = other
        .subscribe("sink")
        .begin_handler(|_| pelton::Verdict::Ack);
    let _sink = driver.run_until(sink).unwrap();
    let mut stalled = Vec::new();
    for _ in 0..8 {
        stalled.push(
            driver
                .run_until(other.reader(InitialPosition::Latest).begin())
                .unwrap(),
        );
        for _ in 0..12 {
            driver
                .run_until(filler.send(vec![0; 500_000]).unwrap())
                .unwrap();
        }
    }
    assert_eq!(wakes.take(), 0);
    driver
        .run_until(producer.send(vec![0; 500_000]).unwrap())
        .unwrap();
    driver.run_for(LONG);
    assert_eq!(
        wakes.take(),
        1,
        "{:?}",
        driver.run_until(engine.begin_explain())
    );
    assert_eq!(driver.run_until(second).unwrap().payload().len(), 500_000);
}

#[test]
fn a_stalled_clone_keeps_no_later_block_of_the_shared_tail() {
    let mut f = Fixture::new(Durability::Memory);
    let opening = f.topic.subscribe("s").begin_shared();
    let mut stalled = f.driver.run_until(opening).unwrap();
    let mut working = stalled.clone();
    let [before, after] = [&mut stalled, &mut working].map(|clone| {
        for _ in 0..2_000 {
            f.producer.send([0; 10_000]).unwrap();
            f.driver.run_until(clone.recv_async()).unwrap().ack();
        }
        f.driver.run_for(LONG);
        f.driver.run_until(f.engine.begin_memory()).unwrap()[0].backlog
    });
    assert!(after <= before + (1 << 20), "{before} and {after}");
}
