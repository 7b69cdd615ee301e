//! Sends that bypass the shard on topics with deduplication or a backlog quota.

use std::time::Duration;

use pelton::Durability::Memory;
use pelton::SubscriptionKind::Exclusive;
use pelton::error::ReceiptError;
use pelton::policy::{BacklogPolicy, BacklogQuota};
use pelton::{Delivery, Message, Policy, Position, Producer};
use pelton_shard::broker::update;

use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

/// How a send ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sent {
    Direct,
    Queued,
    Duplicate,
    OverQuota,
}

fn send(fixture: &mut Fixture, producer: &mut Producer, message: Message<'_>) -> Sent {
    let receipt = producer.send_message(message).unwrap();
    if receipt.try_get().is_some() {
        return Sent::Direct;
    }
    match fixture.driver.run_until(receipt) {
        Ok(Position::NOWHERE) => Sent::Duplicate,
        Ok(_) => Sent::Queued,
        Err(ReceiptError::BacklogQuota) => Sent::OverQuota,
        Err(error) => panic!("{error}"),
    }
}

fn open(fixture: &mut Fixture, name: &str) -> Producer {
    let producer = fixture.topic.producer().name(name).begin();
    fixture.driver.run_until(producer).unwrap()
}

fn send_id(fixture: &mut Fixture, producer: &mut Producer, id: u8) -> Sent {
    send(fixture, producer, Message::new(&[id]).sequence(id.into()))
}

fn deduplicating() -> Fixture {
    let mut fixture = Fixture::new(Memory);
    fixture.set_policy(&update!(Policy {
        deduplication_enabled: true,
        ..Policy::default()
    }));
    fixture
}

fn with_quota(limit_size: i64, limit_time: i64, policy: BacklogPolicy) -> Fixture {
    let mut fixture = Fixture::new(Memory);
    fixture.set_policy(&update!(Policy {
        backlog_quota: BacklogQuota {
            limit_size,
            limit_time,
            policy,
        },
        ..Policy::default()
    }));
    fixture
}

#[test]
fn rising_ids_are_appended_directly_and_the_others_are_compared() {
    use Sent::{Direct, Duplicate, Queued};
    let mut fixture = deduplicating();
    let mut consumer = fixture.join(Exclusive, |it| it);
    let mut producer = open(&mut fixture, "p");
    let sent = [1, 2, 9, 9, 5, 10].map(|id| send_id(&mut fixture, &mut producer, id));
    assert_eq!(sent, [Queued, Direct, Direct, Duplicate, Duplicate, Direct]);
    let taken = fixture.take(&mut consumer);
    assert!(taken.iter().map(|it| it.payload()[0]).eq([1, 2, 9, 10]));
    assert_eq!(send_id(&mut fixture, &mut producer, 11), Direct);
    drop(producer);
    let mut producer = open(&mut fixture, "p");
    assert_eq!(producer.last_sequence(), Some(11));
    assert_eq!(send_id(&mut fixture, &mut producer, 11), Duplicate);
}

#[test]
fn producers_that_share_a_name_have_no_credit() {
    let mut fixture = deduplicating();
    let mut first = open(&mut fixture, "p");
    send_id(&mut fixture, &mut first, 1);
    assert_eq!(send_id(&mut fixture, &mut first, 2), Sent::Direct);
    let mut second = open(&mut fixture, "p");
    for id in 3..100 {
        assert_eq!(send_id(&mut fixture, &mut second, id), Sent::Queued);
        assert_eq!(send_id(&mut fixture, &mut first, id), Sent::Duplicate);
    }
    assert_eq!(send_id(&mut fixture, &mut second, 200), Sent::Queued);
    drop(second);
    assert_eq!(send_id(&mut fixture, &mut first, 150), Sent::Duplicate);
    let sent = (201..220).map(|id| send_id(&mut fixture, &mut first, id));
    assert_eq!(sent.last(), Some(Sent::Direct));
}

#[test]
fn a_size_quota_refuses_the_same_entry_as_without_credit() {
    const LIMIT: u64 = 200_000;
    let mut fixture = with_quota(LIMIT.cast_signed(), -1, BacklogPolicy::ProducerException);
    let mut consumer = fixture.join(Exclusive, |it| it);
    let (mut producer, message) = (open(&mut fixture, ""), Message::new(&[7; 100]));
    for _ in 0..2 {
        let all = std::iter::repeat_with(|| send(&mut fixture, &mut producer, message));
        let accepted = Vec::from_iter(all.take_while(|&it| it != Sent::OverQuota));
        let entries = LIMIT.div_ceil(message.framed_bytes() as u64) as usize;
        assert_eq!(accepted.len(), entries);
        assert!(accepted.iter().filter(|&&it| it == Sent::Direct).count() > entries / 2);
        let taken = fixture.take(&mut consumer);
        assert_eq!(taken.len(), entries);
        taken.into_iter().for_each(Delivery::ack);
        fixture.run_briefly();
    }
}

#[test]
fn an_age_quota_ends_the_credit_when_the_backlog_is_too_old() {
    let mut fixture = with_quota(-1, 10, BacklogPolicy::ProducerException);
    let mut consumer = fixture.join(Exclusive, |it| it);
    let mut producer = open(&mut fixture, "");
    let mut send_after = |fixture: &mut Fixture, ms| {
        fixture.driver.run_for(Duration::from_millis(ms));
        send(fixture, &mut producer, Message::new(b"x"))
    };
    let sent = [0, 9_900, 200].map(|ms| send_after(&mut fixture, ms));
    assert_eq!(sent, [Sent::Queued, Sent::Direct, Sent::OverQuota]);
    let taken = fixture.take(&mut consumer);
    taken.into_iter().for_each(Delivery::ack);
    let sent = [100, 100].map(|ms| send_after(&mut fixture, ms));
    assert_eq!(sent, [Sent::Queued, Sent::Direct]);
}

#[test]
fn an_evicting_quota_bounds_what_was_appended_directly() {
    let mut fixture = with_quota(50_000, 5, BacklogPolicy::ConsumerBacklogEviction);
    let _consumer = fixture.join(Exclusive, |it| it.manual_permits());
    let (mut producer, message) = (open(&mut fixture, ""), Message::new(&[7; 100]));
    let sent = Vec::from_iter((0..1_000).map(|_| send(&mut fixture, &mut producer, message)));
    assert!(sent.contains(&Sent::Direct));
    let kept = 50_000 / message.framed_bytes() as u64;
    let stats = fixture.stats();
    assert_eq!(
        (stats.backlog_entries, stats.evicted_messages),
        (kept, 1_000 - kept)
    );
    fixture.driver.run_for(Duration::from_secs(6));
    assert_eq!(fixture.stats().backlog_entries, 0);
}
