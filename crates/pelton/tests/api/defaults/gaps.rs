//! Readers and subscriptions whose entries are removed before they get them.

use std::time::Duration;

use pelton::InitialPosition::{At, Earliest, Latest, Since};
use pelton::SubscriptionKind::Exclusive;
use pelton::diagnostics::Why;
use pelton::error::ErrorKind;
use pelton::{Durability, InitialPosition, Message, Policy, Position, Reader, RecvError};
use pelton_shard::broker::update;

use crate::common::{LONG, ONE_MIB, memory, some_turns};
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

impl Fixture {
    fn retaining_one_mib(durability: Durability) -> Fixture {
        let mut it = Fixture::new(durability);
        it.set_policy(&update!(Policy {
            retention: ONE_MIB,
            ..Policy::default()
        }));
        it
    }

    /// Sends entries of which the retention keeps ten, 50 ms apart.
    fn send_large(&mut self, numbers: std::ops::Range<u8>) -> Vec<Position> {
        let send = |number| {
            let receipt = self.producer.send(vec![number; 100_000]).unwrap();
            let position = self.driver.run_until(receipt).unwrap();
            self.run_briefly();
            position
        };
        numbers.map(send).collect()
    }

    fn open_reader(&mut self, start: InitialPosition) -> Result<Reader, pelton::Error> {
        let reader = self.topic.reader(start).window(2);
        self.driver.run_until(reader.begin())
    }

    /// Returns the numbers of the available entries, and the error that follows them.
    fn replay(&mut self, reader: &mut Reader) -> (Vec<u8>, Option<RecvError>) {
        let (mut numbers, mut quiet) = (Vec::new(), 0);
        while quiet < 3 {
            self.run_briefly();
            match reader.try_read() {
                Ok(Some(delivery)) => numbers.push(delivery.payload()[0]),
                Ok(None) => quiet += 1,
                Err(error) => return (numbers, Some(error)),
            }
        }
        (numbers, None)
    }

    /// Stores entries of 1 MB in another topic, whose subscription acks them.
    fn fill_log(&mut self, entries: usize) {
        let (topic, sender) = self.destination("other", Durability::Synced);
        let mut consumer = self.driver.run_until(topic.subscribe("s").begin()).unwrap();
        for _ in 0..entries {
            let stored = sender.store_async(vec![0; 1_000_000]);
            self.driver.run_until(stored).unwrap();
            self.driver.run_until(consumer.recv_async()).unwrap().ack();
        }
        self.driver.run_for(Duration::from_secs(5));
    }

    /// Returns for each start whether it fails with a gap.
    fn gaps_at(&mut self, starts: impl IntoIterator<Item = InitialPosition>) -> Vec<bool> {
        let is_gap = |start| {
            let opened = self.open_reader(start);
            let is_gap = opened.failed_with(ErrorKind::Gap, "were removed");
            assert_eq!(is_gap, opened.is_err(), "{start:?}");
            is_gap
        };
        starts.into_iter().map(is_gap).collect()
    }

    fn seek_reader(&mut self, reader: &Reader, to: InitialPosition) -> Result<(), pelton::Error> {
        let seek = self.topic.begin_seek(reader.subscription(), to);
        self.driver.run_until(seek)
    }
}

#[test]
fn a_start_whose_entries_are_gone_is_an_error() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut it = Fixture::retaining_one_mib(durability);
        let mut reader = it.open_reader(Earliest).unwrap();
        let mut positions = it.send_large(0..1);
        let first_ms = reader.try_read().unwrap().unwrap().publish_time_ms();
        drop(reader);
        positions.extend(it.send_large(1..20));
        if durability == Durability::Synced {
            it = it.after_power_cut();
            it.run_briefly();
        }
        let starts = [
            (At(positions[0]), true),
            (At(positions[9]), true),
            (Since(first_ms), true),
            (At(positions[10]), false),
            (Since(first_ms + 900), false),
            (Earliest, false),
            (Latest, false),
        ];
        for (index, (start, is_gone)) in starts.into_iter().enumerate() {
            let name = format!("s{index}");
            let created = it.topic.begin_create_subscription(&name, start);
            let created = it.driver.run_until(created);
            // This finds the subscription only if it was created.
            let subscribed = it
                .driver
                .run_until(it.topic.subscribe(&name).initial(start).begin());
            for error in [created.err(), subscribed.err(), it.open_reader(start).err()] {
                let is_gap = error
                    .as_ref()
                    .is_some_and(|it| it.failed_with(ErrorKind::Gap, "were removed"));
                assert_eq!((is_gap, error.is_some()), (is_gone, is_gone), "{start:?}");
            }
        }
    }
}

#[test]
fn a_position_of_a_memory_topic_is_gone_after_a_restart() {
    let mut it = Fixture::retaining_one_mib(Durability::Memory);
    let position = it.send("a")[0];
    it.open_reader(At(position)).unwrap();
    let error = it.after_power_cut().open_reader(At(position)).unwrap_err();
    assert!(error.failed_with(ErrorKind::Gap, "were removed"), "{error}");
}

#[test]
fn a_start_time_after_the_removed_entries_is_no_gap() {
    let mut it = Fixture::new(Durability::Memory);
    let mut consumer = it.join(Exclusive, |it| it);
    let acked = it.send("a")[0];
    let delivery = it.next(&mut consumer).unwrap();
    let sent_ms = delivery.publish_time_ms();
    delivery.ack();
    it.driver.run_for(Duration::from_secs(10));
    it.send("b");
    for to in [At(acked), Since(sent_ms)] {
        let refused = it.driver.run_until(consumer.begin_seek(to));
        assert!(
            refused.failed_with(ErrorKind::Gap, "were removed"),
            "{to:?}"
        );
    }
    it.seek(Since(sent_ms + 5_000));
    assert_eq!(it.read(&mut consumer), "b");
}

#[test]
fn a_reader_that_trimming_overtakes_fails_once_for_each_gap() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut it = Fixture::retaining_one_mib(durability);
        let mut reader = it.open_reader(Earliest).unwrap();
        let positions = it.send_large(0..20);
        assert_eq!(it.why(), Why::Gap);
        let refused = it.seek_reader(&reader, At(positions[2]));
        assert!(refused.failed_with(ErrorKind::Gap, "were removed"));
        let (numbers, error) = it.replay(&mut reader);
        assert_eq!(numbers, [0, 1]);
        assert!(matches!(error, Some(RecvError::Gap { .. })), "{error:?}");
        assert_eq!(it.replay(&mut reader), ((10..20).collect(), None));

        it.send_large(20..35);
        assert_eq!(it.replay(&mut reader), (vec![20, 21], error));
        assert_eq!(it.replay(&mut reader), ((25..35).collect(), None));

        // A seek ends a gap that is not reported yet.
        it.send_large(35..50);
        it.seek_reader(&reader, Earliest).unwrap();
        assert_eq!(it.replay(&mut reader), ((40..50).collect(), None));
    }
}

#[test]
fn what_expires_or_is_evicted_is_no_gap() {
    let expiry = update!(Policy {
        message_ttl_seconds: 1,
        ..Policy::default()
    });
    let mut eviction = Policy::default();
    eviction.backlog_quota.limit_size = 150_000;
    eviction.backlog_quota.policy = pelton::policy::BacklogPolicy::ConsumerBacklogEviction;
    for policy in [expiry, eviction] {
        let mut it = Fixture::new(Durability::Memory);
        it.set_policy(&policy);
        drop(it.join(Exclusive, |it| it));
        let mut reader = it.open_reader(Earliest).unwrap();
        it.send_large(0..6);
        it.driver.run_for(Duration::from_secs(3));
        it.send_large(6..7);
        let (numbers, error) = it.replay(&mut reader);
        assert!(numbers.ends_with(&[6]) && numbers.len() <= 3, "{numbers:?}");
        assert_eq!(error, None);
    }
}

#[test]
fn a_missed_deadline_is_no_gap() {
    let mut it = Fixture::new(Durability::Synced);
    let mut reader = it.open_reader(Earliest).unwrap();
    for number in 0..12 {
        let payload = [number];
        let message = match number {
            7 | 9 => Message::new(&payload).deadline_after(Duration::from_secs(1)),
            _ => Message::new(&payload),
        };
        let receipt = it.producer.send_message(message).unwrap();
        it.driver.run_until(receipt).unwrap();
    }
    it.driver.run_for(Duration::from_secs(3));
    let left = (0..7).chain([8, 10, 11]);
    assert_eq!(it.replay(&mut reader), (left.collect(), None));
}

#[test]
fn a_gap_at_the_end_of_a_topic_is_not_taken_for_its_end() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let mut reader = topic.reader(Earliest).window(1).open().unwrap();
    let _faster = topic.subscribe("s").handler(|_| pelton::Verdict::Ack);
    let mut producer = topic.producer().open().unwrap();
    for payload in ["a", "b"] {
        producer.send(payload).unwrap().wait().unwrap();
        some_turns(&engine);
    }
    topic.terminate().unwrap();
    assert_eq!(reader.read().unwrap().payload(), b"a");
    assert!(reader.has_message_available().unwrap() && !reader.reached_end());
    let error = reader.read_timeout(LONG).unwrap_err();
    assert!(matches!(error, RecvError::Gap { .. }), "{error}");
    let error = reader.read_timeout(LONG).unwrap_err();
    assert!(matches!(error, RecvError::EndOfTopic { .. }), "{error}");
}

#[test]
fn a_start_is_kept_while_its_subscription_is_stored() {
    let mut it = Fixture::retaining_one_mib(Durability::Written);
    let oldest = it.send_large(0..10)[0];
    let subscribe = it.topic.subscribe("s").initial(At(oldest));
    let opening = subscribe.begin();
    for number in 10..15 {
        it.producer.try_send(vec![number; 100_000]).unwrap();
    }
    let mut consumer = it.driver.run_until(opening).unwrap();
    let numbers = it.take(&mut consumer).into_iter().map(|it| it.payload()[0]);
    assert_eq!(Vec::from_iter(numbers), Vec::from_iter(0..15));
}

#[test]
fn a_non_persistent_topic_has_no_gaps() {
    let mut it = Fixture::new(Durability::NonPersistent);
    let mut reader = it.open_reader(Latest).unwrap();
    it.send_large(0..5);
    assert_eq!(it.replay(&mut reader), (vec![0, 1], None));
}

#[test]
fn a_removed_position_is_still_a_gap_after_a_move_and_a_crash() {
    for left in ["", "c"] {
        let world = pelton::Engine::simulated(1);
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let topic = driver.run_until(engine.topic("t").begin()).unwrap();
        let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
        let sender = driver.run_until(topic.sender().begin()).unwrap();
        let removed = driver.run_until(sender.store_async("a")).unwrap();
        driver.run_until(consumer.recv_async()).unwrap().ack();
        if !left.is_empty() {
            driver.run_until(sender.store_async(left)).unwrap();
        }
        driver.run_for(Duration::from_secs(1));
        for shard in [0, 1, 0] {
            (driver.run_until(engine.begin_move_topic("t", shard, "test"))).unwrap();
        }
        world.cut_power(driver);

        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let topic = driver.run_until(engine.topic("t").begin()).unwrap();
        let sought = driver.run_until(topic.begin_seek("s", At(removed)));
        assert_eq!(sought.unwrap_err().kind(), ErrorKind::Gap, "{left:?}");
    }
}

#[test]
fn a_removed_position_is_still_a_gap_after_its_segment_is_freed_and_a_crash() {
    let mut it = Fixture::new(Durability::Synced);
    drop(it.join(Exclusive, |it| it));
    let mut positions = it.send("ab");
    it.fill_log(4);
    // The next entry is in a new ledger, so its position does not tell that any are missing.
    it = it.after_shutdown();
    positions.extend(it.send("c"));
    let mut consumer = it.join(Exclusive, |it| it);
    for _ in 0..2 {
        it.next(&mut consumer).unwrap().ack();
    }
    it.driver.run_for(Duration::from_secs(5));
    let starts = Vec::from_iter(positions.into_iter().map(At));
    assert_eq!(it.gaps_at(starts.clone()), [true, true, false]);
    assert_eq!(it.after_power_cut().gaps_at(starts), [true, true, false]);
}

#[test]
fn entries_that_are_collected_behind_an_unacked_one_are_a_gap_also_after_a_restart() {
    // The acked entries are at the end of a ledger, in its middle, or at its start.
    for (first_run, second_run) in [("abc", "de"), ("abcde", ""), ("a", "bcde")] {
        let mut it = Fixture::new(Durability::Synced);
        drop(it.join(Exclusive, |it| it));
        for letters in [first_run, second_run] {
            for letter in letters.matches(char::is_alphabetic) {
                it.send(letter);
                it.driver.run_for(Duration::from_secs(1));
            }
            it = it.after_shutdown();
        }
        let mut consumer = it.join(Exclusive, |it| it);
        let mut starts = Vec::new();
        while let Some(delivery) = it.next(&mut consumer) {
            starts.push([
                At(delivery.position()),
                Since(delivery.publish_time_ms() - 100),
            ]);
            if matches!(delivery.payload(), b"b" | b"c") {
                delivery.ack();
            }
        }
        it.fill_log(150);
        for _ in 0..2 {
            assert_eq!(
                it.gaps_at([0, 1].map(|it| starts[it][0])),
                [true; 2],
                "{first_run}"
            );
            assert_eq!(
                it.gaps_at([0, 1].map(|it| starts[it][1])),
                [true; 2],
                "{first_run}"
            );
            assert_eq!(it.gaps_at(starts[4]), [false; 2], "{first_run}");
            let mut reader = it.open_reader(starts[3][0]).unwrap();
            assert_eq!(it.replay(&mut reader), (b"de".to_vec(), None));
            it = it.after_power_cut();
        }
    }
}
