//! Messages that are written in place.

use pelton::error::SendError;
use pelton::producers::{KEY_BYTES_MAX, key_hash};
use pelton::{
    DeadLetter, Durability, Engine, InitialPosition, Producer, SubscriptionKind, Verdict,
};

use crate::common::{LONG, memory, receive, shared, small, subscribed};
use crate::first_message::FirstMessage;

#[test]
fn a_claim_delivers_what_was_written_at_every_size() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().queue(2).open().unwrap();
    let sizes = (0..130).chain([70_000, 5, 300, 0]);
    for (bytes, key) in sizes.flat_map(|bytes| [(bytes, None), (bytes, Some(&b"key"[..]))]) {
        let payload: Vec<u8> = (0..bytes).map(|at| (at + bytes) as u8).collect();
        let claim = match key {
            None => producer.claim(bytes + 3),
            Some(key) => producer.claim_with_key(key, bytes + 3),
        };
        let mut claim = claim.unwrap();
        claim.payload_mut()[..bytes].copy_from_slice(&payload);
        claim.truncate(bytes);
        claim.truncate(bytes + 1);
        assert_eq!(claim.payload_mut(), payload);
        let position = claim.commit().wait().unwrap();
        let delivery = consumer.recv().unwrap();
        assert_eq!(
            (delivery.position(), delivery.payload()),
            (position, &*payload)
        );
        assert_eq!(
            (delivery.first().key, delivery.key_hash()),
            (key, key.map_or(0, key_hash))
        );
        delivery.ack();
    }
}

#[test]
fn an_abandoned_or_refused_claim_sends_nothing() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    producer.claim(500).unwrap().payload_mut().fill(1);
    let too_large = producer.claim(usize::MAX).unwrap_err();
    assert!(
        matches!(too_large, SendError::TooLarge { .. }),
        "{too_large}"
    );
    let key = vec![0; KEY_BYTES_MAX + 1];
    let too_long = producer.claim_with_key(&key, 1).unwrap_err();
    assert!(
        matches!(too_long, SendError::KeyTooLong { .. }),
        "{too_long}"
    );
    producer.send("only").unwrap();
    assert_eq!(producer.sent(), 1);
    assert_eq!(receive(&mut consumer, 1), [b"only"]);
}

fn is_aligned(bytes: &[u8]) -> bool {
    bytes.as_ptr().addr().is_multiple_of(8)
}

/// Claims payloads of many sizes with keys of every length modulo 8, and returns them. The larger
/// ones need a buffer, bypass the shared tail, or exceed what a slot keeps.
fn claim_all(producer: &mut Producer) -> Vec<Vec<u8>> {
    let sizes = (0..100).chain([249, 250, 1_018, 20_000, 65_530, 70_000, 8]);
    let keys = || (0..=9).map(|len| b"12345678".get(..len));
    let all = sizes.flat_map(|bytes| keys().map(move |key| (bytes, key)));
    let claim = |(bytes, key): (usize, Option<&[u8]>)| {
        let payload: Vec<u8> = (0..bytes).map(|at| (at + bytes) as u8).collect();
        let claim = match key {
            None => producer.claim(bytes),
            Some(key) => producer.claim_with_key(key, bytes),
        };
        let mut claim = claim.unwrap();
        assert!(is_aligned(claim.payload_mut()), "{bytes} bytes, {key:?}");
        claim.payload_mut().copy_from_slice(&payload);
        claim.commit();
        payload
    };
    all.map(claim).collect()
}

/// Receives `sent` in order, and returns the deliveries.
fn expect_aligned(consumer: &mut pelton::Consumer, sent: &[Vec<u8>]) -> Vec<pelton::Delivery> {
    let next = |payload: &Vec<u8>| {
        let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
        assert!(delivery.payload() == payload, "{delivery:?}");
        assert!(is_aligned(delivery.payload()), "{delivery:?}");
        delivery
    };
    sent.iter().map(next).collect()
}

#[test]
fn claimed_and_received_payloads_are_aligned_on_a_memory_topic() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    // Fresh slots hold small bodies inline, and used ones have a buffer.
    for queue in [4_096, 2] {
        let mut producer = topic.producer().queue(queue).open().unwrap();
        let sent = claim_all(&mut producer);
        let deliveries = expect_aligned(&mut consumer, &sent);
        deliveries.into_iter().for_each(pelton::Delivery::ack);
        // A plain send must not inherit the padding of a claim.
        for _ in 0..3 {
            producer.send([7; 20_000]).unwrap();
            assert_eq!(receive(&mut consumer, 1), [[7; 20_000]]);
        }
    }
}

#[test]
fn payloads_stay_aligned_in_packs_redeliveries_handlers_forwards_and_dead_letters() {
    let dir = tempfile::tempdir().unwrap();
    let open = || small(dir.path()).segment_bytes(128 << 10).log_bytes(1);
    let topic_of = |engine: &Engine| engine.topic("t").open().unwrap();
    let engine = open().open().unwrap();
    let topic = topic_of(&engine);
    for name in ["s", "handler"] {
        let created = topic.create_subscription(name, InitialPosition::Earliest);
        created.unwrap();
    }
    let mut producer = topic.producer().open().unwrap();
    let sent = claim_all(&mut producer);
    producer.flush().unwrap();
    while engine.storage_stats().unwrap()[0].packs == 0 {
        std::thread::yield_now();
    }
    assert!(engine.shutdown(LONG).clean);
    drop((producer, topic, engine));

    let engine = open().open().unwrap();
    let topic = topic_of(&engine);
    let (copies, mut copied) = subscribed(&engine, "copies", "s");
    let mut forwarder = copies.forwarder().unwrap();
    let (report, reports) = std::sync::mpsc::channel();
    let handler = topic.subscribe("handler").handler(move |entry| {
        report.send(is_aligned(entry.payload())).unwrap();
        entry.forward_entry(&mut forwarder).unwrap();
        Verdict::Ack
    });
    expect_aligned(&mut copied, &sent);
    assert!(reports.iter().take(sent.len()).all(|it| it));
    drop(handler.unwrap());

    let dead_letter = Some(DeadLetter {
        max_redeliver_count: 5,
        ..DeadLetter::default()
    });
    topic
        .update_policy(|it| it.dead_letter.clone_from(&dead_letter))
        .unwrap();
    let letters = engine.topic("t-s-DLQ").durability(Durability::Synced);
    let subscribe = letters.open().unwrap().subscribe("s");
    let mut letters = subscribe.kind(SubscriptionKind::Shared).open().unwrap();
    let (_, mut consumer) = shared(&engine, "t", "s");
    let deliveries = expect_aligned(&mut consumer, &sent);
    deliveries.into_iter().for_each(pelton::Delivery::nack);
    for consumer in [&mut consumer, &mut letters] {
        for _ in &sent {
            let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
            assert!(is_aligned(delivery.payload()), "{delivery:?}");
            delivery.reject();
        }
    }
}
