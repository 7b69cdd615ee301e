//! The argument and return types of the sends.

use std::borrow::Cow;
use std::time::Duration;

use pelton::error::{SendError, TrySendError};
use pelton::{Durability, Message, SubscriptionKind};

use crate::common::{LONG, block_on, memory, subscribed};
use crate::fixture::Fixture;

const SHORT: Duration = Duration::from_millis(5);

#[test]
fn every_send_takes_a_message_or_any_payload() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let (mut producer, sender) = (
        topic.producer().open().unwrap(),
        topic.sender().open().unwrap(),
    );
    macro_rules! check {
        ($message:expr, $key:expr) => {
            let receipts = [
                producer.send($message).unwrap(),
                producer.try_send($message).unwrap(),
                producer.send_timeout($message, LONG).unwrap(),
                block_on(producer.send_async($message)).unwrap(),
                producer.send_batch([$message, $message]).unwrap(),
                block_on(producer.send_batch_async([$message])).unwrap(),
                producer.send_batch_by_key([$message]).unwrap().remove(0),
                sender.send($message).unwrap(),
                sender.try_send($message).unwrap(),
                sender.send_timeout($message, LONG).unwrap(),
                block_on(sender.send_async($message)).unwrap(),
            ];
            sender.store($message).unwrap();
            block_on(sender.store_async($message)).unwrap();
            drop(producer.send_request($message, LONG).unwrap());
            for _ in 0..receipts.len() + 4 {
                let received = consumer.recv_message().unwrap();
                assert_eq!((received.payload(), received.key()), (&b"x"[..], $key));
                received.ack();
            }
            assert!(consumer.try_recv().unwrap().is_none());
        };
    }
    let (text, key) = (String::from("x"), String::from("k"));
    let keyed = Message::new(&text).key(&key);
    let borrowed = &keyed;
    check!(text.clone(), None);
    check!(Cow::Borrowed(&b"x"[..]), None);
    check!(keyed, Some(&b"k"[..]));
    check!(borrowed, Some(&b"k"[..]));
    assert_eq!(Message::new("x").key("k").id("i"), keyed.id(b"i"));
}

#[test]
fn a_send_that_times_out_returns_its_payload_and_sends_nothing() {
    let mut f = Fixture::new(Durability::Synced);
    let mut consumer = f.join(SubscriptionKind::Exclusive, |it| it);
    let opening = f.topic.producer().queue(2).begin();
    let mut producer = f.driver.run_until(opening).unwrap();
    for letter in ["a", "b"] {
        producer.send_timeout(letter, Duration::ZERO).unwrap();
    }
    let TrySendError::Failed { payload, error } = producer.send_timeout("x", LONG).unwrap_err()
    else {
        panic!("the driver's thread must not wait");
    };
    assert!(payload == "x" && matches!(error, SendError::WouldBlock { .. }));

    let (timed_out, has_timed_out) = std::sync::mpsc::channel();
    let sender = std::thread::spawn(move || {
        let error = producer.send_timeout(vec![b'y'], SHORT).unwrap_err();
        timed_out.send(error).unwrap();
        producer.send_timeout("c", Duration::MAX).unwrap();
        producer.sent()
    });
    assert_eq!(has_timed_out.recv(), Ok(TrySendError::Full(vec![b'y'])));
    f.run_briefly();
    assert_eq!(sender.join().unwrap(), 3);
    assert_eq!(f.read(&mut consumer), "abc");
}
