//! The ids of idempotent sends, in a shard with little memory for tracking.

use pelton_metrics::Warning;
use pelton_storage::{Durability, ID_MEMORY_BYTES, IdHash};

use super::disk::FakeDisk;
use super::world::World;
use crate::{
    Event, IdWindow, OpenProducer, Outcome, ProducerId, Publish, Reply, Request, TopicId, TopicOp,
};

const LIMIT: u64 = 128 << 10;
/// The ids that fit in their half of the limit.
const ROOM: u32 = (LIMIT / 2 / ID_MEMORY_BYTES) as u32;
const MINUTE_MS: u64 = 60_000;
const SECOND_NS: u64 = 1_000_000_000;

fn world() -> World {
    let mut disk = FakeDisk::default();
    (disk.tracking_bytes, disk.id_bytes) = (Some(LIMIT), Some(LIMIT / 8 * 5));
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

    fn set_window(&self, world: &mut World, ids: u32) {
        let millis = MINUTE_MS;
        let set = TopicOp::SetIdWindow(IdWindow { millis, ids });
        world.ask(Request::Topic(self.id, set)).unwrap();
    }

    /// Sends the ids below `count`, and returns how many were stored.
    fn send(&self, world: &mut World, count: u32) -> u32 {
        world.run_until_idle();
        world.receipts.clear();
        for sequence in 0..count.into() {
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

#[test]
fn ids_hold_up_no_subscription() {
    let mut world = world();
    world.config.capped = true;
    let other = Other::open(&mut world, "u", 1);
    other.set_window(&mut world, ROOM);
    assert_eq!(other.send(&mut world, ROOM), ROOM);
    let consumer = world.attach(0);
    world.publish(600, 1);
    world.flow(consumer, 1 << 20);
    world.pass_ns(SECOND_NS);
    assert_eq!(world.got.len(), 600);
}

#[test]
fn topics_that_fill_the_room_for_ids_leave_some_to_others_and_forget_none() {
    let mut world = world();
    let large = [("u", 1), ("v", 2)].map(|(name, slot)| Other::open(&mut world, name, slot));
    large.iter().for_each(|it| it.set_window(&mut world, ROOM));
    assert_eq!(large[0].send(&mut world, ROOM / 2), ROOM / 2);
    assert_eq!(large[1].send(&mut world, ROOM / 2 + 7), ROOM / 2);
    assert_eq!(world.take_warnings(Warning::IdMemoryFull), 7);
    assert_eq!(world.broker.memory_page("").content.tracking, LIMIT / 2);

    // Each takes a fifth of what is left of the reserve.
    let small = [("w", 3), ("x", 4)].map(|(name, slot)| Other::open(&mut world, name, slot));
    assert_eq!(small.each_ref().map(|it| it.send(&mut world, 30)), [25, 20]);
    assert_eq!(world.take_warnings(Warning::IdMemoryFull), 5 + 10);
    for topic in &large {
        assert_eq!(topic.send(&mut world, ROOM / 2), 0);
    }
    assert_eq!(world.take_warnings(Warning::IdMemoryFull), 0, "duplicates");

    world.pass_until_ms(11 * MINUTE_MS);
    assert_eq!(world.broker.memory_page("").content.tracking, 0);
    assert_eq!(large[1].send(&mut world, ROOM), ROOM);
}

#[test]
fn windows_that_exceed_the_room_together_are_warned_of() {
    let warnings = |world: &mut World| world.take_warnings(Warning::IdWindowsTooLarge);
    let mut world = world();
    let [u, v, w] = [("u", 1), ("v", 2), ("w", 3)].map(|it| Other::open(&mut world, it.0, it.1));
    u.set_window(&mut world, ROOM / 2);
    v.set_window(&mut world, ROOM / 2);
    assert_eq!(warnings(&mut world), 0, "w has had no id");
    v.set_window(&mut world, ROOM / 2 + 1);
    assert_eq!(warnings(&mut world), 1);
    v.send(&mut world, 3);
    world.broker.force_delete(u.id);
    v.set_window(&mut world, ROOM);
    assert_eq!(warnings(&mut world), 0);
    w.send(&mut world, 3);
    assert_eq!(warnings(&mut world), 1, "its default window");
}
