//! A subscription has the series of the features that it uses, and few while it is idle.

use std::collections::BTreeSet;
use std::time::Duration;

use pelton::SubscriptionKind::Shared;
use pelton::policy::DispatchRate;
use pelton::{Durability, Message};

use crate::fixture::Fixture;

/// Returns the lines of the subscription "s" and its consumers, without the labels that name it.
fn series(f: &mut Fixture) -> BTreeSet<String> {
    let metrics = f.driver.run_until(f.engine.begin_metrics()).unwrap();
    let (page, labels) = (metrics.to_prometheus(), r#"topic="t",subscription="s""#);
    let own = page.lines().filter(|it| it.contains(labels));
    own.map(|it| it.replace(labels, "")).collect()
}

fn containing(f: &mut Fixture, part: &str) -> Vec<String> {
    Vec::from_iter(series(f).into_iter().filter(|it| it.contains(part)))
}

#[track_caller]
fn assert_idle(f: &mut Fixture) {
    f.driver.run_for(Duration::from_secs(1));
    let all = series(f);
    assert!(all.len() <= 20, "{all:#?}");
    for name in [
        "pulsar_subscription_back_log",
        "pulsar_subscription_back_log_no_delayed",
        "pelton_subscription_dead_letters_total",
        "pelton_subscription_failed_attempts_total",
        "pelton_subscription_oldest_due_age_seconds",
        "pelton_subscription_running_jobs",
    ] {
        assert!(all.contains(&format!("{name}{{}} 0")), "{name}: {all:#?}");
    }
}

#[test]
fn an_idle_subscription_has_at_most_20_series_before_and_after_its_messages() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut f = Fixture::new(durability);
        let mut consumer = f.join(Shared, |it| it.window(2));
        assert_idle(&mut f);
        f.send("abcdefgh");
        (0..8).for_each(|_| f.next(&mut consumer).unwrap().ack());
        assert_idle(&mut f);
        drop(consumer);
        assert_idle(&mut f);
        let count = containing(&mut f, "consumers_count");
        assert_eq!(count, ["pulsar_subscription_consumers_count{} 0"]);

        let pool = f.topic.subscribe("s").begin_shared();
        let mut worker = f.driver.run_until(pool).unwrap();
        f.send("a");
        f.driver.run_until(worker.recv_async()).unwrap().ack();
        assert_idle(&mut f);
    }
}

#[test]
fn a_rate_limit_has_its_series_from_when_it_is_set_and_keeps_those_that_have_counted() {
    let mut f = Fixture::new(Durability::Memory);
    let mut consumer = f.join(Shared, |it| it);
    assert_eq!(containing(&mut f, "throttled"), [""; 0]);
    let set_rate = |f: &mut Fixture, rate| {
        let set = f.topic.begin_set_subscription_dispatch_rate("s", rate);
        f.driver.run_until(set).unwrap();
    };
    set_rate(&mut f, Some(DispatchRate::messages_per_second(1)));
    let at_first = containing(&mut f, "throttled");
    assert_eq!(
        at_first,
        [
            r#"pelton_subscription_dispatch_throttled_seconds_total{,reason="subscription",unit="msg"} 0.000000000"#,
            "pulsar_subscription_dispatch_throttled_bytes{} 0",
            r#"pulsar_subscription_dispatch_throttled_msg_events{,reason="subscription"} 0"#,
            "pulsar_subscription_dispatch_throttled_msgs{} 0",
        ]
    );
    f.send("abc");
    for _ in 0..3 {
        f.driver.run_until(consumer.recv_async()).unwrap().ack();
    }
    set_rate(&mut f, None);
    let later = containing(&mut f, "throttled");
    assert_eq!(later.len(), at_first.len(), "{later:#?}");
    assert!(later.iter().all(|it| !at_first.contains(it)), "{later:#?}");

    let set = (f.engine).begin_set_dispatch_rate(DispatchRate::messages_per_second(1_000));
    f.driver.run_until(set).unwrap();
    assert_eq!(containing(&mut f, r#"reason="broker""#).len(), 2);
}

#[test]
fn the_series_that_are_left_out_at_0_appear_with_a_value() {
    let mut f = Fixture::new(Durability::Memory);
    let update = (f.topic).update_policy_async(|it| {
        it.max_unacked_messages_per_consumer = 2;
        it.max_unacked_messages_per_subscription = 2;
    });
    f.driver.run_until(update).unwrap();
    let mut consumer = f.join(Shared, |it| it);
    let later = Message::new("later").deliver_after(Duration::from_secs(3_600));
    f.producer.send_message(later).unwrap();
    f.send_batch("ab");
    f.send("c");
    let held = f.take(&mut consumer);
    let mut all = series(&mut f);
    drop((consumer, held));
    f.run_briefly();
    all.extend(series(&mut f));
    for start in [
        "pulsar_subscription_delayed{} 1",
        "pulsar_subscription_unacked_messages{} 2",
        "pulsar_subscription_blocked_on_unacked_messages{} 1",
        "pulsar_subscription_in_replay{} 1",
        "pulsar_subscription_last_consumed_timestamp{",
        "pulsar_consumer_blocked_on_unacked_messages{",
        "pelton_consumer_avg_messages_per_entry{",
        r#"pelton_subscription_wait_seconds_total{,kind="unacked_cap"}"#,
    ] {
        let is_there = all.iter().any(|it| it.starts_with(start));
        assert!(is_there, "{start}: {all:#?}");
    }
}
