//! The rate of each key.

use std::time::Duration;

use pelton::Delivery;
use pelton::Durability::Memory;
use pelton::diagnostics::Why;
use pelton::policy::DispatchRate;

use super::{SECOND, Scene, words};
use crate::fixture::Fixture;

fn limited(concurrency: usize, rate: DispatchRate) -> Scene {
    Scene::open(Fixture::new(Memory), |it| {
        it.key_concurrency(concurrency).key_rate(rate)
    })
}

fn hourly(messages: i64) -> DispatchRate {
    DispatchRate {
        messages,
        period_s: 3_600,
        ..DispatchRate::default()
    }
}

#[test]
fn each_key_starts_its_burst_and_then_exactly_its_rate() {
    let mut scene = limited(4, DispatchRate::messages_per_second(10));
    let clock = scene.f.engine.clock();
    let start_ns = clock.now_ns();
    scene.flood(330, 1, |it| (it % 3).to_string());
    let mut starts = [0_u64; 3];
    for _ in 0..330 {
        let count = &mut starts[scene.run(1).parse::<usize>().unwrap() % 3];
        *count += 1;
        let due_ms = count.saturating_sub(10) * 100;
        let at_ms = (clock.now_ns() - start_ns) / 1_000_000;
        assert!(
            (due_ms..due_ms + 10).contains(&at_ms),
            "start {count} is at {at_ms} ms"
        );
    }
    let metrics = scene
        .f
        .driver
        .run_until(scene.f.engine.begin_metrics())
        .unwrap();
    let keys = metrics
        .subscription("t", "s")
        .and_then(|it| it.keyed_pool)
        .unwrap();
    assert_eq!(
        (keys.throttle_events, keys.waiting_keys, keys.queued_jobs),
        (300, 0, 0)
    );
    assert!(
        (29_900_000..30_100_000).contains(&keys.throttled_us),
        "{keys:?}"
    );
    let series = r#"key_throttle_events_total{topic="t",subscription="s"} 300"#;
    assert!(metrics.to_prometheus().contains(series));
}

#[test]
fn retries_count_and_other_jobs_go_on() {
    let mut scene = limited(1, hourly(2));
    scene.send("a1 a2");
    (0..2).for_each(|_| scene.next().nack_after(Duration::ZERO));
    scene.send("b1 -1");
    assert_eq!(words(&scene.start()), "b1 -1");
    let whys = scene.whys();
    assert!(
        matches!(&whys[0], Why::KeyRateLimited { key: Some(key), waiting: 2, .. } if key == "a"),
        "{whys:?}"
    );
}

#[test]
fn the_rate_applies_to_jobs_without_a_key_only_if_keys_keep_their_order() {
    let mut scene = limited(2, hourly(1));
    scene.send("-1 -2 -3");
    assert_eq!(words(&scene.start()), "-1 -2 -3");

    let mut scene = limited(1, hourly(2));
    scene.send("-1 -2 -3");
    (0..2).for_each(|_| scene.next().ack());
    assert_eq!(words(&scene.start()), "");
}

#[test]
fn offers_that_never_start_get_their_tokens_back() {
    let mut scene = limited(2, hourly(3));
    for position in scene.send(&["a0"; 30].join(" ")) {
        scene.cancel(position);
    }
    scene.send("a1 a2 a3 a4");
    for expected in ["a1 a2", "a3", ""] {
        let started = scene.start();
        assert_eq!(words(&started), expected);
        started.into_iter().for_each(Delivery::ack);
    }
}

#[test]
fn a_rate_in_bytes_lets_one_job_overdraw_it() {
    let mut scene = limited(10, DispatchRate::bytes_per_second(1_000));
    scene.flood(3, 2_500, |_| "a".into());
    for expected in ["0", "", "1", ""] {
        assert_eq!(words(&scene.start()), expected);
        scene.f.driver.run_for(SECOND);
    }
}
