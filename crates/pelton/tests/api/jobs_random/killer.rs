//! One job kills the process whenever it runs, and all partitions search for it while they move.

use std::collections::BTreeSet;

use pelton::Durability::{Synced, Written};
use pelton::SubscriptionKind::{self, KeyShared, Shared};
use pelton::{DeadLetter, Delivery, Engine, Message, SubscribeBuilder};

use super::process::{PARTITIONS, Process, WORKERS, index, number_of, pick};
use crate::common::{LONG, Source};

const JOBS: usize = 60;

pub(super) fn run(seed: u64, is_pool: bool) {
    let world = Engine::simulated(seed);
    let (max_deliveries, max_redeliver_count, expected_crashes) =
        pick(&world, &[(1, 0, 4), (2, 0, 4), (0, 1, 4), (0, 2, 5)]);
    let limits = DeadLetter {
        max_deliveries,
        max_redeliver_count,
        ..DeadLetter::default()
    };
    let mut process = Process::create(&world, pick(&world, &[Synced, Written]), &limits);
    for payload in (0..JOBS).map(usize::to_le_bytes) {
        let key = [world.below(20) as u8];
        let batch = (0..pick(&world, &[1, 1, 3])).map(|_| Message::new(&payload).key(&key));
        let receipt = process.producer.route(Some(&key)).send_batch(batch);
        process.driver.run_until(receipt.unwrap()).unwrap();
    }
    if world.below(2) == 0 {
        process = process.restart(true);
    }
    let mut program = Program {
        kind: pick(&world, &[Shared, KeyShared]),
        is_pool,
        has_timeout: world.below(2) == 0,
        killer: index(&world, JOBS),
        done: BTreeSet::new(),
    };
    println!("seed {seed}: {program:?}");
    for crashes in 0..=expected_crashes {
        let has_crashed = program.work(&mut process);
        assert_eq!(
            has_crashed,
            crashes < expected_crashes,
            "after {crashes} crashes"
        );
        if has_crashed {
            process = process.restart(false);
        }
    }
    assert_eq!(process.take_dead_letters(), [program.killer]);
    assert_eq!(program.done.len(), JOBS - 1);
}

#[derive(Debug)]
struct Program {
    kind: SubscriptionKind,
    is_pool: bool,
    has_timeout: bool,
    killer: usize,
    done: BTreeSet<usize>,
}

impl Program {
    /// Runs three workers, which each take one job at a time from any partition. Returns true at a crash, and
    /// false once no job is left. The engine gets no turn between a crash and the restart.
    fn work(&mut self, process: &mut Process<'_>) -> bool {
        let world = process.world;
        let with = |it: SubscribeBuilder| match self.has_timeout {
            true => it.kind(self.kind).ack_timeout(LONG),
            false => it.kind(self.kind),
        };
        let pool = self.is_pool.then(|| {
            let opening = process.topic.begin_subscribe_shared(WORKERS, with);
            process.driver.run_until(opening).unwrap()
        });
        let mut workers = ["a", "b", "c"].map(|name| {
            let subscribe = |partition| match &pool {
                Some(pool) => Source::Pool(pool.clone().into()),
                None => {
                    let consumer = process.subscribe(partition, WORKERS, |it| with(it).name(name));
                    Source::Consumer(consumer.into())
                }
            };
            (
                Vec::from_iter((0..PARTITIONS).map(subscribe)),
                None::<Delivery>,
            )
        });
        let mut idle_steps = 0;
        while idle_steps < 1_000 {
            idle_steps += 1;
            let (consumers, job) = &mut workers[index(world, 3)];
            match world.below(60) {
                0 if idle_steps < 200 => process.begin_move(),
                1..20 if job.is_none() => *job = consumers[index(world, PARTITIONS)].try_recv(),
                20..30 if let Some(job) = job.take() => {
                    let number = number_of(&job);
                    if number == self.killer {
                        return true;
                    }
                    assert_eq!(
                        job.redelivery_count(),
                        0,
                        "a crash counts against job {number}"
                    );
                    self.done.insert(number);
                    job.ack();
                    idle_steps = 0;
                }
                _ => process.run_briefly(),
            }
        }
        let is_empty = process
            .stats(WORKERS)
            .iter()
            .all(|it| it.backlog_messages == 0);
        assert!(is_empty, "stalled: {}", process.explain());
        false
    }
}
