//! The size of the collector's writes, and power cuts between them.

use super::{World, small};
use crate::fake::Rng;
use crate::{DiskOpKind, Options, SubKey};

const SLICE_BYTES: usize = 4 << 10;

fn body(number: usize) -> Vec<u8> {
    format!("{number:020}").into_bytes()
}

fn is_store(op: &DiskOpKind) -> bool {
    matches!(op, DiskOpKind::Store { .. })
}

/// A log whose entries stay unacked, and whose disk completes the writes of packs only when told to.
struct Backlog {
    world: World,
    entries: usize,
}

impl Backlog {
    /// Returns a log whose first write to a pack is in flight.
    fn collecting() -> Backlog {
        let mut world = World::new(Options {
            segment_bytes: 256 << 10,
            log_bytes: 512 << 10,
            collect_write_bytes: SLICE_BYTES as u32,
            links_segments: false,
            ..small()
        });
        let slot = world.topic(1);
        world.log.open_sub(slot, SubKey(1), None);
        world.run_until_idle();
        let mut backlog = Backlog { world, entries: 0 };
        while backlog.world.find_in_flight(is_store).is_none() {
            assert!(backlog.commit());
        }
        backlog
    }

    fn run(&mut self) {
        for _ in 0..20 {
            self.world.now_ns += 1_000_000_000;
            self.world.turn();
            while let Some(index) = self.world.find_in_flight(|op| !is_store(op)) {
                self.world.complete(index);
            }
        }
    }

    /// Returns false if appends have to wait.
    fn commit(&mut self) -> bool {
        let (slot, first) = (self.world.topic_slot(), self.entries);
        while self.entries < first + 200 && self.world.append(slot, &body(self.entries)).is_ok() {
            self.entries += 1;
        }
        self.run();
        self.entries > first
    }

    /// Completes the write in flight, and returns its size.
    fn store(&mut self) -> Option<usize> {
        let index = self.world.find_in_flight(is_store)?;
        let Some(DiskOpKind::Store { buffer, .. }) = self.world.disk.pending().nth(index) else {
            unreachable!("it was just found");
        };
        let bytes = buffer.len();
        self.world.complete(index);
        self.run();
        Some(bytes)
    }

    fn assert_survives_a_power_cut(&self, seed: u64) {
        let mut disk = self.world.disk.snapshot();
        disk.crash(true, &mut Rng(seed));
        let (mut world, _) = World::open(disk, self.world.options.clone()).unwrap();
        let slot = world.topic(1);
        assert!(
            world
                .bodies(slot, 0)
                .into_iter()
                .eq((0..self.entries).map(body))
        );
    }
}

#[test]
fn a_collector_that_keeps_up_writes_one_slice_at_a_time() {
    let (mut backlog, mut slices) = (Backlog::collecting(), 0);
    while let Some(bytes) = backlog.store() {
        assert_eq!(bytes, SLICE_BYTES);
        slices += 1;
        if slices % 16 == 1 {
            backlog.assert_survives_a_power_cut(slices);
        }
    }
    assert!(slices > 32 && backlog.world.log.stats().packs_written > 0);
    backlog.assert_survives_a_power_cut(0);
}

#[test]
fn a_collector_that_falls_behind_writes_the_rest_of_its_window_at_once() {
    let mut backlog = Backlog::collecting();
    while backlog.commit() {}
    assert_eq!(backlog.store(), Some(SLICE_BYTES));
    assert!(backlog.store() > Some(32 * SLICE_BYTES));
    let last = std::iter::from_fn(|| backlog.store()).last();
    assert_eq!(last, Some(SLICE_BYTES));
    assert!(backlog.commit());
    backlog.assert_survives_a_power_cut(0);
}

#[test]
fn a_collector_on_a_full_disk_writes_the_rest_of_its_window_at_once() {
    let mut backlog = Backlog::collecting();
    backlog.world.disk.files_max = Some(0);
    while backlog.commit() {}
    assert_eq!(backlog.store(), Some(SLICE_BYTES));
    assert!(backlog.store() > Some(32 * SLICE_BYTES));
}
