//! The histograms that a subscription can have of its own, on a simulated clock.

use std::time::Duration;

use pelton::SubscriptionKind::Exclusive;
use pelton::threading::Clock;
use pelton::{Driver, Durability, Engine, InitialPosition, Verdict};

use crate::fixture::Fixture;

const MS: u64 = 1_000_000;

/// One subscription's histogram on the page of metrics.
#[derive(Debug, PartialEq)]
struct Series {
    count: u64,
    mean_ms: f64,
}

fn page(engine: &Engine, driver: &mut Driver) -> String {
    while driver.run_once().items > 0 {}
    let metrics = driver.run_until(engine.begin_metrics());
    metrics.unwrap().to_prometheus()
}

fn series(page: &str, family: &str, subscription: &str) -> Option<Series> {
    let [count, seconds] = ["count", "sum"].map(|part| {
        let labels = format!(r#"{{topic="t",subscription="{subscription}"}} "#);
        let prefix = format!("pelton_subscription_{family}_seconds_{part}{labels}");
        let value = page.lines().find_map(|it| it.strip_prefix(&prefix));
        value.map(|it| it.parse::<f64>().unwrap())
    });
    Some(Series {
        count: count? as u64,
        mean_ms: (seconds? * 1e3 / count?).round(),
    })
}

fn expected(count: u64, mean_ms: u32) -> Option<Series> {
    let mean_ms = mean_ms.into();
    Some(Series { count, mean_ms })
}

#[test]
fn every_kind_of_receiver_has_its_own_latency() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut f = Fixture::new(durability);
        let timed = |name: &str| f.topic.subscribe(name).latency_histograms();
        let mut consumer = f.driver.run_until(timed("consumer").begin()).unwrap();
        let mut pool = f.driver.run_until(timed("pool").begin_shared()).unwrap();
        let stage = timed("stage").exactly_once().begin();
        let mut stage = f.driver.run_until(stage).unwrap();
        let handler = timed("handler").begin_handler(|_| Verdict::Ack);
        let _guard = f.driver.run_until(handler).unwrap();
        let plain = f.topic.subscribe("plain").begin_handler(|_| Verdict::Ack);
        let _plain = f.driver.run_until(plain).unwrap();
        for _ in 0..50 {
            f.driver.run_until(f.producer.send("m").unwrap()).unwrap();
            f.driver.run_for(Duration::from_millis(100));
            let (first, second) = (consumer.try_recv().unwrap(), pool.try_recv().unwrap());
            first.unwrap().ack();
            f.driver.run_for(Duration::from_millis(100));
            second.unwrap().ack();
            f.driver.run_for(Duration::from_millis(100));
            stage.try_recv().unwrap().unwrap().ack();
            assert!(stage.try_recv().unwrap().is_none());
            f.driver.run_for(Duration::from_millis(200));
        }
        let page = page(&f.engine, &mut f.driver);
        let of = |family, name| series(&page, family, name).unwrap();
        // The commit of a durable topic takes the same time for all.
        let commit_ms = of("end_to_end", "handler").mean_ms;
        assert!(commit_ms < 20.0, "{commit_ms}");
        for (name, mean_ms) in [
            ("handler", 0.0),
            ("consumer", 100.0),
            ("pool", 200.0),
            ("stage", 300.0),
        ] {
            let found = of("end_to_end", name);
            let is_close = (found.mean_ms - commit_ms - mean_ms).abs() <= 2.0;
            assert!(
                found.count == 50 && is_close,
                "{durability:?}, {name}: {found:?}"
            );
        }
        assert_eq!(series(&page, "ack", "pool"), expected(50, 100));
        assert!((of("delivery", "pool").mean_ms - commit_ms - 100.0).abs() <= 2.0);
        assert_eq!(series(&page, "end_to_end", "plain"), None);
    }
}

#[test]
fn workers_have_their_own_latency() {
    let mut f = Fixture::new(Durability::Memory);
    let workers = f.topic.workers("s").latency_histograms().begin();
    let workers = f.driver.run_until(workers).unwrap();
    f.send("a");
    let (world, stop) = (&f.world, f.world.sleep(Duration::from_secs(1)));
    let run = workers.run_async(stop, |_| {
        let work = world.sleep(Duration::from_millis(40));
        async move {
            work.await;
            std::io::Result::Ok(())
        }
    });
    f.driver.run_until(run).unwrap();
    let page = page(&f.engine, &mut f.driver);
    assert_eq!(series(&page, "ack", "s"), expected(1, 40));
}

#[test]
fn a_fast_subscriber_on_the_fast_path_is_not_mixed_with_a_slow_one() {
    let mut f = Fixture::new(Durability::Memory);
    let mut fast = f.join(Exclusive, |it| it.latency_histograms());
    let slow = f.topic.subscribe("slow").latency_histograms().begin();
    let mut slow = f.driver.run_until(slow).unwrap();
    for _ in 0..20_000 {
        f.producer.send("m").unwrap();
        f.driver.run_for(Duration::from_micros(100));
        fast.try_for_each(10, |_| Verdict::Ack).unwrap();
    }
    let metrics = f.driver.run_until(f.engine.begin_metrics()).unwrap();
    let path = metrics.fast_paths().next().unwrap();
    assert_eq!(path.subscription("s").unwrap().receive_fallback, None);
    for _ in 0..20_000 {
        f.driver.run_until(slow.recv_async()).unwrap().ack();
    }
    f.run_briefly();
    let page = page(&f.engine, &mut f.driver);
    let [fast, slow] = ["s", "slow"].map(|it| series(&page, "end_to_end", it).unwrap());
    assert!(
        fast.mean_ms == 0.0 && (800.0..1_300.0).contains(&slow.mean_ms),
        "{fast:?} {slow:?}"
    );
    for count in [fast.count, slow.count] {
        assert!(count.abs_diff(20_000) < 2_000, "{fast:?} {slow:?}");
    }
}

#[test]
fn a_quiet_topic_is_sampled_in_full_beside_a_busy_one() {
    let (clock, manual) = Clock::manual();
    let builder = Engine::in_memory().clock(clock.clone());
    let (engine, mut driver) = builder.open_driven().unwrap();
    let [quiet, busy] = ["t", "busy"].map(|it| driver.run_until(engine.topic(it).begin()).unwrap());
    let _guards = [
        quiet.subscribe("s").latency_histograms(),
        busy.subscribe("s"),
    ]
    .map(|it| {
        driver
            .run_until(it.begin_handler(|_| Verdict::Ack))
            .unwrap()
    });
    let [mut quiet, mut busy] =
        [quiet, busy].map(|it| driver.run_until(it.producer().begin()).unwrap());
    for number in 0..20_000 {
        manual.set_ns(clock.now_ns() + MS / 100);
        busy.send("m").unwrap();
        if number % 1_000 == 0 {
            quiet.send("m").unwrap();
        }
        while driver.run_once().items > 0 {}
    }
    assert_eq!(
        series(&page(&engine, &mut driver), "end_to_end", "s"),
        expected(20, 0)
    );
}

#[test]
fn histograms_outlast_a_consumer_and_a_move_and_go_with_their_subscription() {
    let world = Engine::simulated(1);
    let (engine, mut driver) = world.open_with_shards(2).unwrap();
    let topic = engine.topic("t").durability(Durability::Memory).begin();
    let topic = driver.run_until(topic).unwrap();
    let (name, label) = (r#"a"} 1\n"#, r#"a\"} 1\\n"#);
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let count = |driver: &mut Driver| {
        series(&page(&engine, driver), "end_to_end", label).map(|it| it.count)
    };
    let subscribe = topic.subscribe(name).initial(InitialPosition::Earliest);
    for (sent, builder) in (1..).zip([subscribe.clone().latency_histograms(), subscribe.clone()]) {
        let mut consumer = driver.run_until(builder.begin()).unwrap();
        driver.run_for(Duration::from_secs(1));
        producer.send("m").unwrap();
        let held = driver.run_until(consumer.recv_async()).unwrap();
        let moved = engine.begin_move_topic("t", 1 - topic.shard() as u32, "test");
        driver.run_until(moved).unwrap();
        held.ack();
        driver.run_until(consumer.close_async()).unwrap();
        assert_eq!(count(&mut driver), Some(sent));
    }
    driver.run_until(topic.begin_unsubscribe(name)).unwrap();
    let _again = driver.run_until(subscribe.begin()).unwrap();
    assert_eq!(count(&mut driver), None);
}
