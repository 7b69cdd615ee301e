//! Jobs whose acks wait for their follow-ups, while the process dies and their topics move.
//!
//! Such an ack is given by a shard's thread at a time that the program cannot see, so the rig's history cannot
//! follow it. This test keeps only a ledger: once all jobs have left the backlog, each has its follow-up stored.

use std::collections::BTreeSet;
use std::future::pending;
use std::task::{Context, Waker};

use pelton::workers::JobError;
use pelton::{Driver, Durability, Engine, InitialPosition, Message, Topic};

use crate::common::check_seeds;
use crate::rig::dice::{Dice, ms};

const JOBS: u8 = 200;

fn backlog(topic: &Topic, driver: &mut Driver) -> u64 {
    driver.run_until(topic.begin_subscriptions()).unwrap()[0].backlog_messages
}

fn run(seed: u64) {
    let world = Engine::simulated(seed);
    let (is_keyed, mut has_sent) = (world.one_in(2), false);
    for _ in 0..200 {
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let [jobs, output] = ["jobs", "output"].map(|name| {
            let topic = engine.topic(name).durability(Durability::Synced).begin();
            let topic = driver.run_until(topic).unwrap();
            let _may_exist =
                driver.run_until(topic.begin_create_subscription("s", InitialPosition::Earliest));
            topic
        });
        if !std::mem::replace(&mut has_sent, true) {
            let sender = driver.run_until(jobs.sender().begin()).unwrap();
            for job in 0..JOBS {
                driver
                    .run_until(sender.store_async(Message::new(&[job]).key(&[job % 7])))
                    .unwrap();
            }
        }
        if backlog(&jobs, &mut driver) == 0 {
            let mut reader = driver
                .run_until(output.reader(InitialPosition::Earliest).begin())
                .unwrap();
            let follow_ups = 0..backlog(&output, &mut driver);
            let follow_ups =
                follow_ups.map(|_| driver.run_until(reader.read_async()).unwrap().payload()[0]);
            return assert_eq!(
                BTreeSet::from_iter(follow_ups),
                BTreeSet::from_iter(0..JOBS)
            );
        }

        let sender = driver.run_until(output.sender().begin()).unwrap();
        let workers = jobs.workers("s").concurrency(3).attempts(1_000);
        let workers = if is_keyed { workers.by_key() } else { workers };
        let workers = driver.run_until(workers.begin()).unwrap();
        let mut running = Box::pin(workers.run_async(pending::<()>(), move |job| {
            let sender = sender.clone();
            async move {
                job.ack_after(job.send_follow_up_async(&sender, job.payload()).await?);
                Ok::<(), JobError>(())
            }
        }));
        for _ in 0..world.index(400) {
            assert!(
                running
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                    .is_pending()
            );
            match world.index(40) {
                0 => drop(engine.begin_move_topic(
                    world.pick(&["jobs", "output"]),
                    world.index(2) as u32,
                    "test",
                )),
                // The acks of one shard can then be stored long before the follow-ups of the other.
                1 => world.stall(world.index(2), world.up_to(ms(300))),
                _ => driver.run_for(world.up_to(ms(5))),
            }
        }
        match world.one_in(2) {
            true => world.kill(driver),
            false => world.cut_power(driver),
        }
    }
    panic!("the jobs never end");
}

#[test]
fn no_crash_loses_the_follow_up_of_a_job_that_is_acked() {
    check_seeds(run);
}
