//! Listing the jobs that wait.

use pelton::Driver;
use pelton::consumers::{EntryState, Jobs, PeekedMessage};
use pelton::error::ErrorKind;

use super::*;

/// Returns all pages.
fn pages(
    driver: &mut Driver,
    topic: &Topic,
    jobs: Jobs<'_>,
    count: usize,
) -> Vec<Vec<PeekedMessage>> {
    let (mut all, mut from) = (Vec::new(), None);
    loop {
        let page = driver
            .run_until(topic.begin_peek("s", jobs, from, count))
            .unwrap();
        all.push(page.messages);
        from = page.next;
        if from.is_none() {
            return all;
        }
    }
}

fn payloads(pages: &[Vec<PeekedMessage>]) -> Vec<String> {
    let text = |it: &PeekedMessage| str::from_utf8(&it.payload).unwrap().trim().to_owned();
    Vec::from_iter(
        pages
            .iter()
            .map(|page| Vec::from_iter(page.iter().map(text)).join(" ")),
    )
}

impl Scene {
    fn peek(&mut self, jobs: Jobs<'_>, count: usize) -> Vec<Vec<PeekedMessage>> {
        pages(&mut self.f.driver, &self.f.topic, jobs, count)
    }
}

#[test]
fn pages_have_each_unacked_message_once_and_can_end_within_a_batch() {
    let mut scene = Scene::new(Memory, 1);
    let positions = scene.send("a1 b1 a2");
    let batch = scene.f.producer.send_batch(["b2", "b3", "b4"].map(job));
    scene.f.driver.run_until(batch.unwrap()).unwrap();
    scene.send("-1");
    assert_eq!(scene.run(1), "a1");
    assert_eq!(
        payloads(&scene.peek(Jobs::All, 3)),
        ["b1 a2 b2", "b3 b4 -1"]
    );
    assert_eq!(
        payloads(&scene.peek(Jobs::key("b"), 2)).join(" ").trim(),
        "b1 b2 b3 b4"
    );
    assert_eq!(payloads(&scene.peek(Jobs::At(positions[2]), 9)), ["a2"]);
    assert_eq!(payloads(&scene.peek(Jobs::At(positions[0]), 9)), [""]);
}

#[test]
fn a_job_shows_its_attempts_and_due_time_also_after_a_restart() {
    let mut scene = Scene::new(Synced, 1);
    scene.f.limit_attempts(5, 0);
    scene.store(job("a1").properties(&[("url", "x")]));
    scene.send("a2");
    scene.next().nack_after(HOUR);
    scene.f.driver.run_for(SECOND);
    let before = scene.peek(Jobs::All, 9).concat();
    assert_eq!(before[0].properties, [("url".into(), "x".into())]);
    let mut f = scene.close().after_shutdown();
    let after = pages(&mut f.driver, &f.topic, Jobs::key("a"), 9).concat();
    for jobs in [&before, &after] {
        let states = Vec::from_iter(jobs.iter().map(|it| (it.state, it.attempts)));
        assert_eq!(
            states,
            [(EntryState::BackingOff, 1), (EntryState::Waiting, 0)]
        );
        let delay_ms = jobs[0].due_unix_ms.unwrap() - jobs[0].publish_unix_ms;
        assert_eq!((delay_ms / 1_000, jobs[1].due_unix_ms), (3_600, None));
    }
}

#[test]
fn a_rare_key_is_found_in_a_backlog_on_disk() {
    let world = Engine::simulated(1).segment_bytes(128 << 10);
    let mut scene = Scene::open(Fixture::open(world, Synced), |it| it.key_concurrency(1));
    let rare = [3, 4_100, 4_101, 8_999];
    scene.flood(9_000, 8, |it| {
        if rare.contains(&it) { "rare" } else { "common" }.into()
    });
    let mut f = scene.close().after_shutdown();
    let found = pages(&mut f.driver, &f.topic, Jobs::key("rare"), 3);
    assert_eq!(payloads(&found), ["3 4100 4101", "8999"]);
}

#[test]
fn a_key_does_not_list_the_jobs_of_another_with_its_hash() {
    let mut scene = Scene::new(Memory, 1);
    for key in colliding_keys() {
        scene.store(Message::new(key).key(key));
    }
    for key in colliding_keys() {
        assert_eq!(payloads(&scene.peek(Jobs::key(key), 9)), [key]);
    }
}

#[test]
fn pages_cover_all_partitions_and_bad_arguments_are_refused() {
    let (engine, mut driver) = Engine::simulated(1).open_with_shards(2).unwrap();
    let topic = driver
        .run_until(engine.topic("t").begin_partitioned(3))
        .unwrap();
    let created = topic.begin_create_subscription("s", InitialPosition::Earliest);
    driver.run_until(created).unwrap();
    let mut position = None;
    for (index, word) in [(0, "a1"), (0, "a2"), (2, "a3")] {
        let mut producer = driver
            .run_until(topic.partitions()[index].producer().begin())
            .unwrap();
        position = driver
            .run_until(producer.send_message(job(word)).unwrap())
            .ok();
    }
    let all = pages(&mut driver, &topic, Jobs::All, 2);
    assert_eq!(
        (payloads(&all), all[1][0].partition),
        (vec!["a1 a2".into(), "a3".into()], 2)
    );
    for (name, jobs, count, kind) in [
        ("s", Jobs::All, 0, ErrorKind::Invalid),
        ("other", Jobs::All, 1, ErrorKind::NotFound),
        ("s", Jobs::At(position.unwrap()), 1, ErrorKind::Partitioned),
    ] {
        let result = driver.run_until(topic.begin_peek(name, jobs, None, count));
        assert_eq!(result.unwrap_err().kind(), kind);
    }
}
