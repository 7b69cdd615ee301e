//! Small batches of `Written` topics that share a block.

use super::salvage::salvage;
use super::{World, small};
use crate::fake::{Disk, Fault, Rng, SECTOR};
use crate::format::BLOCK_HEADER_BYTES;
use crate::page::PAGE_BYTES;
use crate::{AckDelta, Durability, Options, RecoverError, SubKey, TopicKey, TopicSlot};

const SUB: SubKey = SubKey(1);

/// Returns a log whose entry 0 is synced.
fn written(options: Options) -> (World, TopicSlot) {
    let mut world = World::new(options);
    let slot = world.log.open_topic(TopicKey(1), Durability::Written);
    world.publish(slot, &[0; 100]);
    (world, slot)
}

/// Appends an entry that consists of its ordinal, and takes a turn.
fn send(world: &mut World, slot: TopicSlot) {
    let ordinal = world.log.end(slot);
    world.append(slot, &[ordinal as u8; 100]).unwrap();
    world.turn();
}

fn pages(world: &World) -> u64 {
    world.log.stats().bytes_written / PAGE_BYTES as u64
}

/// Returns the number of entries that recovery finds. It checks them, and that the log continues.
fn recovered(disk: Disk) -> u64 {
    let mut world = World::open(disk, small()).unwrap().0;
    let slot = world.topic(1);
    let found = world.log.end(slot);
    world.publish(slot, &[found as u8; 100]);
    let mut world = World::open(world.crash(&mut Rng(1)), small()).unwrap().0;
    world.topic(1);
    let expected = Vec::from_iter((0..=found).map(|it| [it as u8; 100]));
    assert_eq!(world.bodies(slot, 0), expected);
    found
}

#[test]
fn lone_entries_share_pages_and_each_is_ready_in_its_turn() {
    for (extends_blocks, added) in [(true, 1), (false, 10)] {
        let (mut world, slot) = written(Options {
            extends_blocks,
            ..small()
        });
        let before = pages(&world);
        for end in 2..12 {
            send(&mut world, slot);
            assert_eq!(world.log.ready_end(slot), end);
            assert_eq!(recovered(world.disk.snapshot()), end);
        }
        assert_eq!(pages(&world) - before, added);
    }
}

#[test]
fn an_extension_that_fails_at_any_byte_loses_no_receipt() {
    for cut in (0..800).chain(4_000..=4_096) {
        let (mut world, slot) = written(small());
        (0..2).for_each(|_| send(&mut world, slot));
        world.disk.fault(Fault::Write, cut);
        send(&mut world, slot);
        assert_eq!(world.log.ready_end(slot), 3);
        if cut == 200 {
            let (salvaged, _) = salvage(&world.disk, 0, usize::MAX).unwrap();
            assert_eq!(
                (salvaged.topics[0].entries, salvaged.has_lost_records),
                (3, false)
            );
        }
        assert!(recovered(world.kill()) >= 3, "cut at {cut}");
    }
}

#[test]
fn a_power_cut_may_leave_an_old_version_of_a_block_before_newer_blocks() {
    for seed in 0..100 {
        let (mut world, slot) = written(small());
        for ordinal in 1..50 {
            send(&mut world, slot);
            if ordinal == 5 {
                // The kernel writes the page back by itself.
                world.disk.files.values_mut().for_each(|it| it.sync_all());
            }
        }
        assert!(recovered(world.crash(&mut Rng(seed))) >= 1);
    }
}

#[test]
fn one_recovery_zeroes_every_torn_block() {
    for is_restored in [false, true] {
        let (mut world, slot) = written(small());
        send(&mut world, slot);
        let (id, first) = (world.active_segment(), pages(&world));
        let at = first as usize * PAGE_BYTES;
        let early = world.disk.files[&id].cached[at..][..PAGE_BYTES].to_vec();
        while pages(&world) < first + 2 {
            send(&mut world, slot);
        }

        // Of the last three pages, only the headers have reached the disk.
        let mut disk = world.kill();
        let tail = &mut disk.files.get_mut(&id).unwrap().cached[at..][..3 * PAGE_BYTES];
        for page in tail.chunks_mut(PAGE_BYTES) {
            page[BLOCK_HEADER_BYTES..].fill(0);
        }
        if is_restored {
            tail[BLOCK_HEADER_BYTES..PAGE_BYTES].copy_from_slice(&early[BLOCK_HEADER_BYTES..]);
        }

        let (world, found) = World::open(disk, small()).unwrap();
        let end = at + usize::from(is_restored) * PAGE_BYTES;
        assert_eq!(found.report.torn, Some((id, end as u64)));
        let rest = &world.disk.files[&id].cached[end..];
        assert_eq!(rest.iter().position(|&it| it != 0), None);
        assert_eq!(recovered(world.kill()), 1 + u64::from(is_restored));
    }
}

#[test]
fn a_barrier_without_its_first_sector_is_not_recovered() {
    let (mut world, _) = written(small());
    world.log.begin_close();
    world.run_until_idle();
    let (id, at) = (world.active_segment(), pages(&world) as usize * PAGE_BYTES);
    let mut disk = world.kill();
    let whole = disk.recover(&small()).unwrap().report;
    assert!(whole.clean);

    disk.files.get_mut(&id).unwrap().cached[at..][..SECTOR].fill(0);
    assert_eq!(disk.recover(&small()).unwrap().report.end, whole.end - 1);
}

#[test]
fn a_block_is_not_written_again_once_its_sync_has_started() {
    for completes in [false, true] {
        let (mut world, slot) = written(Options {
            gather_bytes_max: 32 << 10,
            ..small()
        });
        while world.in_flight_syncs() == 0 {
            send(&mut world, slot);
        }
        if completes {
            world.complete_sync();
        }
        let before = pages(&world);
        (0..2).for_each(|_| send(&mut world, slot));
        assert_eq!(pages(&world), before + 1);
    }
}

#[test]
fn a_block_that_a_backup_may_include_is_not_written_again() {
    let (mut world, slot) = written(small());
    let before = pages(&world);
    for (is_freezing, blocks) in [(false, 1), (true, 3), (false, 4)] {
        world.log.set_freezing(is_freezing);
        (0..2).for_each(|_| send(&mut world, slot));
        assert_eq!(pages(&world) - before, blocks);
    }
}

#[test]
fn a_synced_block_with_a_bad_header_or_without_its_extension_is_damage() {
    for loses_extension in [false, true] {
        let (mut world, slot) = written(small());
        world.log.open_sub(slot, SUB, None);
        world.log.commit_soon();
        world.run_until_idle();
        send(&mut world, slot);
        let (id, at) = (world.active_segment(), pages(&world) as usize * PAGE_BYTES);
        let early = world.disk.files[&id].cached[at..][..PAGE_BYTES].to_vec();
        // The ack has the block synced after a delay, and the next block records that.
        world.log.ack_record(
            slot,
            SUB,
            AckDelta::MarkDelete(world.log.position(slot, 0).unwrap()),
        );
        send(&mut world, slot);
        world.now_ns += 1_000_000_000;
        world.run_until_idle();
        send(&mut world, slot);

        let mut disk = world.kill();
        let page = &mut disk.files.get_mut(&id).unwrap().cached[at..][..PAGE_BYTES];
        match loses_extension {
            true => page.copy_from_slice(&early),
            false => page[4] ^= 1,
        }
        let (salvaged, _) = salvage(&disk, 0, usize::MAX).unwrap();
        assert_eq!(salvaged.topics[0].lost.len(), usize::from(loses_extension));
        assert_eq!(salvaged.has_lost_records, loses_extension);
        let error = World::open(disk, small()).err();
        assert!(
            matches!(error, Some(RecoverError::Damaged { .. })),
            "{error:?}"
        );
    }
}
