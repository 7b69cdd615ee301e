//! Idempotent sends.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use pelton::SubscriptionKind::Shared;
use pelton::diagnostics::Warning;
use pelton::error::{ReceiptError, SendError};
use pelton::producers::ID_BYTES_MAX;
use pelton::{Durability, Engine, Message, Position};

use crate::common::{LONG, memory, small};
use crate::fixture::Fixture;
use crate::silent_losses::{assert_logged, logged};
use crate::snapshot::Stats;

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
        (LONG, 655_361, "memory"),
    ] {
        let error = topic.set_id_window(time, ids).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    topic.set_id_window(LONG, 655_360).unwrap();
}

#[test]
fn a_shard_without_memory_refuses_new_ids_and_keeps_the_old() {
    let engine = Engine::in_memory().memory_limit(64 << 20).open().unwrap();
    let fill = |name: u32| {
        let mut producer = engine
            .topic(name.to_string())
            .open()
            .unwrap()
            .producer()
            .open()
            .unwrap();
        let send = |id: u32| {
            producer
                .send_message(Message::new(b"").id(&id.to_le_bytes()))
                .unwrap()
        };
        let receipts = Vec::from_iter((0..5_000).map(send));
        producer
            .flush()
            .map(|()| receipts.iter().all(|it| it.is_duplicate()))
    };
    let full = (0..100)
        .find(|&it| fill(it) == Err(ReceiptError::IdMemoryFull))
        .unwrap();
    assert_eq!(fill(0), Ok(true));
    let counters = engine.stats().unwrap().merged().counters;
    assert!((1..=5_000).contains(&counters.warnings(Warning::IdMemoryFull)));
    let idle = engine
        .topic("idle")
        .open()
        .unwrap()
        .sender()
        .open()
        .unwrap();
    idle.store(Message::new(b"").id(b"first")).unwrap();
    engine.delete_topic("0").unwrap();
    assert_eq!(fill(full), Ok(false));
}

#[test]
fn windows_of_partitions_that_exceed_the_room_are_logged_also_after_a_restart() {
    let set_windows = |ids| {
        logged(|| {
            let mut f = Fixture::new(Durability::Synced);
            let topic = f.engine.topic("p").begin_partitioned(4);
            let topic = f.driver.run_until(topic).unwrap();
            let set = topic.begin_set_id_window(LONG, ids);
            f.driver.run_until(set).unwrap();
            f.after_shutdown().run_briefly();
        })
    };
    assert_logged(&set_windows(163_840), &[]);
    let line: &[&str] = &["id_windows_too_large", "p-partition-", "set_id_window"];
    assert_logged(&set_windows(200_000), &[line, line]);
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
