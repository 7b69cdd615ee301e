//! Ack timeouts.

use std::time::Duration;

use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use pelton::{Durability, SubscribeBuilder, Verdict};

use crate::first_message::FirstMessage;
use crate::fixture::{Fixture, letters};

const TIMEOUT: Duration = Duration::from_secs(10);

fn timed(builder: SubscribeBuilder) -> SubscribeBuilder {
    builder.ack_timeout(TIMEOUT)
}

#[test]
fn the_work_of_a_hung_worker_goes_to_another_until_it_returns() {
    for durability in [Durability::Memory, Durability::Synced] {
        for kind in [Shared, KeyShared, Failover] {
            let mut f = Fixture::new(durability);
            let mut hung = f.join(kind, |it| timed(it).name("hung"));
            f.send("abc");
            f.driver.run_for(3 * TIMEOUT);
            let stale = f.next(&mut hung).unwrap();
            assert_eq!(
                stale.redelivery_count(),
                0,
                "time in the window does not count"
            );
            let mut other = f.join(kind, |it| timed(it).name("other"));
            assert_eq!(f.read(&mut other), "");
            f.driver.run_for(TIMEOUT);
            f.send("defg");
            let jobs = f.take(&mut other);
            assert_eq!(letters(&jobs), "abcdefg", "{kind:?}");
            assert_eq!([0, 1].map(|it| jobs[it].redelivery_count()), [1, 0]);
            f.why();

            stale.nack();
            jobs.into_iter().for_each(|it| it.ack());
            assert!(
                f.next(&mut hung).is_none(),
                "it skips what it had prefetched"
            );
            drop(other);
            f.send("h");
            assert_eq!(f.read(&mut hung), "h");
        }
    }
}

#[test]
fn a_subscription_that_is_removed_after_a_timeout_leaves_no_timer() {
    let worker = |it: SubscribeBuilder| timed(it).window(1).redelivery_backoff(TIMEOUT, TIMEOUT);
    let mut f = Fixture::new(Durability::Memory);
    let mut hung = f.join(Shared, worker);
    f.send("a");
    let held = f.next(&mut hung).unwrap();
    // The second job waits in the window, so its worker would count as stalled after the first job's
    // timeout and before the end of that job's backoff.
    f.driver.run_for(TIMEOUT * 2 / 3);
    f.send("b");
    let mut other = f.join(Shared, worker);
    f.driver.run_for(TIMEOUT / 2);
    assert_eq!(f.read(&mut other), "b");

    drop((held, hung, other));
    f.run_briefly();
    f.driver.run_until(f.topic.begin_unsubscribe("s")).unwrap();
    f.driver.run_for(3 * TIMEOUT);
    let mut consumer = f.join(Shared, worker);
    f.send("c");
    assert_eq!(f.read(&mut consumer), "c");
}

#[test]
fn timeouts_make_a_dead_letter_and_a_late_ack_completes_a_job() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let mut f = Fixture::new(Durability::Memory);
        f.limit_attempts(2, 0);
        let mut consumer = f.join(kind, timed);
        f.send("ab");
        let mut first = f.take(&mut consumer);
        f.driver.run_for(TIMEOUT);
        first.remove(1).ack();
        f.run_briefly();
        assert_eq!(f.next(&mut consumer).unwrap().payload(), b"a");
        first.remove(0).reject();
        assert_eq!(f.dead_letters(), "");
        f.driver.run_for(TIMEOUT);
        assert_eq!(f.dead_letters(), "a");
        f.seek(pelton::InitialPosition::Latest);
        f.send("c");
        assert_eq!(f.next(&mut consumer).unwrap().payload(), b"c");
        f.driver.run_for(2 * TIMEOUT);
        assert_eq!(f.next(&mut consumer).unwrap().redelivery_count(), 1);
    }
}

#[test]
fn an_extension_applies_to_one_delivery() {
    let mut f = Fixture::new(Durability::Memory);
    let mut consumer = f.join(Shared, timed);
    f.send("ab");
    let jobs = f.take(&mut consumer);
    jobs[0].extend_ack_timeout(3 * TIMEOUT);
    jobs[0].extend_ack_timeout(Duration::ZERO);
    for expected in [b"b", b"a"] {
        f.driver.run_for(2 * TIMEOUT);
        let again = f.next(&mut consumer).unwrap();
        assert_eq!(again.payload(), expected);
        again.ack();
    }
}

#[test]
fn each_message_of_a_batch_gets_the_whole_time() {
    let mut f = Fixture::new(Durability::Synced);
    let mut consumer = f.join(Shared, timed);
    f.send_batch("abcd");
    for _ in 0..4 {
        f.driver.run_for(TIMEOUT / 2);
        consumer.try_recv_message().unwrap().unwrap().ack();
        assert_eq!(f.stats().unacked_messages, f.stats().backlog_messages);
    }
    assert!(f.next(&mut consumer).is_none());
}

#[test]
fn the_rest_of_a_batch_that_has_timed_out_is_not_handed_out() {
    let mut f = Fixture::new(Durability::Memory);
    let mut slow = f.join(Shared, timed);
    f.send_batch("abc");
    let _running = f.driver.run_until(slow.recv_message_async()).unwrap();
    let mut other = f.join(Shared, timed);
    f.driver.run_for(TIMEOUT);
    f.next(&mut other).unwrap().ack();
    drop(other);
    assert!(slow.try_recv_message().unwrap().is_none());
    f.send_batch("de");
    for expected in [b"d", b"e"] {
        let message = f.driver.run_until(slow.recv_message_async()).unwrap();
        assert_eq!(
            (message.payload(), message.redelivery_count()),
            (&expected[..], 0)
        );
        message.ack();
    }
    assert_eq!(f.stats().backlog_messages, 0);
}

#[test]
fn a_batch_stays_with_a_worker_whose_window_goes_to_another() {
    let mut f = Fixture::new(Durability::Memory);
    let mut slow = f.join(Shared, timed);
    f.send_batch("abcdef");
    f.send("x");
    f.run_briefly();
    let mut other = f.join(Shared, timed);
    for expected in b"abcdef" {
        let message = slow.try_recv_message().unwrap().unwrap();
        assert_eq!(message.payload(), [*expected]);
        f.driver.run_for(TIMEOUT / 2);
        message.ack();
        other
            .try_recv()
            .unwrap()
            .into_iter()
            .for_each(|it| it.ack());
    }
    assert_eq!(f.stats().backlog_messages, 0);
}

#[test]
fn bad_timeouts_are_refused_with_the_cause() {
    let mut f = Fixture::new(Durability::Memory);
    let zero = f
        .try_join(Shared, |it| it.ack_timeout(Duration::ZERO))
        .unwrap_err();
    assert!(zero.to_string().contains("ack_timeout is zero"), "{zero}");
    let handler = timed(f.topic.subscribe("s")).begin_handler(|_| Verdict::Ack);
    let handler = f.driver.run_until(handler).unwrap_err();
    assert!(
        handler.to_string().contains("a handler cannot"),
        "{handler}"
    );
}
