//! Chooses the steps of a seed, and compares the engine with the model.

use std::time::Duration;

use pelton::Durability::{Memory, Synced, Written};
use pelton::{DeadLetter, Engine, Message, Position, Receipt};

use super::feed::{FEED, Feed};
use super::ids::{Ids, WINDOW_IDS, WINDOW_TICKS};
use super::model::{Job, Model, State, TICK, within};
use super::process::{PARTITIONS, Process, WORKERS, index, pick};
use super::workers::Worker;

const ROUNDS: u32 = 5;
const STEPS: u64 = 500;
const KEYS: u64 = 12;

/// From the third crash on, a job may be running alone and lose an attempt. `killer.rs` covers that.
const CRASHES_MAX: u32 = 2;

pub(super) fn run(seed: u64) {
    let world = Engine::simulated(seed);
    let durability = pick(&world, &[Synced, Synced, Written, Memory]);
    let model = Model {
        limits: DeadLetter {
            max_deliveries: pick(&world, &[0, 2, 4]),
            max_redeliver_count: pick(&world, &[0, 1, 3]),
            ..DeadLetter::default()
        },
        timeout: pick(&world, &[None, Some(1), Some(2)]),
        orders_keys: world.below(2) == 0,
        ..Model::default()
    };
    println!(
        "seed {seed}: {durability:?}, timeout {:?}, keys {}",
        model.timeout, model.orders_keys
    );
    let mut scenario = Scenario::new(Process::create(&world, durability, &model.limits), model);
    for _ in 0..ROUNDS {
        (0..world.below(STEPS)).for_each(|_| scenario.step());
        if durability.is_stored() {
            scenario = scenario.restart();
        }
    }
    scenario.catch_up();
    (0..3).for_each(|_| scenario.tick());
    scenario.catch_up();
    assert!((0..PARTITIONS).all(|it| scenario.model.backlog_messages(it) == 0));
}

struct Scenario<'w> {
    process: Process<'w>,
    model: Model,
    /// Two for each partition.
    workers: Vec<Worker>,
    feeds: [Feed; PARTITIONS],
    ids: [Ids; PARTITIONS],
    crashes: u32,
}

impl<'w> Scenario<'w> {
    fn new(mut process: Process<'w>, model: Model) -> Scenario<'w> {
        let window = process
            .topic
            .begin_set_id_window(within(WINDOW_TICKS), WINDOW_IDS);
        process.driver.run_until(window).unwrap();
        Scenario {
            feeds: std::array::from_fn(|it| Feed::create(&mut process, it)),
            workers: open_workers(&mut process, &model),
            ids: Default::default(),
            crashes: 0,
            process,
            model,
        }
    }

    fn step(&mut self) {
        let (process, model) = (&mut self.process, &mut self.model);
        let world = process.world;
        let at = index(world, self.workers.len());
        let (partition, key) = (at % PARTITIONS, world.below(KEYS) as u8);
        match world.below(200) {
            0..16 => self.send(key, pick(world, &[1, 1, 2, 5]), 0),
            16 => self.send(key, 1, 2),
            17..24 => self.send_with_id(key, false),
            24..80 => _ = self.workers[at].receive(model),
            80..120 => self.workers[at].act(process, model),
            120..136 => self.feeds[partition].receive(),
            136 | 137 => self.feeds[partition].reopen(process),
            138..142 => {
                self.workers.remove(at).close(model);
                self.workers
                    .insert(at, Worker::open(process, model, partition));
            }
            // The search after a crash can deliver an entry at any time.
            142 | 143 if self.crashes == 0 => self.workers[at].redeliver_unacked(process, model),
            144..148 if !model.jobs.is_empty() => self.cancel(),
            148..156 => process.begin_move(),
            156..159 => self.tick(),
            159 => self.catch_up(),
            _ => process.run_briefly(),
        }
    }

    fn send(&mut self, key: u8, messages: u32, delay_ticks: u32) {
        let (payload, key_bytes) = (self.model.jobs.len().to_le_bytes(), [key]);
        let message = Message::new(&payload).key(&key_bytes);
        let producer = self.process.producer.route(Some(&key_bytes));
        let receipt = match delay_ticks {
            0 => producer.send_batch((0..messages).map(|_| message)),
            _ => producer.send_message(message.deliver_after(within(delay_ticks))),
        };
        let position = self.process.driver.run_until(receipt.unwrap()).unwrap();
        self.add_job(key, position, messages, delay_ticks);
    }

    /// The id is also the key.
    fn begin_send_with_id(&mut self, id: u8) -> Receipt {
        let (payload, id) = (self.model.jobs.len().to_le_bytes(), [id]);
        self.process
            .producer
            .send_message(Message::new(&payload).key(&id).id(&id))
            .unwrap()
    }

    /// If a restart has interrupted the same send, that may be the original. The job must exist once either way.
    fn send_with_id(&mut self, id: u8, was_interrupted: bool) {
        let mut receipt = self.begin_send_with_id(id);
        let position = self.process.driver.run_until(&mut receipt).unwrap();
        let ids = &mut self.ids[self.process.topic.partition_of(&[id])];
        if let Some(original) = ids.original(id, self.model.now) {
            return assert_eq!(
                (position, receipt.is_duplicate()),
                (original, true),
                "id {id}"
            );
        }
        assert!(
            was_interrupted || !receipt.is_duplicate(),
            "id {id} has left the window"
        );
        ids.insert(id, position, self.model.now);
        self.add_job(id, position, 1, 0);
    }

    fn add_job(&mut self, key: u8, position: Position, messages: u32, delay_ticks: u32) {
        let partition = self.process.topic.partition_of(&[key]);
        self.feeds[partition].on_sent(self.model.jobs.len(), messages);
        let state = State::Waiting {
            due: self.model.now + delay_ticks,
        };
        self.model.jobs.push(Job {
            partition,
            position,
            key,
            messages,
            state,
            nacks: 0,
            deliveries: 0,
        });
    }

    fn cancel(&mut self) {
        let jobs = &self.model.jobs;
        let number = jobs.len() - 1 - index(self.process.world, jobs.len().min(20));
        let topic = &self.process.topic.partitions()[jobs[number].partition];
        let result = self
            .process
            .driver
            .run_until(topic.begin_cancel(WORKERS, jobs[number].position));
        self.model.cancel(number, result.unwrap());
    }

    fn tick(&mut self) {
        self.process.driver.run_for(TICK);
        self.model.tick();
        self.compare();
    }

    /// Checks that consumers which keep receiving get everything that is due.
    fn catch_up(&mut self) {
        for _ in 0..2_000 {
            self.feeds.iter_mut().for_each(Feed::receive);
            for worker in &mut self.workers {
                worker.receive(&mut self.model);
                worker.finish_jobs(&mut self.model);
            }
            if self.model.next_due().is_none() && self.feeds.iter().all(Feed::has_caught_up) {
                return self.compare();
            }
            self.process.driver.run_for(Duration::from_millis(10));
        }
        panic!(
            "stalled at {:?}: {}",
            self.model.next_due(),
            self.process.explain()
        );
    }

    /// Compares the dead letters and the backlogs, once everything is stored.
    fn compare(&mut self) {
        self.model.dead.sort_unstable();
        assert_eq!(
            self.process.take_dead_letters(),
            std::mem::take(&mut self.model.dead),
            "dead letters"
        );
        for (partition, stats) in self.process.stats(WORKERS).iter().enumerate() {
            assert_eq!(
                stats.backlog_messages,
                self.model.backlog_messages(partition),
                "the workers' backlog"
            );
        }
        for (feed, stats) in self.feeds.iter().zip(self.process.stats(FEED)) {
            feed.check_backlog(&stats);
        }
    }

    /// Restarts during a send and a move.
    fn restart(mut self) -> Scenario<'w> {
        let world = self.process.world;
        let is_clean = self.crashes == CRASHES_MAX || world.below(3) == 0;
        if is_clean {
            self.workers
                .drain(..)
                .for_each(|it| it.close(&mut self.model));
        }
        self.compare();
        let id = world.below(KEYS) as u8;
        self.process.begin_move();
        self.begin_send_with_id(id);
        (0..world.below(5)).for_each(|_| self.process.run_briefly());

        self.process = self.process.restart(is_clean);
        self.crashes += u32::from(!is_clean);
        self.model.crash();
        self.send_with_id(id, true);
        self.workers = open_workers(&mut self.process, &self.model);
        for feed in &mut self.feeds {
            feed.on_restart();
            feed.reopen(&mut self.process);
        }
        self
    }
}

fn open_workers(process: &mut Process<'_>, model: &Model) -> Vec<Worker> {
    (0..2 * PARTITIONS)
        .map(|it| Worker::open(process, model, it % PARTITIONS))
        .collect()
}
