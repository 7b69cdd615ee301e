//! Segments that become packs where they lie, and those that are still copied.

use super::{World, seeds, small};
use crate::fake::{Disk, Fault, Rng};
use crate::{DiskOpKind, Options, TopicSlot};

const SEGMENT: u64 = 256 << 10;

fn options() -> Options {
    Options {
        segment_bytes: SEGMENT,
        log_bytes: 2 * SEGMENT,
        collect_write_bytes: 4 << 10,
        ..small()
    }
}

/// Returns bodies whose sizes vary, so that an index takes several writes.
fn body(number: u64) -> Vec<u8> {
    let mut body = number.to_le_bytes().to_vec();
    body.resize(30 + number as usize % 40, number as u8);
    body
}

fn is_collecting(op: &DiskOpKind) -> bool {
    matches!(op, DiskOpKind::Link { .. } | DiskOpKind::Store { .. })
}

struct Backlog {
    world: World,
    slots: Vec<TopicSlot>,
}

impl Backlog {
    fn open(disk: Disk, options: Options, topics: u64) -> Backlog {
        let mut world = World::open(disk, options).unwrap().0;
        let slots = (1..=topics).map(|key| world.topic(key)).collect();
        Backlog { world, slots }
    }

    fn new(topics: u64) -> Backlog {
        Backlog::open(Disk::default(), options(), topics)
    }

    /// Appends about an eighth of a segment, shared among the topics.
    fn append(&mut self) {
        for &slot in &self.slots {
            for _ in 0..500 / self.slots.len() {
                let number = self.world.log.end(slot);
                let _ = self.world.append(slot, &body(number)).unwrap();
            }
        }
    }

    fn rest(&mut self) {
        for _ in 0..10 {
            self.world.now_ns += 1_000_000_000;
            self.world.run_until_idle();
        }
    }

    fn fill(&mut self, segments: u64) {
        let sealed = self.world.log.stats().segments_sealed + segments;
        while self.world.log.stats().segments_sealed < sealed {
            self.append();
            self.rest();
        }
    }

    fn trim(&mut self, before: u64) {
        self.world.log.require_page(self.slots[0], before);
        self.rest();
        self.world.log.trim(self.slots[0], before);
        self.rest();
    }

    fn assert_is_whole(&mut self) {
        for &slot in &self.slots {
            let (first, end) = (self.world.log.first(slot), self.world.log.end(slot));
            let bodies = self.world.bodies(slot, 0);
            assert!(bodies.into_iter().eq((first..end).map(body)));
        }
    }

    /// Takes one step, in which one operation completes.
    fn step(&mut self) {
        self.world.now_ns += 1_000_000_000;
        self.world.turn();
        self.world.complete(0);
    }

    /// Returns a log that has just begun to make its first pack.
    fn linking() -> Backlog {
        let mut backlog = Backlog::new(1);
        loop {
            backlog.append();
            for _ in 0..40 {
                backlog.world.now_ns += 1_000_000_000;
                backlog.world.turn();
                while let Some(index) = backlog.world.find_in_flight(|op| !is_collecting(op)) {
                    backlog.world.complete(index);
                }
            }
            if backlog.world.find_in_flight(is_collecting).is_some() {
                return backlog;
            }
        }
    }
}

#[test]
fn a_backlog_is_written_once_and_its_space_returns_as_it_is_acked() {
    let mut backlog = Backlog::new(1);
    backlog.fill(14);
    let (stats, full) = (backlog.world.log.stats(), backlog.world.disk.bytes());
    assert_eq!((stats.packs_in_place, stats.collected_bytes), (12, 0));
    assert!(stats.pack_bytes <= 12 * (SEGMENT + SEGMENT / 8));
    assert_eq!(stats.disk_bytes, full);
    backlog.assert_is_whole();
    let mut backlog = Backlog::open(backlog.world.kill(), options(), 1);
    backlog.assert_is_whole();
    let end = backlog.world.log.end(backlog.slots[0]);
    backlog.trim(end / 2);
    assert!(backlog.world.disk.bytes() <= full - 6 * SEGMENT);
    backlog.assert_is_whole();
    backlog.trim(end);
    assert_eq!(backlog.world.log.stats().packs, 0);
}

#[test]
fn a_consumer_that_stays_behind_causes_no_copy() {
    let mut backlog = Backlog::new(1);
    backlog.fill(9);
    let lag = backlog.world.log.end(backlog.slots[0]);
    for _ in 0..80 {
        backlog.append();
        backlog.trim(backlog.world.log.end(backlog.slots[0]) - lag);
    }
    let stats = backlog.world.log.stats();
    assert!(
        stats.packs_in_place > 12 && stats.collected_bytes == 0,
        "{stats:?}"
    );
    backlog.assert_is_whole();
}

#[test]
fn scattered_topics_are_gathered_and_a_sparse_segment_is_copied() {
    let mut scattered = Backlog::new(10);
    scattered.fill(4);
    let mut sparse = Backlog::new(1);
    for number in 0..300 {
        sparse.world.publish(sparse.slots[0], &body(number));
    }
    sparse.rest();
    for mut backlog in [scattered, sparse] {
        let stats = backlog.world.log.stats();
        assert!(stats.packs_written > 0 && stats.packs_in_place == 0);
        backlog.assert_is_whole();
    }
}

#[test]
fn a_pack_is_copied_once_acks_leave_it_sparse() {
    let mut backlog = Backlog::new(1);
    backlog.fill(8);
    let (slot, sub) = (backlog.slots[0], crate::SubKey(1));
    let log = &mut backlog.world.log;
    log.open_sub(slot, sub, None);
    let kept = Vec::from_iter((0..log.unpacked_start(slot)).step_by(100));
    for &ordinal in &kept {
        let ranges = [(log.position(slot, ordinal + 1).unwrap(), 99)];
        log.ack_record(slot, sub, crate::AckDelta::Ranges(&ranges));
    }
    (0..10).for_each(|_| backlog.rest());
    assert!(backlog.world.log.stats().pack_bytes < 2 * SEGMENT);
    let mut backlog = Backlog::open(backlog.world.kill(), options(), 1);
    let bodies = backlog.world.bodies(slot, 0);
    assert!(kept.into_iter().all(|it| bodies.contains(&body(it))));
}

#[test]
fn a_power_cut_at_any_step_loses_nothing_and_no_pack_is_reused() {
    let mut backlog = Backlog::linking();
    let segment = backlog.world.disk.infos()[0].id;
    let entries = backlog.world.log.ready_end(backlog.slots[0]);
    let mut in_flight = 0;
    while backlog.world.disk.files.contains_key(&segment) {
        backlog.step();
        in_flight += 1;
        assert!(in_flight < 100);
    }
    for (steps, seed) in (0..=in_flight).flat_map(|it| seeds(2, 200).map(move |seed| (it, seed))) {
        let mut backlog = Backlog::linking();
        (0..steps).for_each(|_| backlog.step());
        backlog.world.turn();
        let disk = backlog.world.crash(&mut Rng(seed * 1_000 + steps));
        let mut backlog = Backlog::open(disk, options(), 1);
        assert_eq!(backlog.world.log.end(backlog.slots[0]), entries);
        // The disk fails the test if it is asked to reuse a file that is a pack.
        backlog.fill(1);
        assert!(!backlog.world.disk.files.contains_key(&segment));
        backlog.assert_is_whole();
    }
}

#[test]
fn a_segment_is_copied_after_its_link_or_its_index_has_failed() {
    for steps in [0, 1] {
        let mut backlog = Backlog::linking();
        let segment = backlog.world.disk.infos()[0].id;
        for _ in 0..steps {
            backlog.world.complete(0);
            while backlog.world.find_in_flight(is_collecting).is_none() {
                backlog.world.now_ns += 1_000_000_000;
                backlog.world.turn();
            }
        }
        backlog.world.disk.fault(Fault::Create, 1_000);
        (0..40).for_each(|_| backlog.rest());
        let stats = backlog.world.log.stats();
        assert_eq!((stats.collections_failed, stats.packs_in_place), (1, 0));
        assert!(!backlog.world.disk.files.contains_key(&segment));
        backlog.assert_is_whole();
    }
}

#[test]
fn a_file_system_without_hard_links_is_asked_only_once() {
    let mut backlog = Backlog::linking();
    let mut done = backlog.world.disk.complete(0);
    done.result = Ok(1);
    backlog.world.log.on_done(done);
    backlog.fill(3);
    let stats = backlog.world.log.stats();
    assert!(stats.packs_in_place == 1 && stats.collected_bytes > 0);
    backlog.assert_is_whole();
}

#[test]
fn a_pack_in_place_knows_the_publish_times_of_the_producers() {
    let options = Options {
        publish_time: Some(|body| Some(u64::from_le_bytes(*body.first_chunk()?))),
        ..options()
    };
    let mut backlog = Backlog::open(Disk::default(), options, 1);
    backlog.fill(5);
    let log = &backlog.world.log;
    assert_eq!(
        (log.stats().packs_in_place, log.stats().collected_bytes),
        (3, 0)
    );
    let skipped = log.skip_produced_before(backlog.slots[0], 0, 7_000);
    assert!((7_000 - 1_024..=7_000).contains(&skipped), "{skipped}");
}
