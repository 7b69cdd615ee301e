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
fn a_steady_stream_shares_pages_and_its_last_entry_has_a_deadline() {
    let (mut world, slot) = written();
    assert!((0..50).all(|_| turn(&mut world, slot, 10, 1) == 0));
    world.log.enable_lingering();
    let waiting = [(); 11].map(|()| turn(&mut world, slot, 10, 1));
    assert_eq!(waiting, [1, 2, 3, 0, 1, 2, 3, 0, 1, 2, 3]);
    assert!(world.log.is_lingering());
    let due_ns = world.log.next_deadline().unwrap();
    assert!((1..=10_000).contains(&(due_ns - world.now_ns)));
    assert_eq!(turn(&mut world, slot, 10, 0), 0);
    assert!(!world.log.is_lingering());
}

#[test]
fn a_request_a_synced_entry_a_full_page_or_a_close_ends_a_wait() {
    let ends: [fn(&mut World, TopicSlot); 4] = [
        |world, _| world.log.commit_soon(),
        |world, _| {
            let synced = world.topic(2);
            world.append(synced, b"s").unwrap();
        },
        |world, slot| assert!(world.append(slot, &[0; 3_000]).is_ok()),
        |world, _| world.log.begin_close(),
    ];
    for end in ends {
        let (mut world, slot) = written();
        world.log.enable_lingering();
        assert!((0..50).any(|_| turn(&mut world, slot, 10, 1) == 1));
        end(&mut world, slot);
        assert_eq!(turn(&mut world, slot, 0, 0), 0);
    }
}

#[test]
fn a_producer_that_waits_for_each_receipt_is_rarely_delayed() {
    let (mut world, slot) = written();
    world.log.enable_lingering();
    let mut delayed = 0;
    for _ in 0..2_000 {
        if turn(&mut world, slot, 10, 1) > 0 {
            delayed += 1;
            assert_eq!(turn(&mut world, slot, 40, 0), 0);
        }
    }
    // After streaks of 8, 32, 128 and 512.
    assert_eq!(delayed, 4);
}
