//! Ending the backoff of jobs early.

use pelton::consumers::Jobs;

use super::*;

impl Scene {
    fn retry_now(&mut self, jobs: Jobs<'_>) -> u64 {
        self.ask(|it| it.begin_retry_now("s", jobs))
    }

    fn fail_all(&mut self) {
        while let Some(jobs) = Some(self.start()).filter(|it| !it.is_empty()) {
            jobs.into_iter().for_each(|it| it.nack_after(HOUR));
        }
    }
}

#[test]
fn only_the_chosen_jobs_become_due_and_they_keep_their_attempts_and_order() {
    let mut scene = Scene::new(Memory, 1);
    let positions = scene.send("a1 a2 b1 c1 d1");
    scene.store(job("e1").deliver_after(HOUR));
    let mut jobs = scene.start();
    jobs.pop().unwrap().postpone(HOUR);
    jobs.into_iter().for_each(|it| it.nack_after(HOUR));
    assert_eq!(scene.retry_now(Jobs::At(positions[1])), 0);
    assert_eq!(scene.retry_now(Jobs::key("a")), 1);
    let retry = scene.next();
    assert_eq!((retry.payload(), retry.redelivery_count()), (&b"a1"[..], 1));
    assert_eq!(scene.retry_now(Jobs::key("a")), 0);
    retry.ack();
    assert_eq!(scene.finish_all(), "a2");
    assert_eq!(scene.retry_now(Jobs::At(positions[3])), 1);
    assert_eq!(scene.finish_all(), "c1");
    scene.ask(|it| it.begin_set_key_paused("s", "b", true));
    assert_eq!(scene.retry_now(Jobs::All), 2);
    assert_eq!(scene.finish_all(), "d1");
}

#[test]
fn many_jobs_of_a_plain_pool_come_again_in_the_order_of_the_topic() {
    let mut scene = Scene::open(Fixture::new(Memory), |it| it);
    scene.flood(700, 1, |_| "k".into());
    (scene.start().into_iter().zip((0..700).rev()))
        .for_each(|(job, at)| job.nack_after(HOUR + at * SECOND));
    assert_eq!(scene.retry_now(Jobs::All), 700);
    assert_eq!(
        scene.finish_all(),
        Vec::from_iter((0..700).map(|it| it.to_string())).join(" ")
    );
}

#[test]
fn it_finds_the_jobs_of_a_key_after_a_restart_without_a_consumer_and_survives_a_power_cut() {
    let world = Engine::simulated(1).segment_bytes(128 << 10);
    let mut scene = Scene::open(Fixture::open(world, Synced), |it| it.key_concurrency(4));
    scene.flood(60, 10_000, |it| (it % 3).to_string());
    scene.fail_all();
    let mut f = scene.close().after_shutdown();
    let retried = f
        .driver
        .run_until(f.topic.begin_retry_now("s", Jobs::key("1")));
    assert_eq!(retried.unwrap(), 20);
    let mut scene = Scene::open(f.after_power_cut(), |it| it.key_concurrency(4));
    for number in (1..60).step_by(3) {
        assert_eq!(scene.run(1), number.to_string());
    }
    assert_eq!(scene.finish_all(), "");
}

#[test]
fn an_exclusive_consumer_gets_its_retry_before_later_messages() {
    let mut f = Fixture::new(Memory);
    let mut consumer = f.join(Exclusive, |it| it.redelivery_backoff(HOUR, HOUR));
    f.send("ab");
    f.next(&mut consumer).unwrap().nack();
    assert_eq!(f.read(&mut consumer), "");
    assert_eq!(
        f.driver
            .run_until(f.topic.begin_retry_now("s", Jobs::All))
            .unwrap(),
        1
    );
    assert_eq!(f.read(&mut consumer), "ab");
}
