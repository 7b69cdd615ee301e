//! The memory of the index under a backlog of small entries.

use super::{World, small};
use crate::{AckDelta, Options, Place, SubKey, TopicSlot};

const ENTRIES: u64 = 40_000;
const SUB: SubKey = SubKey(1);

/// Returns a backlog, and the most that its index has taken.
fn backlog(log_index_bytes: u64) -> (World, TopicSlot, u64) {
    let mut world = World::new(Options {
        segment_bytes: 1 << 20,
        log_bytes: 2 << 20,
        index_bytes: 0,
        log_index_bytes,
        ..small()
    });
    let (slot, mut peak) = (world.topic(1), 0);
    world.log.open_sub(slot, SUB, None);
    for entry in 1..=ENTRIES {
        world.append(slot, &entry.to_le_bytes()).unwrap();
        if entry % 100 == 0 {
            rest(&mut world, 10);
            peak = peak.max(world.log.stats().index_bytes);
        }
    }
    (world, slot, peak)
}

fn rest(world: &mut World, turns: u32) {
    for _ in 0..turns {
        world.now_ns += 100_000_000;
        world.run_until_idle();
    }
}

#[test]
fn small_entries_are_packed_before_their_index_outgrows_its_memory() {
    let (mut world, slot, peak) = backlog(256 << 10);
    assert!(peak <= 256 << 10, "{peak}");
    let bodies = (1..=ENTRIES).map(|it| it.to_le_bytes().to_vec());
    assert!(world.bodies(slot, 0).into_iter().eq(bodies));
}

#[test]
fn only_long_gaps_are_made_once_memory_is_short() {
    let (mut world, slot, _) = backlog(256 << 10);
    let at = |ordinal| world.log.position(slot, ordinal).unwrap();
    let mut acks = Vec::from_iter((1..30_000).step_by(2).map(|it| (at(it), 1)));
    acks.push((at(30_001), 1_000));
    world.log.ack_record(slot, SUB, AckDelta::Ranges(&acks));
    rest(&mut world, 300);
    let holes = Vec::from_iter(world.log.holes(slot, 0));
    assert!((1_000..9_000).contains(&holes.len()), "{}", holes.len());
    assert!(holes[holes.len() - 1].contains(&30_500));
}

#[test]
fn a_read_of_one_small_entry_takes_a_small_buffer() {
    let (mut world, slot, _) = backlog(48 << 20);
    world.log.fetch(slot, 30_000, 1, 0);
    world.run_until_idle();
    let place = world.log.locate(slot, 30_000);
    assert!(matches!(place, Place::Memory(buffer, _) if buffer.capacity() <= 12 << 10));
}
