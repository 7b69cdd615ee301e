//! The acked entries that are kept without retention, and their bounds.

use pelton_storage::Durability;

use super::disk::FakeDisk;
use super::world::World;
use crate::{OpenProducer, Options, Outcome, Reply, Request};

static BODY: [u8; 16 << 10] = [7; 16 << 10];

fn open(disk: FakeDisk, acked_tail_entries: u64) -> World {
    let options = Options {
        acked_tail_entries,
        ..Options::default()
    };
    World::reopen_with(disk, Durability::Synced, options)
}

#[test]
fn acked_tail_is_seekable_but_not_backlog() {
    let mut world = open(FakeDisk::default(), 10);
    let consumer = world.attach(0);
    world.publish(25, 1);
    world.pass_ns(1_000);
    world.flow(consumer, 100);
    world.ack_all();
    world.pass_until_ms(1_000);
    for name in ["before-restart", "after-restart"] {
        let stats = world.stats();
        assert_eq!((stats.backlog_messages, stats.backlog_bytes), (0, 0));
        let newcomer = world.subscribe(name, 1, |_| {}).unwrap();
        assert_eq!(world.flow(newcomer, 100), 0);
        world = open(world.disk, 10);
        world.run_until_idle();
    }
    world.seek_earliest();
    assert_eq!(world.stats().backlog_messages, 10);
}

/// Stores one entry in each of 200 topics, which a reader passes. Returns the highest number of entries that were kept.
fn fill_idle_topics(world: &mut World) -> u64 {
    let mut most = 0;
    for slot in 1..=200 {
        let (name, durability) = (format!("idle-{slot}"), Durability::Synced);
        let Ok(Reply::Topic(topic)) = world.ask(Request::open_topic(name, durability)) else {
            panic!("no topic")
        };
        let open = OpenProducer {
            slot,
            ..OpenProducer::shared(topic, "p")
        };
        let Ok(Reply::Producer(opened)) = world.ask(open.into()) else {
            panic!("no producer")
        };
        world.producer = opened.id;
        world.publish_with(|entry| entry.body = &BODY);
        world.run_until_idle();
        world.topic = topic;
        world.pass_ns(200_000_000);
        world.pass_all(slot);
        world.run_until_idle();
        let outcome = world.receipts.pop().unwrap().outcome;
        assert!(matches!(outcome, Outcome::Stored(_)), "{slot}: {outcome:?}");
        most = most.max(
            world
                .broker
                .stats()
                .topics
                .iter()
                .map(|it| it.entries)
                .sum(),
        );
    }
    most
}

#[test]
fn tails_of_idle_topics_pin_two_segments_at_most() {
    // A segment of 256 KiB holds 12 commits of five pages.
    assert_eq!(fill_idle_topics(&mut open(FakeDisk::default(), 1_000)), 24);
}

#[test]
fn tails_are_released_on_a_full_disk() {
    let mut world = open(FakeDisk::default(), 1_000);
    // The active segment and its two spares.
    world.disk.files_max = Some(3);
    assert!(fill_idle_topics(&mut world) > 0);
}

#[test]
fn enabling_retention_keeps_the_acked_tail() {
    let mut world = open(FakeDisk::default(), 10);
    let consumer = world.attach(0);
    world.publish(25, 1);
    world.pass_ns(1_000);
    world.flow(consumer, 100);
    world.ack_all();
    world.pass_until_ms(1_000);
    world.policy_of(r#"{"retention":{"retentionTimeInMinutes":-1,"retentionSizeInMB":-1}}"#);
    world.pass_until_ms(2_000);
    world.seek_earliest();
    assert_eq!(world.stats().backlog_messages, 10);
}
