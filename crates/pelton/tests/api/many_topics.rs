//! Statistics and explanations of more topics than one turn reports.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use pelton::error::ErrorKind;
use pelton::policy::DispatchRate;
use pelton::{Driver, Engine, Policy};
use pelton_shard::broker::update;

use crate::common::{block_on, small};
use crate::failed::Failed;
use crate::snapshot::Stats;

const TOPICS: usize = 500;

fn names() -> Vec<String> {
    (0..TOPICS).map(|it| format!("t{it:03}")).collect()
}

/// Returns the result and the number of turns that it took.
fn count_turns<T>(driver: &mut Driver, mut request: impl Future<Output = T> + Unpin) -> (T, usize) {
    let mut task = Context::from_waker(Waker::noop());
    for turns in 1..10_000 {
        driver.run_once();
        if let Poll::Ready(result) = Pin::new(&mut request).poll(&mut task) {
            return (result, turns);
        }
    }
    panic!("no result");
}

#[test]
fn a_walk_over_all_topics_takes_many_turns_and_sees_each_once() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    // One entry of ten messages overdraws this limit, and the hour never passes.
    let rate = DispatchRate {
        period_s: 3_600,
        ..DispatchRate::messages_per_second(1)
    };
    let policy = update!(Policy {
        dispatch_rate: rate,
        ..Policy::default()
    });
    let mut consumers = Vec::new();
    for name in names() {
        let topic = driver.run_until(engine.topic(name).begin()).unwrap();
        driver
            .run_until(topic.update_policy_async(|it| it.clone_from(&policy)))
            .unwrap();
        consumers.push(driver.run_until(topic.subscribe("s").begin()).unwrap());
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        driver
            .run_until(producer.send_batch(["x"; 10]).unwrap())
            .unwrap();
        driver.run_until(producer.send("x").unwrap()).unwrap();
    }
    let (stats, turns) = count_turns(&mut driver, engine.begin_stats());
    let broker = &stats.unwrap().shards[0].broker;
    assert_eq!(
        Vec::from_iter(broker.topics.iter().map(|it| it.name.clone())),
        names()
    );
    assert_eq!(broker.tokens[1][0].debt, 9 * TOPICS as u64);
    assert!(turns >= 10, "{turns}");
    let (all, turns) = count_turns(&mut driver, engine.begin_explain());
    assert_eq!(
        Vec::from_iter(all.unwrap().into_iter().map(|it| it.topic)),
        names()
    );
    assert!(turns >= 10, "{turns}");
}

#[test]
fn the_pages_of_several_shards_wake_their_task() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let topics = names()
        .into_iter()
        .map(|name| engine.topic(name).open().unwrap());
    let _consumers = Vec::from_iter(topics.map(|topic| topic.subscribe("s").open().unwrap()));
    let stats = block_on(engine.begin_stats()).unwrap();
    assert!(names().iter().all(|name| stats.topic(name).is_some()));
    let listed = stats.shards.iter().map(|shard| shard.broker.topics.len());
    assert_eq!(listed.sum::<usize>(), TOPICS);
}

#[test]
fn every_shard_reports_its_storage_until_the_engine_closes() {
    let dir = tempfile::tempdir().unwrap();
    let engine = small(dir.path()).shards(2).open().unwrap();
    assert_eq!(engine.storage_stats().unwrap().len(), 2);
    engine.abort();
    let error = engine.storage_stats().unwrap_err();
    assert!(error.failed_with(ErrorKind::Closed, "statistics of shard 0"));
}
