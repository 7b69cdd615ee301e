//! Threads whose jobs hang: spare threads, and the diagnosis of a pool that has none left.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, RwLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use pelton::Durability::Memory;
use pelton::diagnostics::{Warning, Why};
use pelton::workers::{Report, Stop, WorkersBuilder};
use pelton::{Engine, Message, Topic};

use super::{OK, SECOND, counts, letter, send};
use crate::common::{LONG, memory, stats_of, until};
use crate::fixture::Fixture;

const TIMEOUT: Duration = Duration::from_millis(20);

/// Running workers whose job "h" hangs while a lock is held.
struct Running {
    engine: Engine,
    topic: Topic,
    stop: Stop,
    run: JoinHandle<Report>,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    hanging: AtomicU32,
    sound: AtomicU32,
}

type Gate = RwLock<()>;

impl Running {
    fn start(gate: &Arc<Gate>, with: impl FnOnce(WorkersBuilder) -> WorkersBuilder) -> Running {
        let (engine, stop, counts) = (memory(), Stop::new(), Arc::<Counts>::default());
        let topic = engine.topic("t").open().unwrap();
        let builder = topic.workers("s").backoff(Duration::ZERO, SECOND);
        let workers = with(builder.timeout(TIMEOUT)).open().unwrap();
        let (gate, signal, seen) = (Arc::clone(gate), stop.clone(), Arc::clone(&counts));
        let run = thread::spawn(|| {
            let report = workers.run(signal, move |job| {
                if letter(job) != 'h' {
                    seen.sound.fetch_add(1, SeqCst);
                    return OK;
                }
                seen.hanging.fetch_add(1, SeqCst);
                drop(gate.read());
                seen.hanging.fetch_sub(1, SeqCst);
                Err("it has hung".into())
            });
            report.unwrap()
        });
        Running {
            engine,
            topic,
            stop,
            run,
            counts,
        }
    }

    fn wait_for_hanging(&self, threads: u32) {
        until("the threads hang", || {
            self.counts.hanging.load(SeqCst) == threads
        });
    }

    fn run_a_sound_job(&self) {
        let before = self.counts.sound.load(SeqCst);
        send(&self.topic, "a");
        until("a sound job runs", || {
            self.counts.sound.load(SeqCst) > before
        });
    }

    fn warnings(&self) -> u64 {
        self.warnings_of(Warning::WorkersHung)
    }

    fn warnings_of(&self, kind: Warning) -> u64 {
        self.engine
            .metrics()
            .unwrap()
            .merged()
            .counters
            .warnings(kind)
    }

    /// Sends a job with the key of those that hang, and waits until it has run.
    fn run_a_job_of_the_same_key(&self) {
        let (sender, before) = (
            self.topic.sender().open().unwrap(),
            self.counts.sound.load(SeqCst),
        );
        sender.store(Message::new(b"a").key(b"h")).unwrap();
        until("the key's job runs", || {
            self.counts.sound.load(SeqCst) > before
        });
    }

    fn hung_workers(&self) -> Option<u32> {
        let all = self.engine.explain().unwrap().into_iter();
        all.flat_map(|it| it.reasons).find_map(|it| match it.why {
            Why::WorkersHung { workers, .. } => Some(workers),
            _ => None,
        })
    }

    fn stop(self) -> Report {
        self.stop.stop();
        self.run.join().unwrap()
    }
}

#[test]
fn spare_threads_let_a_hanging_job_use_all_attempts_and_do_not_delay_the_stop() {
    let gate = Arc::<Gate>::default();
    let _closed = gate.write().unwrap();
    let with = |it: WorkersBuilder| it.concurrency(4).attempts(5).spare_threads(5);
    let running = Running::start(&gate, |it| with(it).grace_period(Duration::MAX));
    send(&running.topic, "h");
    running.wait_for_hanging(5);
    until("it is a dead letter", || {
        stats_of(&running.engine, "t", "s").backlog_messages == 0
    });
    running.run_a_sound_job();
    let report = running.stop();
    // On a busy host, the sound job can time out too.
    assert!(
        report.failed >= 5 && report.unfinished.is_empty(),
        "{report:?}"
    );
}

#[test]
fn no_more_threads_start_than_there_are_spares_and_those_that_return_are_reused() {
    let gate = Arc::<Gate>::default();
    let running = Running::start(&gate, |it| it.concurrency(2).attempts(1).spare_threads(3));
    for _ in 0..2 {
        let (closed, warnings) = (gate.write().unwrap(), running.warnings());
        send(&running.topic, "hhhhhhh");
        running.wait_for_hanging(5);
        until("it warns", || running.warnings() > warnings);
        // If a spare is slow to start, the warning comes before its job has timed out.
        until("all five hang", || running.hung_workers() == Some(5));
        assert_eq!(running.counts.hanging.load(SeqCst), 5);
        drop(closed);
        until("all jobs have ended", || {
            stats_of(&running.engine, "t", "s").backlog_messages == 0
        });
        running.wait_for_hanging(0);
    }
    assert_eq!(counts(&running.stop()), (0, 14, 0));
}

#[test]
fn the_thread_of_a_cancelled_job_is_replaced_or_reported() {
    for spares in [0, 1] {
        let gate = Arc::<Gate>::default();
        let closed = gate.write().unwrap();
        let running = Running::start(&gate, |it| {
            it.timeout(SECOND).attempts(1).spare_threads(spares)
        });
        let position = send(&running.topic, "h")[0];
        running.wait_for_hanging(1);
        running.topic.cancel("s", position).unwrap();
        match spares {
            0 => until("it warns", || running.warnings() > 0),
            _ => running.run_a_sound_job(),
        }
        // On a busy host, the spare's sound job can time out too.
        until("one hangs", || running.hung_workers() == Some(1));
        until("the shard is healthy", || {
            running
                .engine
                .health()
                .iter()
                .all(|it| it.problem().is_none())
        });
        drop(closed);
        running.stop();
    }
}

#[test]
fn a_pool_warns_only_while_all_of_its_workers_hang() {
    let mut f = Fixture::new(Memory);
    let subscribe = f.topic.subscribe("s").ack_timeout(SECOND);
    let subscribe = subscribe.redelivery_backoff(100 * LONG, 100 * LONG);
    // The first clone only keeps the pool open.
    let pool = f.driver.run_until(subscribe.begin_shared()).unwrap();
    let mut workers = [pool.clone(), pool.clone()];
    assert!(workers[1].try_recv().unwrap().is_none());
    for (hung, expected) in [(0, 0), (1, 2)] {
        f.send("h");
        f.driver
            .run_until(workers[hung].recv_async())
            .unwrap()
            .keep();
        f.driver.run_for(90 * SECOND);
        assert_eq!(f.warnings(Warning::WorkersHung), expected);
    }
    assert!(workers[0].try_recv().unwrap().is_none());
    f.driver.run_for(300 * SECOND);
    assert_eq!(f.warnings(Warning::WorkersHung), 2);
}

#[test]
fn async_workers_that_drop_their_jobs_cause_no_warning() {
    let mut f = Fixture::new(Memory);
    let workers = f.workers(|it| it.attempts(3).timeout(5 * SECOND));
    f.send("hc");
    let topic = f.topic.clone();
    f.work_off(workers, async |job| {
        if letter(&job) == 'c' {
            topic.begin_cancel("s", job.position()).await?;
        }
        std::future::pending().await
    });
    assert_eq!(f.warnings(Warning::WorkersHung), 0);
}

#[test]
fn a_key_whose_jobs_hang_takes_no_more_threads_than_its_limit() {
    for is_cancelled in [false, true] {
        let gate = Arc::<Gate>::default();
        let closed = gate.write().unwrap();
        let running = Running::start(&gate, |it| {
            let timeout = if is_cancelled { LONG } else { TIMEOUT };
            it.concurrency(3)
                .key_concurrency(2)
                .timeout(timeout)
                .attempts(2)
        });
        let jobs = send(&running.topic, "hhhhhh");
        running.wait_for_hanging(2);
        for &job in jobs[..2].iter().filter(|_| is_cancelled) {
            running.topic.cancel("s", job).unwrap();
        }
        until("the jobs are taken back", || {
            running.hung_workers() >= Some(2)
        });
        (0..3).for_each(|_| running.run_a_sound_job());
        assert_eq!(running.counts.hanging.load(SeqCst), 2);

        drop(closed);
        until("the key goes on", || {
            stats_of(&running.engine, "t", "s").backlog_messages == 0
        });
        running.stop.stop();
        running.run.join().unwrap();
    }
}

#[test]
fn a_thread_that_has_acked_a_retry_keeps_no_place_of_its_key() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let pool = topic
        .subscribe("s")
        .key_concurrency(2)
        .open_shared()
        .unwrap();
    for clone in &mut vec![pool; 3] {
        send(&topic, "a");
        let mut receive = || {
            clone
                .recv_message_timeout(LONG)
                .unwrap()
                .expect("the key has a place")
        };
        receive().nack_after(Duration::ZERO);
        receive().ack();
        clone.flush_acks().unwrap();
    }
}

#[test]
fn a_job_that_never_returns_becomes_a_dead_letter_and_leaves_its_key_places() {
    let gate = Arc::<Gate>::default();
    let _closed = gate.write().unwrap();
    let running = Running::start(&gate, |it| {
        (it.concurrency(8).key_concurrency(4).attempts(8)).spare_threads(8)
    });
    let backlog = || stats_of(&running.engine, "t", "s").backlog_messages;
    send(&running.topic, "h");
    until("it is a dead letter", || {
        for reason in running
            .engine
            .explain()
            .unwrap()
            .into_iter()
            .flat_map(|it| it.reasons)
        {
            if let Why::KeyBusy { key, .. } = reason.why {
                assert_eq!(key.as_deref(), Some("h"));
            }
        }
        backlog() == 0
    });
    assert_eq!(
        stats_of(&running.engine, "t-s-DLQ", "dlq").backlog_messages,
        1
    );
    running.wait_for_hanging(2);
    running.run_a_job_of_the_same_key();
    assert_eq!(running.warnings_of(Warning::KeyHung), 0);

    send(&running.topic, "hhh");
    until("it warns", || running.warnings_of(Warning::KeyHung) > 0);
    running.wait_for_hanging(4);
    running.run_a_sound_job();
    running.stop();
}
