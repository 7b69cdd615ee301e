//! Cancelling single entries.

use std::time::Duration;

use pelton::Cancellation::{self, Cancelled, MayHaveStarted, NotFound};
use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::{Durability, Message, Position};

use crate::fixture::Fixture;

fn cancel(f: &mut Fixture, position: Position) -> Cancellation {
    f.driver
        .run_until(f.topic.begin_cancel("s", position))
        .unwrap()
}

#[test]
fn waiting_jobs_are_cancelled_durably() {
    let (mut f, delay) = (Fixture::new(Durability::Synced), Duration::from_secs(5));
    let mut consumer = f.join(Shared, |it| it);
    let retried = f.send("r")[0];
    f.next(&mut consumer).unwrap().nack_after(delay);
    let scheduled = f
        .producer
        .send_message(Message::new(b"s").deliver_after(delay));
    let scheduled = f.driver.run_until(scheduled.unwrap()).unwrap();
    drop(consumer);
    for position in [retried, scheduled, f.send("abc")[1], f.send_batch("de")] {
        assert_eq!(cancel(&mut f, position), Cancelled);
        assert_eq!(cancel(&mut f, position), NotFound);
    }
    assert_eq!(cancel(&mut f, Position::NOWHERE), NotFound);
    assert!(
        f.driver
            .run_until(f.topic.begin_cancel("none", retried))
            .is_err()
    );
    let mut f = f.after_power_cut();
    let mut consumer = f.join(Shared, |it| it);
    f.driver.run_for(delay);
    assert_eq!(f.read(&mut consumer), "ac");
}

#[test]
fn a_prefetched_job_is_skipped() {
    for durability in [Durability::Memory, Durability::Synced] {
        for kind in [Exclusive, Shared, KeyShared] {
            let mut f = Fixture::new(durability);
            let mut consumer = f.join(kind, |it| it);
            let positions = f.send("abcde");
            f.run_briefly();
            for _ in 0..2 {
                consumer.try_recv_message().unwrap().unwrap().ack();
            }
            assert_eq!(cancel(&mut f, positions[0]), NotFound);
            assert_eq!(cancel(&mut f, positions[3]), MayHaveStarted);
            assert_eq!(f.read(&mut consumer), "ce");
        }
    }
}

#[test]
fn the_rest_of_a_cancelled_batch_is_skipped() {
    for durability in [Durability::Memory, Durability::Synced] {
        // With later entries in the queue, the notice is kept for another reason too.
        for (kind, later) in [
            (Exclusive, ""),
            (Shared, ""),
            (KeyShared, "xy"),
            (Shared, "xy"),
        ] {
            let mut f = Fixture::new(durability);
            let mut consumer = f.join(kind, |it| it);
            let batch = f.send_batch("abcd");
            f.send(later);
            f.run_briefly();
            let first = consumer.try_recv_message().unwrap().unwrap();
            assert_eq!(cancel(&mut f, batch), MayHaveStarted);
            first.ack();
            f.send("z");
            let mut rest = String::new();
            for _ in 0..4 {
                f.run_briefly();
                while let Some(message) = consumer.try_recv_message().unwrap() {
                    rest.push(message.payload()[0].into());
                    message.ack();
                }
            }
            assert_eq!(rest, format!("{later}z"), "{durability:?}, {kind:?}");
        }

        let mut f = Fixture::new(durability);
        let mut pool = (f.driver.run_until(f.topic.subscribe("s").begin_shared())).unwrap();
        let batch = f.send_batch("abcd");
        f.send("z");
        let first = f.driver.run_until(pool.recv_message_async()).unwrap();
        assert_eq!(cancel(&mut f, batch), MayHaveStarted);
        first.ack();
        let next = f.driver.run_until(pool.recv_message_async()).unwrap();
        assert_eq!(next.payload(), b"z");
    }
}

#[test]
fn cancelling_another_entry_leaves_the_rest_of_a_batch() {
    let mut f = Fixture::new(Durability::Synced);
    let mut consumer = f.join(Shared, |it| it);
    f.send_batch("abc");
    let later = f.send("xy");
    f.run_briefly();
    consumer.try_recv_message().unwrap().unwrap().ack();
    assert_eq!(cancel(&mut f, later[0]), MayHaveStarted);
    let rest = std::iter::from_fn(|| consumer.try_recv_message().unwrap());
    let rest = String::from_iter(rest.map(|it| char::from(it.payload()[0])));
    assert_eq!(rest, "bcy");
}
