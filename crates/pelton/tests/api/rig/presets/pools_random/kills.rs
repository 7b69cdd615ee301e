//! Eight workers of a keyed pool go through a backlog, while jobs fail and hang and the process is
//! killed.

use std::collections::BTreeSet;
use std::time::Duration;

use pelton::Durability::{Synced, Written};
use pelton::SubscriptionKind::KeyShared;
use pelton::consumers::OnDrop;
use pelton::simulation::Simulation;
use pelton::{Delivery, Engine, Message, SharedConsumer};

use super::TIMEOUT;
use crate::common::Random;
use crate::first_message::FirstMessage;
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Plan, Style, SubPlan, TopicPlan};
use crate::rig::process::Process;
use crate::rig::step::Ending;
use crate::rig::task::Task;

const JOBS_PER_KILL: usize = 50;
const WORKERS: usize = 8;
/// The key of a job is the remainder of its number.
const KEYS: usize = 20;
const ATTEMPTS: u32 = 4;

/// Returns whether a job always fails. The others fail at most once.
fn is_bad(number: usize) -> bool {
    number % 97 == 30
}

#[derive(Clone, Copy, Debug, Default)]
struct Job {
    starts: u32,
    is_acked: bool,
    /// The kills at which it was the next job of its key. Each may count as an attempt.
    kills: u32,
}

/// The latest attempt of a key since the restart.
#[derive(Clone, Copy, Debug)]
struct Attempt {
    number: usize,
    /// When it has ended, or may time out.
    until: Duration,
    is_acked: bool,
}

struct Program {
    random: Random,
    jobs: Vec<Job>,
    latest: [Option<Attempt>; KEYS],
    acked: usize,
    timeouts: usize,
    repeats: usize,
}

pub(super) fn run(seed: u64, kills: usize) {
    let (world, random) = (Engine::simulated(seed), Random(seed));
    let topic = TopicPlan {
        partitions: 1 + world.index(3),
        attempts: Some((ATTEMPTS, 0)),
        ..TopicPlan::new(world.pick(&[Synced, Written]))
    };
    let may_cut_power = topic.durability == Synced;
    let pool = SubPlan {
        windows: vec![world.pick(&[1, 3, 20, 1_000])],
        backoff: world.pick(&[None, Some((ms(200), ms(200)))]),
        ..SubPlan::new(0, Style::Pool, KeyShared, WORKERS)
    };
    let plan = Plan {
        topics: vec![topic],
        subs: vec![pool],
        ..Plan::default()
    };
    let (mut process, count) = (start(&world, &plan), kills * JOBS_PER_KILL);
    let parts = process.parts_of(0).into_iter();
    let mut producers =
        Vec::from_iter(parts.map(|it| process.wait(it.producer().begin()).unwrap()));
    for number in 0..count {
        let (payload, key) = (number.to_le_bytes(), [(number % KEYS) as u8]);
        let producer = &mut producers[number % KEYS % plan.topics[0].partitions];
        let receipt = producer.send_message(Message::new(&payload).key(&key));
        process.wait(receipt.unwrap()).unwrap();
    }
    let bad = BTreeSet::from_iter((0..count).filter(|&it| is_bad(it)));
    let good = count - bad.len();
    let mut program = Program {
        random,
        jobs: vec![Job::default(); count],
        latest: [None; KEYS],
        acked: 0,
        timeouts: 0,
        repeats: 0,
    };
    for kill in 1..=kills {
        program.work(&mut process, &plan, |acked, _| {
            acked >= good * kill / (kills + 1)
        });
        // The engine gets no turn in which it could see that the pool was dropped.
        process.crash(if may_cut_power && world.one_in(2) {
            Ending::PowerCut
        } else {
            Ending::Kill
        });
        process = start(&world, &plan);
        program.on_kill();
    }
    program.work(&mut process, &plan, |acked, it| {
        acked == good && it.total(0, |it| it.backlog_messages) == 0
    });
    assert_eq!(dead_letters(&mut process, &plan), bad);
    println!(
        "{count} jobs, {kills} kills, {} timeouts, {} repeats, {} dead letters",
        program.timeouts,
        program.repeats,
        bad.len()
    );
}

fn start<'w>(world: &'w Simulation, plan: &'w Plan) -> Process<'w> {
    let mut process = Process::start(world, plan);
    process.open_topics();
    process
}

fn number_of(job: &Delivery) -> usize {
    usize::from_le_bytes(job.payload().try_into().unwrap())
}

fn receive(pool: &SharedConsumer) -> Task<Delivery> {
    let mut pool = pool.clone();
    Task::new(async move { pool.recv_async().await.unwrap() })
}

fn dead_letters(process: &mut Process<'_>, plan: &Plan) -> BTreeSet<usize> {
    let topic = process.engine.topic(process.letter_topic_name(0));
    let topic = process
        .wait(topic.durability(plan.topics[0].durability).begin())
        .unwrap();
    let mut letters = process.wait(topic.subscribe("dlq").begin()).unwrap();
    BTreeSet::from_iter(std::iter::from_fn(|| {
        process.run_for(plan.slack);
        let letter = letters.try_recv().unwrap()?;
        Some((number_of(&letter), letter.ack()).0)
    }))
}

impl Program {
    /// Runs jobs until `is_done` accepts the number of those that have been acked.
    fn work(
        &mut self,
        process: &mut Process<'_>,
        plan: &Plan,
        is_done: impl Fn(usize, &mut Process<'_>) -> bool,
    ) {
        let (sub, opening) = (&plan.subs[0], |it: pelton::SubscribeBuilder| {
            it.kind(KeyShared)
                .ack_timeout(TIMEOUT)
                .on_drop(OnDrop::Keep)
        });
        let opening = process.begin_pool(0, |it| match sub.backoff {
            Some((first, longest)) => opening(it)
                .window(sub.windows[0])
                .redelivery_backoff(first, longest),
            None => opening(it).window(sub.windows[0]),
        });
        let pool = process.wait(opening).unwrap();
        let mut workers = [(); WORKERS].map(|()| (None, None));
        let mut started = process.now();
        while !is_done(self.acked, process) {
            let idle = process.now() - started;
            assert!(idle < 5 * TIMEOUT, "no job starts: {:?}", process.whys(0));
            let step = Duration::from_micros(self.random.below(1_000) as u64);
            process.run_for(step + (idle / 4).min(TIMEOUT / 100));
            for (worker, running) in &mut workers {
                if let Some(job) = running.take_if(|_| self.random.one_in(2)) {
                    self.end(job, process.now());
                }
                if running.is_none()
                    && let Some(job) = worker
                        .get_or_insert_with(|| receive(&pool))
                        .poll(usize::MAX)
                {
                    *worker = None;
                    started = process.now();
                    self.start(number_of(&job), started);
                    *running = Some(job);
                }
            }
        }
    }

    fn may_be_dead(&self, number: usize) -> bool {
        is_bad(number) && self.jobs[number].starts + self.jobs[number].kills >= ATTEMPTS
    }

    fn start(&mut self, number: usize, now: Duration) {
        let attempt = Attempt {
            number,
            until: now + TIMEOUT,
            is_acked: false,
        };
        match self.latest[number % KEYS].replace(attempt) {
            Some(previous) => {
                assert!(previous.until <= now, "job {number} overlaps {previous:?}");
                let next = previous.number + KEYS * usize::from(previous.is_acked);
                let mut left_out = (next..number).step_by(KEYS);
                assert!(
                    next <= number && left_out.all(|it| self.may_be_dead(it)),
                    "job {number} follows {previous:?}"
                );
            }
            // A restart goes back by any number of jobs, but leaves none out.
            None => {
                for earlier in (number % KEYS..number).step_by(KEYS) {
                    assert!(
                        self.jobs[earlier].is_acked || self.may_be_dead(earlier),
                        "job {number} overtakes job {earlier}"
                    );
                }
            }
        }
        self.jobs[number].starts += 1;
        self.repeats += usize::from(self.jobs[number].is_acked);
    }

    fn end(&mut self, delivery: Delivery, now: Duration) {
        let number = number_of(&delivery);
        let (job, attempt) = (
            &mut self.jobs[number],
            self.latest[number % KEYS].as_mut().unwrap(),
        );
        if !is_bad(number) && (job.starts > 1 || !self.random.one_in(10)) {
            self.acked += usize::from(!job.is_acked);
            (job.is_acked, attempt.is_acked, attempt.until) = (true, true, now);
            delivery.ack();
        } else if self.random.one_in(4) {
            self.timeouts += 1;
            delivery.keep();
        } else {
            attempt.until = now;
            delivery.nack();
        }
    }

    fn on_kill(&mut self) {
        for key in 0..KEYS {
            let mut jobs = (key..self.jobs.len()).step_by(KEYS);
            if let Some(next) = jobs.find(|&it| !self.jobs[it].is_acked && !self.may_be_dead(it)) {
                self.jobs[next].kills += 1;
            }
        }
        self.latest = [None; KEYS];
    }
}
