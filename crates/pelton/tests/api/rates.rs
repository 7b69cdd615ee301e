//! Rate limits. Periods are an hour long, so no token is refilled during a test.

use pelton::diagnostics::{LimitScope, LimitUnit, Why};
use pelton::error::ErrorKind;
use pelton::policy::DispatchRate;
use pelton::{Consumer, Engine, Policy, Producer};
use pelton_shard::broker::update;

use crate::common::{LONG, eventually, memory, receive, small, some_turns, stats_of, subscribed};
use crate::failed::Failed;

fn an_hour(messages: i64) -> DispatchRate {
    DispatchRate {
        messages,
        period_s: 3_600,
        ..DispatchRate::default()
    }
}

fn send(producer: &mut Producer, messages: u8) {
    for number in 0..messages {
        producer.send([number]).unwrap();
    }
    producer.flush().unwrap();
}

fn reasons(engine: &Engine) -> Vec<Why> {
    let all = engine.explain().unwrap();
    let reasons = all.into_iter().flat_map(|one| one.reasons);
    reasons.map(|reason| reason.why).collect()
}

#[test]
fn limits_of_a_topic_and_of_one_subscription_hold_until_they_are_lifted() {
    let engine = memory();
    let (topic, mut all) = subscribed(&engine, "t", "all");
    let (_, mut few) = subscribed(&engine, "t", "few");
    let mut producer = topic.producer().open().unwrap();
    let policy = update!(Policy {
        dispatch_rate: an_hour(20),
        ..Policy::default()
    });
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    topic
        .set_subscription_dispatch_rate("few", Some(an_hour(5)))
        .unwrap();
    // Send in two parts, because the split of the topic's last tokens depends on turn boundaries.
    send(&mut producer, 5);
    receive(&mut few, 5);
    // The first throttled pass counts the withheld messages, so it must see all of them.
    let paused = update!(Policy {
        dispatch_paused: true,
        ..policy.clone()
    });
    topic.update_policy(|it| it.clone_from(&paused)).unwrap();
    send(&mut producer, 25);
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    receive(&mut all, 15);
    some_turns(&engine);
    let (all_stats, few_stats) = (stats_of(&engine, "t", "all"), stats_of(&engine, "t", "few"));
    assert_eq!(
        (all_stats.delivered_messages, few_stats.delivered_messages),
        (15, 5)
    );
    assert_eq!(few_stats.dispatch_rate, Some(an_hour(5)));
    assert!(few_stats.throttled.withheld_messages >= 25);
    let whose = |why: &Why| match why {
        Why::RateLimited { scope, unit, .. } => Some((*scope, *unit)),
        _ => None,
    };
    let limited: Vec<_> = reasons(&engine).iter().filter_map(whose).collect();
    assert!(
        limited.contains(&(LimitScope::Topic, LimitUnit::Messages)),
        "{limited:?}"
    );

    topic.update_policy(|it| *it = Policy::default()).unwrap();
    receive(&mut all, 15);
    some_turns(&engine);
    assert_eq!(stats_of(&engine, "t", "few").delivered_messages, 5);
    topic.set_subscription_dispatch_rate("few", None).unwrap();
    receive(&mut few, 25);
    let unknown = topic.set_subscription_dispatch_rate("none", None);
    assert!(
        unknown.failed_with(ErrorKind::NotFound, "not found"),
        "{unknown:?}"
    );
}

/// One shard may lease all tokens, but together they must not exceed the limit.
#[test]
fn the_engine_limit_spans_shards_and_survives_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let open = || small(directory.path()).shards(2).open().unwrap();
    let engine = open();
    engine.set_dispatch_rate(an_hour(8)).unwrap();
    engine.shutdown(LONG);
    let engine = open();
    let mut topics: Vec<(String, Producer, Consumer)> = Vec::new();
    for number in 0.. {
        let name = format!("t{number}");
        let topic = engine.topic(&name).durability(pelton::Durability::Memory);
        let topic = topic.open().unwrap();
        if topic.shard() == topics.len() {
            let consumer = topic.subscribe("s").open().unwrap();
            topics.push((name, topic.producer().open().unwrap(), consumer));
        }
        if topics.len() == 2 {
            break;
        }
    }
    for (_, producer, _) in &mut topics {
        send(producer, 20);
    }
    let delivered = |engine: &Engine| -> u64 {
        let of = |(name, ..): &(String, Producer, Consumer)| {
            stats_of(engine, name, "s").delivered_messages
        };
        topics.iter().map(of).sum()
    };
    while delivered(&engine) < 8 {}
    some_turns(&engine);
    assert_eq!(delivered(&engine), 8);
    let waits = reasons(&engine);
    let leases = waits
        .iter()
        .filter(|why| matches!(why, Why::LeaseWait { .. }));
    assert_eq!(leases.count(), 2, "{waits:?}");

    engine.set_dispatch_rate(DispatchRate::default()).unwrap();
    for (name, ..) in &topics {
        eventually(&engine, (name, "s"), |s| s.delivered_messages == 20);
    }
}
