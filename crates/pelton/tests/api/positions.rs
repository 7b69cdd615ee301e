//! Seeks with deliveries, acks and permits in flight, and reader availability.

use pelton::Durability::{Memory, Synced};
use pelton::InitialPosition::{At, Earliest, Latest, Since};
use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use pelton::simulation::Fault;
use pelton::stats::Counter;
use pelton::{Position, SeekTo};

use crate::common::{memory, subscribed};
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;
use crate::snapshot::Stats;

#[test]
fn a_seek_discards_queued_entries_and_ignores_stale_acks() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        for durability in [Memory, Synced] {
            let mut fixture = Fixture::new(durability);
            let mut consumer = fixture.join(kind, |it| it.window(4));
            let sent = fixture.send("abcdefgh");
            let [_, b] = [(); 2].map(|()| consumer.try_recv().unwrap().unwrap());
            fixture.seek(At(sent[1]));
            b.ack();
            assert_eq!(fixture.read(&mut consumer), "bcdefgh", "{kind:?}");
            let stats = fixture
                .driver
                .run_until(fixture.engine.begin_stats())
                .unwrap();
            assert_eq!(stats.merged().counters.get(Counter::AcksOfNobody), 1);
            assert_eq!(
                (consumer.resets(), fixture.stats().backlog_messages),
                (1, 7)
            );
        }
    }
}

#[test]
fn a_seek_by_time_or_beyond_the_end_finds_the_next_entry() {
    let mut fixture = Fixture::new(Synced);
    let mut consumer = fixture.join(Exclusive, |it| it);
    fixture.send("ab");
    fixture.run_briefly();
    let between_ms = fixture.engine.clock().wall_ms();
    fixture.run_briefly();
    fixture.send("cd");
    fixture.seek(Since(between_ms));
    assert_eq!(fixture.read(&mut consumer), "cd");
    let last = fixture.send("e")[0];
    for beyond in [
        Since(u64::MAX),
        At(Position {
            entry: u64::MAX,
            ..last
        }),
        Latest,
    ] {
        fixture.send("x");
        fixture.seek(beyond);
        fixture.send("y");
        assert_eq!(fixture.read(&mut consumer), "y", "{beyond:?}");
    }
}

#[test]
fn a_seek_into_a_batch_survives_a_power_cut() {
    let mut fixture = Fixture::new(Synced);
    let _consumer = fixture.join(Exclusive, |it| it);
    let position = fixture.send_batch("abcd");
    fixture.send("e");
    fixture.seek(SeekTo::Message { position, index: 2 });
    let mut fixture = fixture.after_power_cut();
    let mut consumer = fixture.join(Exclusive, |it| it);
    assert_eq!(fixture.read(&mut consumer), "cde");
    let index = u32::MAX;
    fixture.seek(SeekTo::Message { position, index });
    assert_eq!(fixture.read(&mut consumer), "e");
}

#[test]
fn the_last_of_several_seeks_wins_with_a_full_ring() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Exclusive, |it| it.window(2));
    let sent = fixture.send("abcdefgh");
    for &position in &sent[..5] {
        fixture.seek(At(position));
    }
    assert_eq!(fixture.read(&mut consumer), "efgh");
    assert_eq!(consumer.resets(), 5);
}

#[test]
fn permits_granted_right_after_a_seek_count_whether_the_ring_is_full_or_not() {
    for before in [0, 1, 2] {
        let mut fixture = Fixture::new(Memory);
        let mut consumer = fixture.join(Exclusive, |it| it.window(2).manual_permits());
        consumer.grant(before).unwrap();
        let sent = fixture.send("abcd");
        fixture.seek(At(sent[1]));
        assert_eq!(consumer.permits(), 0);
        consumer.grant(2).unwrap();
        assert!(consumer.grant(1).is_err(), "the window holds");
        assert_eq!(consumer.permits(), 2);
        assert_eq!(fixture.read(&mut consumer), "bc", "{before}");
    }
}

#[test]
fn transient_disk_failures_neither_lose_nor_reorder_entries() {
    let mut fixture = Fixture::new(Synced);
    drop(fixture.join(Exclusive, |it| it));
    fixture.send("abc");
    let mut fixture = fixture.after_power_cut();
    fixture.world.fault(Fault::ReadOutage);
    let mut consumer = fixture.join(Exclusive, |it| it);
    for letter in [b"a", b"b", b"c"] {
        let delivery = fixture.driver.run_until(consumer.recv_async()).unwrap();
        assert_eq!(delivery.payload(), letter);
    }
}

#[test]
fn a_reader_has_nothing_available_when_the_rest_is_past_its_deadline_or_acked() {
    let engine = memory();
    let (topic, mut keeper) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    producer.send("live").unwrap().wait().unwrap();
    // More than the reader's dispatcher discards before the question is answered.
    for _ in 0..20_000 {
        drop(
            producer
                .send_message(pelton::Message::new(b"late").deadline_ms(1))
                .unwrap(),
        );
    }
    producer.flush().unwrap();
    let mut reader = topic.reader(Earliest).open().unwrap();
    assert!(reader.has_message_available().unwrap());
    assert_eq!(reader.read().unwrap().payload(), b"live");
    assert!(!reader.has_message_available().unwrap());
    drop(reader);
    keeper.recv().unwrap().ack();
    keeper.flush_acks().unwrap();
    while topic
        .last_position("s")
        .is_ok_and(|it| it.last > it.mark_delete)
    {}
    let mut reader = topic.reader(Earliest).open().unwrap();
    assert!(!reader.has_message_available().unwrap());
}

#[test]
fn reader_availability_is_correct_after_any_seek() {
    let engine = memory();
    let (topic, _keeps_all) = subscribed(&engine, "t", "s");
    let mut reader = topic.reader(Earliest).window(1).open().unwrap();
    assert!(!reader.has_message_available().unwrap());
    let mut producer = topic.producer().open().unwrap();
    let sent = ["a", "b", "c"].map(|letter| producer.send(letter).unwrap().wait().unwrap());
    let rest = |reader: &mut pelton::Reader| {
        let mut letters = Vec::new();
        while reader.has_message_available().unwrap() {
            letters.extend_from_slice(reader.read().unwrap().payload());
        }
        letters
    };
    assert_eq!(rest(&mut reader), b"abc");
    reader.seek(At(sent[2])).unwrap();
    assert_eq!(rest(&mut reader), b"c");
    for _ in 0..20 {
        topic.seek(reader.subscription(), At(sent[1])).unwrap();
        assert_eq!(rest(&mut reader), b"bc");
    }
    assert_eq!(rest(&mut topic.reader(Latest).open().unwrap()), b"");
}

#[test]
fn a_position_has_a_text_form_and_a_serde_form() {
    use pelton::Position;
    let (at, json) = (
        Position {
            ledger: 3,
            entry: 17,
        },
        r#"{"ledger":3,"entry":17}"#,
    );
    assert_eq!(format!("{at}|{at:>5}"), "3:17| 3:17");
    assert_eq!(serde_json::to_string(&at).unwrap(), json);
    assert_eq!(serde_json::from_str::<Position>(json).unwrap(), at);
    for position in [at, Position::NOWHERE] {
        assert_eq!(position.to_string().parse(), Ok(position));
    }
    for text in [
        "",
        "3",
        "3:",
        "3:1:2",
        "-1:0",
        "3: 1",
        "18446744073709551616:0",
    ] {
        let error = text.parse::<Position>().unwrap_err().to_string();
        assert!(
            error.contains(text) && error.contains("LEDGER:ENTRY"),
            "{error}"
        );
    }
}
