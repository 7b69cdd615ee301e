//! Spools in the states that the seeds of the simulators seldom reach.

use std::sync::Arc;

use super::{World, small};
use crate::fake::{Disk, Fault, Rng, SimulatedSpools};
use crate::{
    AckDelta, Appender, Credit, Durability, Opening, Options, PAGE_BYTES, PlainEntry, Replayed,
    SPOOL_BYTES, SharedTail, SpoolContents, SubKey, TopicKey, TopicSlot,
};

const BOTH: [Durability; 2] = [Durability::Written, Durability::Synced];
const SYNCED_FRAMES: u64 = (SPOOL_BYTES / PAGE_BYTES) as u64;

fn options() -> Options {
    Options {
        segment_bytes: 512 << 10,
        log_bytes: 1 << 20,
        tail_bytes: 1 << 20,
        ..small()
    }
}

/// A log with one topic, whose entries have their numbers as their bodies.
struct Run {
    world: World,
    slot: TopicSlot,
    appender: Appender,
    spools: SimulatedSpools,
    sent: u64,
}

impl Run {
    /// Opens the tail after one entry.
    fn new(durability: Durability) -> Run {
        let mut world = World::new(options());
        let spools = SimulatedSpools::enable(world.log.spooling());
        let slot = world.log.open_topic(TopicKey(1), durability);
        world.log.describe(slot, b"t");
        world.append(slot, &0u64.to_le_bytes()).unwrap();
        world.run_until_idle();
        let opening = Opening {
            body_bytes: 0,
            room_bytes: u64::MAX,
            credit: Credit {
                until_ms: u64::MAX,
                ..Credit::default()
            },
        };
        let tail = Arc::new(SharedTail::with_watermark());
        assert!(world.log.open_tail(slot, &tail, opening, world.now_ns));
        Run {
            world,
            slot,
            appender: Appender::new(tail),
            spools,
            sent: 1,
        }
    }

    /// Like [`Run::new`], with a spool that its sender may write to.
    fn spooling(durability: Durability) -> Run {
        let mut run = Run::new(durability);
        assert!(!run.may_write());
        run.reconcile();
        run.world.run_until_idle();
        run.spools.create_ordered();
        run
    }

    fn may_write(&self) -> bool {
        let spooler = self.appender.tail().spooler().unwrap();
        spooler.may_write(self.sent..self.sent + 1)
    }

    fn reconcile(&mut self) {
        let (log, slot) = (&mut self.world.log, self.slot);
        log.reconcile_tail(slot);
        log.stored_tails().keep_blocks(slot, u64::MAX, 0);
        log.refill_tail(slot, u64::MAX, self.world.now_ns);
    }

    /// Appends an entry, and returns whether its sender has stored it.
    fn store(&mut self) -> bool {
        self.reconcile();
        let entry = PlainEntry {
            bytes: 8,
            messages: 1,
            ..PlainEntry::default()
        };
        let body = self.sent.to_le_bytes();
        let at = (self.appender).append(&entry, |to| to.copy_from_slice(&body));
        let (own, tail) = (at.unwrap().entry..self.sent + 1, self.appender.tail());
        let spooler = tail.spooler().unwrap();
        self.sent += 1;
        if spooler.may_write(own.clone()) && spooler.undertake(own) {
            let _ = spooler.write(self.sent, tail, Some(&self.appender));
        }
        tail.watermark().unwrap().end() == self.sent
    }

    /// Submits the commit of all entries.
    fn begin_fold(&mut self) {
        self.world.log.spooling().take_fold_request();
        self.reconcile();
        self.world.log.spooling().fold();
        self.world.turn();
    }

    fn crash(mut self, is_power_cut: bool, rng: &mut Rng) -> (Disk, Vec<SpoolContents>) {
        if is_power_cut {
            self.spools.cut_power(rng);
        }
        (
            self.world.interrupt(is_power_cut, rng),
            self.spools.read(rng),
        )
    }
}

/// Passes entries of another topic through some segments, which frees the unused ones and writes checkpoints.
fn roll(world: &mut World) {
    world.run_until_idle();
    let other = world.topic(world.now_ns);
    for end in 1..80 {
        world.publish(other, &[0; 40_000]);
        world.log.trim(other, end);
    }
}

/// Acks all entries of a topic but the first, and frees them. Unlike a trim, that leaves no record of how far they went.
fn free_entries(world: &mut World, slot: TopicSlot) {
    world.run_until_idle();
    let log = &mut world.log;
    let first = log.position(slot, log.first(slot)).unwrap();
    let last = log.position(slot, log.end(slot) - 1).unwrap();
    log.open_sub(slot, SubKey(1), None);
    let acked = [(first.nth(1), last.entry - first.entry)];
    log.ack_record(slot, SubKey(1), AckDelta::Ranges(&acked));
    roll(world);
    roll(world);
}

/// Returns what a replay has loaded, and the numbers of the entries that the topic then has.
fn replay(disk: Disk, spools: &[SpoolContents]) -> (Replayed, Vec<u64>) {
    let (mut world, _) = World::open(disk, options()).unwrap();
    let loaded = world.log.stored_tails().load_spools(spools);
    let replayed = world.log.replay_tail(&mut |op| world.disk.execute(op));
    assert_eq!(replayed, Ok(true));
    let (mut world, _) = World::open(world.crash(&mut Rng(0)), options()).unwrap();
    let slot = world.topic(1);
    let number = |it: Vec<u8>| u64::from_le_bytes(it.try_into().unwrap());
    (
        loaded,
        world.bodies(slot, 0).into_iter().map(number).collect(),
    )
}

fn intact(entries: u64) -> Replayed {
    Replayed {
        entries,
        ..Replayed::default()
    }
}

#[test]
fn no_frame_is_written_before_its_ledger_is_synced() {
    for durability in BOTH {
        let mut run = Run::new(durability);
        assert!(!run.may_write());
        run.reconcile();
        run.world.turn();
        // Any completion lets the log look at what has been synced.
        run.world.log.spooling().fold();
        assert!(run.world.in_flight_syncs() > 0 && !run.may_write());
        run.world.run_until_idle();
        assert!(run.may_write());
    }
}

#[test]
fn a_half_is_overwritten_only_after_its_fold_is_synced() {
    for (seed, is_folded) in (0..4).zip([false, true].into_iter().cycle()) {
        let mut run = Run::spooling(Durability::Synced);
        assert!((0..SYNCED_FRAMES).all(|_| run.store()));
        run.begin_fold();
        if is_folded {
            run.world.run_until_idle();
        }
        assert_eq!(run.store(), is_folded);
        let stored = run.sent - u64::from(!is_folded);
        let (disk, spools) = run.crash(true, &mut Rng(seed));
        let (loaded, numbers) = replay(disk, &spools);
        assert_eq!((loaded.damaged, numbers), (0, Vec::from_iter(0..stored)));
    }
}

#[test]
fn old_frames_bring_back_no_entry_whose_segment_is_freed() {
    for (durability, new) in BOTH.into_iter().flat_map(|it| [(it, 0), (it, 3)]) {
        let mut run = Run::spooling(durability);
        roll(&mut run.world);
        assert!((0..10).all(|_| run.store()));
        run.begin_fold();
        free_entries(&mut run.world, run.slot);
        assert!((0..new).all(|_| run.store()));
        let (disk, spools) = run.crash(false, &mut Rng(0));
        let expected = (intact(new), Vec::from_iter((0..1).chain(11..11 + new)));
        assert_eq!(replay(disk, &spools), expected);
    }
}

#[test]
fn a_failed_write_retires_its_spool_and_leaves_the_entry_to_the_log() {
    for durability in BOTH {
        let mut run = Run::spooling(durability);
        assert!(run.store());
        run.spools.fail_next_write();
        assert!(!run.store() && !run.store());
        run.reconcile();
        run.world.run_until_idle();
        assert_eq!(run.appender.tail().watermark().unwrap().end(), 4);
        let (disk, spools) = run.crash(false, &mut Rng(0));
        assert_eq!(replay(disk, &spools), (intact(0), vec![0, 1, 2, 3]));
    }
}

/// An engine starts without a replay if its disk is full, and keeps the spools until it shuts down.
#[test]
fn kept_spools_are_replayed_once_after_further_crashes() {
    for seed in 0..12 {
        let (rng, durability) = (&mut Rng(seed), BOTH[seed as usize % 2]);
        let mut run = Run::spooling(durability);
        roll(&mut run.world);
        assert!((0..5).all(|_| run.store()));
        run.begin_fold();
        free_entries(&mut run.world, run.slot);
        assert!((0..5).all(|_| run.store()));
        let (mut disk, spools) = run.crash(false, rng);
        let is_consumed = seed % 3 == 0;
        for is_last in [false, true] {
            disk.fault(Fault::Full, 0);
            let (mut world, _) = World::open(disk, options()).unwrap();
            let loaded = world.log.stored_tails().load_spools(&spools);
            assert_eq!((loaded.damaged, loaded.discarded), (0, 0));
            let slot = world.log.open_topic(TopicKey(1), durability);
            world.log.append_missing(slot);
            world.log.forget_unopened();
            let last = world.log.position(slot, world.log.ready_end(slot) - 1);
            assert_eq!(last.map(|it| it.entry), Some(10));
            (0..rng.below(3)).for_each(|_| world.turn());
            if is_last && is_consumed {
                world.disk.fault(Fault::Room, 0);
                world.now_ns += 10_000_000_000;
                free_entries(&mut world, slot);
            }
            disk = world.crash(rng);
        }
        disk.fault(Fault::Room, 0);
        let (loaded, numbers) = replay(disk, &spools);
        let expected = Vec::from_iter((0..1).chain((6..11).filter(|_| !is_consumed)));
        let found = (loaded.damaged, loaded.discarded, numbers);
        assert_eq!(found, (0, 0, expected), "seed {seed}: {loaded:?}");
    }
}

#[test]
fn the_log_repeats_the_wake_ups_of_a_sender_that_may_have_been_preempted() {
    let mut run = Run::spooling(Durability::Written);
    run.world.log.stored_tails().announce_watermarks(0);
    assert!(run.store() && !run.world.log.watermarks().have_advanced());
    run.reconcile();
    assert!(run.world.log.watermarks().have_advanced());
}

#[test]
fn the_frames_of_a_deleted_topic_are_no_damage_beside_its_first_entry() {
    let mut run = Run::spooling(Durability::Synced);
    // Another topic keeps the segment of that entry.
    let other = run.world.topic(3);
    run.world.publish(other, b"kept");
    roll(&mut run.world);
    for _ in 0..3 {
        assert!((0..SYNCED_FRAMES / 2).all(|_| run.store()));
        run.begin_fold();
        run.world.run_until_idle();
    }
    run.world.log.close_tail(run.slot);
    run.world.run_until_idle();
    run.world.log.drop_topic(run.slot);
    (0..3).for_each(|_| roll(&mut run.world));
    let (disk, spools) = run.crash(false, &mut Rng(0));
    let (mut world, _) = World::open(disk, options()).unwrap();
    let loaded = world.log.stored_tails().load_spools(&spools);
    // The frames are found, so nothing else has told the replay of the deletion.
    assert!(loaded.entries > 0 && loaded.damaged == 0, "{loaded:?}");
}
