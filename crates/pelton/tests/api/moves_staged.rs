//! Injects one event at every step of a migration, in simulated three-shard engines.

use std::cell::RefCell;
use std::future::pending;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pelton::balancing::MoveRecord;
use pelton::diagnostics::Why;
use pelton::error::ErrorKind;
use pelton::policy::DispatchRate;
use pelton::producers::ProducerAccess;
use pelton::simulation::{Fault, Simulation};
use pelton::workers::JobError;
use pelton::{
    Consumer, DeadLetter, Driver, Durability, Engine, Pending, Policy, Producer, Receipt,
    SharedConsumer, SubscriptionKind, Topic, Verdict,
};
use pelton_shard::broker::update;

use crate::common::LONG;
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

type Moving = Pending<Result<MoveRecord, pelton::Error>>;

const MS: Duration = Duration::from_millis(1);

/// The topic "t" with a producer and a consumer.
struct Migration {
    world: Simulation,
    engine: Engine,
    driver: Driver,
    topic: Topic,
    producer: Producer,
    consumer: Consumer,
    from: usize,
    to: usize,
}

impl Migration {
    fn new(durability: Durability) -> Migration {
        Migration::open(Engine::simulated(1), durability)
    }

    fn open(world: Simulation, durability: Durability) -> Migration {
        let (engine, mut driver) = world.open_with_shards(3).unwrap();
        let topic = driver
            .run_until(engine.topic("t").durability(durability).begin())
            .unwrap();
        Migration {
            consumer: driver.run_until(topic.subscribe("s").begin()).unwrap(),
            producer: driver.run_until(topic.producer().begin()).unwrap(),
            from: topic.shard(),
            to: (topic.shard() + 1) % 3,
            world,
            engine,
            driver,
            topic,
        }
    }

    fn reopen(self) -> Migration {
        self.world.cut_power(self.driver);
        Migration::open(self.world, Durability::Synced)
    }

    fn begin_move(&self) -> Moving {
        self.engine.begin_move_topic("t", self.to as u32, "test")
    }

    fn migrate(&mut self) -> Result<MoveRecord, pelton::Error> {
        let moving = self.begin_move();
        within(&mut self.driver, moving)
    }

    fn send(&mut self, number: u8) -> Receipt {
        self.producer.send([number]).unwrap()
    }

    fn store(&mut self, number: u8) {
        let receipt = self.send(number);
        self.driver.run_until(receipt).unwrap();
    }

    /// Receives and acknowledges all available entries.
    fn receive(&mut self) -> Vec<u8> {
        self.driver.run_for(100 * MS);
        let mut numbers = Vec::new();
        while let Some(delivery) = self.consumer.try_recv().unwrap() {
            numbers.push(delivery.payload()[0]);
            delivery.ack();
        }
        numbers
    }
}

/// Returns a result that must arrive within seconds of simulated time.
fn within<T>(driver: &mut Driver, request: impl Future<Output = T>) -> T {
    let mut request = std::pin::pin!(request);
    let answer = (0..5_000).find_map(|_| {
        driver.run_for(MS);
        crate::common::try_finish(&mut request)
    });
    answer.expect("a reply within the timeout")
}

/// Runs a scenario after 0, 1, 2, ... turns of a migration, until it completes. The topic holds
/// message 0.
fn at_every_step(durability: Durability, mut scenario: impl FnMut(Migration, Moving)) {
    at_every_step_after(durability, |_| (), |it, moving, ()| scenario(it, moving));
}

/// Like [`at_every_step`]. `prepare` runs before each migration, and its result goes to the
/// scenario.
fn at_every_step_after<T>(
    durability: Durability,
    prepare: impl Fn(&mut Migration) -> T,
    mut scenario: impl FnMut(Migration, Moving, T),
) {
    for steps in 0.. {
        let mut migration = Migration::new(durability);
        migration.store(0);
        let prepared = prepare(&mut migration);
        let mut moving = migration.begin_move();
        for _ in 0..steps {
            while migration.driver.run_once().items == 0 {
                migration.driver.park(MS);
            }
        }
        if moving.try_take().is_some() {
            return assert!(steps > 4);
        }
        scenario(migration, moving, prepared);
    }
}

#[test]
fn entries_published_after_moving_an_empty_topic_survive_a_restart() {
    let mut migration = Migration::new(Durability::Synced);
    // Each restart starts a new ledger, so the source's ledger ids are ahead of the target's.
    for number in 0..3 {
        migration = migration.reopen();
        migration.store(number);
    }
    assert_eq!(migration.receive(), [0, 1, 2]);
    migration.driver.run_for(100 * MS);
    migration.migrate().unwrap();
    migration.store(3);
    assert_eq!(migration.reopen().receive(), [3]);
}

#[test]
fn a_move_whose_target_fails_at_any_step_leaves_one_owner_and_every_message() {
    let failures: [fn(&Migration); 4] = [
        |migration| migration.world.fault_of(migration.to, Fault::Full),
        |migration| migration.world.fault_of(migration.to, Fault::Sync),
        |migration| migration.world.metadata_fault_of(migration.to),
        |migration| migration.world.stall(migration.to, 2_100 * MS),
    ];
    for (which, fail) in failures.into_iter().enumerate() {
        let mut refusals = 0;
        at_every_step(Durability::Synced, |mut migration, moving| {
            fail(&migration);
            let receipt = migration.send(1);
            // The producer's close must not overtake its message.
            let other = migration.topic.producer().begin();
            drop(migration.producer);
            let stays = within(&mut migration.driver, moving).is_err();
            migration.world.fault_of(migration.to, Fault::Room);
            migration.producer = within(&mut migration.driver, other).unwrap();
            let stored = migration.driver.run_until(receipt);
            assert!(!stays || stored.is_ok(), "{stored:?}");
            refusals += u32::from(stays);
            let owner = if stays { migration.from } else { migration.to };
            assert_eq!(migration.topic.shard(), owner);
            let mut migration = migration.reopen();
            assert_eq!(migration.topic.shard(), owner);
            let found = migration.receive();
            assert!(
                found == [0, 1] || (stored.is_err() && found == [0]),
                "{found:?}"
            );
        });
        assert!(refusals > 0, "failure {which}");
    }
}

#[test]
fn a_shutdown_at_any_step_of_a_move_keeps_publishes_and_acks() {
    for durability in [Durability::Synced, Durability::Memory] {
        at_every_step(durability, |mut migration, _moving| {
            migration.consumer.try_recv().unwrap().unwrap().ack();
            let receipt = migration.send(1);
            let report = migration.driver.shutdown(LONG).unwrap();
            assert!(report.stored && report.took_ns < 1_000_000_000);
            receipt.try_get().unwrap().unwrap();
            if durability.is_stored() {
                assert_eq!(migration.reopen().receive(), [1]);
            }
        });
    }
}

#[test]
fn a_pool_that_arrives_during_a_shutdown_starts_no_further_job() {
    let open_pool = |it: &mut Migration| {
        let subscribe = it.topic.subscribe("p").kind(SubscriptionKind::Shared);
        let pool = it.driver.run_until(subscribe.begin_shared()).unwrap();
        it.store(1);
        it.driver.run_for(10 * MS);
        pool
    };
    let mut arrivals = 0;
    at_every_step_after(
        Durability::Synced,
        open_pool,
        |mut it, _moving, mut pool| {
            if it.topic.shard() == it.to {
                return;
            }
            // On the driver's thread, this only starts the shutdown.
            assert!(!it.engine.shutdown(LONG).waited);
            let has_arrived = (0..1_000).any(|_| {
                if it.driver.run_once().items == 0 {
                    it.driver.park(MS);
                }
                it.topic.shard() == it.to
            });
            arrivals += u32::from(has_arrived);
            assert!(!matches!(pool.try_recv(), Ok(Some(_))));
        },
    );
    assert!(arrivals > 0);
}

/// Opens a pool that has this many new jobs on offer.
fn pool_with_offers(it: &mut Migration, jobs: u8) -> SharedConsumer {
    let pool = within(&mut it.driver, it.topic.subscribe("p").begin_shared()).unwrap();
    // The target applies the rate as the topic arrives, and so notices if the pool has stopped.
    let rate = Some(DispatchRate::messages_per_second(1_000));
    let limited = it.topic.begin_set_subscription_dispatch_rate("p", rate);
    within(&mut it.driver, limited).unwrap();
    (1..=jobs).for_each(|number| it.store(number));
    pool
}

#[test]
fn the_offers_of_a_pool_that_stops_during_a_move_leave_the_unacked_limit_of_the_engine() {
    let open_pool = |it: &mut Migration| {
        *it = Migration::open(
            Engine::simulated(1).max_unacked_messages(10),
            Durability::Synced,
        );
        pool_with_offers(it, 7)
    };
    at_every_step_after(Durability::Synced, open_pool, |mut it, moving, pool| {
        pool.stop();
        within(&mut it.driver, moving).unwrap();
        drop(pool);
        let subscribe = it.topic.subscribe("p").kind(SubscriptionKind::Shared);
        let mut consumer = within(&mut it.driver, subscribe.begin()).unwrap();
        // The shards count between the sends, so the limit is exact.
        for number in 8..=12 {
            it.driver.run_for(3_000 * MS);
            it.store(number);
        }
        let held = Vec::from_iter(std::iter::from_fn(|| consumer.try_recv().unwrap()));
        assert_eq!(held.len(), 10);
    });
}

#[test]
fn the_offers_of_a_pool_that_stops_during_a_move_do_not_count_as_redelivered() {
    let open_pool = |it: &mut Migration| pool_with_offers(it, 1);
    at_every_step_after(Durability::Synced, open_pool, |mut it, moving, pool| {
        pool.stop();
        let record = within(&mut it.driver, moving).unwrap();
        assert_eq!(record.redelivered_messages, 0);
    });
}

#[test]
fn workers_end_if_the_last_job_of_a_terminated_topic_becomes_a_dead_letter_during_a_move() {
    // These names spread the dead-letter topic over the source, the target and the third shard.
    for (durability, name) in [Durability::Memory, Durability::Synced]
        .into_iter()
        .flat_map(|it| (0..12).map(move |name| (it, name)))
    {
        let mut it = Migration::open(Engine::simulated(name), durability);
        let dead_letter = Some(DeadLetter {
            topic: Some(format!("dead-{name}")),
            ..DeadLetter::default()
        });
        let policy = update!(Policy {
            dead_letter,
            ..Policy::default()
        });
        within(
            &mut it.driver,
            it.topic.update_policy_async(|it| it.clone_from(&policy)),
        )
        .unwrap();
        let workers = within(&mut it.driver, it.topic.workers("w").begin()).unwrap();
        it.store(0);
        within(&mut it.driver, it.topic.begin_terminate()).unwrap();

        let moving = RefCell::new(None);
        let mut run = pin!(workers.run_async(pending::<()>(), async |_| {
            moving.replace(Some(it.engine.begin_move_topic("t", it.to as u32, "test")));
            Err(JobError::permanent("part of the test"))
        }));
        let report = (0..1_000).find_map(|_| {
            it.driver.run_for(MS);
            match run.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(report) => Some(report.unwrap()),
                Poll::Pending => None,
            }
        });
        assert_eq!(report.map(|it| it.failed), Some(1), "{durability:?} {name}");
        within(&mut it.driver, moving.take().unwrap()).unwrap();
    }
}

#[test]
fn a_deleted_topics_handle_reaches_no_other_topic_after_a_move() {
    let mut migration = Migration::new(Durability::Memory);
    drop((migration.producer, migration.consumer));
    let (engine, driver) = (&migration.engine, &mut migration.driver);
    driver.run_until(engine.begin_delete_topic("t")).unwrap();
    driver.run_until(engine.topic("t").begin()).unwrap();
    driver
        .run_until(engine.begin_move_topic("t", migration.to as u32, "test"))
        .unwrap();
    let ended = driver.run_until(migration.topic.begin_terminate());
    assert!(
        ended.failed_with(ErrorKind::NotFound, "was deleted"),
        "{ended:?}"
    );
}

#[test]
fn a_relative_limit_of_a_subscription_rises_with_publishes_and_not_with_a_copied_backlog() {
    let mut migration = Migration::new(Durability::Synced);
    drop(migration.consumer);
    (0..500).for_each(|_| drop(migration.producer.send([0])));
    migration.driver.run_for(100 * MS);
    let rate = Some(DispatchRate {
        relative_to_publish_rate: true,
        ..DispatchRate::messages_per_second(10)
    });
    let limited = migration
        .topic
        .begin_set_subscription_dispatch_rate("s", rate);
    migration.driver.run_until(limited).unwrap();
    migration.consumer = migration
        .driver
        .run_until(migration.topic.subscribe("s").begin())
        .unwrap();
    migration.migrate().unwrap();
    migration.driver.run_for(2_900 * MS);
    assert_eq!(migration.receive().len(), 10 + 3 * 10);
    (0..100).for_each(|_| drop(migration.send(0)));
    migration.driver.run_for(2_900 * MS);
    assert!(migration.receive().len() > 100);
}

#[test]
fn a_producer_resumes_after_its_topic_leaves_a_full_disk() {
    let mut migration = Migration::new(Durability::Synced);
    migration.store(0);
    migration.world.fault_of(migration.from, Fault::Full);
    let is_full = (0..1_000).any(|_| {
        migration.driver.run_for(10 * MS);
        migration.producer.send(vec![0; 20_000]).is_err()
    });
    assert!(is_full);
    migration.migrate().unwrap();
    migration.store(1);
}

#[test]
fn a_stuck_move_does_not_block_publishes() {
    let mut migration = Migration::new(Durability::Synced);
    let _waits = migration
        .topic
        .producer()
        .access(ProducerAccess::WaitForExclusive)
        .begin();
    let moving = migration.begin_move();
    migration.driver.run_for(100 * MS);
    migration.send(0);
    assert_eq!(migration.receive(), [0]);
    let moved = migration.driver.run_until(moving);
    assert!(moved.failed_with(ErrorKind::Refused, "it stays where it was"));
}

#[test]
fn moves_are_counted_and_timed() {
    let mut migration = Migration::new(Durability::Synced);
    migration.world.metadata_fault_of(migration.to);
    migration.migrate().unwrap_err();
    let record = migration.migrate().unwrap();
    let metrics = migration
        .driver
        .run_until(migration.engine.begin_stats())
        .unwrap()
        .merged();
    let page = pelton_shard::metrics::shard_page(&[(0, &metrics)]);
    let (pause_ns, travel_ns) = (record.pause_ns, record.travel_ns);
    for line in [
        r#"pelton_moves_begun_total{shard="0"} 2"#,
        r#"pelton_moves_total{shard="0",outcome="done"} 1"#,
        r#"pelton_moves_total{shard="0",outcome="aborted"} 1"#,
        &format!(r#"pelton_move_pause_seconds_sum{{shard="0"}} 0.{pause_ns:09}"#),
        &format!(r#"pelton_move_phase_seconds_total{{shard="0",phase="travel"}} 0.{travel_ns:09}"#),
    ] {
        assert!(page.lines().any(|it| it == line), "{line}");
    }
}

#[test]
fn a_topic_that_waits_for_the_disk_of_its_new_owner_is_explained() {
    let mut is_reported = false;
    at_every_step(Durability::Synced, |mut migration, _moving| {
        let all = migration
            .driver
            .run_until(migration.engine.begin_explain())
            .unwrap();
        let to = migration.to as u32;
        is_reported |= all.iter().any(|it| matches!(it.reasons[0].why, Why::Moving { to: said, phase: "storing", .. } if said == to));
    });
    assert!(is_reported);
}

#[test]
fn forwards_to_a_third_shard_stay_ordered_across_moves() {
    for stall in [50 * MS, 3_000 * MS] {
        let mut migration = Migration::new(Durability::Memory);
        let (engine, driver) = (&migration.engine, &mut migration.driver);
        let mut topics = (0..).map(|i| {
            driver
                .run_until(engine.topic(format!("{i}")).begin())
                .unwrap()
        });
        let third = (migration.to + 1) % 3;
        let sink = topics.find(|it| it.shard() == third).unwrap();
        migration.consumer = driver.run_until(sink.subscribe("s").begin()).unwrap();
        let mut sink = driver.run_until(sink.begin_forwarder()).unwrap();
        let handler = migration.topic.subscribe("h").begin_handler(move |entry| {
            entry.forward_entry(&mut sink).unwrap();
            Verdict::Ack
        });
        let _guard = driver.run_until(handler).unwrap();
        migration.world.stall(third, stall);
        (0..40).for_each(|number| drop(migration.send(number)));
        migration.driver.run_for(10 * MS);
        let moving = migration.begin_move();
        migration.driver.run_for(10 * MS);
        (40..80).for_each(|number| drop(migration.send(number)));
        migration.driver.run_for(stall);
        assert_eq!(migration.receive(), Vec::from_iter(0..80));
        within(&mut migration.driver, moving).unwrap();
    }
}

#[test]
fn engine_and_topic_rate_limits_hold_across_moves() {
    let rate = DispatchRate::messages_per_second(100);
    // Allow one lease of 20 ms and one entry per shard.
    for (of_engine, slack) in [(false, 1), (true, 3 * (2 + 1))] {
        let mut migration = Migration::new(Durability::Synced);
        if of_engine {
            within(
                &mut migration.driver,
                migration.engine.begin_set_dispatch_rate(rate),
            )
            .unwrap();
        } else {
            let policy = update!(Policy {
                dispatch_rate: rate,
                ..Policy::default()
            });
            within(
                &mut migration.driver,
                migration
                    .topic
                    .update_policy_async(|it| it.clone_from(&policy)),
            )
            .unwrap();
        }
        let (start_ns, mut count) = (migration.engine.clock().now_ns(), 0);
        (0..900).for_each(|_| drop(migration.send(0)));
        for _ in 0..30 {
            migration.migrate().unwrap();
            migration.to = (migration.to + 1) % 3;
            count += migration.receive().len() as u64;
            let due = 100 + (migration.engine.clock().now_ns() - start_ns) / 10_000_000;
            assert!(count.abs_diff(due) <= slack, "{count} of {due}");
        }
    }
}
