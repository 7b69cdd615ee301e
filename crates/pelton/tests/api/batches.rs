//! Receiving message by message, batches by key, and the fields of each message.

use std::collections::BTreeMap;
use std::task::{Context, Waker};
use std::time::Duration;

use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::consumers::OnDrop;
use pelton::error::SendError;
use pelton::{
    Consumer, DeadLetter, Durability, Engine, InitialPosition, Message, Policy, ReceivedMessage,
    Verdict,
};
use pelton_shard::broker::update;

use crate::common::{LONG, block_on, eventually, memory, shared, subscribed};
use crate::fixture::Fixture;

/// Receives all available messages.
fn take(fixture: &mut Fixture, consumer: &mut Consumer) -> Vec<ReceivedMessage> {
    let mut all = Vec::new();
    // A seek's reset and the grant that follows may each need a round.
    for _ in 0..3 {
        fixture.run_briefly();
        all.extend(std::iter::from_fn(|| consumer.try_recv_message().unwrap()));
    }
    all
}

fn letters(messages: &[ReceivedMessage]) -> String {
    let letters = messages.iter().map(|it| char::from(it.payload()[0]));
    letters.collect()
}

fn joined(durability: Durability) -> (Fixture, Consumer) {
    let mut fixture = Fixture::new(durability);
    let consumer = fixture.join(Shared, |it| it.on_drop(OnDrop::Nack));
    (fixture, consumer)
}

#[test]
fn every_form_returns_each_message_of_a_batch() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    let batch = producer.send_batch(["a", "b", "c", "d"]).unwrap();
    let single = producer.send("e").unwrap();
    let all = [
        consumer.recv_message().unwrap(),
        consumer.try_recv_message().unwrap().unwrap(),
        consumer.recv_message_timeout(LONG).unwrap().unwrap(),
        block_on(consumer.recv_message_async()).unwrap(),
        block_on(consumer.recv_message_async()).unwrap(),
    ];
    assert_eq!(letters(&all), "abcde");
    let (batch, single) = (batch.wait().unwrap(), single.wait().unwrap());
    let ids = [(batch, 0), (batch, 1), (batch, 2), (batch, 3), (single, 0)];
    assert_eq!(all.each_ref().map(|it| (it.position(), it.index())), ids);
    std::thread::scope(|scope| {
        for message in all {
            scope.spawn(|| message.ack());
        }
    });
    let stats = eventually(&engine, ("t", "s"), |it| it.backlog_messages == 0);
    assert_eq!((stats.acked_messages, stats.unacked_messages), (5, 0));
    let none = consumer.recv_message_timeout(Duration::from_millis(1));
    assert!(none.unwrap().is_none());
}

#[test]
fn an_ack_covers_one_message_and_survives_a_power_cut() {
    let (mut fixture, mut consumer) = joined(Durability::Synced);
    fixture.send_batch(&"abcd".repeat(40));
    fixture.run_briefly();
    let mut held = Vec::new();
    for index in 0..150 {
        let message = consumer.try_recv_message().unwrap().unwrap();
        match index {
            1 | 66 => held.push(message),
            _ => message.ack(),
        }
    }
    let flushed = consumer.begin_flush_acks();
    fixture.driver.run_until(flushed).unwrap();
    let mut fixture = fixture.after_power_cut();
    let mut consumer = fixture.join(Shared, |it| it);
    let rest = take(&mut fixture, &mut consumer);
    assert_eq!(letters(&rest), "bccdabcdabcd");
    assert_eq!([rest[0].index(), rest[1].index()], [1, 66]);
    rest.into_iter().for_each(ReceivedMessage::ack);
    assert_eq!(fixture.stats().backlog_messages, 0);
}

#[test]
fn nacks_and_drops_redeliver_once_after_the_rest_of_the_batch() {
    let (mut fixture, mut consumer) = joined(Durability::Memory);
    fixture.send_batch("abcde");
    let [a, b, c, d, e] = take(&mut fixture, &mut consumer).try_into().unwrap();
    a.ack();
    b.nack();
    drop(c);
    d.reject();
    assert_eq!(letters(&take(&mut fixture, &mut consumer)), "");
    e.ack();
    let again = take(&mut fixture, &mut consumer);
    assert_eq!((&*letters(&again), &*fixture.dead_letters()), ("bc", "d"));
    assert!(again.iter().all(|it| it.redelivery_count() == 1));

    let [b, c] = again.try_into().unwrap();
    b.nack_after(Duration::from_secs(9));
    c.nack_after(Duration::from_secs(1));
    fixture.driver.run_for(Duration::from_secs(8));
    assert_eq!(letters(&take(&mut fixture, &mut consumer)), "");
    fixture.driver.run_for(Duration::from_secs(1));
    assert_eq!(letters(&take(&mut fixture, &mut consumer)), "bc");
}

/// Returns the messages in the dead-letter topic, each with its redelivery count and its reason.
fn dead_messages(fixture: &mut Fixture) -> Vec<String> {
    fixture.run_briefly();
    let topic = (fixture.engine.topic("t-s-DLQ")).durability(fixture.topic.durability());
    let topic = fixture.driver.run_until(topic.begin()).unwrap();
    let consumer = topic.subscribe("dlq").begin();
    let mut consumer = fixture.driver.run_until(consumer).unwrap();
    Vec::from_iter(take(fixture, &mut consumer).iter().map(|it| {
        let [count, reason] =
            ["PELTON_REDELIVERY_COUNT", "PELTON_REASON"].map(|name| it.property(name).unwrap());
        format!("{} {count} {reason}", char::from(it.payload()[0]))
    }))
}

#[test]
fn a_rejected_message_stays_rejected_while_others_of_its_batch_are_retried() {
    let at_once: [fn(ReceivedMessage); 2] =
        [|it| it.nack_after(Duration::ZERO), ReceivedMessage::release];
    for (kind, retry) in [Shared, KeyShared, Exclusive]
        .into_iter()
        .flat_map(|it| at_once.map(|retry| (it, retry)))
    {
        let mut fixture = Fixture::new(Durability::Synced);
        let mut consumer = fixture.join(kind, |it| it);
        fixture.send_batch("abc");
        let [a, b, c] = take(&mut fixture, &mut consumer).try_into().unwrap();
        a.reject();
        retry(b);
        c.reject();
        let again = take(&mut fixture, &mut consumer);
        assert_eq!(letters(&again), "b", "{kind:?}");
        assert_eq!(fixture.stats().dead_lettered_messages, 2);
        fixture
            .driver
            .run_until(consumer.begin_flush_acks())
            .unwrap();

        let mut fixture = fixture.after_power_cut();
        assert_eq!(fixture.stats().backlog_messages, 1);
        assert_eq!(
            dead_messages(&mut fixture),
            ["a 0 rejected", "c 0 rejected"]
        );
    }
}

#[test]
fn a_batch_that_is_given_up_has_each_message_in_one_letter() {
    for attempts in [1, 2] {
        let (mut fixture, mut consumer) = joined(Durability::Synced);
        fixture.limit_attempts(attempts, 0);
        fixture.send_batch("ab");
        for _ in 0..attempts {
            for message in take(&mut fixture, &mut consumer) {
                match message.payload() {
                    b"a" => message.reject(),
                    _ => message.nack_after(Duration::ZERO),
                }
            }
        }
        let dead = dead_messages(&mut fixture);
        assert_eq!(String::from_iter(dead.iter().map(|it| &it[..1])), "ab");
        assert_eq!(fixture.stats().backlog_messages, 0);
    }
}

#[test]
fn a_rejected_message_comes_again_with_its_batch_if_its_letter_is_refused() {
    let (mut fixture, mut consumer) = joined(Durability::Synced);
    let (dead, _) = fixture.destination("t-s-DLQ", Durability::Synced);
    fixture.driver.run_until(dead.begin_terminate()).unwrap();
    fixture.send_batch("ab");
    let [a, b] = take(&mut fixture, &mut consumer).try_into().unwrap();
    a.reject();
    b.release();
    assert_eq!(letters(&take(&mut fixture, &mut consumer)), "ab");
}

#[test]
fn a_subscription_without_letters_drops_the_rejected_message_of_a_batch() {
    let mut fixture = Fixture::new(Durability::Memory);
    let mut consumer = fixture.join(Shared, |it| it.non_durable());
    fixture.send_batch("ab");
    let [a, b] = take(&mut fixture, &mut consumer).try_into().unwrap();
    a.reject();
    b.release();
    assert_eq!(letters(&take(&mut fixture, &mut consumer)), "b");
    assert_eq!(fixture.stats().rejected_messages, 1);
}

#[test]
fn a_batch_is_acked_without_acks_by_index() {
    let (mut fixture, mut consumer) = joined(Durability::Memory);
    fixture.set_policy(&update!(Policy {
        acknowledgment_at_batch_index_level_enabled: false,
        ..Policy::default()
    }));
    fixture.send_batch("abc");
    let all = take(&mut fixture, &mut consumer);
    all.into_iter().for_each(ReceivedMessage::ack);
    assert_eq!(fixture.stats().backlog_messages, 0);
}

#[test]
fn the_rest_of_a_batch_returns_after_a_close_and_is_revoked_by_a_seek() {
    let mut fixture = Fixture::new(Durability::Memory);
    let mut consumer = fixture.join(Exclusive, |it| it);
    fixture.send_batch("abc");
    let later = fixture.send_batch("de");
    fixture.run_briefly();
    consumer.try_recv_message().unwrap().unwrap().ack();
    drop(consumer);
    let mut consumer = fixture.join(Exclusive, |it| it);
    fixture.run_briefly();
    let next = consumer.try_recv_message().unwrap().unwrap();
    assert_eq!(next.payload(), b"b");
    fixture.seek(InitialPosition::At(later));
    assert_eq!(letters(&take(&mut fixture, &mut consumer)), "de");
}

#[test]
fn messages_that_an_iterator_did_not_yield_are_redelivered() {
    let (mut fixture, mut consumer) = joined(Durability::Memory);
    fixture.send_batch("abc");
    let delivery = fixture.take(&mut consumer).remove(0);
    delivery.into_messages().next().unwrap().ack();
    assert_eq!(letters(&take(&mut fixture, &mut consumer)), "bc");
}

#[test]
fn only_the_rejected_messages_of_a_batch_are_received_as_dead_letters() {
    let engine = memory();
    let (topic, mut consumer) = shared(&engine, "t", "s");
    let policy = update!(Policy {
        dead_letter: Some(DeadLetter::default()),
        ..Policy::default()
    });
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    let (_, mut dead) = subscribed(&engine, "t-s-DLQ", "dlq");
    let bad = Message::from("bad").properties(&[("own", "1")]);
    let mut producer = topic.producer().open().unwrap();
    producer.send_batch(["a".into(), bad, "c".into()]).unwrap();
    let [a, bad, c] = [(); 3].map(|()| consumer.recv_message().unwrap());
    a.ack();
    bad.reject();
    c.ack();
    let letter = dead.recv_message_timeout(LONG).unwrap().unwrap();
    assert_eq!(letter.payload(), b"bad");
    assert_eq!(letter.property("own"), Some("1"));
    assert_eq!(letter.property("PELTON_REASON"), Some("rejected"));
    letter.ack();
    eventually(&engine, ("t-s-DLQ", "dlq"), |it| it.backlog_messages == 0);
    assert!(dead.try_recv_message().unwrap().is_none());
}

#[test]
fn polling_yields_within_a_batch() {
    let (mut fixture, mut consumer) = joined(Durability::Memory);
    fixture.send_batch(&"a".repeat(1_000));
    fixture.run_briefly();
    let mut context = Context::from_waker(Waker::noop());
    let polls = std::iter::repeat_with(|| consumer.poll_recv_message(&mut context));
    let in_one_go = polls.take_while(|it| it.is_ready()).count();
    assert!((1..1_000).contains(&in_one_go), "{in_one_go}");
}

#[test]
fn properties_and_event_times_are_stored_and_forwarded() {
    let dir = tempfile::tempdir().unwrap();
    let timed = Message::from("timed").event_time_ms(7);
    let full = timed.key(b"k").properties(&[("a", "1"), ("b", "")]);
    let sent = [timed, full, Message::from("plain")];
    {
        let engine = Engine::builder(dir.path()).open().unwrap();
        let mut producer = subscribed(&engine, "t", "s")
            .0
            .producer()
            .allow_mixed_keys()
            .open()
            .unwrap();
        for message in sent {
            producer.send_message(message).unwrap();
        }
        producer.send_batch(sent).unwrap().wait().unwrap();
    }
    let engine = Engine::builder(dir.path()).open().unwrap();
    let (copy, mut consumer) = subscribed(&engine, "copy", "s");
    let mut to = copy.forwarder().unwrap();
    let subscribe = engine.topic("t").open().unwrap().subscribe("s");
    let _guard = subscribe.handler(move |entry| {
        (entry.messages()).for_each(|it| entry.forward(&mut to, it).unwrap());
        Verdict::Ack
    });
    for expected in sent.repeat(2) {
        let received = consumer.recv_message_timeout(LONG).unwrap().unwrap();
        assert_eq!(received.message(), expected);
        received.ack();
    }
}

#[test]
fn properties_count_towards_the_size_limit() {
    let engine = Engine::in_memory().entry_bytes_max(1_000).open().unwrap();
    let mut producer = subscribed(&engine, "t", "s").0.producer().open().unwrap();
    let value = "v".repeat(1_000);
    let properties = [("name", &*value)];
    let large = Message::from("x").properties(&properties);
    let is_too_large = |error| matches!(error, SendError::TooLarge { bytes: 1_031, .. });
    assert!(producer.send_message(large).is_err_and(is_too_large));
    assert!(producer.send_batch([large]).is_err_and(is_too_large));
    let batches = [Message::from("fits").key(b"other"), large];
    assert!(producer.send_batch_by_key(batches).is_err_and(is_too_large));
    let empty = producer.send_batch_by_key::<Message<'_>>([]);
    assert!(matches!(
        empty,
        Err(SendError::BatchSize { messages: 0, .. })
    ));
    assert_eq!(producer.sent(), 0);
}

#[test]
fn batches_by_key_keep_each_key_on_one_consumer_and_in_order() {
    let mut fixture = Fixture::new(Durability::Memory);
    let mut consumers = ["a", "b"].map(|name| fixture.join(KeyShared, |it| it.name(name)));
    // The first key differs from batch to batch.
    let sent = Vec::from_iter((0..=255_u8).map(|number| [number % 13, number]));
    for batch in sent.chunks(32) {
        let messages = batch.iter().map(|it| Message::new(it).key(&it[..1]));
        let receipts = fixture.producer.send_batch_by_key(messages).unwrap();
        assert_eq!(receipts.len(), 13);
    }
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for (number, consumer) in consumers.iter_mut().enumerate() {
        let messages = take(&mut fixture, consumer);
        assert!(!messages.is_empty());
        for message in messages {
            let of_key = by_key.entry((message.key().unwrap()[0], number));
            of_key.or_default().push(message.payload()[1]);
        }
    }
    assert_eq!(by_key.len(), 13);
    for ((key, _), numbers) in by_key {
        assert_eq!(numbers, Vec::from_iter((key..=255).step_by(13)));
    }
}

#[test]
fn batches_by_key_keep_sequence_ids_rising() {
    let (mut fixture, mut consumer) = joined(Durability::Memory);
    fixture.set_policy(&update!(Policy {
        deduplication_enabled: true,
        ..Policy::default()
    }));
    for _ in 0..2 {
        let numbered = (1..).zip(b"aabab".chunks(1));
        let messages = numbered.map(|(id, it)| Message::new(it).key(it).sequence(id));
        let sent = fixture.producer.send_batch_by_key_async(messages);
        fn assert_send(_: &impl Send) {}
        assert_send(&sent);
        assert_eq!(fixture.driver.run_until(sent).unwrap().len(), 4);
    }
    assert_eq!(letters(&take(&mut fixture, &mut consumer)), "aabab");
}
