//! The job recipe with jobs that hang, panic, fail, are postponed or send follow-ups, while its workers are
//! restarted. The other jobs must keep most of the rate that they have alone.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use pelton::workers::{Job, JobError, Stop};
use pelton::{Durability, Engine, InitialPosition, Message, Sender, Topic};

use super::run::{LONG, Run, memory_mib};
use crate::bound::Bound::{Resource, Timing};
use crate::first_message::FirstMessage;

/// The default memory limit of a shard.
const LIMIT_MIB: f64 = 400.0;
/// The recipe has no quota, so the sender fills the memory, or the tail cache of a synced topic.
pub(super) const NO_QUOTA: i64 = -1;
/// Keeps the backlog within both.
pub(super) const QUOTA_BYTES: i64 = 16 << 20;
const RESTARTS: u64 = 10;
const JOB_TIME: Duration = Duration::from_micros(5);
/// The timeout and the first backoff. With those of the recipe, few retries would fall within a round.
const TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Sound,
    Hangs,
    Panics,
    Fails,
    /// It is postponed more often than it has attempts.
    Postponed,
    SendsFollowUp,
}

/// One round. Jobs are numbered from 0, and the follow-up of job `n` has the number `count + n`.
struct Round {
    count: u64,
    has_bad_jobs: bool,
    /// How often each job has started.
    starts: Vec<AtomicU8>,
    /// The sound jobs that have yet to start.
    left: AtomicU64,
    sound_end: OnceLock<Instant>,
    /// Ends the jobs that hang.
    release: OnceLock<()>,
}

impl Round {
    fn new(count: u64, has_bad_jobs: bool) -> Arc<Round> {
        let round = Round {
            count,
            has_bad_jobs,
            starts: (0..2 * count).map(|_| AtomicU8::new(0)).collect(),
            left: AtomicU64::new(0),
            sound_end: OnceLock::new(),
            release: OnceLock::new(),
        };
        (round.left).store(round.jobs(&[Kind::Sound]).count() as u64, Relaxed);
        Arc::new(round)
    }

    fn kind(&self, number: u64) -> Kind {
        match number % 1_000 {
            _ if !self.has_bad_jobs || number >= self.count => Kind::Sound,
            100 if number % 200_000 < 1_000 => Kind::Hangs,
            300 if number % 10_000 < 1_000 => Kind::Panics,
            500 => Kind::Fails,
            700 => Kind::Postponed,
            900 => Kind::SendsFollowUp,
            _ => Kind::Sound,
        }
    }

    fn jobs(&self, kinds: &[Kind]) -> impl Iterator<Item = u64> {
        (0..self.count).filter(|&it| kinds.contains(&self.kind(it)))
    }

    /// Runs a job. Each restart comes after an equal part of the sound jobs.
    fn work(&self, job: &Job, sender: &Sender, stop: &Stop) -> Result<(), JobError> {
        let (number, start) = (number_of(job.payload()), Instant::now());
        let earlier = self.starts[number as usize].fetch_add(1, Relaxed);
        while start.elapsed() < JOB_TIME {}
        match self.kind(number) {
            Kind::Hangs => _ = self.release.wait(),
            // This prints nothing.
            Kind::Panics => std::panic::resume_unwind(Box::new("it panics")),
            Kind::Fails => return Err("it fails".into()),
            Kind::Postponed if earlier < 6 => {
                return Err(JobError::postpone(Duration::from_millis(200)));
            }
            Kind::SendsFollowUp => {
                let payload = payload_of(self.count + number);
                let follow_up = Message::new(&payload).id(&payload[..8]);
                job.ack_after(job.send_follow_up(sender, follow_up)?);
            }
            Kind::Sound if earlier == 0 && number < self.count => {
                let (left, part) = (
                    self.left.fetch_sub(1, Relaxed) - 1,
                    self.count / (RESTARTS + 1),
                );
                if left == 0 {
                    self.sound_end.get_or_init(Instant::now);
                } else if self.has_bad_jobs && left % part == 0 {
                    stop.stop();
                }
            }
            Kind::Sound | Kind::Postponed => {}
        }
        Ok(())
    }

    /// Runs the recipe's workers until the topic ends. Returns the number of their restarts.
    fn serve(self: &Arc<Round>, jobs: &Topic, sender: &Sender) -> u64 {
        for restarts in 0.. {
            let workers = jobs.workers("workers").concurrency(4).attempts(5);
            let workers = workers.backoff(TIMEOUT, 10 * TIMEOUT);
            let workers = workers.timeout(TIMEOUT).spare_threads(100).open().unwrap();
            let (round, sender, stop) = (Arc::clone(self), sender.clone(), Stop::new());
            let report = workers.run(stop.clone(), move |job| round.work(job, &sender, &stop));
            assert_eq!(report.unwrap().unfinished, []);
            if backlog(jobs) == 0 && self.sound_end.get().is_some() {
                return restarts;
            }
        }
        unreachable!("the loop has no end")
    }

    /// Returns the rate of the sound jobs.
    fn run(self: Arc<Round>, engine: &Engine, durability: Durability, quota_bytes: i64) -> f64 {
        let jobs = engine.topic("jobs").durability(durability).open().unwrap();
        (jobs.create_subscription("workers", InitialPosition::Earliest)).unwrap();
        (jobs.update_policy(|it| it.backlog_quota.limit_size = quota_bytes)).unwrap();
        jobs.set_id_window(LONG, 10_000).unwrap();
        let (sender, sound) = (jobs.sender().open().unwrap(), self.left.load(Relaxed));
        let start = Instant::now();
        let restarts = thread::scope(|scope| {
            let serving = scope.spawn(|| self.serve(&jobs, &sender));
            for number in 0..self.count {
                let payload = payload_of(number);
                let job = Message::new(&payload).id(&payload[..8]);
                sender.send(job).unwrap();
            }
            sender.flush().unwrap();
            // Asking for the backlog takes the shard's time, so that waits for the measured part.
            while self.sound_end.get().is_none() || backlog(&jobs) > 0 {
                assert!(start.elapsed() < 5 * LONG, "{:?}", engine.explain());
                thread::sleep(Duration::from_millis(100));
            }
            jobs.terminate().unwrap();
            serving.join().unwrap()
        });
        self.release.get_or_init(|| ());
        assert_eq!(restarts, if self.has_bad_jobs { RESTARTS } else { 0 });
        self.check_results(engine, durability);
        sound as f64 / (*self.sound_end.wait() - start).as_secs_f64()
    }

    /// Exactly the jobs that can never succeed are dead letters, and all others have run.
    fn check_results(&self, engine: &Engine, durability: Durability) {
        let dead = engine.topic("jobs-workers-DLQ").durability(durability);
        let reader = dead.open().unwrap().reader(InitialPosition::Earliest);
        let (mut reader, mut letters) = (reader.open().unwrap(), BTreeSet::new());
        while reader.has_message_available().unwrap() {
            assert!(letters.insert(number_of(reader.read().unwrap().payload())));
        }
        let hopeless = self.jobs(&[Kind::Hangs, Kind::Panics, Kind::Fails]);
        assert_eq!(letters, BTreeSet::from_iter(hopeless));
        let starts = |number: u64| self.starts[number as usize].load(Relaxed);
        assert!(letters.iter().all(|&it| starts(it) >= 5));
        assert!(self.jobs(&[Kind::Postponed]).all(|it| starts(it) >= 7));
        assert!((self.jobs(&[Kind::SendsFollowUp])).all(|it| starts(self.count + it) > 0));
    }
}

fn payload_of(number: u64) -> [u8; 1_000] {
    let mut payload = [7; 1_000];
    payload[..8].copy_from_slice(&number.to_le_bytes());
    payload
}

fn number_of(payload: &[u8]) -> u64 {
    u64::from_le_bytes(*payload.first_chunk().unwrap())
}

fn backlog(jobs: &Topic) -> u64 {
    jobs.subscriptions().unwrap()[0].backlog_messages
}

/// Returns the steps of a row: three rounds, and the median of their slowdowns.
pub(super) const fn steps(round: fn(&Run)) -> [fn(&Run); 4] {
    [round, round, round, |run| {
        run.target("slowdown", run.median_of_rounds(), Timing(1.25))
    }]
}

/// Runs without and then with bad jobs, and saves the ratio of the rates.
pub(super) fn compare(run: &Run, durability: Durability, quota_bytes: i64) {
    let rate = |has_bad_jobs| {
        let engine = run.builder().shards(1).open().unwrap();
        let rate = Round::new(run.size, has_bad_jobs).run(&engine, durability, quota_bytes);
        let report = engine.shutdown(LONG);
        assert!(report.stored, "{report:?}");
        std::fs::remove_dir_all(run.dir.join("data")).unwrap();
        rate
    };

    let (alone, beside) = (rate(false), rate(true));
    run.note("jobs_per_second_alone", alone);
    run.note("jobs_per_second_beside_bad_jobs", beside);
    run.save_round(alone / beside);
    run.target("peak_mib", memory_mib("VmHWM"), Resource(LIMIT_MIB));
}
