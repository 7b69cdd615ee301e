//! Sends stay out of the disk's margin, and what drains a backlog does not.

use super::{World, seeds};
use crate::fake::{Disk, Rng};
use crate::{AckDelta, LogEvent, Options, Refused, SubKey, TopicSlot};

const SUB: SubKey = SubKey(1);
const HOLDER: SubKey = SubKey(2);
const SEGMENT: u64 = 256 << 10;

struct Run {
    world: World,
    slot: TopicSlot,
    rng: Rng,
}

impl Run {
    fn new(seed: u64, bytes_max: u64) -> Run {
        let mut rng = Rng(seed);
        let options = Options {
            segment_bytes: SEGMENT,
            first_segment_bytes: SEGMENT >> rng.below(3),
            log_bytes: SEGMENT << rng.below(3),
            log_id: 77,
            ..Options::default()
        };
        let mut disk = Disk::default();
        disk.bytes_max = Some(bytes_max);
        Run::open(disk, options, rng)
    }

    /// Returns a run in which no segment grows old enough to be collected for that reason.
    fn uncollected(seed: u64) -> Run {
        let options = Options {
            segment_bytes: SEGMENT,
            log_bytes: 1 << 30,
            log_id: 77,
            ..Options::default()
        };
        let mut disk = Disk::default();
        disk.bytes_max = Some(12 * SEGMENT + seed * 50_021 % SEGMENT);
        Run::open(disk, options, Rng(seed))
    }

    fn open(disk: Disk, options: Options, rng: Rng) -> Run {
        let mut world = World::open(disk, options).unwrap().0;
        let slot = world.topic(1);
        world.log.open_sub(slot, SUB, None);
        world.run_until_idle();
        Run { world, slot, rng }
    }

    fn restart(self) -> Run {
        let options = self.world.options.clone();
        Run::open(self.world.kill(), options, self.rng)
    }

    /// Restarts on a disk without room, and keeps only the cursors of `subs`.
    fn restart_at_margin(mut self, subs: &[SubKey]) -> Run {
        self.world.disk.bytes_max = Some(0);
        let (options, rng) = (self.world.options.clone(), self.rng);
        let mut world = World::open(self.world.kill(), options).unwrap().0;
        let slot = world.topic(1);
        for &sub in subs {
            world.log.open_sub(slot, sub, None);
        }
        world.log.forget_unopened();
        Run { world, slot, rng }
    }

    /// Returns whether all of `count` entries were accepted.
    fn send(&mut self, count: u64) -> bool {
        let mut left = count;
        while left > 0 {
            let body = vec![1; 2_000 + self.rng.below(2_000) as usize];
            match self.world.append(self.slot, &body) {
                Ok(_) => left -= 1,
                Err(Refused::NoMemory) => self.world.run_until_idle(),
                Err(refused) => {
                    assert_eq!(refused, Refused::DiskFull);
                    break;
                }
            }
            if self.rng.one_in(8) {
                self.world.run_until_idle();
            }
        }
        self.world.run_until_idle();
        left == 0
    }

    fn send_outputs(&mut self, count: u64) -> bool {
        let loan = self.world.log.lend_margin();
        loan.is_some() && self.send(count)
    }

    /// Sends until a rest brings no more room.
    fn fill(&mut self) {
        for _ in 0..3 {
            assert!(!self.send(10_000));
            self.rest();
        }
    }

    fn rest(&mut self) {
        for _ in 0..3 {
            self.world.now_ns += 1_000_000_000;
            self.world.run_until_idle();
        }
    }

    fn consume_all_but(&mut self, kept: u64) {
        let log = &mut self.world.log;
        let end = log.end(self.slot) - kept;
        let last = log.position_before(self.slot, end).unwrap();
        log.ack_record(self.slot, SUB, AckDelta::MarkDelete(last));
        log.trim(self.slot, end);
        log.commit_soon();
        self.world.run_until_idle();
    }

    /// Fills the disk with entries of `other`, and every tenth entry with one of the run's topic.
    fn fill_mostly_with(&mut self, other: TopicSlot) {
        while self.send(1) {
            for _ in 0..9 {
                let _ = self.world.append(other, &[2; 3_000]);
            }
        }
        self.fill();
    }

    /// Acks all but every tenth entry.
    fn ack_most(&mut self) {
        let log = &mut self.world.log;
        for ordinal in (log.first(self.slot)..log.end(self.slot)).filter(|it| it % 10 != 0) {
            let at = log.position_before(self.slot, ordinal + 1).unwrap();
            log.ack_record(self.slot, SUB, AckDelta::Ranges(&[(at, 1)]));
        }
        log.commit_soon();
        self.rest();
    }

    fn assert_gets_room(&mut self, seed: u64) {
        // The collector pauses after each disk operation, which takes a whole step of a rest.
        (0..20).for_each(|_| self.rest());
        assert!(self.world.log.stats().packs > 0, "seed {seed}");
        assert!(!self.is_at_margin() && self.send(1), "seed {seed}");
    }

    fn is_at_margin(&self) -> bool {
        let mut events = self.world.events.iter().rev();
        let last = events.find(|it| matches!(it, LogEvent::AtMargin(_)));
        matches!(last, Some(LogEvent::AtMargin(true)))
    }
}

#[test]
fn a_backlog_ends_at_the_margin_however_often_the_log_is_opened() {
    for seed in seeds(8, 100) {
        let bytes_max = 16 * SEGMENT + seed * 50_021 % (8 * SEGMENT);
        let mut run = Run::new(seed, bytes_max);
        run.fill();
        for _ in 0..4 {
            run = run.restart();
            run.fill();
            let bytes = run.world.disk.bytes();
            assert!(run.is_at_margin(), "seed {seed}");
            let expected = bytes_max - 3 * SEGMENT..=bytes_max;
            assert!(
                expected.contains(&bytes),
                "seed {seed}: {bytes} {expected:?}"
            );
        }
        run.consume_all_but(0);
        run.rest();
        assert!(!run.is_at_margin() && run.send(200), "seed {seed}");
    }
}

#[test]
fn a_stream_goes_on_in_its_segments_when_others_fill_the_disk() {
    for (seed, backlog) in seeds(8, 100).zip([0, 1_000].into_iter().cycle()) {
        let mut run = Run::new(seed, u64::MAX / 2);
        let other = run.world.topic(2);
        (0..backlog).for_each(|_| _ = run.world.publish(other, &[2; 3_000]));
        let stream = |run: &mut Run| {
            for _ in 0..100 {
                assert!(run.send(4), "seed {seed}");
                run.consume_all_but(1);
            }
            run.world.disk.bytes()
        };
        stream(&mut run);
        run.world.disk.bytes_max = Some(0);
        let bytes = stream(&mut run);
        assert!(stream(&mut run) <= bytes + SEGMENT, "seed {seed}");
        run.fill();
        assert!(run.world.disk.bytes() <= bytes + SEGMENT, "seed {seed}");
        run.world.disk.bytes_max = Some(u64::MAX / 2);
        run.rest();
        assert!(!run.is_at_margin() && run.send(500), "seed {seed}");
    }
}

#[test]
fn sends_get_nothing_of_what_outputs_take_from_the_margin() {
    let mut run = Run::new(1, 16 * SEGMENT);
    run.fill();
    for _ in 0..20 {
        assert!(run.send_outputs(40) && !run.send(1));
        run.rest();
    }
    assert!(run.world.disk.bytes() > 20 * SEGMENT);
    run.consume_all_but(0);
    run.rest();
    assert!(!run.is_at_margin() && run.send(200));
}

#[test]
fn deleting_a_subscription_after_a_restart_at_the_margin_makes_room() {
    for seed in seeds(4, 100) {
        let mut run = Run::uncollected(seed);
        run.world.log.open_sub(run.slot, HOLDER, None);
        run.fill();
        run.ack_most();
        run = run.restart_at_margin(&[SUB, HOLDER]);
        run.fill();
        assert_eq!(run.world.log.stats().packs, 0, "seed {seed}");
        run.world.log.drop_sub(run.slot, HOLDER);
        run.assert_gets_room(seed);
    }
}

#[test]
fn deleting_or_trimming_a_topic_at_the_margin_makes_room() {
    for seed in seeds(4, 100) {
        let mut run = Run::uncollected(seed);
        let other = run.world.topic(2);
        run.fill_mostly_with(other);
        let log = &mut run.world.log;
        match seed % 2 {
            0 => log.drop_topic(other),
            _ => log.trim(other, log.end(other)),
        }
        run.assert_gets_room(seed);
    }
}

#[test]
fn a_log_that_opens_at_the_margin_collects_what_was_released_before() {
    for seed in seeds(4, 100) {
        let mut run = Run::uncollected(seed);
        run.world.log.open_sub(run.slot, HOLDER, None);
        run.fill();
        run.ack_most();
        // The program ends just after it has deleted `HOLDER`, so the next run does not open that.
        run = run.restart_at_margin(&[SUB]);
        run.assert_gets_room(seed);
    }
}

#[test]
fn a_log_that_opens_at_the_margin_takes_sends_beside_a_small_pack() {
    for seed in seeds(8, 100) {
        let mut run = Run::new(seed, 0);
        let other = run.world.topic(2);
        run.world.publish(other, b"stays unacked");
        run.fill();
        run.consume_all_but(1);
        assert!(run.send_outputs(200), "seed {seed}");
        for _ in 0..5 {
            run.consume_all_but(1);
            run.assert_gets_room(seed);
            run.fill();
        }
    }
}

#[test]
fn a_log_whose_disk_was_full_finds_the_space_that_others_have_freed() {
    for seed in seeds(12, 100) {
        let options = Options {
            segment_bytes: SEGMENT,
            ..Options::default()
        };
        // The disk is full before the log has all its spares, or at a later segment.
        let mut disk = Disk::default();
        (disk.files_max, disk.bytes_max) = (Some(1 + seed as usize % 6), Some(u64::MAX / 2));
        let mut run = Run::open(disk, options, Rng(seed));
        // A measurement shows the lack of room before or after the first refusal.
        if seed / 6 % 2 == 0 {
            assert!(!run.send(10_000), "seed {seed}");
        }
        run.world.disk.bytes_max = Some(0);
        run.fill();
        (run.world.disk.files_max, run.world.disk.bytes_max) = (None, Some(u64::MAX / 2));
        // An idle shard takes a turn only at a deadline.
        for _ in 0..10 {
            let deadline = run.world.log.next_deadline();
            run.world.now_ns = run.world.now_ns.max(deadline.unwrap_or(0));
            run.world.run_until_idle();
        }
        assert_eq!(run.world.log.stats().disk_full, 0, "seed {seed}");
        assert!(!run.is_at_margin() && run.send(500), "seed {seed}");
    }
}

#[test]
fn segments_grow_for_a_large_entry_once_others_have_freed_space() {
    let options = Options {
        segment_bytes: 16 * SEGMENT,
        first_segment_bytes: SEGMENT,
        ..Options::default()
    };
    let mut disk = Disk::default();
    disk.bytes_max = Some(8 * SEGMENT);
    let mut run = Run::open(disk, options, Rng(1));
    assert!(run.send(1));
    let send_large = |run: &mut Run| {
        let result = run.world.append(run.slot, &[1; 2 * SEGMENT as usize]);
        run.rest();
        result.map(drop)
    };
    assert_eq!(send_large(&mut run), Err(Refused::DiskFull));
    run.world.disk.bytes_max = Some(u64::MAX / 2);
    let results = [(); 3].map(|()| send_large(&mut run));
    assert_eq!(results[2], Ok(()), "{results:?}");
}
