//! Batches that wait for more entries.

use super::{World, small};
use crate::{Durability, Options, TopicKey, TopicSlot};

fn written() -> (World, TopicSlot) {
    let mut world = World::new(Options {
        segment_bytes: 16 << 20,
        first_segment_bytes: 16 << 20,
        ..small()
    });
    let slot = world.log.open_topic(TopicKey(1), Durability::Written);
    world.publish(slot, b"first");
    (world, slot)
}

/// Takes a turn that appends `entries`, and returns the number that are not written after it.
fn turn(world: &mut World, slot: TopicSlot, after_us: u64, entries: usize) -> u64 {
    world.now_ns += after_us * 1_000;
    for _ in 0..entries {
        world.append(slot, &[0; 100]).unwrap();
    }
    world.turn();
    world.log.end(slot) - world.log.ready_end(slot)
}

#[test]
fn the_turns_of_a_backlog_share_a_block_but_a_lone_entry_does_not_wait() {
    let (mut world, slot) = written();
    for (entries, waiting) in [(64, 64), (64, 128), (0, 0), (1, 0), (64, 64)] {
        world.log.expect_more_appends();
        assert_eq!(turn(&mut world, slot, 0, entries), waiting);
    }
    assert_eq!(world.log.next_deadline(), Some(world.now_ns));
    assert_eq!(turn(&mut world, slot, 0, 64), 0);
}

#[test]
fn a_commit_starts_a_turn_after_the_previous_one_has_completed() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.publish(slot, b"first");
    world.log.enable_lingering();
    turn(&mut world, slot, 0, 1);
    world.complete_sync();
    turn(&mut world, slot, 0, 1);
    assert_eq!(world.in_flight_syncs(), 0);
    assert_eq!(world.log.next_deadline(), Some(world.now_ns));
    assert_eq!(turn(&mut world, slot, 0, 1), 2);
    world.complete_sync();
    assert_eq!(world.log.ready_end(slot), 4);
}
