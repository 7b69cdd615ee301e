//! The limits on attempts of several subscriptions of one topic.

use std::cell::Cell;
use std::future::pending;

use pelton::Durability::{Memory, Synced};
use pelton::Policy;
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
        let policy = f.driver.run_until(f.topic.begin_policy()).unwrap();
        assert_eq!(policy, Policy::default());
        assert_eq!(count_attempts(&mut f, all), [6, 10, 1, 3]);
    }
}

#[test]
fn the_policy_limits_only_workers_that_name_no_limit() {
    for (limits, attempts) in [((4, 0), 4), ((0, 11), 12), ((0, 0), 10)] {
        let mut f = Fixture::new(Synced);
        let all = [open(&mut f, "a", Some(6)), open(&mut f, "b", None)];
        f.limit_attempts(limits.0, limits.1);
        assert_eq!(count_attempts(&mut f, all), [6, attempts]);
    }
}
