//! A batch loses no message, and breaks the order of no key.

use pelton::Durability::Memory;
use pelton::Message;
use pelton::SubscriptionKind::KeyShared;
use pelton::error::SendError;

use crate::fixture::Fixture;

fn keyed(letter: &'static [u8; 1]) -> Message<'static> {
    Message::new(letter).key(letter)
}

#[test]
fn a_batch_with_different_keys_is_refused_whole() {
    let mut f = Fixture::new(Memory);
    let mut consumer = f.join(KeyShared, |it| it);
    for batch in [
        [keyed(b"a"), keyed(b"a"), keyed(b"b")],
        [keyed(b"a"), Message::new(b"b"), keyed(b"a")],
        [Message::new(b"a"), Message::new(b"b"), keyed(b"c")],
    ] {
        let error = f.producer.send_batch(batch).unwrap_err();
        assert!(matches!(error, SendError::MixedKeys { .. }), "{error}");
        let sending = f.producer.send_batch_async(batch);
        assert_eq!(f.driver.run_until(sending).unwrap_err(), error);
    }
    f.producer.send_batch([keyed(b"x"); 2]).unwrap();
    f.producer.send_batch(["y", "z"]).unwrap();
    assert_eq!(f.read(&mut consumer), "xxyz");
}

#[test]
fn a_producer_can_give_up_the_order_of_keys() {
    let mut f = Fixture::new(Memory);
    let mut consumer = f.join(KeyShared, |it| it);
    let opening = f.topic.producer().allow_mixed_keys().begin();
    let mut producer = f.driver.run_until(opening).unwrap();
    producer.send_batch([keyed(b"a"), keyed(b"b")]).unwrap();
    assert_eq!(f.read(&mut consumer), "ab");
}
