//! The limits on attempts of several subscriptions of one topic.

use std::cell::Cell;
use std::future::pending;

use pelton::Durability::{Memory, Synced};
use pelton::workers::{JobError, Workers};

use crate::fixture::Fixture;

fn open(f: &mut Fixture, subscription: &str, attempts: Option<u32>) -> Workers {
    let mut builder = f.topic.workers(subscription);
    if let Some(attempts) = attempts {
        builder = builder.attempts(attempts);
    }
    f.driver.run_until(builder.begin()).unwrap()
}

/// Sends a job that always fails, and returns how often each of the workers has run it.
fn count_attempts<const N: usize>(f: &mut Fixture, all: [Workers; N]) -> [u32; N] {
    f.send("e");
    f.driver.run_until(f.topic.begin_terminate()).unwrap();
    all.map(|workers| {
        let last = Cell::new(0);
        let run = workers.run_async(pending::<()>(), async |job| {
            assert_eq!(last.replace(job.attempt()) + 1, job.attempt());
            Err::<(), JobError>("it fails".into())
        });
        f.driver.run_until(run).unwrap();
        last.get()
    })
}

#[test]
fn workers_keep_the_limit_that_they_name() {
    for durability in [Memory, Synced] {
        let mut f = Fixture::new(durability);
        let all = [("a", Some(6)), ("b", None), ("c", Some(1)), ("d", Some(3))];
        let all = all.map(|(name, attempts)| open(&mut f, name, attempts));
        // This changes no limit.
        let update = f
            .topic
            .update_policy_async(|it| it.message_ttl_seconds = 1 << 20);
        let policy = f.driver.run_until(update).unwrap();
        assert_eq!(policy.dead_letter.unwrap().max_deliveries, 3);
        assert_eq!(count_attempts(&mut f, all), [6, 3, 1, 3]);
    }
}

#[test]
fn a_later_change_of_the_limits_applies_to_all_workers() {
    let mut f = Fixture::new(Synced);
    let all = [open(&mut f, "a", Some(6)), open(&mut f, "b", Some(1))];
    f.limit_attempts(4, 0);
    assert_eq!(count_attempts(&mut f, all), [4, 4]);
}

#[test]
fn workers_store_their_limit_only_if_it_has_changed() {
    let mut f = Fixture::new(Synced);
    drop(open(&mut f, "a", Some(6)));
    f.world.metadata_fault_of(0);
    drop(open(&mut f, "a", Some(6)));
    let changed = f.topic.workers("a").attempts(7).begin();
    f.driver.run_until(changed).unwrap_err();
}
