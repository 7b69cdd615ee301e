//! Options that have no effect in some combination, and get a warning there.

use std::time::Duration;

use pelton::Durability::{Memory, NonPersistent};
use pelton::SubscriptionKind::Shared;
use pelton::{Delivery, DispatchRate, Durability, Engine, Idle, Message, OnDrop, Policy, Verdict};

use crate::fixture::Fixture;
use crate::silent_losses::{assert_logged, logged};

const MS: Duration = Duration::from_millis(1);

/// Checks that `work` logs one `option_ignored` for each of these words, and nothing else.
#[track_caller]
fn assert_ignores(durability: Durability, options: &[&str], work: impl FnOnce(&mut Fixture)) {
    let lines = logged(|| {
        let mut f = Fixture::new(durability);
        work(&mut f);
        f.run_briefly();
    });
    assert_lines(&lines, options);
}

#[track_caller]
fn assert_lines(lines: &[String], options: &[&str]) {
    let expected = Vec::from_iter(options.iter().map(|&it| ["option_ignored", it]));
    assert_logged(lines, &Vec::from_iter(expected.iter().map(|it| &it[..])));
}

#[test]
fn a_stage_and_a_handler_warn_of_manual_permits_and_on_drop() {
    let options = ["manual_permits", "on_drop"];
    let builder = |f: &Fixture| {
        f.topic
            .subscribe("s")
            .manual_permits()
            .on_drop(OnDrop::Nack)
    };
    assert_ignores(Memory, &options, |f| {
        let mut stage = f
            .driver
            .run_until(builder(f).exactly_once().begin())
            .unwrap();
        f.send("a");
        f.driver.run_until(stage.recv_async()).unwrap().ack();
    });
    assert_ignores(Memory, &options, |f| {
        let opening = builder(f).begin_handler(|_| Verdict::Ack);
        drop(f.driver.run_until(opening).unwrap());
    });
    assert_ignores(Memory, &[], |f| {
        drop(f.driver.run_until(builder(f).begin()))
    });
}

#[test]
fn a_first_delay_above_the_maximum_is_warned_of() {
    for (first, max, expected) in [(900, 1, &["first delay"][..]), (1, 900, &[]), (900, 0, &[])] {
        assert_ignores(Memory, expected, |f| {
            let opening = f.topic.workers("s").backoff(first * MS, max * MS).begin();
            drop(f.driver.run_until(opening).unwrap());
        });
        assert_ignores(Memory, expected, |f| {
            f.join(Shared, |it| it.redelivery_backoff(first * MS, max * MS));
        });
    }
}

#[test]
fn a_shared_producer_warns_of_an_epoch() {
    assert_ignores(Memory, &["topic_epoch"], |f| {
        let opening = f.topic.producer().topic_epoch(3).begin();
        f.driver.run_until(opening).unwrap();
    });
}

#[test]
fn policies_and_rates_warn_of_values_without_effect() {
    let mut policy = Policy {
        message_ttl_seconds: 5,
        dispatch_rate: DispatchRate {
            burst_messages: Some(10),
            ..DispatchRate::bytes_per_second(100)
        },
        ..Policy::default()
    };
    policy.redelivery_backoff.initial_ms = 300_000;
    assert_ignores(
        NonPersistent,
        &["initial_ms", "TTL", "burst_messages"],
        |f| {
            f.driver
                .run_until(f.topic.update_policy_async(|it| it.clone_from(&policy)))
                .unwrap();
        },
    );
    assert_ignores(Memory, &["initial_ms", "burst_messages"], |f| {
        let updating = f.topic.update_policy_async(|it| *it = policy.clone());
        f.driver.run_until(updating).unwrap();
    });
    let rate = DispatchRate {
        relative_to_publish_rate: true,
        burst_messages: Some(0),
        ..DispatchRate::messages_per_second(100)
    };
    assert_ignores(Memory, &["relative_to_publish_rate", "a burst of 0"], |f| {
        f.driver
            .run_until(f.engine.begin_set_dispatch_rate(rate))
            .unwrap();
    });
}

#[test]
fn a_rate_of_zero_is_warned_of_and_the_default_is_not() {
    for (rate, expected) in [
        (DispatchRate::messages_per_second(0), &["a rate of 0"][..]),
        (DispatchRate::bytes_per_second(0), &["a rate of 0"]),
        (DispatchRate::messages_per_second(-1), &[]),
        (DispatchRate::default(), &[]),
    ] {
        assert_ignores(Memory, expected, |f| {
            let mut consumer = f.join(Shared, |it| it);
            let setting = (f.topic).begin_set_subscription_dispatch_rate("s", Some(rate));
            f.driver.run_until(setting).unwrap();
            f.send("abc");
            let all = f.take(&mut consumer);
            assert_eq!(all.len(), 3);
            all.into_iter().for_each(Delivery::ack);
        });
        assert_ignores(Memory, expected, |f| {
            let updating = f.topic.update_policy_async(|it| it.dispatch_rate = rate);
            f.driver.run_until(updating).unwrap();
        });
        assert_ignores(Memory, expected, |f| {
            let setting = f.engine.begin_set_dispatch_rate(rate);
            f.driver.run_until(setting).unwrap();
        });
    }
}

#[test]
fn times_that_a_topic_cannot_honour_are_warned_of() {
    let send = |f: &mut Fixture, message: Message<'_>| {
        let mut producer = f.driver.run_until(f.topic.producer().begin()).unwrap();
        f.driver
            .run_until(producer.send_message(message).unwrap())
            .unwrap();
    };
    assert_ignores(NonPersistent, &["delivery times"], |f| {
        let _consumer = f.join(Shared, |it| it);
        send(f, Message::new(b"a").deliver_after(900 * MS));
    });
}

#[test]
fn an_engine_warns_of_options_for_another_kind() {
    let builder = || Engine::in_memory().mapped_tail(true).log_bytes(1 << 30);
    let lines = logged(|| drop(builder().idle(Idle::Park).open().unwrap()));
    assert_lines(&lines, &["mapped_tail", "log_bytes"]);
    let lines = logged(|| drop(Engine::in_memory().idle(Idle::Park).open_driven().unwrap()));
    assert_lines(&lines, &["idle"]);
}
