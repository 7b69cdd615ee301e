//! Chooses the steps of a seed, and applies each to the engine and to the model.

use std::time::Duration;

use pelton::Cancellation::{Cancelled, MayHaveStarted, NotFound};
use pelton::{
    Delivery, DispatchRate, Durability, Engine, InitialPosition, Message, Producer, SharedConsumer,
    Why, WriteError,
};

use super::model::{BATCH, BURST, DELAY_MAX, Job, Model, RATE, Sent, State};
use super::plan::{Plan, TIMEOUT};
use super::process::{Process, SHARDS, number_of};
use super::worker::Worker;
use crate::common::{Random, Source};

const ROUNDS: usize = 4;
const STEPS: usize = 300;
const WORKERS: usize = 4;

pub(super) fn run(seed: u64, draw: fn(&mut Random) -> Plan) {
    let (world, mut random) = (Engine::simulated(seed), Random(seed));
    let plan = draw(&mut random);
    println!("{plan:?}");
    let process = Process::create(&world, &plan);
    let mut it = Scenario::open(plan, random.fork(), Model::new(plan), process);
    for _ in 0..ROUNDS {
        (0..random.below(STEPS)).for_each(|_| it.step());
        if plan.has_crashes {
            println!("crash");
            let process = it.process.crash(&world, &plan);
            it.model.on_crash(process.now());
            it = Scenario::open(plan, random.fork(), it.model, process);
        }
    }
    it.drain();
}

/// A delivery that a worker has not settled. It may be stale.
struct Held {
    job: Delivery,
    attempt: u32,
    /// Whether a seek has followed it, so that not even its ack counts.
    is_void: bool,
}

struct Scenario {
    plan: Plan,
    random: Random,
    model: Model,
    /// The pool of the jobs, and that of the *chores*, which some workers take if there is no job.
    pools: Vec<SharedConsumer>,
    chores: Producer,
    chores_left: u32,
    workers: Vec<Worker>,
    held: Vec<Held>,
    /// It acks each job at once.
    neighbour: Option<Source>,
    process: Process,
}

impl Scenario {
    fn open(plan: Plan, random: Random, model: Model, mut process: Process) -> Scenario {
        let Process { engine, driver, .. } = &mut process;
        let chores = engine.topic("chores").durability(Durability::Memory);
        let chores = driver.run_until(chores.begin()).unwrap();
        let pool = driver
            .run_until(chores.subscribe("c").begin_shared())
            .unwrap();
        let mut it = Scenario {
            plan,
            random,
            model,
            pools: vec![pool],
            chores: driver.run_until(chores.producer().begin()).unwrap(),
            chores_left: 0,
            workers: Vec::new(),
            held: Vec::new(),
            neighbour: None,
            process,
        };
        it.set_paused(false);
        it.set_rate(false);
        it.open_pool();
        it
    }

    fn open_pool(&mut self) {
        self.pools
            .insert(0, self.process.open_pool(&self.plan, "pool"));
        self.workers = (0..WORKERS).map(|_| self.new_worker()).collect();
    }

    fn new_worker(&mut self) -> Worker {
        Worker::new(&self.pools[..=usize::from(self.random.one_in(3))])
    }

    /// Brings the model up to the engine's time, and returns that.
    fn now(&mut self) -> Duration {
        let now = self.process.now();
        self.model
            .advance(now, self.process.engine.clock().wall_ms());
        now
    }

    fn step(&mut self) {
        let (at, choice) = (self.random.below(WORKERS), self.random.below(200));
        println!("{:?}: step {choice} of worker {at}", self.now());
        match choice {
            0..20 => _ = self.send(false),
            20 => (0..15).for_each(|_| _ = self.send(false)),
            21..60 => {
                self.workers[at].wait();
                self.poll(at);
            }
            60..68 => _ = self.poll(at),
            68..76 => self.workers[at].give_up(),
            76..78 => self.workers[at] = self.new_worker(),
            78..82 if let Some(job) = self.workers[at].try_recv() => self.start(job),
            82..84 => {
                while let Some(job) = self.workers[at].try_recv() {
                    self.start(job);
                }
            }
            84..130 if !self.held.is_empty() => self.settle(),
            130..135 if !self.model.jobs.is_empty() => self.cancel(),
            135..141 => self.set_paused(choice == 135),
            141..143 => self.set_rate(choice == 141),
            143 if at < 2 => self.seek(),
            144 => self.reopen_pool(),
            145..148 if self.plan.has_neighbour => self.toggle_neighbour(),
            148..154 if self.plan.has_moves => {
                // It overlaps with the next steps, and may be refused.
                let topic = &self.process.topic.partitions()[at % self.plan.partitions];
                let to = self.random.below(SHARDS) as u32;
                drop(
                    self.process
                        .engine
                        .begin_move_topic(topic.name(), to, "test"),
                );
            }
            154..156 => self.flush(),
            156..158 => self.send_chore(),
            158 => self.check_priority(),
            159..169 => self.check_sleepers(),
            169..172 => self.run_for(TIMEOUT / (1 + at as u32)),
            172..186 => _ = self.process.driver.run_once(),
            186..192 if self.plan.has_leases => self.reach_lease(),
            _ => self.run_for(Duration::from_micros(500 << at)),
        }
    }

    fn run_for(&mut self, time: Duration) {
        self.process.driver.run_for(time);
    }

    /// Returns whether the job was stored without a turn of the shard.
    fn send(&mut self, is_plain: bool) -> bool {
        let key = Some(self.random.below(7) as u8).filter(|&it| it < 6);
        let partition = key.map_or(self.random.below(3), usize::from) % self.plan.partitions;
        let mut payload = self.model.jobs.len().to_le_bytes().to_vec();
        // The larger ones fill blocks.
        payload.resize([8, 8, 3_000][self.random.below(3)], 0);
        let mut message = Message::new(&payload);
        if key.is_some() {
            message = message.key(key.as_slice());
        }
        let (mut messages, mut deadline_ms) = (1, u64::MAX);
        let producer = &mut self.process.producers[partition];
        let receipt = match self.random.below(8) {
            0 if !is_plain => {
                messages = BATCH;
                producer.send_batch([message; BATCH as usize])
            }
            // A topic with deadlines gives a pool no lease.
            1 if !self.plan.has_leases => {
                deadline_ms =
                    self.process.engine.clock().wall_ms() + self.random.below(1_000) as u64;
                producer.send_message(message.deadline_ms(deadline_ms))
            }
            _ => producer.send_message(message),
        };
        let receipt = receipt.unwrap();
        let at_once = receipt.try_get().map(Result::unwrap);
        let position = at_once.unwrap_or_else(|| self.process.driver.run_until(receipt).unwrap());
        let sent = Sent {
            partition,
            position,
            key,
            messages,
            deadline_ms,
        };
        println!("job {} is {sent:?}", self.model.jobs.len());
        self.model.jobs.push(Job::new(sent, self.process.now()));
        at_once.is_some()
    }

    /// Catches up, and sends jobs until one reaches a sleeping worker without a turn of the shard.
    fn reach_lease(&mut self) {
        self.set_paused(false);
        self.set_rate(false);
        if self.neighbour.is_some() {
            self.toggle_neighbour();
        }
        let (kept, end) = (self.held.len(), self.model.jobs.len() + 2_000);
        while self.model.jobs.len() < end {
            self.run_for(Duration::from_millis(5));
            self.workers.iter_mut().for_each(Worker::wait);
            if !self.poll_all() && self.send(true) && self.poll_all() {
                return;
            }
            for held in self.held.split_off(kept) {
                self.ack(held);
            }
        }
        panic!("the pool gets no lease");
    }

    fn send_chore(&mut self) {
        let receipt = self.chores.send("chore").unwrap();
        self.process.driver.run_until(receipt).unwrap();
        self.chores_left += 1;
    }

    /// Returns whether the worker has received something.
    fn poll(&mut self, worker: usize) -> bool {
        match self.workers[worker].poll() {
            None => return false,
            Some((0, job)) => self.start(job),
            Some((_, chore)) => {
                self.chores_left -= 1;
                chore.ack();
            }
        }
        true
    }

    fn poll_all(&mut self) -> bool {
        (0..WORKERS).fold(self.poll_neighbour(), |any, it| self.poll(it) || any)
    }

    fn start(&mut self, job: Delivery) {
        let number = number_of(&job);
        println!("{:?}: job {number} starts", self.now());
        assert_eq!(job.message_count(), self.model.jobs[number].sent.messages);
        self.model.check_limits(number);
        let attempt = self.model.start(number, job.redelivery_count());
        self.held.push(Held {
            job,
            attempt,
            is_void: false,
        });
    }

    fn toggle_neighbour(&mut self) {
        if self.neighbour.is_some() {
            self.flush();
            self.neighbour = None;
        } else if self.plan.is_keyed {
            self.neighbour = Some(Source::Pool(
                self.process.open_pool(&self.plan, "neighbour").into(),
            ));
        } else {
            let opening = self
                .plan
                .apply(self.process.topic.partitions()[0].subscribe("s"))
                .begin();
            self.neighbour = Some(Source::Consumer(
                self.process.driver.run_until(opening).unwrap().into(),
            ));
        }
    }

    fn poll_neighbour(&mut self) -> bool {
        let Some(job) = self.neighbour.as_mut().and_then(Source::try_recv) else {
            return false;
        };
        let number = number_of(&job);
        println!("{:?}: the neighbour does job {number}", self.now());
        // A late ack does not take back a retry that a plain consumer has prefetched.
        let is_done = matches!(self.model.jobs[number].state, State::Done { .. });
        if self.plan.is_keyed || !is_done || job.redelivery_count() == 0 {
            self.model.start(number, job.redelivery_count());
        }
        self.model.finish(number);
        job.ack();
        true
    }

    fn settle(&mut self) {
        let at = self.random.below(self.held.len());
        let (number, how, now) = (
            number_of(&self.held[at].job),
            self.random.below(16),
            self.now(),
        );
        if self.model.is_racing(number) {
            return;
        }
        let held = self.held.remove(at);
        let is_current = self.model.is_current(number, held.attempt);
        println!("job {number} is settled by {how}, current: {is_current}");
        let delay = match how {
            0..3 => (held.job.nack(), Some(self.plan.backoff)).1,
            3 => (held.job.nack_after(DELAY_MAX), Some(DELAY_MAX)).1,
            4 => (held.job.release(), None).1,
            5 => {
                held.job.extend_ack_timeout(TIMEOUT);
                if is_current {
                    self.model.extend(number, TIMEOUT);
                }
                return self.held.push(held);
            }
            6 => {
                if is_current {
                    self.model.finish(number);
                }
                return held.job.reject();
            }
            7 | 8 => return self.write(held),
            _ => return self.ack(held),
        };
        if is_current {
            self.model.retry(number, [now; 2], delay);
        }
    }

    fn ack(&mut self, held: Held) {
        let number = number_of(&held.job);
        let is_late = !self.model.is_current(number, held.attempt);
        held.job.ack();
        if !held.is_void {
            self.model.finish(number);
            if is_late {
                // The retry can start until the shard has seen the ack.
                self.flush();
            }
        }
    }

    /// Acks a job in an atomic write, which must fail exactly if the delivery is stale.
    fn write(&mut self, held: Held) {
        let number = number_of(&held.job);
        let topic = &self.process.topic.partitions()[self.model.jobs[number].sent.partition];
        let builder = self.process.engine.atomic_writer().source(topic);
        let writer = match self.plan.durability {
            Durability::Synced => self.process.driver.run_until(builder.begin()),
            _ => return self.ack(held),
        };
        assert!(writer.is_ok() || self.plan.has_moves, "{writer:?}");
        self.now();
        let Some(mut writer) = writer.ok().filter(|_| !self.model.is_racing(number)) else {
            return self.held.push(held);
        };
        let mut write = writer.try_write().unwrap().unwrap();
        write.ack(held.job).unwrap();
        let is_current = self.model.is_current(number, held.attempt);
        match self.process.driver.run_until(write.commit()) {
            Ok(_) if is_current => self.model.jobs[number].state = State::Done { is_stored: true },
            Err(WriteError::Conflict) if !is_current => {}
            other => panic!("the write of job {number} gives {other:?}"),
        }
    }

    fn flush(&mut self) {
        let other = self.neighbour.as_mut().map(|it| match it {
            Source::Consumer(it) => it.begin_flush_acks(),
            Source::Pool(it) => it.begin_flush_acks(),
        });
        for flush in other.into_iter().chain([self.pools[0].begin_flush_acks()]) {
            self.process.driver.run_until(flush).unwrap();
        }
        self.model.on_flush();
    }

    fn cancel(&mut self) {
        let number = self
            .model
            .jobs
            .len()
            .saturating_sub(1 + self.random.below(8));
        let (Job { sent, state, .. }, is_racing) =
            (self.model.jobs[number], self.model.is_racing(number));
        let cancel =
            self.process.topic.partitions()[sent.partition].begin_cancel("s", sent.position);
        let result = self.process.driver.run_until(cancel).unwrap();
        println!("cancelling job {number} gives {result:?}");
        let is_right = match (state, result) {
            (State::Running { .. }, _) => is_racing || result == MayHaveStarted,
            (State::Done { .. }, _) => result == NotFound,
            (_, MayHaveStarted) => self.plan.has_neighbour && !self.plan.is_keyed,
            (State::Waiting { .. }, NotFound) => {
                sent.deadline_ms <= self.process.engine.clock().wall_ms()
            }
            _ => matches!(result, Cancelled | NotFound),
        };
        assert!(is_right, "a cancel gives {result:?} in {state:?}");
        self.model.finish(number);
    }

    fn set_paused(&mut self, is_paused: bool) {
        for topic in self.process.topic.partitions() {
            self.process
                .driver
                .run_until(topic.begin_set_paused("s", is_paused))
                .unwrap();
        }
        self.model.is_paused = is_paused;
    }

    fn set_rate(&mut self, is_limited: bool) {
        let rate = is_limited.then(|| DispatchRate {
            burst_messages: Some(BURST.into()),
            ..DispatchRate::messages_per_second(RATE.into())
        });
        for topic in self.process.topic.partitions() {
            let set = topic.begin_set_subscription_dispatch_rate("s", rate);
            self.process.driver.run_until(set).unwrap();
        }
        self.model.paid_until = rate.map(|_| vec![Duration::ZERO; self.plan.partitions]);
    }

    fn seek(&mut self) {
        let seek = self.pools[0].begin_seek(InitialPosition::Earliest);
        self.process.driver.run_until(seek).unwrap();
        self.held.iter_mut().for_each(|it| it.is_void = true);
        self.model.on_seek(self.process.now());
    }

    /// Closes the pool, which uses an attempt of each running job and of no other.
    fn reopen_pool(&mut self) {
        let (now, running) = (self.now(), Vec::from_iter(self.model.running()));
        if !running.iter().any(|&it| self.model.is_racing(it)) {
            running
                .into_iter()
                .for_each(|it| self.model.retry(it, [now; 2], None));
            self.held.clear();
            self.workers.clear();
            self.pools.remove(0);
            self.open_pool();
        }
    }

    /// Runs the engine and the woken workers until nothing has been received for a while. Returns since when.
    fn rest(&mut self) -> Duration {
        let mut since = self.now();
        while self.now() < since + self.plan.slack() {
            self.run_for(self.plan.slack() / 12);
            if self.poll_all() {
                since = self.now();
            }
        }
        since
    }

    /// Returns whether a suspect of a crash runs alone, or is about to.
    fn has_trial(&mut self) -> bool {
        self.process.whys().iter().any(|it| {
            matches!(
                it,
                Why::CrashRecovery {
                    suspect: Some(_),
                    ..
                }
            )
        })
    }

    fn check_sleepers(&mut self) {
        let since = self.rest();
        let sleepers = || self.workers.iter().filter(|it| it.is_waiting());
        assert!(
            self.chores_left == 0 || !sleepers().any(Worker::selects),
            "a worker sleeps beside a chore"
        );
        if sleepers().count() > 0
            && let Some(number) = self.model.ready(since)
        {
            assert!(
                self.has_trial(),
                "a worker sleeps beside job {number}: {:?}",
                self.process.whys()
            );
        }
        // During a pause nothing is on offer, so all that was offered has been claimed or taken back.
        if self.model.is_paused && !self.model.running().any(|it| self.model.is_racing(it)) {
            let running: u32 = self
                .model
                .running()
                .map(|it| self.model.jobs[it].sent.messages)
                .sum();
            assert_eq!(
                self.process.total(|it| it.unacked_messages),
                u64::from(running)
            );
        }
    }

    /// Checks that a biased select takes a chore only after the jobs that are ready, whatever the window.
    fn check_priority(&mut self) {
        if self.model.paid_until.is_some() || self.plan.has_neighbour || self.plan.has_crashes {
            return;
        }
        self.workers.iter_mut().for_each(Worker::give_up);
        self.workers[0] = Worker::new(&self.pools);
        self.send_chore();
        let (since, chores) = (self.rest(), self.chores_left);
        while self.chores_left == chores {
            self.run_for(Duration::from_micros(200));
            assert!(self.now() < since + TIMEOUT, "the chore never starts");
            self.workers[0].wait();
            while self.poll(0) && self.chores_left == chores {
                self.workers[0].wait();
            }
        }
        assert_eq!(self.model.ready(since), None, "a chore overtakes a job");
    }

    /// Finishes all jobs, after which the engine must be idle.
    fn drain(&mut self) {
        self.set_paused(false);
        let end = self.now() + TIMEOUT * (10 + self.model.jobs.len() as u32);
        loop {
            self.workers.iter_mut().for_each(Worker::wait);
            self.check_sleepers();
            for held in std::mem::take(&mut self.held) {
                self.ack(held);
            }
            self.flush();
            if self.process.total(|it| it.backlog_messages) == 0 {
                break;
            }
            assert!(
                self.now() < end,
                "the jobs never end: {:?}",
                self.process.whys()
            );
        }
        self.run_for(5 * TIMEOUT);
        let (end, mut sleeps) = (self.now() + TIMEOUT, 0);
        assert_eq!(self.model.unfinished(), None, "a job is lost");
        while self.now() < end {
            self.process.driver.run_once();
            self.process.driver.park(TIMEOUT);
            sleeps += 1;
        }
        assert_eq!(sleeps, 1, "an idle engine has a timer");
    }
}
