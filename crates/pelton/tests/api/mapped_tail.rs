//! The mapped tail of `Written` topics, and what crashes leave of it.
//!
//! Most engines here are driven. While the test does not drive one, its shard cannot write entries to
//! the log, so a copy of the directory is what `kill -9` would leave with those in the tail file only.

use std::fs;
use std::path::{Path, PathBuf};

use pelton::consumers::OnDrop;
use pelton::diagnostics::{FailureKind, SendFallback};
use pelton::error::{ErrorKind, OpenError};
use pelton::policy::Retention;
use pelton::{
    Builder, Consumer, Delivery, Driver, Durability, Engine, InitialPosition, Message, Policy,
    Position, Producer, SubscriptionKind, Topic, inspect, repair,
};
use pelton_shard::broker::update;
use tempfile::TempDir;

use crate::common::{LONG, Random, check_seeds, copy_open_dir, receive, stats_of, until};
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::mappable::mappable_dir;
use crate::shared_tail::take_leased;
use crate::snapshot::Stats;

const TAIL: &str = "shard-0/tail";

/// An engine with the topic `t`, whose subscription `s` has every entry.
struct Mapped {
    producer: Producer,
    topic: Topic,
    driver: Driver,
    engine: Engine,
    root: TempDir,
    /// The position of each message. Its payload starts with its index here.
    sent: Vec<Position>,
    copies: u32,
}

fn builder(data: &Path) -> Builder {
    Engine::builder(data).segment_bytes(1 << 20)
}

fn payload(number: usize) -> Vec<u8> {
    // The text keeps a search of the tail file from finding the number in a header.
    let mut payload = [(number as u64).to_le_bytes(), *b"payload!"].concat();
    payload.resize(16 + number * 37 % 200, number as u8);
    payload
}

impl Mapped {
    fn open() -> Option<Mapped> {
        let root = mappable_dir()?;
        let builder = builder(&root.path().join("data")).mapped_tail(true);
        let (engine, mut driver) = builder.open_driven().unwrap();
        let (topic, producer) = open_topic(&engine, &mut driver, "t");
        Some(Mapped {
            producer,
            topic,
            driver,
            engine,
            root,
            sent: Vec::new(),
            copies: 0,
        })
    }

    fn data(&self) -> PathBuf {
        self.root.path().join("data")
    }

    fn subscribe(&mut self, kind: SubscriptionKind) -> Consumer {
        let subscribe = self.topic.subscribe("s").kind(kind).on_drop(OnDrop::Keep);
        self.driver.run_until(subscribe.begin()).unwrap()
    }

    /// Sends the next message. Returns whether it had its receipt without a turn of the shard.
    fn send(&mut self) -> bool {
        let receipt = self.producer.send(payload(self.sent.len())).unwrap();
        let is_direct = receipt.try_get().is_some();
        self.sent.push(match receipt.try_get() {
            Some(position) => position.unwrap(),
            None => self.driver.run_until(receipt).unwrap(),
        });
        is_direct
    }

    /// Sends until the last `count` messages are in the tail file only.
    fn append(&mut self, count: usize) {
        for _ in 0..10_000 {
            if (0..count).all(|_| self.send()) {
                return;
            }
        }
        panic!("the tail does not open");
    }

    /// Returns a copy of the directory as it is now.
    fn copy(&mut self) -> PathBuf {
        self.copies += 1;
        let copy = self.root.path().join(self.copies.to_string());
        copy_open_dir(&self.data(), &copy);
        copy
    }

    /// Receives the messages with these numbers.
    fn receive(
        &mut self,
        consumer: &mut Consumer,
        numbers: impl Iterator<Item = usize>,
    ) -> Vec<Delivery> {
        let receive = |number: usize| {
            let delivery = self.driver.run_until(consumer.recv_async()).unwrap();
            assert_eq!(delivery.position(), self.sent[number]);
            assert_eq!(delivery.payload(), payload(number));
            delivery
        };
        numbers.map(receive).collect()
    }

    /// Opens `data` without the option, and returns the numbers of the messages that `s` has not acked.
    fn recover(&self, data: &Path) -> Vec<usize> {
        self.backlog(&builder(data).open().unwrap())
    }

    fn backlog(&self, engine: &Engine) -> Vec<usize> {
        let check = |delivery: &Delivery| {
            let number = self.sent.binary_search(&delivery.position()).unwrap();
            assert_eq!(delivery.payload(), payload(number));
            number
        };
        backlog(engine, "t").iter().map(check).collect()
    }

    fn all(&self) -> Vec<usize> {
        (0..self.sent.len()).collect()
    }
}

fn open_topic(engine: &Engine, driver: &mut Driver, name: &str) -> (Topic, Producer) {
    let topic = engine.topic(name).durability(Durability::Written);
    let topic = driver.run_until(topic.begin()).unwrap();
    let created = topic.begin_create_subscription("s", InitialPosition::Earliest);
    driver.run_until(created).unwrap();
    let producer = driver.run_until(topic.producer().name("p").begin());
    (topic, producer.unwrap())
}

fn backlog(engine: &Engine, topic: &str) -> Vec<Delivery> {
    let count = stats_of(engine, topic, "s").backlog_entries;
    let subscribe = engine.topic(topic).open().unwrap().subscribe("s");
    let mut consumer = subscribe.on_drop(OnDrop::Keep).open().unwrap();
    let receive = |_| consumer.recv_timeout(LONG).unwrap().expect("an entry");
    (0..count).map(receive).collect()
}

fn format_of(data: &Path) -> String {
    fs::read_to_string(data.join("FORMAT")).unwrap()
}

#[test]
fn a_message_is_receipted_and_delivered_without_the_shard() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    let mut consumer = mapped.subscribe(SubscriptionKind::Exclusive);
    mapped.append(1);
    let first = mapped.sent.len();
    drop(mapped.receive(&mut consumer, 0..first));
    let synced = mapped.engine.topic("synced").begin();
    let synced = mapped.driver.run_until(synced).unwrap();
    let _producer = mapped.driver.run_until(synced.producer().begin()).unwrap();
    let metrics = mapped
        .driver
        .run_until(mapped.engine.begin_metrics())
        .unwrap();
    let path = |name| metrics.fast_paths().find(|it| it.topic == name).unwrap();
    assert_eq!(path("t").send_fallback, None);
    assert_eq!(path("t").subscription("s").unwrap().receive_fallback, None);
    assert_eq!(path("synced").send_fallback, Some(SendFallback::Durability));

    assert!(mapped.send() && mapped.send());
    let taken = take_leased(&mut consumer);
    let positions = Vec::from_iter(taken.iter().map(Delivery::position));
    assert_eq!(positions, mapped.sent[first..]);
}

#[test]
fn a_kill_loses_no_entry_and_a_second_replay_repeats_none() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    // These span several blocks.
    mapped.append(300);
    let (copy, without_tail) = (mapped.copy(), mapped.copy());
    fs::remove_file(without_tail.join(TAIL)).unwrap();
    assert!(mapped.recover(&without_tail).len() <= mapped.sent.len() - 300);

    assert_eq!(format_of(&copy), "7\n");
    let tail = fs::read(copy.join(TAIL)).unwrap();
    assert_eq!(mapped.recover(&copy), mapped.all());
    assert!(!copy.join(TAIL).exists());
    assert_eq!(format_of(&copy), "7\n");
    // A crash between the replay and the removal of the file.
    fs::write(copy.join(TAIL), tail).unwrap();
    assert_eq!(mapped.recover(&copy), mapped.all());
    assert!(inspect::verify(&copy).unwrap().is_sound());
}

#[test]
fn a_replay_keeps_batches_metadata_deadlines_and_sequences() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    let policy = update!(Policy {
        deduplication_enabled: true,
        ..Policy::default()
    });
    let set = mapped
        .topic
        .update_policy_async(|it| it.clone_from(&policy));
    mapped.driver.run_until(set).unwrap();
    let message = Message::from("m").key(b"k").properties(&[("a", "b")]);
    let message = message.event_time_ms(7).deadline_ms(u64::MAX >> 20);
    let mut sequence = 0;
    loop {
        sequence += 1;
        let receipt = mapped.producer.send_message(message.sequence(sequence));
        match receipt.unwrap() {
            receipt if receipt.try_get().is_some() => break,
            receipt => mapped.driver.run_until(receipt).unwrap(),
        };
    }
    let expired = mapped
        .producer
        .send_message(Message::from("late").deadline_ms(1));
    let batch = mapped.producer.send_batch(["x", "y", "z"]);
    let receipts = [expired, batch].map(|it| it.unwrap().try_get().unwrap().unwrap());

    let engine = builder(&mapped.copy()).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    for sequence in 1..=sequence {
        let delivery = consumer.recv().unwrap();
        let message = delivery.messages().next().unwrap();
        assert_eq!(
            (delivery.sequence(), delivery.first().key),
            (sequence, Some(&b"k"[..]))
        );
        assert_eq!((message.payload, message.event_time_ms), (&b"m"[..], 7));
        assert_eq!(message.properties.get("a"), Some("b"));
        delivery.ack();
    }
    let batch = consumer.recv().unwrap();
    assert_eq!((batch.position(), batch.message_count()), (receipts[1], 3));
    let mut producer = topic.producer().name("p").open().unwrap();
    let mut send = |it| producer.send_message(message.sequence(it)).unwrap().wait();
    assert_eq!(send(sequence), Ok(Position::NOWHERE));
    assert!(send(sequence + 1).unwrap() > receipts[1]);
}

#[test]
fn an_entry_is_replayed_although_the_log_has_freed_all_before_it() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    let mut consumer = mapped.subscribe(SubscriptionKind::Exclusive);
    mapped.append(5);
    let acked = mapped.sent.len();
    (mapped.receive(&mut consumer, 0..acked).into_iter()).for_each(Delivery::ack);
    mapped
        .driver
        .run_until(consumer.begin_flush_acks())
        .unwrap();
    let (other, mut producer) = open_topic(&mapped.engine, &mut mapped.driver, "other");
    let mut drain = mapped
        .driver
        .run_until(other.subscribe("s").begin())
        .unwrap();
    for _ in 0..100 {
        let receipt = producer.send([0; 100_000]).unwrap();
        mapped.driver.run_until(receipt).unwrap();
        mapped.driver.run_until(drain.recv_async()).unwrap().ack();
    }
    mapped.append(3);
    let copy = mapped.copy();
    assert_eq!(mapped.recover(&copy), mapped.all()[acked..]);
}

/// Each sector of the tail file is of any time. The crash tests also cut the log's unsynced end.
#[test]
fn a_power_cut_leaves_a_prefix_and_no_position_is_used_again() {
    check_seeds(|seed| {
        let Some(mut mapped) = Mapped::open() else {
            return;
        };
        let (mut random, file) = (Random(seed), mapped.data().join(TAIL));
        let mut tail = fs::read(&file).unwrap();
        for _ in 0..4 {
            mapped.append(1 + random.below(200));
            let (later, misses) = (fs::read(&file).unwrap(), 2 << random.below(8));
            for (sector, later) in tail.chunks_mut(512).zip(later.chunks(512)) {
                if sector != later && !random.one_in(misses) {
                    sector.copy_from_slice(later);
                }
            }
        }
        let copy = mapped.copy();
        fs::write(copy.join(TAIL), tail).unwrap();

        let engine = builder(&copy).open().unwrap();
        let found = mapped.backlog(&engine);
        assert_eq!(found, Vec::from_iter(0..found.len().max(1)));
        let mut producer = engine.topic("t").open().unwrap().producer().open().unwrap();
        let next = producer.send("next").unwrap().wait().unwrap();
        assert!(Some(&next) > mapped.sent.last());
    });
}

/// Returns a copy whose tail file has lost the message that is `from_end` before the end.
fn copy_with_gap(mapped: &mut Mapped, from_end: usize) -> PathBuf {
    mapped.append(300);
    let (copy, lost) = (mapped.copy(), payload(mapped.sent.len() - from_end));
    let mut tail = fs::read(copy.join(TAIL)).unwrap();
    // A free block may have the start of the message too, from an append that did not fit.
    while let Some(at) = tail.windows(lost.len()).position(|it| it == lost) {
        tail[at] ^= 1;
    }
    fs::write(copy.join(TAIL), tail).unwrap();
    copy
}

#[test]
fn entries_after_a_damaged_one_are_discarded_and_reported() {
    // The intact entries may be in later blocks, or only in that of the damaged one.
    for from_end in [200, 3, 2] {
        let Some(mut mapped) = Mapped::open() else {
            return;
        };
        let engine = builder(&copy_with_gap(&mut mapped, from_end))
            .open()
            .unwrap();
        assert_eq!(
            mapped.backlog(&engine),
            mapped.all()[..mapped.sent.len() - from_end]
        );
        assert_eq!(engine.health()[0].failures(FailureKind::TailCut), 1);
    }
}

#[test]
fn a_backup_has_every_entry_with_a_receipt_and_no_tail_file() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    mapped.append(20);
    let backup = mapped.root.path().join("backup");
    mapped
        .driver
        .run_until(mapped.engine.begin_backup(&backup))
        .unwrap();
    assert!(!backup.join(TAIL).exists());
    assert_eq!(mapped.recover(&backup), mapped.all());
    mapped.append(20);
}

#[test]
fn a_move_and_fewer_shards_keep_the_entries_of_the_tail() {
    let Some(data) = mappable_dir() else { return };
    let mut sent = 0;
    for shard in [1, 0, 1] {
        let engine = builder(data.path())
            .mapped_tail(true)
            .shards(2)
            .open()
            .unwrap();
        let topic = engine
            .topic("t")
            .durability(Durability::Written)
            .open()
            .unwrap();
        drop(topic.subscribe("s").open().unwrap());
        let mut producer = topic.producer().open().unwrap();
        let mut send_until_direct = || {
            until("the tail is open", || {
                let is_open = engine.explain_fast_path().unwrap()[0]
                    .send_fallback
                    .is_none();
                for _ in 0..10 {
                    producer.send(payload(sent)).unwrap().wait().unwrap();
                    sent += 1;
                }
                is_open
            })
        };
        send_until_direct();
        if topic.shard() as u32 != shard {
            engine.move_topic("t", shard, "test").unwrap();
        }
        send_until_direct();
        engine.abort();
        let found = backlog(&builder(data.path()).shards(1).open().unwrap(), "t");
        assert!(
            found
                .iter()
                .map(|it| it.payload())
                .eq((0..sent).map(payload))
        );
    }
}

#[test]
fn a_repair_keeps_the_entries_of_the_tail() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    mapped.append(20);
    let copy = mapped.copy();
    // This makes the repair copy the log and rebuild the metadata.
    fs::write(
        copy.join("shard-0/seg-00000000ffffffff.log"),
        [b'x'; 1 << 16],
    )
    .unwrap();
    fs::remove_file(copy.join("meta.redb")).unwrap();
    assert_eq!(repair::repair(&copy).unwrap().lost_entries(), 0);
    assert_eq!(mapped.recover(&copy), mapped.all());
}

#[test]
fn a_shutdown_removes_the_file_and_an_abort_loses_nothing() {
    for is_clean in [true, false] {
        let Some(mut mapped) = Mapped::open() else {
            return;
        };
        mapped.append(20);
        match is_clean {
            true => assert!(mapped.driver.shutdown(LONG).unwrap().clean),
            false => drop(mapped.driver.shutdown(std::time::Duration::ZERO)),
        }
        assert!(mapped.producer.send("late").is_err());
        // That releases the directory.
        mapped.engine.shutdown(LONG);
        let data = mapped.data();
        assert!(!is_clean || !data.join(TAIL).exists() && format_of(&data) == "7\n");
        assert_eq!(mapped.recover(&data), mapped.all());
    }
}

#[test]
fn a_deleted_topic_does_not_return_with_the_entries_of_its_tail() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    mapped.append(20);
    let (_, other) = open_topic(&mapped.engine, &mut mapped.driver, "other");
    let producer = std::mem::replace(&mut mapped.producer, other);
    let tail = fs::read(mapped.data().join(TAIL)).unwrap();
    drop(producer);
    mapped
        .driver
        .run_until(mapped.engine.begin_delete_topic("t"))
        .unwrap();
    open_topic(&mapped.engine, &mut mapped.driver, "t");
    // A power cut may leave the file as it was long ago.
    let copy = mapped.copy();
    fs::write(copy.join(TAIL), tail).unwrap();
    assert!(mapped.recover(&copy).is_empty());
}

#[test]
fn a_stalled_consumer_keeps_its_delivery_while_the_file_is_reused() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    let mut consumer = mapped.subscribe(SubscriptionKind::Shared);
    mapped.append(1);
    let first = mapped.sent.len();
    drop(mapped.receive(&mut consumer, 0..first));
    mapped
        .driver
        .run_until(mapped.engine.begin_stats())
        .unwrap();
    mapped.append(1);
    let held = mapped.receive(&mut consumer, first..first + 1).remove(0);
    // The tail closes whenever the log has no spare segment, so the disk's speed decides which sends
    // use it. Those that do add up to more than the blocks of their size in the file.
    let (mut large, mut direct_bytes) = (Vec::new(), 0);
    while direct_bytes < 16 << 20 {
        assert!(large.len() < 100_000, "the tail stays closed");
        let receipt = mapped.producer.send([large.len() as u8; 8_000]).unwrap();
        direct_bytes += receipt.try_get().map_or(0, |_| 8_000);
        large.push(mapped.driver.run_until(receipt).unwrap());
    }
    assert_eq!(held.payload(), payload(first));
    drop(mapped.receive(&mut consumer, first + 1..mapped.sent.len()));
    for (number, position) in large.into_iter().enumerate() {
        let delivery = mapped.driver.run_until(consumer.recv_async()).unwrap();
        assert!(delivery.position() == position && delivery.payload() == [number as u8; 8_000]);
        delivery.ack();
    }
}

#[test]
fn a_nack_and_a_seek_find_entries_that_were_taken_from_the_tail() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    let mut consumer = mapped.subscribe(SubscriptionKind::Shared);
    mapped.append(1);
    let first = mapped.sent.len();
    drop(mapped.receive(&mut consumer, 0..first));
    mapped.append(3);
    let end = mapped.sent.len();
    mapped
        .receive(&mut consumer, first..end)
        .pop()
        .unwrap()
        .release();
    drop(mapped.receive(&mut consumer, end - 1..end));
    mapped.append(3);
    let sought = mapped
        .topic
        .begin_seek("s", InitialPosition::At(mapped.sent[first]));
    mapped.driver.run_until(sought).unwrap();
    drop(mapped.receive(&mut consumer, first..mapped.sent.len()));
}

#[test]
fn a_seek_gets_acked_entries_that_were_not_written_yet() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    let mut consumer = mapped.subscribe(SubscriptionKind::Exclusive);
    mapped.append(1);
    let first = mapped.sent.len();
    (mapped.receive(&mut consumer, 0..first).into_iter()).for_each(Delivery::ack);
    mapped
        .driver
        .run_until(consumer.begin_flush_acks())
        .unwrap();
    mapped
        .driver
        .run_until(mapped.engine.begin_stats())
        .unwrap();
    assert!(mapped.send() && mapped.send());
    let taken = take_leased(&mut consumer);
    assert_eq!(taken.len(), 2);
    taken.into_iter().for_each(Delivery::ack);
    let sought = mapped
        .topic
        .begin_seek("s", InitialPosition::At(mapped.sent[first]));
    mapped.driver.run_until(sought).unwrap();
    drop(mapped.receive(&mut consumer, first..first + 2));
}

#[test]
fn a_backlog_is_read_from_disk_while_the_tail_is_open_and_idle() {
    let Some(data) = mappable_dir() else { return };
    let open = || {
        let engine = builder(data.path()).mapped_tail(true).open().unwrap();
        let topic = engine
            .topic("t")
            .durability(Durability::Written)
            .open()
            .unwrap();
        (
            topic.subscribe("s").manual_permits().open().unwrap(),
            topic.producer().open().unwrap(),
            engine,
        )
    };
    let (consumer, mut producer, engine) = open();
    (0..500).for_each(|number| drop(producer.send(payload(number)).unwrap()));
    assert!(engine.shutdown(LONG).clean);
    drop((consumer, producer, engine));

    let (mut consumer, mut producer, engine) = open();
    while engine.explain_fast_path().unwrap()[0]
        .send_fallback
        .is_some()
    {
        producer.send("new").unwrap().wait().unwrap();
    }
    consumer.grant(500).unwrap();
    assert!(
        receive(&mut consumer, 500)
            .into_iter()
            .eq((0..500).map(payload))
    );
}

#[test]
fn a_damaged_header_of_the_tail_file_loses_no_entry() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    mapped.append(20);
    let copy = mapped.copy();
    let mut tail = fs::read(copy.join(TAIL)).unwrap();
    tail[..64].fill(0xFF);
    fs::write(copy.join(TAIL), tail).unwrap();
    assert_eq!(mapped.recover(&copy), mapped.all());
}

#[test]
fn topics_that_get_no_block_send_through_the_shard() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    let names = Vec::from_iter((0..100).map(|it| format!("t{it}")));
    let open = |name: &String| open_topic(&mapped.engine, &mut mapped.driver, name).1;
    let (mut producers, mut direct) = (Vec::from_iter(names.iter().map(open)), 0);
    let mut rounds = 0;
    while rounds < 4 || direct == 0 {
        (rounds, direct) = (rounds + 1, 0);
        for producer in &mut producers {
            let receipt = producer.send([rounds; 100]).unwrap();
            match receipt.try_get() {
                Some(_) => direct += 1,
                None => drop(mapped.driver.run_until(receipt).unwrap()),
            }
        }
    }
    // Segments of 1 MiB vouch for the blocks of only some.
    assert!((1..names.len()).contains(&direct), "{direct}");
    let engine = builder(&mapped.copy()).open().unwrap();
    for name in &names {
        assert!(
            backlog(&engine, name)
                .iter()
                .map(|it| it.payload()[0])
                .eq(1..=rounds)
        );
    }
}

#[test]
fn another_file_in_the_place_of_the_tail_is_refused_and_kept() {
    let dir = tempfile::tempdir().unwrap();
    drop(builder(dir.path()).open().unwrap());
    fs::write(dir.path().join(TAIL), "notes").unwrap();
    let error = builder(dir.path()).open().unwrap_err();
    assert!(
        matches!(&error, OpenError::Foreign { path } if path.ends_with(TAIL)),
        "{error}"
    );
    assert_eq!(fs::read(dir.path().join(TAIL)).unwrap(), b"notes");
}

#[cfg(feature = "cluster")]
#[test]
fn a_pair_refuses_the_option_before_it_connects() {
    let no_servers: [&str; 0] = [];
    let pair = pelton::cluster::Pair::builder("p", no_servers, "memory:///");
    let error = pair.engine(|it| it.mapped_tail(true)).join().unwrap_err();
    assert!(
        error.to_string().contains("cannot use mapped_tail"),
        "{error}"
    );
}

/// Appends `count` messages, which `consumer` takes and acks without the shard. Returns the number of the first.
fn stream_acked(mapped: &mut Mapped, consumer: &mut Consumer, count: usize) -> usize {
    mapped.append(1);
    let first = mapped.sent.len();
    (mapped.receive(consumer, 0..first).into_iter()).for_each(Delivery::ack);
    (mapped.driver.run_until(consumer.begin_flush_acks())).unwrap();
    (mapped.driver.run_until(mapped.engine.begin_stats())).unwrap();
    assert!((0..count).all(|_| mapped.send()));
    let taken = take_leased(consumer);
    assert_eq!(taken.len(), count);
    taken.into_iter().for_each(Delivery::ack);
    first
}

/// Returns whether a segment has the message with this number.
fn is_in_log(data: &Path, number: usize) -> bool {
    let files = fs::read_dir(data.join("shard-0")).unwrap();
    let mut paths = files.map(|it| it.unwrap().path());
    let start = &payload(number)[..16];
    paths.any(|path| {
        path != data.join(TAIL) && (fs::read(path).unwrap().windows(16)).any(|it| it == start)
    })
}

#[test]
fn entries_that_are_acked_before_their_write_are_skipped_and_a_kill_keeps_those_after_them() {
    let Some(mut mapped) = Mapped::open() else {
        return;
    };
    let mut consumer = mapped.subscribe(SubscriptionKind::Exclusive);
    let first = stream_acked(&mut mapped, &mut consumer, 10);
    assert!(mapped.send());
    (mapped.driver.run_until(consumer.begin_flush_acks())).unwrap();
    assert!(mapped.send());
    let copy = mapped.copy();
    let logged = Vec::from_iter((first..first + 12).filter(|&it| is_in_log(&copy, it)));
    assert_eq!(logged, [first + 10]);
    assert_eq!(mapped.recover(&copy), [first + 10, first + 11]);

    let start = InitialPosition::At(mapped.sent[first]);
    let reader = mapped.topic.reader(start).begin();
    let error = mapped.driver.run_until(reader).unwrap_err();
    assert!(error.failed_with(ErrorKind::Gap, "were removed"), "{error}");
}

#[test]
fn nothing_is_skipped_that_a_retention_a_view_or_another_subscription_keeps() {
    let keepers: [fn(&mut Mapped); 3] = [
        |it| {
            let retention = Retention {
                retention_time_in_minutes: -1,
                retention_size_in_mb: -1,
            };
            let policy = update!(Policy {
                retention,
                ..Policy::default()
            });
            (it.driver
                .run_until(it.topic.update_policy_async(|it| it.clone_from(&policy))))
            .unwrap();
        },
        |it| {
            it.driver
                .run_until(it.topic.begin_set_compaction(true))
                .unwrap()
        },
        |it| {
            let other = it
                .topic
                .begin_create_subscription("other", InitialPosition::Latest);
            it.driver.run_until(other).unwrap();
        },
    ];
    for keep in keepers {
        let Some(mut mapped) = Mapped::open() else {
            return;
        };
        keep(&mut mapped);
        let mut consumer = mapped.subscribe(SubscriptionKind::Exclusive);
        let first = stream_acked(&mut mapped, &mut consumer, 10);
        (mapped.driver.run_until(consumer.begin_flush_acks())).unwrap();
        let copy = mapped.copy();
        assert!((first..first + 10).all(|it| is_in_log(&copy, it)));
    }
}
