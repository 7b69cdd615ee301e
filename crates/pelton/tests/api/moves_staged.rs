//! One thing that happens during a move, at every step of it: simulated engines of three shards.

use std::time::Duration;

use pelton::{
    Consumer, DispatchRate, Driver, Durability, Engine, Fault, MoveError, MoveRecord, Pending,
    Policy, Producer, ProducerAccess, Receipt, Simulation, TerminateError, Topic, Verdict, Why,
};

use crate::common::LONG;

type Moving = Pending<Result<MoveRecord, MoveError>>;

const MS: Duration = Duration::from_millis(1);

/// The topic "t" with a producer and a consumer.
struct Stage {
    world: Simulation,
    engine: Engine,
    driver: Driver,
    topic: Topic,
    producer: Producer,
    consumer: Consumer,
    from: usize,
    to: usize,
}

impl Stage {
    fn new(durability: Durability) -> Stage {
        Stage::open(Engine::simulated(1), durability)
    }

    fn open(world: Simulation, durability: Durability) -> Stage {
        let (engine, mut driver) = world.open_with_shards(3).unwrap();
        let topic = driver
            .run_until(engine.topic("t").durability(durability).begin())
            .unwrap();
        Stage {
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

    fn reopen(self) -> Stage {
        self.world.cut_power(self.driver);
        Stage::open(self.world, Durability::Synced)
    }

    fn begin_move(&self) -> Moving {
        self.engine.begin_move_topic("t", self.to as u32, "test")
    }

    fn move_over(&mut self) -> Result<MoveRecord, MoveError> {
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

    /// All that comes soon, acked.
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

/// An answer that comes within seconds.
fn within<T>(driver: &mut Driver, mut pending: Pending<T>) -> T {
    let answer = (0..5_000).find_map(|_| {
        driver.run_for(MS);
        pending.try_take()
    });
    answer.expect("an answer in time")
}

/// Plays a scene after no turn of a move, after one, and so on to its end. The topic holds message 0.
fn at_every_step(durability: Durability, mut scene: impl FnMut(Stage, Moving)) {
    for steps in 0.. {
        let mut stage = Stage::new(durability);
        stage.store(0);
        let mut moving = stage.begin_move();
        for _ in 0..steps {
            while stage.driver.run_once().items == 0 {
                stage.driver.park(MS);
            }
        }
        if moving.try_take().is_some() {
            return assert!(steps > 4);
        }
        scene(stage, moving);
    }
}

#[test]
fn what_is_published_after_an_empty_topic_moved_is_there_after_a_restart() {
    let mut stage = Stage::new(Durability::Synced);
    // Each life has a ledger of its own, so the old owner has counted further than the new one.
    for number in 0..3 {
        stage = stage.reopen();
        stage.store(number);
    }
    assert_eq!(stage.receive(), [0, 1, 2]);
    stage.driver.run_for(100 * MS);
    stage.move_over().unwrap();
    stage.store(3);
    assert_eq!(stage.reopen().receive(), [3]);
}

/// O5.
#[test]
fn a_move_whose_target_fails_at_any_step_leaves_one_owner_and_every_message() {
    let failures: [fn(&Stage); 4] = [
        |stage| stage.world.fault_of(stage.to, Fault::Full),
        |stage| stage.world.fault_of(stage.to, Fault::Sync),
        |stage| stage.world.metadata_fault_of(stage.to),
        |stage| stage.world.stall(stage.to, 2_100 * MS),
    ];
    for (which, fail) in failures.into_iter().enumerate() {
        let mut refusals = 0;
        at_every_step(Durability::Synced, |mut stage, moving| {
            fail(&stage);
            let receipt = stage.send(1);
            // O9: the close of the producer stays behind its message.
            let other = stage.topic.producer().begin();
            drop(stage.producer);
            let stays = within(&mut stage.driver, moving).is_err();
            stage.world.fault_of(stage.to, Fault::Room);
            stage.producer = within(&mut stage.driver, other).unwrap();
            let stored = stage.driver.run_until(receipt);
            assert!(!stays || stored.is_ok(), "{stored:?}");
            refusals += u32::from(stays);
            let owner = if stays { stage.from } else { stage.to };
            assert_eq!(stage.topic.shard(), owner);
            let mut stage = stage.reopen();
            assert_eq!(stage.topic.shard(), owner);
            let found = stage.receive();
            assert!(
                found == [0, 1] || (stored.is_err() && found == [0]),
                "{found:?}"
            );
        });
        assert!(refusals > 0, "failure {which}");
    }
}

/// O12.
#[test]
fn a_stop_at_any_step_of_a_move_takes_what_was_published_and_acked() {
    for durability in [Durability::Synced, Durability::Memory] {
        at_every_step(durability, |mut stage, _moving| {
            stage.consumer.try_recv().unwrap().unwrap().ack();
            let receipt = stage.send(1);
            let report = stage.driver.shutdown(LONG).unwrap();
            assert!(report.clean && report.took_ns < 1_000_000_000);
            receipt.try_get().unwrap().unwrap();
            if durability.is_stored() {
                assert_eq!(stage.reopen().receive(), [1]);
            }
        });
    }
}

#[test]
fn the_handle_of_a_deleted_topic_reaches_no_other_where_its_name_went() {
    let mut stage = Stage::new(Durability::Memory);
    drop((stage.producer, stage.consumer));
    let (engine, driver) = (&stage.engine, &mut stage.driver);
    driver.run_until(engine.begin_delete_topic("t")).unwrap();
    driver.run_until(engine.topic("t").begin()).unwrap();
    driver
        .run_until(engine.begin_move_topic("t", stage.to as u32, "test"))
        .unwrap();
    let ended = driver.run_until(stage.topic.begin_terminate());
    assert!(
        matches!(ended, Err(TerminateError::TopicGone { .. })),
        "{ended:?}"
    );
}

#[test]
fn a_relative_limit_of_a_subscription_rises_with_publishes_and_not_with_a_copied_backlog() {
    let mut stage = Stage::new(Durability::Synced);
    drop(stage.consumer);
    (0..500).for_each(|_| drop(stage.producer.send([0])));
    stage.driver.run_for(100 * MS);
    let rate = Some(DispatchRate {
        relative_to_publish_rate: true,
        ..DispatchRate::messages_per_second(10)
    });
    let limited = stage.topic.begin_set_subscription_dispatch_rate("s", rate);
    stage.driver.run_until(limited).unwrap();
    stage.consumer = stage
        .driver
        .run_until(stage.topic.subscribe("s").begin())
        .unwrap();
    stage.move_over().unwrap();
    stage.driver.run_for(2_900 * MS);
    assert_eq!(stage.receive().len(), 10 + 3 * 10);
    (0..100).for_each(|_| drop(stage.send(0)));
    stage.driver.run_for(2_900 * MS);
    assert!(stage.receive().len() > 100);
}

#[test]
fn a_producer_goes_on_when_its_topic_has_left_a_full_disk() {
    let mut stage = Stage::new(Durability::Synced);
    stage.store(0);
    stage.world.fault_of(stage.from, Fault::Full);
    let is_full = (0..1_000).any(|_| {
        stage.driver.run_for(10 * MS);
        stage.producer.send(vec![0; 20_000]).is_err()
    });
    assert!(is_full);
    stage.move_over().unwrap();
    stage.store(1);
}

#[test]
fn a_move_that_cannot_end_holds_up_no_publish() {
    let mut stage = Stage::new(Durability::Synced);
    let _waits = stage
        .topic
        .producer()
        .access(ProducerAccess::WaitForExclusive)
        .begin();
    let moving = stage.begin_move();
    stage.driver.run_for(100 * MS);
    stage.send(0);
    assert_eq!(stage.receive(), [0]);
    let moved = stage.driver.run_until(moving);
    assert!(matches!(moved, Err(MoveError::Refused { .. })));
}

/// C6.4.
#[test]
fn moves_are_counted_and_timed() {
    let mut stage = Stage::new(Durability::Synced);
    stage.world.metadata_fault_of(stage.to);
    stage.move_over().unwrap_err();
    let record = stage.move_over().unwrap();
    let metrics = stage
        .driver
        .run_until(stage.engine.begin_stats())
        .unwrap()
        .merged();
    let page = pelton::metrics::shard_page(&[(0, &metrics)]);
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
    let mut is_said = false;
    at_every_step(Durability::Synced, |mut stage, _moving| {
        let all = stage
            .driver
            .run_until(stage.engine.begin_explain())
            .unwrap();
        let to = stage.to as u32;
        is_said |= all.iter().any(|it| matches!(it.reasons[0].why, Why::Moving { to: said, phase: "storing", .. } if said == to));
    });
    assert!(is_said);
}

#[test]
fn what_a_handler_forwards_to_a_third_shard_keeps_its_order_whether_it_moves_or_not() {
    for (stall, moves) in [(50 * MS, true), (3_000 * MS, false)] {
        let mut stage = Stage::new(Durability::Memory);
        let (engine, driver) = (&stage.engine, &mut stage.driver);
        let mut topics = (0..).map(|i| {
            driver
                .run_until(engine.topic(format!("{i}")).begin())
                .unwrap()
        });
        let third = (stage.to + 1) % 3;
        let sink = topics.find(|it| it.shard() == third).unwrap();
        stage.consumer = driver.run_until(sink.subscribe("s").begin()).unwrap();
        let mut sink = driver.run_until(sink.begin_forwarder()).unwrap();
        let handler = stage.topic.subscribe("h").begin_handler(move |entry| {
            entry.forward_entry(&mut sink).unwrap();
            Verdict::Ack
        });
        let _guard = driver.run_until(handler).unwrap();
        stage.world.stall(third, stall);
        (0..40).for_each(|number| drop(stage.send(number)));
        stage.driver.run_for(10 * MS);
        let moving = stage.begin_move();
        stage.driver.run_for(10 * MS);
        (40..80).for_each(|number| drop(stage.send(number)));
        stage.driver.run_for(stall);
        assert_eq!(stage.receive(), Vec::from_iter(0..80));
        assert_eq!(within(&mut stage.driver, moving).is_ok(), moves);
    }
}

/// D50 and D52.
#[test]
fn limits_of_the_engine_and_of_a_topic_hold_while_it_goes_round() {
    let rate = DispatchRate::messages_per_second(100);
    // Of each shard a lease of 20 ms, and an entry.
    for (of_engine, slack) in [(false, 1), (true, 3 * (2 + 1))] {
        let mut stage = Stage::new(Durability::Synced);
        if of_engine {
            within(
                &mut stage.driver,
                stage.engine.begin_set_dispatch_rate(rate),
            )
            .unwrap();
        } else {
            let policy = Policy {
                dispatch_rate: rate,
                ..Policy::default()
            };
            within(&mut stage.driver, stage.topic.begin_set_policy(&policy)).unwrap();
        }
        let (start_ns, mut count) = (stage.engine.clock().now_ns(), 0);
        (0..900).for_each(|_| drop(stage.send(0)));
        for _ in 0..30 {
            stage.move_over().unwrap();
            stage.to = (stage.to + 1) % 3;
            count += stage.receive().len() as u64;
            let due = 100 + (stage.engine.clock().now_ns() - start_ns) / 10_000_000;
            assert!(count.abs_diff(due) <= slack, "{count} of {due}");
        }
    }
}
