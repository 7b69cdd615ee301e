//! A job that waits keeps only its own memory, and counts only for itself against a quota.
//!
//! `isolated/job_memory.rs` measures the resident memory of the same scenes with real threads.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::InitialPosition::{At, Earliest};
use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::diagnostics::SendFallback;
use pelton::error::ErrorKind;
use pelton::policy::Retention;
use pelton::{
    Consumer, Delivery, Driver, Durability, Engine, Message, Policy, Position, Producer,
    SharedConsumer, SubscribeBuilder, SubscriptionKind, Topic,
};

use crate::common::{Random, Source, check_seeds};
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;
use crate::snapshot::Stats;

const LIMIT: u64 = 2 << 20;
const JOB_BYTES: usize = 1_000;
/// Five times the limit.
const JOBS: u64 = 10_000;
const HOUR: Duration = Duration::from_secs(3_600);
const STEP: Duration = Duration::from_micros(500);

/// The reason why a job waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Backoff,
    Postponed,
    Delayed,
    Running,
}

const WAITS: [Wait; 4] = [Wait::Backoff, Wait::Postponed, Wait::Delayed, Wait::Running];

struct Queue {
    sources: Vec<Source>,
    running: Vec<Delivery>,
    producer: Producer,
    topic: Topic,
    driver: Driver,
    engine: Engine,
    wait: Wait,
    /// One in this many jobs waits, in the first of `sources`. The others ack every job.
    period: u64,
    job_bytes: usize,
    /// The jobs that each source has received.
    received: Vec<BTreeSet<u64>>,
    positions: Vec<Position>,
}

fn payload(number: u64, bytes: usize) -> Vec<u8> {
    let mut payload = vec![number as u8; bytes];
    payload[..8].copy_from_slice(&number.to_le_bytes());
    payload
}

/// Returns the number of a job, after checking its contents.
fn number_of(job: &Delivery) -> u64 {
    let number = u64::from_le_bytes(*job.payload().first_chunk().unwrap());
    assert!(job.payload() == payload(number, job.payload().len()));
    number
}

impl Queue {
    fn new(durability: Durability, wait: Wait, period: u64) -> Queue {
        let world = Engine::simulated(1).memory_backlog_bytes(LIMIT);
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let topic = engine.topic("t").durability(durability).begin();
        let topic = driver.run_until(topic).unwrap();
        Queue {
            sources: Vec::new(),
            running: Vec::new(),
            producer: driver.run_until(topic.producer().begin()).unwrap(),
            topic,
            driver,
            engine,
            wait,
            period,
            job_bytes: JOB_BYTES,
            received: Vec::new(),
            positions: Vec::new(),
        }
    }

    /// A memory topic with a pool, of whose jobs one in 500 is in backoff.
    fn with_backoffs() -> Queue {
        let mut queue = Queue::new(Memory, Wait::Backoff, 500);
        queue.add_pool("s", Shared);
        queue
    }

    fn subscribe(&self, name: &str, kind: SubscriptionKind) -> SubscribeBuilder {
        let builder = self.topic.subscribe(name).kind(kind);
        builder.initial(Earliest).window(100)
    }

    fn add_pool(&mut self, name: &str, kind: SubscriptionKind) {
        let pool = self.subscribe(name, kind).begin_shared();
        let pool: SharedConsumer = self.driver.run_until(pool).unwrap();
        self.sources.push(Source::Pool(Box::new(pool)));
        self.received.push(BTreeSet::new());
    }

    fn add_consumer(&mut self, name: &str, kind: SubscriptionKind) {
        let consumer = self.open(self.subscribe(name, kind));
        self.sources.push(Source::Consumer(Box::new(consumer)));
        self.received.push(BTreeSet::new());
    }

    fn open(&mut self, builder: SubscribeBuilder) -> Consumer {
        self.driver.run_until(builder.begin()).unwrap()
    }

    fn set_policy(&mut self, change: impl FnOnce(&mut Policy)) {
        let mut policy = Policy::default();
        change(&mut policy);
        let set = self.topic.update_policy_async(|it| it.clone_from(&policy));
        self.driver.run_until(set).unwrap();
    }

    /// Lets the shard run, and the consumers settle what they get. Returns whether they got anything.
    fn work(&mut self) -> bool {
        self.driver.run_for(STEP);
        let mut has_received = false;
        for (index, source) in self.sources.iter_mut().enumerate() {
            while let Some(job) = source.try_recv() {
                let number = number_of(&job);
                assert!(self.received[index].insert(number), "{number} came twice");
                has_received = true;
                match self.wait {
                    _ if index > 0 || !number.is_multiple_of(self.period) => job.ack(),
                    Wait::Backoff => job.nack_after(HOUR),
                    Wait::Postponed => job.postpone(HOUR),
                    Wait::Running => self.running.push(job),
                    Wait::Delayed => panic!("{number} is early"),
                }
            }
        }
        has_received
    }

    /// Sends jobs and works on them. Returns `false` if the sends have waited for a second.
    fn try_pass(&mut self, jobs: u64) -> bool {
        let first = self.positions.len() as u64;
        for start in (first..first + jobs).step_by(50) {
            let send = |number: u64| {
                let (payload, key) = (payload(number, self.job_bytes), [1 + number as u8 % 7; 8]);
                // Each job that waits has the same key, so that it holds up no other.
                let waits = number.is_multiple_of(self.period);
                let message = Message::new(&payload).key(if waits { &[0; 8] } else { &key });
                let message = match self.wait {
                    Wait::Delayed if waits => message.deliver_after(HOUR),
                    _ => message,
                };
                self.producer.try_send(message).ok()
            };
            let receipts = (start..(start + 50).min(first + jobs)).map(send);
            let receipts: Vec<_> = receipts.collect::<Option<_>>().expect("the queue has room");
            let last = receipts.last().unwrap();
            if !(0..2_000).any(|_| (self.work(), last.try_get().is_some()).1) {
                return false;
            }
            let positions = receipts.iter().map(|it| it.try_get().unwrap().unwrap());
            self.positions.extend(positions);
        }
        while self.work() | self.work() {}
        true
    }

    #[track_caller]
    fn pass(&mut self, jobs: u64) {
        let has_passed = self.try_pass(jobs);
        assert!(has_passed, "sends wait after {} jobs", self.positions.len());
    }

    fn waiting(&self) -> Vec<u64> {
        Vec::from_iter((0..self.positions.len() as u64).step_by(self.period as usize))
    }

    /// Checks that the other jobs have run, and that those that wait are still there.
    fn finish(mut self) {
        let (waiting, count) = (self.waiting(), self.positions.len());
        let is_sound = |it: &&u64| !it.is_multiple_of(self.period);
        for received in &self.received {
            let sound = received.iter().filter(is_sound).count();
            assert_eq!(sound, count - waiting.len());
        }
        assert_eq!(self.backlog("s"), waiting.len() as u64);
        self.running.drain(..).for_each(Delivery::release);
        self.driver.run_for(HOUR + Duration::from_secs(1));
        let mut source = self.sources.remove(0);
        let mut returned = self.drain(|| source.try_recv());
        returned.sort_unstable();
        assert_eq!(returned, waiting);
        for mut other in std::mem::take(&mut self.sources) {
            let late = self.drain(|| other.try_recv());
            assert_eq!(late.is_empty(), self.wait != Wait::Delayed || count == 0);
        }
        assert_eq!((self.backlog("s"), self.entries()), (0, 0));
    }

    /// Acks all that `receive` returns, and returns the numbers.
    fn drain(&mut self, mut receive: impl FnMut() -> Option<Delivery>) -> Vec<u64> {
        let (mut numbers, mut quiet) = (Vec::new(), 0);
        while quiet < 4 {
            self.driver.run_for(10 * STEP);
            quiet += 1;
            while let Some(job) = receive() {
                numbers.push(number_of(&job));
                job.ack();
                quiet = 0;
            }
        }
        numbers
    }

    fn backlog(&mut self, subscription: &str) -> u64 {
        let stats = self.driver.run_until(self.engine.begin_stats()).unwrap();
        stats
            .subscription("t", subscription)
            .unwrap()
            .backlog_messages
    }

    fn entries(&mut self) -> u64 {
        let stats = self.driver.run_until(self.engine.begin_stats()).unwrap();
        stats.topic("t").unwrap().entries
    }

    fn memory(&mut self) -> u64 {
        let shards = self.driver.run_until(self.engine.begin_memory()).unwrap();
        shards.iter().map(|it| it.backlog).sum()
    }

    /// Returns how often sends have left the fast path for this cause.
    fn fallbacks(&mut self, cause: SendFallback) -> u64 {
        let metrics = self.driver.run_until(self.engine.begin_metrics()).unwrap();
        let counts = metrics.send_fallbacks().filter(|it| it.0 == cause);
        counts.map(|it| it.1).sum()
    }

    fn move_topic(&mut self) {
        let to = 1 - self.topic.shard() as u32;
        let moved = self.engine.begin_move_topic("t", to, "test");
        self.driver.run_until(moved).unwrap();
    }
}

#[test]
fn jobs_pass_however_one_waits() {
    for wait in WAITS {
        for (is_pool, reserve) in [(true, 0), (false, 0), (true, LIMIT / 4)] {
            let mut queue = Queue::new(Memory, wait, 2_000);
            let reserved = queue.topic.begin_reserve(reserve);
            queue.driver.run_until(reserved).unwrap();
            match is_pool {
                true => queue.add_pool("s", Shared),
                false => queue.add_consumer("s", Shared),
            }
            queue.pass(JOBS);
            let memory = queue.memory();
            assert!(
                memory <= LIMIT / 2 + reserve,
                "{wait:?} {is_pool} {reserve}: {memory}"
            );
            queue.finish();
        }
    }
}

#[test]
fn running_jobs_do_not_keep_the_buffers_that_they_came_in() {
    for (is_pool, kind) in [(true, Shared), (false, Shared), (false, Exclusive)] {
        let mut queue = Queue::new(Memory, Wait::Running, 50);
        match is_pool {
            true => queue.add_pool("s", kind),
            false => queue.add_consumer("s", kind),
        }
        queue.pass(JOBS / 2);
        let memory = queue.memory();
        assert!(memory <= 2 * LIMIT, "{is_pool} {kind:?}: {memory}");
        let running = Vec::from_iter(queue.running.iter().map(number_of));
        assert_eq!(running, queue.waiting());
        for (job, number) in queue.running.drain(..).zip(running) {
            assert_eq!(job.position(), queue.positions[number as usize]);
            assert_eq!(job.first().key, Some(&[0; 8][..]));
            assert!(job.payload().as_ptr().addr().is_multiple_of(8));
            job.ack();
        }
        queue.work();
        assert_eq!(queue.backlog("s"), 0);
    }
}

#[test]
fn jobs_pass_a_key_that_waits() {
    let mut queue = Queue::new(Memory, Wait::Backoff, 500);
    queue.add_pool("s", KeyShared);
    queue.pass(JOBS);
    // The later jobs of that key have not been delivered.
    assert_eq!(
        queue.received[0].iter().filter(|&it| it % 500 == 0).count(),
        1
    );
    queue.finish();
}

#[test]
fn jobs_pass_that_are_too_large_for_the_fast_path() {
    let mut queue = Queue::with_backoffs();
    (queue.job_bytes, queue.period) = (70_000, 40);
    (0..200).for_each(|_| queue.pass(1));
    queue.finish();
}

#[test]
fn the_backlog_fills_only_once() {
    let mut queue = Queue::with_backoffs();
    queue.pass(JOBS / 2);
    let before = queue.fallbacks(SendFallback::Memory);
    assert!(before > 0);
    queue.pass(JOBS);
    assert_eq!(queue.fallbacks(SendFallback::Memory), before);
}

/// Workers whose jobs wait to send follow-ups ack no further job until those sends have room.
#[test]
fn acked_jobs_are_freed_however_long_the_unread_backlog_is() {
    let mut queue = Queue::with_backoffs();
    let held = loop {
        let receipts = (0..50).map(|_| queue.producer.try_send([0; 80]).unwrap());
        let last = Vec::from_iter(receipts).pop().unwrap();
        queue.driver.run_for(10 * STEP);
        if last.try_get().is_none() {
            break last;
        }
    };
    for number in 0..1_300 {
        let job = (0..100).find_map(|_| {
            let job = queue.sources[0].try_recv();
            queue.driver.run_for(STEP * u32::from(job.is_none()));
            job
        });
        match number {
            0 => job.unwrap().nack_after(HOUR),
            _ => job.unwrap().ack(),
        }
    }
    queue.driver.run_for(400 * STEP);
    assert!(held.try_get().is_some_and(|it| it.is_ok()));
}

#[test]
fn a_few_large_jobs_that_are_acked_are_freed_too() {
    let mut it = Fixture::open(Engine::simulated(1).memory_backlog_bytes(32 << 20), Memory);
    let mut consumer = it.join(Shared, |it| it.window(1));
    let held = loop {
        let receipt = it.producer.try_send(vec![0; 100_000]).unwrap();
        it.run_briefly();
        if receipt.try_get().is_none() {
            break receipt;
        }
    };
    it.next(&mut consumer).unwrap().nack_after(HOUR);
    (0..15).for_each(|_| it.next(&mut consumer).unwrap().ack());
    it.run_briefly();
    assert!(held.try_get().is_some_and(|it| it.is_ok()));
}

#[test]
fn acked_entries_stay_until_memory_is_short() {
    let mut queue = Queue::with_backoffs();
    queue.pass(1_000);
    queue.driver.run_for(Duration::from_secs(10));
    assert_eq!(queue.entries(), 1_000);
}

#[test]
fn what_any_subscription_needs_stays() {
    let mut queue = Queue::with_backoffs();
    queue.add_consumer("prompt", Exclusive);
    // This one never receives, and has all but a few of its jobs cancelled.
    let created = queue.topic.begin_create_subscription("idle", Earliest);
    queue.driver.run_until(created).unwrap();
    let is_left = |number: &u64| number % 700 == 3;
    for start in (0..JOBS / 2).step_by(500) {
        queue.pass(500);
        for number in (start..start + 500).filter(|it| !is_left(it)) {
            let position = queue.positions[number as usize];
            let cancel = queue.topic.begin_cancel("idle", position);
            queue.driver.run_until(cancel).unwrap();
        }
    }
    let mut idle = queue.open(queue.subscribe("idle", Exclusive));
    let left = queue.drain(|| idle.try_recv().unwrap());
    assert_eq!(left, Vec::from_iter((0..JOBS / 2).filter(is_left)));
    queue.finish();
}

#[test]
fn a_subscription_that_has_read_nothing_still_holds_the_sends() {
    let mut queue = Queue::with_backoffs();
    let mut late = queue.open(queue.subscribe("late", Exclusive));
    assert!(!queue.try_pass(JOBS));
    let numbers = queue.drain(|| late.try_recv().unwrap());
    let sent = queue.positions.len() as u64 + 50;
    assert_eq!(numbers, Vec::from_iter(0..sent));
}

#[test]
fn a_stalled_reader_or_lossy_subscription_holds_up_nothing() {
    for is_lossy in [false, true] {
        let mut queue = Queue::with_backoffs();
        let builder = queue.subscribe("stalled", Exclusive);
        let mut stalled = queue.open(match is_lossy {
            true => builder.keep_newest(10 * JOBS),
            false => builder.non_durable(),
        });
        queue.pass(JOBS);
        let (mut missed, mut gaps, mut numbers) = (0, 0, Vec::new());
        // Each gap interrupts the receives.
        loop {
            let before = gaps;
            numbers.extend(queue.drain(|| match stalled.try_recv() {
                Ok(job) => job.inspect(|it| missed += it.missed()),
                Err(error) => {
                    assert!(matches!(error, pelton::RecvError::Gap { .. }), "{error}");
                    gaps += 1;
                    None
                }
            }));
            if gaps == before {
                break;
            }
        }
        assert_eq!(gaps > 0, !is_lossy);
        assert!(numbers.is_sorted() && missed > 0);
        assert_eq!(numbers.last(), Some(&(JOBS - 1)));
        assert_eq!(numbers.len() as u64 + missed, JOBS);
        queue.finish();
    }
}

#[test]
fn another_topic_gets_the_memory_of_acked_jobs() {
    let mut queue = Queue::with_backoffs();
    queue.pass(1_300);
    assert!(queue.memory() > LIMIT / 2);
    let other = queue.engine.topic("u").durability(Memory).begin();
    let other = queue.driver.run_until(other).unwrap();
    if other.shard() != queue.topic.shard() {
        queue.move_topic();
    }
    let _unread = queue.open(other.subscribe("s"));
    let mut producer = queue.driver.run_until(other.producer().begin()).unwrap();
    for _ in 0..1_000 {
        let receipt = producer.send([0; JOB_BYTES]).unwrap();
        assert!((0..1_000).any(|_| receipt.try_get().is_some() || queue.work()));
    }
    queue.finish();
}

#[test]
fn a_compacted_topic_takes_updates_while_one_waits() {
    let mut queue = Queue::with_backoffs();
    let compacted = queue.topic.begin_set_compaction(true);
    queue.driver.run_until(compacted).unwrap();
    for number in 0..JOBS {
        let (payload, key) = (payload(number, JOB_BYTES), [number as u8 % 16]);
        let receipt = queue
            .producer
            .send_message(Message::new(&payload).key(&key));
        let receipt = receipt.unwrap();
        if number % 50 == 49 {
            assert!((0..2_000).any(|_| (queue.work(), receipt.try_get().is_some()).1));
        }
    }
    let mut view = queue.open(queue.subscribe("view", Exclusive).read_compacted());
    let values = queue.drain(|| view.try_recv().unwrap());
    assert_eq!(values, Vec::from_iter(JOBS - 16..JOBS));
}

#[test]
fn retention_gives_way_only_when_memory_is_short() {
    let mut queue = Queue::with_backoffs();
    queue.set_policy(|it| {
        it.retention = Retention {
            retention_time_in_minutes: -1,
            retention_size_in_mb: -1,
        };
    });
    queue.pass(JOBS / 2);
    let mut entries = queue.entries();
    // Wait for the next time that the backlog fills.
    while (queue.pass(50), queue.entries()).1 > entries {
        entries = queue.entries();
    }
    queue.driver.run_for(Duration::from_secs(1));
    let entries = queue.entries();
    queue.pass(500);
    queue.driver.run_for(Duration::from_secs(1));
    assert_eq!(queue.entries(), entries + 500);
}

/// Checks that these are all the jobs that wait among `sent`, in order and with a few of the last others.
#[track_caller]
fn check_remains(numbers: &[u64], sent: Range<u64>) {
    let (early, late): (Vec<u64>, Vec<u64>) = numbers.iter().partition(|&it| it + 500 < sent.end);
    let waiting = (sent.start..sent.end - 500).filter(|it| it % 500 == 0);
    assert_eq!(early, Vec::from_iter(waiting));
    assert!(numbers.is_sorted() && late.contains(&(sent.end - 500)));
}

#[test]
fn starts_and_seeks_fail_at_what_is_freed_also_after_a_move() {
    let mut queue = Queue::with_backoffs();
    queue.pass(JOBS / 2);
    queue.move_topic();
    queue.pass(JOBS / 2);
    queue.driver.run_for(Duration::from_secs(1));
    let freed = At(queue.positions[1_234]);

    let strict = queue.subscribe("new", Exclusive).initial(freed);
    let refused = queue.driver.run_until(strict.begin());
    assert!(refused.failed_with(ErrorKind::Gap, "were removed"));

    let mut new = queue.open(queue.subscribe("new", Exclusive));
    assert_eq!(queue.backlog("new"), queue.entries());
    check_remains(&queue.drain(|| new.try_recv().unwrap()), 0..JOBS);
    let seek = queue.topic.begin_seek("new", freed);
    let refused = queue.driver.run_until(seek);
    assert!(refused.failed_with(ErrorKind::Gap, "were removed"));

    let reader = queue
        .topic
        .reader(pelton::InitialPosition::Earliest)
        .begin();
    let mut reader = queue.driver.run_until(reader).unwrap();
    check_remains(&queue.drain(|| reader.try_read().unwrap()), 0..JOBS);
    drop(reader);
    queue.finish();
}

#[test]
fn a_waiting_job_does_not_use_up_a_quota() {
    for durability in [Memory, Synced] {
        for wait in WAITS {
            let mut queue = Queue::new(durability, wait, 2_000);
            queue.add_pool("s", Shared);
            queue.set_policy(|it| it.backlog_quota.limit_size = 512 << 10);
            queue.pass(JOBS / 2);
            // The acked jobs do not even make the sends leave the fast path.
            assert_eq!(
                queue.fallbacks(SendFallback::Limit),
                0,
                "{durability:?} {wait:?}"
            );
            queue.finish();
        }
    }
}

#[test]
fn random_queues_lose_no_job() {
    check_seeds(|seed| {
        let mut random = Random(seed);
        let wait = WAITS[random.below(WAITS.len())];
        let mut queue = Queue::new(Memory, wait, 400 + random.below(600) as u64);
        let has_reserve = random.one_in(3);
        if has_reserve {
            let reserved = queue.topic.begin_reserve(LIMIT / 4);
            queue.driver.run_until(reserved).unwrap();
        }
        for name in &["s", "b", "c"][..=random.below(3)] {
            let kind = [Shared, KeyShared][random.below(2)];
            match random.one_in(2) {
                true => queue.add_pool(name, kind),
                false => queue.add_consumer(name, kind),
            }
        }
        for _ in 0..10 {
            queue.job_bytes = 500 + random.below(2_500);
            queue.pass(random.below(800) as u64);
            match random.below(8) {
                0 if !has_reserve => queue.move_topic(),
                1 => queue.driver.run_for(Duration::from_secs(2)),
                _ => {}
            }
        }
        queue.finish();
    });
}

#[test]
fn a_job_that_is_copied_knows_its_attempt() {
    let mut queue = Queue::new(Memory, Wait::Running, 50);
    queue.add_pool("s", Shared);
    // The running jobs of this topic keep the shard's deliveries short of memory.
    queue.pass(JOBS / 2);
    let Queue { engine, driver, .. } = &mut queue;
    let jobs = driver.run_until(engine.topic("jobs").durability(Memory).begin());
    let jobs = jobs.unwrap();
    let workers = driver.run_until(jobs.workers("w").attempts(4).begin());
    let sender = driver.run_until(jobs.sender().begin()).unwrap();
    driver.run_until(sender.store_async("fails")).unwrap();
    driver.run_until(jobs.begin_terminate()).unwrap();
    let attempts = std::cell::RefCell::new(Vec::new());
    let run = (workers.unwrap()).run_async(std::future::pending::<()>(), async |job| {
        attempts.borrow_mut().push(job.attempt());
        Err::<(), _>("it fails")
    });
    driver.run_until(run).unwrap();
    assert_eq!(attempts.into_inner(), [1, 2, 3, 4]);
}
