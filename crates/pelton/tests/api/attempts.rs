//! Attempts across restarts, and jobs that crash the process.

use std::time::Duration;

use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::consumers::OnDrop;
use pelton::diagnostics::Why;
use pelton::stats::Counter;
use pelton::{DeadLetter, Delivery, Durability, Policy, SubscriptionKind};
use pelton_shard::broker::update;

use crate::common::{eventually, small};
use crate::first_message::FirstMessage;
use crate::fixture::{Fixture, letters};
use crate::snapshot::Stats;

const HOUR: Duration = Duration::from_secs(3_600);

#[test]
fn a_delay_and_its_count_survive_a_restart() {
    for restart in [Fixture::after_shutdown, Fixture::after_power_cut] {
        for (kind, others) in [(Shared, "ba"), (KeyShared, "b")] {
            let mut f = Fixture::new(Durability::Synced);
            let mut consumer = f.join(kind, |it| it);
            f.send("aba");
            f.next(&mut consumer).unwrap().nack_after(HOUR);
            f.driver.run_until(consumer.begin_flush_acks()).unwrap();
            let mut f = restart(restart(f));
            let mut consumer = f.join(kind, |it| it);
            f.driver.run_for(HOUR - Duration::from_secs(60));
            assert_eq!(f.read(&mut consumer), others);
            f.driver.run_for(Duration::from_secs(60));
            let again = f.next(&mut consumer).unwrap();
            assert_eq!((again.payload(), again.redelivery_count()), (&b"a"[..], 1));
        }
    }
}

#[test]
fn delays_survive_checkpoints_packs_a_move_and_a_backup() {
    let (dir, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let engine = small(dir.path())
        .shards(2)
        .log_bytes(1 << 20)
        .open()
        .unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").kind(Shared).open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    for _ in 0..3_000 {
        producer.send([0; 1_000]).unwrap();
    }
    (0..3_000).for_each(|_| consumer.recv().unwrap().nack_after(HOUR));
    consumer.flush_acks().unwrap();
    engine
        .move_topic("t", 1 - topic.shard() as u32, "test")
        .unwrap();
    for _ in 0..200 {
        producer.send([0; 20_000]).unwrap();
        consumer.recv().unwrap().ack();
    }
    consumer.flush_acks().unwrap();
    producer.send("new").unwrap().wait().unwrap();
    engine.backup(copy.path().join("b")).unwrap();

    let engine = small(&copy.path().join("b")).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").kind(Shared).open().unwrap();
    let first = consumer.recv().unwrap();
    assert_eq!(first.payload(), b"new");
    eventually(&engine, ("t", "s"), |it| it.backlog_messages == 3_001);
}

#[test]
fn nacks_add_up_across_restarts_and_a_seek_erases_them() {
    let mut f = Fixture::new(Durability::Synced);
    f.limit_attempts(0, 2);
    drop(f.join(Shared, |it| it));
    f.send("a");
    for (run, count) in [0, 1, 0, 1, 2].into_iter().enumerate() {
        let mut consumer = f.join(Shared, |it| it);
        let job = f.next(&mut consumer).unwrap();
        assert_eq!(job.redelivery_count(), count);
        job.nack();
        f.run_briefly();
        if run == 1 {
            f.seek(pelton::InitialPosition::Earliest);
        }
        f = f.after_shutdown();
    }
    assert_eq!(f.dead_letters(), "a");
}

/// Ends the last attempt at the job "a", and cuts the power once that is flushed. The topic is its own
/// dead-letter topic until then, so its copy cannot be stored.
fn cut_power_after_the_last_attempt(
    kind: SubscriptionKind,
    (max_deliveries, max_redeliver_count): (u32, u32),
    end: fn(Delivery),
) -> Fixture {
    let mut f = Fixture::new(Durability::Synced);
    f.set_policy(&update!(Policy {
        dead_letter: Some(DeadLetter {
            max_deliveries,
            max_redeliver_count,
            topic: Some("t".into()),
            ..DeadLetter::default()
        }),
        ..Policy::default()
    }));
    let mut consumer = f.join(kind, |it| it.window(1));
    f.send("a");
    while let Some(job) = f.next(&mut consumer) {
        end(job);
    }
    f.driver.run_until(consumer.begin_flush_acks()).unwrap();
    f.after_power_cut()
}

#[test]
fn a_job_gets_no_attempt_after_its_last_even_if_its_dead_letter_was_not_stored() {
    let (nack, reject) = (Delivery::nack as fn(_), Delivery::reject as fn(_));
    for (kind, limits, end) in [
        (Shared, (3, 0), nack),
        (Shared, (0, 2), nack),
        (KeyShared, (3, 0), nack),
        (Shared, (0, 0), reject),
        (Exclusive, (0, 0), reject),
    ] {
        let mut f = cut_power_after_the_last_attempt(kind, limits, end).after_power_cut();
        f.limit_attempts(limits.0, limits.1);
        f.send("b");
        let mut consumer = f.join(kind, |it| it);
        let next = f.next(&mut consumer).unwrap();
        assert_eq!(next.payload(), b"b", "{kind:?}, {limits:?}");
        assert_eq!(f.dead_letters(), "a");
    }
}

#[test]
fn a_job_whose_dead_letter_was_not_stored_gets_one_even_if_the_policy_is_removed() {
    let mut f = cut_power_after_the_last_attempt(Shared, (3, 0), Delivery::nack);
    f.set_policy(&Policy::default());
    let mut consumer = f.join(Shared, |it| it);
    assert!(f.next(&mut consumer).is_none());
    assert_eq!(f.dead_letters(), "a");
}

/// Works on the jobs with two consumers, each taking `time`. Returns true at the job "x".
fn crashes(
    f: &mut Fixture,
    kind: pelton::SubscriptionKind,
    time: Duration,
    done: &mut String,
) -> bool {
    let mut workers = [
        f.join(kind, |it| it.name("1")),
        f.join(kind, |it| it.name("2")),
    ];
    loop {
        let jobs = Vec::from_iter(workers.iter_mut().filter_map(|it| f.next(it)));
        f.driver.run_for(time);
        if letters(&jobs).contains('x') {
            return true;
        }
        if jobs.is_empty() && f.stats().backlog_messages == 0 {
            return false;
        }
        *done += &letters(&jobs);
        jobs.into_iter().for_each(|it| it.ack());
    }
}

#[test]
fn only_the_job_that_crashes_the_process_becomes_a_dead_letter() {
    for (durability, kind, limits, seconds, expected) in [
        (Durability::Synced, Shared, (2, 0), 0, 4),
        (Durability::Written, KeyShared, (2, 0), 0, 4),
        (Durability::Synced, Shared, (0, 2), 0, 5),
        // The first time alone is too short for this job.
        (Durability::Synced, Shared, (2, 0), 5, 5),
    ] {
        let mut f = Fixture::new(durability);
        f.limit_attempts(limits.0, limits.1);
        drop(f.join(kind, |it| it));
        f.send("abcxdefghi");
        let (mut f, mut done, mut count) = (f.after_shutdown(), String::new(), 0);
        while crashes(&mut f, kind, Duration::from_secs(seconds), &mut done) {
            (f, count) = (f.after_kill(), count + 1);
            assert!(count <= expected);
        }
        assert_eq!((f.dead_letters().as_str(), count), ("x", expected));
        assert!("abcdefghi".chars().all(|it| done.contains(it)), "{done}");
    }
}

#[test]
fn the_search_survives_what_a_program_does_between_crashes() {
    let look = |mut f: Fixture| {
        drop(f.join(Exclusive, |it| it));
        f
    };
    let seek = |mut f: Fixture| {
        f.seek(pelton::InitialPosition::Earliest);
        f
    };
    let prefetch = |mut f: Fixture| {
        let mut consumer = f.join(Shared, |it| it);
        assert!(consumer.try_recv().unwrap().is_none());
        f.run_briefly();
        f
    };
    let twice = |f: Fixture| f.after_shutdown().after_shutdown();
    let all: [fn(Fixture) -> Fixture; 5] = [Fixture::after_shutdown, twice, look, seek, prefetch];
    for (case, between) in all.into_iter().enumerate() {
        for jobs in ["x", "abxc"] {
            let mut f = Fixture::new(Durability::Synced);
            f.limit_attempts(2, 0);
            drop(f.join(Shared, |it| it));
            f.send(jobs);
            let (mut f, mut count) = (f.after_shutdown(), 0);
            while crashes(&mut f, Shared, Duration::ZERO, &mut String::new()) {
                (f, count) = (between(f.after_kill()), count + 1);
                assert!(count <= 4, "case {case} with {jobs}");
            }
            assert_eq!(f.dead_letters(), "x");
        }
    }
}

#[test]
fn a_job_that_is_not_due_does_not_keep_the_search_alive() {
    let mut f = Fixture::new(Durability::Synced);
    f.limit_attempts(2, 0);
    drop(f.join(Shared, |it| it));
    let scheduled = pelton::Message::from("s").deliver_after(HOUR);
    f.producer.send_message(scheduled).unwrap();
    f.send("a");
    let mut f = f.after_kill();
    let mut consumer = f.join(Shared, |it| it);
    f.next(&mut consumer).unwrap().ack();
    assert!(f.next(&mut consumer).is_none());
    drop(consumer);
    f.send("b");
    let mut f = f.after_shutdown();
    let mut consumer = f.join(Shared, |it| it);
    f.run_briefly();
    // During a search, it would have prefetched nothing.
    assert_eq!(consumer.try_recv().unwrap().unwrap().payload(), b"b");
}

/// Returns how many jobs a worker completes that takes up to 500 in each of 40 polls.
fn jobs_of_a_poller(restart: fn(Fixture) -> Fixture, pause: Duration) -> usize {
    let mut f = Fixture::new(Durability::Synced);
    f.limit_attempts(3, 0);
    drop(f.join(Shared, |it| it));
    for _ in 0..40 {
        let receipts = (0..500).map(|_| f.producer.try_send("j").unwrap());
        let last = receipts.reduce(|_, it| it).unwrap();
        f.driver.run_until(last).unwrap();
    }
    let mut f = restart(f);
    let mut consumer = f.join(Shared, |it| it);
    let poll = |_| {
        f.driver.run_for(pause);
        let jobs = std::iter::from_fn(|| consumer.try_recv().unwrap());
        jobs.take(500).map(Delivery::ack).count()
    };
    (0..40).map(poll).sum()
}

#[test]
fn a_kill_leaves_a_polling_worker_much_of_its_rate() {
    for pause in [20, 1_000].map(Duration::from_millis) {
        let [usual, searching] =
            [Fixture::after_shutdown, Fixture::after_kill].map(|it| jobs_of_a_poller(it, pause));
        println!("{pause:?}: {searching} of {usual}");
        assert!(usual >= 15_000 && searching > usual / 4);
    }
}

#[test]
fn slow_jobs_stay_in_small_groups() {
    let mut f = Fixture::new(Durability::Synced);
    f.limit_attempts(3, 0);
    drop(f.join(Shared, |it| it));
    f.send(&"j".repeat(40));
    let mut f = f.after_kill();
    let mut consumer = f.join(Shared, |it| it);
    for _ in 0..20 {
        let job = f.next(&mut consumer).unwrap();
        assert_eq!(f.stats().unacked_messages, 1);
        job.ack();
    }
}

#[test]
fn prefetched_jobs_use_no_attempts() {
    for restart in [Fixture::after_shutdown, Fixture::after_kill] {
        let mut f = Fixture::new(Durability::Synced);
        f.limit_attempts(1, 0);
        for _ in 0..6 {
            let consumer = f.join(Shared, |it| it);
            f.send("a");
            f.run_briefly();
            drop(consumer);
            f = restart(f);
        }
        let mut consumer = f.join(Shared, |it| it);
        f.next(&mut consumer).unwrap().keep();
        drop(consumer);
        assert_eq!(f.dead_letters(), "a");
    }
}

#[test]
fn a_suspect_that_is_kept_delays_other_suspects_only_briefly() {
    let mut f = Fixture::new(Durability::Synced);
    f.limit_attempts(2, 0);
    drop(f.join(Shared, |it| it));
    let first = f.send("ab")[0];
    let mut f = f.after_kill();
    let mut consumer = f.join(Shared, |it| it);
    (0..2).for_each(|_| f.next(&mut consumer).unwrap().keep());
    let mut f = f.after_kill();
    let mut consumer = f.join(Shared, |it| it);
    f.next(&mut consumer).unwrap().keep();
    assert!(f.next(&mut consumer).is_none());
    assert!(matches!(f.why(), Why::CrashRecovery { suspect, .. } if suspect == Some(first)));
    f.driver.run_for(Duration::from_secs(1));
    assert_eq!(f.read(&mut consumer), "b");
}

#[test]
fn a_stale_delivery_does_not_touch_the_next_attempt() {
    let endings = [
        drop,
        pelton::Delivery::nack,
        pelton::Delivery::release,
        pelton::Delivery::reject,
    ];
    for durability in [Durability::Memory, Durability::Synced] {
        for (kind, end) in [Shared, KeyShared, Exclusive]
            .into_iter()
            .flat_map(|it| endings.map(|end| (it, end)))
        {
            let mut f = Fixture::new(durability);
            f.limit_attempts(0, 1);
            let mut consumer = f.join(kind, |it| it.on_drop(OnDrop::Nack));
            f.send("a");
            let stale = f.next(&mut consumer).unwrap();
            consumer.redeliver_unacked();
            let current = f.next(&mut consumer).unwrap();
            end(stale);
            assert!(f.next(&mut consumer).is_none());
            assert_eq!(f.stats().backlog_messages, 1);
            current.ack();
            assert_eq!(f.dead_letters(), "");
        }
    }
}

#[test]
fn a_shutdown_stores_the_last_nack_and_its_dead_letter() {
    // The dead-letter topic is on the source's shard in one of these, and on the other one in the other.
    for shard in [0, 1] {
        let dir = tempfile::tempdir().unwrap();
        let open = || small(dir.path()).shards(2).open().unwrap();
        for count in 0..4 {
            let engine = open();
            let topic = engine.topic("t").open().unwrap();
            let mut consumer = topic.subscribe("s").kind(Shared).open().unwrap();
            if count == 0 {
                if topic.shard() as u32 != shard {
                    engine.move_topic("t", shard, "test").unwrap();
                }
                let limit = pelton::DeadLetter {
                    max_redeliver_count: 3,
                    ..Default::default()
                };
                topic
                    .update_policy(|it| it.dead_letter = Some(limit.clone()))
                    .unwrap();
                topic
                    .producer()
                    .open()
                    .unwrap()
                    .send("job")
                    .unwrap()
                    .wait()
                    .unwrap();
            }
            let job = consumer.recv().unwrap();
            assert_eq!(job.redelivery_count(), count);
            job.nack();
            drop(consumer);
            assert!(engine.shutdown(HOUR).clean);
        }
        let engine = open();
        eventually(&engine, ("t", "s"), |it| it.backlog_messages == 0);
        eventually(&engine, ("t-s-DLQ", "dlq"), |it| it.backlog_messages == 1);
    }
}

/// Returns the commits that it takes to receive 20 stored jobs, and then those to ack them. The log syncs
/// only what it has committed.
fn commits_of_deliveries(durability: Durability, has_policy: bool) -> [u64; 2] {
    let mut f = Fixture::new(durability);
    if has_policy {
        f.limit_attempts(3, 2);
    }
    let mut consumer = f.join(Shared, |it| it.window(1));
    f.send("abcdefghijklmnopqrst");
    // Returns the commits since its last call.
    let mut earlier = 0;
    let mut commits = |f: &mut Fixture| {
        // This is long enough for records that are stored lazily.
        f.driver.run_for(Duration::from_secs(5));
        let stats = f.driver.run_until(f.engine.begin_stats()).unwrap();
        let total = stats.merged().counters.get(Counter::Commits);
        total - std::mem::replace(&mut earlier, total)
    };
    assert!(commits(&mut f) >= 20);
    let jobs = Vec::from_iter(std::iter::from_fn(|| f.next(&mut consumer)));
    assert_eq!(jobs.len(), 20);
    let received = commits(&mut f);
    jobs.into_iter().for_each(Delivery::ack);
    [received, commits(&mut f)]
}

#[test]
fn a_dead_letter_policy_adds_no_sync_to_a_delivery() {
    for durability in [Durability::Written, Durability::Synced] {
        let [receives, acks] = commits_of_deliveries(durability, true);
        assert!(receives == 0 && acks > 0, "{receives}, {acks}");
        assert_eq!([receives, acks], commits_of_deliveries(durability, false));
    }
}
