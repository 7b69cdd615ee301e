//! Logs that write their segments before the first turn.

use super::trace::Trace;
use super::{World, small};
use crate::Options;
use crate::fake::Disk;

fn options(prepare: bool) -> Options {
    Options {
        segment_bytes: 512 << 10,
        first_segment_bytes: 64 << 10,
        prepare,
        ..small()
    }
}

/// Returns a log of small segments with one entry.
fn used_disk() -> Disk {
    let mut world = World::new(options(false));
    let slot = world.topic(1);
    world.publish(slot, b"old");
    world.kill()
}

#[test]
fn a_prepared_log_only_recycles_segments() {
    for (disk, entries) in [(Disk::default(), 0), (used_disk(), 1)] {
        let (mut world, _) = World::open(disk, options(true)).unwrap();
        let slot = world.topic(1);
        assert_eq!(world.bodies(slot, 0).len(), entries);
        while world.log.stats().segments_recycled < 6 {
            world.now_ns += 10_000_000;
            world.publish(slot, &[7; 30_000]);
            world.log.trim(slot, world.log.end(slot));
        }
        let allocates = |it: &&Trace| matches!(it, Trace::Created(_) | Trace::Prewritten(..));
        assert_eq!(world.trace.iter().find(allocates), None);
    }
}

#[test]
fn a_log_without_room_to_prepare_keeps_its_spares_and_takes_entries() {
    for more_files in 0..4 {
        let mut disk = used_disk();
        disk.files_max = Some(disk.files.len() + more_files);
        let (mut world, _) = World::open(disk, options(true)).unwrap();
        assert!(world.log.stats().spares_ready >= 2);
        assert!(world.disk.infos().iter().all(|it| it.bytes == 64 << 10));
        let slot = world.topic(1);
        world.publish(slot, b"new");
        assert_eq!(world.bodies(slot, 0), [b"old", b"new"]);
    }
}
