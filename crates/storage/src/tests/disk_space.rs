//! Consumed segments, full disks, cursors and their checkpoints.
use super::trace::Trace;
use super::{World, small};
use crate::fake::Rng;
use crate::{
    AckDelta, DiskOpKind, Durability, LogEvent, Options, Position, RecoverError, Refused,
    SegmentId, SubKey, TopicKey, TopicSlot,
};

const SUB: SubKey = SubKey(1);

fn consume(world: &mut World, slot: TopicSlot) {
    let ready = world.log.ready_end(slot);
    if let Some(at) = ready
        .checked_sub(1)
        .and_then(|last| world.log.position(slot, last))
    {
        world.log.ack_record(slot, SUB, AckDelta::MarkDelete(at));
        world.log.trim(slot, ready);
    }
    world.log.commit_soon();
    world.run_until_idle();
}

#[test]
fn segment_delete_panic_eager_trimming_and_restarts_keep_positions_rising() {
    let mut world = World::new(small());
    let mut slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    let mut last = Position::default();
    for number in 0..3000u32 {
        let position = world.append(slot, &number.to_le_bytes()).unwrap().position;
        assert!(position > last);
        last = position;
        if number % 50 == 0 {
            world.run_until_idle();
            consume(&mut world, slot);
            assert_eq!(world.log.first(slot), world.log.end(slot));
        }
        if number % 500 == 499 {
            world.run_until_idle();
            let before = world.log.cursor(slot, SUB).unwrap().mark_delete;
            world = World::open(world.kill(), small()).unwrap().0;
            slot = world.topic(1);
            world.log.open_sub(slot, SUB, None);
            world.log.forget_unopened();
            assert_eq!(world.log.cursor(slot, SUB).unwrap().mark_delete, before);
            world.run_until_idle();
            assert!(world.log.stats().segments_in_use >= 1);
        }
    }
}

#[test]
fn consumed_segments_are_recycled_and_surplus_ones_unlinked() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    for _ in 0..200 {
        world.publish(slot, &[1; 4000]);
    }
    let in_use = world.log.stats().segments_in_use;
    assert!(in_use > 10);
    consume(&mut world, slot);
    world.now_ns += 1_000_000_000;
    world.run_until_idle();
    let stats = world.log.stats();
    assert!(stats.segments_in_use <= 2, "{stats:?}");
    assert!(
        stats.spares_ready <= 3 && stats.spares_ready >= 2,
        "{stats:?}"
    );
    assert!(
        stats.segments_recycled >= 1 && stats.segments_unlinked >= 5,
        "{stats:?}"
    );
    assert_eq!(
        world.disk.files.len() as u64,
        stats.segments_in_use + stats.spares_ready
    );
    // The record that a segment is free is synced before anything happens to its file.
    let trace = &world.trace;
    let gone = trace
        .iter()
        .position(|event| matches!(event, Trace::Unlinked(_)))
        .unwrap();
    assert!(matches!(
        trace[..gone]
            .iter()
            .rfind(|e| !matches!(e, Trace::Recycled(..))),
        Some(Trace::Synced(_) | Trace::Committed(_) | Trace::Unlinked(_))
    ));
}

#[test]
fn a_log_with_enough_spares_is_idle_after_a_failed_creation() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    let is_create = |op: &DiskOpKind| matches!(op, DiskOpKind::Create { .. });
    for _ in 0..100 {
        world.publish(slot, &[1; 4000]);
    }
    while !world.disk.pending().any(is_create) {
        world.append(slot, &[1; 4000]).unwrap();
        world.turn();
        while let Some(index) = world.find_in_flight(|op| !is_create(op)) {
            world.complete(index);
        }
    }
    // Consumed segments become spares before the creation fails.
    world.disk.files_max = Some(0);
    let last = world
        .log
        .position_before(slot, world.log.end(slot))
        .unwrap();
    world.log.ack_record(slot, SUB, AckDelta::MarkDelete(last));
    world.log.trim(slot, world.log.end(slot));
    for _ in 0..20 {
        world.log.commit_soon();
        world.turn();
        while let Some(index) = world.find_in_flight(|op| !is_create(op)) {
            world.complete(index);
        }
    }
    assert!(world.log.stats().spares_ready >= 2);
    world.run_until_idle();
    world.now_ns += 2_000_000_000;
    world.turn();
    assert!(world.disk.in_flight() == 0);
    assert_eq!(world.log.next_deadline(), None, "it would never sleep");
}

#[test]
fn a_full_disk_stops_publishing_until_acks_free_space() {
    let mut world = World::new(small());
    world.disk.files_max = Some(5);
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    let mut count = 0u64;
    let refused = loop {
        world.now_ns += 2_000_000_000;
        match world.append(slot, &[3; 4000]) {
            Ok(_) => count += 1,
            Err(refused) => break refused,
        }
        world.run_until_idle();
        assert!(count < 200, "the disk never fills");
    };
    assert_eq!(refused, Refused::DiskFull);
    world.run_until_idle();
    assert!(world.events.contains(&LogEvent::DiskFull(true)));
    assert_eq!(
        world.log.ready_end(slot),
        count,
        "every accepted entry is receipted"
    );
    assert_eq!(world.bodies(slot, 0).len() as u64, count, "reads continue");
    // Acks are still committed on a full disk.
    let half = world.log.position(slot, count / 2).unwrap();
    let ticket = world.log.ack_record(slot, SUB, AckDelta::MarkDelete(half));
    world.log.trim(slot, count / 2 + 1);
    world.log.commit_soon();
    for _ in 0..3 {
        world.run_until_idle();
    }
    assert!(world.log.done_through(Durability::Synced) >= ticket);
    assert!(
        world.events.contains(&LogEvent::DiskFull(false)),
        "{:?}",
        world.log.stats()
    );
    for _ in 0..5 {
        world.publish(slot, b"again");
    }
    assert!(world.disk.files.len() <= 5);
    let (mut world, _) = World::open(world.kill(), small()).unwrap();
    let slot = world.topic(1);
    let bodies = world.bodies(slot, 0);
    assert_eq!(bodies.iter().filter(|body| *body == b"again").count(), 5);
}

#[test]
fn the_trims_of_many_topics_do_not_keep_a_full_disk_from_being_freed() {
    let mut world = World::new(small());
    world.disk.files_max = Some(8);
    let slots = Vec::from_iter((1..=400).map(|key| world.topic(key)));
    let positions = Vec::from_iter(
        slots
            .iter()
            .map(|&it| world.append(it, b"").unwrap().position),
    );
    let filler = world.topic(1_000);
    world.log.open_sub(filler, SUB, None);
    world.run_until_idle();
    while world.append(filler, &[3; 400]).is_ok() {
        world.run_until_idle();
    }
    // Single acks use up the spares, and their share of the reserve.
    for ordinal in 0..world.log.ready_end(filler) {
        let at = world.log.position(filler, ordinal).unwrap();
        world.log.ack_record(filler, SUB, AckDelta::MarkDelete(at));
        world.log.commit_soon();
        world.run_until_idle();
    }
    assert_eq!(world.log.stats().spares_ready, 0);
    for &slot in slots.iter().chain([&filler]) {
        world.log.trim(slot, u64::MAX);
    }
    for _ in 0..10 {
        world.now_ns += 1_000_000_000;
        world.run_until_idle();
    }
    assert_eq!(world.log.stats().disk_full, 0);
    let (mut world, _) = World::open(world.kill(), small()).unwrap();
    for (key, position) in (1..).zip(positions) {
        let slot = world.topic(key);
        assert_eq!(world.log.last_removed(slot), Some(position));
    }
}

/// Fills a disk of `files` segments with entries that are much larger than a batch.
fn filled_with_large_entries(files: usize) -> (World, TopicSlot) {
    let mut world = World::new(Options {
        segment_bytes: 256 << 10,
        block_bytes: 4096,
        ..small()
    });
    world.disk.files_max = Some(files);
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    world.publish(slot, b"activates the first segment");
    fill_with_large_entries(&mut world, slot);
    (world, slot)
}

fn fill_with_large_entries(world: &mut World, slot: TopicSlot) {
    world.events.clear();
    world.publish(slot, &[1; 60_000]);
    while world.append(slot, &[1; 60_000]).is_ok() {
        world.run_until_idle();
    }
    for _ in 0..3 {
        assert_eq!(world.append(slot, &[1; 60_000]), Err(Refused::DiskFull));
        world.now_ns += 2_000_000_000;
        world.run_until_idle();
    }
    assert_eq!(disk_full_events(world), [true]);
}

fn disk_full_events(world: &World) -> Vec<bool> {
    let states = world.events.iter().filter_map(|event| match event {
        LogEvent::DiskFull(full) => Some(*full),
        _ => None,
    });
    states.collect()
}

#[test]
fn the_disk_stays_full_until_acks_make_room_for_the_refused_entry() {
    for files in 2..=4 {
        let (mut world, slot) = filled_with_large_entries(files);
        for _ in 0..3 {
            consume(&mut world, slot);
            assert_eq!(disk_full_events(&world), [true, false], "{files} files");
            fill_with_large_entries(&mut world, slot);
        }
        let live = world.bodies(slot, 0);
        let (mut world, _) = World::open(world.disk.snapshot(), world.options).unwrap();
        let slot = world.topic(1);
        assert!(world.bodies(slot, 0).ends_with(&live));
    }
}

#[test]
fn the_disk_stays_full_until_space_returns() {
    let (mut world, slot) = filled_with_large_entries(2);
    world.disk.files_max = None;
    world.now_ns += 2_000_000_000;
    world.run_until_idle();
    assert_eq!(disk_full_events(&world), [true, false]);
    world.publish(slot, &[1; 60_000]);
}

#[test]
fn an_entry_that_can_never_fit_does_not_keep_the_disk_full_after_all_acks() {
    let (mut world, slot) = filled_with_large_entries(1);
    consume(&mut world, slot);
    assert_eq!(disk_full_events(&world), [true, false]);
    world.publish(slot, b"small");
}

#[test]
fn a_log_without_a_segment_outlasts_a_full_disk() {
    // Detected before the first append: entries are refused until there is space.
    let mut world = World::new(small());
    world.disk.files_max = Some(0);
    let slot = world.topic(1);
    world.turn();
    assert!(world.log.awaits_first_segment());
    world.complete(0);
    assert!(!world.log.awaits_first_segment());
    assert_eq!(world.append(slot, b"early"), Err(Refused::DiskFull));
    world.disk.files_max = None;
    world.now_ns += 2_000_000_000;
    world.run_until_idle();
    world.publish(slot, b"1");

    // Detected after an append: the entry waits until there is space.
    let mut world = World::new(small());
    world.disk.files_max = Some(0);
    let slot = world.topic(1);
    world.append(slot, b"early").unwrap();
    world.run_until_idle();
    assert_eq!((world.log.poisoned(), world.log.ready_end(slot)), (None, 0));
    assert_eq!(world.append(slot, b"late"), Err(Refused::DiskFull));
    world.disk.files_max = None;
    world.now_ns += 2_000_000_000;
    world.run_until_idle();
    world.publish(slot, b"1");
    assert_eq!(world.bodies(slot, 0), [&b"early"[..], b"1"]);
}

/// Individual acks take a page each, and few pages are left.
#[test]
fn a_full_disk_publishes_again_once_everything_is_acked_at_any_pace() {
    for pause_ns in [1_000_000, 300_000_000] {
        let mut world = World::new(Options {
            segment_bytes: 256 << 10,
            ..small()
        });
        world.disk.files_max = Some(8);
        let slot = world.topic(1);
        world.log.open_sub(slot, SUB, None);
        for cycle in 0..3 {
            while world.append(slot, &[3; 2000]).is_ok() {
                world.now_ns += 1_000_000;
                world.run_until_idle();
            }
            let end = world.log.ready_end(slot);
            assert_eq!(end, world.log.end(slot), "every entry is receipted");
            for ordinal in world.log.first(slot)..end {
                let at = world.log.position(slot, ordinal).unwrap();
                world.log.ack_record(slot, SUB, AckDelta::MarkDelete(at));
                world.log.trim(slot, ordinal + 1);
                world.now_ns += pause_ns;
                world.turn();
                while world.disk.in_flight() > 0 {
                    world.complete(0);
                }
            }
            for _ in 0..10 {
                world.now_ns += 1_000_000_000;
                world.log.commit_soon();
                world.run_until_idle();
            }
            let stats = world.log.stats();
            assert_eq!(
                stats.disk_full, 0,
                "{pause_ns} ns, cycle {cycle}: {stats:?}"
            );
            world.publish(slot, b"again");
        }
    }
}

#[test]
fn a_disk_found_full_only_when_the_segment_is_used_up_still_takes_acks() {
    for files_max in 2..6 {
        let mut world = World::new(Options {
            segment_bytes: 256 << 10,
            ..small()
        });
        let slot = world.topic(1);
        world.log.open_sub(slot, SUB, None);
        world.publish(slot, b"the first segment is there");
        world.disk.files_max = Some(files_max);
        // Delay the result of creating the next segment.
        let is_create = |op: &DiskOpKind| matches!(op, DiskOpKind::Create { .. });
        for _ in 0..(files_max + 1) * 100 {
            if world.append(slot, &[3; 2000]).is_err() {
                break;
            }
            world.now_ns += 200_000_000;
            world.turn();
            while let Some(index) = world.find_in_flight(|op| !is_create(op)) {
                world.complete(index);
            }
            if world.log.ready_end(slot) + 50 < world.log.end(slot) {
                world.run_until_idle();
            }
        }
        world.run_until_idle();
        for _ in 0..20 {
            world.now_ns += 2_000_000_000;
            consume(&mut world, slot);
        }
        let stats = world.log.stats();
        assert_eq!(
            (world.log.ready_end(slot), stats.disk_full),
            (world.log.end(slot), 0),
            "{files_max} files: {stats:?}"
        );
        world.publish(slot, b"goes on");
    }
}

/// With a producer far ahead of the disk, nearly every waiting batch has an ack. A page for each
/// would leave none for the record that frees a segment.
#[test]
fn a_full_disk_commits_waiting_records_together() {
    for files in 4..12 {
        let mut world = World::new(Options {
            segment_bytes: 256 << 10,
            block_bytes: 32 << 10,
            ..small()
        });
        let slot = world.topic(1);
        world.log.open_sub(slot, SUB, None);
        let mut acked = 0;
        let ack = |world: &mut World, acked: &mut u64| {
            let through = world.log.ready_end(slot).min(*acked + 4);
            if through > *acked {
                *acked = through;
                let at = world.log.position(slot, through - 1).unwrap();
                world.log.ack_record(slot, SUB, AckDelta::MarkDelete(at));
                world.log.trim(slot, through);
            }
        };
        while world.log.stats().segments_in_use < files {
            world.publish(slot, &[1; 4000]);
        }
        world.disk.files_max = Some(files as usize);
        for step in 0..4_000 {
            world.append(slot, &[2; 2000]).unwrap();
            if step % 15 == 0 {
                ack(&mut world, &mut acked);
            }
            world.turn();
        }
        for _ in 0..2_000 {
            world.now_ns += 5_000_000;
            ack(&mut world, &mut acked);
            world.turn();
            while world.disk.in_flight() > 0 {
                world.complete(0);
            }
        }
        let stats = world.log.stats();
        let (ready, end) = (world.log.ready_end(slot), world.log.end(slot));
        assert_eq!(
            (ready, acked, stats.disk_full),
            (end, end, 0),
            "{files} files: {stats:?}"
        );
        world.publish(slot, b"goes on");
    }
}

#[test]
fn a_disk_that_fills_while_data_waits_for_its_segment_still_takes_acks() {
    for seed in 0..30 {
        let mut rng = Rng(seed);
        let mut world = World::new(small());
        world.disk.files_max = Some(3 + rng.below(3) as usize);
        let slot = world.topic(1);
        world.log.open_sub(slot, SUB, None);
        let mut acked = 0;
        for _ in 0..2000 {
            world.now_ns += rng.below(50_000_000);
            let _ = world.append(slot, &vec![5; 1 + rng.below(9000) as usize]);
            world.turn();
            while world.disk.in_flight() > 0 && rng.one_in(2) {
                world.complete(0);
            }
            let ready = world.log.ready_end(slot);
            if ready > acked && rng.one_in(5) {
                acked = acked + 1 + rng.below(ready - acked);
                let at = world.log.position(slot, acked - 1).unwrap();
                world.log.ack_record(slot, SUB, AckDelta::MarkDelete(at));
                world.log.trim(slot, acked);
            }
        }
        for _ in 0..20 {
            world.now_ns += 2_000_000_000;
            world.run_until_idle();
            let ready = world.log.ready_end(slot);
            if let Some(at) = ready
                .checked_sub(1)
                .and_then(|at| world.log.position(slot, at))
            {
                world.log.ack_record(slot, SUB, AckDelta::MarkDelete(at));
                world.log.trim(slot, ready);
            }
        }
        let end = world.log.end(slot);
        assert_eq!(
            world.log.ready_end(slot),
            end,
            "seed {seed}: {:?}",
            world.log.stats()
        );
        world.publish(slot, b"goes on");
        assert!(world.disk.files.len() <= 5, "seed {seed}");
    }
}

#[test]
fn unacked_after_delete_a_lost_segment_is_named_and_can_be_accepted_as_lost() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    let positions: Vec<Position> = (0..60).map(|n| world.publish(slot, &[n; 2500])).collect();
    world
        .log
        .ack_record(slot, SUB, AckDelta::MarkDelete(positions[2]));
    let touching = [(positions[8], 1), (positions[20], 5), (positions[40], 2)];
    world.log.ack_record(slot, SUB, AckDelta::Ranges(&touching));
    world.log.commit_soon();
    world.run_until_idle();
    let mut disk = world.kill();
    disk.files.remove(&SegmentId(2));
    let missing = RecoverError::Missing {
        segments: vec![SegmentId(2)],
    };
    assert_eq!(disk.recover(&small()).err(), Some(missing));
    let accept = Options {
        accept_loss: true,
        ..small()
    };
    let (mut world, recovered) = World::open(disk, accept).unwrap();
    assert_eq!(recovered.report.lost_segments, [SegmentId(2)]);
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    let there: Vec<u8> = world.bodies(slot, 0).iter().map(|body| body[0]).collect();
    assert!(there.len() < 60 && there.len() > 30);
    assert!(there.is_sorted());
    let cursor = world.log.cursor(slot, SUB).unwrap();
    assert_eq!(cursor.mark_delete, Some(positions[2]));
    let next = world.log.ordinal_after(slot, positions[2]);
    let gone = (0..60u8).find(|n| !there.contains(n)).unwrap();
    let after = world.log.ordinal_after(slot, positions[usize::from(gone)]);
    assert!(next <= after, "a position in the gap counts as passed");
    assert!(
        world
            .log
            .ordinal(slot, positions[usize::from(gone)])
            .is_none()
    );
    assert_eq!(
        world.log.backlog_messages(slot, 0),
        there.len() as u64,
        "only what exists"
    );
    world.run_until_idle();
    let again = World::open(world.kill(), small()).unwrap().1;
    assert!(
        again.report.lost_segments.is_empty(),
        "an accepted loss is not reported again"
    );
}

#[test]
fn unacked_after_delete_trimming_advances_every_cursor() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    let positions: Vec<Position> = (0..10).map(|n| world.publish(slot, &[n; 10])).collect();
    world.log.ack_record(
        slot,
        SUB,
        AckDelta::Ranges(&[(positions[4], 2), (positions[8], 1)]),
    );
    world.log.trim(slot, 7);
    let cursor = world.log.cursor(slot, SUB).unwrap();
    assert_eq!(cursor.mark_delete, Some(positions[6]));
    assert_eq!(Vec::from_iter(cursor.acked.ranges()), [(positions[8], 1)]);
}

#[test]
fn a_checkpoint_larger_than_a_segment_spans_several_and_keeps_them() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    let first = world.publish(slot, b"first");
    for sub in 0..3000 {
        world.log.open_sub(slot, SubKey(sub), Some(first));
        if sub % 100 == 0 {
            world.run_until_idle();
        }
    }
    for number in 0..300u32 {
        let position = world.publish(slot, &[number as u8; 3000]);
        let sub = SubKey(u64::from(number) * 7 % 3000);
        world
            .log
            .ack_record(slot, sub, AckDelta::MarkDelete(position));
    }
    world.run_until_idle();
    assert!(world.log.stats().checkpoints >= 2);
    let expected: Vec<_> = (0..3000)
        .map(|sub| world.log.cursor(slot, SubKey(sub)).unwrap())
        .collect();
    world.log.commit_soon();
    world.run_until_idle();
    let recovered = World::open(world.kill(), small()).unwrap().1;
    assert_eq!(recovered.cursors, expected);
}

#[test]
fn an_unopened_cursor_survives_checkpoints_until_it_is_discarded() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    let first = world.publish(slot, b"1");
    let ranges: Vec<Position> = (0..40).map(|_| world.publish(slot, b"x")).collect();
    world.log.ack_record(slot, SUB, AckDelta::MarkDelete(first));
    for at in ranges.iter().step_by(2) {
        world
            .log
            .ack_record(slot, SUB, AckDelta::Ranges(&[(*at, 1)]));
    }
    world.log.commit_soon();
    world.run_until_idle();
    let (mut world, recovered) = World::open(world.kill(), small()).unwrap();
    let expected = recovered.cursors;
    assert_eq!(expected.len(), 1);
    let other = world.topic(2);
    for _ in 0..100 {
        world.publish(other, &[2; 4000]);
    }
    let (mut world, recovered) = World::open(world.kill(), small()).unwrap();
    assert_eq!(recovered.cursors, expected);
    world.topic(2);
    world.log.forget_unopened();
    let other = world.topic_slot();
    for _ in 0..100 {
        world.publish(other, &[2; 4000]);
    }
    let recovered = World::open(world.kill(), small()).unwrap().1;
    assert!(recovered.cursors.is_empty());
}

#[test]
fn a_reset_replaces_only_earlier_acks() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    let at: Vec<Position> = (0..10).map(|n| world.publish(slot, &[n])).collect();
    world.log.ack_record(slot, SUB, AckDelta::MarkDelete(at[7]));
    world
        .log
        .ack_record(slot, SUB, AckDelta::Reset(Some(at[1])));
    world
        .log
        .ack_record(slot, SUB, AckDelta::Ranges(&[(at[4], 2)]));
    world.log.ack_record(slot, SUB, AckDelta::MarkDelete(at[2]));
    let expected = world.log.cursor(slot, SUB).unwrap();
    assert_eq!(
        (
            expected.mark_delete,
            &Vec::from_iter(expected.acked.ranges())[..]
        ),
        (Some(at[2]), &[(at[4], 2)][..])
    );
    world.log.commit_soon();
    world.run_until_idle();
    let recovered = World::open(world.kill(), small()).unwrap().1;
    assert_eq!(recovered.cursors, [expected]);
}

#[test]
fn foreign_files_are_rejected_and_unchanged() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.publish(slot, b"1");
    let disk = world.kill();
    let mut other = World::new(Options {
        log_id: 78,
        ..small()
    });
    let slot = other.topic(1);
    other.publish(slot, b"1");
    let mut mixed = disk.snapshot();
    mixed
        .files
        .insert(SegmentId(3), other.disk.files[&SegmentId(3)].clone());
    assert!(matches!(
        mixed.recover(&small()).err(),
        Some(RecoverError::Foreign {
            segment: SegmentId(3),
            found: 78,
            expected: 77
        })
    ));
    let mut mixed = disk;
    mixed.files.get_mut(&SegmentId(3)).unwrap().cached[..20]
        .copy_from_slice(b"holiday pictures 001");
    assert_eq!(
        mixed.recover(&small()).err(),
        Some(RecoverError::NotASegment {
            segment: SegmentId(3)
        })
    );
}

#[test]
fn a_topic_reopened_in_memory_discards_its_stored_entries() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.publish(slot, b"1");
    let (mut world, _) = World::open(world.kill(), small()).unwrap();
    let slot = world.log.open_topic(TopicKey(1), Durability::Memory);
    world.log.forget_unopened();
    let appended = world.append(slot, b"2").unwrap();
    assert_eq!((appended.ordinal, world.log.ready_end(slot)), (0, 1));
    assert_eq!(world.bodies(slot, 0), [b"2"]);
}
