//! What a stop costs a job, and how a job learns of it.

use std::cell::RefCell;
use std::future::pending;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::Engine;
use pelton::SubscriptionKind::Shared;
use pelton::error::WorkersError;
use pelton::simulation::Fault;
use pelton::workers::{JobError, Stop, WorkersBuilder};

use super::{OK, SECOND, counts};
use crate::fixture::Fixture;

/// Runs workers whose job hangs, and stops them after a second. Returns the job's attempt, if it has run.
fn deploy(f: &mut Fixture, with: fn(WorkersBuilder) -> WorkersBuilder) -> Option<u32> {
    let (workers, attempt) = (f.workers(with), RefCell::new(None));
    let run = workers.run_async(f.world.sleep(SECOND), async |job| {
        attempt.replace(Some(job.attempt()));
        pending::<Result<(), JobError>>().await
    });
    f.driver.run_until(run).unwrap();
    f.run_briefly();
    attempt.into_inner()
}

#[test]
fn a_stop_costs_no_attempt() {
    for durability in [Memory, Synced] {
        let mut f = Fixture::new(durability);
        drop(f.workers(|it| it));
        f.send("l");
        for _ in 0..5 {
            assert_eq!(deploy(&mut f, |it| it.attempts(3)), Some(1));
            if durability == Synced {
                f = f.after_shutdown();
            }
        }
        assert_eq!(f.dead_letters(), "");
    }
}

#[test]
fn a_timeout_in_the_grace_period_and_the_close_of_another_consumer_count() {
    let mut f = Fixture::new(Memory);
    f.limit_attempts(3, 0);
    drop(f.workers(|it| it));
    f.send("h");
    let times_out = |it: WorkersBuilder| it.timeout(5 * SECOND).backoff(Duration::ZERO, SECOND);
    assert_eq!(deploy(&mut f, times_out), Some(1));

    let mut consumer = f.join(Shared, |it| it);
    f.next(&mut consumer).unwrap().keep();
    drop(consumer);
    assert_eq!(deploy(&mut f, times_out), Some(3));
    assert_eq!(f.last_errors(), ["h: the job timed out"]);
}

#[test]
fn a_job_sees_the_stop_and_can_await_it() {
    let mut f = Fixture::new(Memory);
    let workers = f.workers(|it| it.concurrency(3).attempts(1));
    f.send("abc");
    let (stop, world) = (Stop::new(), &f.world);
    let run = workers.run_async(stop.clone(), async |job| {
        assert!(!job.is_stopping());
        if job.payload() == b"c" {
            world.sleep(SECOND).await;
            stop.stop();
            return OK;
        }
        stop.clone().await;
        world.sleep(SECOND).await;
        assert!(job.is_stopping());
        Err(JobError::postpone(Duration::ZERO))
    });
    let report = f.driver.run_until(run).unwrap();
    assert_eq!((counts(&report), report.postponed), ((1, 0, 0), 2));
    f.driver.run_until(stop);
    assert_eq!((f.stats().backlog_messages, &*f.dead_letters()), (2, ""));
}

/// Released programs rely on these.
const _: fn() = || {
    fn has_auto_traits<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    has_auto_traits::<Stop>();
};

#[test]
fn a_stop_fails_if_a_full_disk_has_no_room_left_for_acks() {
    const JOBS: usize = 300;
    // With some seeds the disk has room for one segment, but for none of the spares that acks could use.
    let (world, _engine, mut driver, workers) = (0..20)
        .find_map(|seed| {
            let world = Engine::simulated(seed);
            let (engine, mut driver) = world.open().unwrap();
            world.fault(Fault::Full);
            let topic = driver.run_until(engine.topic("t").begin()).ok()?;
            let workers = topic.workers("s").concurrency(1).begin();
            let workers = driver.run_until(workers).ok()?;
            let mut producer = driver.run_until(topic.producer().begin()).ok()?;
            let receipts = Vec::from_iter((0..=JOBS).map(|_| producer.send("job")));
            for receipt in receipts {
                driver.run_until(receipt.ok()?).ok()?;
            }
            Some((world, engine, driver, workers))
        })
        .unwrap();
    let (stop, done) = (Stop::new(), RefCell::new(0));
    let run = workers.run_async(stop.clone(), async |_| {
        // Each ack takes a page of the log.
        world.sleep(SECOND / 5).await;
        if done.replace_with(|it| *it + 1) == JOBS - 1 {
            stop.stop();
        }
        OK
    });
    let error = driver.run_until(run).unwrap_err();
    assert!(
        matches!(error, WorkersError::AcksTimedOut { .. }),
        "{error}"
    );
}
