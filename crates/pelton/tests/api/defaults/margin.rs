//! Sends leave the last part of the disk to the program, and to what drains a backlog.

use std::time::Duration;

use pelton::Durability::Synced;
use pelton::error::{ReceiptError, SendError};
use pelton::workers::JobError;
use pelton::{Engine, InitialPosition, Verdict};

use crate::fixture::Fixture;

const ROOM_BYTES: u64 = 10 << 20;
const PAYLOAD: [u8; 16_000] = [0; 16_000];

/// Returns the number of messages that were stored before the first refusal.
fn fill(f: &mut Fixture) -> u64 {
    for stored in 0..ROOM_BYTES / PAYLOAD.len() as u64 {
        let receipt = f.producer.send(PAYLOAD).unwrap();
        if let Err(error) = f.driver.run_until(receipt) {
            assert_eq!(error, ReceiptError::DiskFull);
            let refused = f.producer.send(PAYLOAD);
            assert!(matches!(refused, Err(SendError::DiskFull { .. })));
            return stored;
        }
    }
    panic!("the backlog has reached the margin");
}

#[test]
fn sends_stop_at_the_margin_and_a_handler_drains_their_backlog_through_it() {
    let world = Engine::simulated(1);
    world.limit_disk_of(0, ROOM_BYTES);
    let mut f = Fixture::open(world, Synced);
    let out = f.driver.run_until(f.engine.topic("out").begin()).unwrap();
    for topic in [&f.topic, &out] {
        let created = topic.begin_create_subscription("s", InitialPosition::Earliest);
        f.driver.run_until(created).unwrap();
    }
    let mut stored = fill(&mut f);
    assert!(stored > 200, "{stored}");
    for _ in 0..3 {
        f = f.after_kill();
        stored += fill(&mut f);
    }
    assert!(stored * (PAYLOAD.len() as u64) < ROOM_BYTES - (2 << 20));

    // The outputs are twice as large as the backlog, so they need the margin.
    let out = f.driver.run_until(f.engine.topic("out").begin()).unwrap();
    let mut to = f.driver.run_until(out.begin_forwarder()).unwrap();
    let handler = f.topic.subscribe("s").begin_handler(move |entry| {
        (0..2).for_each(|_| entry.forward_entry(&mut to).unwrap());
        Verdict::Ack
    });
    let _guard = f.driver.run_until(handler).unwrap();
    f.driver.run_for(Duration::from_secs(5));
    let rows = f.driver.run_until(out.begin_subscriptions()).unwrap();
    assert_eq!(rows[0].backlog_entries, 2 * stored);
    assert!(matches!(
        f.producer.send("x"),
        Err(SendError::DiskFull { .. })
    ));

    let mut consumer = f.driver.run_until(out.subscribe("s").begin()).unwrap();
    for _ in 0..2 * stored {
        f.driver.run_until(consumer.recv_async()).unwrap().ack();
    }
    f.driver.run_for(Duration::from_secs(5));
    f.send("a");
}

#[test]
fn workers_drain_a_backlog_at_the_margin_with_plain_sends() {
    let world = Engine::simulated(2);
    world.limit_disk_of(0, ROOM_BYTES);
    let mut f = Fixture::open(world, Synced);
    let out = f.driver.run_until(f.engine.topic("out").begin()).unwrap();
    let sender = f.driver.run_until(out.sender().begin()).unwrap();
    let stored = fill(&mut f);
    let workers = f.driver.run_until(f.topic.workers("s").begin()).unwrap();
    let stop = f.world.sleep(Duration::from_secs(10));
    let running = workers.run_async(stop, async |job| {
        sender.send_async(job.payload()).await?;
        Ok::<(), JobError>(())
    });
    let report = f.driver.run_until(running).unwrap();
    assert_eq!((report.succeeded, report.failed), (stored, 0));
}

#[test]
fn a_reader_frees_the_disk_at_its_margin_at_once() {
    let world = Engine::simulated(3);
    world.limit_disk_of(0, ROOM_BYTES);
    let mut f = Fixture::open(world, Synced);
    let stored = fill(&mut f);
    let reader = f.topic.reader(InitialPosition::Earliest).begin();
    let mut reader = f.driver.run_until(reader).unwrap();
    for _ in 0..stored {
        drop(f.driver.run_until(reader.read_async()).unwrap());
    }
    f.driver.run_for(Duration::from_secs(5));
    f.send("a");
}
