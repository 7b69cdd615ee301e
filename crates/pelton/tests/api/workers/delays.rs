//! When a job runs again: after its backoff, or after a delay that it names.

use std::cell::RefCell;
use std::time::Duration;

use pelton::Durability::{self, Memory, Synced};
use pelton::workers::{Job, JobError, WorkersBuilder};
use pelton::{InitialPosition, Message, SubscriptionKind};

use super::{OK, SECOND, counts, letter};
use crate::fixture::Fixture;

fn subscribed(durability: Durability) -> Fixture {
    let mut f = Fixture::new(durability);
    let created = f
        .topic
        .begin_create_subscription("s", InitialPosition::Earliest);
    f.driver.run_until(created).unwrap();
    f
}

/// Runs all jobs. Returns each start as the job's letter, its attempt and the whole seconds that had passed.
fn starts(
    f: &mut Fixture,
    with: impl FnOnce(WorkersBuilder) -> WorkersBuilder,
    work: impl Fn(&Job, usize) -> Result<(), JobError>,
) -> Vec<(char, u32, u64)> {
    let (workers, clock) = (f.workers(with), f.engine.clock().clone());
    let (starts, begin_ns) = (RefCell::new(Vec::<(char, u32, u64)>::new()), clock.now_ns());
    f.work_off(workers, async |job| {
        let mut starts = starts.borrow_mut();
        let earlier = starts.iter().filter(|(it, ..)| *it == letter(&job)).count();
        let seconds = (clock.now_ns() - begin_ns) / 1_000_000_000;
        starts.push((letter(&job), job.attempt(), seconds));
        work(&job, earlier)
    });
    starts.into_inner()
}

#[test]
fn the_backoff_doubles_also_if_the_policy_hides_the_redelivery_count() {
    for is_tracked in [true, false] {
        let mut f = subscribed(Memory);
        let update = (f.topic)
            .update_policy_async(|it| it.subscription_redelivery_tracker_enabled = is_tracked);
        f.driver.run_until(update).unwrap();
        f.send("e");
        let with = |it: WorkersBuilder| it.attempts(6).backoff(100 * SECOND, Duration::MAX);
        let starts = starts(&mut f, with, |_, _| Err("it fails".into()));
        assert_eq!(
            Vec::from_iter(starts.iter().map(|it| it.1)),
            [1, 2, 3, 4, 5, 6]
        );
        for (retries, pair) in starts.windows(2).enumerate() {
            let (waited, full) = (pair[1].2 - pair[0].2, 100 << retries);
            assert!((full / 2..=full + 1).contains(&waited), "{starts:?}");
        }
    }
}

#[test]
fn retry_after_uses_an_attempt_and_postpone_none() {
    for durability in [Memory, Synced] {
        let mut f = subscribed(durability);
        f.send("rpa");
        let starts = starts(
            &mut f,
            |it| it.attempts(2),
            |job, earlier| match (letter(job), earlier) {
                ('r', _) => Err(JobError::retry_after(70 * SECOND, "503")),
                ('p', 0..3) => Err(JobError::postpone(30 * SECOND)),
                _ => OK,
            },
        );
        let first = [('r', 1, 0), ('p', 1, 0), ('a', 1, 0)];
        let later = [('p', 1, 30), ('p', 1, 60), ('r', 2, 70), ('p', 1, 90)];
        assert_eq!(starts, [&first[..], &later].concat());
        assert_eq!(f.last_errors(), ["r: 503"]);
    }
}

#[test]
fn a_postponed_job_keeps_its_keys_order_also_within_a_batch() {
    for batch in [1, 3] {
        let mut f = subscribed(Memory);
        for letters in b"apbc".chunks(batch) {
            let messages = letters.chunks(1).map(|it| Message::new(it).key(b"k"));
            let receipt = f.producer.send_batch(messages).unwrap();
            f.driver.run_until(receipt).unwrap();
        }
        f.send("z");
        let starts = starts(
            &mut f,
            |it| it.concurrency(4).attempts(1).by_key(),
            |job, earlier| match (letter(job), earlier) {
                ('p', 0) => Err(JobError::postpone(9 * SECOND)),
                _ => OK,
            },
        );
        let at =
            |seconds| String::from_iter(starts.iter().filter(|it| it.2 == seconds).map(|it| it.0));
        assert_eq!((&*at(0).replace('z', ""), &*at(9)), ("ap", "pbc"));
        assert_eq!((at(0).len(), &*f.dead_letters()), (3, ""));
    }
}

#[test]
fn a_batch_waits_for_its_longest_delay_and_counts_only_a_failure() {
    let mut f = subscribed(Memory);
    f.send_batch("ep");
    let starts = starts(
        &mut f,
        |it| it.backoff(SECOND, SECOND),
        |job, earlier| match (letter(job), earlier) {
            ('e', 0) => Err("it fails".into()),
            ('p', 0 | 1) => Err(JobError::postpone(50 * SECOND)),
            _ => OK,
        },
    );
    let expected = [
        ('e', 1, 0),
        ('p', 1, 0),
        ('e', 2, 50),
        ('p', 2, 50),
        ('p', 2, 100),
    ];
    assert_eq!(starts, expected);
}

#[test]
fn postponing_needs_no_room_in_the_quota() {
    let mut f = subscribed(Synced);
    let workers = f.workers(|it| it.concurrency(4).attempts(1).timeout(SECOND));
    f.send(&"p".repeat(100));
    let update = f
        .topic
        .update_policy_async(|it| it.backlog_quota.limit_size = 1);
    f.driver.run_until(update).unwrap();
    let clock = f.engine.clock().clone();
    let end_ns = clock.now_ns() + 25_000_000_000;
    let report = f.work_off(workers, async |_| match clock.now_ns() < end_ns {
        true => Err(JobError::postpone(10 * SECOND)),
        false => OK,
    });
    assert_eq!((counts(&report), report.postponed), ((100, 0, 0), 300));
}

#[test]
fn a_postponed_entry_is_not_early_after_a_restart() {
    let restarts = [
        Fixture::after_shutdown,
        Fixture::after_kill,
        Fixture::after_power_cut,
    ];
    // The delays start at different points within a millisecond of the wall clock.
    for (step, restart) in (0..9).zip(restarts.iter().cycle()) {
        let mut f = subscribed(Synced);
        f.limit_attempts(1, 0);
        let mut consumer = f.join(SubscriptionKind::Shared, |it| it);
        f.send("p");
        let entry = f.next(&mut consumer).unwrap();
        f.driver.run_for(Duration::from_micros(111 * step));
        let due_ns = f.engine.clock().now_ns() + 60_000_000_000;
        entry.postpone(60 * SECOND);
        f.driver
            .run_for(5 * SECOND + Duration::from_micros(370 * step));

        let mut f = restart(f);
        let mut consumer = f.join(SubscriptionKind::Shared, |it| it);
        let again = f.driver.run_until(consumer.recv_async()).unwrap();
        let late_ns = f.engine.clock().now_ns().checked_sub(due_ns);
        assert!(
            late_ns.is_some_and(|it| it < SECOND.as_nanos() as u64),
            "{late_ns:?}"
        );
        assert_eq!(again.redelivery_count(), 0);
    }
}

#[test]
fn a_ttl_ends_a_job_that_is_postponed_for_ever() {
    let mut f = subscribed(Memory);
    let update = f
        .topic
        .update_policy_async(|it| it.message_ttl_seconds = 25);
    f.driver.run_until(update).unwrap();
    f.send("p");
    let starts = starts(&mut f, |it| it, |_, _| Err(JobError::postpone(10 * SECOND)));
    assert_eq!(starts, [('p', 1, 0), ('p', 1, 10), ('p', 1, 20)]);
}
