//! A rewind skips nothing, and a seek counts what it skips.

use pelton::Durability::{Memory, Synced, Written};
use pelton::InitialPosition::{At, Latest};
use pelton::SubscriptionKind::Shared;
use pelton::error::ErrorKind;
use pelton::policy::Retention;
use pelton::{Durability, Position, SeekTo};

use crate::fixture::{Fixture, letters};

/// Sends "abcdef" to a topic with a retention, and acks those in `acked`.
fn with_acks(durability: Durability, acked: &str) -> (Fixture, Vec<Position>) {
    let mut fixture = Fixture::new(durability);
    let retained = fixture.topic.update_policy_async(|it| {
        it.retention = Retention {
            retention_time_in_minutes: 60,
            retention_size_in_mb: 100,
        }
    });
    fixture.driver.run_until(retained).unwrap();
    let mut consumer = fixture.join(Shared, |it| it);
    let positions = fixture.send("abcdef");
    for delivery in fixture.take(&mut consumer) {
        if acked.contains(&letters(std::slice::from_ref(&delivery))) {
            delivery.ack();
        }
    }
    drop(consumer);
    fixture.run_briefly();
    (fixture, positions)
}

#[test]
fn a_rewind_repeats_what_follows_its_target_and_leaves_the_rest() {
    let cases = [
        ("abcdef", 3, "def"),
        ("", 3, "abcdef"),
        ("acdf", 3, "bdef"),
        ("abcf", 1, "bcdef"),
    ];
    for durability in [Memory, Written, Synced] {
        for (acked, target, expected) in cases {
            let (mut fixture, positions) = with_acks(durability, acked);
            let rewind = fixture.topic.begin_rewind("s", At(positions[target]));
            fixture.driver.run_until(rewind).unwrap();
            assert_eq!(fixture.stats().backlog_messages, expected.len() as u64);
            if durability != Memory {
                fixture = fixture.after_power_cut();
            }
            let mut consumer = fixture.join(Shared, |it| it);
            let all = fixture.take(&mut consumer);
            assert_eq!(letters(&all), expected, "{durability:?} {acked}");
            assert!(all.iter().all(|it| it.missed() == 0));
        }
    }
}

#[test]
fn a_rewind_keeps_what_a_pending_seek_brings_back() {
    let (mut fixture, positions) = with_acks(Synced, "abcdef");
    let _seek = fixture.topic.begin_seek("s", At(positions[1]));
    let rewind = fixture.topic.begin_rewind("s", Latest);
    fixture.driver.run_until(rewind).unwrap();
    let mut consumer = fixture.join(Shared, |it| it);
    assert_eq!(fixture.read(&mut consumer), "bcdef");
}

#[test]
fn a_rewind_to_messages_that_are_gone_fails() {
    let mut fixture = Fixture::new(Memory);
    let gone = fixture.send("a")[0];
    let mut fixture = fixture.after_kill();
    let _consumer = fixture.join(Shared, |it| it);
    let rewind = fixture.topic.begin_rewind("s", At(gone));
    let error = fixture.driver.run_until(rewind).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Gap);
}

#[test]
fn a_seek_counts_the_unacked_messages_that_it_skips_as_missed() {
    for durability in [Memory, Synced] {
        let (mut fixture, positions) = with_acks(durability, "ac");
        let position = fixture.send_batch("ghi");
        let mut consumer = fixture.join(Shared, |it| it);
        for (to, rest, missed) in [
            (SeekTo::from(At(positions[4])), "efghi", 2),
            (SeekTo::from(At(positions[3])), "defghi", 0),
            (SeekTo::Message { position, index: 2 }, "i", 5),
        ] {
            fixture.seek(to);
            let all = fixture.take(&mut consumer);
            assert_eq!((letters(&all).as_str(), all[0].missed()), (rest, missed));
        }
    }
}

#[test]
fn later_moves_keep_the_count_until_a_delivery_reports_it() {
    let (mut fixture, positions) = with_acks(Synced, "");
    fixture.seek(At(positions[1]));
    fixture.seek(At(positions[3]));
    let rewind = fixture.topic.begin_rewind("s", Latest);
    fixture.driver.run_until(rewind).unwrap();
    let mut consumer = fixture.join(Shared, |it| it);
    assert_eq!(fixture.take(&mut consumer)[0].missed(), 3);
}

#[test]
fn a_rewind_keeps_a_run_of_acks_that_spans_ledgers() {
    let (fixture, _) = with_acks(Synced, "bcdef");
    let mut fixture = fixture.after_shutdown();
    let mut consumer = fixture.join(Shared, |it| it);
    let last = fixture.send("ghi")[2];
    (fixture.take(&mut consumer).drain(1..)).for_each(pelton::Delivery::ack);
    drop(consumer);
    let rewind = fixture.topic.begin_rewind("s", At(last));
    fixture.driver.run_until(rewind).unwrap();
    let mut fixture = fixture.after_power_cut();
    let mut consumer = fixture.join(Shared, |it| it);
    assert_eq!(fixture.read(&mut consumer), "ai");
}
