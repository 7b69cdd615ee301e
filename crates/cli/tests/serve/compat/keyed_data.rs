//! A stored keyed backlog keeps its order when new jobs join it, whatever the width of its hashes.

use std::path::Path;
use std::time::Duration;

use pelton::{Delivery, InitialPosition, Message, SharedConsumer, SubscriptionKind, Topic};
use pelton_testkit::TIMEOUT;

use super::{library, open, unpack_from};
use crate::first_message::FirstMessage;

fn pool(topic: &Topic) -> SharedConsumer {
    let builder = topic.subscribe("s").kind(SubscriptionKind::KeyShared);
    builder
        .initial(InitialPosition::Earliest)
        .open_shared()
        .unwrap()
}

/// Sends a job for each word, with its first letter as the key.
pub(super) fn send(topic: &Topic, words: &str) {
    let sender = topic.sender().open().unwrap();
    for word in words.split(' ') {
        sender
            .store(Message::new(word.as_bytes()).key(&word.as_bytes()[..1]))
            .unwrap();
    }
}

pub(super) fn receive(pool: &mut SharedConsumer, expected: &str) -> Delivery {
    let job = pool.recv_timeout(TIMEOUT).unwrap().expect(expected);
    assert_eq!(str::from_utf8(job.payload()), Ok(expected));
    job
}

/// Leaves "a1" in a short backoff and "b1" acked.
pub(super) fn write(data: &Path) {
    let engine = library(data).open().unwrap();
    let topic = open(&engine, "jobs");
    let mut pool = pool(&topic);
    send(&topic, "a1 b1 a2 b2 a3");
    receive(&mut pool, "a1").nack_after(Duration::from_secs(5));
    receive(&mut pool, "b1").ack();
    pool.close().unwrap();
    assert!(engine.shutdown(TIMEOUT).clean);
}

#[test]
fn new_jobs_wait_for_old_ones_with_16_bit_hashes() {
    new_jobs_wait_for_the_old_ones_of_their_key("41099655");
}

#[test]
fn new_jobs_wait_for_old_ones_with_wide_hashes() {
    new_jobs_wait_for_the_old_ones_of_their_key("60ee7292");
}

fn new_jobs_wait_for_the_old_ones_of_their_key(commit: &str) {
    let data = unpack_from(commit, "keyed");
    let engine = library(data.path()).open().unwrap();
    let topic = open(&engine, "jobs");
    send(&topic, "a4 b3 a5");
    let mut pool = pool(&topic);
    let (mut a, b) = (receive(&mut pool, "a1"), receive(&mut pool, "b2"));
    assert_eq!(
        (a.redelivery_count(), a.key_hash()),
        (1, pelton::producers::key_hash(b"a"))
    );
    for next in ["a2", "a3", "a4", "a5"] {
        // A job that could start too early would come before this one.
        send(&topic, "c");
        receive(&mut pool, "c").ack();
        a.ack();
        receive(&mut pool, next).nack();
        a = receive(&mut pool, next);
    }
    b.ack();
    receive(&mut pool, "b3").ack();
}
