//! Group commit: the conditions for a receipt, and the order of writes and syncs.
use super::dump::{DumpItem, dump};
use super::trace::Trace;
use super::{World, small};
use crate::fake::{Fault, Rng};
use crate::{
    AckDelta, DiskOpKind, Durability, LogEvent, Options, Refused, SubKey, Ticket, TopicKey,
};

#[test]
fn a_block_written_after_a_sync_was_submitted_is_not_acknowledged_by_it() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    let other = world.log.open_topic(TopicKey(2), Durability::Written);
    world.publish(slot, b"1");
    let second = world.append(slot, b"2").unwrap();
    world.turn();
    assert_eq!(world.in_flight_syncs(), 1);
    // The `Written` entry is written at once, together with the third, after the sync started.
    let third = world.append(slot, b"3").unwrap();
    world.append(other, b"w").unwrap();
    world.turn();
    assert_eq!(world.log.ready_end(other), 1, "the write is its receipt");
    world.complete_sync();
    assert!(world.log.done_through(Durability::Synced) >= second.ticket);
    assert!(world.log.done_through(Durability::Synced) < third.ticket);
    assert_eq!(world.log.ready_end(slot), 2);
    world.run_until_idle();
    assert_eq!(world.log.ready_end(slot), 3);
}

#[test]
fn appends_during_a_sync_form_one_block_grouped_by_topic() {
    let mut world = World::new(small());
    let slots = [world.topic(1), world.topic(2)];
    world.publish(slots[0], b"first");
    world.publish(slots[1], b"first");
    world.append(slots[0], b"now").unwrap();
    world.turn();
    let blocks = world.log.stats().blocks_written;
    for round in 0..20u8 {
        world
            .append(slots[usize::from(round % 2)], &[round; 50])
            .unwrap();
        world.turn();
    }
    assert_eq!(
        world.log.stats().blocks_written,
        blocks,
        "gathered while the sync is in flight"
    );
    world.complete_sync();
    world.turn();
    assert_eq!(world.log.stats().blocks_written, blocks + 1);
    world.run_until_idle();
    let infos = world.disk.infos();
    let disk = &world.disk;
    let mut topics = Vec::new();
    dump(
        &infos,
        &mut |id, offset, into| disk.read(id, offset, into),
        &mut |item| match item {
            DumpItem::Block => topics.clear(),
            DumpItem::Entry { topic, .. } => topics.push(topic.0),
            _ => {}
        },
    )
    .unwrap();
    assert_eq!(topics, [[1; 10], [2; 10]].concat());
}

#[test]
fn a_full_slice_does_not_wait_for_the_sync_in_flight() {
    let mut world = World::new(Options {
        segment_bytes: 1 << 20,
        ..small()
    });
    let slot = world.topic(1);
    world.log.open_topic(TopicKey(2), Durability::Written);
    world.publish(slot, b"1");
    world.append(slot, b"2").unwrap();
    world.turn();
    let blocks = world.log.stats().blocks_written;
    for _ in 0..100 {
        world.append(slot, &[7; 3000]).unwrap();
    }
    for _ in 0..10 {
        world.turn();
    }
    let written = world.log.stats().blocks_written - blocks;
    assert_eq!(
        written,
        300_000 / 65_536,
        "full blocks are written, the rest is gathered"
    );
    world.run_until_idle();
    assert_eq!(world.log.ready_end(slot), 102);
}

#[test]
fn the_entries_of_one_turn_share_a_commit_although_they_close_a_batch() {
    for (count, bytes) in [(1, 70_000), (30, 3_000)] {
        let mut world = World::new(Options {
            segment_bytes: 4 << 20,
            block_bytes: 64 << 10,
            ..small()
        });
        let slot = world.topic(1);
        world.log.open_sub(slot, SubKey(1), None);
        let first = AckDelta::MarkDelete(world.publish(slot, b"1"));
        world.log.ack_record(slot, SubKey(1), first);
        (0..count).for_each(|_| _ = world.append(slot, &vec![7; bytes]).unwrap());
        world.turn();
        world.complete_sync();
        assert_eq!(world.log.ready_end(slot), 1 + count);
    }
}

#[test]
fn blocks_staged_during_a_commit_complete_with_the_next_one() {
    let mut world = World::new(Options {
        segment_bytes: 4 << 20,
        block_bytes: 64 << 10,
        commit_bytes: 256 << 10,
        ..small()
    });
    let slot = world.topic(1);
    world.publish(slot, b"1");
    let first = world.append(slot, b"2").unwrap();
    world.turn();
    world.trace.clear();
    for _ in 0..100 {
        world.append(slot, &[7; 3000]).unwrap();
    }
    for _ in 0..10 {
        world.turn();
    }
    assert_eq!(world.trace, [], "one commit in flight");
    assert_eq!(
        world.log.next_deadline(),
        None,
        "a full staging buffer waits without polling"
    );
    world.complete_sync();
    assert_eq!(world.log.done_through(Durability::Synced), first.ticket);
    assert_eq!(world.log.ready_end(slot), 2);
    world.turn();
    let commits = |world: &World| {
        let trace = world.trace.iter();
        trace
            .filter_map(|event| match event {
                Trace::CommitStart(_, _, len) => Some(*len),
                _ => None,
            })
            .collect::<Vec<_>>()
    };
    let len = commits(&world)[0];
    assert!((200 << 10..=256 << 10).contains(&len), "four blocks: {len}");
    assert_eq!(world.log.ready_end(slot), 2, "in flight is not durable");
    world.complete_sync();
    assert!(world.log.ready_end(slot) > 60);
    world.run_until_idle();
    assert_eq!(commits(&world).len(), 2);
    assert_eq!(world.log.ready_end(slot), 102);
    assert_eq!(world.log.stats().syncs, 4);
}

/// Creates a log whose first segment is large enough to be zeroed in the background.
fn with_long_segments() -> World {
    let mut world = World::new(Options {
        segment_bytes: 4 << 20,
        ..small()
    });
    let slot = world.topic(1);
    world.turn();
    world.complete(0);
    world.append(slot, b"first").unwrap();
    world
}

fn is_prewrite(op: &DiskOpKind) -> bool {
    matches!(op, DiskOpKind::Prewrite { .. })
}

/// Completes every operation except zeroing.
fn turn_except_zeroing(world: &mut World) {
    world.turn();
    while let Some(index) = world.find_in_flight(|op| !is_prewrite(op)) {
        world.complete(index);
    }
}

/// Returns the bytes zeroed.
fn prewritten(world: &World) -> u64 {
    let trace = world.trace.iter();
    let bytes = trace.map(|event| match event {
        Trace::Prewritten(_, _, bytes) => *bytes,
        _ => 0,
    });
    bytes.sum()
}

#[test]
fn the_first_receipt_of_a_log_waits_for_no_zeros() {
    let mut world = with_long_segments();
    for _ in 0..2 {
        turn_except_zeroing(&mut world);
    }
    let slot = world.topic_slot();
    assert_eq!(world.log.ready_end(slot), 1, "receipted");
    assert_eq!(prewritten(&world), 0);
    assert!(world.disk.pending().any(is_prewrite), "they follow");
    world.run_until_idle();
    assert_eq!(prewritten(&world), 32 << 10);
    assert_eq!(world.log.stats().spares_ready, 2);
    assert_eq!(world.log.next_deadline(), None);
}

#[test]
fn a_block_waits_for_at_most_one_chunk_of_zeros() {
    let mut world = with_long_segments();
    let slot = world.topic_slot();
    turn_except_zeroing(&mut world);
    let (mut waits, mut sent) = (0, 1);
    while world.log.stats().segments_sealed == 0 {
        world.append(slot, &[7; 30_000]).unwrap();
        sent += 1;
        for _ in 0..4 {
            turn_except_zeroing(&mut world);
        }
        if world.log.ready_end(slot) < sent {
            let now_ns = world.now_ns;
            let due = world.log.next_deadline().is_some_and(|at| at <= now_ns);
            assert!(!due, "it waits for zeroing without polling");
            // The fake disk asserts that zeros never overlap a block.
            let index = world.find_in_flight(is_prewrite);
            world.complete(index.expect("nothing else to wait for"));
            waits += 1;
        }
    }
    assert_eq!(waits, 1);
    assert_eq!(prewritten(&world), 32 << 10, "the tail was faster");
    world.run_until_idle();
    let options = world.options.clone();
    let (mut world, _) = World::open(world.kill(), options).unwrap();
    let slot = world.topic(1);
    assert_eq!(world.bodies(slot, 0).len() as u64, sent);
}

/// Commits `body` once per millisecond until `segments` are sealed, and lets each chunk of zeros
/// take until after the next commit. Returns how many commits did not land on zeros.
fn commit_steadily(world: &mut World, body: &[u8], segments: u64) -> usize {
    let (slot, seen) = (world.topic_slot(), world.trace.len());
    let (mut unzeroed, mut sent) = (0, world.log.ready_end(slot));
    while world.log.stats().segments_sealed < segments {
        world.now_ns += 1_000_000;
        world.append(slot, body).unwrap();
        sent += 1;
        let zeroing = world.disk.pending().any(is_prewrite);
        for _ in 0..8 {
            world.turn();
            for op in world.disk.pending() {
                if let DiskOpKind::Commit {
                    segment, offset, ..
                } = *op
                {
                    let covers = |event: &Trace| {
                        matches!(*event, Trace::Prewritten(id, from, bytes)
                        if id == segment && (from..from + bytes).contains(&offset))
                    };
                    unzeroed += usize::from(!world.trace[seen..].iter().any(covers));
                }
            }
            while let Some(index) = world.find_in_flight(|op| !is_prewrite(op)) {
                world.complete(index);
            }
        }
        assert_eq!(world.log.ready_end(slot), sent, "it waited for zeros");
        if zeroing {
            world.complete(0);
        }
    }
    unzeroed
}

#[test]
fn zeros_stay_just_ahead_of_small_commits_across_segments_and_restarts() {
    let mut world = with_long_segments();
    world.run_until_idle();
    for _ in 0..2 {
        world.trace.clear();
        let unzeroed = commit_steadily(&mut world, &[7; 3_000], 2);
        // The chunk at open, and the first 64 KiB of each segment.
        assert!(unzeroed <= 64 + 3 * 16, "{unzeroed} of about 2,000");
        assert!(prewritten(&world) <= 9 << 20, "{}", prewritten(&world));
        world.run_until_idle();
        let options = world.options.clone();
        world = World::open(world.kill(), options).unwrap().0;
        let slot = world.topic(1);
        assert!(world.bodies(slot, 1).iter().all(|it| *it == [7; 3_000]));
    }
}

/// Commits a page per millisecond, with or without a turn between two commits. Returns how many
/// chunks of zeros started in a pause, and how many during a commit.
fn chunks_between_and_during_commits(pauses: bool) -> [u32; 2] {
    let mut world = with_long_segments();
    world.run_until_idle();
    let (slot, mut chunks) = (world.topic_slot(), [0; 2]);
    let mut turn = |world: &mut World| {
        world.turn();
        let is_commit = |op: &DiskOpKind| matches!(op, DiskOpKind::Commit { .. });
        let zeros = world.disk.pending().filter(|op| is_prewrite(op)).count();
        chunks[usize::from(world.disk.pending().any(is_commit))] += zeros as u32;
        while world.disk.in_flight() > 0 {
            world.complete(0);
        }
    };
    for _ in 0..900 {
        world.now_ns += 1_000_000;
        world.append(slot, &[7; 256]).unwrap();
        turn(&mut world);
        if pauses {
            turn(&mut world);
        }
    }
    chunks
}

#[test]
fn zeros_start_during_a_commit_only_if_commits_never_pause() {
    // 900 pages are 112 chunks.
    let [between, during] = chunks_between_and_during_commits(true);
    assert!(between >= 112 && during == 0, "{between} and {during}");
    let [between, during] = chunks_between_and_during_commits(false);
    assert!(between == 0 && during >= 112, "{between} and {during}");
}

#[test]
fn large_commits_are_not_preceded_by_zeros() {
    let mut world = with_long_segments();
    world.run_until_idle();
    commit_steadily(&mut world, &[7; 200_000], 2);
    assert_eq!(prewritten(&world), 32 << 10, "only the chunk at open");
}

#[test]
fn a_buffered_write_waits_for_zeros_in_flight_and_ends_zeroing() {
    let mut world = with_long_segments();
    for _ in 0..2 {
        turn_except_zeroing(&mut world);
    }
    let slot = world.log.open_topic(TopicKey(2), Durability::Written);
    world.append(slot, b"w").unwrap();
    turn_except_zeroing(&mut world);
    assert_eq!(world.log.ready_end(slot), 0);
    world.run_until_idle();
    assert_eq!(world.log.ready_end(slot), 1);
    world.now_ns += 1_000_000_000;
    world.turn();
    assert!(!world.disk.pending().any(is_prewrite));
}

#[test]
fn a_zeroing_failure_leaves_the_log_usable() {
    let mut world = with_long_segments();
    for _ in 0..2 {
        turn_except_zeroing(&mut world);
    }
    let slot = world.topic_slot();
    let index = world.find_in_flight(is_prewrite).unwrap();
    world.disk.fault(Fault::Create, 0);
    world.complete(index);
    world.now_ns += 1_000_000_000;
    world.publish(slot, b"second");
    assert!(world.log.poisoned().is_none());
    assert_eq!(prewritten(&world), 0, "given up");
}

#[test]
fn a_failed_commit_gives_no_receipt_and_poisons_the_log() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.publish(slot, b"1");
    world.append(slot, b"2").unwrap();
    world.turn();
    world.append(slot, b"3").unwrap();
    world.disk.fault(Fault::Sync, 0);
    world.complete_sync();
    assert!(world.log.poisoned().is_some());
    for _ in 0..5 {
        world.turn();
    }
    assert!(world.disk.in_flight() == 0, "nothing more is written");
    assert_eq!(world.log.ready_end(slot), 1);
    assert!(world.log.idle());
    let mut rng = Rng(5);
    let (mut world, _) = World::open(world.crash(&mut rng), small()).unwrap();
    let slot = world.topic(1);
    assert_eq!(world.bodies(slot, 0), [b"1"]);
}

#[test]
fn a_written_topic_opened_during_a_commit_waits_for_it() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.publish(slot, b"1");
    world.append(slot, b"2").unwrap();
    world.turn();
    let other = world.log.open_topic(TopicKey(2), Durability::Written);
    world.append(other, b"w").unwrap();
    world.turn();
    assert_eq!(
        world.log.ready_end(other),
        0,
        "a kill may still undo the block before it"
    );
    world.complete_sync();
    assert_eq!(
        (world.log.ready_end(slot), world.log.ready_end(other)),
        (2, 0)
    );
    world.turn();
    assert_eq!(world.log.ready_end(other), 1, "the write is its receipt");
    world.append(slot, b"3").unwrap();
    world.run_until_idle();
    assert_eq!(world.log.ready_end(slot), 3);
    let (mut world, _) = World::open(world.kill(), small()).unwrap();
    let slot = world.topic(1);
    assert_eq!(world.bodies(slot, 0), [b"1", b"2", b"3"]);
}

#[test]
fn a_large_entry_is_written_in_slices_over_several_turns() {
    let mut world = World::new(Options {
        segment_bytes: 4 << 20,
        ..small()
    });
    let slot = world.topic(1);
    world.log.open_topic(TopicKey(2), Durability::Written);
    world.publish(slot, b"1");
    let body: Vec<u8> = (0..1_000_000u32).map(|at| (at / 7) as u8).collect();
    world.append(slot, &body).unwrap();
    world.trace.clear();
    let mut turns = 0;
    while world.log.ready_end(slot) < 2 {
        world.turn();
        while world.disk.in_flight() > 0 {
            world.complete(0);
        }
        turns += 1;
    }
    let writes: Vec<usize> = world
        .trace
        .iter()
        .filter_map(|event| {
            if let Trace::Write(_, _, len) = event {
                Some(*len)
            } else {
                None
            }
        })
        .collect();
    assert!(turns >= 1_000_000 / 65_536, "{turns} turns");
    assert!(writes.iter().all(|&len| len <= 65_536), "{writes:?}");
    let (mut world, _) = World::open(world.kill(), small()).unwrap();
    let slot = world.topic(1);
    assert_eq!(world.bodies(slot, 0), [&b"1"[..], &body]);
}

#[test]
fn slices_are_written_in_place_from_a_buffer_that_the_next_large_entry_reuses() {
    let mut world = World::new(Options {
        segment_bytes: 4 << 20,
        first_segment_bytes: 4 << 20,
        ..small()
    });
    let slot = world.log.open_topic(TopicKey(1), Durability::Written);
    world.publish(slot, b"1");
    // Returns the address of the block's buffer, as each of its slices implies it.
    let mut write = |bytes: usize| {
        world.append(slot, &vec![7; bytes]).unwrap();
        let (mut starts, mut written) = (Vec::new(), 0);
        while written < bytes {
            world.log.flush_turn(world.now_ns);
            while let Some(op) = world.log.poll_op() {
                if let DiskOpKind::Write { offset, buffer, .. } = &op.kind {
                    assert!(written == 0 || offset.is_multiple_of(65_536), "{offset}");
                    starts.push(buffer.as_slice().as_ptr().addr() - written);
                    written += buffer.len();
                }
                let done = world.disk.submit(op);
                done.into_iter().for_each(|it| world.log.on_done(it));
            }
        }
        starts
    };
    let starts = [write(500_000), write(600_000)].concat();
    assert!(starts.len() >= 18 && starts.iter().all(|&it| it == starts[0]));
    assert_eq!(world.log.ready_end(slot), 3);
}

#[test]
fn acks_commit_with_entries_after_the_delay_or_on_request() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.log.open_sub(slot, SubKey(1), None);
    let first = world.publish(slot, b"1");
    let second = world.publish(slot, b"2");
    let ticket = world
        .log
        .ack_record(slot, SubKey(1), AckDelta::MarkDelete(first));
    world.turn();
    assert!(world.log.done_through(Durability::Synced) < ticket);
    let deadline = world.log.next_deadline().expect("a deadline for the acks");
    assert!(deadline > world.now_ns && deadline <= world.now_ns + 100_000_000);
    world.now_ns = deadline;
    world.run_until_idle();
    assert!(world.log.done_through(Durability::Synced) >= ticket);
    assert_eq!(world.log.next_deadline(), None);
    let again = world
        .log
        .ack_record(slot, SubKey(1), AckDelta::MarkDelete(first));
    assert_eq!(again, ticket, "a repeated ack keeps its ticket");
    let ticket = world
        .log
        .ack_record(slot, SubKey(1), AckDelta::MarkDelete(second));
    world.log.commit_soon();
    world.run_until_idle();
    assert!(world.log.done_through(Durability::Synced) >= ticket);
    assert!(world.log.idle());
}

#[test]
fn appends_over_the_unsynced_limit_are_refused_until_room_is_reported() {
    let mut world = World::new(Options {
        gather_bytes_max: 64 << 10,
        ..small()
    });
    let slot = world.topic(1);
    world.publish(slot, b"1");
    let mut count = 1;
    while world.append(slot, &[1; 1000]).is_ok() {
        count += 1;
        assert!(count < 100, "no bound");
    }
    assert_eq!(world.append(slot, &[1; 1000]), Err(Refused::NoMemory));
    let ticket = world.log.ack_record(
        slot,
        SubKey(1),
        AckDelta::MarkDelete(crate::Position::default()),
    );
    assert_eq!(
        ticket,
        Ticket(0),
        "no such subscription: nothing to wait for"
    );
    assert!(!world.events.contains(&LogEvent::Room));
    world.run_until_idle();
    assert!(world.events.contains(&LogEvent::Room));
    assert!(world.append(slot, &[1; 1000]).is_ok());
}

#[test]
fn written_entries_wait_until_the_new_epoch_is_synced() {
    let mut world = World::new(small());
    let slot = world.log.open_topic(TopicKey(1), Durability::Written);
    world.append(slot, b"1").unwrap();
    world.run_until_idle();
    let (mut world, _) = World::open(world.kill(), small()).unwrap();
    let slot = world.log.open_topic(TopicKey(1), Durability::Written);
    world.append(slot, b"2").unwrap();
    world.turn();
    assert_eq!(
        world.log.ready_end(slot),
        1,
        "a power cut might give its position to another"
    );
    world.run_until_idle();
    assert_eq!(world.log.ready_end(slot), 2);
    world.append(slot, b"3").unwrap();
    world.turn();
    assert_eq!(
        world.log.ready_end(slot),
        3,
        "from then on the write is enough"
    );
}

#[test]
fn a_record_at_any_step_of_a_shutdown_is_stored_and_leaves_it_clean() {
    for (turns, is_ack) in (0..8).flat_map(|it| [(it, false), (it, true)]) {
        let mut world = World::new(small());
        let slot = world.log.open_topic(TopicKey(1), Durability::Written);
        world.run_until_idle();
        world.log.open_sub(slot, SubKey(1), None);
        let entry = world.append(slot, b"last").unwrap();
        world.log.begin_close();
        for _ in 0..turns {
            world.turn();
            if world.in_flight_syncs() > 0 {
                world.complete_sync();
            }
        }
        let ticket = match is_ack {
            true => (world.log).ack_record(slot, SubKey(1), AckDelta::MarkDelete(entry.position)),
            false => world.log.sync_soon(slot),
        };
        world.run_until_idle();
        assert!((entry.ticket..=world.log.done_through(Durability::Synced)).contains(&ticket));
        let (_, recovered) = World::open(world.kill(), small()).unwrap();
        assert!(recovered.report.clean, "after {turns} turns");
    }
}

#[test]
fn damage_before_the_shutdown_barrier_is_detected() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.append(slot, b"last").unwrap();
    world.log.begin_close();
    assert!(!world.log.idle());
    world.run_until_idle();
    assert!(world.log.idle());
    let disk = world.kill();
    let (world, recovered) = World::open(disk.snapshot(), small()).unwrap();
    assert!(recovered.report.clean);
    drop(world);
    let mut bad = disk;
    for file in bad.files.values_mut() {
        if let Some(at) = file.cached.windows(4).position(|bytes| bytes == b"last") {
            file.cached[at] ^= 1;
        }
    }
    assert!(matches!(
        World::open(bad, small()),
        Err(crate::RecoverError::Damaged { .. })
    ));
}

#[test]
fn a_dropped_topic_leaves_no_state_and_its_slot_is_reused() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.publish(slot, b"old");
    world.append(slot, b"gathered").unwrap();
    world.log.drop_topic(slot);
    let again = world.log.open_topic(TopicKey(2), Durability::Synced);
    assert_eq!(again, slot);
    assert_eq!((world.log.first(again), world.log.end(again)), (0, 0));
    world.publish(again, b"new");
    assert_eq!(world.bodies(again, 0), [b"new"]);
    let (mut world, recovered) = World::open(world.kill(), small()).unwrap();
    assert_eq!(
        recovered.topics,
        [TopicKey(1), TopicKey(2)],
        "the metadata decides"
    );
    let slot = world.log.open_topic(TopicKey(2), Durability::Synced);
    world.log.forget_unopened();
    assert_eq!(world.bodies(slot, 0), [b"new"]);
}

#[test]
fn opening_a_durable_topic_creates_spares_and_appends_wait_for_the_first() {
    let mut world = World::new(small());
    world.turn();
    assert!(
        world.disk.in_flight() == 0,
        "an engine of memory topics creates no files"
    );
    let slot = world.topic(1);
    world.append(slot, b"1").unwrap();
    world.turn();
    let created = |world: &World| {
        let is_create = |op: &&DiskOpKind| matches!(op, DiskOpKind::Create { .. });
        world.disk.pending().filter(is_create).count()
    };
    assert_eq!(created(&world), 1);
    for _ in 0..5 {
        world.turn();
    }
    assert_eq!((created(&world), world.log.ready_end(slot)), (1, 0));
    world.run_until_idle();
    assert_eq!(world.log.ready_end(slot), 1);
    assert_eq!(world.log.stats().spares_ready, 2);
}

#[test]
fn a_first_block_without_room_for_a_checkpoint_is_still_synced() {
    let options = Options {
        slice_bytes: 24 << 10,
        ..small()
    };
    let mut world = World::new(options);
    world.disk.files_max = Some(1);
    let slot = world.log.open_topic(TopicKey(1), Durability::Written);
    for _ in 0..12 {
        world.append(slot, &[7; 4_000]).unwrap();
    }
    for _ in 0..5 {
        world.run_until_idle();
    }
    let ready = world.log.ready_end(slot);
    assert!(ready > 0, "{:?}", world.log.stats());
}

#[test]
fn a_failed_write_keeps_the_receipts_of_a_sync_that_was_in_flight() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    let other = world.log.open_topic(TopicKey(2), Durability::Written);
    world.publish(slot, b"1");
    world.append(slot, b"2").unwrap();
    world.turn();
    world.disk.fault(Fault::Write, 0);
    world.append(other, b"w").unwrap();
    world.turn();
    assert!(world.log.poisoned().is_some());
    world.complete_sync();
    assert_eq!(
        world.log.ready_end(slot),
        2,
        "the sync covers the blocks before its submission"
    );
    assert_eq!(world.log.ready_end(other), 0);
    let mut rng = Rng(3);
    let (mut world, _) = World::open(world.crash(&mut rng), small()).unwrap();
    let slot = world.topic(1);
    assert_eq!(world.bodies(slot, 0), [b"1", b"2"]);
}

#[test]
fn acks_of_a_written_topic_share_one_sync_within_the_ack_delay() {
    let mut world = World::new(Options {
        segment_bytes: 4 << 20,
        ..small()
    });
    let slot = world.log.open_topic(TopicKey(1), Durability::Written);
    world.log.open_sub(slot, SubKey(1), None);
    let mut last = world.publish(slot, b"first");
    let (syncs, acked_ns) = (world.log.stats().syncs, world.now_ns);
    let mut ticket = Ticket(0);
    for _ in 0..20 {
        ticket = (world.log).ack_record(slot, SubKey(1), AckDelta::MarkDelete(last));
        last = world.append(slot, b"next").unwrap().position;
        world.run_until_idle();
        assert!(world.log.done_through(Durability::Written) >= ticket);
    }
    assert_eq!(world.log.stats().syncs, syncs);

    let due_ns = world.log.next_deadline().expect("the acks are not synced");
    assert!(due_ns <= acked_ns + world.options.ack_delay_ns);
    world.now_ns = due_ns;
    world.run_until_idle();
    assert!(world.log.done_through(Durability::Synced) >= ticket);
    assert_eq!(world.log.stats().syncs, syncs + 1);
    assert_eq!(world.log.next_deadline(), None);
}

#[test]
fn an_ack_of_a_synced_topic_is_synced_with_the_block_of_a_written_entry() {
    let mut world = World::new(small());
    let (slot, other) = (
        world.topic(1),
        world.log.open_topic(TopicKey(2), Durability::Written),
    );
    world.log.open_sub(slot, SubKey(1), None);
    let ack = AckDelta::MarkDelete(world.publish(slot, b"1"));
    let ticket = world.log.ack_record(slot, SubKey(1), ack);
    world.append(other, b"w").unwrap();
    world.run_until_idle();
    assert!(world.log.done_through(Durability::Synced) >= ticket);
}
