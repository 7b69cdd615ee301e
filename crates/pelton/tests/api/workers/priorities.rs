//! Workers that serve several topics in order of precedence.

use std::sync::RwLock;

use pelton::diagnostics::Warning;
use pelton::policy::DispatchRate;
use pelton::{Durability, Engine, Policy};

use super::*;

/// Returns a fixture whose topic "t" is the urgent one, and the topic "bulk".
fn two_topics(durability: Durability) -> (Fixture, Topic) {
    let mut f = Fixture::new(durability);
    let bulk = f.other_topic("bulk", durability);
    (f, bulk)
}

/// Sends each letter as a job with that key.
async fn store(topic: &Topic, letters: &str) {
    let sender = topic.sender().begin().await.unwrap();
    for it in letters.as_bytes().chunks(1) {
        sender.store_async(Message::new(it).key(it)).await.unwrap();
    }
}

impl Fixture {
    fn other_topic(&mut self, name: &str, durability: Durability) -> Topic {
        let opening = self.engine.topic(name).durability(durability).begin();
        self.driver.run_until(opening).unwrap()
    }

    /// Runs the workers for a minute, and returns the letters of the jobs that have started.
    fn starts(
        &mut self,
        workers: Workers,
        work: impl AsyncFn(&Job) -> Result<(), JobError>,
    ) -> (String, Report) {
        let started = RefCell::new(String::new());
        let running = workers.run_async(self.world.sleep(60 * SECOND), async |job| {
            started.borrow_mut().push(letter(&job));
            work(&job).await
        });
        let report = self.driver.run_until(running).unwrap();
        (started.take(), report)
    }

    /// Gives `bulk` a backlog that is beyond its quota, and "t" a job.
    fn fill(&mut self, bulk: &Topic) {
        self.driver.run_until(store(bulk, "ab"));
        let limit = bulk.update_policy_async(|it| it.backlog_quota.limit_size = 1);
        self.driver.run_until(limit).unwrap();
        self.send("U");
    }
}

#[test]
fn backlogs_beyond_the_window_run_in_order_of_precedence_until_all_topics_end() {
    const JOBS: usize = 2_100;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .build()
        .unwrap();
    for form in ["run", "run_async", "run_async_on"] {
        let engine = memory();
        let [first, last] = ["a", "c"].map(|it| engine.topic(it).open().unwrap());
        let middle = engine.topic("b").open_partitioned(2).unwrap();
        let workers = first.workers("s").then(&middle).then(&last).open().unwrap();
        for (sender, name) in [
            (last.sender(), "c"),
            (middle.sender(), "b"),
            (first.sender(), "a"),
        ] {
            let sender = sender.open().unwrap();
            (0..JOBS).for_each(|_| drop(sender.send(name).unwrap()));
            sender.flush().unwrap();
        }
        (first
            .terminate()
            .and(middle.terminate())
            .and(last.terminate()))
        .unwrap();
        let (to, started) = mpsc::sync_channel(3 * JOBS);
        let work = move |job: &Job| {
            assert_eq!(job.topic().as_bytes(), job.payload());
            to.try_send(letter(job))
        };
        let report = match form {
            "run" => workers.run(Stop::new(), work),
            "run_async" => block_on(workers.run_async(Stop::new(), |it| ready(work(&it)))),
            _ => runtime.block_on(
                workers.run_async_on(tokio::spawn, Stop::new(), move |it| ready(work(&it))),
            ),
        };
        assert_eq!(counts(&report.unwrap()), (3 * JOBS as u64, 0, 0), "{form}");
        assert!(started.try_iter().is_sorted(), "{form}");
    }
}

#[test]
fn an_urgent_job_overtakes_a_backlog_but_not_a_batch_that_has_started() {
    for durability in [Memory, Synced] {
        let (mut f, bulk) = two_topics(durability);
        let (workers, urgent) = (f.workers(|it| it.then(&bulk)), f.topic.clone());
        let mut producer = f.driver.run_until(bulk.producer().begin()).unwrap();
        let batch = producer.send_batch(b"abc".chunks(1).map(Message::new));
        f.driver.run_until(batch.unwrap()).unwrap();
        f.driver.run_until(store(&bulk, "de"));
        let (starts, _) = f.starts(workers, async |job| {
            if "ad".contains(letter(job)) {
                store(&urgent, "U").await;
            }
            OK
        });
        assert_eq!(starts, "abcUdUe");
    }
}

#[test]
fn each_topic_has_its_own_retries_timeouts_and_dead_letters() {
    let (mut f, bulk) = two_topics(Synced);
    let workers = f.workers(|it| it.then(&bulk).attempts(2).timeout(SECOND));
    f.send("F");
    f.driver.run_until(store(&bulk, "hfa"));
    let (starts, report) = f.starts(workers, async |job| match letter(job) {
        'h' => pending().await,
        'a' if !job.has_timed_out() => OK,
        _ => Err(format!("{} {}", job.topic(), job.attempt()).into()),
    });
    assert_eq!((&starts[..5], counts(&report)), ("FhFfa", (1, 6, 0)));
    assert_eq!(f.last_errors(), ["F: t 2"]);
    let letters = f.other_topic("bulk-s-DLQ", Synced).begin_subscriptions();
    assert_eq!(f.driver.run_until(letters).unwrap()[0].backlog_messages, 2);
}

#[test]
fn an_urgent_topic_that_is_stuck_or_has_ended_holds_up_no_other() {
    for (cause, urgent_starts) in [("pause", 0), ("rate", 1), ("key", 1), ("end", 3)] {
        let (mut f, bulk) = two_topics(Memory);
        let workers = f.workers(|it| it.then(&bulk).by_key().concurrency(256));
        if cause == "pause" {
            f.driver
                .run_until(f.topic.begin_set_paused("s", true))
                .unwrap();
        } else if cause == "rate" {
            let mut rate = DispatchRate::messages_per_second(1);
            rate.period_s = 3_600;
            let limit = f
                .topic
                .begin_set_subscription_dispatch_rate("s", Some(rate));
            f.driver.run_until(limit).unwrap();
        }
        f.send("kkk");
        f.driver.run_until(f.topic.begin_terminate()).unwrap();
        f.driver.run_until(store(&bulk, &"k".repeat(50)));
        let done = Cell::new(0);
        let (starts, _) = f.starts(workers, async |job| {
            if (cause, job.topic()) == ("key", "t") {
                return pending().await;
            }
            done.set(done.get() + usize::from(job.topic() == "bulk"));
            OK
        });
        assert_eq!(
            (done.get(), starts.len()),
            (50, 50 + urgent_starts),
            "{cause}"
        );
    }
}

#[test]
fn a_seek_brings_back_the_jobs_of_a_topic_that_has_ended() {
    let (mut f, bulk) = two_topics(Memory);
    let keeping = f
        .topic
        .begin_create_subscription("keep", InitialPosition::Earliest);
    f.driver.run_until(keeping).unwrap();
    let (workers, urgent) = (f.workers(|it| it.then(&bulk)), f.topic.clone());
    f.send("U");
    f.driver.run_until(urgent.begin_terminate()).unwrap();
    f.driver.run_until(store(&bulk, "abc"));
    let (starts, _) = f.starts(workers, async |job| match letter(job) {
        'b' => Ok(urgent.begin_seek("s", InitialPosition::Earliest).await?),
        _ => Ok(urgent.begin_subscriptions().await.map(drop)?),
    });
    assert_eq!(starts, "UabUc");
}

#[test]
fn all_of_256_threads_wake_for_either_topic_beside_a_paused_one() {
    const THREADS: usize = 256;
    let (engine, stop) = (memory(), Stop::new());
    let [paused, urgent, bulk] = ["p", "u", "b"].map(|it| engine.topic(it).open().unwrap());
    let workers = paused.workers("s").then(&urgent).then(&bulk);
    let workers = workers.concurrency(THREADS).open().unwrap();
    paused.set_paused("s", true).unwrap();
    send(&paused, "p");
    let (signal, all) = (stop.clone(), Arc::new(Barrier::new(THREADS)));
    let work = move |_: &Job| {
        all.wait();
        OK
    };
    let running = thread::spawn(|| workers.run(signal, work));
    for urgent_jobs in [0, THREADS, 100] {
        send(&bulk, &"b".repeat(THREADS - urgent_jobs));
        send(&urgent, &"u".repeat(urgent_jobs));
        until("each thread runs a job", || {
            ["u", "b"].map(|it| stats_of(&engine, it, "s").backlog_messages) == [0, 0]
        });
    }
    stop.stop();
    let report = running.join().unwrap().unwrap();
    assert_eq!(counts(&report), (3 * THREADS as u64, 0, 0));
}

#[test]
fn threads_that_hang_in_different_topics_are_replaced_and_then_reported() {
    let (engine, stop, gate) = (memory(), Stop::new(), Arc::new(RwLock::new(())));
    let [urgent, bulk] = ["u", "b"].map(|it| engine.topic(it).open().unwrap());
    let workers = urgent.workers("s").then(&bulk).attempts(1).spare_threads(1);
    let workers = workers.timeout(SECOND / 50).open().unwrap();
    let (closed, (to, started)) = (gate.write(), mpsc::sync_channel(2));
    let (signal, gate) = (stop.clone(), Arc::clone(&gate));
    let work = move |job: &Job| to.send(letter(job)).map(|()| drop(gate.read()));
    let running = thread::spawn(|| workers.run(signal, work));
    for topic in [&bulk, &urgent] {
        send(topic, topic.name());
        assert_eq!(
            started.recv_timeout(LONG).unwrap().to_string(),
            topic.name()
        );
    }
    until("the engine warns", || {
        (engine.metrics().unwrap().merged().counters).warnings(Warning::WorkersHung) > 0
    });
    until("a worker hangs in each topic", || {
        let whys = engine
            .explain()
            .unwrap()
            .into_iter()
            .flat_map(|it| it.reasons);
        let hung = whys.filter(|it| it.why.to_string().starts_with(r#"1 worker(s) of pool "s""#));
        hung.count() == 2
    });
    stop.stop();
    assert_eq!(counts(&running.join().unwrap().unwrap()), (0, 2, 0));
    drop(closed);
}

#[test]
fn a_worker_that_has_gone_on_to_an_urgent_job_does_not_count_as_hung() {
    let (mut f, bulk) = two_topics(Memory);
    let workers = f.workers(|it| it.then(&bulk).timeout(SECOND));
    let urgent = f.topic.clone();
    f.driver.run_until(store(&bulk, "h"));
    let (starts, _) = f.starts(workers, async |job| {
        match letter(job) {
            'h' => store(&urgent, "U").await,
            _ => job.extend_ack_timeout(600 * SECOND),
        }
        pending().await
    });
    assert_eq!((&*starts, f.warnings(Warning::WorkersHung)), ("hU", 0));
}

#[test]
fn a_stop_stores_the_acks_of_all_topics_and_names_their_unfinished_jobs() {
    let mut names = Vec::new();
    let lines = logged(|| {
        let (mut f, bulk) = two_topics(Synced);
        let workers = f.workers(|it| it.then(&bulk).concurrency(2));
        f.send("AH");
        f.driver.run_until(store(&bulk, "ahb"));
        let (starts, report) = f.starts(workers, async |job| match letter(job) {
            'h' | 'H' => pending().await,
            _ => OK,
        });
        assert_eq!((&*starts, counts(&report)), ("AHah", (2, 0, 2)));
        let mut jobs = report.unfinished;
        jobs.sort_by_key(|it| it.topic);
        assert_eq!((jobs[0].topic, jobs[1].topic), (0, 1));
        names.extend(
            jobs.iter()
                .map(|it| format!("{} of {:?}", it.position, ["t", "bulk"][it.topic])),
        );

        let mut f = f.after_power_cut();
        let bulk = f.other_topic("bulk", Synced);
        let workers = f.workers(|it| it.then(&bulk));
        let mut again = f.starts(workers, async |_| OK).0.into_bytes();
        again.sort_unstable();
        assert_eq!(again, b"Hbh");
    });
    assert_logged(&lines[..1], &[&["jobs_unfinished", &names[0], &names[1]]]);
}

#[test]
fn the_quota_of_a_later_topic_holds_neither_a_follow_up_nor_a_commit() {
    for is_committed in [false, true] {
        let (mut f, bulk) = two_topics(Synced);
        let workers = f.workers(|it| it.then(&bulk));
        let sender = f.driver.run_until(bulk.sender().begin()).unwrap();
        let writer = f.engine.atomic_writer().source(&f.topic).source(&bulk);
        let writer = RefCell::new(
            f.driver
                .run_until(writer.destination(&bulk).begin())
                .unwrap(),
        );
        let commit = |job: &Job| {
            let mut writer = writer.borrow_mut();
            let mut write = writer.try_write()?.unwrap();
            write.send(&bulk, "f")?;
            job.commit(write)
        };
        f.fill(&bulk);
        let (starts, report) = f.starts(workers, async |job| {
            match letter(job) {
                'f' => {}
                _ if is_committed => _ = commit(job)?.await?,
                _ => job.ack_after(job.send_follow_up_async(&sender, "f").await?),
            }
            OK
        });
        assert_eq!((&*starts, counts(&report)), ("Uabfff", (6, 0, 0)));
    }
}

#[test]
fn a_send_behind_one_that_waits_for_a_later_topic_is_reported_as_a_cycle() {
    for timeout in [600 * SECOND, 2 * SECOND] {
        let (mut f, bulk) = two_topics(Memory);
        let workers = f.workers(|it| {
            it.then(&bulk)
                .timeout(timeout)
                .backoff(Duration::ZERO, SECOND)
        });
        let producer = RefCell::new(f.driver.run_until(bulk.producer().begin()).unwrap());
        f.fill(&bulk);
        let send = || producer.borrow_mut().try_send("f").unwrap();
        drop(send());
        f.starts(workers, async |job| match letter(job) {
            'U' => Ok(send().await.map(drop)?),
            _ => OK,
        });
        assert!(f.warnings(Warning::WaitCycle) > 0, "{timeout:?}");
    }
}

#[test]
fn a_refusal_names_its_topic_and_cause_and_changes_no_topic() {
    let (engine, other) = (memory(), memory());
    let [new, old, busy] = ["new", "old", "busy"].map(|it| engine.topic(it).open().unwrap());
    let parts = engine.topic("parts").open_partitioned(2).unwrap();
    let feed = engine.topic("feed").durability(Durability::NonPersistent);
    old.create_subscription("s", InitialPosition::Earliest)
        .unwrap();
    send(&old, "a");
    let _exclusive = busy.subscribe("s").open().unwrap();
    let builder = new.workers("s").then(&old).then(&parts).attempts(3);
    for (last, cause) in [
        (&new, "name each topic once"),
        (&parts.partitions()[1], "name each topic once"),
        (&other.topic("far").open().unwrap(), "another engine"),
        (&feed.open().unwrap(), "non-persistent"),
        (&busy, "1 Exclusive consumer"),
    ] {
        let error = builder.clone().then(last).open().unwrap_err().to_string();
        assert!(
            error.contains(cause) && error.contains(last.name()),
            "{error}"
        );
        for topic in parts.partitions().iter().chain([&new]) {
            assert!(topic.subscriptions().unwrap().is_empty(), "{cause}");
            assert_eq!(topic.policy().unwrap(), Policy::default());
        }
        let kept = stats_of(&engine, "old", "s");
        assert_eq!((kept.backlog_messages, kept.consumers.len()), (1, 0));
    }
}

#[test]
fn no_later_job_starts_between_urgent_ones_that_wait_only_for_an_ack() {
    for (is_keyed, unacked_max) in [(true, 0), (false, 10)] {
        for durability in [Memory, Synced] {
            let (mut f, bulk) = two_topics(durability);
            let limit = (f.topic)
                .update_policy_async(|it| it.max_unacked_messages_per_subscription = unacked_max);
            f.driver.run_until(limit).unwrap();
            let workers = f.workers(|it| {
                if is_keyed {
                    it.then(&bulk).by_key()
                } else {
                    it.then(&bulk)
                }
            });
            f.flood(200, b'U', Some(b"k"));
            (f.driver).run_until(super::waiting::flood(&bulk, 1_000, Message::new(b"b")));
            let (starts, _) = f.starts(workers, async |_| OK);
            assert_eq!(
                starts,
                "U".repeat(200) + &"b".repeat(1_000),
                "{is_keyed} {durability:?}"
            );
        }
    }
}

#[test]
fn the_unacked_limit_of_the_engine_lets_no_later_job_start_between_urgent_ones() {
    // With the smallest limit, the job that runs reaches it, and the urgent topic is held until that ends.
    for (unacked_max, concurrency) in [(500, 8), (100, 32), (1, 1)] {
        let world = Engine::simulated(1).max_unacked_messages(unacked_max);
        let mut f = Fixture::open(world, Memory);
        let bulk = f.other_topic("bulk", Memory);
        let workers = f.workers(|it| it.then(&bulk).concurrency(concurrency));
        f.flood(3_000, b'U', None);
        (f.driver).run_until(super::waiting::flood(&bulk, 1_000, Message::new(b"b")));
        let started = RefCell::new(String::new());
        f.work_for(workers, 20 * SECOND, async |job, world| {
            started.borrow_mut().push(letter(job));
            world.sleep(SECOND / 1_000 * concurrency as u32).await;
            OK
        });
        let started = started.take();
        let first_bulk = started.find('b');
        assert_eq!((first_bulk, started.len()), (Some(3_000), 4_000));
    }
}

#[test]
fn offers_do_not_count_towards_the_unacked_limit_of_the_engine() {
    let mut f = Fixture::open(Engine::simulated(1).max_unacked_messages(10), Memory);
    let pool = f.topic.subscribe("s").begin_shared();
    let _pool = f.driver.run_until(pool).unwrap();
    f.flood(100, b'U', None);
    f.driver.run_for(3 * SECOND);
    let metrics = f.driver.run_until(f.engine.begin_metrics()).unwrap();
    let stats = metrics.subscription("t", "s").unwrap();
    assert_eq!((stats.unacked_messages, stats.blocked), (100, false));
}
