//! Jobs that send to their own topic while that is at its backlog quota.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use pelton::Durability::{Memory, Synced, Written};
use pelton::diagnostics::{Obstacle, Warning, Why};
use pelton::error::ReceiptError;
use pelton::policy::BacklogPolicy::{ProducerException, ProducerRequestHold};
use pelton::producers::ProducerAccess;
use pelton::threading::Idle;
use pelton::workers::{Job, JobError, Stop, Workers, WorkersBuilder};
use pelton::{Engine, Message, Policy, Producer, Sender, Topic};

use super::Scene;
use crate::common::{LONG, small, until};

const SECOND: Duration = Duration::from_secs(1);
const JOBS: u32 = 20;
const OK: Result<(), JobError> = Ok(());

/// Any backlog is at this quota.
fn tiny_quota() -> Policy {
    let mut policy = Policy::default();
    policy.backlog_quota.limit_size = 1;
    policy
}

/// Returns the follow-ups of a job. Each first job has two children and four grandchildren.
fn children(job: &Job) -> Vec<Vec<u8>> {
    let suffixes = &b"lr"[..if job.payload().len() < 3 { 2 } else { 0 }];
    Vec::from_iter(suffixes.iter().map(|&it| [job.payload(), &[it]].concat()))
}

fn keyed(payload: &[u8]) -> Message<'_> {
    Message::new(payload).key(payload)
}

impl Scene {
    /// Opens the topic "t" with four workers, and fills it beyond its quota.
    fn full_queue(
        &mut self,
        durability: pelton::Durability,
        with: impl FnOnce(WorkersBuilder) -> WorkersBuilder,
    ) -> (Topic, Sender, Workers) {
        let topic = self.topic("t", durability, -1);
        self.driver
            .run_until(topic.begin_create_subscription("s", pelton::InitialPosition::Earliest))
            .unwrap();
        self.send(&topic, JOBS as usize);
        self.driver
            .run_until(topic.update_policy_async(|it| *it = tiny_quota()))
            .unwrap();
        let workers = with(topic.workers("s").concurrency(4)).begin();
        let (workers, sender) = (self.driver.run_until(workers).unwrap(), self.sender(&topic));
        (topic, sender, workers)
    }

    fn sender(&mut self, topic: &Topic) -> Sender {
        self.driver.run_until(topic.sender().begin()).unwrap()
    }

    /// Opens a producer whose first entry the quota holds. A follow-up cannot overtake that.
    fn held_producer(&mut self, topic: &Topic) -> Producer {
        let mut producer = self.driver.run_until(topic.producer().begin()).unwrap();
        producer.try_send("held").unwrap();
        producer
    }

    /// Polls workers that never stop, for `time`.
    fn work(&mut self, mut running: Pin<&mut impl Future>, time: Duration) {
        const STEP: Duration = Duration::from_millis(20);
        for _ in 0..time.as_millis() / STEP.as_millis() {
            let polled = running
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()));
            assert!(polled.is_pending());
            self.driver.run_for(STEP);
        }
    }

    /// Returns the count of the warning, and the text of the reason in `explain`.
    fn cycle(&mut self) -> (u64, Option<String>) {
        let metrics = self.driver.run_until(self.engine.begin_metrics()).unwrap();
        let cycle = (self.reasons("t").into_iter()).find(|it| matches!(it, Why::WaitCycle { .. }));
        (
            metrics.merged().counters.warnings(Warning::WaitCycle),
            cycle.map(|it| it.to_string()),
        )
    }
}

#[test]
fn no_quota_holds_or_refuses_the_follow_ups_of_async_jobs() {
    let mut refusing = tiny_quota();
    refusing.backlog_quota.policy = ProducerException;
    let mut by_age = Policy::default();
    (by_age.backlog_quota.limit_time, by_age.backlog_quota.policy) = (1, ProducerRequestHold);
    for policy in [tiny_quota(), refusing, by_age] {
        for (durability, partitions) in [(Memory, 1), (Memory, 3), (Written, 3), (Synced, 3)] {
            let mut it = Scene::new(2);
            let topic = it.engine.topic("t").durability(durability);
            let topic = it
                .driver
                .run_until(topic.begin_partitioned(partitions))
                .unwrap();
            let workers = topic.workers("s").concurrency(4).by_key().begin();
            let workers = it.driver.run_until(workers).unwrap();
            let sender = it.driver.run_until(topic.sender().begin()).unwrap();
            for number in 0..JOBS as u8 {
                it.driver
                    .run_until(sender.store_async(keyed(&[number])))
                    .unwrap();
            }
            it.driver
                .run_until(topic.update_policy_async(|it| it.clone_from(&policy)))
                .unwrap();
            it.driver.run_for(2 * SECOND);
            // The follow-ups come from the same thread, and must not wait behind these.
            let plain =
                Vec::from_iter((0..JOBS as u8).map(|it| sender.try_send(keyed(&[it; 9])).unwrap()));
            it.driver.run_for(SECOND / 10);
            assert!(plain.iter().all(|it| !matches!(it.try_get(), Some(Ok(_)))));

            let (done, stop) = (RefCell::new(Vec::new()), tokio::sync::Notify::new());
            let running = workers.run_async(stop.notified(), async |job| {
                for child in children(&job) {
                    job.send_follow_up_async(&sender, keyed(&child))
                        .await?
                        .await?;
                }
                let mut done = done.borrow_mut();
                done.extend((job.payload().len() <= 3).then(|| job.payload().to_vec()));
                if done.len() == 7 * JOBS as usize {
                    stop.notify_one();
                }
                OK
            });
            assert_eq!(it.driver.run_until(running).unwrap().failed, 0);
            let distinct = std::collections::BTreeSet::from_iter(done.take());
            assert_eq!(distinct.len(), 7 * JOBS as usize);
            assert_eq!(it.cycle().0, 0);
        }
    }
}

#[test]
fn follow_ups_of_threads_pass_plain_sends_that_have_used_up_the_memory_for_queues() {
    for durability in [Memory, Written, Synced] {
        let dir = tempfile::tempdir().unwrap();
        let engine = small(dir.path()).memory_limit(64 << 20).open().unwrap();
        let topic = engine
            .topic("t")
            .durability(durability)
            .open_partitioned(2)
            .unwrap();
        let workers = topic.workers("s").concurrency(3).by_key().open().unwrap();
        let sender = topic.sender().queue(4_096).open().unwrap();
        for number in 0..JOBS as u8 {
            sender.store(keyed(&[number])).unwrap();
        }
        topic.update_policy(|it| *it = tiny_quota()).unwrap();
        let large = vec![0; 8_000];
        let held = (0..)
            .take_while(|_| sender.try_send(&large).is_ok())
            .count();
        assert!((1..4_096).contains(&held), "{held}");

        let (done, stop) = (Arc::new(AtomicU32::new(0)), Stop::new());
        let report = workers.run(stop.clone(), move |job| {
            // The payload of a follow-up is large, and its key tells its generation.
            let Some(name) = job.key() else { return OK };
            for &suffix in b"lr".iter().filter(|_| name.len() < 3) {
                let key = [name, &[suffix]].concat();
                let receipt = job.send_follow_up(&sender, Message::new(&large).key(&key))?;
                receipt.wait_timeout(LONG)?.expect("it is not held");
            }
            if done.fetch_add(1, SeqCst) + 1 == 7 * JOBS {
                stop.stop();
            }
            OK
        });
        assert_eq!(report.unwrap().failed, 0);
        engine.abort();
    }
}

#[test]
fn the_memory_limit_holds_follow_ups() {
    let mut it = Scene::new(1);
    let (_topic, sender, workers) = it.full_queue(Memory, |it| it);
    let stored = Cell::new(0);
    let running = workers.run_async(pending::<()>(), async |job| {
        for _ in 0..100 {
            job.send_follow_up_async(&sender, &vec![0; 10_000])
                .await?
                .await?;
            stored.set(stored.get() + 10_000);
        }
        OK
    });
    let mut running = pin!(running);
    it.work(running.as_mut(), 2 * SECOND);
    assert!((1..=1 << 20).contains(&stored.get()), "{stored:?}");
    let reasons = it.reasons("t");
    let is_full = |it: &Why| matches!(it, Why::MemoryFull { .. });
    assert!(reasons.iter().any(is_full), "{reasons:?}");
}

#[test]
fn a_flush_covers_follow_ups_and_a_fenced_sender_sends_none() {
    let mut it = Scene::new(1);
    let (topic, sender, workers) = it.full_queue(Synced, |it| it.concurrency(1));
    let fenced = it.sender(&topic);
    let (checked, stop) = (Cell::new(false), tokio::sync::Notify::new());
    let running = workers.run_async(stop.notified(), async |job| {
        if !checked.replace(true) {
            let stored = job.send_follow_up_async(&sender, "a").await?;
            let late = Message::from("b").deliver_after(60 * SECOND);
            assert_eq!(
                (sender.flush_async().await, stored.try_get().is_some()),
                (Ok(()), true)
            );

            let mut policy = tiny_quota();
            policy.delayed_delivery_max_delay_in_millis = 1;
            topic
                .update_policy_async(|it| it.clone_from(&policy))
                .await?;
            drop(job.send_follow_up_async(&sender, late).await?);
            assert_eq!(sender.flush_async().await, Err(ReceiptError::DelayTooLong));

            let fencing = topic
                .producer()
                .access(ProducerAccess::ExclusiveWithFencing);
            drop(fencing.begin().await?);
            job.send_follow_up_async(&fenced, "c").await.unwrap_err();
        }
        stop.notify_one();
        OK
    });
    assert_eq!(it.driver.run_until(running).unwrap().failed, 0);
}

#[test]
fn the_quota_of_its_own_topic_does_not_hold_the_commit_of_a_job() {
    let mut it = Scene::new(1);
    let (topic, _, workers) = it.full_queue(Synced, |it| it);
    let (writer, done) = (RefCell::new(it.writer(&topic, &[&topic])), Cell::new(0));
    let commit = |job: &Job| {
        let mut writer = writer.borrow_mut();
        let mut write = writer.try_write()?.unwrap();
        children(job)
            .iter()
            .try_for_each(|it| write.send(&topic, it))?;
        job.commit(write)
    };
    let running = workers.run_async(pending::<()>(), async |job| {
        commit(&job)?.await.map(|_| done.set(done.get() + 1))
    });
    it.work(pin!(running), 3 * SECOND);
    assert_eq!(done.get(), 7 * JOBS);
}

#[test]
fn async_jobs_that_wait_behind_held_sends_are_a_cycle() {
    for (durability, wait) in [(Memory, "receipt"), (Synced, "room"), (Written, "flush")] {
        let mut it = Scene::new(1);
        let (topic, _, workers) = it.full_queue(durability, |it| it);
        let producers = RefCell::new(Vec::from_iter((0..4).map(|_| it.held_producer(&topic))));
        let mut running = pin!(workers.run_async(pending::<()>(), async |job| {
            let mut producer = producers.borrow_mut().pop().unwrap();
            match wait {
                _ if job.payload() != b"x" => {}
                "receipt" => drop(producer.send_async("y").await?.await?),
                "room" => {
                    for _ in 0..1_100 {
                        drop(producer.send_async("y").await?);
                    }
                }
                _ => {
                    drop(producer.send_async("y").await?);
                    producer.flush_async().await?;
                }
            }
            producers.borrow_mut().push(producer);
            OK
        }));
        it.work(running.as_mut(), 3 * SECOND);
        assert_eq!(it.cycle(), (0, None));
        let is_blocked = |it: &Why| {
            matches!(
                it,
                Why::DestinationBlocked {
                    cause: Obstacle::BacklogQuota,
                    ..
                }
            )
        };
        assert!(it.reasons("t").iter().any(is_blocked), "{wait}");

        it.work(running.as_mut(), 5 * SECOND);
        let (warnings, text) = it.cycle();
        assert_eq!(warnings, 1, "{wait}");
        assert!(text.unwrap().contains("Job::send_follow_up"));

        it.driver
            .run_until(topic.update_policy_async(|it| *it = Policy::default()))
            .unwrap();
        it.work(running.as_mut(), SECOND);
        assert_eq!(it.cycle(), (1, None));
    }
}

#[test]
fn a_job_that_times_out_behind_a_held_send_is_reported_without_a_long_wait() {
    let mut it = Scene::new(1);
    let (topic, _, workers) = it.full_queue(Memory, |it| it.timeout(SECOND / 5).attempts(3));
    let producer = RefCell::new(it.held_producer(&topic));
    let running = workers.run_async(pending::<()>(), async |_| {
        let receipt = producer.borrow_mut().try_send("y").unwrap();
        receipt.await.map(drop)
    });
    let mut running = pin!(running);
    it.work(running.as_mut(), SECOND * 5 / 2);
    assert_eq!(it.cycle().0, 1);
}

#[test]
#[expect(clippy::disallowed_types, reason = "an application may use a lock")]
#[expect(clippy::disallowed_methods, reason = "it polls for seconds")]
fn threads_that_wait_behind_held_sends_are_a_cycle() {
    let run = |waiting| {
        let engine = Engine::in_memory().waiting(waiting).open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        let (workers, stop) = (topic.workers("s").open().unwrap(), Stop::new());
        let sender = topic.sender().open().unwrap();
        sender.store("x").unwrap();
        topic.update_policy(|it| *it = tiny_quota()).unwrap();
        let mut producer = topic.producer().open().unwrap();
        producer.send("held").unwrap();
        let producer = Arc::new(std::sync::Mutex::new(producer));
        let work = move |job: &Job| match job.payload() {
            b"x" => producer.lock().unwrap().send("y").unwrap().wait().map(drop),
            _ => Ok(()),
        };
        let signal = stop.clone();
        let running = thread::spawn(|| workers.run(signal, work));
        until("the cycle is reported", || {
            thread::sleep(SECOND / 10);
            let mut reasons = engine
                .explain()
                .unwrap()
                .into_iter()
                .flat_map(|it| it.reasons);
            reasons.any(|it| {
                matches!(
                    it.why,
                    Why::WaitCycle {
                        needs_follow_ups: true,
                        ..
                    }
                )
            })
        });
        topic.update_policy(|it| *it = Policy::default()).unwrap();
        stop.stop();
        running.join().unwrap().unwrap();
    };
    run(Idle::Park);
    run(Idle::Busy);
}

#[test]
fn ordinary_backpressure_is_no_cycle() {
    for case in ["slow jobs", "one waits", "downstream", "other engine"] {
        let (mut it, mut other) = (Scene::new(1), Scene::new(1));
        let (topic, sender, workers) = it.full_queue(Memory, |it| it);
        let own = RefCell::new(it.held_producer(&topic));
        let (_other_topic, foreign, _other_workers) = other.full_queue(Memory, |it| it);
        let out = it.topic("out", Memory, 1);
        let (_consumer, downstream) = (it.consumer(&out), it.sender(&out));
        for sender in [&sender, &sender, &foreign, &downstream, &downstream] {
            drop(sender.try_send("held").unwrap());
        }
        other.driver.run_for(SECOND);
        let started = Cell::new(0);
        let mut running = pin!(workers.run_async(pending::<()>(), async |_| {
            match (case, started.replace(started.get() + 1)) {
                ("one waits", 0) => {
                    let receipt = own.borrow_mut().try_send("y").unwrap();
                    receipt.await.map_err(Into::into)
                }
                ("downstream", _) => downstream.store_async("y").await,
                ("other engine", _) => foreign.store_async("y").await,
                _ => pending().await,
            }
            .map(drop)
        }));
        it.work(running.as_mut(), 8 * SECOND);
        assert!(it.reasons("t").contains(&Why::BacklogQuota), "{case}");
        assert_eq!((started.get(), it.cycle()), (4, (0, None)), "{case}");
    }
}
