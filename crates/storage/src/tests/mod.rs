//! Tests of the log on a fake disk. `World` executes its operations and collects its events.
mod atomic;
mod atomic_cuts;
mod buffer_sizes;
mod collection_pace;
mod commit;
mod copy;
mod crash;
mod disk_space;
mod dump;
mod extensions;
mod hints;
mod holes;
mod ids_and_attempts;
mod in_place;
mod index_memory;
mod linger;
mod mapped_stream;
mod mapped_tail;
mod margin;
mod memory;
mod partial_acks;
mod prepare;
mod reads;
mod rolls;
mod runs;
mod salvage;
mod segment_corruption;
mod segment_sizes;
mod sequences;
mod spools;
mod trace;
mod unsynced;
#[path = "../../../../tests/volume.rs"]
mod volume;

use crate::fake::{Disk, Rng};
use crate::{
    Appended, DiskOpKind, Durability, LogEvent, NewEntry, Options, Place, Position, RecoverError,
    Recovered, Refused, SegmentId, TopicKey, TopicSlot,
};
use crate::{Fetch, Log};
use trace::Trace;

/// Small sizes, so that a test sees many segments.
pub(crate) fn small() -> Options {
    Options {
        segment_bytes: 64 << 10,
        // Tests of a full disk need entries that were accepted and then wait for space. Without
        // this there are none, and most of those tests still pass, but no longer reach that case.
        overcommits: true,
        tail_bytes: 64 << 10,
        read_buffers: 4,
        spares_min: 2,
        spares_max: 3,
        log_id: 77,
        ..Options::default()
    }
}

/// Returns the seeds of a test that takes one in `share` of `PELTON_SIM_SEEDS`, or `default` seeds
/// without that variable. They start at `PELTON_SIM_FIRST`.
fn seeds(default: u64, share: u64) -> std::ops::Range<u64> {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|it| it.parse::<u64>().unwrap())
    };
    let first = number("PELTON_SIM_FIRST").unwrap_or(0);
    first..first + number("PELTON_SIM_SEEDS").map_or(default, |it| it / share)
}

/// A caller that needs no page and retains nothing.
struct NoReaders;

impl crate::Readers for NoReaders {
    fn use_page(&self, _: TopicSlot, _: std::ops::Range<u64>) -> bool {
        false
    }

    fn release(&self, _: &crate::AckedExtent) -> bool {
        true
    }
}

pub(crate) struct World {
    pub(crate) disk: Disk,
    pub(crate) log: Log,
    pub(crate) trace: Vec<Trace>,
    pub(crate) now_ns: u64,
    pub(crate) events: Vec<LogEvent>,
    pub(crate) options: Options,
}

impl World {
    pub(crate) fn new(options: Options) -> World {
        World::open(Disk::default(), options).unwrap().0
    }

    /// Recovers a log from the disk and applies the repairs.
    pub(crate) fn open(disk: Disk, options: Options) -> Result<(World, Recovered), RecoverError> {
        let mut world_disk = disk;
        let mut recovered = world_disk.recover(&options)?;
        for repair in &recovered.repairs {
            world_disk.repair(repair);
        }
        let log = std::mem::replace(&mut recovered.log, Log::in_memory(options.clone()));
        let mut world = World {
            disk: world_disk,
            log,
            trace: Vec::new(),
            now_ns: 1_000_000_000,
            events: Vec::new(),
            options,
        };
        if world.options.prepare {
            let prepared = world.log.prepare_files(&mut |op| world.disk.execute(op));
            assert!(prepared.is_ok() || !world.disk.has_room());
            assert_eq!(world.disk.misuse, None);
        }
        Ok((world, recovered))
    }

    pub(crate) fn topic(&mut self, key: u64) -> TopicSlot {
        self.log.open_topic(TopicKey(key), Durability::Synced)
    }

    pub(crate) fn append(&mut self, slot: TopicSlot, body: &[u8]) -> Result<Appended, Refused> {
        let entry = NewEntry {
            body,
            messages: 1,
            key_hash: 3,
            producer: 5,
            sequence: 7,
            publish_ms: 9,
            arrived_ns: self.now_ns,
            ..NewEntry::default()
        };
        self.log.append(slot, &entry, self.now_ns)
    }

    /// Executes one turn. Writes complete at once, and other operations stay in flight.
    pub(crate) fn turn(&mut self) {
        self.now_ns += 1000;
        if let Some(removal) = self.log.maintain(self.now_ns, &NoReaders) {
            self.log.remove(&removal);
        }
        self.log.flush_turn(self.now_ns);
        let mut writes = 0;
        while let Some(op) = self.log.poll_op() {
            if let DiskOpKind::Write { buffer, .. } = &op.kind {
                assert!(
                    buffer.len() <= self.options.slice_bytes as usize,
                    "a slice is too long"
                );
                writes += 1;
            }
            self.trace.extend(Trace::of_submission(&op.kind));
            let done = self.disk.submit(op);
            assert_eq!(self.disk.misuse, None);
            if let Some(done) = done {
                self.log.on_done(done);
            }
        }
        assert!(
            writes <= 2,
            "more than a slice (and the rest of a short one) in a turn"
        );
        while let Some(event) = self.log.poll_event() {
            self.events.push(event);
        }
    }

    pub(crate) fn complete(&mut self, index: usize) {
        let Some(trace) = self.disk.pending().nth(index).map(Trace::of_success) else {
            return;
        };
        if let Some(Trace::Unlinked(id)) = trace {
            assert!(self.disk.files.contains_key(&id) || id.is_pack());
        }
        let done = self.disk.complete(index);
        assert_eq!(self.disk.misuse, None);
        self.trace.extend(trace.filter(|_| done.result.is_ok()));
        self.log.on_done(done);
        while let Some(event) = self.log.poll_event() {
            self.events.push(event);
        }
    }

    /// Returns the index of the first operation in flight that `wanted` accepts.
    pub(crate) fn find_in_flight(&self, wanted: impl Fn(&DiskOpKind) -> bool) -> Option<usize> {
        self.disk.pending().position(wanted)
    }

    /// Executes turns and completions until the log is idle.
    pub(crate) fn run_until_idle(&mut self) {
        for _ in 0..100_000 {
            self.turn();
            if self.disk.in_flight() == 0 {
                let due = self.log.next_deadline().is_some_and(|at| at <= self.now_ns);
                if !due {
                    return;
                }
            }
            while self.disk.in_flight() > 0 {
                self.complete(0);
            }
        }
        panic!("the log does not become idle: {:?}", self.log.stats());
    }

    /// Appends an entry in a block of its own and waits for the receipt.
    pub(crate) fn publish(&mut self, slot: TopicSlot, body: &[u8]) -> Position {
        let appended = self.append(slot, body).unwrap();
        self.run_until_idle();
        assert!(
            self.log.ready_end(slot) > appended.ordinal,
            "no receipt: {:?}",
            self.events
        );
        assert!(self.log.done_through(Durability::Synced) >= appended.ticket);
        appended.position
    }

    /// Returns the bodies of the ready entries from `from` on, reading from disk if necessary.
    pub(crate) fn bodies(&mut self, slot: TopicSlot, from: u64) -> Vec<Vec<u8>> {
        let mut bodies = Vec::new();
        let mut next = from.max(self.log.first(slot));
        while let run = self.log.live_from(slot, next)
            && run.start < self.log.ready_end(slot)
        {
            next = run.start;
            if let Some((buf, first, count)) =
                self.log.run(slot, next, (run.end - next).min(64) as u32)
            {
                for at in first..first + count {
                    let expected = self.log.position(slot, next);
                    assert_eq!(Some(buf.meta(at).position), expected);
                    bodies.push(buf.body(at).to_vec());
                    next += 1;
                }
                continue;
            }
            match self.log.locate(slot, next) {
                Place::Damaged | Place::Backoff => {
                    bodies.push(b"FAILED".to_vec());
                    next += 1;
                }
                Place::OnDisk => {
                    let fetch = self.log.fetch(slot, next, 16, 100_000);
                    assert_eq!(fetch, Fetch::Started);
                    self.run_until_idle();
                }
                place => panic!("{next} is {place:?}"),
            }
        }
        bodies
    }

    /// Simulates a power loss, which keeps or drops unsynced data at random.
    pub(crate) fn crash(self, rng: &mut Rng) -> Disk {
        self.interrupt(true, rng)
    }

    /// Stops the operations in flight at any step. A full disk stays full.
    pub(crate) fn interrupt(mut self, power: bool, rng: &mut Rng) -> Disk {
        let files_max = self.disk.files_max;
        self.disk.crash(power, rng);
        self.disk.files_max = files_max;
        self.disk
    }

    pub(crate) fn in_flight_syncs(&self) -> usize {
        self.disk.pending().filter(|op| is_sync(op)).count()
    }

    pub(crate) fn complete_sync(&mut self) {
        let index = self.find_in_flight(is_sync).expect("a sync in flight");
        self.complete(index);
    }

    pub(crate) fn active_segment(&self) -> SegmentId {
        let segments = self.log.segments();
        segments.id(segments.active().unwrap())
    }

    /// Returns the slot of the first topic opened.
    pub(crate) fn topic_slot(&self) -> TopicSlot {
        TopicSlot(0)
    }

    /// Simulates a process crash, which preserves the page cache.
    pub(crate) fn kill(self) -> Disk {
        self.disk.snapshot()
    }
}

/// Returns whether the operation is a sync or a commit.
pub(crate) fn is_sync(op: &DiskOpKind) -> bool {
    matches!(op, DiskOpKind::Sync { .. } | DiskOpKind::Commit { .. })
}
