//! A stalled consumer must not delay others.

use pelton::{Durability, Engine, InitialPosition, Retention, Topic};

use crate::common::{LONG, receive, stats_of};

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
    for (bytes, per_reader) in [(2_000, 2_500), (60_000, 100), (500_000, 12)] {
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
