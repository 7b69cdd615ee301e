//! Readers and subscriptions whose entries are removed before they get them.

use std::time::Duration;

use pelton::InitialPosition::{At, Earliest, Latest, Since};
use pelton::{
    Durability, InitialPosition, Message, Policy, Position, PositionError, Reader, RecvError,
    SubscribeError, Warning, Why,
};

use crate::common::{LONG, ONE_MIB, memory, some_turns};
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

impl Fixture {
    fn retaining_one_mib(durability: Durability) -> Fixture {
        let mut it = Fixture::new(durability);
        it.set_policy(&Policy {
            retention: ONE_MIB,
            ..Policy::default()
        });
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

    fn strict_reader(&mut self, start: InitialPosition) -> Result<Reader, SubscribeError> {
        let reader = self.topic.reader(start).window(2).fail_on_gap();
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

    fn seek_reader(&mut self, reader: &Reader, to: InitialPosition) -> Result<(), PositionError> {
        let seek = self.topic.begin_seek(reader.subscription(), to);
        self.driver.run_until(seek)
    }
}

#[test]
fn a_start_whose_entries_are_gone_is_a_warning_or_an_error() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut it = Fixture::retaining_one_mib(durability);
        let mut reader = it.strict_reader(Earliest).unwrap();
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
            let before = it.warnings(Warning::SeekOutOfRange);
            let name = format!("s{index}");
            let subscribe = it.topic.subscribe(&name).initial(start);
            let required = (it.driver).run_until(subscribe.clone().require_start().begin());
            for error in [required.err(), it.strict_reader(start).err()] {
                let is_gap = matches!(error, Some(SubscribeError::Gap { .. }));
                assert_eq!((is_gap, error.is_some()), (is_gone, is_gone), "{start:?}");
            }
            assert_eq!(it.warnings(Warning::SeekOutOfRange), before);
            // This is a new subscription only if the refusal has created none.
            it.driver.run_until(subscribe.begin()).unwrap();
            it.driver.run_until(it.topic.reader(start).begin()).unwrap();
            let warnings = it.warnings(Warning::SeekOutOfRange) - before;
            assert_eq!(warnings, 2 * u64::from(is_gone), "{start:?}");
        }
    }
}

#[test]
fn a_position_of_a_memory_topic_is_gone_after_a_restart() {
    let mut it = Fixture::retaining_one_mib(Durability::Memory);
    let position = it.send("a")[0];
    it.strict_reader(At(position)).unwrap();
    let error = it
        .after_power_cut()
        .strict_reader(At(position))
        .unwrap_err();
    assert!(matches!(error, SubscribeError::Gap { .. }), "{error}");
}

#[test]
fn a_reader_that_trimming_overtakes_warns_or_stops_until_a_seek() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut it = Fixture::retaining_one_mib(durability);
        let lenient = it.topic.reader(Earliest).window(2).begin();
        let mut lenient = it.driver.run_until(lenient).unwrap();
        let positions = it.send_large(0..20);
        assert_eq!(it.warnings(Warning::ReaderOvertaken), 8);
        let kept = [0, 1].into_iter().chain(10..20);
        assert_eq!(it.replay(&mut lenient), (kept.collect(), None));
        drop(lenient);

        let mut reader = it.strict_reader(At(positions[10])).unwrap();
        it.send_large(20..25);
        let (numbers, error) = it.replay(&mut reader);
        assert_eq!(numbers, [10, 11]);
        assert!(matches!(error, Some(RecvError::Gap { .. })), "{error:?}");
        assert_eq!(it.why(), Why::Gap);
        let refused = it.seek_reader(&reader, At(positions[12]));
        assert!(matches!(refused, Err(PositionError::Gap { .. })));
        assert_eq!(it.replay(&mut reader), (Vec::new(), error));
        it.seek_reader(&reader, Earliest).unwrap();
        assert_eq!(it.replay(&mut reader), ((15..25).collect(), None));
    }
}

#[test]
fn an_entry_that_expires_is_a_gap_until_a_seek_to_the_earliest() {
    let mut it = Fixture::new(Durability::Memory);
    it.set_policy(&Policy {
        retention: ONE_MIB,
        message_ttl_seconds: 1,
        ..Policy::default()
    });
    let mut reader = it.strict_reader(Earliest).unwrap();
    it.send_large(0..3);
    it.driver.run_for(Duration::from_secs(3));
    it.send_large(3..4);
    let (numbers, error) = it.replay(&mut reader);
    assert_eq!(numbers, [0, 1]);
    assert!(matches!(error, Some(RecvError::Gap { .. })), "{error:?}");

    // The retention keeps the expired entries in the log.
    it.seek_reader(&reader, Earliest).unwrap();
    assert_eq!(it.replay(&mut reader), (vec![3], None));
    it.send_large(4..8);
    it.driver.run_for(Duration::from_secs(3));
    let (numbers, error) = it.replay(&mut reader);
    assert!(
        numbers.starts_with(&[4]) && numbers.len() < 4,
        "{numbers:?}"
    );
    assert!(matches!(error, Some(RecvError::Gap { .. })), "{error:?}");
}

#[test]
fn a_reader_stops_only_when_it_reaches_a_gap_and_can_go_on_past_it() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut it = Fixture::retaining_one_mib(durability);
        let mut reader = it.strict_reader(Earliest).unwrap();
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
        let (numbers, error) = it.replay(&mut reader);
        assert_eq!(numbers, Vec::from_iter(0..7));
        assert!(matches!(error, Some(RecvError::Gap { .. })), "{error:?}");
        it.seek_reader(&reader, Earliest).unwrap();
        let left = (0..7).chain([8, 10, 11]);
        assert_eq!(it.replay(&mut reader), (left.collect(), None));
    }
}

#[test]
fn a_gap_at_the_end_of_a_topic_is_not_taken_for_its_end() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let mut reader = topic
        .reader(Earliest)
        .window(1)
        .fail_on_gap()
        .open()
        .unwrap();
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
}

#[test]
fn a_required_start_is_kept_while_its_subscription_is_stored() {
    let mut it = Fixture::retaining_one_mib(Durability::Written);
    let oldest = it.send_large(0..10)[0];
    let subscribe = it.topic.subscribe("s").initial(At(oldest)).require_start();
    let opening = subscribe.begin();
    for number in 10..15 {
        it.producer.try_send(vec![number; 100_000]).unwrap();
    }
    let mut consumer = it.driver.run_until(opening).unwrap();
    let numbers = it.take(&mut consumer).into_iter().map(|it| it.payload()[0]);
    assert_eq!(Vec::from_iter(numbers), Vec::from_iter(0..15));
}

#[test]
fn a_non_persistent_topic_has_no_reader_without_gaps() {
    let mut it = Fixture::new(Durability::NonPersistent);
    let error = it.strict_reader(Latest).unwrap_err().to_string();
    assert!(error.contains("non-persistent"), "{error}");
}
