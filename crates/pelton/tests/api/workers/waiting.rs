//! A job that is postponed, in backoff or refused by the engine holds up no other.

use std::pin::{Pin, pin};

use pelton::policy::BacklogPolicy::{ConsumerBacklogEviction, ProducerRequestHold};
use pelton::policy::DispatchRate;
use pelton::simulation::{Fault, Simulation};
use pelton::stats::Counter;
use pelton::{Durability, Engine, Sender};

use super::*;
use crate::volume::volume;

const MILLISECOND: Duration = Duration::from_millis(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

impl Fixture {
    /// Sends `count` jobs whose payloads begin with `letter`.
    pub(super) fn flood(&mut self, count: usize, letter: u8, key: Option<&[u8]>) {
        let (payload, topic) = ([letter], self.topic.clone());
        let mut message = Message::new(&payload);
        message.key = key;
        self.driver.run_until(flood(&topic, count, message));
    }

    pub(super) fn sender(&mut self) -> Sender {
        self.driver.run_until(self.topic.sender().begin()).unwrap()
    }

    pub(super) fn work_for(
        &mut self,
        workers: Workers,
        time: Duration,
        work: impl AsyncFn(&Job, &Simulation) -> Result<(), JobError>,
    ) -> Report {
        let running = workers.run_async(self.world.sleep(time), async |job| {
            work(&job, &self.world).await
        });
        self.driver.run_until(running).unwrap()
    }

    fn subscribed(world: Simulation, durability: Durability) -> Fixture {
        let mut f = Fixture::open(world, durability);
        drop(f.workers(|it| it));
        f.run_briefly();
        f
    }
}

/// Waits for `future`, and meanwhile runs `workers`, which must not end.
async fn beside<T>(mut workers: Pin<&mut impl Future>, future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|context| {
        assert!(workers.as_mut().poll(context).is_pending());
        future.as_mut().poll(context)
    })
    .await
}

pub(super) async fn flood(topic: &Topic, count: usize, message: Message<'_>) {
    let sender = topic.sender().begin().await.unwrap();
    for _ in 0..count {
        sender.send_async(message).await.unwrap();
    }
    sender.flush_async().await.unwrap();
}

#[test]
fn a_job_that_is_always_due_shares_the_rate_of_its_key() {
    let mut f = Fixture::new(Synced);
    let rate = DispatchRate {
        burst_messages: Some(1),
        ..DispatchRate::messages_per_second(10)
    };
    let workers = f.workers(|it| it.concurrency(32).key_concurrency(4).key_rate(rate));
    f.flood(1, b'p', Some(b"tenant"));
    f.flood(3, b'n', Some(b"tenant"));
    let starts = RefCell::new(String::new());
    f.work_for(workers, SECOND, async |job, _| {
        starts.borrow_mut().push(letter(job));
        match letter(job) {
            'p' => Err(JobError::postpone(50 * MILLISECOND)),
            _ => OK,
        }
    });
    assert!(starts.borrow().starts_with("ppnpnpnpp"), "{starts:?}");
}

#[test]
fn retries_and_new_jobs_of_a_plain_pool_take_turns() {
    const WINDOW: usize = 1_000;
    for durability in [Memory, Synced] {
        let mut f = Fixture::new(durability);
        let workers = f.workers(|it| it);
        f.flood(1_500, b'p', None);
        f.flood(3_000, b'n', None);
        let starts = RefCell::new(Vec::new());
        f.work_for(workers, 12 * SECOND, async |job, world| {
            starts.borrow_mut().push(letter(job));
            world.sleep(MILLISECOND).await;
            match letter(job) {
                'p' => Err(JobError::postpone(50 * MILLISECOND)),
                _ => OK,
            }
        });
        let starts = starts.into_inner();
        assert_eq!(starts.iter().filter(|&&it| it == 'n').count(), 3_000);
        let new = |it: &char| *it == 'n';
        let (first, last) = (starts.iter().position(new), starts.iter().rposition(new));
        let runs = starts[first.unwrap()..last.unwrap()].chunk_by(char::eq);
        assert!(runs.map(<[char]>::len).max() <= Some(WINDOW));
    }
}

#[test]
fn the_age_of_a_postponed_job_counts_from_when_it_is_due() {
    for policy in [ProducerRequestHold, ConsumerBacklogEviction] {
        let mut f = Fixture::subscribed(Engine::simulated(1), Synced);
        let update = f.topic.update_policy_async(|it| {
            (it.backlog_quota.limit_time, it.backlog_quota.policy) = (600, policy);
        });
        f.driver.run_until(update).unwrap();
        let mut consumer = f.join(SubscriptionKind::Shared, |it| it);
        f.send("p");
        f.next(&mut consumer).unwrap().postpone(HOUR);
        for has_restarted in [false, true] {
            f.driver.run_for(25 * MINUTE);
            let receipt = f.producer.send("n").unwrap();
            f.next(&mut consumer).expect("the send is not held").ack();
            assert!(receipt.try_get().unwrap().is_ok());
            assert_eq!(f.stats().backlog_messages, 1);
            if !has_restarted {
                f.driver.run_for(SECOND);
                f = f.after_kill();
                consumer = f.join(SubscriptionKind::Shared, |it| it);
            }
        }
        // It is due after an hour, and too old ten minutes later.
        f.driver.run_for(18 * MINUTE);
        f.send("n");
        assert_eq!(f.stats().backlog_messages, 2);
        f.driver.run_for(3 * MINUTE);
        let receipt = f.producer.send("n").unwrap();
        match policy {
            ProducerRequestHold => {
                assert!(f.stats().backlog_messages == 2 && receipt.try_get().is_none())
            }
            _ => assert_eq!(f.stats().evicted_messages, 1),
        }
    }
}

#[test]
fn a_delay_of_sixty_days_is_kept_also_after_a_restart() {
    const DELAY: Duration = Duration::from_secs(60 * 86_400);
    for has_restart in [false, true] {
        let mut f = Fixture::subscribed(Engine::simulated(1), Synced);
        let mut consumer = f.join(SubscriptionKind::Shared, |it| it);
        let position = f.send("p")[0];
        let job = f.next(&mut consumer).unwrap();
        let due_ms = f.engine.clock().wall_ms() + DELAY.as_millis() as u64;
        job.postpone(DELAY);
        f.driver.run_for(5 * SECOND);
        if has_restart {
            f = f.after_power_cut();
            consumer = f.join(SubscriptionKind::Shared, |it| it);
        }
        assert!(f.next(&mut consumer).is_none());
        let why = f.why();
        assert!(
            matches!(why, Why::RedeliveryDelay { next_due_unix_ms, .. }
                if (due_ms..due_ms + 2_000).contains(&next_due_unix_ms)),
            "{position} is due at {due_ms}: {why:?}"
        );
    }
}

/// How a job passes its result on.
#[derive(Clone, Copy, Debug)]
enum Pass {
    FollowUp,
    AckAfter,
    Store,
    OwnError,
    Permanent,
    TrySend,
}

impl Pass {
    const ALL: [Pass; 6] = [
        Pass::FollowUp,
        Pass::AckAfter,
        Pass::Store,
        Pass::OwnError,
        Pass::Permanent,
        Pass::TrySend,
    ];

    async fn on(self, job: &Job, sender: &Sender) -> Result<(), JobError> {
        match self {
            Pass::FollowUp => job.ack_after(job.send_follow_up_async(sender, "r").await?),
            Pass::AckAfter => job.ack_after(sender.send_async("r").await?),
            Pass::Store => drop(sender.store_async("r").await?),
            Pass::OwnError => drop(sender.store_async("r").await.map_err(|_| "no")?),
            Pass::Permanent => drop(sender.store_async("r").await.map_err(JobError::permanent)?),
            Pass::TrySend => drop(sender.try_send("r")?.await?),
        }
        OK
    }
}

#[test]
fn a_result_that_a_full_disk_refuses_uses_no_attempt() {
    for pass in Pass::ALL {
        let mut f = Fixture::new(Memory);
        let results = f.engine.topic("results").durability(Synced).begin();
        let results = f.driver.run_until(results).unwrap();
        let subscription = results.begin_create_subscription("s", InitialPosition::Earliest);
        f.driver.run_until(subscription).unwrap();
        let sender = f.driver.run_until(results.sender().begin()).unwrap();
        let workers = f.workers(|it| it.attempts(2).backoff(20 * SECOND, 20 * SECOND));
        f.driver.run_for(SECOND);
        f.world.fault(Fault::Full);
        while f.driver.run_until(sender.store_async(&[0; 4_000])).is_ok() {}
        f.flood(20, b'j', None);
        let clock = f.engine.clock().clone();
        let room_ns = clock.now_ns() + 600 * 1_000_000_000;
        let report = f.work_for(workers, 11 * MINUTE, async |job, world| {
            if clock.now_ns() > room_ns {
                world.fault(Fault::Room);
            }
            pass.on(job, &sender).await
        });
        assert!(
            report.succeeded == 20 && report.failed > 500,
            "{pass:?}: {report:?}"
        );
        assert_eq!(f.dead_letters(), "", "{pass:?}");
    }
}

#[test]
fn a_result_for_a_terminated_topic_uses_an_attempt() {
    for pass in Pass::ALL {
        let mut f = Fixture::new(Memory);
        let (workers, sender) = (f.workers(|it| it.attempts(2)), f.sender());
        f.send("j");
        f.work_off(workers, async |job| pass.on(&job, &sender).await);
        assert_eq!(f.dead_letters(), "j", "{pass:?}");
    }
}

#[test]
fn a_refusal_excuses_only_the_attempt_that_has_seen_it() {
    let mut f = Fixture::new(Memory);
    let workers = f.workers(|it| it.attempts(2).backoff(SECOND, SECOND));
    let (out, sender) = f.destination("out", Memory);
    f.driver.run_until(sender.store_async("full")).unwrap();
    f.send("j");
    let refuse = out.update_policy_async(|it| {
        it.backlog_quota.limit_size = 1;
        it.backlog_quota.policy = pelton::policy::BacklogPolicy::ProducerException;
    });
    f.driver.run_until(refuse).unwrap();
    let attempts = RefCell::new(Vec::new());
    f.work_for(workers, MINUTE, async |job, _| {
        attempts.borrow_mut().push(job.attempt());
        if attempts.borrow().len() <= 3 {
            sender.store_async("r").await?;
        }
        Err("it fails".into())
    });
    assert_eq!(
        (attempts.take(), &*f.dead_letters()),
        (vec![1, 1, 1, 1, 2], "j")
    );
}

#[test]
fn jobs_with_follow_ups_drain_a_full_memory_topic() {
    // The workers, the keys, the size of a job, and the number and the size of its follow-ups.
    for case @ (concurrency, keys, bytes, follow_ups, follow_up_bytes) in [
        (1, 0, 1_000, 1, 1),
        (16, 0, 1_000, 3, 1),
        (4, 0, 50_000, 2, 1),
        (1, 0, 2_000, 1, 1_500),
        (4, 50, 2_000, 1, 1_500),
        (4, 3, 200, 1, 200),
        (4, 0, 100, 1, 100),
        (4, 0, 14, 1, 14),
    ] {
        // Small jobs take most of the time, because so many fit.
        let limit_mib = if bytes < 1_000 { volume(1, 4) } else { 4 };
        let world = Engine::simulated(1).memory_backlog_bytes(limit_mib << 20);
        let mut f = Fixture::subscribed(world, Memory);
        let workers = f.workers(|it| match keys {
            0 => it.concurrency(concurrency),
            _ => it.concurrency(concurrency).by_key(),
        });
        let (sender, result) = (f.sender(), vec![b'r'; follow_up_bytes]);
        let (payload, mut sent) = (vec![b'j'; bytes], 0);
        while f.stats().backlog_messages == sent {
            let key = |number: u64| (number % keys.max(1)).to_le_bytes();
            let send = |&it: &u64| {
                sender
                    .try_send(Message::new(&payload).key(&key(it)))
                    .is_ok()
            };
            sent += (sent..sent + 500).take_while(send).count() as u64;
        }
        let report = f.work_for(workers, MINUTE, async |job, _| {
            for _ in (0..follow_ups).filter(|_| letter(job) == 'j') {
                let message = Message::new(&result).key(job.key().unwrap());
                let receipt = job.send_follow_up_async(&sender, message).await?;
                match concurrency {
                    1 => drop(receipt.await?),
                    _ => job.ack_after(receipt),
                }
            }
            OK
        });
        assert_eq!(
            counts(&report),
            ((1 + follow_ups) * sent, 0, 0),
            "{case:?}: {:?}",
            f.driver.run_until(f.engine.begin_explain())
        );
    }
}

#[test]
fn a_full_queue_uses_no_attempt_only_if_its_topic_holds_the_sends() {
    for is_held in [false, true] {
        let mut f = Fixture::new(Memory);
        let workers = f.workers(|it| it.attempts(2).backoff(SECOND, SECOND));
        let results = f
            .driver
            .run_until(f.engine.topic("results").durability(Memory).begin())
            .unwrap();
        let sender = f.driver.run_until(results.sender().begin()).unwrap();
        if is_held {
            let subscription = results.begin_create_subscription("s", InitialPosition::Earliest);
            f.driver.run_until(subscription).unwrap();
            let quota = results.update_policy_async(|it| it.backlog_quota.limit_size = 1);
            f.driver.run_until(quota).unwrap();
            for _ in 0..5 {
                while sender.try_send("r").is_ok() {}
                f.run_briefly();
            }
        }
        f.send("j");
        f.work_for(workers, MINUTE, async |_, _| {
            loop {
                sender.try_send("r")?;
            }
        });
        assert_eq!(f.dead_letters(), if is_held { "" } else { "j" });
    }
}

#[test]
fn failing_jobs_without_a_key_stop_no_key() {
    let mut f = Fixture::open(Engine::simulated(1).tracking_bytes(10 << 20), Synced);
    let workers = f.workers(|it| it.concurrency(4).key_concurrency(2).backoff(HOUR, HOUR));
    // This is the share of a memory limit of 64 MiB.
    f.flood(120_000, b'e', None);
    let (sender, world) = (f.sender(), &f.world);
    let later = async {
        world.sleep(10 * SECOND).await;
        sender
            .store_async(Message::new(b"a").key(b"a"))
            .await
            .unwrap();
        world.sleep(SECOND).await;
    };
    let running = workers.run_async(later, async |job| by_letter(&job));
    let report = f.driver.run_until(running).unwrap();
    assert!(f.warnings(pelton::diagnostics::Warning::RetriesFull) > 0);
    assert!(
        report.succeeded == 1 && report.failed >= 25_500,
        "{report:?}"
    );
}

#[test]
fn stopped_workers_keep_only_the_keys_of_their_running_jobs() {
    let mut f = Fixture::new(Memory);
    let with = |it: WorkersBuilder| it.concurrency(4).by_key().grace_period(HOUR);
    let old = f.workers(with);
    f.send("l");
    let (world, topic, starts) = (&f.world, f.topic.clone(), RefCell::new(String::new()));
    let work = async |job: Arc<Job>| {
        starts.borrow_mut().push(letter(&job));
        if starts.borrow().len() == 1 {
            world.sleep(MINUTE).await;
        }
        OK
    };
    let new = async {
        world.sleep(2 * SECOND).await;
        let workers = with(topic.workers("s")).begin().await.unwrap();
        for key in b"labcdefghijk".chunks(1) {
            flood(&topic, 1, Message::new(key).key(key)).await;
        }
        workers.run_async(world.sleep(SECOND), work).await.unwrap()
    };
    let mut old = pin!(old.run_async(world.sleep(SECOND), work));
    let new = f.driver.run_until(beside(old.as_mut(), new));
    let old = f.driver.run_until(old);
    assert_eq!(
        (old.unwrap().succeeded, new.succeeded),
        (1, 11),
        "{starts:?}"
    );
}

#[test]
fn crash_recovery_ends_although_a_job_waits_behind_a_postponed_one() {
    let commits_after = |restart: fn(Fixture) -> Fixture| {
        let with = |it: WorkersBuilder| it.concurrency(4).by_key();
        let mut f = Fixture::new(Synced);
        let workers = f.workers(with);
        f.send("ppa");
        let work = async |job: &Job| match letter(job) {
            'p' => Err(JobError::postpone(HOUR)),
            _ => OK,
        };
        let mut running = Box::pin(workers.run_async(pending::<()>(), async |it| work(&it).await));
        f.driver
            .run_until(beside(running.as_mut(), f.world.sleep(5 * SECOND)));
        let mut f = restart(f);
        drop(running);

        let (workers, topic, world, engine) =
            (f.workers(with), f.topic.clone(), &f.world, &f.engine);
        let commits = async || {
            engine
                .begin_metrics()
                .await
                .unwrap()
                .merged()
                .counters
                .get(Counter::Commits)
        };
        let count = Cell::new(0);
        let load = async {
            for round in 0..2 {
                world.sleep(5 * SECOND).await;
                count.set(commits().await);
                for _ in 0..[10, 200][round] {
                    flood(&topic, 1, Message::new(b"a").key(b"a")).await;
                    world.sleep(10 * MILLISECOND).await;
                }
            }
            count.set(commits().await - count.get());
            let reasons = engine.begin_explain().await.unwrap().remove(0).reasons;
            let is_recovery =
                |it: &pelton::diagnostics::Reason| matches!(it.why, Why::CrashRecovery { .. });
            assert!(!reasons.iter().any(is_recovery), "{reasons:?}");
        };
        let running = workers.run_async(load, async |it| work(&it).await);
        assert!(f.driver.run_until(running).unwrap().succeeded >= 210);
        count.get()
    };
    let (clean, killed) = (
        commits_after(Fixture::after_shutdown),
        commits_after(Fixture::after_kill),
    );
    assert!(
        killed <= clean + clean / 10,
        "{killed} commits, and {clean} without a crash"
    );
}
