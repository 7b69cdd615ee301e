//! Messages that are written in place.

use pelton::{KEY_BYTES_MAX, SendError, key_hash};

use crate::common::{memory, receive, subscribed};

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
            (delivery.key(), delivery.key_hash()),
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
