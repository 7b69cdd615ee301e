//! The ids of idempotent sends, in a shard with little memory for them.

use std::ops::Range;

use pelton_metrics::Warning;
use pelton_storage::{Durability, ID_MEMORY_BYTES, IdHash};

use super::disk::FakeDisk;
use super::world::World;
use crate::{
    Event, IdWindow, OpenProducer, Outcome, ProducerId, Publish, Reply, Request, TopicId, TopicOp,
};

/// The size of the room in ids, and the number with which it is full.
const ROOM: u32 = 1_280;
const FULL: u32 = 1_200;
const MINUTE_MS: u64 = 60_000;
const SECOND_NS: u64 = 1_000_000_000;

fn world() -> World {
    let mut disk = FakeDisk::default();
    (disk.tracking_bytes, disk.id_bytes) =
        (Some(128 << 10), Some(u64::from(ROOM) * ID_MEMORY_BYTES));
    World::reopen(disk, Durability::Synced)
}

/// A further memory topic.
struct Other {
    id: TopicId,
    producer: ProducerId,
}

impl Other {
    fn open(world: &mut World, name: &str, slot: u32) -> Other {
        let open = Request::open_topic(name.to_owned(), Durability::Memory);
        let Ok(Reply::Topic(id)) = world.ask(open) else {
            panic!("no topic")
        };
        let open = OpenProducer {
            slot,
            ..OpenProducer::shared(id, "p")
        };
        let Ok(Reply::Producer(opened)) = world.ask(open.into()) else {
            panic!("no producer")
        };
        let producer = opened.id;
        Other { id, producer }
    }

    fn set_time(&self, world: &mut World, millis: u64) {
        let set = TopicOp::SetIdWindow(IdWindow {
            millis: Some(millis),
            ids: None,
        });
        world.ask(Request::Topic(self.id, set)).unwrap();
    }

    /// Sends some ids, and returns how many were stored.
    fn send(&self, world: &mut World, ids: Range<u32>) -> u32 {
        world.run_until_idle();
        world.receipts.clear();
        for sequence in ids.map(u64::from) {
            let entry = Publish {
                messages: 1,
                sequence,
                id: Some(&IdHash([sequence, 1])),
                ..Publish::default()
            };
            world.send(Event::Publish {
                producer: self.producer,
                entry: &entry,
            });
        }
        world.run_until_idle();
        let stored = (world.receipts.iter()).filter(|it| matches!(it.outcome, Outcome::Stored(_)));
        stored.map(|it| it.count).sum()
    }
}

fn open<const N: usize>(world: &mut World) -> [Other; N] {
    std::array::from_fn(|at| Other::open(world, &format!("u{at}"), at as u32 + 1))
}

fn id_bytes(world: &World) -> u64 {
    world.broker.memory_page("").content.tracking
}

#[test]
fn ids_hold_up_no_subscription() {
    let mut world = world();
    world.config.capped = true;
    let [other] = open(&mut world);
    assert_eq!(other.send(&mut world, 0..ROOM), FULL);
    let consumer = world.attach(0);
    world.publish(600, 1);
    world.flow(consumer, 1 << 20);
    world.pass_ns(SECOND_NS);
    assert_eq!(world.got.len(), 600);
}

#[test]
fn the_room_is_free_again_however_the_ids_go() {
    let ways: [fn(&mut World, &Other); 4] = [
        |world, _| _ = world.pass_until_ms(11 * MINUTE_MS),
        |world, other| {
            other.set_time(world, 1);
            world.pass_ns(2 * SECOND_NS);
        },
        |world, other| world.broker.force_delete(other.id),
        |world, _| drop(world.broker.release_topic("u0").unwrap()),
    ];
    for (way, free) in ways.into_iter().enumerate() {
        let mut world = world();
        let [first, second] = open(&mut world);
        assert_eq!(first.send(&mut world, 0..ROOM), FULL);
        assert!((16 * 1_200..=32 * 1_280).contains(&id_bytes(&world)));
        free(&mut world, &first);
        assert_eq!(id_bytes(&world), 0, "way {way}");
        assert_eq!(second.send(&mut world, 0..ROOM), FULL, "way {way}");
    }
}

#[test]
fn a_full_room_refuses_the_largest_topic_and_forgets_no_young_id() {
    let mut world = world();
    let [large, medium, small] = open(&mut world);
    assert_eq!(medium.send(&mut world, 0..300), 300);
    assert_eq!(large.send(&mut world, 0..907), 900);
    assert_eq!(world.take_warnings(Warning::IdMemoryFull), 7);
    assert_eq!(medium.send(&mut world, 300..340), 40);
    assert_eq!(small.send(&mut world, 0..30), 30);
    assert_eq!(large.send(&mut world, 900..901), 0);
    world.take_warnings(Warning::IdMemoryFull);

    world.pass_until_ms(2 * MINUTE_MS - 1_000);
    assert_eq!(large.send(&mut world, 0..900), 0);
    assert_eq!(medium.send(&mut world, 0..340), 0);
    assert_eq!(world.take_warnings(Warning::IdMemoryFull), 0, "duplicates");
}

#[test]
fn two_large_topics_leave_the_reserve_to_the_others() {
    let mut world = world();
    let [first, second, small] = open(&mut world);
    for id in 0..ROOM {
        for topic in [&first, &second] {
            topic.send(&mut world, id..id + 1);
        }
    }
    assert_eq!(small.send(&mut world, 0..60), 60);
}

#[test]
fn only_ids_without_a_named_time_make_room_and_the_oldest_go_first() {
    let mut world = world();
    let [named, newer, older, busy] = open(&mut world);
    named.set_time(&mut world, 5 * MINUTE_MS);
    assert_eq!(named.send(&mut world, 0..300), 300);
    assert_eq!(older.send(&mut world, 0..300), 300);
    world.pass_until_ms(MINUTE_MS);
    assert_eq!(newer.send(&mut world, 0..300), 300);
    world.pass_until_ms(4 * MINUTE_MS);
    assert_eq!(older.send(&mut world, 0..300), 0, "there is room");

    assert_eq!(busy.send(&mut world, 0..500), 500);
    assert_eq!(newer.send(&mut world, 0..300), 0);
    assert_eq!(older.send(&mut world, 250..300), 0);
    assert_eq!(older.send(&mut world, 0..1), 1);
    assert_eq!(busy.send(&mut world, 500..ROOM), FULL - 300 - 1 - 500);
    world.take_warnings(Warning::IdMemoryFull);
    assert_eq!(named.send(&mut world, 0..300), 0);
    assert_eq!(world.take_warnings(Warning::IdMemoryFull), 0, "duplicates");
}

/// With the default limit, the same share of the room is 25,000 ids a second.
#[test]
fn a_rate_that_two_minutes_have_room_for_is_sustained() {
    let mut world = world();
    let [topic] = open(&mut world);
    for step in 0..600 {
        world.pass_ns(SECOND_NS * 41 / 40);
        assert_eq!(topic.send(&mut world, step * 10..step * 10 + 10), 10);
        let oldest = step.saturating_sub(117) * 10;
        assert_eq!(topic.send(&mut world, oldest..oldest + 1), 0, "{step}");
    }
    assert_eq!(world.take_warnings(Warning::IdMemoryFull), 0);
}
