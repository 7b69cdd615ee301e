//! STORM-ACK-RANGES: the cost of a million ack holes. `--nocapture` prints it.
use super::{World, small};
use crate::{AckDelta, Options, Position, SubKey, TopicSlot};

const SUB: SubKey = SubKey(1);

fn options(segment_bytes: u64) -> Options {
    Options {
        segment_bytes,
        tail_bytes: 1 << 20,
        ..small()
    }
}

/// Creates a topic with a subscription and empty entries. Also returns the first position.
fn filled(options: &Options, entries: u64) -> (World, TopicSlot, Position) {
    let mut world = World::new(options.clone());
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    let first = world.append(slot, b"").unwrap().position;
    for number in 1..entries {
        while world.append(slot, b"").is_err() {
            world.run_until_idle();
        }
        if number % 20_000 == 0 {
            world.run_until_idle();
        }
    }
    world.run_until_idle();
    (world, slot, first)
}

#[test]
fn storm_ack_ranges_a_million_holes_cost_a_bit_each() {
    let holes = super::volume::volume(200_000, 1_000_000);
    let options = options(16 << 20);
    let (mut world, slot, first) = filled(&options, 2 * holes);
    let at = |entry| first.nth(entry);
    let before = world.log.stats().cursor_bytes_written;
    let checkpoints = world.log.stats().checkpoints;
    for hole in 0..holes {
        let range = [(at(2 * hole + 1), 1)];
        world.log.ack_record(slot, SUB, AckDelta::Ranges(&range));
    }
    world.log.commit_soon();
    world.run_until_idle();
    let records = world.log.stats().cursor_bytes_written - before;
    let topic = world.log.topic_state(slot);
    let memory = topic.cursors().get(SUB).unwrap().bitmap_bytes();
    let index = topic.index().tail().state_bytes();

    world.log.start_checkpoint();
    let before = world.log.stats().cursor_bytes_written;
    world.run_until_idle();
    assert!(world.log.stats().checkpoints > checkpoints);
    let checkpoint = world.log.stats().cursor_bytes_written - before;

    let disk = world.kill();
    let recovered = disk.recover(&options).unwrap();
    let (mut log, cursors) = (recovered.log, recovered.cursors);
    let slot = log.open_topic(crate::TopicKey(1), crate::Durability::Synced);
    log.open_sub(slot, SUB, None);
    let state = log.cursor(slot, SUB).unwrap();
    let expected = (0..holes).map(|hole| (at(2 * hole + 1), 1));
    assert!(state.acked.ranges().eq(expected));
    assert_eq!(cursors, [state]);

    println!("{holes} holes over {} entries", 2 * holes);
    println!("  memory         {memory} bytes of bitmap (index {index} bytes)");
    println!(
        "  records        {:.2} bytes per ack",
        records as f64 / holes as f64
    );
    println!("  checkpoint     {checkpoint} bytes");
    assert!(memory as u64 <= 2 * holes / 8 + 64);
    assert!(records <= 10 * holes);
    assert!(checkpoint <= holes / 2);
}

#[test]
fn storm_ack_ranges_acked_to_the_end_in_reverse_leave_nothing_behind() {
    const N: u64 = 200_000;
    let options = options(8 << 20);
    let (mut world, slot, first) = filled(&options, N);
    let at = |entry| first.nth(entry);
    let before = world.log.stats().cursor_bytes_written;
    for entry in (1..N).step_by(2) {
        world
            .log
            .ack_record(slot, SUB, AckDelta::Ranges(&[(at(entry), 1)]));
    }
    world.log.commit_soon();
    world.run_until_idle();
    let bytes = world.log.stats().cursor_bytes_written - before;
    assert!(bytes < 10 * N / 2, "{bytes} bytes for {} acks", N / 2);
    let (mut world, _) = World::open(world.kill(), options.clone()).unwrap();
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    let cursor = world.log.cursor(slot, SUB).unwrap();
    assert_eq!(
        (cursor.mark_delete, cursor.acked.ranges().count() as u64),
        (None, N / 2)
    );
    assert!(
        cursor
            .acked
            .ranges()
            .zip((1..N).step_by(2))
            .all(|(ack, n)| ack == (at(n), 1))
    );
    for entry in (0..N).step_by(2).collect::<Vec<_>>().into_iter().rev() {
        world
            .log
            .ack_record(slot, SUB, AckDelta::Ranges(&[(at(entry), 1)]));
    }
    world.log.commit_soon();
    world.run_until_idle();
    let (mut world, _) = World::open(world.kill(), options).unwrap();
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    let cursor = world.log.cursor(slot, SUB).unwrap();
    assert_eq!(
        world.log.ordinal_after(slot, cursor.mark_delete.unwrap()),
        N
    );
    assert!(
        cursor.acked.ranges().next().is_none(),
        "the floor is the end"
    );
}
