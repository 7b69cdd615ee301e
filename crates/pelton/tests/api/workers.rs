//! `Topic::workers`, on threads and in async code.

mod delays;
mod hangs;
mod late_acks;
mod limits;
mod priorities;
mod slow_jobs;
mod stops;
mod waiting;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::{pending, poll_fn, ready};
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Barrier, mpsc};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::diagnostics::Why;
use pelton::error::{RecvError, WorkersError};
use pelton::policy::Letters;
use pelton::workers::{ERROR_PROPERTY, Job, JobError, Report, Stop, Workers, WorkersBuilder};
use pelton::{InitialPosition, Message, Position, SubscriptionKind, Topic};
use tokio::sync::Notify;

use crate::common::{LONG, block_on, memory, stats_of, until};
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;
use crate::silent_losses::{assert_logged, logged};

const SECOND: Duration = Duration::from_secs(1);
const OK: Result<(), JobError> = Ok(());

fn letter(job: &Job) -> char {
    job.payload()[0].into()
}

fn counts(report: &Report) -> (u64, u64, usize) {
    (report.succeeded, report.failed, report.unfinished.len())
}

fn send(topic: &Topic, letters: &str) -> Vec<Position> {
    let mut producer = topic.producer().open().unwrap();
    let send = |it| {
        producer
            .send_message(Message::new(it).key(it))
            .unwrap()
            .wait()
            .unwrap()
    };
    letters.as_bytes().chunks(1).map(send).collect()
}

impl Fixture {
    fn workers(&mut self, with: impl FnOnce(WorkersBuilder) -> WorkersBuilder) -> Workers {
        self.driver
            .run_until(with(self.topic.workers("s")).begin())
            .unwrap()
    }

    /// Terminates the topic, and runs all of its jobs.
    fn work_off<A: Future<Output = Result<(), JobError>>>(
        &mut self,
        workers: Workers,
        work: impl FnMut(Arc<Job>) -> A + Clone,
    ) -> Report {
        self.driver.run_until(self.topic.begin_terminate()).unwrap();
        self.driver
            .run_until(workers.run_async(pending::<()>(), work))
            .unwrap()
    }

    fn dead_letter_topic(&mut self) -> Topic {
        self.run_briefly();
        let topic = self
            .engine
            .topic("t-s-DLQ")
            .durability(self.topic.durability());
        self.driver.run_until(topic.begin()).unwrap()
    }

    /// Returns the sorted dead letters, each as its payload and its error.
    fn last_errors(&mut self) -> Vec<String> {
        let subscribe = self.dead_letter_topic().subscribe("dlq");
        let mut consumer = self.driver.run_until(subscribe.begin()).unwrap();
        let mut all = Vec::from_iter(self.take(&mut consumer).iter().map(|it| {
            let error = it
                .entry()
                .properties()
                .get(ERROR_PROPERTY)
                .unwrap_or("none");
            format!("{}: {error}", char::from(it.payload()[0]))
        }));
        all.sort();
        all
    }
}

/// Ends in a different way for each letter.
fn by_letter(job: &Job) -> Result<(), JobError> {
    match (letter(job), job.redelivery_count()) {
        ('e', retries) | ('r', retries @ 0) => Err(format!("error {retries}").into()),
        ('l', _) => Err(JobError::permanent("€".repeat(1_000))),
        ('p', retries) => panic!("part of the test {retries}"),
        _ => OK,
    }
}

#[test]
fn the_result_settles_a_job_and_a_dead_letter_has_the_last_error() {
    for durability in [Memory, Synced] {
        let mut f = Fixture::new(durability);
        let workers = f.workers(|it| it.concurrency(2).attempts(3).timeout(SECOND));
        f.send("aehlpr");
        let report = f.work_off(workers, async |job| match letter(&job) {
            'h' => pending().await,
            _ => by_letter(&job),
        });
        assert_eq!(counts(&report), (2, 3 + 3 + 1 + 3 + 1, 0));
        let expected = [
            "e: error 2",
            "h: the job timed out",
            &format!("l: {}", "€".repeat(341)),
            "p: the job panicked: part of the test 2",
        ];
        assert_eq!(f.last_errors(), expected);
    }
}

#[test]
fn a_thread_survives_errors_and_panics() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let workers = topic
        .workers("s")
        .attempts(3)
        .backoff(Duration::ZERO, SECOND);
    let workers = workers.open().unwrap();
    send(&topic, "aelpr");
    topic.terminate().unwrap();
    assert_eq!(
        counts(&workers.run(Stop::new(), by_letter).unwrap()),
        (2, 8, 0)
    );
    assert_eq!(stats_of(&engine, "t-s-DLQ", "dlq").backlog_messages, 3);
}

#[test]
fn a_returned_letter_has_no_error() {
    let mut f = Fixture::new(Synced);
    let (workers, stop) = (f.workers(|it| it.attempts(1)), Notify::new());
    f.send("e");
    let run = workers.run_async(stop.notified(), async |job| {
        stop.notify_one();
        by_letter(&job)
    });
    f.driver.run_until(run).unwrap();
    assert_eq!(f.last_errors(), ["e: error 0"]);

    let dead = f.dead_letter_topic();
    f.driver
        .run_until(dead.begin_return_dead_letters("dlq", Letters::All))
        .unwrap();
    let mut consumer = f.join(SubscriptionKind::Shared, |it| it);
    let again = f.next(&mut consumer).unwrap();
    assert_eq!(again.entry().properties().get(ERROR_PROPERTY), None);
    again.reject();
    assert_eq!(f.last_errors(), ["e: none"]);
}

#[test]
fn jobs_that_fail_together_return_at_different_times() {
    let mut f = Fixture::new(Memory);
    let workers = f.workers(|it| it.backoff(100 * SECOND, 100 * SECOND));
    f.send(&"r".repeat(50));
    let (clock, seconds) = (f.engine.clock().clone(), RefCell::new(BTreeSet::new()));
    let start_ns = clock.now_ns();
    f.work_off(workers, async |job| {
        by_letter(&job)?;
        seconds
            .borrow_mut()
            .insert((clock.now_ns() - start_ns) / 1_000_000_000);
        OK
    });
    let seconds = seconds.into_inner();
    assert!(
        seconds.len() > 20 && seconds.iter().all(|it| (50..=100).contains(it)),
        "{seconds:?}"
    );
}

#[test]
fn a_key_keeps_its_order_across_a_retry_also_within_a_batch() {
    for batch in [1, 3] {
        let mut f = Fixture::new(Memory);
        let workers = f.workers(|it| it.concurrency(4).by_key());
        for letters in b"arbc".chunks(batch) {
            let messages = letters.chunks(1).map(|it| Message::new(it).key(b"k"));
            f.driver
                .run_until(f.producer.send_batch(messages).unwrap())
                .unwrap();
        }
        let order = RefCell::new(String::new());
        f.work_off(workers, async |job| {
            order.borrow_mut().push(letter(&job));
            by_letter(&job)
        });
        assert_eq!(order.into_inner(), "arrbc");
    }
}

#[test]
fn exactly_as_many_jobs_as_workers_run_over_all_partitions() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(4).unwrap();
    let workers = topic
        .workers("s")
        .concurrency(3)
        .attempts(2)
        .open()
        .unwrap();
    for partition in topic.partitions() {
        send(partition, "abcdef");
        partition.terminate().unwrap();
    }
    let (running, all) = (Arc::new(AtomicU32::new(0)), Arc::new(Barrier::new(3)));
    let report = workers.run(Stop::new(), move |_| {
        assert!(running.fetch_add(1, SeqCst) < 3);
        all.wait();
        running.fetch_sub(1, SeqCst);
        OK
    });
    assert_eq!(counts(&report.unwrap()), (24, 0, 0));
}

#[test]
fn no_job_starts_after_the_stop() {
    for batch in [1, 3] {
        let engine = memory();
        let topic = engine.topic("t").open().unwrap();
        // If the stop counted as an attempt at the rest of a batch, that would be a dead letter.
        let builder = topic.workers("s").attempts(1).grace_period(Duration::MAX);
        let open = || builder.clone().open().unwrap();
        let (workers, stop, mut producer) = (open(), Stop::new(), topic.producer().open().unwrap());
        for _ in 0..6 / batch {
            producer
                .send_batch(vec!["a"; batch])
                .unwrap()
                .wait()
                .unwrap();
        }
        let signal = stop.clone();
        let report = workers.run(stop.clone(), move |_| {
            signal.stop();
            OK
        });
        assert_eq!(counts(&report.unwrap()), (1, 0, 0));

        let spawn = |task| thread::spawn(|| block_on(task));
        let reports = [
            open().run(stop, |_| OK),
            block_on(open().run_async(ready(()), async |_| OK)),
            block_on(open().run_async_on(spawn, ready(()), async |_| OK)),
        ];
        assert_eq!(reports.map(|it| counts(&it.unwrap())), [(0, 0, 0); 3]);
        assert_eq!(stats_of(&engine, "t", "s").backlog_messages, 5);
    }
}

#[test]
fn acks_of_the_grace_period_are_stored_and_unfinished_jobs_return() {
    let mut f = Fixture::new(Synced);
    let workers = f.workers(|it| it.concurrency(2).grace_period(25 * SECOND));
    let (sent, clock) = (f.send("hab"), f.engine.clock().clone());
    let (started, stopped, start_ns) = (Notify::new(), Notify::new(), clock.now_ns());
    let stop = async {
        started.notified().await;
        stopped.notify_one();
    };
    let run = workers.run_async(stop, async |job| {
        if letter(&job) == 'h' {
            pending::<()>().await;
        }
        started.notify_one();
        stopped.notified().await;
        OK
    });
    let report = f.driver.run_until(run).unwrap();
    assert_eq!(
        (counts(&report), report.unfinished[0].position),
        ((1, 0, 1), sent[0])
    );
    assert_eq!((clock.now_ns() - start_ns) / 1_000_000_000, 25);

    let mut f = f.after_power_cut();
    let (workers, rest) = (f.workers(|it| it), RefCell::new(String::new()));
    f.work_off(workers, async |job| {
        rest.borrow_mut().push(letter(&job));
        OK
    });
    assert_eq!(rest.into_inner(), "hb");
}

#[test]
fn a_thread_that_hangs_is_left_behind_and_keeps_neither_its_job_nor_keys() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(2).unwrap();
    let builder = topic.workers("s").by_key();
    let workers = builder.clone().grace_period(Duration::ZERO).open().unwrap();
    let sent = send(&topic.partitions()[1], "abcdefgh");
    let (stop, end) = (Stop::new(), Arc::new(Barrier::new(2)));
    let hang = Arc::clone(&end);
    let report = workers.run(stop.clone(), move |_| {
        stop.stop();
        hang.wait();
        OK
    });
    let unfinished = report
        .unwrap()
        .unfinished
        .into_iter()
        .map(|it| (it.partition, it.position));
    assert_eq!(Vec::from_iter(unfinished), [(1, sent[0])]);

    topic
        .partitions()
        .iter()
        .for_each(|it| it.terminate().unwrap());
    let report = builder.open().unwrap().run(Stop::new(), |_| OK);
    assert_eq!(counts(&report.unwrap()), (8, 0, 0));
    end.wait();
}

#[test]
fn a_thread_sees_its_timeout_and_explain_shows_it() {
    let engine = Arc::new(memory());
    let topic = engine.topic("t").open().unwrap();
    let workers = topic
        .workers("s")
        .timeout(Duration::from_millis(10))
        .grace_period(LONG);
    let (workers, stop, observer) = (workers.open().unwrap(), Stop::new(), Arc::clone(&engine));
    send(&topic, "ab");
    let report = workers.run(stop.clone(), move |job| {
        until("it times out", || job.has_timed_out());
        until("it is explained", || {
            let reasons = observer.explain().unwrap().remove(0).reasons;
            reasons
                .iter()
                .any(|it| matches!(it.why, Why::WorkersHung { .. }))
        });
        stop.stop();
        assert!(!job.is_cancelled());
        OK
    });
    assert_eq!(counts(&report.unwrap()), (1, 0, 0));
}

#[test]
fn a_cancelled_job_learns_of_it_and_is_dropped_if_it_hangs() {
    let mut f = Fixture::new(Memory);
    let workers = f.workers(|it| it.timeout(SECOND));
    f.send("ha");
    let (topic, has_seen) = (f.topic.clone(), Cell::new(false));
    let report = f.work_off(workers, async |job| {
        assert!(!job.is_cancelled());
        if letter(&job) == 'h' {
            topic.begin_cancel("s", job.position()).await?;
            has_seen.set(job.is_cancelled() && !job.has_timed_out());
            pending::<()>().await;
        }
        OK
    });
    assert_eq!((counts(&report), has_seen.get()), ((1, 1, 0), true));
}

#[test]
fn a_job_that_hangs_is_dropped_although_its_message_expires_first() {
    let mut f = Fixture::new(Memory);
    let update = f.topic.update_policy_async(|it| it.message_ttl_seconds = 1);
    f.driver.run_until(update).unwrap();
    let workers = f.workers(|it| it.timeout(LONG).grace_period(10 * LONG));
    f.send("h");
    assert_eq!(counts(&f.work_off(workers, |_| pending())), (0, 1, 0));
}

#[test]
fn a_job_that_outlives_its_attempt_is_settled_and_stays_readable() {
    let mut f = Fixture::new(Memory);
    let workers = f.workers(|it| it.attempts(1).timeout(SECOND));
    f.send("ahb");
    let kept = RefCell::new(Vec::new());
    f.work_off(workers, async |job| {
        kept.borrow_mut().push(Arc::clone(&job));
        if letter(&job) == 'h' {
            pending().await
        } else {
            OK
        }
    });
    let seen = kept
        .into_inner()
        .into_iter()
        .map(|it| (letter(&it), it.has_timed_out()));
    assert_eq!(
        Vec::from_iter(seen),
        [('a', false), ('h', true), ('b', false)]
    );
    assert_eq!(f.dead_letters(), "h");
}

#[test]
fn a_write_settles_the_job_that_it_is_given() {
    let mut f = Fixture::new(Synced);
    let out = f.driver.run_until(f.engine.topic("out").begin()).unwrap();
    let mut results = f.driver.run_until(out.subscribe("s").begin()).unwrap();
    let sourceless = f.engine.atomic_writer().destination(&out);
    let builders = [
        f.engine.atomic_writer().destination(&out).source(&f.topic),
        sourceless,
    ];
    let writers = builders.map(|it| RefCell::new(f.driver.run_until(it.begin()).unwrap()));
    let workers = f.workers(|it| it.attempts(2));
    f.send("aesz");
    f.send_batch("xy");
    let commit = |job: &Job| {
        let mut writer = writers[usize::from(letter(job) == 's')].borrow_mut();
        let mut write = writer.try_write()?.unwrap();
        write.send(&out, job.payload())?;
        job.commit(write)
    };
    let report = f.work_off(workers, async |job| {
        let receipt = commit(&job)?;
        assert!(
            commit(&job)
                .unwrap_err()
                .to_string()
                .contains("settled already")
        );
        if letter(&job) == 'z' {
            receipt.await?;
        }
        by_letter(&job)
    });
    assert_eq!(
        (counts(&report), &*f.read(&mut results)),
        ((2, 1 + 2 + 4, 0), "aez")
    );
    let errors = f.last_errors();
    assert!(
        matches!(&errors[..], [s, x] if s.contains("no source") && x.contains("batch")),
        "{errors:?}"
    );
}

#[test]
fn workers_run_within_a_tokio_task_or_as_tasks_of_their_own() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    for spawns in [false, true] {
        let engine = memory();
        let topic = engine.topic("t").open().unwrap();
        let workers = topic.workers("s").concurrency(100).open().unwrap();
        send(&topic, &"a".repeat(300));
        topic.terminate().unwrap();
        let (all, (ids, tasks)) = (Arc::new(tokio::sync::Barrier::new(100)), mpsc::channel());
        let work = move |_| {
            ids.send(tokio::task::id().to_string()).unwrap();
            let all = Arc::clone(&all);
            async move {
                all.wait().await;
                OK
            }
        };
        let run = runtime.spawn(async move {
            match spawns {
                true => {
                    workers
                        .run_async_on(tokio::spawn, pending::<()>(), work)
                        .await
                }
                false => workers.run_async(pending::<()>(), work).await,
            }
        });
        assert_eq!(
            counts(&runtime.block_on(run).unwrap().unwrap()),
            (300, 0, 0)
        );
        assert_eq!(
            BTreeSet::from_iter(tasks).len(),
            if spawns { 100 } else { 1 }
        );
    }
}

#[test]
fn dropping_the_run_ends_its_tasks_and_returns_their_jobs() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let workers = topic.workers("s").concurrency(2).open().unwrap();
    send(&topic, "a");
    let (mut threads, (start, started)) = (Vec::new(), mpsc::channel());
    let spawn = |task| threads.push(thread::spawn(|| block_on(task)));
    let mut run = Box::pin(workers.run_async_on(spawn, pending::<()>(), move |_| {
        start.send(()).unwrap();
        pending::<Result<(), JobError>>()
    }));
    assert!(block_on(poll_fn(|it| Poll::Ready(run.as_mut().poll(it)))).is_pending());
    started.recv_timeout(LONG).unwrap();
    drop(run);
    threads.into_iter().for_each(|it| it.join().unwrap());
    let mut next = topic.subscribe("s").open().unwrap();
    assert_eq!(next.recv_timeout(LONG).unwrap().unwrap().payload(), b"a");
}

#[test]
fn a_run_fails_with_its_cause() {
    let engine = Arc::new(memory());
    let topic = engine.topic("t").open().unwrap();
    let open = || topic.workers("s").open().unwrap();
    let lost = block_on(open().run_async_on(drop, pending::<()>(), async |_| OK));
    assert!(
        matches!(lost, Err(WorkersError::WorkerLost { .. })),
        "{lost:?}"
    );

    send(&topic, "abc");
    let (start, started) = mpsc::channel();
    let closed = open().run(Stop::new(), move |job| {
        engine.shutdown(LONG);
        start.send(letter(job))
    });
    assert!(
        matches!(closed, Err(WorkersError::Recv(RecvError::Closed { .. }))),
        "{closed:?}"
    );
    assert_eq!(String::from_iter(started), "a");

    let blocked = Fixture::new(Memory)
        .workers(|it| it)
        .run(Stop::new(), |_| OK);
    assert!(
        matches!(blocked, Err(WorkersError::WouldBlock { .. })),
        "{blocked:?}"
    );
}

#[test]
fn a_shutdown_ends_a_run_whose_workers_all_hang() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let workers = topic.workers("s").open().unwrap();
    send(&topic, "a");
    let (start, started) = mpsc::channel();
    let hang = async |_| {
        start.send(()).unwrap();
        pending::<Result<(), JobError>>().await
    };
    thread::scope(|scope| {
        scope.spawn(move || started.recv().map(|()| engine.shutdown(LONG)));
        let closed = block_on(workers.run_async(pending::<()>(), hang));
        assert!(
            matches!(closed, Err(WorkersError::Recv(RecvError::Closed { .. }))),
            "{closed:?}"
        );
    });
}

#[test]
fn the_rest_of_a_keyed_batch_joins_a_permanent_failure() {
    let mut f = Fixture::new(Memory);
    let workers = f.workers(|it| it.by_key());
    f.send_batch("albr");
    let report = f.work_off(workers, async |job| by_letter(&job));
    assert_eq!(
        (counts(&report), f.dead_letters()),
        ((1, 1, 0), "lbr".into())
    );
}

#[test]
fn workers_that_are_refused_change_nothing() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let _exclusive = topic.subscribe("taken").open().unwrap();
    for (builder, cause) in [
        (topic.workers("s").concurrency(0), "concurrency is zero"),
        (
            topic.workers("s").concurrency(usize::MAX),
            "concurrency is too high",
        ),
        (topic.workers("s").attempts(0), "attempts is zero"),
        (
            topic.workers("s").timeout(Duration::ZERO),
            "timeout is zero",
        ),
        (topic.workers("s").spare_threads(1), "needs a timeout"),
        (
            topic.workers("s").timeout(SECOND).spare_threads(usize::MAX),
            "spare_threads is too high",
        ),
        (topic.workers("taken").attempts(3), "Exclusive"),
    ] {
        let error = builder.open().unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    assert_eq!(topic.subscriptions().unwrap().len(), 1);
}
