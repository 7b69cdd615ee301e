//! Compacted memory topics take updates for ever, and refuse new keys at their bound.

use std::collections::BTreeMap;
use std::time::Duration;

use pelton::Durability::Memory;
use pelton::error::{ReceiptError, TrySendError};
use pelton::{Driver, Engine, InitialPosition, Message, Producer, Receipt, Topic};
use pelton_shard::broker::update;

use crate::common::Random;
use crate::snapshot::Stats;
use crate::volume::volume;

/// What a value counts beside its framed size.
const ENTRY_BYTES: usize = 32;

struct Table {
    topic: Topic,
    producer: Producer,
    /// The first byte and the size of each key's value.
    model: BTreeMap<u32, (u8, usize)>,
    driver: Driver,
    engine: Engine,
}

impl Table {
    fn new(limit: usize) -> Table {
        let world = Engine::simulated(1).memory_backlog_bytes(limit as u64);
        let (engine, mut driver) = world.open().unwrap();
        let topic = engine.topic("t").durability(Memory).begin();
        let topic = driver.run_until(topic).unwrap();
        driver.run_until(topic.begin_set_compaction(true)).unwrap();
        Table {
            producer: driver
                .run_until(topic.producer().allow_mixed_keys().begin())
                .unwrap(),
            model: BTreeMap::new(),
            topic,
            driver,
            engine,
        }
    }

    fn outcome(&mut self, receipt: &Receipt) -> Result<(), ReceiptError> {
        let outcome = (0..100_000).find_map(|_| {
            receipt.try_get().or_else(|| {
                self.driver.run_for(Duration::from_micros(100));
                None
            })
        });
        outcome.expect("the send waits").map(drop)
    }

    /// Sets keys to values of these sizes, or deletes them with 0. Returns how many were refused.
    fn set(&mut self, updates: impl IntoIterator<Item = (u32, usize)>) -> usize {
        let (updates, mut refused) = (Vec::from_iter(updates), 0);
        for (round, chunk) in updates.chunks(100).enumerate() {
            let mut send = |&(key, bytes): &(u32, usize)| {
                let (payload, key) = (vec![round as u8; bytes], key.to_le_bytes());
                let sent = self.producer.try_send(Message::new(&payload).key(&key));
                sent.map_err(TrySendError::into_payload).unwrap()
            };
            let receipts = Vec::from_iter(chunk.iter().map(&mut send));
            for (&(key, bytes), receipt) in chunk.iter().zip(&receipts) {
                match self.outcome(receipt) {
                    Ok(()) if bytes == 0 => drop(self.model.remove(&key)),
                    Ok(()) => drop(self.model.insert(key, (round as u8, bytes))),
                    Err(ReceiptError::ViewFull) => refused += 1,
                    Err(error) => panic!("{error}"),
                }
            }
        }
        refused
    }

    fn update_randomly(&mut self, keys: usize, count: usize, bytes: usize) {
        let mut random = Random(7);
        let updates = (0..count).map(|_| (random.below(keys) as u32, bytes));
        assert_eq!(self.set(updates), 0);
    }

    /// Sets keys in one batch, to values of these sizes that consist of `byte`.
    fn set_batch(
        &mut self,
        updates: impl IntoIterator<Item = (u32, usize)>,
        byte: u8,
    ) -> Result<(), ReceiptError> {
        let updates = Vec::from_iter(updates);
        let owned = Vec::from_iter(
            updates
                .iter()
                .map(|it| (it.0.to_le_bytes(), vec![byte; it.1])),
        );
        let messages = owned
            .iter()
            .map(|(key, value)| Message::new(value).key(key));
        let receipt = self.producer.send_batch(messages).unwrap();
        self.outcome(&receipt)?;
        (self.model).extend(updates.iter().map(|&(key, bytes)| (key, (byte, bytes))));
        Ok(())
    }

    /// Adds keys until one is refused. Returns their number.
    fn fill(&mut self, bytes: usize) -> usize {
        while self.set((self.model.len() as u32..).take(10).map(|key| (key, bytes))) == 0 {}
        self.model.len()
    }

    fn backlog_memory(&mut self) -> usize {
        self.driver.run_until(self.engine.begin_memory()).unwrap()[0].backlog as usize
    }

    fn check(&mut self) {
        let reader = self
            .topic
            .reader(InitialPosition::Earliest)
            .read_compacted();
        let mut reader = self.driver.run_until(reader.begin()).unwrap();
        let mut view = BTreeMap::new();
        while view.len() < self.model.len() {
            let entry = self.driver.run_until(reader.read_async()).unwrap();
            for message in entry.messages() {
                let key = u32::from_le_bytes(message.key.unwrap().try_into().unwrap());
                let value = (message.payload[0], message.payload.len());
                assert_eq!(view.insert(key, value), None);
            }
        }
        assert!(view == self.model);
    }
}

#[test]
fn random_updates_of_keys_that_take_a_quarter_of_the_memory_go_on() {
    let limit = volume(4 << 20, 16 << 20);
    let keys = limit / 4 / 100;
    let mut table = Table::new(limit);
    assert_eq!(table.set((0..keys as u32).map(|key| (key, 100))), 0);
    table.update_randomly(keys, 4 * keys, 100);
    assert!(table.backlog_memory() <= limit);
    table.check();
}

#[test]
fn a_full_view_refuses_new_keys_and_takes_updates_and_tombstones() {
    const LIMIT: usize = 512 << 10;
    for bytes in [8, 100, 5_000] {
        let mut table = Table::new(LIMIT);
        let each = Message::new(&vec![0; bytes]).key(&[0; 4]).framed_bytes() + ENTRY_BYTES;
        let keys = table.fill(bytes);
        assert_eq!(keys, LIMIT / 8 * 7 / each, "{bytes}");
        let metrics = table
            .driver
            .run_until(table.engine.begin_metrics())
            .unwrap();
        let warnings = metrics
            .merged()
            .counters
            .warnings(pelton::diagnostics::Warning::ViewFull);
        assert_eq!(warnings as usize, 10 - keys % 10);

        for _ in 0..volume(1, 3) {
            table.update_randomly(keys, keys, bytes);
            assert_eq!(table.set([(u32::MAX, bytes)]), 1);
            assert!(table.backlog_memory() <= LIMIT / 8 * 9, "{bytes}");
        }
        assert_eq!(table.set((0..3).map(|key| (key, 0))), 0);
        table.driver.run_for(Duration::from_secs(1));
        assert_eq!(table.set((0..4).map(|key| (u32::MAX - key, bytes))), 1);
        table.check();
    }
}

#[test]
fn random_updates_in_batches_go_on_even_in_a_full_view() {
    const LIMIT: usize = 512 << 10;
    for (batch, is_full) in [(100, false), (3, false), (100, true), (10, true)] {
        let (mut table, mut random) = (Table::new(LIMIT), Random(7));
        let keys = if is_full { table.fill(100) } else { 2_400 };
        let stalled = table.topic.reader(InitialPosition::Earliest).window(1);
        let _stalled = table.driver.run_until(stalled.begin()).unwrap();
        for round in 0..volume(4, 12) * keys / batch {
            let updates = (0..batch).map(|_| (random.below(keys) as u32, 100));
            assert_eq!(
                table.set_batch(updates, round as u8),
                Ok(()),
                "{batch} {round}"
            );
        }
        let memory = table.backlog_memory();
        assert!(memory <= LIMIT / 4 * 5, "{batch} {is_full}: {memory}");
        table.check();
    }
}

#[test]
fn a_key_that_never_changes_does_not_keep_a_large_value_of_its_batch() {
    let mut table = Table::new(512 << 10);
    for key in 1..500 {
        assert_eq!(table.set_batch([(0, 10_000), (key, 1)], key as u8), Ok(()));
    }
    table.check();
}

#[test]
fn batches_that_a_subscription_has_yet_to_ack_stay_whole() {
    let mut table = Table::new(2 << 20);
    let subscribe = table.topic.subscribe("s").window(1).begin();
    let mut consumer = table.driver.run_until(subscribe).unwrap();
    send_mostly_superseded(&mut table);
    for _ in 0..BATCHES {
        let entry = table.driver.run_until(consumer.recv_async()).unwrap();
        assert_eq!(entry.messages().count(), 3);
        entry.ack();
    }
}

const BATCHES: u32 = 40;

/// Sends batches of which the next supersedes all but the message in the middle, and waits for a sweep.
fn send_mostly_superseded(table: &mut Table) {
    for key in 2..BATCHES + 2 {
        table
            .set_batch([(0, 9_000), (key, 10), (1, 9_000)], 1)
            .unwrap();
    }
    table.driver.run_for(Duration::from_secs(5));
}

#[test]
fn readers_that_fall_behind_learn_what_batches_have_lost() {
    let mut table = Table::new(2 << 20);
    let topic = table.topic.clone();
    let reader = || topic.reader(InitialPosition::Earliest).window(1);
    let readers = [reader(), reader().read_compacted()];
    let [plain, compacted] = readers.map(|it| table.driver.run_until(it.begin()).unwrap());
    send_mostly_superseded(&mut table);

    let [plain, compacted] = [plain, compacted].map(|mut reader| {
        let (mut got, mut missed) = (0, 0);
        for _ in 0..BATCHES {
            let entry = table.driver.run_until(reader.read_async()).unwrap();
            assert!(entry.messages().all(|it| it.key.is_some()));
            (got, missed) = (
                got + entry.messages().count() as u32,
                missed + entry.missed() as u32,
            );
        }
        (got, missed)
    });
    assert!(plain.1 > 0 && plain.0 + plain.1 == 3 * BATCHES, "{plain:?}");
    assert_eq!(compacted, (plain.0, 0));
}

#[test]
fn a_thinned_batch_keeps_its_indexes_and_outlives_its_view() {
    let mut table = Table::new(2 << 20);
    send_mostly_superseded(&mut table);
    let (topic, driver) = (&table.topic, &mut table.driver);
    driver
        .run_until(topic.begin_create_subscription("s", InitialPosition::Earliest))
        .unwrap();
    let stats = driver.run_until(table.engine.begin_stats()).unwrap();
    assert!(stats.subscription("t", "s").unwrap().backlog_messages < 2 * u64::from(BATCHES));
    for is_on in [false, true] {
        driver.run_until(topic.begin_set_compaction(is_on)).unwrap();
    }
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    for key in 2..BATCHES {
        let message = driver.run_until(consumer.recv_message_async()).unwrap();
        assert_eq!(
            (message.key(), message.index()),
            (Some(&key.to_le_bytes()[..]), 1)
        );
        message.ack();
    }
    table.driver.run_for(Duration::from_secs(1));
    let stats = table.driver.run_until(table.engine.begin_stats()).unwrap();
    let view = stats.subscription("t", "__compaction").unwrap();
    assert_eq!(view.backlog_messages, table.model.len() as u64);
    table.check();
}

#[test]
fn the_values_of_a_full_view_can_grow_up_to_the_limit() {
    let mut table = Table::new(256 << 10);
    let keys = table.fill(1_000) as u32;
    let refused = table.set((0..keys).map(|key| (key, 2_000)));
    // The last eighth of the limit has room for 1,000 bytes more in that many values.
    assert!((32..=33).contains(&(keys as usize - refused)), "{refused}");
    assert_eq!(table.set((0..keys).map(|key| (key, 500))), 0);
    table.check();
}

#[test]
fn a_full_view_holds_up_no_other_topic() {
    let mut table = Table::new(512 << 10);
    let keys = table.fill(100);
    for keep_newest in [u64::MAX, 1] {
        let name = format!("t{keep_newest}");
        let topic = table.engine.topic(name).durability(Memory).begin();
        let topic = table.driver.run_until(topic).unwrap();
        let subscribe = topic.subscribe("s").keep_newest(keep_newest);
        drop(table.driver.run_until(subscribe.begin()).unwrap());
        let mut producer = table.driver.run_until(topic.producer().begin()).unwrap();
        for _ in 0..20 {
            table.update_randomly(keys, 50, 100);
            table.outcome(&producer.send([0; 1_000]).unwrap()).unwrap();
        }
    }
}

#[test]
fn stalled_lossy_subscriptions_and_readers_hold_up_no_update() {
    let mut table = Table::new(512 << 10);
    let lossy = table.topic.subscribe("s").keep_newest(1 << 30).begin();
    let _lossy = table.driver.run_until(lossy).unwrap();
    let reader = table
        .topic
        .reader(InitialPosition::Earliest)
        .read_compacted();
    let _reader = table.driver.run_until(reader.begin()).unwrap();
    table.update_randomly(1_000, 20_000, 100);
    assert!(table.backlog_memory() <= 768 << 10);
    table.check();
}

#[test]
fn beside_a_full_queue_only_new_keys_wait() {
    let mut table = Table::new(512 << 10);
    assert_eq!(table.set((0..1_000).map(|key| (key, 100))), 0);
    let queue = table.engine.topic("q").durability(Memory).begin();
    let queue = table.driver.run_until(queue).unwrap();
    drop(
        table
            .driver
            .run_until(queue.subscribe("s").begin())
            .unwrap(),
    );
    let mut producer = table.driver.run_until(queue.producer().begin()).unwrap();
    while producer.try_send([0; 1_000]).is_ok() {
        table.driver.run_once();
    }
    table.update_randomly(1_000, 5_000, 100);

    let new = table
        .producer
        .try_send(Message::new(&[1; 10_000]).key(b"new"));
    let new = new.unwrap();
    table.driver.run_for(Duration::from_secs(1));
    assert!(new.try_get().is_none());
    table
        .driver
        .run_until(queue.begin_unsubscribe("s"))
        .unwrap();
    table.outcome(&new).unwrap();
}

/// Opens the topic "queue" with the subscription "s", and fills the memory with messages of distinct keys.
/// Also returns their number.
fn fill_queue(table: &mut Table) -> (Topic, Producer, usize) {
    let queue = table.engine.topic("queue").durability(Memory).begin();
    let queue = table.driver.run_until(queue).unwrap();
    let created = queue.begin_create_subscription("s", InitialPosition::Latest);
    table.driver.run_until(created).unwrap();
    let mut producer = table.driver.run_until(queue.producer().begin()).unwrap();
    let is_stored = |key: &u32| {
        let key = key.to_le_bytes();
        let receipt = producer.try_send(Message::new(&[1; 1_000]).key(&key));
        table.driver.run_for(Duration::from_millis(1));
        receipt.unwrap().try_get().is_some()
    };
    let count = (1 << 20..).take_while(is_stored).count();
    (queue, producer, count + 1)
}

#[test]
fn a_stage_drains_a_full_queue_into_a_view_and_waits_while_that_is_full() {
    let mut table = Table::new(2 << 20);
    assert_eq!(table.set((0..1_000).map(|key| (key, 1_000))), 0);
    let (queue, _producer, count) = fill_queue(&mut table);
    // A new key waits for the queue's memory, and holds up no update.
    let mut other = (table.driver.run_until(table.topic.producer().begin())).unwrap();
    let new = other
        .try_send(Message::new(&[1; 100_000]).key(b"new"))
        .unwrap();
    table.update_randomly(1_000, 300, 1_000);
    assert_eq!(new.try_get(), None);

    let mut to = table
        .driver
        .run_until(table.topic.begin_forwarder())
        .unwrap();
    let stage = queue.subscribe("s").begin_handler(move |entry| {
        for key in 0..4 {
            let key = [entry.messages().next().unwrap().key.unwrap(), &[key]].concat();
            entry
                .forward(&mut to, Message::new(&[1; 500]).key(&key))
                .unwrap();
        }
        pelton::Verdict::Ack
    });
    let _guard = table.driver.run_until(stage).unwrap();
    let backlog = |table: &mut Table| {
        table.driver.run_for(Duration::from_secs(1));
        let stats = table.driver.run_until(table.engine.begin_stats()).unwrap();
        stats.subscription("queue", "s").unwrap().backlog_messages as usize
    };
    let left = backlog(&mut table);
    assert!(0 < left && left < count - 100, "{left} of {count}");
    assert_eq!(table.set((0..1_000).map(|key| (key, 0))), 0);
    assert_eq!(backlog(&mut table), 0);
}

/// Nearly fills 2 MiB with one message in each of two topics. Returns the topic "queue", whose
/// subscription "s" has the second.
fn queue_with_a_huge_message(table: &mut Table) -> Topic {
    let [_, queue] = ["unread", "queue"].map(|name| {
        let topic = table.engine.topic(name).durability(Memory).begin();
        let topic = table.driver.run_until(topic).unwrap();
        let created = topic.begin_create_subscription("s", InitialPosition::Latest);
        table.driver.run_until(created).unwrap();
        let mut producer = table.driver.run_until(topic.producer().begin()).unwrap();
        let sent = producer.try_send(vec![1; 950_000]).unwrap();
        table.outcome(&sent).unwrap();
        topic
    });
    queue
}

fn queued_messages(table: &mut Table) -> u64 {
    table.driver.run_for(Duration::from_secs(1));
    let stats = table.driver.run_until(table.engine.begin_stats()).unwrap();
    stats.subscription("queue", "s").unwrap().backlog_messages
}

#[test]
fn a_stage_drains_a_full_memory_into_a_view_whose_subscription_has_acked_everything() {
    let mut table = Table::new(2 << 20);
    assert_eq!(table.set([(0, 100)]), 0);
    let created = (table.topic).begin_create_subscription("s", InitialPosition::Latest);
    table.driver.run_until(created).unwrap();
    let queue = queue_with_a_huge_message(&mut table);
    let mut to = (table.driver.run_until(table.topic.begin_forwarder())).unwrap();
    let stage = queue.subscribe("s").begin_handler(move |entry| {
        let output = Message::new(&[1; 300_000]).key(b"output");
        entry.forward(&mut to, output).unwrap();
        pelton::Verdict::Ack
    });
    let _guard = table.driver.run_until(stage).unwrap();
    assert_eq!(queued_messages(&mut table), 0);
}

#[test]
fn a_message_that_fills_the_memory_can_become_a_dead_letter() {
    let mut table = Table::new(2 << 20);
    let queue = queue_with_a_huge_message(&mut table);
    let policy = update!(pelton::Policy {
        dead_letter: Some(pelton::DeadLetter::default()),
        ..pelton::Policy::default()
    });
    (table
        .driver
        .run_until(queue.update_policy_async(|it| it.clone_from(&policy))))
    .unwrap();
    let handler = queue
        .subscribe("s")
        .begin_handler(|_| pelton::Verdict::Reject);
    let _guard = table.driver.run_until(handler).unwrap();
    assert_eq!(queued_messages(&mut table), 0);
}
