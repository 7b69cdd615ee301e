//! Streams to durable topics use the shared tail, and nobody sees an entry before it is stored.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use pelton::Durability::{self, Synced, Written};
use pelton::diagnostics::{ReceiveFallback, SendFallback};
use pelton::error::ReceiptError;
use pelton::simulation::{Fault, Simulation};
use pelton::stats::EngineMetrics;
use pelton::{
    Consumer, Driver, Engine, Message, Policy, Position, Producer, Receipt, SubscriptionKind, Topic,
};
use pelton_shard::broker::update;

use crate::common::{LONG, Wakes, block_on};
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;
use crate::volume::volume;

const MS: Duration = Duration::from_millis(1);

fn fallbacks(metrics: &EngineMetrics) -> (Option<SendFallback>, Option<ReceiveFallback>) {
    let path = metrics.fast_paths().find(|it| it.topic == "t").unwrap();
    let sub = path.subscription("s").unwrap();
    (path.send_fallback, sub.receive_fallback)
}

struct Stream {
    topic: Topic,
    producer: Producer,
    consumer: Consumer,
    driver: Driver,
    engine: Engine,
    world: Simulation,
}

impl Stream {
    /// Returns a topic whose sends and receives are on the fast path.
    fn new(durability: Durability) -> Stream {
        Stream::of_kind(durability, SubscriptionKind::Exclusive)
    }

    fn of_kind(durability: Durability, kind: SubscriptionKind) -> Stream {
        Stream::in_world(Engine::simulated(1), durability, kind)
    }

    fn in_world(world: Simulation, durability: Durability, kind: SubscriptionKind) -> Stream {
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let topic = engine.topic("t").durability(durability).begin();
        let topic = driver.run_until(topic).unwrap();
        let policy = update!(Policy {
            deduplication_enabled: true,
            ..Policy::default()
        });
        driver
            .run_until(topic.update_policy_async(|it| it.clone_from(&policy)))
            .unwrap();
        let mut stream = Stream {
            producer: (driver.run_until(topic.producer().name("p").begin())).unwrap(),
            consumer: driver
                .run_until(topic.subscribe("s").kind(kind).begin())
                .unwrap(),
            topic,
            driver,
            engine,
            world,
        };
        stream.warm_up();
        stream
    }

    fn pass_burst(&mut self) {
        self.pass_burst_of(b"warm");
    }

    fn pass_burst_of(&mut self, payload: &[u8]) {
        for _ in 0..40 {
            self.producer.send(payload).unwrap();
        }
        self.driver.run_until(self.producer.flush_async()).unwrap();
        for _ in 0..40 {
            (self.driver.run_until(self.consumer.recv_async()).unwrap()).ack();
        }
    }

    fn warm_up(&mut self) {
        // The producer learns of the tail with a send after the one that has opened it.
        let mut open_rounds = 0;
        for _ in 0..20 {
            self.pass_burst();
            open_rounds += u32::from(self.fallbacks() == (None, None));
            if open_rounds == 3 {
                return;
            }
        }
        panic!("{:?}", self.fallbacks());
    }

    fn fallbacks(&mut self) -> (Option<SendFallback>, Option<ReceiveFallback>) {
        fallbacks(&self.driver.run_until(self.engine.begin_metrics()).unwrap())
    }

    fn received(&mut self) -> Vec<Position> {
        let deliveries = std::iter::from_fn(|| self.consumer.try_recv().unwrap());
        Vec::from_iter(deliveries.map(|it| (it.position(), it.ack()).0))
    }

    /// Cuts the power, and returns the backlog that the next engine finds.
    fn backlog_after_power_cut(self) -> u64 {
        self.world.cut_power(self.driver);
        let (engine, mut driver) = self.world.open_with_shards(2).unwrap();
        let stats = driver.run_until(engine.begin_stats()).unwrap();
        stats.subscription("t", "s").unwrap().backlog_entries
    }
}

/// Begins to wait for a receipt that is pending.
fn begin_wait(receipt: &mut Receipt) -> Arc<Wakes> {
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let polled = Pin::new(receipt).poll(&mut Context::from_waker(&waker));
    assert!(polled.is_pending());
    wakes
}

#[test]
fn an_appended_entry_has_no_receipt_and_no_delivery_before_its_write() {
    for durability in [Synced, Written] {
        let mut it = Stream::new(durability);
        let mut receipt = it.producer.send("a").unwrap();
        let wakes = begin_wait(&mut receipt);
        assert_eq!((it.received(), wakes.take()), (vec![], 0));
        it.driver.run_until(it.producer.flush_async()).unwrap();
        let position = receipt.try_get().unwrap().unwrap();
        assert_eq!((it.received(), wakes.take()), (vec![position], 1));
        assert_eq!(it.fallbacks(), (None, None));
    }
}

#[test]
fn a_sender_that_a_commit_has_woken_joins_the_next_one() {
    let world = Engine::simulated(1).lingering(true);
    let mut it = Stream::in_world(world, Synced, SubscriptionKind::Exclusive);
    it.driver.run_for(200 * MS);
    let first = it.producer.send("a").unwrap();
    it.driver.run_once();
    let second = it.producer.send("b").unwrap();
    it.driver.run_until(first).unwrap();
    let again = it.producer.send("a").unwrap();
    assert!(second.try_get().is_none());
    it.driver.run_until(second).unwrap();
    assert!(again.try_get().is_some());
}

#[test]
fn a_receipt_means_that_its_entry_survives_a_power_cut() {
    for turns in 0..12 {
        let mut it = Stream::new(Synced);
        it.driver.run_until(it.consumer.begin_flush_acks()).unwrap();
        let mut receipts = Vec::new();
        for _ in 0..turns {
            receipts.extend((0..5).map(|_| it.producer.send("a").unwrap()));
            it.driver.run_for(MS / 10);
        }
        let stored = receipts.iter().filter(|it| it.try_get().is_some()).count();
        assert!(it.backlog_after_power_cut() >= stored as u64);
        assert!(receipts.iter().all(|it| it.try_get().is_some()));
    }
}

#[test]
fn a_failed_write_gives_later_entries_an_unknown_outcome() {
    for durability in [Synced, Written] {
        let mut it = Stream::new(durability);
        let early = it.producer.send("a").unwrap();
        it.driver.run_until(it.consumer.recv_async()).unwrap().ack();
        (0..2).for_each(|shard| it.world.fault_of(shard, Fault::Write));
        let mut late = it.producer.send("b").unwrap();
        let wakes = begin_wait(&mut late);
        let flushed = it.driver.run_until(it.producer.flush_async());
        assert!(matches!(&flushed, Err(ReceiptError::Unknown { error }) if !error.is_empty()));
        assert_eq!(late.try_get().unwrap().map(drop), flushed);
        assert!(wakes.has_any() && early.try_get().unwrap().is_ok());
        assert_eq!(it.received(), []);
        assert_eq!(it.driver.run_until(it.producer.flush_async()), Ok(()));
    }
}

#[test]
fn a_crash_wakes_the_waiters() {
    let mut it = Stream::new(Synced);
    let mut receipt = it.producer.send("a").unwrap();
    let wakes = begin_wait(&mut receipt);
    it.world.kill(it.driver);
    let outcome = receipt.try_get().unwrap();
    assert!(wakes.has_any() && matches!(outcome, Err(ReceiptError::Unknown { .. })));
}

#[test]
fn the_receipt_of_a_duplicate_waits_for_an_original_that_was_appended() {
    let mut it = Stream::new(Synced);
    let send = |it: &mut Stream, id| it.producer.send_message(Message::from("a").sequence(id));
    let first = send(&mut it, 1).unwrap();
    it.driver.run_until(first).unwrap();
    let [original, duplicate] = [2, 2].map(|id| send(&mut it, id).unwrap());
    while original.try_get().is_none() {
        assert_eq!(duplicate.try_get(), None);
        it.driver.run_for(MS / 100);
    }
    it.driver.run_until(it.producer.flush_async()).unwrap();
    assert!(duplicate.is_duplicate());
}

#[test]
fn an_ack_under_a_lease_is_stored_within_the_delay() {
    for durability in [Synced, Written] {
        let mut it = Stream::new(durability);
        it.producer.send("a").unwrap();
        it.driver.run_until(it.consumer.recv_async()).unwrap().ack();
        it.driver.run_for(105 * MS);
        assert_eq!(it.backlog_after_power_cut(), 0);
    }
}

/// The delay after which the log stores acks counts from its last commit. An ack that has missed a
/// commit must not be stored later for that.
///
/// For 100 ms after a stream, a fold finds the ack in time. After that, a tail that has grown has only its sweeps,
/// which come too late, so the ack has to notify the shard.
#[test]
fn an_ack_under_a_lease_is_stored_within_the_delay_beside_a_commit_of_another_topic() {
    let cases = [(0, 0), (100, 105), (100, 125), (200, 105)];
    let cases = cases
        .into_iter()
        .flat_map(|it| [(Synced, it), (Written, it)]);
    for (durability, (bursts, held_ms)) in cases {
        let mut it = Stream::new(durability);
        let other = it.driver.run_until(it.engine.topic("u").begin()).unwrap();
        let moved = (it.engine).begin_move_topic("u", it.topic.shard() as u32, "test");
        it.driver.run_until(moved).unwrap();
        let mut other = it.driver.run_until(other.producer().begin()).unwrap();
        it.warm_up();
        (0..bursts).for_each(|_| it.pass_burst_of(&[0; 200]));
        it.producer.send("a").unwrap();
        let delivery = it.driver.run_until(it.consumer.recv_async()).unwrap();
        it.driver.run_for(held_ms * MS);
        delivery.ack();
        it.driver.run_for(30 * MS);
        it.driver.run_until(other.send("b").unwrap()).unwrap();
        it.driver.run_for(74 * MS);
        assert_eq!(it.backlog_after_power_cut(), 0);
    }
}

#[test]
fn a_topic_uses_the_tail_until_it_pauses_for_a_second() {
    let mut it = Stream::new(Synced);
    for _ in 0..3 {
        it.driver.run_for(800 * MS);
        let lone = it.producer.send("a").unwrap();
        let position = it.driver.run_until(lone).unwrap();
        assert_eq!(
            (it.received(), it.fallbacks()),
            (vec![position], (None, None))
        );
    }
    it.driver.run_for(1_300 * MS);
    let idle = (Some(SendFallback::Durability), Some(ReceiveFallback::Sends));
    assert_eq!(it.fallbacks(), idle);
    let lone = it.producer.send("a").unwrap();
    let position = it.driver.run_until(lone).unwrap();
    assert_eq!((it.fallbacks(), it.received()), (idle, vec![position]));
    it.warm_up();
}

#[test]
fn an_entry_that_needs_the_shard_keeps_its_place_and_the_tail_returns() {
    let mut it = Stream::new(Synced);
    let messages = [Message::from("a"), Message::from("b").id(b"id"), "c".into()];
    let receipts = messages.map(|message| it.producer.send_message(message).unwrap());
    let positions = receipts.map(|receipt| it.driver.run_until(receipt).unwrap());
    assert!(positions.is_sorted());
    it.driver.run_for(MS);
    assert_eq!(it.received(), positions);
    it.warm_up();
}

#[test]
fn a_consumer_that_keeps_up_keeps_its_lease_beside_a_backlog_that_fills_the_cache() {
    let mut it = Stream::new(Synced);
    drop(
        it.driver
            .run_until(it.topic.subscribe("idle").begin())
            .unwrap(),
    );
    it.warm_up();
    let mut fallbacks = Vec::new();
    for _ in 0..2 {
        // The second round passes the 24 MiB that blocks may pin.
        for _ in 0..20 {
            for _ in 0..100 {
                it.driver
                    .run_until(it.producer.send_async(&[7_u8; 8 << 10]))
                    .unwrap();
            }
            it.driver.run_until(it.producer.flush_async()).unwrap();
            for _ in 0..100 {
                (it.driver.run_until(it.consumer.recv_async()).unwrap()).ack();
            }
        }
        let metrics = it.driver.run_until(it.engine.begin_metrics()).unwrap();
        fallbacks.push(Vec::from_iter(metrics.receive_fallbacks()));
    }
    assert_eq!(fallbacks[0], fallbacks[1]);
}

#[test]
fn a_move_stores_the_appended_entries_first() {
    let mut it = Stream::new(Synced);
    for _ in 0..2 {
        let before = it.producer.send("a").unwrap();
        let moved = it
            .engine
            .begin_move_topic("t", 1 - it.topic.shard() as u32, "test");
        it.driver.run_until(moved).unwrap();
        let position = before.try_get().unwrap().unwrap();
        let delivery = it.driver.run_until(it.consumer.recv_async()).unwrap();
        assert_eq!(delivery.position(), position);
        delivery.ack();
        it.warm_up();
    }
}

/// Sends numbers from each of `threads`, and checks that a consumer gets all of them in their order.
fn stream(engine: &Engine, durability: Durability, threads: u32, each: u32) -> EngineMetrics {
    let topic = engine.topic("t").durability(durability).open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let sender = topic.sender().open().unwrap();
    std::thread::scope(|scope| {
        for thread in 0..threads {
            let sender = &sender;
            scope.spawn(move || {
                let mut payload = [0; 128];
                let mut send = |number: u32| {
                    payload[..8]
                        .copy_from_slice([thread, number].map(u32::to_le_bytes).as_flattened());
                    match thread % 2 {
                        0 => sender.send(&payload[..]).unwrap(),
                        _ => block_on(sender.send_async(&payload[..])).unwrap(),
                    }
                };
                let last = (0..each).map(&mut send).reduce(|_, it| it).unwrap();
                sender.flush().unwrap();
                assert!(last.try_get().unwrap().is_ok());
            });
        }
        let mut next = vec![0; threads as usize];
        for _ in 0..threads * each {
            let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
            let word = |at: usize| u32::from_le_bytes(delivery.payload().as_chunks().0[at]);
            assert_eq!(word(1), next[word(0) as usize]);
            next[word(0) as usize] += 1;
            delivery.ack();
        }
    });
    engine.metrics().unwrap()
}

#[test]
fn streams_of_many_threads_arrive_whole_and_in_order() {
    for (durability, threads) in [(Synced, 1), (Written, 2), (Synced, 256)] {
        let dir = tempfile::tempdir().unwrap();
        // A small cache has to evict blocks, and to end the lease of a consumer that lags.
        let builder = Engine::builder(dir.path()).tail_bytes(1 << 20);
        let (engine, total) = (builder.open().unwrap(), volume(50_000, 1_000_000));
        let metrics = stream(&engine, durability, threads, total / threads);
        let stats = metrics.topics().find(|it| it.name == "t").unwrap();
        assert_eq!(stats.messages, u64::from(total / threads * threads));
    }
}

#[test]
fn an_id_that_was_sent_before_the_producer_knew_of_the_tail_is_a_duplicate() {
    let mut it = Stream::new(Synced);
    let opened = it.topic.producer().name("late").begin();
    let mut producer = it.driver.run_until(opened).unwrap();
    let duplicates = [100, 101, 101, 99, 102].map(|id| {
        let mut receipt = producer
            .send_message(Message::from("a").sequence(id))
            .unwrap();
        it.driver.run_until(&mut receipt).unwrap();
        receipt.is_duplicate()
    });
    assert_eq!(duplicates, [false, false, true, true, false]);
}

#[test]
fn a_task_that_waits_for_a_block_is_woken_although_another_has_used_the_queue() {
    let mut it = Stream::new(Synced);
    let sender = it.driver.run_until(it.topic.sender().begin()).unwrap();
    for _ in 0..3 {
        let receipt = it.driver.run_until(sender.send_async("a")).unwrap();
        it.driver.run_until(receipt).unwrap();
    }
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(Arc::clone(&wakes));
    // A poll that only yields has woken its task at once.
    let waiting = loop {
        let mut send = Box::pin(sender.send_async(&[7_u8; 500]));
        if send
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_pending()
            && wakes.take() == 0
        {
            break send;
        }
    };
    let mut other = Box::pin(sender.send_async(Message::from("b").id(b"id")));
    let mut is_sent = || {
        other
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready()
    };
    assert!(is_sent() || is_sent());
    it.driver.run_for(10 * MS);
    assert!(wakes.has_any());
    it.driver.run_until(waiting).unwrap();
}

#[test]
fn a_subscription_returns_to_the_fast_path_after_an_atomic_write() {
    let mut it = Stream::of_kind(Synced, SubscriptionKind::Shared);
    let writer = it.engine.atomic_writer().source(&it.topic).begin();
    let mut writer = it.driver.run_until(writer).unwrap();
    it.producer.send("a").unwrap();
    let input = it.driver.run_until(it.consumer.recv_async()).unwrap();
    let mut write = writer.try_write().unwrap().unwrap();
    write.ack(input).unwrap();
    it.driver.run_until(write.commit()).unwrap();
    (0..4).for_each(|_| it.pass_burst());
    assert_eq!(it.fallbacks(), (None, Some(ReceiveFallback::Pending)));
    (0..256).for_each(|_| it.pass_burst());
    it.warm_up();
}

/// Sends a burst of messages whose ids are these numbers, and returns their receipts.
fn send_ids(producer: &mut Producer, ids: std::ops::Range<u32>) -> Vec<Receipt> {
    let send = |id: u32| producer.send_message(Message::from("a").id(&id.to_le_bytes()));
    ids.map(send).map(Result::unwrap).collect()
}

#[test]
fn an_appended_id_survives_a_power_cut_exactly_if_its_entry_does() {
    for turns in 0..12 {
        let mut it = Stream::new(Synced);
        for first in (0..400).step_by(40) {
            send_ids(&mut it.producer, first..first + 40);
            it.driver.run_until(it.producer.flush_async()).unwrap();
        }
        it.driver.run_until(it.consumer.begin_flush_acks()).unwrap();
        assert_eq!(it.fallbacks().0, None);
        let mut receipts = Vec::new();
        for turn in 0..turns {
            receipts.extend(send_ids(&mut it.producer, 400 + 5 * turn..405 + 5 * turn));
            it.driver.run_for(MS / 10);
        }
        let complete = receipts.iter().filter_map(|it| it.try_get()).count();
        it.world.cut_power(it.driver);
        let (engine, mut driver) = it.world.open_with_shards(2).unwrap();
        let stats = driver.run_until(engine.begin_stats()).unwrap();
        let stored = stats.subscription("t", "s").unwrap().backlog_entries as usize;
        assert!(stored >= 400 + complete, "{turns}");
        let topic = driver.run_until(engine.topic("t").begin()).unwrap();
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        for (index, mut resent) in send_ids(&mut producer, 0..500).into_iter().enumerate() {
            driver.run_until(&mut resent).unwrap();
            assert_eq!(resent.is_duplicate(), index < stored, "{turns}: {index}");
        }
    }
}
