//! What a log keeps in the page cache, before and after a sync.

use super::{World, small};
use crate::{DiskOpKind, Durability, LogEvent, NewEntry, Options, Refused, TopicKey};

#[test]
fn written_entries_pass_a_held_sync_up_to_four_times_the_limit_of_synced_ones() {
    const LIMIT: u64 = 64 << 10;
    for (durability, bound) in [
        (Durability::Written, 4 * LIMIT),
        (Durability::Synced, LIMIT),
    ] {
        let options = Options {
            segment_bytes: 1 << 20,
            gather_bytes_max: LIMIT,
            ..small()
        };
        let mut world = World::new(options);
        let slot = world.log.open_topic(TopicKey(1), durability);
        world.log.open_topic(TopicKey(2), Durability::Written);
        world.publish(slot, b"first");
        // The later rounds show that a sync gives all the room back, also across a roll.
        for _ in 0..5 {
            assert_eq!(world.log.disk_wait(), None);
            while world.append(slot, &[7; 3_000]) != Err(Refused::NoMemory) {
                world.turn();
            }
            let (since_ns, unsynced) = world.log.disk_wait().unwrap();
            assert_eq!(since_ns, world.now_ns);
            assert!((bound - 4_096..=bound).contains(&unsynced), "{unsynced}");
            (0..8).for_each(|_| world.turn());
            let is_ready = world.log.ready_end(slot) == world.log.end(slot);
            assert_eq!(is_ready, durability == Durability::Written);

            let (mut killed, _) = World::open(world.disk.snapshot(), small()).unwrap();
            let found = killed.topic(1);
            assert!(killed.log.end(found) >= world.log.ready_end(slot));

            world.events.clear();
            world.run_until_idle();
            assert!(world.events.contains(&LogEvent::Room));
        }
    }
}

#[test]
fn synced_pages_leave_the_cache_in_steps_unless_they_will_be_used() {
    // Nothing is acked, so from 8 MiB on the segment has a backlog.
    let cases = [
        (false, false, &[1, 2, 3, 4, 5, 6, 7, 12][..]),
        (false, true, &[12]),
        (true, false, &[]),
    ];
    for (prepare, is_read, expected_mib) in cases {
        let mut world = World::new(Options {
            segment_bytes: 12 << 20,
            first_segment_bytes: 16 << 20,
            gather_bytes_max: 1 << 20,
            prepare,
            ..small()
        });
        let slot = world.log.open_topic(TopicKey(1), Durability::Written);
        let mut dropped_mib = Vec::new();
        for sent in 0..220 {
            if is_read && sent > 8 {
                // A buffer that nobody has used is kept from other reads for a second.
                world.now_ns += 1_000_000_000;
                world.log.fetch(slot, sent - 8, 1, 100_000);
            }
            world.append(slot, &[7; 60_000]).unwrap();
            world.turn();
            while world.disk.in_flight() > 0 {
                if let Some(DiskOpKind::DropCache { bytes, .. }) = world.disk.pending().next() {
                    dropped_mib.push(bytes >> 20);
                }
                world.complete(0);
            }
        }
        assert_eq!(dropped_mib, expected_mib);
    }
}

#[test]
fn a_lone_entry_that_waits_for_a_segment_is_a_wait_for_the_disk() {
    let mut world = World::new(small());
    let slot = world.log.open_topic(TopicKey(1), Durability::Written);
    world.publish(slot, b"first");
    let mut appended_ns = 0;
    while world.log.ready_end(slot) == world.log.end(slot) {
        assert_eq!(world.log.disk_wait(), None);
        world.append(slot, b"next").unwrap();
        appended_ns = world.now_ns;
        (0..6).for_each(|_| world.turn());
    }
    let (since_ns, _) = world.log.disk_wait().unwrap();
    assert!(since_ns > appended_ns);
    world.run_until_idle();
    assert_eq!(world.log.disk_wait(), None);
}

#[test]
fn entries_that_wait_for_a_full_disk_are_no_wait_for_a_slow_one() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.publish(slot, b"first");
    world.disk.files_max = Some(0);
    while world.log.stats().disk_full == 0 {
        while world.append(slot, &[7; 3_000]).is_ok() {}
        world.run_until_idle();
    }
    assert!(world.log.ready_end(slot) < world.log.end(slot));
    assert_eq!(world.append(slot, b"next"), Err(Refused::DiskFull));
    assert_eq!(world.log.disk_wait(), None);
}

#[test]
fn a_producer_that_outruns_the_disk_leaves_room_for_a_letter() {
    for bytes in [10_000, 200_000, 400_000] {
        let mut world = World::new(Options {
            segment_bytes: 1 << 20,
            gather_bytes_max: 256 << 10,
            block_bytes: 32 << 10,
            commit_bytes: 64 << 10,
            ..small()
        });
        let slot = world.topic(1);
        world.publish(slot, b"first");
        let flood = |world: &mut World| while world.append(slot, &[7; 3_000]).is_ok() {};
        let letter = NewEntry {
            body: &vec![1; bytes],
            messages: 1,
            ..NewEntry::default()
        };
        flood(&mut world);
        assert_eq!(
            world.log.append_except(slot, &letter, &[], 1),
            Err(Refused::NoMemory)
        );
        let has_room = (0..100).any(|_| {
            if world.disk.in_flight() > 0 {
                world.complete(0);
            }
            flood(&mut world);
            world.turn();
            world.events.contains(&LogEvent::Room)
        });
        assert!(has_room, "{bytes} bytes");
        world.log.append_except(slot, &letter, &[], 1).unwrap();
        world.run_until_idle();
        world.publish(slot, b"last");
    }
}
