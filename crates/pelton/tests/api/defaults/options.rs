//! An option works, or its call fails.

use std::fmt::{Debug, Display};
use std::time::Duration;

use pelton::Durability::{Memory, NonPersistent};
use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use pelton::consumers::{KeyRange, OnDrop};
use pelton::policy::DispatchRate;
use pelton::stats::Counter;
use pelton::threading::Idle;
use pelton::{Engine, Message, Policy, SubscribeBuilder, Verdict};

use crate::fixture::Fixture;
use crate::snapshot::Stats;

const MS: Duration = Duration::from_millis(1);

#[track_caller]
fn assert_names<T: Debug>(result: Result<T, impl Display>, option: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(option), "{error}");
}

#[test]
fn a_consumer_opens_only_with_the_options_of_its_kind() {
    type Set = fn(SubscribeBuilder) -> SubscribeBuilder;
    let options: [(&str, Set, &[_]); 3] = [
        (
            "key_ranges",
            |it| it.key_ranges([KeyRange { first: 0, last: 9 }]),
            &[KeyShared],
        ),
        (
            "allow_out_of_order_delivery",
            |it| it.allow_out_of_order_delivery(),
            &[KeyShared],
        ),
        (
            "priority_level",
            |it| it.priority_level(1),
            &[Shared, Failover],
        ),
    ];
    for (name, set, kinds) in options {
        for kind in [Exclusive, Failover, Shared, KeyShared] {
            match Fixture::new(Memory).try_join(kind, set) {
                opened if kinds.contains(&kind) => drop(opened.unwrap()),
                refused => assert_names(refused, name),
            }
        }
    }
}

#[test]
fn a_stage_and_a_handler_refuse_manual_permits_and_on_drop() {
    let mut f = Fixture::new(Memory);
    let builder = f.topic.subscribe("s");
    for (name, builder) in [
        ("manual_permits", builder.clone().manual_permits()),
        ("on_drop", builder.on_drop(OnDrop::Nack)),
    ] {
        assert_names(
            f.driver.run_until(builder.clone().exactly_once().begin()),
            name,
        );
        assert_names(
            f.driver
                .run_until(builder.clone().begin_handler(|_| Verdict::Ack)),
            name,
        );
        f.driver.run_until(builder.begin()).unwrap();
    }
}

#[test]
fn a_first_delay_above_the_maximum_is_refused() {
    let mut f = Fixture::new(Memory);
    let opening = f.topic.workers("s").backoff(900 * MS, MS).begin();
    assert_names(f.driver.run_until(opening), "first delay");
    assert_names(
        f.try_join(Shared, |it| it.redelivery_backoff(900 * MS, MS)),
        "first delay",
    );
    f.join(Shared, |it| it.redelivery_backoff(900 * MS, Duration::ZERO));
}

#[test]
fn no_consumer_opens_on_the_compacted_view() {
    let mut f = Fixture::new(Memory);
    let opening = f.topic.subscribe("__compaction").begin();
    assert_names(f.driver.run_until(opening), "compacted view");
}

#[test]
fn a_shared_producer_refuses_an_epoch() {
    let mut f = Fixture::new(Memory);
    let opening = f.topic.producer().topic_epoch(3).begin();
    assert_names(f.driver.run_until(opening), "topic_epoch");
}

#[test]
fn a_rate_without_effect_is_refused_and_the_limit_stays() {
    let limit = DispatchRate::messages_per_second(1);
    let bytes = DispatchRate::bytes_per_second(100);
    for (rate, cause) in [
        (DispatchRate::messages_per_second(0), "the rate is 0"),
        (DispatchRate::bytes_per_second(0), "the rate is 0"),
        (
            DispatchRate {
                burst_messages: Some(10),
                ..bytes
            },
            "burst_messages",
        ),
        (
            DispatchRate {
                burst_bytes: Some(10),
                ..limit
            },
            "burst_bytes",
        ),
        (
            DispatchRate {
                burst_bytes: Some(0),
                ..bytes
            },
            "the burst is 0",
        ),
    ] {
        let mut f = Fixture::new(Memory);
        let mut consumer = f.join(Shared, |it| it);
        let set = |rate| {
            f.topic
                .begin_set_subscription_dispatch_rate("s", Some(rate))
        };
        f.driver.run_until(set(limit)).unwrap();
        assert_names(f.driver.run_until(set(rate)), cause);
        let updating = f.topic.update_policy_async(|it| it.dispatch_rate = rate);
        assert_names(f.driver.run_until(updating), cause);
        assert_names(
            f.driver.run_until(f.engine.begin_set_dispatch_rate(rate)),
            cause,
        );
        assert_names(Engine::in_memory().dispatch_rate(rate).open(), cause);
        f.send("abc");
        assert_eq!(f.read(&mut consumer), "a");
    }
}

#[test]
fn a_non_persistent_topic_refuses_what_needs_a_backlog() {
    let mut f = Fixture::new(NonPersistent);
    assert_names(
        f.try_join(Shared, |it| it.latency_histograms()),
        "latency_histograms",
    );
    assert_names(
        f.try_join(Shared, |it| it.redelivery_backoff(MS, MS)),
        "redelivery_backoff",
    );
    let updating = f.topic.update_policy_async(|it| it.message_ttl_seconds = 5);
    assert_names(f.driver.run_until(updating), "TTL");
    assert_eq!(
        f.driver.run_until(f.topic.begin_policy()),
        Ok(Policy::default())
    );
    let message = Message::new(b"a");
    for message in [message.deliver_after(MS), message.deadline_ms(1)] {
        assert_names(f.producer.send_message(message), "non-persistent");
    }
}

#[test]
fn a_delay_is_not_forwarded_to_a_non_persistent_topic() {
    let mut f = Fixture::new(Memory);
    let out = f.engine.topic("out").durability(NonPersistent).begin();
    let out = f.driver.run_until(out).unwrap();
    let mut to = f.driver.run_until(out.begin_forwarder()).unwrap();
    let opening = f.topic.subscribe("s").exactly_once().begin();
    let mut stage = f.driver.run_until(opening).unwrap();
    f.send("a");
    let entry = f.driver.run_until(stage.recv_async()).unwrap();
    let delayed = Message::new(b"a").deliver_after(MS);
    assert_names(entry.forward(&mut to, delayed), "non-persistent");
}

#[test]
fn an_engine_refuses_the_options_of_another_kind() {
    assert_names(Engine::in_memory().mapped_tail(true).open(), "mapped_tail");
    assert_names(Engine::in_memory().log_bytes(1 << 30).open(), "log_bytes");
    assert_names(Engine::in_memory().idle(Idle::Park).open_driven(), "idle");
}

#[test]
fn reading_statistics_resets_nothing() {
    let mut f = Fixture::new(Memory);
    f.send("abc");
    for _ in 0..2 {
        let stats = f.driver.run_until(f.engine.begin_stats()).unwrap();
        assert_eq!(stats.merged().counters.get(Counter::MessagesIn), 3);
    }
}
