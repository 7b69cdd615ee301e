//! Growth with the number of topics, subscriptions and producer names.

use std::fmt::Debug;

use pelton::threading::Idle;
use pelton::{Builder, Engine, InitialPosition, Message, Pending, SubscriptionKind};

use super::run::{LONG, Run, SMALL, ack, memory_mib, mib, send, subscribe};
use super::served::Served;
use crate::bound::Bound::Resource;

/// The requests that a program with many of them keeps in flight.
const IN_FLIGHT: u64 = 100;
const BURST: u64 = 1_000;

/// Yields the results of `count` requests, [`IN_FLIGHT`] at a time.
fn in_groups<T, E: Debug>(
    count: u64,
    begin: impl Fn(u64) -> Pending<Result<T, E>>,
) -> impl Iterator<Item = Vec<T>> {
    (0..count).step_by(IN_FLIGHT as usize).map(move |first| {
        let group = Vec::from_iter((first..count.min(first + IN_FLIGHT)).map(&begin));
        Vec::from_iter(
            group
                .into_iter()
                .map(|mut it| it.wait_timeout(LONG).unwrap().unwrap()),
        )
    })
}

pub(super) fn topic_handles(run: &Run) {
    check_report(run, run.parked());
}

pub(super) fn memory_topic_handles(run: &Run) {
    let builder = Engine::in_memory().shards(1);
    check_report(run, builder.idle(Idle::Park).waiting(Idle::Park));
}

/// Compares what the topics add to the resident memory with what they add to the engine's report.
fn check_report(run: &Run, builder: Builder) {
    let engine = builder.open().unwrap();
    let used = |name: &str| {
        let mut consumer = subscribe(&engine, name, SubscriptionKind::Exclusive);
        let mut producer = engine
            .topic(name)
            .open()
            .unwrap()
            .producer()
            .open()
            .unwrap();
        send(&mut producer, SMALL, 1);
        ack(&mut consumer, 1);
        (producer, consumer)
    };
    let memory = || {
        (
            memory_mib("RssAnon"),
            mib(engine.memory().unwrap()[0].total()),
        )
    };
    let _warm_up = used("first");
    let before = memory();
    let compare = |prefix: &str| {
        let after = memory();
        let (added, reported) = (after.0 - before.0, after.1 - before.1);
        run.note(&format!("{prefix}added_mib"), added);
        run.note(&format!("{prefix}reported_mib"), reported);
        let error = 100.0 * (reported / added - 1.0).abs();
        run.target(
            &format!("{prefix}report_error_percent"),
            error,
            Resource(25.0),
        );
    };
    let mut handles = run.phase("create", || {
        Vec::from_iter((0..run.size).map(|index| used(&format!("t{index}"))))
    });
    run.target("resident_mib", memory_mib("VmRSS"), Resource(32.0));
    compare("");
    for (producer, consumer) in &mut handles {
        send(producer, SMALL, BURST);
        ack(consumer, BURST);
    }
    compare("burst_");
}

pub(super) fn namespace_policy(run: &Run) {
    let it = Served::start(run);
    let open = |index| {
        it.engine
            .topic(format!("persistent://public/default/t{index}"))
            .begin()
    };
    let topics = run.phase("create", || {
        Vec::from_iter(in_groups(run.size, open).flatten())
    });
    it.phase(run, "set", || {
        it.admin("POST", "namespaces/public/default/messageTTL", "3600")
    });
    for policy in in_groups(run.size, |index| topics[index as usize].begin_policy()).flatten() {
        assert_eq!(policy.message_ttl_seconds, 3_600);
    }
}

pub(super) fn subscriptions(run: &Run) {
    let names = Vec::from_iter((0..run.size).map(|index| format!("s{index}")));
    let engine = run.parked().open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    run.phase("create", || {
        for name in &names {
            topic
                .create_subscription(name, InitialPosition::Latest)
                .unwrap();
        }
    });
    run.phase("use", || {
        send(&mut topic.producer().open().unwrap(), SMALL, 2);
        for name in &names {
            let mut consumer = topic.subscribe(name).open().unwrap();
            ack(&mut consumer, 1);
            consumer.close().unwrap();
        }
    });
    let engine = run.restart(engine);
    let topic = engine.topic("t").open().unwrap();
    let listed = run.phase("list", || topic.subscriptions().unwrap());
    assert_eq!(listed.len(), names.len());
    assert!(listed.iter().all(|it| it.backlog_entries == 1));
    run.phase("delete", || {
        names.iter().for_each(|it| topic.unsubscribe(it).unwrap())
    });
    assert!(topic.subscriptions().unwrap().is_empty());
}

pub(super) fn producer_names(run: &Run) {
    let engine = run.parked().open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    topic
        .update_policy(|it| it.deduplication_enabled = true)
        .unwrap();
    // Otherwise the topic keeps the messages too.
    let _sink = topic.subscribe("s").handler(|_| pelton::Verdict::Ack);
    let limits = pelton::policy::DeduplicationLimits::default();
    topic
        .update_policy(|it| it.deduplication_limits = Some(limits))
        .unwrap();
    run.phase("use", || {
        for mut group in in_groups(run.size, |index| {
            topic.producer().name(format!("p{index}")).begin()
        }) {
            for producer in &mut group {
                producer
                    .send_message(Message::new(SMALL).sequence(7))
                    .unwrap();
            }
            group.into_iter().for_each(|it| it.close().unwrap());
        }
    });
    let engine = run.restart(engine);
    let topic = engine.topic("t").open().unwrap();
    let newest_first = |index| {
        topic
            .producer()
            .name(format!("p{}", run.size - 1 - index))
            .begin()
    };
    let producers = in_groups(run.size, newest_first).flatten();
    let is_known = Vec::from_iter(producers.map(|it| it.last_sequence() == Some(7)));
    // The order within a group is not fixed.
    assert!(
        is_known
            .iter()
            .take(10_000 - IN_FLIGHT as usize)
            .all(|it| *it)
    );
    run.target(
        "names_kept",
        is_known.iter().filter(|it| **it).count() as f64,
        Resource(10_000.0),
    );
}
