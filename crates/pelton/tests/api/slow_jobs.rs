//! Slow and running jobs in traces, explanations, peeks and metrics.

use std::collections::BTreeSet;
use std::time::Duration;

use pelton::diagnostics::Why;
use pelton::stats::Stage;
use pelton::threading::Clock;
use pelton::{Delivery, Durability, Engine, Message, SubscriptionKind};
use pelton_control::report::peek::{Query, backlogs};

use crate::fixture::Fixture;

const MS: u64 = 1_000_000;

/// Runs ten jobs of 2 s among 30,000, in a pool of this kind or else in a plain consumer.
fn check_trace(pool: Option<SubscriptionKind>) {
    let (clock, manual) = Clock::manual();
    let builder = Engine::in_memory()
        .clock(clock.clone())
        .flight_recorder(true);
    let (engine, mut driver) = builder.open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let subscribe = topic.subscribe("s\"\\é");
    let mut receive: Box<dyn FnMut() -> Option<Delivery>> = if let Some(kind) = pool {
        let mut worker = driver
            .run_until(subscribe.kind(kind).begin_shared())
            .unwrap();
        Box::new(move || worker.try_recv().unwrap())
    } else {
        let mut consumer = driver.run_until(subscribe.begin()).unwrap();
        Box::new(move || consumer.try_recv().unwrap())
    };
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let mut slow = BTreeSet::new();
    for number in 0..30_000 {
        if number % 12_000 == 0 {
            // A trace keeps five jobs of a subscription for each minute.
            while driver.run_once().items > 0 {}
            manual.set_ns(clock.now_ns() + 60_000 * MS);
        }
        for key in (0..if number % 500 == 0 { 500 } else { 0 }).map(u32::to_le_bytes) {
            producer
                .send_message(Message::new(b"job").key(&key))
                .unwrap();
        }
        let job = loop {
            match receive() {
                Some(job) => break job,
                None => driver.run_once(),
            };
        };
        // Two in a row, so that the second must not be charged for the first.
        if matches!(number % 6_000, 1_234 | 1_235) {
            slow.insert(job.position());
            for _ in 0..200 {
                while driver.run_once().items > 0 {}
                manual.set_ns(clock.now_ns() + 10 * MS);
            }
        }
        job.ack();
    }
    let trace = driver.run_until(engine.begin_trace()).unwrap().unwrap();
    let jobs = Vec::from_iter(trace.slow_messages().iter().filter(|it| it.is_job));
    assert_eq!(BTreeSet::from_iter(jobs.iter().map(|it| it.position)), slow);
    assert_eq!(jobs.len(), 10);
    let least_ms = if pool.is_some() { 2_000 } else { 1_850 };
    for job in jobs {
        assert!((least_ms..=2_000).contains(&(job.took_ns / MS)), "{job:?}");
        assert_eq!(
            (&*job.topic, job.attempt, job.cause()),
            ("t", 1, "slow job")
        );
    }
    assert!(
        trace
            .to_json()
            .contains(r#""subscription":"s\u0022\u005c\u00e9""#)
    );

    manual.set_ns(clock.now_ns() + 11 * 60_000 * MS);
    let later = driver.run_until(engine.begin_trace()).unwrap().unwrap();
    assert_eq!(later.slow_messages(), []);
}

#[test]
fn a_trace_names_every_slow_job_of_a_pool() {
    check_trace(Some(SubscriptionKind::Shared));
    check_trace(Some(SubscriptionKind::KeyShared));
}

#[test]
fn a_trace_names_the_messages_that_have_held_up_a_consumer() {
    check_trace(None);
}

/// These jobs are short, but wait for their delivery time, and then for the worker.
#[test]
fn a_trace_blames_no_job_for_its_wait() {
    for (jobs, idle_ms) in [(1, 0), (100, 2_000)] {
        let (clock, manual) = Clock::manual();
        let builder = Engine::in_memory().clock(clock.clone());
        let (engine, mut driver) = builder.flight_recorder(true).open_driven().unwrap();
        let topic = driver.run_until(engine.topic("t").begin()).unwrap();
        let mut worker = driver
            .run_until(topic.subscribe("s").begin_shared())
            .unwrap();
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        let mut wait = |ms: u64| {
            for _ in 0..ms / 10 {
                while driver.run_once().items > 0 {}
                manual.set_ns(clock.now_ns() + 10 * MS);
                manual.set_wall_ms(clock.wall_ms() + 10);
            }
        };
        for _ in 0..jobs {
            let job = Message::new(b"job").deliver_after(Duration::from_secs(3));
            producer.send_message(job).unwrap();
            wait(10);
        }
        wait(3_020 + idle_ms);
        let taken = Vec::from_iter(std::iter::from_fn(|| worker.try_recv().unwrap()));
        assert_eq!(taken.len(), jobs);
        wait(60);
        taken.into_iter().for_each(Delivery::ack);
        wait(60);
        let trace = driver.run_until(engine.begin_trace()).unwrap().unwrap();
        let long = Vec::from_iter(
            trace
                .slow_messages()
                .iter()
                .filter(|it| it.took_ns > 500 * MS),
        );
        assert_eq!(long.is_empty(), idle_ms == 0, "{long:?}");
        assert!(
            long.iter().all(|it| it.stage == Stage::PermitWait),
            "{long:?}"
        );
    }
}

/// Returns the failed attempts, dead letters, running jobs and whole seconds of the oldest due message.
fn series(f: &mut Fixture) -> [u64; 4] {
    f.run_briefly();
    let page = f
        .driver
        .run_until(f.engine.begin_metrics())
        .unwrap()
        .to_prometheus();
    [
        "failed_attempts_total",
        "dead_letters_total",
        "running_jobs",
        "oldest_due_age_seconds",
    ]
    .map(|name| {
        let prefix = format!(r#"pelton_subscription_{name}{{topic="t",subscription="s"}} "#);
        let value = page.lines().find_map(|it| it.strip_prefix(&prefix));
        value.expect(name).parse::<f64>().unwrap() as u64
    })
}

#[test]
fn explain_names_the_oldest_running_job() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut f = Fixture::new(durability);
        let pool = f.driver.run_until(f.topic.subscribe("s").begin_shared());
        let (mut workers, mut jobs) = (vec![pool.unwrap(); 2], Vec::new());
        let sent = f.send("ab");
        for worker in &mut workers {
            f.driver.run_for(Duration::from_secs(3));
            jobs.push(f.driver.run_until(worker.recv_async()).unwrap());
        }
        let oldest = |f: &mut Fixture| match f.why() {
            Why::JobRunning {
                position,
                age_ms,
                running,
                ..
            } => (position.unwrap(), age_ms.map(|it| it / 100), running),
            other => panic!("{other}"),
        };
        assert_eq!(oldest(&mut f), (sent[0], Some(30), 2));
        f.send("c");
        jobs.push(f.driver.run_until(workers[0].recv_async()).unwrap());
        assert_eq!(oldest(&mut f), (sent[0], None, 3), "its worker has gone on");
        jobs.into_iter().for_each(Delivery::ack);
        f.run_briefly();
        assert!(matches!(f.why(), Why::CaughtUp { .. }));
    }
}

#[test]
fn peek_and_the_series_follow_a_job_from_its_delay_to_its_dead_letter() {
    let mut f = Fixture::new(Durability::Synced);
    f.limit_attempts(2, 0);
    let pool = f.driver.run_until(f.topic.subscribe("s").begin_shared());
    let (mut worker, start_ms) = (pool.unwrap(), f.engine.clock().wall_ms());
    let [_, id] = [3_600, 10].map(|seconds| {
        let message = Message::new(b"job").deliver_after(Duration::from_secs(seconds));
        f.driver
            .run_until(f.producer.send_message(message).unwrap())
            .unwrap()
    });
    // The seconds at which the job has started and is due.
    let peek = |f: &mut Fixture| {
        let target = f.engine.control_target();
        let query = Query {
            count: 10,
            id: Some(id),
            ..Query::default()
        };
        let all = f
            .driver
            .run_until(backlogs(&target, "t", None, &query))
            .unwrap();
        let times = all[0]
            .messages
            .iter()
            .map(|it| [it.started_unix_ms, it.due_unix_ms]);
        Vec::from_iter(times.map(|it| it.map(|ms| Some((ms? - start_ms) / 1_000))))
    };
    f.driver.run_for(Duration::from_secs(5));
    assert_eq!(
        (series(&mut f), peek(&mut f)),
        ([0; 4], vec![[None, Some(10)]])
    );
    f.driver.run_for(Duration::from_secs(7));
    assert_eq!(series(&mut f), [0, 0, 0, 2]);
    let job = f.driver.run_until(worker.recv_async()).unwrap();
    f.driver.run_for(Duration::from_secs(3));
    assert_eq!(
        (series(&mut f), peek(&mut f)),
        ([0, 0, 1, 5], vec![[Some(12), None]])
    );
    job.nack_after(Duration::from_secs(4));
    assert_eq!(
        (series(&mut f), peek(&mut f)),
        ([1, 0, 0, 0], vec![[None, Some(19)]])
    );
    f.driver.run_until(worker.recv_async()).unwrap().nack();
    f.driver.run_for(Duration::from_secs(1));
    assert_eq!((series(&mut f), peek(&mut f)), ([2, 1, 0, 0], vec![]));
    assert_eq!(f.warnings(pelton::diagnostics::Warning::DeadLetter), 1);
}

#[test]
fn running_jobs_counts_no_job_whose_ack_the_shard_has_yet_to_collect() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut f = Fixture::new(durability);
        let pool = f.topic.subscribe("s").begin_shared();
        let mut worker = f.driver.run_until(pool).unwrap();
        for _ in 0..20 {
            let receipts = Vec::from_iter((0..250).map(|_| f.producer.send("j").unwrap()));
            receipts
                .into_iter()
                .for_each(|it| _ = f.driver.run_until(it));
        }
        let _running = f.driver.run_until(worker.recv_async()).unwrap();
        for _ in 0..40 {
            (0..100).for_each(|_| f.driver.run_until(worker.recv_async()).unwrap().ack());
            let mut all = f.driver.run_until(f.engine.begin_explain()).unwrap();
            for reason in all.remove(0).reasons {
                if let Why::JobRunning { running, .. } | Why::WorkersBusy { running, .. } =
                    reason.why
                {
                    assert_eq!(running, 1, "{reason:?}");
                }
            }
        }
    }
}

#[test]
fn running_jobs_stays_within_the_number_of_workers_in_a_stream() {
    let engine = crate::common::memory();
    let (topic, stop) = (
        engine.topic("t").open().unwrap(),
        pelton::workers::Stop::new(),
    );
    let workers = topic.workers("s").concurrency(4).open().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| workers.run(stop.clone(), |_| Ok::<(), String>(())).unwrap());
        let sending = scope.spawn(|| {
            let mut producer = topic.producer().open().unwrap();
            (0..200_000).for_each(|_| drop(producer.send("j").unwrap()));
        });
        let mut most = 0;
        while !sending.is_finished() {
            let page = engine.metrics().unwrap().to_prometheus();
            let line = page
                .lines()
                .find(|it| it.starts_with("pelton_subscription_running_jobs"));
            most = most.max(line.unwrap().rsplit(' ').next().unwrap().parse().unwrap());
        }
        stop.stop();
        assert!(most <= 4, "{most}");
    });
}
