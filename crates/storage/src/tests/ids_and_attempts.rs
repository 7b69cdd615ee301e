//! Ids and attempts after a power cut, which is tried on a copy of the disk after every operation.

use std::collections::BTreeMap;

use super::{World, small};
use crate::fake::{Disk, Rng};
use crate::{
    AckDelta, Attempts, DeadReason, Durability, IdHash, KeptTopic, NewEntry, Options, Position,
    Refused, Running, Salvage, SubKey, Ticket, TopicKey, TopicSlot,
};

const TOPIC: TopicKey = TopicKey(1);
const SUB: SubKey = SubKey(1);

/// A block holds about 250 ids or 60 attempts, so a checkpoint spans several. Packs replace old segments,
/// which leaves the checkpoints as the only copy.
fn options() -> Options {
    Options {
        block_bytes: 4_096,
        log_bytes: 128 << 10,
        collect_bytes: 16 << 10,
        gather_bytes_max: 64 << 10,
        ..small()
    }
}

fn id(number: usize) -> IdHash {
    IdHash([Rng(number as u64).draw(), number as u64])
}

fn body(number: usize) -> Vec<u8> {
    format!("<job {number:05}>{:100}", "").into_bytes()
}

struct Job {
    position: Position,
    ticket: Ticket,
    is_acked: bool,
    /// Each value of its attempts, with the commit that stores it.
    attempts: Vec<(Ticket, Option<Attempts>)>,
}

struct Queue {
    seed: u64,
    rng: Rng,
    world: World,
    slot: TopicSlot,
    jobs: Vec<Job>,
    /// The number of jobs that are acked in order and trimmed.
    consumed: usize,
    /// The last commit that is known to be durable.
    durable: Ticket,
}

impl Queue {
    fn new(seed: u64) -> Queue {
        let mut world = World::new(options());
        let slot = world.topic(TOPIC.0);
        world.log.open_sub(slot, SUB, None);
        world.run_until_idle();
        Queue {
            seed,
            rng: Rng(seed),
            world,
            slot,
            jobs: Vec::new(),
            consumed: 0,
            durable: Ticket(0),
        }
    }

    /// Returns a queue whose 300 jobs are durable. Every tenth is acked, and the others have attempts.
    fn filled() -> Queue {
        let mut queue = Queue::new(0);
        for _ in 0..10 {
            (0..30).for_each(|_| queue.send().unwrap());
            queue.commit();
        }
        (0..300).for_each(|it| queue.fail(it));
        (0..300).step_by(10).for_each(|it| queue.ack(it));
        queue.commit();
        queue
    }

    fn send(&mut self) -> Result<(), Refused> {
        let (number, log) = (self.jobs.len(), &mut self.world.log);
        let entry = NewEntry {
            body: &body(number),
            messages: 1,
            publish_ms: number as u64,
            ..NewEntry::default()
        };
        let appended = log.append_with_id(self.slot, &entry, id(number), self.world.now_ns);
        assert_eq!(
            log.find_id(self.slot, id(number)).is_some(),
            appended.is_ok()
        );
        let appended = appended?;
        self.jobs.push(Job {
            position: appended.position,
            ticket: appended.ticket,
            is_acked: false,
            attempts: vec![(Ticket(0), None)],
        });
        Ok(())
    }

    fn fail(&mut self, number: usize) {
        let (job, rng) = (&mut self.jobs[number], &mut self.rng);
        let attempts = Attempts {
            nacks: rng.draw() as u32,
            deliveries: rng.draw() as u32,
            due_ms: rng.draw(),
            crashes: rng.draw() as u16,
            lone_crashes: rng.draw() as u16,
            running: [Running::Unrecorded, Running::InGroup, Running::Alone][rng.index(3)],
            dead: DeadReason::ALL.get(rng.index(8)).copied(),
        };
        if !job.is_acked && self.world.log.can_record_attempts() {
            let delta = AckDelta::Attempts(job.position, &attempts);
            let ticket = self.world.log.ack_record(self.slot, SUB, delta);
            job.attempts.push((ticket, Some(attempts)));
        }
    }

    /// Records a change that erases the attempts at some jobs.
    fn erase(&mut self, delta: AckDelta<'_>, numbers: std::ops::Range<usize>) {
        let ticket = self.world.log.ack_record(self.slot, SUB, delta);
        for job in &mut self.jobs[numbers] {
            job.is_acked |= !matches!(delta, AckDelta::Reset(_));
            job.attempts.push((ticket, None));
        }
    }

    fn ack(&mut self, number: usize) {
        self.erase(
            AckDelta::Ranges(&[(self.jobs[number].position, 1)]),
            number..number + 1,
        );
    }

    fn consume_through(&mut self, number: usize) {
        self.erase(
            AckDelta::MarkDelete(self.jobs[number].position),
            self.consumed..number + 1,
        );
        self.consumed = number + 1;
        self.world.log.trim(self.slot, self.consumed as u64);
    }

    fn reset(&mut self) {
        let mark = self.jobs[..self.consumed].last().map(|it| it.position);
        self.erase(AckDelta::Reset(mark), self.consumed..self.jobs.len());
    }

    fn commit(&mut self) {
        self.world.log.commit_soon();
        self.world.run_until_idle();
        self.cut_power();
    }

    fn act(&mut self) {
        let ready = self.world.log.ready_end(self.slot) as usize - self.consumed;
        let number = self.consumed + self.rng.index(ready.max(1));
        match self.rng.below(20) {
            0..10 if ready > 0 => self.fail(number),
            10 if ready > 0 => self.ack(number),
            11 if ready > 0 => self.consume_through(self.consumed),
            _ => _ = self.send(),
        }
    }

    /// Runs a turn and completes some operations, with a power cut after each.
    fn advance(&mut self) {
        self.world.now_ns += 20_000_000;
        self.world.turn();
        self.cut_power();
        while self.world.disk.in_flight() > 0 && !self.rng.one_in(4) {
            self.world
                .complete(self.rng.index(self.world.disk.in_flight()));
            self.cut_power();
        }
    }

    fn cut_power(&mut self) {
        self.durable = self
            .durable
            .max(self.world.log.done_through(Durability::Synced));
        let mut disk = self.world.disk.snapshot();
        disk.crash(true, &mut self.rng);
        self.check(disk, None);
    }

    /// Recovers a disk and compares it with the jobs, of which one may have been `destroyed`.
    fn check(&self, disk: Disk, destroyed: Option<usize>) {
        let (mut world, recovered) = World::open(disk, options()).unwrap();
        let (slot, seed) = (world.topic(TOPIC.0), self.seed);
        let cursors = recovered.cursors.into_iter().filter(|it| it.topic == TOPIC);
        let reported = BTreeMap::from_iter(cursors.flat_map(|it| it.attempts));
        let opened = BTreeMap::from_iter(
            world
                .log
                .cursor(slot, SUB)
                .into_iter()
                .flat_map(|it| it.attempts),
        );
        let mut ids = 0;
        for (number, job) in self.jobs.iter().enumerate() {
            let ordinal = world.log.ordinal(slot, job.position);
            let exists = ordinal.is_some_and(|it| world.log.live_from(slot, it).start == it);
            let is_stored = exists || job.is_acked;
            let is_promised = job.ticket <= self.durable && destroyed != Some(number);
            assert!(
                is_stored || !is_promised,
                "seed {seed}: job {number} is lost"
            );
            let found = world.log.find_id(slot, id(number));
            let expected = is_stored.then_some((job.position, number as u64));
            assert!(
                found == expected,
                "seed {seed}: id {number} has {found:?}, not {expected:?}"
            );
            ids += u64::from(is_stored);

            let oldest = job.attempts.iter().rposition(|it| it.0 <= self.durable);
            let allowed = &job.attempts[oldest.unwrap()..];
            for found in [&reported, &opened].map(|it| it.get(&job.position).copied()) {
                assert!(
                    destroyed == Some(number) || allowed.iter().any(|it| it.1 == found),
                    "seed {seed}: job {number} has {found:?}, not one of {allowed:?}"
                );
            }
        }
        assert_eq!(world.log.ids(slot).map_or(0, crate::SentIds::count), ids);
    }
}

/// The many ids take several segments.
#[test]
fn many_ids_add_at_most_a_half_to_what_is_written() {
    const SENT: usize = 60_000;
    let [few, many] = [50, 8_000].map(|count| {
        let mut world = World::new(small());
        let slot = world.topic(TOPIC.0);
        let entry = NewEntry {
            body: &[7; 16],
            messages: 1,
            ..NewEntry::default()
        };
        for number in 0..SENT {
            while (world
                .log
                .append_with_id(slot, &entry, id(number), world.now_ns))
            .is_err()
            {
                world.run_until_idle();
            }
            if number % 400 == 399 {
                world.log.ids_mut(slot).unwrap().truncate(count);
                world.run_until_idle();
                world.log.trim(slot, number as u64 + 1);
            }
        }
        let (mut reopened, _) = World::open(world.disk.snapshot(), small()).unwrap();
        let slot = reopened.topic(TOPIC.0);
        let mut kept = SENT - count as usize..SENT;
        assert!(kept.all(|it| reopened.log.find_id(slot, id(it)).is_some()));
        world.log.stats()
    });
    assert!(many.checkpoints > 4, "{many:?}");
    assert!(
        2 * many.bytes_written < 3 * few.bytes_written,
        "{few:?} {many:?}"
    );
    assert!(
        many.segments_created < 2 * few.segments_created + 20,
        "{few:?} {many:?}"
    );
}

#[test]
fn an_id_survives_with_its_entry_and_attempts_last_until_an_ack_or_a_reset() {
    for seed in 0..4 {
        let mut queue = Queue::new(seed);
        if seed == 3 {
            queue.world.log.enable_lingering();
        }
        for round in 1..200 {
            (0..queue.rng.below(24)).for_each(|_| queue.act());
            if round % (70 + seed) == 0 {
                queue.reset();
            }
            queue.advance();
        }
        queue.commit();
        let stats = queue.world.log.stats();
        assert!(
            stats.checkpoints > 2 && stats.packs_written > 0,
            "{stats:?}"
        );
    }
}

#[test]
fn a_checkpoint_omits_the_id_of_an_entry_in_a_later_block() {
    let mut queue = Queue::new(0);
    let other = queue.world.topic(2);
    for round in 0.. {
        let stats = queue.world.log.stats();
        assert!(round < 1_000, "{stats:?}");
        if stats.checkpoints > 3 {
            break;
        }
        // The large entry closes the first job's block early, which leaves room for a checkpoint
        // part. That part is encoded when the second job already has its id, but not its block.
        queue.send().unwrap();
        queue.world.append(other, &[7; 3_900]).unwrap();
        queue.send().unwrap();
        queue.world.turn();
        // Each cut keeps other sectors of the write in flight.
        (0..8).for_each(|_| queue.cut_power());
        queue.commit();
        let log = &mut queue.world.log;
        log.trim(other, log.ready_end(other));
    }
}

#[test]
fn a_full_disk_keeps_ids_with_their_entries() {
    for seed in 0..3 {
        let mut queue = Queue::new(seed);
        queue.world.disk.files_max = Some(queue.world.disk.files.len());
        for round in 0.. {
            assert!(round < 1_000, "the disk does not fill");
            (0..queue.rng.below(60)).for_each(|_| queue.act());
            queue.advance();
            if queue.send() == Err(Refused::DiskFull) {
                break;
            }
        }
        assert!(!queue.world.log.can_record_attempts());
        let accepted = queue.jobs.len();
        for round in 0..100 {
            if round == 30 {
                queue.world.disk.heal();
            }
            (0..8).for_each(|_| queue.act());
            queue.advance();
        }
        queue.commit();
        assert!(queue.jobs[accepted].ticket <= queue.durable);
    }
}

#[test]
fn checkpoints_keep_those_of_a_topic_that_is_opened_late_or_never() {
    for opened_in in [None, Some(2), Some(5), Some(9)] {
        let mut queue = Queue::filled();
        queue.world = World::open(queue.world.kill(), options()).unwrap().0;
        let other = queue.world.topic(2);
        for round in 0.. {
            let stats = queue.world.log.stats();
            assert!(round < 1_000, "{stats:?}");
            if stats.checkpoints > 2 {
                break;
            }
            if opened_in == Some(round) {
                let slot = queue.world.topic(TOPIC.0);
                queue.world.log.open_sub(slot, SUB, None);
            }
            _ = queue.world.append(other, &[7; 500]);
            queue
                .world
                .log
                .trim(other, queue.world.log.ready_end(other));
            queue.advance();
        }
    }
}

#[test]
fn a_repair_keeps_both_except_the_id_of_a_lost_job() {
    let mut queue = Queue::filled();
    queue.consume_through(49);
    queue.commit();
    queue.world.log.begin_close();
    queue.world.run_until_idle();
    // Job 120 was acked, so its resend is still a duplicate.
    for destroyed in [None, Some(120), Some(121)] {
        let (mut disk, mut new) = (queue.world.disk.snapshot(), Disk::default());
        if let Some(body) = destroyed.map(body) {
            for bytes in disk.files.values_mut().map(|it| &mut it.cached) {
                while let Some(at) = bytes.windows(body.len()).position(|it| it == body) {
                    bytes[at..at + body.len()].fill(0xAA);
                }
            }
        }
        let kept = KeptTopic {
            key: TOPIC,
            description: b"jobs".into(),
            subs: [SUB].into(),
            forgets_sequences: false,
        };
        let mut read = |id, at, into: &mut [u8]| disk.read(id, at, into);
        let reached = queue.world.log.synced_sequence();
        let salvage = Salvage::survey(&disk.infos(), reached, &[TOPIC], &mut read).unwrap();
        let result = salvage
            .copy(
                &[kept],
                &mut read,
                Some((options(), &mut |op| new.execute(op))),
            )
            .unwrap();
        assert_eq!(
            result.topics[0].lost.len(),
            usize::from(destroyed == Some(121))
        );
        new.crash(true, &mut queue.rng);
        queue.check(new, destroyed);
    }
}
