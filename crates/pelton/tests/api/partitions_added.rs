//! What added partitions inherit, and how open handles treat them.

use std::task::{Context, Waker};
use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::{
    Consumer, Durability, Engine, InitialPosition, Message, RecvError, SubscriptionKind, Topic,
};

use crate::common::{LONG, Wakes, memory, small, stats_of};
use crate::failed::Failed;
use crate::first_message::FirstMessage;

/// Sends the numbers below 40 round-robin.
fn send_40(topic: &Topic) {
    let sender = topic.sender().open().unwrap();
    for n in 0..40 {
        sender.send(Message::new(&[n])).unwrap();
    }
    sender.flush().unwrap();
}

fn assert_receives_40(consumer: &mut Consumer) {
    let mut received = Vec::from_iter((0..40).map(|_| {
        let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
        let n = delivery.payload()[0];
        delivery.ack();
        n
    }));
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(0..40));
}

#[test]
fn a_blocked_consumer_receives_from_new_partitions() {
    let dir = tempfile::tempdir().unwrap();
    let engine = small(dir.path()).shards(2).open().unwrap();
    let topic = engine.topic("t").open_partitioned(2).unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    std::thread::scope(|scope| {
        let blocked = scope.spawn(|| consumer.recv_timeout(LONG).unwrap().unwrap());
        let raised = engine
            .topic("public/default/t")
            .open_partitioned(4)
            .unwrap();
        let mut last = raised.partitions()[3].producer().open().unwrap();
        last.send("new").unwrap();
        let delivery = blocked.join().unwrap();
        let partition = delivery.partition();
        assert_eq!((partition, delivery.payload()), (3, &b"new"[..]));
        delivery.ack();
        send_40(&raised);
    });
    assert_receives_40(&mut consumer);
    consumer.close().unwrap();
}

#[test]
fn a_consumer_that_is_not_polled_misses_nothing_even_if_nothing_is_retained() {
    for durability in [Durability::Memory, Durability::NonPersistent] {
        let engine = Engine::in_memory().shards(2).open().unwrap();
        let open = |count| {
            engine
                .topic("t")
                .durability(durability)
                .open_partitioned(count)
        };
        let topic = open(2).unwrap();
        let mut consumer = topic.subscribe("s").non_durable().open().unwrap();
        open(3).unwrap();
        send_40(&open(4).unwrap());
        assert_receives_40(&mut consumer);
    }
}

#[test]
fn a_raise_wakes_a_task_and_needs_only_try_recv() {
    let (engine, mut driver) = Engine::simulated(1).open_with_shards(2).unwrap();
    let topic = driver.run_until(engine.topic("t").begin_partitioned(1));
    let topic = topic.unwrap();
    let [mut polled, mut tried] =
        ["a", "b"].map(|name| driver.run_until(topic.subscribe(name).begin()).unwrap());
    let wakes = std::sync::Arc::new(Wakes::default());
    let waker = Waker::from(wakes.clone());
    let mut context = Context::from_waker(&waker);
    assert!(polled.poll_recv(&mut context).is_pending());

    let raised = driver.run_until(engine.topic("t").begin_partitioned(2));
    let producer = raised.unwrap().partitions()[1].producer().begin();
    let mut producer = driver.run_until(producer).unwrap();
    driver
        .run_until(producer.send_batch(["x", "y"]).unwrap())
        .unwrap();
    driver.run_for(Duration::from_secs(1));

    assert!(wakes.take() > 0);
    assert_eq!(
        driver.run_until(polled.recv_async()).unwrap().partition(),
        1
    );
    for payload in [b"x", b"y"] {
        let message = tried.try_recv_message().unwrap().unwrap();
        let partition = message.partition();
        assert_eq!((partition, message.payload()), (1, &payload[..]));
        message.ack();
    }
}

#[test]
fn a_new_partition_is_read_with_the_options_of_the_consumer() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(1).unwrap();
    let name = String::from("borrowed");
    let mut consumer = topic
        .subscribe("s")
        .name(&name)
        .kind(SubscriptionKind::Shared)
        .manual_permits()
        .open()
        .unwrap();
    let raised = engine.topic("t").open_partitioned(2).unwrap();
    let new = &raised.partitions()[1];
    let exclusive = new.subscribe("s").open();
    assert!(exclusive.failed_with(ErrorKind::Busy, "kind(SubscriptionKind::"));
    new.producer().open().unwrap().send("x").unwrap();
    let added = &mut consumer.partitions()[1];
    assert_eq!((added.name(), added.permits()), ("borrowed", 0));
    added.grant(1).unwrap();
    assert_eq!(consumer.recv_timeout(LONG).unwrap().unwrap().partition(), 1);
}

#[test]
fn an_old_handle_keeps_its_routing_and_reaches_all_partitions_otherwise() {
    let engine = memory();
    let old = engine.topic("t").open_partitioned(2).unwrap();
    let sender = old.sender().open().unwrap();
    let raised = engine.topic("t").open_partitioned(4).unwrap();
    assert_eq!(
        (old.partition_of(b"key-0"), raised.partition_of(b"key-0")),
        (1, 3)
    );
    sender.store(Message::from("routed").key(b"key-0")).unwrap();
    let mut routed = raised.partitions()[1].subscribe("s").open().unwrap();
    routed.recv_timeout(LONG).unwrap().unwrap().ack();
    routed.close().unwrap();
    raised.partitions()[1].unsubscribe("s").unwrap();

    old.update_policy(|it| it.message_ttl_seconds = 600)
        .unwrap();
    old.create_subscription("other", InitialPosition::Latest)
        .unwrap();
    let last = &raised.partitions()[3];
    assert_eq!(last.policy().unwrap().message_ttl_seconds, 600);
    assert_eq!(last.subscriptions().unwrap().len(), 1);
    let mut consumer = old.subscribe("s").open().unwrap();
    send_40(&raised);
    assert_receives_40(&mut consumer);
}

#[test]
fn consumers_that_open_during_a_raise_get_every_partition_once() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    for round in 0..20 {
        let open = |count| engine.topic(format!("t{round}")).open_partitioned(count);
        let topic = open(2).unwrap();
        let (mut consumer, raised) = std::thread::scope(|scope| {
            let raises = [(); 2].map(|()| scope.spawn(|| open(8).unwrap()));
            let consumer = topic.subscribe("s").open().unwrap();
            (consumer, raises.map(|it| it.join().unwrap()))
        });
        send_40(&raised[0]);
        assert_receives_40(&mut consumer);
        assert_eq!(consumer.partitions().len(), 8);
    }
}

#[test]
fn a_partition_that_cannot_be_followed_fails_every_receive() {
    let engine = memory();
    let stray = engine.topic("t-partition-2").open().unwrap();
    let _rival = stray.subscribe("s").open().unwrap();
    let topic = engine.topic("t").open_partitioned(1).unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    engine.topic("t").open_partitioned(3).unwrap();
    for _ in 0..2 {
        let error = consumer.recv_timeout(LONG).unwrap_err();
        assert!(matches!(error, RecvError::NewPartition { .. }));
        assert!(error.to_string().contains("t-partition-2"), "{error}");
    }
}

#[test]
fn a_partition_never_exists_without_the_policy_and_the_subscriptions() {
    let mut counts = Vec::new();
    for seed in 0.. {
        let world = Engine::simulated(seed);
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let topic = driver.run_until(engine.topic("t").begin_partitioned(1));
        let topic = topic.unwrap();
        let update = topic.update_policy_async(|it| it.deduplication_enabled = true);
        driver.run_until(update).unwrap();
        let subscription = topic.begin_create_subscription("s", InitialPosition::Latest);
        driver.run_until(subscription).unwrap();
        drop(engine.topic("t").begin_partitioned(3));
        driver.run_for(Duration::from_micros(100 * seed));
        world.cut_power(driver);

        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let count = driver.run_until(engine.topic("t").begin_partition_count());
        let count = count.unwrap();
        let topic = driver.run_until(engine.topic("t").begin_partitioned(count));
        for partition in topic.unwrap().partitions() {
            let policy = driver.run_until(partition.begin_policy()).unwrap();
            assert!(policy.deduplication_enabled, "seed {seed}");
            let subscriptions = driver.run_until(partition.begin_subscriptions());
            assert_eq!(subscriptions.unwrap().len(), 1, "seed {seed}");
        }
        counts.push(count);
        if count == 3 && counts.contains(&2) {
            break;
        }
        assert!(seed < 1_000, "{counts:?}");
    }
}

#[test]
fn new_partitions_get_the_policy_of_the_topic_and_not_that_of_a_later_partition() {
    let engine = memory();
    let stray = engine.topic("t-partition-3").open().unwrap();
    let topic = engine.topic("t").open_partitioned(2).unwrap();
    topic
        .update_policy(|it| it.message_ttl_seconds = 600)
        .unwrap();
    let policy = topic.partitions()[0].policy().unwrap();
    let second = &topic.partitions()[1];
    second
        .update_policy(|it| it.deduplication_enabled = true)
        .unwrap();
    let raised = engine.topic("t").open_partitioned(4).unwrap();
    assert_eq!(raised.partitions()[2].policy().unwrap(), policy);
    assert_eq!(stray.policy().unwrap(), policy);
    assert!(second.policy().unwrap().deduplication_enabled);
}

#[test]
fn no_partition_gets_another_durability() {
    let engine = memory();
    engine.topic("t").open_partitioned(2).unwrap();
    engine.delete_topic("t-partition-0").unwrap();
    let other = |name| engine.topic(name).durability(Durability::NonPersistent);
    let by_name = other("t-partition-0").open().unwrap_err();
    for error in [by_name, other("t").open_partitioned(3).unwrap_err()] {
        assert!(error.failed_with(ErrorKind::Conflict, "it has durability"));
    }
    assert_eq!(engine.topics().unwrap().len(), 1);
}

#[test]
fn new_and_recreated_partitions_get_the_rate_and_pause_that_all_others_have() {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine.topic("t").open_partitioned(2).unwrap();
    for name in ["all", "one"] {
        drop(topic.subscribe(name).open().unwrap());
    }
    let rate = Some(pelton::policy::DispatchRate::messages_per_second(7));
    for (index, name) in [(0, "all"), (1, "all"), (1, "one")] {
        let partition = &topic.partitions()[index];
        partition.set_paused(name, true).unwrap();
        partition
            .set_subscription_dispatch_rate(name, rate)
            .unwrap();
    }
    let check = |partition: &pelton::Topic| {
        let stats = ["all", "one"].map(|name| stats_of(&engine, partition.name(), name));
        let settings = stats.map(|it| (it.paused, it.dispatch_rate));
        assert_eq!(settings, [(true, rate), (false, None)]);
    };
    check(&engine.topic("t").open_partitioned(3).unwrap().partitions()[2]);
    engine.delete_topic("t-partition-0").unwrap();
    check(&engine.topic("t-partition-0").open().unwrap());
}
