//! A delayed job joins its key's order when it is due.

use pelton::Durability::{Memory, Synced};

use super::{SECOND, Scene, job, words};

/// Each leaves the scene as it is, or makes a new pool find its jobs again.
const INTERRUPTIONS: [fn(Scene) -> Scene; 3] = [
    |it| it,
    |it| Scene::open(it.close(), |it| it.key_concurrency(1)),
    |it| Scene::open(it.close().after_shutdown(), |it| it.key_concurrency(1)),
];

#[test]
fn it_does_not_overtake_a_retry() {
    for interrupt in INTERRUPTIONS {
        let mut scene = Scene::new(Synced, 1);
        scene.store(job("a1").deliver_after(SECOND));
        scene.send("a2");
        scene.next().nack_after(60 * SECOND);
        scene.f.driver.run_for(2 * SECOND);
        assert_eq!(interrupt(scene).run(2), "a2 a1");
    }
}

#[test]
fn jobs_that_were_sent_latest_first_run_in_the_order_of_their_times() {
    for interrupt in INTERRUPTIONS {
        let mut scene = Scene::new(Synced, 1);
        for (word, seconds) in [("a5", 10), ("a4", 8), ("a2", 4), ("a1", 2)] {
            scene.store(job(word).deliver_after(seconds * SECOND));
            // The index of delayed jobs has a group for every 1,024 entries.
            scene.flood(400, 1, |it| it.to_string());
            scene.run(400);
        }
        scene.send("a0");
        scene.f.driver.run_for(5 * SECOND);
        scene.send("a3");
        scene.f.driver.run_for(10 * SECOND);
        scene.send("a6");
        assert_eq!(interrupt(scene).run(7), "a0 a1 a2 a3 a4 a5 a6");
    }
}

#[test]
fn the_due_jobs_of_a_stuck_key_hold_up_no_other() {
    let mut scene = Scene::new(Memory, 1);
    for _ in 0..350 {
        let delayed = job("a").deliver_after(SECOND);
        (0..199).for_each(|_| drop(scene.f.producer.send_message(delayed).unwrap()));
        scene.store(delayed);
    }
    scene.store(job("b").deliver_after(2 * SECOND));
    scene.f.driver.run_for(3 * SECOND);
    assert_eq!(words(&scene.start()), "a b");
}

#[test]
fn it_waits_for_a_job_that_was_sent_before_its_time_and_is_not_synced_yet() {
    let mut scene = Scene::new(Synced, 1);
    scene.store(job("a2").deliver_after(SECOND));
    scene.f.run_briefly();
    scene.f.producer.send_message(job("a1")).unwrap();
    scene.f.driver.run_once();
    scene.f.world.step_wall_clock(2_000);
    assert_eq!(scene.run(2), "a1 a2");
}
