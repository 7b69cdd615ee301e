//! The turns and limits of the keys of a pool.

mod delays;
mod floods;
mod keyless;
mod overrides;
mod pauses;
mod peek;
mod rates;
mod retry_now;
mod stored_overrides;

use std::time::Duration;

use pelton::Durability::{self, Memory, Synced};
use pelton::SubscriptionKind::{Exclusive, Shared};
use pelton::consumers::OnDrop;
use pelton::diagnostics::Why;
use pelton::policy::DispatchRate;
use pelton::{
    Delivery, Engine, InitialPosition, Message, Pending, Position, SharedConsumer,
    SubscribeBuilder, Topic,
};

use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

struct Scene {
    pool: SharedConsumer,
    f: Fixture,
}

impl Scene {
    fn new(durability: Durability, limit: usize) -> Scene {
        Scene::open(Fixture::new(durability), |it| it.key_concurrency(limit))
    }

    fn open(mut f: Fixture, with: impl FnOnce(SubscribeBuilder) -> SubscribeBuilder) -> Scene {
        let builder = f.topic.subscribe("s").initial(InitialPosition::Earliest);
        let pool = f
            .driver
            .run_until(with(builder.on_drop(OnDrop::Keep)).begin_shared());
        Scene {
            pool: pool.unwrap(),
            f,
        }
    }

    fn close(self) -> Fixture {
        let Scene { pool, mut f } = self;
        drop(pool);
        f.run_briefly();
        f
    }

    fn store(&mut self, message: Message<'_>) -> Position {
        let receipt = self.f.producer.send_message(message).unwrap();
        self.f.driver.run_until(receipt).unwrap()
    }

    /// Sends a job for each word.
    fn send(&mut self, words: &str) -> Vec<Position> {
        words.split(' ').map(|it| self.store(job(it))).collect()
    }

    /// Sends `count` jobs whose payloads begin with their numbers.
    fn flood(&mut self, count: usize, bytes: usize, key_of: impl Fn(usize) -> String) {
        for number in 0..count {
            let (payload, key) = (format!("{number:<bytes$}"), key_of(number));
            let receipt = self
                .f
                .producer
                .send_message(Message::new(payload.as_bytes()).key(key.as_bytes()))
                .unwrap();
            if number % 200 == 0 || number + 1 == count {
                self.f.driver.run_until(receipt).unwrap();
            }
        }
    }

    /// Starts all jobs that may start.
    fn start(&mut self) -> Vec<Delivery> {
        let mut all = Vec::new();
        loop {
            self.f.driver.run_for(SECOND / 100);
            let before = all.len();
            all.extend(std::iter::from_fn(|| self.pool.try_recv().unwrap()));
            if all.len() == before {
                return all;
            }
        }
    }

    /// Runs `count` jobs with one worker, and returns their payloads.
    fn run(&mut self, count: usize) -> String {
        let mut all = Vec::new();
        for _ in 0..count {
            let job = self.next();
            all.push(words(std::slice::from_ref(&job)));
            job.ack();
        }
        all.join(" ")
    }

    fn next(&mut self) -> Delivery {
        self.f.driver.run_until(self.pool.recv_async()).unwrap()
    }

    fn cancel(&mut self, position: Position) {
        self.f
            .driver
            .run_until(self.f.topic.begin_cancel("s", position))
            .unwrap();
    }

    /// Waits for a call on the topic, which must succeed.
    fn ask<T>(&mut self, begin: impl FnOnce(&Topic) -> Pending<pelton::Result<T>>) -> T {
        self.try_ask(begin).unwrap()
    }

    fn try_ask<T>(
        &mut self,
        begin: impl FnOnce(&Topic) -> Pending<pelton::Result<T>>,
    ) -> pelton::Result<T> {
        self.f.driver.run_until(begin(&self.f.topic))
    }

    /// Starts and acks all jobs that may start, and returns their payloads.
    fn finish_all(&mut self) -> String {
        let mut all = Vec::new();
        loop {
            let jobs = self.start();
            if jobs.is_empty() {
                return all.join(" ");
            }
            all.push(words(&jobs));
            jobs.into_iter().for_each(Delivery::ack);
        }
    }

    fn whys(&mut self) -> Vec<Why> {
        let all = self
            .f
            .driver
            .run_until(self.f.engine.begin_explain())
            .unwrap();
        all[0].reasons.iter().map(|it| it.why.clone()).collect()
    }
}

/// Returns a job whose key is its first letter. One that begins with a dash has none.
fn job(word: &str) -> Message<'_> {
    match &word[..1] {
        "-" => Message::new(word.as_bytes()),
        key => Message::new(word.as_bytes()).key(key.as_bytes()),
    }
}

fn hourly(messages: i64, burst: u64) -> DispatchRate {
    DispatchRate {
        period_s: 3_600,
        burst_messages: Some(burst),
        ..DispatchRate::messages_per_second(messages)
    }
}

/// Returns two keys with the same stored hash.
fn colliding_keys() -> [&'static str; 2] {
    let keys = ["jmpdvtt", "trevfnd"];
    let [first, second] = keys.map(|it| pelton_shard::broker::keys::stored_hash(it.as_bytes()));
    assert_eq!(first, second);
    keys
}

fn words(jobs: &[Delivery]) -> String {
    let all = jobs
        .iter()
        .map(|it| str::from_utf8(it.payload()).unwrap().trim());
    Vec::from_iter(all).join(" ")
}

#[test]
fn keys_take_turns_and_jobs_without_one_share_a_turn() {
    let mut scene = Scene::new(Memory, 1).close();
    for word in "a1 a2 a3 -1 -2 -3 -4 b1 b2 b3 c1".split(' ') {
        scene.producer.send_message(job(word)).unwrap();
    }
    scene.run_briefly();
    let mut scene = Scene::open(scene, |it| it.key_concurrency(2));
    let mut running = scene.start();
    assert_eq!(words(&running), "a1 -1 b1 c1 a2 -2 b2 -3 -4");
    running.remove(6).ack();
    assert_eq!(words(&scene.start()), "b3");
}

#[test]
fn only_with_a_limit_of_one_does_a_job_that_waits_keep_its_place() {
    for wait in [Delivery::nack_after, Delivery::postpone] {
        for (limit, meanwhile) in [(1, ""), (2, "a3")] {
            let mut scene = Scene::new(Memory, limit);
            scene.send("a1 a2 a3 a4");
            let mut running = scene.start();
            wait(running.remove(0), SECOND);
            assert_eq!(words(&scene.start()), meanwhile);
            scene.f.driver.run_for(SECOND);
            running.into_iter().for_each(Delivery::ack);
            assert_eq!(words(&scene.start()), "a1");
        }
    }
}

#[test]
fn a_key_with_a_hundred_jobs_in_backoff_starts_only_retries() {
    let mut scene = Scene::new(Memory, 4);
    scene.flood(200, 1, |_| "a".into());
    for round in 0..25 {
        let delay = if round == 3 { 10 * SECOND } else { HOUR };
        scene
            .start()
            .into_iter()
            .for_each(|it| it.nack_after(delay));
    }
    scene.send("b1");
    assert_eq!(words(&scene.start()), "b1");
    scene.f.driver.run_for(10 * SECOND);
    assert_eq!(words(&scene.start()), "12 13 14 15");
}

#[test]
fn the_limit_of_a_key_spans_its_pools() {
    let mut scene = Scene::new(Memory, 2);
    scene.flood(60, 1, |it| (it % 20).to_string());
    let mut running = scene.start();
    let other = scene
        .f
        .topic
        .subscribe("s")
        .name("other")
        .key_concurrency(2);
    let mut other = scene.f.driver.run_until(other.begin_shared()).unwrap();
    assert!(running.len() == 40 && scene.start().is_empty() && other.try_recv().unwrap().is_none());
    running.drain(..).for_each(Delivery::ack);
    let own = scene.start().len();
    let others = std::iter::from_fn(|| other.try_recv().unwrap()).count();
    assert!(
        own > 0 && others > 0 && own + others == 20,
        "{own} and {others}"
    );
}

#[test]
fn limits_that_cannot_apply_are_refused_with_the_cause() {
    let Scene { mut f, pool: _pool } = Scene::new(Memory, 2);
    let (new, rate) = (
        f.topic.subscribe("new"),
        DispatchRate::messages_per_second(5),
    );
    let rated = |rate| new.clone().key_concurrency(1).key_rate(rate);
    for (builder, cause) in [
        (new.clone().key_concurrency(0), "key_concurrency is zero"),
        (new.clone().key_rate(rate), "needs a keyed pool"),
        (
            new.clone().kind(Shared).key_concurrency(2),
            "needs the kind KeyShared",
        ),
        (
            new.clone().key_concurrency(2).kind(Shared),
            "needs the kind KeyShared",
        ),
        (
            rated(DispatchRate::messages_per_second(0)),
            "key_rate is zero",
        ),
        (
            rated(DispatchRate {
                burst_messages: Some(0),
                ..rate
            }),
            "burst",
        ),
        (
            rated(DispatchRate {
                whole_topic: true,
                ..rate
            }),
            "whole_topic",
        ),
        (
            rated(DispatchRate {
                relative_to_publish_rate: true,
                ..rate
            }),
            "relative",
        ),
        (
            f.topic.subscribe("s").key_concurrency(3),
            "another key_concurrency",
        ),
        (
            f.topic.subscribe("s").key_concurrency(2).key_rate(rate),
            "or key_rate",
        ),
    ] {
        let error = f.driver.run_until(builder.begin_shared()).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    let error = f.driver.run_until(rated(rate).begin()).unwrap_err();
    assert!(error.to_string().contains("only to a pool"), "{error}");
    let error = f
        .driver
        .run_until(f.topic.workers("new").key_rate(rate).begin())
        .unwrap_err();
    assert!(error.to_string().contains("needs a keyed pool"), "{error}");
    assert_eq!(
        f.driver
            .run_until(f.topic.begin_subscriptions())
            .unwrap()
            .len(),
        1
    );
}

#[test]
fn explain_names_the_longest_queues_with_escaped_keys() {
    let mut scene = Scene::open(Fixture::new(Synced), |it| it.key_concurrency(1).window(1));
    scene.flood(5, 1, |_| "\u{1b}[2J\n".into());
    let running = scene.start();
    scene.send("b1 c1 c2");
    scene.f.run_briefly();
    let lines = Vec::from_iter(scene.whys().iter().map(Why::to_string));
    let busy = format!(
        r#"4 later job(s) with key "\u{{1b}}[2J\n" wait for entry {} (1 running or ready, 0 in backoff)"#,
        running[0].position()
    );
    assert!(matches!(scene.whys()[0], Why::WorkersBusy { .. }));
    assert_eq!(lines[1], busy);
    assert_eq!(
        lines[lines.len() - 1],
        r#"2 job(s) with key "c" wait for their turn"#
    );
}

#[test]
fn an_exclusive_consumer_after_a_keyed_pool_gets_the_order_of_the_topic() {
    let mut scene = Scene::new(Memory, 1);
    scene.send("a1 a2 b1");
    scene.store(job("c1").deliver_after(HOUR));
    assert_eq!(words(&scene.start()), "a1 b1");
    let mut f = scene.close();
    let mut consumer = f.join(Exclusive, |it| it);
    assert_eq!(words(&f.take(&mut consumer)), "a1 a2 b1");
    f.driver.run_for(HOUR);
    assert_eq!(words(&f.take(&mut consumer)), "c1");
}

#[test]
fn explain_names_a_lack_of_workers_before_the_keys() {
    let mut scene = Scene::new(Memory, 1);
    scene.send("a1 a2 b1 b2");
    let _running = scene.next();
    let whys = scene.whys();
    assert!(
        matches!(
            &whys[..],
            [Why::WorkersBusy { .. }, Why::KeyBusy { .. }, ..]
        ),
        "{whys:?}"
    );
}

#[test]
fn at_the_bound_on_memory_later_jobs_wait_and_cancellations_make_room() {
    let f = Fixture::open(Engine::simulated(1).tracking_bytes(64 << 10), Memory);
    let mut scene = Scene::open(f, |it| it.key_concurrency(1));
    let positions = scene.send(&["a"; 2_000].join(" "));
    scene.send("b1");
    assert_eq!(words(&scene.start()), "a");
    let whys = scene.whys();
    assert!(
        matches!(&whys[..], [Why::KeyLookAheadFull { .. }, Why::KeyQueuesFull { .. }, Why::KeyBusy { key: Some(key), .. }, ..] if key == "a"),
        "{whys:?}"
    );
    positions[10..1_000].iter().for_each(|&it| scene.cancel(it));
    assert_eq!(words(&scene.start()), "b1");
}
