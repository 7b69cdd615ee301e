//! Random atomic writes, with a power cut of a copy of the disk after every operation. Each write must be
//! whole or absent. `PELTON_SIM_SEEDS=N` runs N seeds.

use std::collections::{BTreeSet, VecDeque};

use super::{NoReaders, World, small};
use crate::fake::{Fault, Rng};
use crate::{
    AckDelta, Appended, AtomicAck, AtomicEntry, Durability, IdHash, Log, NewEntry, Options,
    Position, Refused, SubKey, Ticket, TopicKey, TopicSlot,
};

const SUB: SubKey = SubKey(0);
const SOURCE: TopicSlot = TopicSlot(0);
const DESTINATIONS: [TopicSlot; 2] = [TopicSlot(1), TopicSlot(2)];
/// A topic of plain appends. If it is `Written`, all blocks go through the page cache.
const SIDE: TopicSlot = TopicSlot(3);
/// Enough for a checkpoint of several blocks.
const IDLE_CURSORS: u64 = 150;

#[test]
fn a_write_is_whole_or_absent_with_direct_commits() {
    check_seeds(Durability::Synced);
}

#[test]
fn a_write_is_whole_or_absent_beside_a_written_topic() {
    check_seeds(Durability::Written);
}

fn check_seeds(side: Durability) {
    for seed in super::seeds(super::volume::volume(1, 3), 1) {
        let mut run = Run::new(seed, side);
        run.steps(300);
        run.fill_disk();
        run.steps(100);
        run.world.disk.fault(Fault::Room, 0);
        run.world.now_ns += 2_000_000_000;
        run.steps(200);
        run.run_until_idle();
        assert!(run.synced == run.writes.len(), "seed {seed}: a write hangs");
        let stats = run.world.log.stats();
        assert!(
            stats.checkpoints > 0 && stats.packs_written > 0,
            "{stats:?}"
        );
    }
}

fn open_topics(log: &mut Log, side: Durability) {
    for slot in [SOURCE, DESTINATIONS[0], DESTINATIONS[1], SIDE] {
        let durability = if slot == SIDE {
            side
        } else {
            Durability::Synced
        };
        assert_eq!(
            log.open_topic(TopicKey(1 + u64::from(slot.0)), durability),
            slot
        );
        log.open_sub(slot, SUB, None);
    }
}

struct Write {
    ticket: Ticket,
    outputs: Vec<(TopicSlot, Position, Option<IdHash>)>,
    inputs: Vec<Appended>,
}

struct Run {
    seed: u64,
    side: Durability,
    rng: Rng,
    world: World,
    /// The entries of the source that nothing has taken yet.
    backlog: VecDeque<Appended>,
    /// The ordinals of the source that must not be trimmed.
    unacked: BTreeSet<u64>,
    writes: Vec<Write>,
    /// The number of writes that are synced.
    synced: usize,
}

impl Run {
    fn new(seed: u64, side: Durability) -> Run {
        let mut rng = Rng(seed);
        let mut world = World::new(Options {
            block_bytes: 4096 << rng.below(2),
            commit_bytes: 4096 << rng.below(4),
            slice_bytes: 4096 << rng.below(2),
            tail_bytes: 2 << 20,
            log_bytes: 192 << 10,
            collect_bytes: 64 << 10,
            ack_delay_ns: 5_000,
            ..small()
        });
        open_topics(&mut world.log, side);
        let start = world.publish(DESTINATIONS[0], b"start");
        for sub in 1..=IDLE_CURSORS {
            world
                .log
                .open_sub(DESTINATIONS[0], SubKey(sub), Some(start));
        }
        Run {
            seed,
            side,
            rng,
            world,
            backlog: VecDeque::new(),
            unacked: BTreeSet::new(),
            writes: Vec::new(),
            synced: 0,
        }
    }

    fn steps(&mut self, count: u32) {
        for _ in 0..count {
            match self.rng.below(20) {
                0..2 => self.add_inputs(4),
                2..5 => self.write(),
                5 => self.ack_plainly(),
                6 => self.append_aside(),
                7..14 => self.turn(),
                _ => self.complete(),
            }
        }
    }

    /// The log accepts these writes before it finds the disk full. So they wait, and plain acks pass them.
    fn fill_disk(&mut self) {
        self.run_until_idle();
        self.add_inputs(300);
        self.run_until_idle();
        self.world.disk.fault(Fault::Full, 0);
        while self.world.log.stats().disk_full == 0 {
            for _ in 0..60 {
                self.write();
                self.append_aside();
            }
            self.ack_plainly();
            self.run_until_idle();
        }
    }

    fn add_inputs(&mut self, count: u32) {
        for input in (0..count).flat_map(|_| self.world.append(SOURCE, &[1; 40])) {
            self.unacked.insert(input.ordinal);
            self.backlog.push_back(input);
        }
    }

    fn append_aside(&mut self) {
        let _ = self
            .world
            .append(SIDE, &[2; 4_000][..self.rng.index(4_000)]);
    }

    fn take_input(&mut self) -> Option<Appended> {
        let index = self.rng.index(4);
        let is_ready = self.backlog.get(index)?.ordinal < self.world.log.ready_end(SOURCE);
        is_ready.then(|| self.backlog.remove(index))?
    }

    fn write(&mut self) {
        let inputs = Vec::from_iter((0..self.rng.below(4)).filter_map(|_| self.take_input()));
        let acks = Vec::from_iter(inputs.iter().map(|it| AtomicAck {
            slot: SOURCE,
            sub: SUB,
            ordinal: it.ordinal,
        }));
        // Some writes are larger than a batch.
        let body: &[u8] = if self.rng.one_in(4) {
            &[3; 3_000]
        } else {
            &[3; 300]
        };
        let sends = self.rng.below(5).max(acks.is_empty().into());
        let entries = Vec::from_iter((0..sends).map(|index| {
            AtomicEntry {
                slot: DESTINATIONS[self.rng.index(2)],
                entry: NewEntry {
                    body,
                    messages: 1,
                    ..NewEntry::default()
                },
                id: self
                    .rng
                    .one_in(4)
                    .then_some(IdHash([self.writes.len() as u64, index])),
            }
        }));
        let (log, mut outputs) = (&mut self.world.log, Vec::new());
        let ends = DESTINATIONS.map(|it| log.end(it));
        let result = log.append_all(entries.iter().copied(), &acks, self.world.now_ns, |it| {
            let entry = entries[outputs.len()];
            outputs.push((entry.slot, it.position, entry.id));
        });
        match result {
            Ok(ticket) => self.writes.push(Write {
                ticket,
                outputs,
                inputs,
            }),
            Err(refused) => {
                assert!(
                    matches!(refused, Refused::DiskFull | Refused::NoMemory),
                    "{refused}"
                );
                assert_eq!(DESTINATIONS.map(|it| log.end(it)), ends);
                inputs
                    .into_iter()
                    .for_each(|it| self.backlog.push_front(it));
            }
        }
    }

    fn ack_plainly(&mut self) {
        if let Some(input) = self.take_input() {
            self.ack(input);
        }
    }

    fn ack(&mut self, input: Appended) {
        let log = &mut self.world.log;
        log.ack_record(SOURCE, SUB, AckDelta::Ranges(&[(input.position, 1)]));
        self.unacked.remove(&input.ordinal);
        log.trim(SOURCE, *self.unacked.first().unwrap_or(&input.ordinal));
    }

    /// Unlike [`World::turn`], it cuts the power between the operations.
    fn turn(&mut self) {
        let World { log, now_ns, .. } = &mut self.world;
        *now_ns += 1_000;
        if let Some(removal) = log.maintain(*now_ns, &NoReaders) {
            log.remove(&removal);
        }
        log.flush_turn(*now_ns);
        while let Some(op) = self.world.log.poll_op() {
            if let Some(done) = self.world.disk.submit(op) {
                self.world.log.on_done(done);
            }
            self.check_power_cut();
        }
    }

    /// Completes an operation. Like the broker, it then acks the inputs of synced writes again.
    fn complete(&mut self) {
        let count @ 1.. = self.world.disk.in_flight() else {
            return;
        };
        self.world.complete(self.rng.index(count));
        let through = self.world.log.done_through(Durability::Synced);
        while let Some(write) = self
            .writes
            .get(self.synced)
            .filter(|it| it.ticket <= through)
        {
            write.inputs.clone().into_iter().for_each(|it| self.ack(it));
            self.synced += 1;
        }
        self.check_power_cut();
    }

    fn run_until_idle(&mut self) {
        for _ in 0..100_000 {
            self.turn();
            let World {
                log,
                disk,
                now_ns,
                options,
                ..
            } = &self.world;
            if disk.in_flight() == 0
                && log
                    .next_deadline()
                    .is_none_or(|at| at >= now_ns + options.ack_delay_ns)
            {
                return;
            }
            self.complete();
        }
        panic!("seed {}: the log does not become idle", self.seed);
    }

    fn check_power_cut(&mut self) {
        let (seed, mut disk) = (self.seed, self.world.disk.snapshot());
        disk.crash(true, &mut self.rng);
        let recovered = disk.recover(&self.world.options);
        let mut log = recovered
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"))
            .log;
        open_topics(&mut log, self.side);
        let cursor = log.cursor(SOURCE, SUB).unwrap();
        let exists = |slot, at| {
            log.ordinal(slot, at)
                .is_some_and(|it| log.live_from(slot, it).start == it)
        };
        let is_gone = |&Appended { position: at, .. }: &Appended| {
            Some(at) <= cursor.mark_delete || cursor.acked.contains(at) || !exists(SOURCE, at)
        };
        let mut has_previous = true;
        for (number, write) in self.writes.iter().enumerate() {
            let mut parts = Vec::from_iter(write.inputs.iter().map(|it| ("ack", is_gone(it))));
            for &(slot, at, id) in &write.outputs {
                parts.push(("send", exists(slot, at)));
                parts.extend(id.map(|id| ("id", log.find_id(slot, id).is_some())));
            }
            let is_stored = parts[0].1;
            assert!(
                parts.iter().all(|it| it.1 == is_stored),
                "seed {seed}: write {number} is split: {parts:?}"
            );
            assert!(
                is_stored || number >= self.synced,
                "seed {seed}: write {number} was synced, and is lost"
            );
            assert!(
                has_previous || !is_stored,
                "seed {seed}: write {number} follows a lost one"
            );
            has_previous = is_stored;
        }
        let ready_end = self.world.log.ready_end(SOURCE);
        let lost = self
            .backlog
            .iter()
            .find(|it| it.ordinal < ready_end && is_gone(it));
        assert!(lost.is_none(), "seed {seed}: nothing has acked {lost:?}");
    }
}
