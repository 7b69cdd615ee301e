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
