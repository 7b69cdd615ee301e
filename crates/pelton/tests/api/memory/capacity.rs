//! How many entries a shard tracks with the default memory limit, as the table in the manual says.
//!
//! The tests divide the limit and the figures by `PELTON_CAPACITY_DIVISOR`.

use std::time::Duration;

use pelton::Durability::Synced;
use pelton::consumers::OnDrop;
use pelton::diagnostics::{Warning, Why};
use pelton::policy::DispatchRate;
use pelton::stats::Counter;
use pelton::{Delivery, Engine, InitialPosition, Message, SharedConsumer, SubscribeBuilder};

use crate::fixture::Fixture;
use crate::volume::volume;

const DEFAULT_TRACKING_BYTES: u64 = 64 << 20;
const NO_KEY: u64 = u64::MAX;
const DAY: Duration = Duration::from_secs(86_400);

fn divisor() -> u64 {
    std::env::var("PELTON_CAPACITY_DIVISOR").map_or(volume(32, 8), |it| it.parse().unwrap())
}

/// Returns the figure in the row of the manual's table that begins with `row`.
fn promised(row: &str) -> u64 {
    let page = include_str!("../../../../../docs/reference/MEMORY.md");
    let line = page.lines().find(|it| it.starts_with(&format!("| {row}")));
    let cell = line.unwrap().split('|').nth(2).unwrap();
    cell.trim().replace(',', "").parse::<u64>().unwrap() / divisor()
}

struct Scene {
    pool: SharedConsumer,
    f: Fixture,
    sent: u64,
}

impl Scene {
    fn new(with: impl FnOnce(SubscribeBuilder) -> SubscribeBuilder) -> Scene {
        let world = Engine::simulated(1).tracking_bytes(DEFAULT_TRACKING_BYTES / divisor());
        let mut f = Fixture::open(world, Synced);
        let builder = f.topic.subscribe("s").initial(InitialPosition::Earliest);
        let pool = with(builder.on_drop(OnDrop::Keep)).begin_shared();
        let pool = f.driver.run_until(pool).unwrap();
        Scene { pool, f, sent: 0 }
    }

    /// Sends a hundred jobs, and settles all that start. Returns their number.
    fn round(&mut self, key_of: impl Fn(u64) -> u64, settle: impl Fn(Delivery)) -> u64 {
        let mut receipts = Vec::from_iter((self.sent..self.sent + 100).map(|it| {
            let key = key_of(it).to_le_bytes();
            let mut message = Message::new(b"job");
            message.key = (key_of(it) != NO_KEY).then_some(&key);
            self.f.producer.send_message(message)
        }));
        self.sent += 100;
        let last = receipts.pop().unwrap().unwrap();
        self.f.driver.run_until(last).unwrap();
        let mut started = 0;
        for _ in 0..20 {
            while let Some(job) = self.pool.try_recv().unwrap() {
                started += 1;
                settle(job);
            }
            if started >= 100 {
                break;
            }
            self.f.driver.run_for(Duration::from_millis(2));
        }
        started
    }

    /// Checks that about as many jobs start as the manual says, and that a warning then names the cause.
    fn fill(
        &mut self,
        row: &str,
        warning: Warning,
        mut round: impl FnMut(&mut Scene) -> u64,
    ) -> Vec<Why> {
        let (promised, mut started) = (promised(row), 0);
        while let more @ 1.. = round(self) {
            started += more;
            assert!(
                started < 2 * promised,
                "{row}: the manual's figure is far too low"
            );
            assert!(started >= promised || self.f.warnings(warning) == 0);
        }
        println!("{row}: {}", started * divisor());
        assert!(started >= promised, "{row}: {started} of {promised}");
        assert!(self.f.warnings(warning) > 0);
        let mut all = self
            .f
            .driver
            .run_until(self.f.engine.begin_explain())
            .unwrap();
        all.remove(0).reasons.into_iter().map(|it| it.why).collect()
    }
}

#[test]
fn postponed_jobs() {
    for (row, limit) in [
        ("Jobs that wait for a retry, in a plain", None),
        ("Jobs that wait for a retry, in a keyed", Some(4)),
    ] {
        let mut scene = Scene::new(|it| match limit {
            Some(limit) => it.key_concurrency(limit),
            None => it,
        });
        let whys = scene.fill(row, Warning::RetriesFull, |it| {
            it.round(|it| it, |it| it.postpone(DAY))
        });
        assert!(
            whys.iter().any(|it| matches!(it, Why::RetriesFull { .. })),
            "{whys:?}"
        );
    }
}

#[test]
fn postponed_jobs_without_a_key() {
    let mut scene = Scene::new(|it| it.key_concurrency(4).window(100));
    let round = |it: &mut Scene| it.round(|_| NO_KEY, |it| it.postpone(DAY));
    let whys = scene.fill(
        "The same, for jobs without a key",
        Warning::RetriesFull,
        round,
    );
    assert!(
        whys.iter().any(|it| matches!(it, Why::RetriesFull { .. })),
        "{whys:?}"
    );
}

#[test]
fn keys_that_regain_their_rate() {
    let rate = DispatchRate {
        period_s: DAY.as_secs() as _,
        ..DispatchRate::messages_per_second(5)
    };
    let mut scene = Scene::new(|it| it.key_concurrency(4).key_rate(rate));
    let whys = scene.fill("Keys without a job", Warning::KeyQueuesFull, |it| {
        it.round(|it| it, Delivery::ack)
    });
    assert!(
        whys.iter()
            .any(|it| matches!(it, Why::KeyQueuesFull { .. })),
        "{whys:?}"
    );
}

#[test]
fn running_jobs() {
    let mut scene = Scene::new(|it| it);
    let unlimited = scene.f.topic.update_policy_async(|it| {
        (
            it.max_unacked_messages_per_consumer,
            it.max_unacked_messages_per_subscription,
        ) = (0, 0);
    });
    scene.f.driver.run_until(unlimited).unwrap();
    scene.fill("Entries that are delivered", Warning::TrackingFull, |it| {
        it.round(|it| it, Delivery::keep)
    });
}

#[test]
fn queued_jobs() {
    for (row, keys) in [
        ("Queued jobs of a few keys", 4),
        ("Keys with a queued job", u64::MAX),
    ] {
        let mut scene = Scene::new(|it| it.key_concurrency(1).window(4));
        while scene.f.warnings(Warning::KeyQueuesFull) == 0 && scene.sent < 2 * promised(row) {
            // The first job of each key is postponed, and the others wait behind it.
            let per_key = if keys == 4 { 1 } else { 2 };
            scene.round(|it| it / per_key % keys, |it| it.postpone(DAY));
        }
        let count = if keys == 4 {
            scene.sent
        } else {
            scene.sent / 2
        };
        println!("{row}: {}", count * divisor());
        assert!(
            (promised(row)..2 * promised(row)).contains(&count),
            "{row}: {count}"
        );
    }
}

/// The sizes of the segments and of the log are divided like the number of jobs.
#[test]
fn waiting_jobs_add_little_to_what_a_light_load_writes() {
    const DIVISOR: u64 = 64;
    let [alone, beside] = [0, 500_000 / DIVISOR].map(|waiting| {
        let directory = tempfile::tempdir().unwrap();
        let builder = Engine::builder(directory.path()).segment_bytes((64 << 20) / DIVISOR);
        let engine = builder.log_bytes((128 << 20) / DIVISOR).open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        let mut pool = topic.subscribe("s").open_shared().unwrap();
        let sender = topic.sender().open().unwrap();
        (0..waiting).for_each(|_| drop(sender.send("job").unwrap()));
        (0..waiting).for_each(|_| pool.recv().unwrap().postpone(DAY));
        pool.flush_acks().unwrap();
        let written = || {
            engine
                .metrics()
                .unwrap()
                .merged()
                .counters
                .get(Counter::BytesWritten)
        };
        let before = written();
        for _ in 0..1_500 {
            // A `store` would write to a spool, and the log would get only an occasional commit.
            sender.send("job").unwrap();
            pool.recv().unwrap().ack();
        }
        written() - before
    });
    assert!(
        (alone / 2..=3 * alone).contains(&beside),
        "{beside} bytes, and {alone} alone"
    );
}
