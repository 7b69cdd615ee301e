//! The pause of a key, and pauses that end by themselves.

use pelton::consumers::Pause;

use super::*;

#[test]
fn a_paused_key_starts_nothing_uses_no_attempt_and_holds_up_no_other() {
    let mut scene = Scene::new(Memory, 2);
    scene.f.limit_attempts(2, 0);
    scene.send("a1");
    let running = scene.next();
    // The first of these is on offer.
    scene.send("a2 a3 b1");
    scene.ask(|it| it.begin_set_key_paused("s", "a", true));
    running.nack_after(SECOND);
    scene.f.driver.run_for(60 * SECOND);
    scene.send("b2 -1");
    assert_eq!(scene.finish_all(), "b1 b2 -1");
    let whys = scene.whys();
    assert!(
        matches!(&whys[0], Why::KeyPaused { key: Some(key), waiting: 3, until_unix_ms: None, .. } if key == "a"),
        "{whys:?}"
    );
    assert_eq!(scene.f.stats().keyed_pool.unwrap().paused_keys, 1);
    scene.ask(|it| it.begin_set_key_paused("s", "a", false));
    let jobs = scene.start();
    let counts = Vec::from_iter(jobs.iter().map(Delivery::redelivery_count));
    assert_eq!((&*words(&jobs), &counts[..]), ("a1 a2", &[1, 0][..]));
}

#[test]
fn a_pause_leaves_the_offers_of_another_key_in_their_order() {
    let mut scene = Scene::new(Memory, 2);
    scene.send("a1 b1 a2 b2");
    scene.ask(|it| it.begin_set_key_paused("s", "a", true));
    assert_eq!(scene.finish_all(), "b1 b2");
}

#[test]
fn a_pause_ends_at_its_time_and_a_later_one_replaces_it() {
    let mut scene = Scene::new(Memory, 1);
    for (key, seconds) in [("a", 10), ("b", 10), ("b", 30), ("c", 5)] {
        scene.ask(|it| it.begin_set_key_paused("s", key, seconds * SECOND));
    }
    scene.ask(|it| it.begin_set_key_paused("s", "c", Pause::On));
    scene.ask(|it| it.begin_set_key_paused("s", "d", Pause::UntilMs(1)));
    scene.send("a1 b1 c1 d1");
    for (seconds, expected) in [(9, "d1"), (1, "a1"), (19, ""), (1, "b1"), (60, "")] {
        scene.f.driver.run_for(seconds * SECOND);
        assert_eq!(scene.finish_all(), expected);
    }
}

#[test]
fn the_ends_of_pauses_survive_a_power_cut_and_follow_the_wall_clock() {
    let mut scene = Scene::new(Synced, 1);
    scene.ask(|it| it.begin_set_paused("s", 20 * SECOND));
    scene.ask(|it| it.begin_set_key_paused("s", "a", HOUR));
    scene.send("a1 b1");
    scene.f.driver.run_for(10 * SECOND);
    let mut scene = Scene::open(scene.close().after_power_cut(), |it| it.key_concurrency(1));
    assert_eq!(scene.finish_all(), "");
    assert!(matches!(
        scene.f.why(),
        Why::PausedUntil {
            left_ms: 5_000..=10_000,
            ..
        }
    ));
    scene.f.driver.run_for(10 * SECOND);
    assert_eq!(scene.finish_all(), "b1");
    let text = scene.f.why().to_string();
    assert!(
        text.contains(r#"key "a" wait, because it is paused for another 35"#),
        "{text}"
    );
    scene.f.world.step_wall_clock(3_600_000);
    scene.f.driver.run_for(2 * SECOND);
    assert_eq!(scene.finish_all(), "a1");
}

#[test]
fn a_key_in_backoff_has_its_name_after_a_restart() {
    let mut scene = Scene::new(Synced, 1);
    scene.flood(3_000, 8, |_| "acme".into());
    scene.next().nack_after(HOUR);
    scene.f.run_briefly();
    let mut scene = Scene::open(scene.close().after_shutdown(), |it| it.key_concurrency(1));
    assert_eq!(scene.finish_all(), "");
    scene.f.run_briefly();
    let whys = scene.whys();
    assert!(
        whys.iter()
            .any(|it| matches!(it, Why::KeyBusy { key: Some(key), .. } if key == "acme")),
        "{whys:?}"
    );
}
