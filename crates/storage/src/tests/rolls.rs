//! Footers that are written in pieces, and the checkpoints after them.

use super::trace::Trace;
use super::{World, small};
use crate::fake::{Disk, Rng};
use crate::{Durability, Options, SegmentId, SubKey, TopicKey};

const DURABILITIES: [Durability; 2] = [Durability::Written, Durability::Synced];

fn sized(bytes: u64) -> Options {
    Options {
        segment_bytes: bytes,
        first_segment_bytes: bytes,
        ..small()
    }
}

/// Returns the offset and length of each write and commit since the last call.
fn take_writes(world: &mut World) -> impl Iterator<Item = (u64, usize)> {
    world.trace.drain(..).filter_map(|it| match it {
        Trace::Write(_, offset, len) | Trace::CommitStart(_, offset, len) => Some((offset, len)),
        _ => None,
    })
}

#[test]
fn at_most_64_kib_are_written_ahead_of_an_entry_at_a_roll() {
    // The second segment is sealed before it is full, for the memory of its index.
    let short_of_index = Options {
        log_bytes: 8 << 20,
        log_index_bytes: 1 << 20,
        ..sized(8 << 20)
    };
    for options in [sized(8 << 20), short_of_index] {
        for durability in DURABILITIES {
            let mut world = World::new(options.clone());
            let slot = world.log.open_topic(TopicKey(1), durability);
            // The checkpoint takes 140 KiB, and the footer at least 100.
            for sub in 0..3_000 {
                world.log.open_sub(slot, SubKey(sub), None);
            }
            world.publish(slot, b"first");
            world.trace.clear();
            let checkpoints = world.log.stats().checkpoints;
            while world.log.stats().checkpoints == checkpoints {
                world.now_ns += 1_000_000;
                for _ in 0..32 {
                    world.append(slot, &[7; 128]).unwrap();
                }
                while world.log.ready_end(slot) < world.log.end(slot) {
                    world.turn();
                    while world.disk.in_flight() > 0 {
                        world.complete(0);
                    }
                }
                let bytes: usize = take_writes(&mut world).map(|it| it.1).sum();
                assert!(bytes <= 64 << 10, "{bytes} bytes, with the entries' own");
            }
            assert_eq!(world.log.stats().segments_sealed, 1);
            let entries = world.log.end(slot);
            let report = World::open(world.kill(), options.clone()).unwrap().1.report;
            assert_eq!(
                (report.segments, report.segments_scanned, report.entries),
                (2, 1, entries)
            );
        }
    }
}

fn body(number: u64) -> Vec<u8> {
    let mut body = number.to_le_bytes().to_vec();
    body.resize(if number % 701 == 700 { 9_000 } else { 8 }, 7);
    body
}

/// Appends entries, and stops a few random steps after the first piece of a footer. Returns the number
/// of entries that are synced, and whether there was such a piece.
fn run_into_roll(world: &mut World, rng: &mut Rng) -> (u64, bool) {
    let (slot, mut tickets) = (world.topic_slot(), Vec::new());
    let (recovered, mut steps_left) = (world.log.end(slot), 1 + rng.below(40));
    let (mut end, mut has_piece) = (u64::MAX, false);
    while steps_left > 0 {
        world.now_ns += 1_000_000;
        for _ in 0..rng.below(50) {
            tickets.push(
                world
                    .append(slot, &body(world.log.end(slot)))
                    .unwrap()
                    .ticket,
            );
        }
        world.turn();
        (0..rng.below(4)).for_each(|_| world.complete(rng.index(2)));
        let has_rolled = world.log.stats().segments_sealed > 0;
        for (offset, len) in take_writes(world) {
            has_piece |= offset > end && !has_rolled;
            end = offset + len as u64;
        }
        steps_left -= u64::from(has_piece || has_rolled);
    }
    let synced = world.log.done_through(Durability::Synced);
    (
        recovered + tickets.partition_point(|&it| it <= synced) as u64,
        has_piece,
    )
}

#[test]
fn a_crash_at_any_step_of_a_roll_keeps_what_was_promised() {
    let seeds = super::seeds(8, 8);
    let (options, mut with_pieces) = (
        Options {
            slice_bytes: 16 << 10,
            ..sized(512 << 10)
        },
        0,
    );
    for seed in seeds.clone() {
        let (mut rng, durability) = (Rng(seed), DURABILITIES[seed as usize % 2]);
        let mut world = World::new(options.clone());
        let slot = world.log.open_topic(TopicKey(1), durability);
        // The later lives start among the pieces that the earlier ones have left.
        for _ in 0..3 {
            let (synced, has_piece) = run_into_roll(&mut world, &mut rng);
            with_pieces += u64::from(has_piece);
            let is_power_cut = rng.one_in(2);
            let promised = if is_power_cut {
                synced
            } else {
                world.log.ready_end(slot)
            };
            let reached = world.log.synced_sequence();
            let disk = world.interrupt(is_power_cut, &mut rng);
            let opened = World::open(
                disk,
                Options {
                    reached,
                    ..options.clone()
                },
            );
            world = opened.unwrap_or_else(|it| panic!("seed {seed}: {it}")).0;
            world.log.open_topic(TopicKey(1), durability);
            assert!(world.log.end(slot) >= promised, "seed {seed}");
        }
        let expected = (0..world.log.end(slot)).map(body);
        assert!(expected.eq(world.bodies(slot, 0)), "seed {seed}");
    }
    assert!(
        with_pieces >= seeds.end - seeds.start,
        "only {with_pieces} rolls had pieces"
    );
}

/// The file has a segment of 256 KiB whose footer follows padding and ends with its summary, and then
/// the used pages of the next segment. Do not regenerate it: a failure means that stored logs would break.
#[test]
fn a_stored_log_with_a_footer_from_pieces_opens() {
    let mut disk = Disk::default();
    for (id, bytes) in (1..).zip(include_bytes!("padded_footer.bin").chunks(256 << 10)) {
        let mut bytes = bytes.to_vec();
        bytes.resize(256 << 10, 0);
        disk.insert(SegmentId(id), bytes);
    }
    let mut without_trailer = disk.snapshot();
    without_trailer.files.get_mut(&SegmentId(1)).unwrap().cached[252 << 10..].fill(0);
    for (disk, scanned) in [(disk, 1), (without_trailer, 2)] {
        let (mut world, recovered) = World::open(disk, sized(256 << 10)).unwrap();
        assert_eq!(recovered.report.segments_scanned, scanned);
        let slot = world.topic(1);
        assert!((0..1_647).map(body).eq(world.bodies(slot, 0)));
    }
}
