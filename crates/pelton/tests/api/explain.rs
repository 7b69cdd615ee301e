//! Explanations for stalled subscriptions.

use std::sync::mpsc;

use pelton::diagnostics::Why;
use pelton::threading::Clock;
use pelton::{Engine, InitialPosition, SubscriptionKind, Verdict};

use crate::common::{LONG, eventually, memory, receive, some_turns, subscribed};
use crate::fixture::Fixture;

/// Distinguishes a consumer without permits from one that has caught up.
#[test]
fn a_full_automatic_window_is_blamed_on_the_consumer_and_not_on_its_permits() {
    let engine = pelton::Engine::in_memory().open().unwrap();
    let topic = engine.topic("orders").open().unwrap();
    let _slow = topic.subscribe("billing").window(4).open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    for _ in 0..10 {
        producer.send("a").unwrap().wait().unwrap();
    }
    eventually(&engine, ("orders", "billing"), |s| {
        s.delivered_messages == 4
    });
    assert_eq!(
        engine.explain().unwrap()[0].to_string(),
        "orders/billing (Exclusive): the consumer is slow: its window of 4 is full"
    );
}

#[test]
fn explain_distinguishes_missing_permits_from_being_caught_up() {
    let engine = memory();
    let topic = engine.topic("orders").open().unwrap();
    let slow = topic
        .subscribe("billing")
        .kind(SubscriptionKind::Shared)
        .initial(InitialPosition::Earliest)
        .name("slow")
        .manual_permits();
    let mut slow = slow.open().unwrap();
    let quick = topic.subscribe("audit").initial(InitialPosition::Earliest);
    let mut quick = quick.open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    producer.send_batch(["a", "b", "c"]).unwrap();
    producer.send("d").unwrap();
    slow.grant(1).unwrap();
    assert_eq!(receive(&mut quick, 2).len(), 2);
    eventually(&engine, ("orders", "billing"), |s| {
        s.delivered_messages == 3
    });
    eventually(&engine, ("orders", "audit"), |s| s.backlog_messages == 0);

    let all = engine.explain().unwrap();
    let of = |name: &str| all.iter().find(|one| one.subscription == name).unwrap();
    let billing = of("billing");
    let owes =
        |why: &Why| matches!(why, Why::NoPermits { consumer, owed: 3, .. } if consumer == "slow");
    assert!(
        billing.reasons.iter().any(|reason| owes(&reason.why)),
        "{billing}"
    );
    assert!(
        billing
            .to_string()
            .contains("consumer slow must ask for 3 more messages"),
        "{billing}"
    );
    let first = &of("audit").first().unwrap().why;
    assert!(
        matches!(first, Why::CaughtUp { position: Some(_) }),
        "{first}"
    );

    slow.grant(3).unwrap();
    eventually(&engine, ("orders", "billing"), |s| {
        s.delivered_messages == 4
    });
    let all = engine.explain().unwrap();
    let billing = all
        .iter()
        .find(|one| one.subscription == "billing")
        .unwrap();
    assert!(
        !billing.reasons.iter().any(|reason| owes(&reason.why)),
        "{billing}"
    );
}

#[test]
fn a_shard_is_behind_while_entries_wait_after_a_long_turn() {
    let (clock, manual_clock) = Clock::manual();
    let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let clock = engine.clock().clone();
    let slow = topic.subscribe("s").begin_handler(move |_| {
        manual_clock.set_ns(clock.now_ns() + 1_000_000);
        Verdict::Ack
    });
    let _slow = driver.run_until(slow).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let receipts: Vec<_> = (0..200).map(|_| producer.send("x").unwrap()).collect();
    driver.run_once();
    let all = driver.run_until(engine.begin_explain()).unwrap();
    let why = &all[0].reasons.last().unwrap().why;
    assert!(
        matches!(
            why,
            Why::ShardBehind {
                turn_us: 5_000..,
                lane_depth: 1..
            }
        ),
        "{why}"
    );
    for receipt in receipts {
        driver.run_until(receipt).unwrap();
    }
    let all = driver.run_until(engine.begin_explain()).unwrap();
    assert!(!format!("{all:?}").contains("ShardBehind"));
}

/// The clock is frozen, so the migration cannot time out while its target is stalled.
#[test]
fn a_topic_is_moving_until_its_new_owner_has_it() {
    let (clock, _hands) = Clock::manual();
    let engine = Engine::in_memory().clock(clock).shards(2).open().unwrap();
    let (topic, _consumer) = subscribed(&engine, "t", "s");
    let mut others = (0..).map(|n| engine.topic(format!("other-{n}")).open().unwrap());
    let other = others.find(|other| other.shard() != topic.shard()).unwrap();
    let neighbor = others.find(|other| other.shard() == topic.shard()).unwrap();
    // Blocks a topic's shard until the result is dropped.
    let stall = |topic: &pelton::Topic| {
        let ((entered, is_in), (go, wait)) = (mpsc::channel(), mpsc::channel::<()>());
        let handler = topic.subscribe("s").handler(move |_| {
            entered.send(()).unwrap();
            let _ = wait.recv();
            Verdict::Ack
        });
        let (handler, mut producer) = (handler.unwrap(), topic.producer().open().unwrap());
        producer.send("x").unwrap();
        is_in.recv_timeout(LONG).unwrap();
        (go, handler, producer)
    };
    let target = stall(&other);
    let to = other.shard() as u32;
    let mut moved = engine.begin_move_topic("t", to, "a test");
    assert!(moved.try_take().is_none());
    // Requests are processed in order, so this reply confirms the previous request.
    topic.last_position("s").unwrap();
    let mut asked = engine.begin_explain();
    assert!(asked.try_take().is_none());
    topic.last_position("s").unwrap();
    // If the move completed now, `explain` would start over and see the topic at rest.
    let source = stall(&neighbor);
    drop(target);
    let all = asked.wait_timeout(LONG).unwrap().unwrap();
    drop(source);
    let moving = Why::Moving {
        to,
        phase: "asking",
        age_us: 0,
    };
    let mut reasons = all
        .iter()
        .filter(|one| one.topic == "t")
        .flat_map(|one| &one.reasons);
    assert!(reasons.any(|reason| reason.why == moving), "{all:?}");
    moved.wait_timeout(LONG).unwrap().unwrap();
    some_turns(&engine);
    assert!(!format!("{:?}", engine.explain()).contains("Moving"));
    // A shutdown of several shards waits for a timer, which this clock would never reach.
    engine.abort();
}

#[test]
fn explain_names_a_consumer_that_holds_the_backlog_beside_idle_ones() {
    let mut f = Fixture::new(pelton::Durability::Memory);
    let join = |f: &mut Fixture, name| f.join(SubscriptionKind::Shared, |it| it.name(name));
    let mut first = join(&mut f, "first");
    f.send_batch("ab");
    let _running = f.next(&mut first).unwrap();
    let other = join(&mut f, "other");
    assert!(
        matches!(f.why(), Why::CaughtUp { .. }),
        "a batch cannot be shared"
    );
    drop(other);
    f.run_briefly();
    f.send("cde");
    assert!(matches!(f.why(), Why::CaughtUp { .. }), "nobody is idle");

    let _idle = ["second", "third"].map(|it| join(&mut f, it));
    let why = f.why();
    assert!(
        matches!(&why, Why::BacklogHeld { consumer, unacked: 5, idle: 2, .. } if consumer == "first"),
        "{why}"
    );
    assert!(why.to_string().contains("open_shared"));
    assert_eq!(f.read(&mut first), "cde");
    assert!(matches!(f.why(), Why::CaughtUp { .. }), "all have started");
}
