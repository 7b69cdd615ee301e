//! The effects of a refused `Job::commit` on the job, its writer and the other jobs.

use std::cell::RefCell;
use std::time::Duration;

use pelton::Durability::Synced;
use pelton::consumers::OnDrop;
use pelton::diagnostics::Warning;
use pelton::error::{ReceiptError, WriteError};
use pelton::pipeline::{AtomicWriter, WriteReceipt};
use pelton::producers::ProducerAccess;
use pelton::simulation::Fault;
use pelton::workers::{ERROR_PROPERTY, Job, JobError, Workers};
use pelton::{Consumer, Message, Policy, Topic};
use pelton_shard::broker::update;

use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

const SECOND: Duration = Duration::from_secs(1);

/// The jobs of "t" commit to "out", which allows delays of up to a second, or to "other".
struct Rig {
    f: Fixture,
    out: Topic,
    other: Topic,
    results: Consumer,
    writer: AtomicWriter,
}

/// Each run of a job, as its letter and its time.
type Runs = Vec<(char, Duration)>;

impl Rig {
    fn new() -> Rig {
        let mut f = Fixture::new(Synced);
        let [out, other] =
            ["out", "other"].map(|it| f.driver.run_until(f.engine.topic(it).begin()).unwrap());
        let policy = update!(Policy {
            delayed_delivery_max_delay_in_millis: 1_000,
            ..Policy::default()
        });
        f.driver
            .run_until(out.update_policy_async(|it| it.clone_from(&policy)))
            .unwrap();
        let results = out.subscribe("s").on_drop(OnDrop::Keep).begin();
        let results = f.driver.run_until(results).unwrap();
        let writer = f.engine.atomic_writer().source(&f.topic);
        let writer = writer.destination(&out).destination(&other).begin();
        let writer = f.driver.run_until(writer).unwrap();
        Rig {
            f,
            out,
            other,
            results,
            writer,
        }
    }

    fn workers(&mut self, attempts: u32) -> Workers {
        let workers = self.f.topic.workers("s").concurrency(3).attempts(attempts);
        let workers = workers.backoff(SECOND, 60 * SECOND).begin();
        self.f.driver.run_until(workers).unwrap()
    }

    /// Runs the jobs for `time`. Job 'd' sends with too long a delay, and 'o' to the other topic.
    fn run(
        &mut self,
        workers: Workers,
        time: Duration,
        end: impl AsyncFn(WriteReceipt) -> Result<(), JobError>,
    ) -> Runs {
        let (writer, runs) = (RefCell::new(&mut self.writer), RefCell::new(Vec::new()));
        let clock = self.f.engine.clock();
        let commit = |job: &Job| {
            let letter = char::from(job.payload()[0]);
            (runs.borrow_mut()).push((letter, Duration::from_nanos(clock.now_ns())));
            let mut writer = writer.borrow_mut();
            let (mut write, message) = (writer.try_write()?.unwrap(), Message::new(job.payload()));
            match letter {
                'd' => write.send(&self.out, message.deliver_after(60 * SECOND))?,
                'o' => write.send(&self.other, message)?,
                _ => write.send(&self.out, message)?,
            }
            job.commit(write)
        };
        let stop = self.f.world.sleep(time);
        let running = workers.run_async(stop, async |job| end(commit(&job)?).await);
        self.f.driver.run_until(running).unwrap();
        runs.take()
    }

    fn sorted_results(&mut self) -> String {
        let mut letters = Vec::from_iter(self.f.read(&mut self.results).chars());
        letters.sort_unstable();
        String::from_iter(letters)
    }

    fn warnings(&mut self) -> u64 {
        let metrics = self.f.driver.run_until(self.f.engine.begin_metrics());
        (metrics.unwrap().merged().counters).warnings(Warning::CommitRefused)
    }
}

/// Returns the whole seconds between the runs of a job.
fn pauses(runs: &Runs, letter: char) -> Vec<u64> {
    let times = Vec::from_iter(runs.iter().filter(|it| it.0 == letter).map(|it| it.1));
    Vec::from_iter(times.windows(2).map(|it| (it[1] - it[0]).as_secs()))
}

async fn wait_for(receipt: WriteReceipt) -> Result<(), JobError> {
    Ok(receipt.await.map(drop)?)
}

#[test]
fn a_refusal_that_a_job_has_caused_is_one_attempt_of_that_job() {
    for waits in [true, false] {
        let mut rig = Rig::new();
        let workers = rig.workers(4);
        rig.f.send("adbcef");
        let runs = rig.run(workers, 60 * SECOND, async |receipt| match waits {
            true => wait_for(receipt).await,
            false => Ok(()),
        });
        assert_eq!((pauses(&runs, 'd'), runs.len()), (vec![1, 2, 4], 5 + 4));
        assert_eq!((&*rig.sorted_results(), rig.warnings()), ("abcef", 4));

        let f = &mut rig.f;
        let dead = f
            .driver
            .run_until(f.engine.topic("t-s-DLQ").begin())
            .unwrap();
        let mut dead = f.driver.run_until(dead.subscribe("dlq").begin()).unwrap();
        let [letter] = &f.take(&mut dead)[..] else {
            panic!("there is not exactly one dead letter");
        };
        let error = letter.entry().properties().get(ERROR_PROPERTY).unwrap();
        let cause = ReceiptError::DelayTooLong;
        assert_eq!(letter.payload(), b"d");
        assert_eq!(
            error,
            format!("the write was refused at topic \"out\": {cause}")
        );
        let flushed = f.driver.run_until(rig.writer.flush_async());
        assert!(matches!(
            flushed,
            Err(WriteError::Refused {
                has_stopped: false,
                ..
            })
        ));
    }
}

#[test]
fn a_fenced_destination_costs_no_attempt() {
    let mut rig = Rig::new();
    let workers = rig.workers(1);
    let fencing = (rig.other.producer()).access(ProducerAccess::ExclusiveWithFencing);
    rig.f.driver.run_until(fencing.begin()).unwrap();
    rig.f.send("aobc");
    let runs = rig.run(workers, SECOND * 9 / 2, wait_for);
    assert_eq!(pauses(&runs, 'o'), [1; 4]);
    assert_eq!((&*rig.sorted_results(), rig.warnings()), ("abc", 5));
    assert_eq!(rig.f.dead_letters(), "");

    // With a destination that works, the job is still on its first attempt.
    rig.other = rig.out.clone();
    let workers = rig.workers(1);
    assert_eq!(rig.run(workers, 5 * SECOND, wait_for).len(), 1);
    assert_eq!(rig.sorted_results(), "o");
}

#[test]
fn a_terminated_destination_uses_up_the_attempts() {
    let mut rig = Rig::new();
    let workers = rig.workers(3);
    rig.f.driver.run_until(rig.other.begin_terminate()).unwrap();
    rig.f.send("aobc");
    let runs = rig.run(workers, 60 * SECOND, wait_for);
    assert_eq!(pauses(&runs, 'o'), [1, 2]);
    assert_eq!((&*rig.sorted_results(), rig.warnings()), ("abc", 3));
    assert_eq!(rig.f.dead_letters(), "o");
}

#[test]
fn a_refused_plain_commit_stops_the_writer_and_blames_no_job_behind_it() {
    let mut rig = Rig::new();
    let workers = rig.workers(1);
    rig.f.send("a");
    let (writer, errors) = (RefCell::new(&mut rig.writer), RefCell::new(Vec::new()));
    let commit = |job: &Job| {
        let mut writer = writer.borrow_mut();
        let mut write = writer.try_write()?.unwrap();
        write.send(&rig.out, Message::from("d").deliver_after(60 * SECOND))?;
        drop(write.commit());
        job.commit(writer.try_write()?.unwrap())
    };
    let running = workers.run_async(rig.f.world.sleep(SECOND / 2), async |job| {
        let result = commit(&job)?.await;
        errors.borrow_mut().extend(result.clone().err());
        result.map(drop)
    });
    rig.f.driver.run_until(running).unwrap();
    let stopped = rig.writer.try_write().unwrap_err();
    assert!(matches!(
        stopped,
        WriteError::Refused {
            has_stopped: true,
            ..
        }
    ));
    assert_eq!(errors.take(), [stopped]);
    assert_eq!(rig.f.dead_letters(), "");
    assert_eq!(rig.f.stats().backlog_messages, 1);
}

#[test]
fn a_log_that_fails_does_not_make_the_writer_fail_other_jobs() {
    let mut rig = Rig::new();
    let workers = rig.workers(1);
    rig.f.send("a");
    let (writer, results) = (RefCell::new(&mut rig.writer), RefCell::new(Vec::new()));
    let stop = rig.f.world.sleep(SECOND / 2);
    let commit = |job: &Job| {
        rig.f.world.fault(Fault::Sync);
        job.commit(writer.borrow_mut().try_write()?.unwrap())
    };
    let running = workers.run_async(stop, async |job| {
        let result = commit(&job)?.await;
        results.borrow_mut().push(result.clone());
        result.map(drop)
    });
    rig.f.driver.run_until(running).unwrap();
    assert!(matches!(
        results.take()[..],
        [Err(WriteError::Unknown { .. })]
    ));
    assert!(rig.writer.try_write().is_ok());
}
