//! How much memory entries take when a delivery freezes the open buffer in every turn.

use super::{World, small};
use crate::{Durability, Options, Refused, TopicKey, TopicSlot};

const BODY: [u8; 1_000] = [7; 1_000];

/// Appends `count` entries, and shares the last one as its delivery would.
fn deliver(world: &mut World, slot: TopicSlot, count: usize) -> Result<(), Refused> {
    for _ in 0..count {
        world.append(slot, &BODY)?;
    }
    world.run_until_idle();
    let last = world.log.end(slot) - 1;
    world.log.run(slot, last, 1).expect("it is in memory");
    Ok(())
}

/// Opens a topic whose buffers have grown to the largest size, and are all free again.
fn after_a_burst(options: Options, durability: Durability) -> (World, TopicSlot) {
    let mut world = World::new(options);
    let slot = world.log.open_topic(TopicKey(1), durability);
    for _ in 0..7 {
        deliver(&mut world, slot, 200).unwrap();
    }
    world.log.trim(slot, world.log.end(slot));
    world.run_until_idle();
    (world, slot)
}

#[test]
fn buffers_shrink_after_a_burst_although_large_ones_are_free() {
    for durability in [Durability::Memory, Durability::Synced] {
        let options = Options {
            tail_bytes: 32 << 20,
            segment_bytes: 4 << 20,
            ..small()
        };
        let (mut world, slot) = after_a_burst(options, durability);
        for _ in 0..30 {
            deliver(&mut world, slot, 1).unwrap();
        }
        // A buffer of the largest size counts as 112 KiB, so 30 of them would be over 3 MiB.
        let stats = world.log.stats();
        let bytes = stats.memory_bytes + stats.tail_bytes;
        assert!(
            (30_000..768 << 10).contains(&bytes),
            "{durability:?}: {bytes}"
        );
    }
}

#[test]
fn payloads_are_at_least_a_quarter_of_a_full_backlog_however_many_arrive_in_a_turn() {
    const LIMIT: u64 = 4 << 20;
    let turns: [&[usize]; 8] = [
        &[1],
        &[2],
        &[3],
        &[9],
        &[17],
        &[1, 6],
        &[70, 1, 1, 1, 1, 1, 1],
        &[1, 2, 4, 8, 16, 32, 64],
    ];
    for counts in turns {
        let options = Options {
            memory_backlog_bytes: LIMIT,
            ..small()
        };
        let (mut world, slot) = after_a_burst(options, Durability::Memory);
        let mut results = (counts.iter().cycle()).map(|&it| deliver(&mut world, slot, it));
        assert_eq!(results.find_map(Result::err), Some(Refused::NoMemory));
        // The last eighth is reserved for other topics.
        let bytes = world.log.bytes_from(slot, world.log.first(slot));
        assert!(4 * bytes >= LIMIT / 8 * 7, "{counts:?}: {bytes}");
    }
}
