//! Reads: merging, failures and buffer limits.
use super::{World, small};
use crate::fake::{Fault, SECTOR};
use crate::{Fetch, LogEvent, Options, Place, SegmentId, TopicSlot};

fn body(number: usize) -> Vec<u8> {
    let mut body = vec![number as u8; 900];
    body[..8].copy_from_slice(&(number as u64).to_le_bytes());
    body
}

/// A log with `count` entries in sealed segments, none of them in memory.
fn cold(count: usize, options: Options) -> (World, TopicSlot) {
    let mut world = World::new(options.clone());
    let slot = world.topic(1);
    for number in 0..count {
        if world.append(slot, &body(number)).is_err() {
            world.run_until_idle();
            world.append(slot, &body(number)).unwrap();
        }
        if number % 10 == 0 {
            world.run_until_idle();
        }
    }
    world.run_until_idle();
    let (mut world, _) = World::open(world.kill(), options).unwrap();
    let slot = world.topic(1);
    world.log.open_sub(slot, crate::SubKey(1), None);
    world.run_until_idle();
    (world, slot)
}

/// Segment and byte offset of an entry's stored header.
fn place(world: &World, slot: TopicSlot, ordinal: u64) -> (SegmentId, usize) {
    let topic = world.log.topic_state(slot);
    let location = topic.index().get(ordinal).unwrap();
    let segments = world.log.segments();
    (segments.id(location.segment), location.offset as usize)
}

#[test]
fn a_backlog_is_read_in_order_and_merged_into_few_reads() {
    let (mut world, slot) = cold(400, small());
    let bodies = world.bodies(slot, 0);
    assert_eq!(bodies.len(), 400);
    assert!(
        bodies
            .iter()
            .enumerate()
            .all(|(number, found)| *found == body(number))
    );
    let stats = world.log.stats();
    assert!(stats.reads < 40, "{} reads for 400 entries", stats.reads);
    assert!(stats.read_buffers_out <= 4);
}

#[test]
fn short_and_interrupted_reads_are_retried() {
    let (mut world, slot) = cold(100, small());
    world.disk.interrupts = 5;
    world.disk.short_reads = 2;
    let bodies = world.bodies(slot, 0);
    assert!(
        bodies
            .iter()
            .enumerate()
            .all(|(number, found)| *found == body(number))
    );
    assert_eq!(world.log.stats().reads_repeated, 7);
    assert_eq!(world.log.stats().entries_failed, 0);
}

#[test]
fn a_flipped_bit_fails_that_entry_alone_and_quarantines_its_segment() {
    let (mut world, slot) = cold(100, small());
    let (segment, offset) = place(&world, slot, 7);
    world.disk.files.get_mut(&segment).unwrap().cached[offset + 200] ^= 4;
    let bodies = world.bodies(slot, 0);
    for (number, found) in bodies.iter().enumerate() {
        if number == 7 {
            assert_eq!(found, b"FAILED");
        } else {
            assert_eq!(*found, body(number));
        }
    }
    assert!(world.events.contains(&LogEvent::Quarantined(segment)));
    assert_eq!(
        world.log.poll_damage(),
        Some((slot, segment, offset as u32))
    );
    assert_eq!(world.log.poll_damage(), None);
    assert_eq!(
        world.log.fetch(slot, 7, 1, 0),
        Fetch::NotNeeded,
        "retries are bounded"
    );
    // The segment is not recycled although it is consumed.
    let end = world.log.end(slot);
    world.log.trim(slot, end);
    world.log.commit_soon();
    world.run_until_idle();
    world.run_until_idle();
    assert!(world.disk.files.contains_key(&segment));
    assert_eq!(world.log.stats().segments_quarantined, 1);
}

#[test]
fn a_bad_sector_does_not_fail_neighbouring_entries() {
    let (mut world, slot) = cold(100, small());
    let (segment, offset) = place(&world, slot, 31);
    world
        .disk
        .bad_sectors
        .push((segment, ((offset + 100) / SECTOR) as u64));
    let bodies = world.bodies(slot, 0);
    let failed: Vec<usize> = (0..100)
        .filter(|&number| bodies[number] == b"FAILED")
        .collect();
    assert!(failed.contains(&31), "{failed:?}");
    // Reads are page-aligned, and begin at the header that an entry shares.
    let (page, index) = (
        (offset + 100) as u64 / 4_096,
        world.log.topic_state(slot).index(),
    );
    let needs_page = |&number: &usize| {
        let location = index.get(number as u64).unwrap();
        let end = index.stored_end(number as u64, &location);
        world.log.segments().id(location.segment) == segment
            && (u64::from(location.start()) / 4_096..end.div_ceil(4_096)).contains(&page)
    };
    assert_eq!(failed, Vec::from_iter((0..100).filter(needs_page)));
    assert!(failed.len() <= 10, "{failed:?}");
    assert!((0..100).all(|number| failed.contains(&number) || bodies[number] == body(number)));
    let stats = world.log.stats();
    assert_eq!(
        (stats.entries_failed, stats.segments_quarantined),
        (0, 0),
        "an I/O error is not damage"
    );
    world.disk.bad_sectors.clear();
    for number in failed {
        world.log.retry_read(slot, number as u64);
    }
    assert!(world.bodies(slot, 0).into_iter().eq((0..100).map(body)));
    assert_eq!(world.log.read_failure(slot, 31), None);
}

#[test]
fn a_reader_without_a_buffer_is_notified_when_one_is_free() {
    let options = Options {
        read_buffers: 1,
        read_buffer_bytes: 8 << 10,
        ..small()
    };
    let (mut world, slot) = cold(100, options);
    assert_eq!(world.log.fetch(slot, 0, 1, 0), Fetch::Started);
    assert!(matches!(world.log.locate(slot, 0), Place::Reading));
    assert_eq!(world.log.fetch(slot, 0, 1, 0), Fetch::AlreadyReading);
    assert_eq!(world.log.fetch(slot, 50, 1, 0), Fetch::NoBuffer);
    world.run_until_idle();
    world.events.clear();
    // It is kept for its reader, who has yet to run.
    assert_eq!(world.log.read_room(1, false), 0);
    assert_eq!(world.log.fetch(slot, 50, 1, 0), Fetch::NoBuffer);
    assert!(
        world.log.next_deadline().is_some(),
        "dropping a buffer does not wake the log"
    );
    let (buf, first, count) = world.log.run(slot, 0, 100).unwrap();
    assert!(count >= 1);
    // Once accessed, the buffer is evicted and replaced even while a delivery holds it.
    world.turn();
    assert!(world.events.contains(&LogEvent::Room));
    assert_eq!(world.log.read_room(2, false), 1);
    assert_eq!(world.log.fetch(slot, 50, 1, 0), Fetch::Started);
    assert_eq!(
        world.log.fetch(slot, 99, 1, 0),
        Fetch::NoBuffer,
        "one at a time"
    );
    world.run_until_idle();
    assert_eq!(buf.body(first), body(0), "a lent buffer is unchanged");
    assert!(matches!(world.log.locate(slot, 50), Place::Memory(..)));
}

#[test]
fn using_the_first_entry_of_a_read_with_a_gap_frees_its_buffer() {
    let options = Options {
        read_buffers: 1,
        ..small()
    };
    let (mut world, slot) = cold(100, options);
    // The damage splits the read into entry 0 and a longer run, which nobody uses.
    let (segment, offset) = place(&world, slot, 1);
    world.disk.files.get_mut(&segment).unwrap().cached[offset + 200] ^= 4;
    assert_eq!(world.log.fetch(slot, 0, 5, 0), Fetch::Started);
    world.run_until_idle();
    assert!(matches!(world.log.locate(slot, 4), Place::Memory(..)));
    assert!(world.log.run(slot, 0, 1).is_some());
    assert_eq!(world.log.fetch(slot, 50, 1, 0), Fetch::Started);
}

/// Starves a reader of the only buffer while half of the unsynced limit is in use.
fn starved_during_appends(fail: bool) -> World {
    let options = Options {
        read_buffers: 1,
        read_buffer_bytes: 8 << 10,
        gather_bytes_max: 32 << 10,
        ..small()
    };
    let (mut world, slot) = cold(100, options);
    assert_eq!(world.log.fetch(slot, 0, 1, 0), Fetch::Started);
    world.run_until_idle();
    for _ in 0..20 {
        world.append(slot, &body(0)).unwrap();
    }
    if fail {
        world.disk.fault(Fault::Write, 0);
    }
    world.turn();
    if fail {
        world.complete(0);
    }
    assert_eq!(world.log.fetch(slot, 50, 1, 0), Fetch::NoBuffer);
    assert!(
        world.log.next_deadline().is_some(),
        "dropping a buffer does not wake the log"
    );
    assert!(
        world.log.run(slot, 0, 1).is_some(),
        "the buffer was accessed"
    );
    world.turn();
    world
}

#[test]
fn a_reader_without_a_buffer_does_not_wait_for_appends() {
    let world = starved_during_appends(false);
    assert_eq!(world.in_flight_syncs(), 1);
    assert!(world.events.contains(&LogEvent::Room));
}

#[test]
fn a_reader_without_a_buffer_resumes_in_a_poisoned_log() {
    let world = starved_during_appends(true);
    assert!(world.log.poisoned().is_some());
    assert!(world.events.contains(&LogEvent::Room));
}

#[test]
fn the_tail_is_evicted_oldest_first_and_read_back() {
    let mut world = World::new(Options {
        tail_bytes: 20_000,
        ..small()
    });
    let slot = world.topic(1);
    for number in 0..100 {
        world.publish(slot, &body(number));
    }
    assert!(world.log.stats().tail_bytes <= 20_000 + 4096);
    assert!(matches!(world.log.locate(slot, 99), Place::Memory(..)));
    assert!(matches!(world.log.locate(slot, 0), Place::OnDisk));
    let bodies = world.bodies(slot, 0);
    assert!(
        bodies
            .iter()
            .enumerate()
            .all(|(number, found)| *found == body(number))
    );
    assert!(
        world.log.stats().reads_active_segment > 0,
        "some entries are in the active segment"
    );
}

/// Returns whether each read in flight is direct.
fn reads_in_flight(world: &mut World) -> Vec<bool> {
    world.turn();
    let direct = world.disk.pending().filter_map(|it| match *it {
        crate::DiskOpKind::Read { direct, .. } => Some(direct),
        _ => None,
    });
    direct.collect()
}

#[test]
fn read_ahead_refills_its_window_and_no_more() {
    let mut world = World::new(Options {
        segment_bytes: 256 << 10,
        read_buffer_bytes: 4096,
        read_buffers: 16,
        tail_bytes: 0,
        ..small()
    });
    let slot = world.topic(1);
    for _ in 0..20 {
        world.publish(slot, &[7; 3_000]);
    }
    for _ in 0..2 {
        world.log.read_ahead(slot, 0, 4 * 4096);
        assert_eq!(reads_in_flight(&mut world), [true; 4]);
    }
    world.run_until_idle();
    world.log.read_ahead(slot, 2, 4 * 4096);
    assert_eq!(reads_in_flight(&mut world), [true; 2]);
    world.run_until_idle();
    assert!(matches!(world.log.locate(slot, 5), Place::Memory(..)));
    assert!(matches!(world.log.locate(slot, 6), Place::OnDisk));

    world
        .log
        .open_topic(crate::TopicKey(2), crate::Durability::Written);
    world.log.read_ahead(slot, 6, 4096);
    assert_eq!(
        reads_in_flight(&mut world),
        [false],
        "the segment may be dirty"
    );
}

#[test]
fn reads_give_way_to_commits_as_far_as_those_are_small() {
    for (appends, shares_device, ahead, awaited) in [
        (0, true, 8, 8),
        (1, true, 1, 1),
        (10, true, 5, 5),
        (1, false, 8, 8),
    ] {
        let mut world = World::new(Options {
            segment_bytes: 256 << 10,
            read_buffer_bytes: 4096,
            read_buffers: 32,
            tail_bytes: 0,
            shares_device,
            ..small()
        });
        let slot = world.topic(1);
        for _ in 0..30 {
            world.publish(slot, &[7; 3_000]);
        }
        for _ in 0..appends {
            world.append(slot, &[7; 950]).unwrap();
        }
        world.log.read_ahead(slot, 0, 1 << 20);
        assert_eq!(world.log.reads(slot).0, ahead, "{appends}");
        world.log.fetch(slot, 10, 20, 0);
        assert_eq!(world.log.reads(slot).0, ahead + awaited, "{appends}");
    }
}

#[test]
fn entries_longer_than_a_read_buffer_are_read_by_themselves() {
    let options = Options {
        read_buffer_bytes: 8 << 10,
        tail_bytes: 0,
        ..small()
    };
    let mut world = World::new(options.clone());
    let slot = world.topic(1);
    let bodies: Vec<Vec<u8>> = [10, 30_000, 20, 40_000, 30]
        .map(|len| vec![len as u8; len])
        .into();
    for body in &bodies {
        world.publish(slot, body);
    }
    let (mut world, _) = World::open(world.kill(), options).unwrap();
    let slot = world.topic(1);
    assert_eq!(world.bodies(slot, 0), bodies);
}

#[test]
fn trimming_and_dropping_while_a_read_is_in_flight_is_harmless() {
    let (mut world, slot) = cold(100, small());
    assert_eq!(world.log.fetch(slot, 0, 100, 1 << 20), Fetch::Started);
    world.turn();
    world.log.trim(slot, 5);
    world.run_until_idle();
    assert!(matches!(world.log.locate(slot, 4), Place::Absent));
    let (buf, first, _) = world.log.run(slot, 5, 1).unwrap();
    assert_eq!(buf.body(first), body(5));
    drop(buf);
    let (mut world, slot) = cold(100, small());
    assert_eq!(world.log.fetch(slot, 0, 10, 0), Fetch::Started);
    world.turn();
    world.log.drop_topic(slot);
    world.run_until_idle();
    let other = world
        .log
        .open_topic(crate::TopicKey(9), crate::Durability::Synced);
    assert_eq!(world.log.end(other), 0);
    assert_eq!(
        world.log.stats().read_buffers_out,
        0,
        "every buffer was recycled"
    );
}

#[test]
fn the_limit_on_bytes_in_flight_always_admits_one_read() {
    let options = Options {
        reads_in_flight_bytes: 8 << 10,
        ..small()
    };
    let (mut world, slot) = cold(100, options);
    assert_eq!(world.log.fetch(slot, 0, 10, 0), Fetch::Started);
    assert_eq!(world.log.fetch(slot, 50, 1, 0), Fetch::NoBuffer);
    assert!(matches!(world.log.read_memory(), (9_000.., 8_192)));
    world.events.clear();
    world.run_until_idle();
    world.turn();
    assert!(world.events.contains(&LogEvent::Room));
    assert_eq!(world.log.fetch(slot, 50, 1, 0), Fetch::Started);
}

#[test]
fn a_topic_with_too_many_reads_in_flight_is_notified_only_when_one_completes() {
    let options = Options {
        read_buffers: 16,
        ..small()
    };
    let (mut world, slot) = cold(100, options);
    for ordinal in (0..80).step_by(10) {
        assert_eq!(world.log.fetch(slot, ordinal, 1, 0), Fetch::Started);
    }
    assert_eq!(world.log.fetch(slot, 90, 1, 0), Fetch::TopicBusy);
    world.events.clear();
    world.turn();
    assert!(!world.events.contains(&LogEvent::Room));
    world.complete(0);
    world.turn();
    assert_eq!(world.events, [LogEvent::Fetched(slot), LogEvent::Room]);
    assert_eq!(world.log.fetch(slot, 90, 1, 0), Fetch::Started);

    // The reads of a removed topic report nothing, so the next one in its slot must not wait for them.
    world.log.drop_topic(slot);
    assert_eq!(world.topic(2), slot);
    for number in 0..2 {
        world.append(slot, &body(number)).unwrap();
    }
    while world.log.ready_end(slot) < 2 {
        world.turn();
        let is_read = |it: &crate::DiskOpKind| matches!(it, crate::DiskOpKind::Read { .. });
        if let Some(index) = world.find_in_flight(|it| !is_read(it)) {
            world.complete(index);
        }
    }
    world.log.evict_below(slot, 2);
    assert_eq!(world.log.stats().reads_in_flight, 8);
    assert_eq!(world.log.fetch(slot, 0, 1, 0), Fetch::Started);
}

#[test]
fn copies_that_nobody_uses_are_limited_and_hold_up_no_read() {
    const ENTRIES: u64 = 3_000;
    let options = Options {
        read_buffers: 1,
        read_buffer_bytes: 32 << 10,
        ..small()
    };
    let (mut world, slot) = cold(ENTRIES as usize, options);
    // Every second entry is damaged, so a read copies all intact ones but its first.
    for ordinal in (1..ENTRIES).step_by(2) {
        let (segment, offset) = place(&world, slot, ordinal);
        world.disk.files.get_mut(&segment).unwrap().cached[offset + 200] ^= 4;
    }
    for step in [20, 2] {
        for ordinal in (0..ENTRIES).step_by(step) {
            world.log.fetch(slot, ordinal, 20, 0);
            world.run_until_idle();
            let (buf, at, _) = world.log.run(slot, ordinal, 1).unwrap();
            assert_eq!(buf.body(at), body(ordinal as usize));
            assert!(world.log.memory_use().reads < (1 << 20) + (64 << 10));
        }
        assert!(step == 2 || world.log.memory_use().reads > 1 << 20);
    }
}
