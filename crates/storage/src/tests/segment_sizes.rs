//! Segments that grow with the use of the log.
use super::World;
use crate::fake::Rng;
use crate::{DiskOpKind, Durability, IdHash, NewEntry, Options, Refused, TopicKey, TopicSlot};

const FIRST: usize = 64 << 10;
const MAX: usize = 1 << 20;

fn growing() -> Options {
    Options {
        first_segment_bytes: FIRST as u64,
        segment_bytes: MAX as u64,
        log_id: 77,
        ..Options::default()
    }
}

fn started(options: Options) -> (World, TopicSlot) {
    let mut world = World::new(options);
    let slot = world.topic(1);
    world.publish(slot, b"first");
    (world, slot)
}

fn sizes(world: &World) -> Vec<usize> {
    Vec::from_iter(world.disk.files.values().map(|it| it.cached.len()))
}

#[test]
fn space_grows_with_the_backlog_and_survives_restarts() {
    let (mut world, slot) = started(growing());
    assert_eq!(sizes(&world), [FIRST; 4]);
    for count in 1..=200 {
        world.publish(slot, &[1; 16_000]);
        let before = sizes(&world);
        assert!(before.iter().sum::<usize>() <= 5 * FIRST + 4 * count * 16_000);
        if count % 20 == 0 {
            world = World::open(world.kill(), growing()).unwrap().0;
            assert_eq!((world.topic(1), sizes(&world)), (slot, before));
        }
    }
    assert!(sizes(&world).ends_with(&[MAX; 3]));
    assert_eq!(world.bodies(slot, 0).len(), 201);
}

#[test]
fn without_a_backlog_only_a_fast_writer_gets_large_segments() {
    for (pause_ns, expected) in [(10_000_000_000, FIRST), (0, MAX)] {
        let (mut world, slot) = started(growing());
        for _ in 0..300 {
            world.now_ns += pause_ns;
            world.publish(slot, &[1; 16_000]);
            world.log.trim(slot, world.log.end(slot));
        }
        assert_eq!(sizes(&world).last(), Some(&expected));
    }
}

/// Commits small entries one at a time until a segment is sealed, and trims them. The first 2,000
/// have an id. Returns their number.
fn fill_segment(world: &mut World, slot: TopicSlot) -> u64 {
    let (sealed, first) = (world.log.stats().segments_sealed, world.log.end(slot));
    while world.log.stats().segments_sealed == sealed {
        world.now_ns += 200_000;
        let entry = NewEntry {
            messages: 1,
            ..NewEntry::default()
        };
        match world.log.end(slot) {
            id @ ..2_000 => {
                (world.log).append_with_id(slot, &entry, IdHash([id, id]), world.now_ns)
            }
            _ => world.append(slot, b"job"),
        }
        .unwrap();
        world.run_until_idle();
        world.log.trim(slot, world.log.end(slot));
    }
    world.log.end(slot) - first
}

#[test]
fn small_commits_reuse_small_segments_and_carry_the_checkpoint_in_their_padding() {
    let (mut world, slot) = started(Options::default());
    world.log.enable_lingering();
    (0..20).for_each(|_| _ = fill_segment(&mut world, slot));
    let before = world.log.stats();
    let entries = fill_segment(&mut world, slot);
    let after = world.log.stats();
    assert!(after.disk_bytes <= 10 << 20, "{after:?}");
    assert_eq!(after.segments_created, before.segments_created);
    assert_eq!(after.checkpoints, before.checkpoints + 1);
    // All pages but those of the header, the footer and the trailer have an entry.
    assert!(
        entries >= sizes(&world)[0] as u64 / 4_096 * 97 / 100,
        "{entries}"
    );

    // The roll has started another checkpoint, which must not wait for entries that never come.
    world.now_ns = world.log.next_deadline().unwrap();
    world.run_until_idle();
    assert_eq!(world.log.stats().checkpoints, after.checkpoints + 1);
}

#[test]
fn a_log_that_began_with_large_segments_keeps_them() {
    let (world, slot) = started(Options {
        first_segment_bytes: MAX as u64,
        ..growing()
    });
    let mut world = World::open(world.kill(), growing()).unwrap().0;
    world.topic(1);
    world.publish(slot, &[1; MAX / 2]);
    assert_eq!(sizes(&world), [MAX; 4]);
}

#[test]
fn a_large_entry_waits_for_larger_spares_or_is_refused_without_losing_the_small_ones() {
    for files_max in 4..7 {
        let (mut world, slot) = started(growing());
        assert_eq!(world.append(slot, &[1; MAX]), Err(Refused::TooLarge));
        world.disk.files_max = Some(files_max);
        for refusal in [Refused::NoMemory, Refused::DiskFull] {
            assert_eq!(world.append(slot, &[1; FIRST]), Err(refusal));
            world.run_until_idle();
        }
        assert!(sizes(&world).starts_with(&[FIRST; 4]));
        world.publish(slot, b"small");
        world.disk.files_max = None;
        world.now_ns += 2_000_000_000;
        assert_eq!(world.append(slot, &[1; FIRST]), Err(Refused::NoMemory));
        world.run_until_idle();
        world.publish(slot, &[1; FIRST]);
        assert_eq!(sizes(&world)[1..], [4 * FIRST; 4]);
    }
}

#[test]
fn a_fast_writer_gets_a_receipt_for_all_that_a_full_disk_has_admitted() {
    fill_the_disk(growing());
    for segment_bytes in [64 << 10, 256 << 10, 1 << 20, 8 << 20, 16 << 20, 64 << 20] {
        fill_the_disk(Options {
            segment_bytes,
            first_segment_bytes: segment_bytes,
            ..growing()
        });
    }
}

fn fill_the_disk(options: Options) {
    let (mut world, slot) = started(options);
    world.disk.files_max = Some(4);
    let mut refusals = 0;
    loop {
        match world.append(slot, &[1; 1_000]) {
            Ok(_) => refusals = 0,
            Err(Refused::NoMemory) => {
                world.turn();
                refusals += 1;
                // A creation fails only when the writer has long been waiting for it.
                let is_due =
                    |op: &DiskOpKind| refusals > 1_000 || !matches!(op, DiskOpKind::Create { .. });
                if let Some(index) = world.find_in_flight(is_due) {
                    world.complete(index);
                }
            }
            Err(refused) => break assert_eq!(refused, Refused::DiskFull),
        }
    }
    world.run_until_idle();
    assert_eq!(world.log.ready_end(slot), world.log.end(slot));
    assert_eq!(world.log.stats().spares_ready, 2);
}

#[test]
fn written_entries_are_synced_when_an_append_waits_for_them() {
    let (mut world, _) = started(Options {
        first_segment_bytes: 1 << 20,
        gather_bytes_max: 16 << 10,
        ..growing()
    });
    let slot = world.log.open_topic(TopicKey(2), Durability::Written);
    // While this is unsynced, a written entry counts against the limit until its own sync.
    world.append(slot, &[0; 48 << 10]).unwrap();
    world.turn();
    world.append(slot, b"small").unwrap();
    world.run_until_idle();
    assert_eq!(world.append(slot, &[1; FIRST / 2]), Err(Refused::NoMemory));
    world.run_until_idle();
    world.append(slot, &[1; FIRST / 2]).unwrap();
}

#[test]
fn an_empty_segment_that_is_too_small_for_the_next_entry_is_sealed() {
    let (mut world, slot) = started(growing());
    world.publish(slot, &[1; FIRST / 2]);
    world.append(slot, &[2; FIRST / 2]).unwrap();
    while world.log.stats().segments_sealed == 0 {
        world.turn();
    }
    let larger = Options {
        first_segment_bytes: MAX as u64,
        overcommits: true,
        ..growing()
    };
    world = World::open(world.kill(), larger).unwrap().0;
    world.topic(1);
    assert_eq!(world.log.stats().segments_in_use, 2);
    world.publish(slot, &[3; FIRST]);
    world = World::open(world.kill(), growing()).unwrap().0;
    world.topic(1);
    let lengths = Vec::from_iter(world.bodies(slot, 0).iter().map(Vec::len));
    assert_eq!(lengths, [5, FIRST / 2, FIRST]);
}

#[test]
fn a_crash_at_any_step_of_growing_loses_nothing() {
    for steps in 0..100 {
        let (mut world, slot) = started(growing());
        let mut rng = Rng(steps);
        for step in 0..steps {
            let _may_wait = world.append(slot, &vec![1; 20_000 + 1_500 * step as usize]);
            world.turn();
            world.complete(rng.below(2) as usize);
        }
        let receipts = world.log.ready_end(slot);
        world = World::open(world.kill(), growing()).unwrap().0;
        world.topic(1);
        let body = vec![2; sizes(&world).last().unwrap() / 2];
        while world.append(slot, &body) == Err(Refused::NoMemory) {
            world.run_until_idle();
        }
        world.run_until_idle();
        world.publish(slot, b"last");
        let bodies = world.bodies(slot, 0);
        assert!(bodies.len() as u64 >= receipts + 2);
        world = World::open(world.kill(), growing()).unwrap().0;
        world.topic(1);
        assert!(world.bodies(slot, 0) == bodies, "{steps} steps");
    }
}
