//! The allocator's bytes stay within the memory limit, and the report agrees with them.
#![expect(
    clippy::disallowed_methods,
    reason = "nothing signals that the memory is full"
)]

use std::time::Duration;

use pelton::Durability::{self, Memory, Synced, Written};
use pelton::diagnostics::{MemoryPart, Why};
use pelton::error::ReceiptError;
use pelton::workers::{JobError, Stop};
use pelton::{Consumer, Delivery, Engine, InitialPosition, Message, SubscriptionKind, Topic};
use tempfile::TempDir;

use crate::volume::volume;
use crate::{ALLOCATOR, in_own_process};

/// What the manual allows beside the limit for each topic, subscription, producer and consumer.
const BYTES_EACH: usize = 8 << 10;
/// What the report leaves out: the lanes, histograms and queues of I/O that every shard has.
const SHARD_BYTES: usize = 3 << 20;
const LONG: Duration = Duration::from_secs(120);

fn limit() -> usize {
    volume(32, 64) << 20
}

struct Scene {
    engine: Engine,
    durability: Durability,
    /// The bytes that were allocated before the engine was opened.
    before: usize,
    _directory: TempDir,
}

impl Scene {
    fn new(durability: Durability) -> Scene {
        let (directory, before) = (tempfile::tempdir().unwrap(), ALLOCATOR.live_bytes());
        let builder = match durability {
            Memory => Engine::in_memory(),
            _ => Engine::builder(directory.path()),
        };
        Scene {
            engine: builder
                .shards(1)
                .entry_bytes_max(1 << 20)
                .memory_limit(limit() as u64)
                .open()
                .unwrap(),
            durability,
            before,
            _directory: directory,
        }
    }

    fn topic(&self, number: usize) -> Topic {
        let builder = self.engine.topic(format!("t{number}"));
        builder.durability(self.durability).open().unwrap()
    }

    fn is_full_of(&self, full: MemoryPart) -> bool {
        let all = self.engine.explain().unwrap();
        let mut reasons = all.iter().flat_map(|it| &it.reasons);
        reasons.any(|it| matches!(it.why, Why::MemoryFull { part, .. } if part == full))
    }

    /// Checks the most that was allocated so far, and the present report. The engine has this many
    /// `objects`, and the program holds `held_bytes` of messages.
    fn check(&self, objects: usize, held_bytes: usize) {
        let report = self.engine.memory().unwrap()[0];
        let live = ALLOCATOR.live_bytes() - self.before;
        let peak = ALLOCATOR.peak_bytes() - self.before;
        let (total, bound) = (
            report.total() as usize,
            limit() + objects * BYTES_EACH + held_bytes,
        );
        let [live_mib, peak_mib, total_mib] = [live, peak, total].map(|it| it >> 20);
        println!("{live_mib} MiB allocated, {peak_mib} at most, {total_mib} reported: {report:?}");
        assert!(peak <= bound, "the bound is {} MiB", bound >> 20);
        assert!(total.abs_diff(live) <= live / 10 + SHARD_BYTES + held_bytes);
    }
}

fn receive(consumer: &mut Consumer) -> Delivery {
    consumer.recv_timeout(LONG).unwrap().expect("a delivery")
}

/// Each message that the consumer holds lies in a block of its own.
fn hold_one_of_each_burst(durability: Durability, kind: SubscriptionKind, topics: usize) {
    let bursts = volume(600, 6_000);
    let scene = Scene::new(durability);
    let mut handles = Vec::from_iter((0..topics).map(|number| {
        let topic = scene.topic(number);
        let builder = topic.subscribe("s").kind(kind);
        let consumer = builder.window(4 * bursts as u32).open().unwrap();
        (topic.producer().open().unwrap(), consumer)
    }));
    let held = Vec::from_iter((0..bursts).map(|burst| {
        let (producer, consumer) = &mut handles[burst % topics];
        (0..70).for_each(|_| drop(producer.send([7; 1_000]).unwrap()));
        producer.flush().unwrap();
        (1..70).for_each(|_| receive(consumer).ack());
        receive(consumer)
    }));
    scene.check(4 * topics, held.len() * 1_400);
}

#[test]
fn a_shared_consumer_holds_messages_of_a_durable_stream() {
    in_own_process(|| hold_one_of_each_burst(Synced, SubscriptionKind::Shared, 1));
}

#[test]
fn an_exclusive_consumer_holds_messages_of_a_written_stream() {
    in_own_process(|| hold_one_of_each_burst(Written, SubscriptionKind::Exclusive, 1));
}

#[test]
fn a_shared_consumer_holds_messages_of_a_stream_in_memory() {
    in_own_process(|| hold_one_of_each_burst(Memory, SubscriptionKind::Shared, 1));
}

#[test]
fn shared_consumers_hold_messages_of_several_streams_in_memory() {
    in_own_process(|| hold_one_of_each_burst(Memory, SubscriptionKind::Shared, 8));
}

#[test]
fn each_job_sends_several_tiny_follow_ups() {
    in_own_process(|| {
        let scene = Scene::new(Memory);
        let topic = scene.topic(0);
        let workers = topic
            .workers("w")
            .grace_period(Duration::ZERO)
            .open()
            .unwrap();
        let (sender, stop) = (topic.sender().open().unwrap(), Stop::new());
        sender.send([0; 8]).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                workers.run(stop.clone(), move |_| {
                    (0..volume(50, 2)).try_for_each(|_| sender.send([0; 8]).map(drop))?;
                    Ok::<_, JobError>(())
                })
            });
            let mut backlog = 0;
            loop {
                let now = topic.subscriptions().unwrap()[0].backlog_messages;
                if std::mem::replace(&mut backlog, now) == now
                    && scene.is_full_of(MemoryPart::Backlog)
                {
                    break;
                }
                std::thread::sleep(Duration::from_millis(200));
            }
            let outcome =
                std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| scene.check(5, 0)));
            stop.stop();
            outcome.unwrap();
        });
    });
}

#[test]
fn messages_of_any_size_fill_the_backlog() {
    in_own_process(|| {
        for (bytes, is_delayed) in [
            (0, true),
            (100, true),
            (3_000, true),
            (8, false),
            (20_000, false),
        ] {
            let scene = Scene::new(Memory);
            let topic = scene.topic(0);
            (topic.create_subscription("s", InitialPosition::Earliest)).unwrap();
            let (mut producer, payload) = (topic.producer().open().unwrap(), vec![7; bytes]);
            let message = || match is_delayed {
                true => Message::new(&payload).deliver_after(LONG),
                false => Message::new(&payload),
            };
            while producer.try_send(message()).is_ok() || !scene.is_full_of(MemoryPart::Backlog) {}
            scene.check(3, 0);
        }
    });
}

/// Sends ids until the shard has no room for another. Their topic keeps none of its entries.
fn fill_ids(scene: &Scene) -> impl Sized + use<> {
    let topic = scene.topic(1);
    let consumer = topic.subscribe("s").keep_newest(1).open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    for first in (0_u32..).step_by(1_000) {
        let mut send = |id: u32| producer.send(Message::new(b"").id(&id.to_le_bytes()));
        let last = (first..first + 1_000).map(|it| send(it).unwrap()).last();
        match last.unwrap().wait() {
            Err(ReceiptError::IdMemoryFull) => break,
            result => drop(result.unwrap()),
        }
    }
    consumer
}

/// Nacks jobs until the shard has no room to track another.
fn fill_tracking(scene: &Scene) -> impl Sized + use<> {
    let topic = scene.topic(2);
    let open = |it| {
        topic
            .subscribe(format!("s{it}"))
            .kind(SubscriptionKind::Shared)
    };
    let mut consumers = Vec::from_iter((0..4).map(|it| open(it).open().unwrap()));
    let mut producer = topic.producer().open().unwrap();
    while !scene.is_full_of(MemoryPart::Tracking) {
        (0..1_000).for_each(|_| drop(producer.send([]).unwrap()));
        producer.flush().unwrap();
        for consumer in &mut consumers {
            while let Some(job) = consumer.try_recv().unwrap() {
                job.nack_after(LONG);
            }
        }
    }
    consumers
}

fn fill_backlog(scene: &Scene) -> impl Sized + use<> {
    let topic = (scene.engine.topic("memory").durability(Memory).open()).unwrap();
    (topic.create_subscription("s", InitialPosition::Earliest)).unwrap();
    let mut producer = topic.producer().open().unwrap();
    while producer.try_send([7; 3_000]).is_ok() || !scene.is_full_of(MemoryPart::Backlog) {}
    producer
}

/// The other parts of the limit stay almost empty here, so this checks the part that these three share.
fn check_shared_part(scene: &Scene) {
    scene.check(16, 0);
    let report = scene.engine.memory().unwrap()[0];
    let used = report.backlog + report.tracking;
    assert!(used <= report.limit * 124 / 400, "{report:?}");
}

#[test]
fn ids_and_tracking_take_only_what_a_full_backlog_leaves() {
    in_own_process(|| {
        let scene = Scene::new(Written);
        let _kept = (
            fill_backlog(&scene),
            fill_tracking(&scene),
            fill_ids(&scene),
        );
        check_shared_part(&scene);
    });
}

#[test]
fn a_backlog_takes_only_what_ids_and_tracking_leave() {
    in_own_process(|| {
        let scene = Scene::new(Written);
        let _kept = (
            fill_ids(&scene),
            fill_tracking(&scene),
            fill_backlog(&scene),
        );
        check_shared_part(&scene);
    });
}

fn burst_together(durability: Durability, topics: usize, messages: usize, bytes: usize) {
    let scene = Scene::new(durability);
    let mut handles = Vec::from_iter((0..topics).map(|number| {
        let topic = scene.topic(number);
        let consumer = topic.subscribe("s").open().unwrap();
        (topic.producer().open().unwrap(), consumer)
    }));
    let payload = vec![7; bytes];
    for (producer, _) in &mut handles {
        (0..messages).for_each(|_| drop(producer.send(&payload).unwrap()));
    }
    for (producer, _) in &mut handles {
        producer.flush().unwrap();
    }
    scene.check(4 * topics, 0);
    for (_, consumer) in &mut handles {
        (0..messages).for_each(|_| receive(consumer).ack());
    }
    scene.check(4 * topics, 0);
}

#[test]
fn many_durable_topics_burst_together() {
    in_own_process(|| burst_together(Synced, volume(300, 2_000), 300, 200));
}

#[test]
fn durable_topics_burst_with_larger_messages() {
    in_own_process(|| burst_together(Synced, volume(100, 300), 500, 1_000));
}

#[test]
fn many_written_topics_burst_together() {
    in_own_process(|| burst_together(Written, volume(250, 1_000), 200, 1_000));
}
