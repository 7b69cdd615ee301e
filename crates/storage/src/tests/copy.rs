//! Copying a durable topic to another log, including across crashes.
use super::*;
use crate::fake::Rng;
use crate::{AckDelta, CursorState, SubKey};

const SUB: SubKey = SubKey(4);
const NUMBERED: u64 = 12;

fn append_numbered(world: &mut World, slot: TopicSlot, sequence: u64, body: &[u8]) {
    let entry = NewEntry {
        body,
        messages: 3,
        producer: NUMBERED,
        sequence,
        is_numbered: true,
        publish_ms: 1_700_000_000_000 + sequence,
        deliver_at_ms: sequence % 2,
        properties: b"p",
        ..NewEntry::default()
    };
    let _ticket = world.log.append(slot, &entry, world.now_ns).unwrap();
}

/// Copies the ready entries that the destination lacks.
fn copy(from: &mut World, slot: TopicSlot, to: &mut World, copied: TopicSlot) {
    loop {
        let next = to.log.end(copied);
        if let Some((buf, first, count)) = from.log.run(slot, next, 100) {
            for at in first..first + count {
                let now_ns = to.now_ns;
                while to.log.copy(copied, (&buf, at), now_ns).is_err() {
                    to.run_until_idle();
                }
            }
        } else if next < from.log.ready_end(slot) {
            let _started = from.log.fetch(slot, next, 16, 100_000);
            from.run_until_idle();
        } else {
            return;
        }
    }
}

fn without_topic(state: Option<CursorState>) -> Option<CursorState> {
    let topic = TopicKey(0);
    state.map(|state| CursorState { topic, ..state })
}

#[test]
fn a_synced_copy_keeps_entries_cursors_and_sequences_across_a_crash() {
    for seed in 0..60 {
        let mut rng = Rng(seed + 1);
        let mut from = World::new(small());
        let slot = from.topic(1);
        from.log.open_sub(slot, SUB, None);
        let before = rng.below(600);
        for number in 0..before {
            append_numbered(&mut from, slot, number, &vec![7; rng.below(300) as usize]);
            if rng.below(8) == 0 {
                from.run_until_idle();
            }
        }
        from.run_until_idle();
        let trimmed = rng.below(before + 1);
        if let Some(at) = from.log.position_before(slot, trimmed) {
            from.log.ack_record(slot, SUB, AckDelta::MarkDelete(at));
            from.log.trim(slot, trimmed);
        }
        let mut to = World::new(small());
        // Another topic shares the destination's blocks.
        let other = to.topic(2);
        let copied = to.log.open_copy(
            TopicKey(9),
            Durability::Synced,
            &from.log.copy_start(slot, 0),
        );
        copy(&mut from, slot, &mut to, copied);
        for number in before..before + 20 {
            append_numbered(&mut from, slot, number, b"while it is copied");
            to.append(other, b"other").unwrap();
        }
        from.run_until_idle();
        for acked in (trimmed..before + 20).filter(|at| at % 3 == 0) {
            let at = from.log.position(slot, acked).unwrap();
            let delta = match acked % 2 {
                0 => AckDelta::Ranges(&[(at, 1)]),
                _ => AckDelta::Batch(&[(at, &[0b101])]),
            };
            from.log.ack_record(slot, SUB, delta);
        }
        copy(&mut from, slot, &mut to, copied);
        let ticket = to.log.end_copy(copied, &from.log.copy_state(slot));
        while to.log.done_through(Durability::Synced) < ticket {
            to.turn();
            if to.disk.in_flight() > 0 {
                to.complete(0);
            }
        }
        let cursor = without_topic(from.log.cursor(slot, SUB));
        let (first, end) = (from.log.first(slot), from.log.end(slot));
        let bodies = from.bodies(slot, 0);
        assert_eq!(
            without_topic(to.log.cursor(copied, SUB)),
            cursor,
            "seed {seed}"
        );
        assert_eq!((to.log.first(copied), to.log.end(copied)), (first, end));
        assert_eq!(to.bodies(copied, 0), bodies);
        let positions: Vec<_> = (first..end).map(|at| from.log.position(slot, at)).collect();
        let next = to.publish(copied, b"next");
        assert!(positions.iter().all(|&at| at < Some(next)));

        let (mut to, _) = World::open(to.crash(&mut rng), small()).unwrap();
        let copied = to.topic(9);
        to.log.open_sub(copied, SUB, None);
        assert_eq!(
            without_topic(to.log.cursor(copied, SUB)),
            cursor,
            "seed {seed}"
        );
        let found =
            (to.log.first(copied)..to.log.end(copied)).map(|at| to.log.position(copied, at));
        assert!(found.eq(positions.into_iter().chain([Some(next)])));
        assert_eq!(
            to.bodies(copied, 0),
            [&bodies[..], &[b"next".to_vec()]].concat()
        );
        assert_eq!(to.log.last_sequence(copied, NUMBERED), Some(before + 19));
    }
}

/// Otherwise cursors at higher positions would treat new entries as acked.
#[test]
fn positions_increase_after_an_empty_copy() {
    let (mut from, mut to) = (World::new(small()), World::new(small()));
    let slot = from.topic(1);
    let consumed = from.publish(slot, b"consumed");
    from.log.trim(slot, 1);
    let start = from.log.copy_start(slot, 0);
    let copied = to.log.open_copy(TopicKey(9), Durability::Synced, &start);
    to.log.end_copy(copied, &from.log.copy_state(slot));
    to.run_until_idle();
    let (mut to, _) = World::open(to.crash(&mut Rng(1)), small()).unwrap();
    let copied = to.topic(9);
    assert!(to.publish(copied, b"next") > consumed);
}
