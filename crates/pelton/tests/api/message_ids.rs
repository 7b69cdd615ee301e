//! Idempotent sends.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use pelton::SubscriptionKind::Shared;
use pelton::error::{ReceiptError, SendError};
use pelton::producers::ID_BYTES_MAX;
use pelton::simulation::Simulation;
use pelton::{Driver, Durability, Engine, Message, Position, Producer};

use crate::common::{LONG, memory, small};
use crate::fixture::Fixture;
use crate::silent_losses::{assert_logged, logged};
use crate::volume::volume;

fn send(f: &mut Fixture, id: &str) -> (Position, bool) {
    let message = Message::new(id.as_bytes()).id(id.as_bytes());
    let mut receipt = f.producer.send_message(message).unwrap();
    (
        f.driver.run_until(&mut receipt).unwrap(),
        receipt.is_duplicate(),
    )
}

#[test]
fn an_id_is_remembered_within_its_window() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut f = Fixture::new(durability);
        let mut consumer = f.join(Shared, |it| it);
        f.driver
            .run_until(f.topic.begin_set_id_window(LONG, 2))
            .unwrap();
        f.send("pp");
        let (first, _) = send(&mut f, "9");
        assert!(!send(&mut f, "1").1);
        assert_eq!(send(&mut f, "9"), (first, true));
        send(&mut f, "5");
        let (second, _) = send(&mut f, "9");
        assert_eq!(f.read(&mut consumer), "pp9159");
        if durability == Durability::Synced {
            f = f.after_power_cut();
        }
        assert_eq!(send(&mut f, "9"), (second, true));
        assert!(!send(&mut f, "1").1);
        f.driver.run_for(LONG);
        assert!(!send(&mut f, "1").1);
    }
}

#[test]
fn an_id_survives_a_power_cut_exactly_if_its_message_does() {
    for step in 0..12 {
        let mut f = Fixture::new(Durability::Synced);
        drop(f.join(Shared, |it| it));
        f.producer
            .send_message(Message::new(b"a").id(b"a"))
            .unwrap();
        f.driver.run_for(Duration::from_micros(20 << step));
        let mut f = f.after_power_cut();
        send(&mut f, "a");
        assert_eq!(f.stats().backlog_messages, 1);
    }
}

#[test]
fn ids_outlive_their_segments_and_follow_moves() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = None;
    for run in 0..3 {
        let engine = small(dir.path()).shards(2).open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        let mut producer = topic.producer().open().unwrap();
        let send = |id: u32| {
            producer
                .send_message(Message::new(&[0; 500]).id(&id.to_le_bytes()))
                .unwrap()
        };
        let receipts = Vec::from_iter((0..5_000).rev().map(send));
        let positions = Vec::from_iter(receipts.iter().map(|it| it.wait().unwrap()));
        assert!(receipts.iter().all(|it| it.is_duplicate() == (run > 0)));
        assert_eq!(*first.get_or_insert(positions.clone()), positions);
        if run == 1 {
            engine
                .move_topic("t", 1 - topic.shard() as u32, "test")
                .unwrap();
        }
        assert!(engine.shutdown(LONG).clean);
    }
}

#[test]
fn a_resend_without_a_key_reaches_the_same_partition() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(3).unwrap();
    let sender = topic.sender().open().unwrap();
    let receipts = [0; 3].map(|_| sender.send(Message::new(b"").id(b"a")).unwrap());
    sender.flush().unwrap();
    assert_eq!(receipts.map(|it| it.is_duplicate()), [false, true, true]);
}

#[test]
fn bad_ids_and_windows_are_refused() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    for id in [&[][..], &[0; ID_BYTES_MAX + 1]] {
        let sent = producer.send_message(Message::new(b"").id(id));
        assert!(matches!(sent, Err(SendError::InvalidId { bytes, .. }) if bytes == id.len()));
    }
    let sent = producer.send_batch([Message::new(b""), Message::new(b"").id(b"a")]);
    assert!(matches!(sent, Err(SendError::IdInBatch { .. })));
    assert_eq!(producer.sent(), 0);
    for (time, ids, cause) in [
        (Duration::ZERO, 1, "zero"),
        (LONG, 0, "zero"),
        (LONG, 3_072_001, "memory"),
    ] {
        let error = topic.set_id_window(time, ids).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    topic.set_id_window(LONG, 3_072_000).unwrap();
}

/// Sends some ids in bursts, and returns how many were new, duplicates and refused.
fn send_all(driver: &mut Driver, producer: &mut Producer, ids: Range<u32>) -> [u32; 3] {
    let mut counts = [0; 3];
    for first in ids.clone().step_by(100) {
        let burst = (first..ids.end.min(first + 100)).map(u32::to_le_bytes);
        let send = |id: [u8; 4]| producer.send_message(Message::new(b"").id(&id)).unwrap();
        for mut receipt in Vec::from_iter(burst.map(send)) {
            counts[match driver.run_until(&mut receipt) {
                Ok(_) => usize::from(receipt.is_duplicate()),
                Err(error) => {
                    assert_eq!(error, ReceiptError::IdMemoryFull);
                    2
                }
            }] += 1;
        }
        driver.run_for(Duration::from_micros(10));
    }
    counts
}

fn open_producer(f: &mut Fixture, name: &str) -> Producer {
    let topic = f.engine.topic(name).durability(Durability::Memory).begin();
    let topic = f.driver.run_until(topic).unwrap();
    f.driver.run_until(topic.producer().begin()).unwrap()
}

#[test]
fn a_time_is_kept_for_any_number_of_ids_and_a_gauge_shows_the_oldest() {
    const IDS: u32 = 12_000;
    for (time, seconds) in [(None, 600), (Some(Duration::from_hours(24)), 24 * 3_600)] {
        let mut f = Fixture::new(Durability::Synced);
        if let Some(time) = time {
            f.driver.run_until(f.topic.begin_set_id_time(time)).unwrap();
        }
        assert_eq!(
            send_all(&mut f.driver, &mut f.producer, 0..IDS),
            [IDS, 0, 0]
        );
        f.driver.run_for(Duration::from_secs(seconds - 10));
        let mut f = f.after_power_cut();
        let page = f.driver.run_until(f.engine.begin_metrics()).unwrap();
        let page = page.to_prometheus();
        let (_, age) = page
            .split_once("pelton_topic_oldest_id_age_seconds{")
            .unwrap();
        let age: f64 = age.split([' ', '\n']).nth(1).unwrap().parse().unwrap();
        assert!((seconds - 10..seconds).contains(&(age as u64)), "{age}");
        assert_eq!(
            send_all(&mut f.driver, &mut f.producer, 0..IDS),
            [0, IDS, 0]
        );
        f.driver.run_for(Duration::from_secs(20));
        assert_eq!(send_all(&mut f.driver, &mut f.producer, 0..10), [10, 0, 0]);
    }
}

/// The quick run has a fiftieth of the default memory.
#[test]
fn the_topics_of_a_shard_share_room_for_3_million_ids() {
    let (divisor, bytes) = volume((50, Some(2 << 20)), (1, None));
    for topics in [1, 40] {
        let world = bytes
            .into_iter()
            .fold(Engine::simulated(1), Simulation::id_bytes);
        let mut f = Fixture::open(world, Durability::Memory);
        let open = |it: u32| {
            let topic = f
                .engine
                .topic(it.to_string())
                .durability(Durability::NonPersistent);
            let topic = f.driver.run_until(topic.begin()).unwrap();
            f.driver.run_until(topic.producer().begin()).unwrap()
        };
        let mut producers = Vec::from_iter((0..topics).map(open));
        let each = 3_000_000 / divisor / topics;
        for first in (0..each).step_by(500) {
            for producer in &mut producers {
                assert_eq!(
                    send_all(&mut f.driver, producer, first..first + 500),
                    [500, 0, 0]
                );
            }
        }
        for producer in &mut producers {
            assert_eq!(send_all(&mut f.driver, producer, 0..100), [0, 100, 0]);
        }
        let memory = f.driver.run_until(f.engine.begin_memory()).unwrap();
        assert!(
            memory[0].tracking <= (100 << 20) / u64::from(divisor),
            "{memory:?}"
        );
    }
}

#[test]
fn a_full_room_refuses_the_largest_topic_and_names_the_remedies() {
    let lines = logged(|| {
        let mut f = Fixture::open(Engine::simulated(1).id_bytes(320 << 10), Durability::Memory);
        let mut other = open_producer(&mut f, "other");
        assert_eq!(send_all(&mut f.driver, &mut other, 0..1_000), [1_000, 0, 0]);
        // The shard can take 100 ms to see appended ids, and a block holds more of them than this tiny reserve.
        let burst = |at: u32| {
            f.driver.run_for(Duration::from_millis(200));
            send_all(&mut f.driver, &mut f.producer, at * 100..(at + 1) * 100)[0]
        };
        let stored: u32 = (0..90).map(burst).sum();
        assert!((8_000..8_700).contains(&stored), "{stored}");
        assert_eq!(
            send_all(&mut f.driver, &mut f.producer, 0..100),
            [0, 100, 0]
        );
        assert_eq!(
            send_all(&mut f.driver, &mut other, 900..1_300),
            [300, 100, 0]
        );
        // The first remedy.
        let shorten = f.topic.begin_set_id_time(Duration::from_secs(1));
        f.driver.run_until(shorten).unwrap();
        f.driver.run_for(Duration::from_secs(1));
        assert_eq!(
            send_all(&mut f.driver, &mut f.producer, 0..100),
            [100, 0, 0]
        );
    });
    let remedies = ["set_id_time", "set_id_window", "memory"];
    assert_logged(&lines, &[&[&["id_memory_full"], &remedies[..]].concat()]);
    let error = ReceiptError::IdMemoryFull.to_string();
    assert!(remedies.iter().all(|it| error.contains(it)), "{error}");
}

#[test]
fn appended_ids_leave_their_window_by_count_and_by_time() {
    let mut f = Fixture::new(Durability::Memory);
    f.driver
        .run_until(f.topic.begin_set_id_window(LONG, 300))
        .unwrap();
    let mut appended = 0;
    for id in 0..1_000 {
        let id = id.to_string();
        let receipt = f
            .producer
            .send_message(Message::from("a").id(id.as_bytes()));
        let receipt = receipt.unwrap();
        match receipt.try_get() {
            Some(_) => appended += 1,
            None => _ = f.driver.run_until(receipt).unwrap(),
        }
    }
    assert!(appended > 950, "{appended}");
    assert_eq!(
        ["700", "999", "699", "700"].map(|it| send(&mut f, it).1),
        [true, true, false, false]
    );
    f.driver.run_for(LONG);
    assert_eq!(["999", "999"].map(|it| send(&mut f, it).1), [false, true]);
}

#[test]
fn threads_that_race_with_the_same_ids_store_each_once() {
    const IDS: u32 = 20_000;
    let dir = tempfile::tempdir().unwrap();
    let engine = small(dir.path()).open().unwrap();
    for durability in [Durability::Memory, Durability::Synced] {
        let topic = engine
            .topic(format!("{durability:?}"))
            .durability(durability);
        let topic = topic.open().unwrap();
        topic.set_id_window(LONG, IDS).unwrap();
        let mut consumer = topic.subscribe("s").open().unwrap();
        let (sender, next) = (topic.sender().open().unwrap(), AtomicU32::new(0));
        // One number in 50 repeats the id before it, which another thread may be sending just then.
        let send_all = || {
            let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            let ids = numbers
                .take_while(|&it| it < IDS)
                .map(|it| it - u32::from(it % 50 == 49));
            let send = |id: u32| {
                let bytes = id.to_le_bytes();
                (id, sender.send(Message::new(&bytes).id(&bytes)).unwrap())
            };
            let receipts = Vec::from_iter(ids.map(send));
            Vec::from_iter(
                receipts
                    .into_iter()
                    .map(|(id, it)| (id, it.wait().unwrap())),
            )
        };
        let (sent, received) = std::thread::scope(|scope| {
            let threads = [(); 4].map(|()| scope.spawn(send_all));
            let received = (0..IDS - IDS / 50).map(|_| {
                let message = consumer.recv_message().unwrap();
                let id = u32::from_le_bytes(message.payload().try_into().unwrap());
                ((id, message.position()), message.ack()).0
            });
            let received = BTreeMap::from_iter(received);
            (threads.map(|it| it.join().unwrap()).concat(), received)
        });
        assert!(
            sent.iter()
                .all(|(id, position)| received.get(id) == Some(position))
        );
        consumer.flush_acks().unwrap();
        assert_eq!(topic.subscriptions().unwrap()[0].backlog_messages, 0);
    }
}
