//! A seeded simulation of a mapped tail on the fake disk, which ends in a kill or a power cut.
//!
//! The blocks own their memory until the log is dropped. So the earlier versions of the tail file, whose
//! sectors a power cut mixes, come from shorter runs of the same seed.

use std::sync::mpsc::{Sender, channel};

use super::{World, small};
use crate::fake::{Disk, Rng};
use crate::{
    Appender, Credit, Durability, Opening, Options, PlainEntry, Position, TailFile, Ticket,
    TopicKey, TopicSlot,
};

/// A part of the tail file, which sends its offset and its words when the log lets go of it.
struct Part(usize, Vec<u64>, Sender<(usize, Vec<u64>)>);

impl AsMut<[u64]> for Part {
    fn as_mut(&mut self) -> &mut [u64] {
        &mut self.1
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        let _ = self.2.send((self.0, std::mem::take(&mut self.1)));
    }
}

fn options() -> Options {
    Options {
        segment_bytes: 128 << 10,
        ..small()
    }
}

fn body(number: usize) -> Vec<u8> {
    let mut body = (number as u64).to_le_bytes().to_vec();
    body.resize(8 + number * 37 % 700, number as u8);
    body
}

/// What the log has promised. Entries are numbered in the order in which they were sent.
#[derive(Default)]
struct Promised {
    positions: Vec<Position>,
    /// The entries before these numbers have receipts, are synced, and are trimmed.
    receipted: usize,
    synced: usize,
    trimmed: usize,
}

struct Run {
    world: World,
    slot: TopicSlot,
    appenders: [Appender; 2],
    promised: Promised,
    /// The written end of the topic, and the ticket whose sync will cover it.
    written: Vec<(usize, Ticket)>,
}

impl Run {
    fn send(&mut self, appender: usize) {
        let body = body(self.promised.positions.len());
        let entry = PlainEntry {
            bytes: body.len(),
            messages: 1,
            ..PlainEntry::default()
        };
        if let Some(at) = self.appenders[appender].append(&entry, |to| to.copy_from_slice(&body)) {
            self.promised.positions.push(at);
            self.promised.receipted = self.promised.positions.len();
            return;
        }
        self.close();
        if let Ok(appended) = self.world.append(self.slot, &body) {
            self.world.log.prepare_mapped_tail(self.slot);
            self.promised.positions.push(appended.position);
        }
    }

    fn close(&mut self) {
        if self.world.log.tail_view(self.slot).is_some() {
            self.world.log.close_tail(self.slot);
        }
    }

    /// Opens the tail if the log allows it, reconciles it and offers spare blocks.
    fn renew(&mut self) {
        let (log, slot, now_ns) = (&mut self.world.log, self.slot, self.world.now_ns);
        let opening = Opening {
            body_bytes: 0,
            room_bytes: u64::MAX,
            credit: Credit {
                until_ms: u64::MAX,
                ..Credit::default()
            },
        };
        let tail = self.appenders[0].tail();
        if log.tail_view(slot).is_some() || log.open_tail(slot, tail, opening, now_ns) {
            log.reconcile_tail(slot);
            log.stored_tails().keep_blocks(slot, u64::MAX, 0);
            log.refill_tail(slot, u64::MAX, now_ns);
        }
    }

    fn step(&mut self, rng: &mut Rng) {
        self.world.now_ns += 5_000_000;
        match rng.below(18) {
            0..4 => (0..rng.below(12)).for_each(|_| self.send(rng.index(2))),
            4..8 => self.renew(),
            8..11 => self.world.turn(),
            11..13 => self.world.complete(rng.index(2)),
            13 => self.world.run_until_idle(),
            14 => self.close(),
            15..17 => {
                let log = &mut self.world.log;
                let end = log.end(self.slot).saturating_sub(rng.below(4));
                log.stored_tails().skip(self.slot, end);
                self.promised.trimmed = log.first(self.slot) as usize;
            }
            _ => {
                let written = self.world.log.written_end(self.slot);
                self.promised.trimmed = written as usize;
                self.world.log.trim(self.slot, written);
                if rng.one_in(3) {
                    self.fill_segments();
                }
            }
        }
        let (log, promised) = (&self.world.log, &mut self.promised);
        let written = log.written_end(self.slot) as usize;
        promised.receipted = promised.receipted.max(written);
        (self.written).push((written, log.done_through(Durability::Written)));
        let is_synced = |it: &&(usize, Ticket)| it.1 <= log.done_through(Durability::Synced);
        promised.synced = self.written.iter().rfind(is_synced).map_or(0, |it| it.0);
    }

    /// Passes entries of another topic through the log, so that it frees the trimmed ones.
    fn fill_segments(&mut self) {
        let other = self.world.topic(self.world.now_ns);
        for end in 1..10 {
            self.world.run_until_idle();
            self.world.publish(other, &[0; 40_000]);
            self.world.log.trim(other, end);
        }
    }
}

/// Returns the disk and the tail file after `steps`.
fn run(seed: u64, steps: u64) -> (Disk, Vec<u8>, Promised) {
    let (mut world, (sender, parts), mut end) = (World::new(options()), channel(), 0);
    world.log.stored_tails().map_tails(|words| {
        end += words * 8;
        Box::new(Part(end - words * 8, vec![0; words], sender.clone()))
    });
    let slot = world.log.open_topic(TopicKey(1), Durability::Written);
    world.log.describe(slot, b"t");
    let first = Appender::new(Default::default());
    let mut run = Run {
        appenders: [Appender::new(first.tail().clone()), first],
        world,
        slot,
        promised: Promised::default(),
        written: Vec::new(),
    };
    let mut rng = Rng(seed);
    (0..steps).for_each(|_| run.step(&mut rng));
    drop((run.world.log, run.appenders));
    let mut file = vec![0; end];
    // The second word of a block names its topic, once it has been used.
    for (offset, words) in parts.try_iter().filter(|(_, words)| words[1] != 0) {
        let bytes = Vec::from_iter(words.into_iter().map(u64::to_le_bytes));
        file[offset..][..bytes.len() * 8].copy_from_slice(bytes.as_flattened());
    }
    (run.world.disk, file, run.promised)
}

/// Starts a log without a replay, as on a full disk, and crashes it again. Returns the number of entries
/// that it had from `file`.
fn run_without_replay(disk: &mut Disk, file: &mut [u8], rng: &mut Rng) -> u64 {
    let parse = |file: &[u8]| TailFile::parse(file.to_vec()).unwrap();
    let (mut world, _) = World::open(std::mem::take(disk), options()).unwrap();
    let loaded = world.log.stored_tails().load_tail(&parse(file));
    for (offset, word) in &loaded.updates {
        file[*offset as usize..][..8].copy_from_slice(word);
    }
    let slot = world.log.open_topic(TopicKey(1), Durability::Written);
    world.log.append_missing(slot);
    let log = &world.log;
    assert_eq!(log.ready_end(slot), log.written_end(slot) + loaded.entries);
    assert_eq!(log.has_unwritten_appends(), loaded.entries > 0);
    (0..rng.below(3)).for_each(|_| world.turn());
    *disk = world.disk;
    disk.crash(true, rng);

    // Consumers could have freed all earlier entries, which leaves only the topic's description.
    let mut freed = World::new(options());
    let slot = freed.topic(1);
    freed.log.describe(slot, b"t");
    freed.log.commit_soon();
    freed.run_until_idle();
    let (mut freed, _) = World::open(freed.disk, options()).unwrap();
    assert!(
        loaded.updates.is_empty() || freed.log.stored_tails().load_tail(&parse(file)) == loaded
    );
    loaded.entries
}

/// Crashes a run, recovers and checks it. Returns the number of entries that were replayed.
fn check(seed: u64, is_power_cut: bool, is_deferred: bool) -> u64 {
    let mut rng = Rng(!seed);
    let steps = 20 + rng.below(200);
    let (mut disk, mut file, promised) = run(seed, steps);
    disk.crash(is_power_cut, &mut rng);
    if is_power_cut {
        let (earlier, misses) = (run(seed, steps - rng.below(20)).1, 1 << rng.below(5));
        for (sector, earlier) in file.chunks_mut(512).zip(earlier.chunks(512)) {
            if sector != earlier && rng.one_in(misses) {
                sector.copy_from_slice(earlier);
            }
        }
    }
    let deferred = is_deferred.then(|| run_without_replay(&mut disk, &mut file, &mut rng));
    let (file, mut replayed) = (TailFile::parse(file).unwrap(), [0; 2]);
    // The power fails again before the file is removed.
    for entries in &mut replayed {
        let (mut world, _) = World::open(disk, options()).unwrap();
        *entries = world.log.stored_tails().load_tail(&file).entries;
        let replay = (world.log).replay_tail(&mut |op| world.disk.execute(op));
        assert_eq!(replay, Ok(true));
        disk = world.disk;
        disk.crash(true, &mut rng);
    }
    assert!(replayed[1] == 0, "seed {seed}: a replay was repeated");

    // A power cut can leave no trace of a new ledger. As in an engine on a real disk, the time of the
    // open then keeps its id from being used again.
    let later = Options {
        opened_us: Some(1_000_000),
        ..options()
    };
    let (mut world, _) = World::open(disk, later).unwrap();
    let (slot, mut next) = (world.topic(1), promised.trimmed);
    let first = (promised.positions.get(next)).map(|&at| world.log.ordinal_at_or_after(slot, at));
    let first = first.unwrap_or(world.log.end(slot));
    for (found, ordinal) in world.bodies(slot, first).into_iter().zip(first..) {
        let is_in_place = world.log.position(slot, ordinal) == Some(promised.positions[next]);
        assert!(found == body(next) && is_in_place, "seed {seed}: no prefix");
        next += 1;
    }
    let kept = match is_power_cut {
        true => promised.synced,
        false => promised.receipted,
    };
    assert!(next >= kept, "seed {seed}: {next} of {kept} are kept");
    let (new, given) = (
        world.publish(slot, b"new"),
        &promised.positions[..promised.receipted],
    );
    assert!(Some(&new) > given.last(), "seed {seed}: {new:?} is reused");
    deferred.unwrap_or(replayed[0])
}

fn check_seeds(is_power_cut: bool, is_deferred: bool) {
    // Each seed sets up a whole tail file, so it takes longer than one of the broker's simulator.
    let seeds = super::seeds(16, 4);
    let replayed: u64 = seeds
        .clone()
        .map(|seed| check(seed, is_power_cut, is_deferred))
        .sum();
    assert!(
        replayed >= (seeds.end - seeds.start) / 4,
        "only {replayed} entries were replayed"
    );
}

#[test]
fn a_kill_keeps_every_receipted_entry_at_its_position() {
    check_seeds(false, false);
}

#[test]
fn a_power_cut_leaves_a_prefix_with_every_synced_entry() {
    check_seeds(true, false);
}

#[test]
fn entries_that_wait_for_space_survive_another_crash() {
    check_seeds(false, true);
}
