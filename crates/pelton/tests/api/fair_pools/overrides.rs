//! A rate or a concurrency for one key.

use pelton::error::ErrorKind;

use super::*;

impl Scene {
    fn set_rate(&mut self, key: &str, rate: Option<DispatchRate>) {
        self.ask(|it| it.begin_set_key_rate("s", key, rate));
    }

    fn set_concurrency(&mut self, key: &str, jobs: Option<usize>) {
        self.ask(|it| it.begin_set_key_concurrency("s", key, jobs));
    }
}

#[test]
fn a_key_has_its_own_rate_in_a_pool_without_one() {
    let mut scene = Scene::new(Memory, 4);
    // These jobs are on offer before the change.
    scene.send("a1 a2 a3 a4 b1 b2 b3");
    scene.set_rate("a", Some(hourly(60, 2)));
    let mut started = Vec::from_iter(scene.finish_all().split(' ').map(str::to_owned));
    started.sort();
    assert_eq!(started, ["a1", "a2", "b1", "b2", "b3"]);
    let whys = scene.whys();
    assert!(
        matches!(&whys[0], Why::KeyRateLimited { key: Some(key), has_own_rate: true, .. } if key == "a"),
        "{whys:?}"
    );
    scene.f.driver.run_for(59 * SECOND);
    assert_eq!(scene.finish_all(), "");
    scene.f.driver.run_for(SECOND);
    assert_eq!(scene.finish_all(), "a3");
    scene.set_rate("a", None);
    assert_eq!(scene.finish_all(), "a4");
    let stats = scene.f.stats().keyed_pool.unwrap();
    assert_eq!(
        (stats.override_throttle_events, stats.throttle_events),
        (2, 2)
    );
    assert_eq!(stats.override_throttled_us / 1_000_000, 60);
}

#[test]
fn a_higher_rate_applies_at_once_and_without_a_burst_to_a_waiting_and_to_a_resting_key() {
    let mut scene = Scene::open(Fixture::new(Memory), |it| {
        it.key_concurrency(1).key_rate(hourly(1, 1))
    });
    scene.send("a1 a2 a3 b1");
    assert_eq!(scene.finish_all(), "a1 b1");
    ["a", "b"]
        .into_iter()
        .for_each(|key| scene.set_rate(key, Some(hourly(3_600, 100))));
    scene.send("b2 b3");
    assert_eq!(scene.finish_all(), "");
    scene.f.driver.run_for(SECOND);
    assert_eq!(scene.finish_all(), "a2 b2");
    ["a", "b"]
        .into_iter()
        .for_each(|key| scene.set_rate(key, None));
    scene.f.driver.run_for(60 * SECOND);
    assert_eq!(scene.finish_all(), "");
    assert!(matches!(
        scene.whys()[0],
        Why::KeyRateLimited {
            has_own_rate: false,
            ..
        }
    ));
}

#[test]
fn a_key_runs_as_many_jobs_as_its_own_concurrency() {
    let mut scene = Scene::new(Memory, 1);
    scene.set_concurrency("a", Some(3));
    scene.send("a1 a2 a3 a4 a5 b1 b2");
    let mut running = scene.start();
    assert_eq!(words(&running), "a1 a2 a3 b1");
    let whys = scene.whys();
    assert!(
        whys.iter().any(|it| matches!(
            it,
            Why::KeyBusy {
                own_concurrency: Some(3),
                ..
            }
        )),
        "{whys:?}"
    );
    scene.set_concurrency("a", None);
    running.drain(..2).for_each(Delivery::ack);
    assert_eq!(words(&scene.start()), "");
    running.remove(0).ack();
    assert_eq!(words(&scene.start()), "a4");
}

#[test]
fn a_concurrency_of_one_withdraws_offers_and_restores_the_order() {
    let mut scene = Scene::new(Memory, 3);
    scene.send("a1 a2 a3");
    let [first, second, third] = scene.start().try_into().unwrap();
    third.nack_after(SECOND);
    first.nack_after(2 * SECOND);
    second.nack_after(HOUR);
    scene.send("a4 a5 a6 a7");
    scene.f.driver.run_for(3 * SECOND);
    scene.set_concurrency("a", Some(1));
    assert_eq!(scene.finish_all(), "a1");
    scene.f.driver.run_for(HOUR);
    assert_eq!(scene.finish_all(), "a2 a3 a4 a5 a6 a7");
}

#[test]
fn an_override_that_cannot_work_is_refused_and_changes_nothing() {
    let mut scene = Scene::new(Memory, 1);
    let [first, second] = colliding_keys();
    scene.ask(|it| it.begin_set_key_paused("s", first, true));
    let topic = scene.f.topic.clone();
    let _plain = scene
        .f
        .driver
        .run_until(topic.subscribe("plain").begin())
        .unwrap();
    for (call, kind, cause) in [
        (
            topic.begin_set_key_concurrency("s", "a", Some(0)),
            ErrorKind::Invalid,
            "zero",
        ),
        (
            topic.begin_set_key_rate("s", "a", Some(hourly(0, 1))),
            ErrorKind::Invalid,
            "zero",
        ),
        (
            topic.begin_set_key_paused("s", [0; 65_536], true),
            ErrorKind::Invalid,
            "longer",
        ),
        (
            topic.begin_set_key_paused("typo", "a", true),
            ErrorKind::NotFound,
            "typo",
        ),
        (
            topic.begin_set_key_paused("plain", "a", true),
            ErrorKind::Unsupported,
            "keyed pools",
        ),
        (
            topic.begin_set_key_concurrency("s", second, Some(2)),
            ErrorKind::Conflict,
            first,
        ),
    ] {
        let error = scene.f.driver.run_until(call).unwrap_err();
        assert!(
            error.kind() == kind && error.to_string().contains(cause),
            "{error}"
        );
    }
    // Resuming another key with the same hash must not end the pause.
    scene.ask(|it| it.begin_set_key_paused("s", second, false));
    scene.store(Message::new(first).key(first));
    scene.send("a1");
    assert_eq!(scene.finish_all(), "a1");
}

#[test]
fn overrides_are_counted_and_bounded_and_ended_pauses_make_room() {
    let world = Engine::simulated(1).tracking_bytes(64 << 10);
    let mut scene = Scene::open(Fixture::open(world, Memory), |it| it.key_concurrency(1));
    let pause = |scene: &mut Scene, key: usize| {
        scene.try_ask(|it| it.begin_set_key_paused("s", key.to_string(), 60 * SECOND))
    };
    let tracking = |scene: &mut Scene| {
        let memory = scene.f.driver.run_until(scene.f.engine.begin_memory());
        memory.unwrap()[0].tracking
    };
    let before = tracking(&mut scene);
    let (count, error) = (0..)
        .find_map(|it| Some((it, pause(&mut scene, it).err()?)))
        .unwrap();
    assert_eq!(error.kind(), ErrorKind::Full);
    assert!((31 << 10..=32 << 10).contains(&(tracking(&mut scene) - before)));
    scene.send("a1");
    assert_eq!(scene.finish_all(), "a1");
    scene.f.driver.run_for(61 * SECOND);
    (0..count).for_each(|it| pause(&mut scene, it + 100).unwrap());
}
