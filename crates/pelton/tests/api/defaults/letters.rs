//! A message that is given up becomes a dead letter, and a limit on attempts belongs to its consumer.

use pelton::Durability::{Memory, NonPersistent, Synced};
use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::policy::DeadlineAction;
use pelton::{Consumer, Message, SubscribeBuilder, Verdict};

use crate::fixture::Fixture;

fn open(f: &mut Fixture, with: fn(SubscribeBuilder) -> SubscribeBuilder) -> Consumer {
    let opening = with(f.topic.subscribe("s")).begin();
    f.driver.run_until(opening).unwrap()
}

/// Nacks the next message up to `most` times, and returns how often it has arrived.
fn fail(f: &mut Fixture, consumer: &mut Consumer, most: usize) -> usize {
    let mut nack = || {
        f.driver.run_for(std::time::Duration::from_secs(60));
        f.next(consumer).map(|it| it.nack())
    };
    (0..most).map_while(|_| nack()).count()
}

#[test]
fn a_rejected_message_becomes_a_dead_letter() {
    for durability in [Memory, Synced] {
        let mut f = Fixture::new(durability);
        let mut consumer = open(&mut f, |it| it);
        f.send("ab");
        f.next(&mut consumer).unwrap().reject();
        f.next(&mut consumer).unwrap().ack();
        assert_eq!(f.dead_letters(), "a");
        let stats = f.stats();
        assert_eq!((stats.rejected_messages, stats.backlog_messages), (0, 0));
    }
}

#[test]
fn a_power_cut_after_a_reject_leaves_the_message_or_its_letter() {
    let mut outcomes = Vec::new();
    for micros in [0, 10, 100, 1_000, 10_000, 1_000_000] {
        let mut f = Fixture::new(Synced);
        let mut consumer = open(&mut f, |it| it);
        f.send("a");
        f.next(&mut consumer).unwrap().reject();
        f.driver.run_for(std::time::Duration::from_micros(micros));
        let mut f = f.after_power_cut();
        let mut consumer = open(&mut f, |it| it);
        let is_delivered = f.next(&mut consumer).is_some();
        assert!(is_delivered || f.dead_letters().contains('a'));
        outcomes.push(is_delivered);
    }
    assert_eq!((outcomes[0], outcomes[5]), (true, false));
}

#[test]
fn subscriptions_that_may_lose_messages_drop_and_count_a_rejected_one() {
    type With = fn(SubscribeBuilder) -> SubscribeBuilder;
    let cases: [(_, With); 3] = [
        (Memory, SubscribeBuilder::non_durable),
        (Synced, |it| it.keep_newest(10)),
        (NonPersistent, |it| it),
    ];
    for (durability, with) in cases {
        for is_handler in [false, true] {
            let mut f = Fixture::new(durability);
            let (mut consumer, mut _handler) = (None, None);
            if is_handler {
                let opening = with(f.topic.subscribe("s")).begin_handler(|_| Verdict::Reject);
                _handler = Some(f.driver.run_until(opening).unwrap());
            } else {
                consumer = Some(open(&mut f, with));
            }
            f.send("a");
            if let Some(consumer) = &mut consumer {
                f.next(consumer).unwrap().reject();
            }
            assert_eq!(f.stats().rejected_messages, 1, "{durability:?}");
            let topics = f.driver.run_until(f.engine.begin_topics()).unwrap();
            assert_eq!(topics.len(), 1);
        }
    }
}

#[test]
fn a_late_message_needs_no_policy_to_become_a_dead_letter() {
    let mut f = Fixture::new(Memory);
    let update =
        (f.topic).update_policy_async(|it| it.deadline_action = DeadlineAction::DeadLetter);
    f.driver.run_until(update).unwrap();
    let mut consumer = open(&mut f, |it| it);
    let receipt = f.producer.send_message(Message::new(b"a").deadline_ms(1));
    f.driver.run_until(receipt.unwrap()).unwrap();
    assert!(f.next(&mut consumer).is_none());
    assert_eq!(f.dead_letters(), "a");
}

#[test]
fn a_consumer_names_its_own_limit_which_replaces_that_of_the_policy() {
    for kind in [Exclusive, Shared, KeyShared] {
        for policy in [0, 1, 5] {
            let mut f = Fixture::new(Memory);
            f.limit_attempts(policy, 0);
            let mut consumer = f.join(kind, |it| it.attempts(3));
            f.send("a");
            assert_eq!(fail(&mut f, &mut consumer, 9), 3);
            assert_eq!(f.dead_letters(), "a");
        }
    }
}

#[test]
fn attempts_under_a_consumers_limit_survive_a_restart() {
    let mut f = Fixture::new(Synced);
    let mut consumer = f.join(Shared, |it| it.attempts(3));
    f.send("a");
    assert_eq!(fail(&mut f, &mut consumer, 1), 1);
    drop(consumer);
    let mut f = f.after_shutdown();
    let mut consumer = f.join(Shared, |it| it.attempts(3));
    assert_eq!(fail(&mut f, &mut consumer, 9), 2);
}

#[test]
fn a_message_that_crashes_the_process_reaches_a_consumers_limit() {
    let mut f = Fixture::new(Synced);
    let mut consumer = f.join(Shared, |it| it.attempts(2));
    f.send("a");
    let mut crashes = 0;
    while let Some(_running) = f.next(&mut consumer) {
        crashes += 1;
        assert!(crashes <= 4);
        f = f.after_kill();
        consumer = f.join(Shared, |it| it.attempts(2));
    }
    assert_eq!((crashes, f.dead_letters()), (4, "a".into()));
}

#[test]
fn an_exclusive_consumer_gets_no_limit_from_the_policy_or_from_other_subscriptions() {
    let mut f = Fixture::new(Synced);
    f.limit_attempts(2, 0);
    let workers = f.topic.workers("other").attempts(1).begin();
    let _workers = f.driver.run_until(workers).unwrap();
    let mut consumer = open(&mut f, |it| it);
    f.send("a");
    assert_eq!(fail(&mut f, &mut consumer, 12), 12);
}

#[test]
fn a_limit_that_cannot_apply_is_refused() {
    for (durability, attempts, cause) in [(Memory, 0, "zero"), (NonPersistent, 2, "memory topic")] {
        let refused = Fixture::new(durability).try_join(Shared, |it| it.attempts(attempts));
        assert!(refused.unwrap_err().to_string().contains(cause));
    }
}
