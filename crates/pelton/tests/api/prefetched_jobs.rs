//! Jobs in the window of a consumer that closes or stops receiving.

use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::SubscriptionKind::{Failover, KeyShared, Shared};

use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

const TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn a_close_counts_against_the_running_job_and_not_an_older_prefetched_one() {
    let mut f = Fixture::new(Synced);
    f.limit_attempts(1, 0);
    let first = f.join(Shared, |it| it.window(1));
    f.send("a");
    let mut second = f.join(Shared, |it| it);
    f.send("b");
    assert_eq!(f.read(&mut second), "b");
    drop(first);
    f.run_briefly();
    drop(second);
    assert_eq!(f.dead_letters(), "b");
}

#[test]
fn a_close_does_not_count_against_a_retry_that_is_prefetched_behind_a_batch() {
    let mut f = Fixture::new(Synced);
    f.limit_attempts(2, 0);
    let mut first = f.join(Shared, |it| it);
    f.send_batch("abc");
    f.send("d");
    assert_eq!(f.read(&mut first), "abcd");
    drop(first);
    // Entries that are read from disk together form one run.
    let mut f = f.after_shutdown();
    let mut second = f.join(Shared, |it| it);
    f.next(&mut second).unwrap().ack();
    drop(second);
    assert_eq!(f.dead_letters(), "");
}

/// No timeout runs if the worker hangs in a job of another priority or partition, or its job is cancelled.
#[test]
fn the_window_of_a_hung_worker_goes_to_another_although_no_delivery_times_out() {
    for (durability, is_cancelled) in [
        (Synced, true),
        (Synced, false),
        (Memory, true),
        (Memory, false),
    ] {
        for kind in [Shared, KeyShared, Failover] {
            let mut f = Fixture::new(durability);
            let mut hung = f.join(kind, |it| it.ack_timeout(TIMEOUT).name("hung"));
            let first = f.send("abc")[0];
            if is_cancelled {
                f.next(&mut hung).unwrap().keep();
                f.driver
                    .run_until(f.topic.begin_cancel("s", first))
                    .unwrap();
            }
            let mut other = f.join(kind, |it| it.ack_timeout(TIMEOUT).name("other"));
            let mut done = Vec::new();
            for _ in 0..10 {
                f.driver.run_for(TIMEOUT / 4);
                for job in f.take(&mut other) {
                    assert_eq!(job.redelivery_count(), 0);
                    done.push(job.payload()[0]);
                    job.ack();
                }
            }
            done.sort_unstable();
            assert_eq!(
                done,
                b"abc"[usize::from(is_cancelled)..],
                "{durability:?}, {kind:?}"
            );
        }
    }
}

#[test]
fn workers_that_poll_less_often_than_their_timeout_are_not_starved() {
    let mut f = Fixture::new(Synced);
    let mut workers = [0; 2].map(|_| f.join(Shared, |it| it.ack_timeout(TIMEOUT)));
    f.send("abcd");
    for _ in 0..10 {
        f.driver.run_for(5 * TIMEOUT);
        workers
            .iter_mut()
            .filter_map(|it| it.try_recv().unwrap())
            .for_each(|it| it.ack());
    }
    assert_eq!(f.stats().backlog_messages, 0);
}

#[test]
fn a_handler_that_panics_uses_an_attempt_of_only_that_job() {
    let mut f = Fixture::new(Memory);
    f.limit_attempts(1, 0);
    drop(f.join(Shared, |it| it));
    f.send("axbc");
    let handler = f.topic.subscribe("s").kind(Shared).begin_handler(|job| {
        assert_ne!(job.payload(), b"x", "the job fails on purpose");
        pelton::Verdict::Ack
    });
    let _guard = f.driver.run_until(handler).unwrap();
    assert_eq!(f.dead_letters(), "x");
    let mut consumer = f.join(Shared, |it| it);
    assert_eq!(f.read(&mut consumer), "bc");
}
