//! The search for a job that crashes the process, beside jobs that are sound.

use std::time::Duration;

use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::consumers::OnDrop;
use pelton::{Consumer, Durability, Message, SubscriptionKind};

use crate::fixture::{Fixture, letters};

const SECOND: Duration = Duration::from_secs(1);

/// Opens a consumer of another topic, whose jobs have two attempts.
fn tenant(f: &mut Fixture, name: &str) -> Consumer {
    let topic = f.driver.run_until(f.engine.topic(name).begin()).unwrap();
    let subscribe = topic.subscribe("s").kind(Shared).attempts(2);
    (f.driver.run_until(subscribe.on_drop(OnDrop::Keep).begin())).unwrap()
}

/// Gives each of these topics a job.
fn with_tenants(names: &[&str]) -> Fixture {
    let mut f = Fixture::new(Durability::Synced);
    for name in names {
        let (_, sender) = f.destination(name, Durability::Synced);
        (f.driver.run_until(sender.store_async(*name))).unwrap();
    }
    f
}

/// Starts the next job of each topic, and never ends it. Returns the consumers.
fn hang(f: &mut Fixture, names: &[&str]) -> Vec<Consumer> {
    let start = |name: &&str| {
        let mut consumer = tenant(f, name);
        drop(f.next(&mut consumer));
        consumer
    };
    names.iter().map(start).collect()
}

fn join(f: &mut Fixture, kind: SubscriptionKind) -> Consumer {
    f.join(kind, |it| it.attempts(5).redelivery_backoff(SECOND, SECOND))
}

fn explanation(f: &mut Fixture) -> String {
    let all = f.driver.run_until(f.engine.begin_explain()).unwrap();
    let own = all.into_iter().find(|it| it.topic == "t").unwrap();
    Vec::from_iter(own.reasons.iter().map(|it| it.why.to_string())).join("; ")
}

#[test]
fn a_healthy_subscription_does_not_wait_for_the_suspects_of_other_topics() {
    let names = ["a", "b", "c"];
    let mut f = with_tenants(&names);
    drop(join(&mut f, Shared));
    f.send("hh");
    for kills in 1..7 {
        f = f.after_kill();
        let _hanging = hang(&mut f, &names);
        let mut healthy = join(&mut f, Shared);
        for _ in 0..2 {
            let job = f.next(&mut healthy);
            job.unwrap_or_else(|| panic!("after {kills} kills")).ack();
        }
        f.driver.run_for(3 * SECOND);
        drop(healthy);
        f.run_briefly();
        f.send("hh");
    }
}

#[test]
fn jobs_pass_a_suspect_that_waits_unless_they_must_follow_it() {
    for (kind, passing, rest) in [
        (Shared, "bxc", "x"),
        (KeyShared, "bc", "xx"),
        (Exclusive, "", "xbxc"),
    ] {
        let mut f = with_tenants(&["a"]);
        drop(join(&mut f, kind));
        f.send("x");
        f = f.after_kill();
        let _running = (hang(&mut f, &["a"]), {
            let mut consumer = join(&mut f, kind);
            f.next(&mut consumer).unwrap().keep();
            consumer
        });
        f = f.after_kill();
        f.send("bxc");
        let mut other = tenant(&mut f, "a");
        let alone = f.next(&mut other).unwrap();
        let mut consumer = join(&mut f, kind);
        let mut work = |f: &mut Fixture| {
            let jobs = Vec::from_iter(std::iter::from_fn(|| f.next(&mut consumer)));
            let started = letters(&jobs);
            jobs.into_iter().for_each(|it| it.ack());
            started
        };
        assert_eq!(work(&mut f), passing, "{kind:?}");
        let (text, at) = (explanation(&mut f), alone.position());
        let job = format!(r#"wait for entry {at} of subscription "s" of topic "a""#);
        assert!(text.contains(&job) && !text.contains("caught up"), "{text}");
        alone.ack();
        assert_eq!(work(&mut f), rest, "{kind:?}");
    }
}

#[test]
fn a_key_passes_the_suspect_of_its_own_pool() {
    let open = |f: &mut Fixture| {
        let subscribe = f.topic.subscribe("s").attempts(5).on_drop(OnDrop::Keep);
        (f.driver
            .run_until(subscribe.key_concurrency(1).begin_shared()))
        .unwrap()
    };
    let mut f = Fixture::new(Durability::Synced);
    drop(open(&mut f));
    f.send("xy");
    f = f.after_kill();
    for expected in ["xy", "xa"] {
        let mut pool = open(&mut f);
        f.run_briefly();
        let first = f.driver.run_until(pool.recv_async()).unwrap();
        if expected == "xa" {
            f.send("a");
        }
        let second = f.driver.run_until(pool.recv_async()).unwrap();
        let jobs = [first, second];
        assert_eq!(letters(&jobs), expected);
        f = f.after_kill();
    }
}

#[test]
fn a_suspect_that_waits_behind_delayed_ones_keeps_its_age() {
    let mut f = Fixture::new(Durability::Synced);
    drop(join(&mut f, Shared));
    for letter in [b"a", b"b"] {
        let message = Message::new(letter).deliver_after(10 * SECOND);
        let receipt = f.producer.send_message(message).unwrap();
        f.driver.run_until(receipt).unwrap();
    }
    f.send("c");
    f.driver.run_for(11 * SECOND);
    f = f.after_kill();
    let mut consumer = join(&mut f, Shared);
    assert_eq!(f.take(&mut consumer).len(), 3);
    f = f.after_kill();
    let mut consumer = join(&mut f, Shared);
    assert_eq!(f.read(&mut consumer), "a");
    assert!(f.stats().oldest_due_age_ms >= 11_000);
}

#[test]
fn a_crash_beside_another_suspect_counts_against_neither() {
    let names = ["killer", "sound"];
    let mut f = with_tenants(&names).after_kill();
    // The killer outlasts its time alone twice, and the sound job starts just before each crash.
    for seconds in [1, 1, 15] {
        let mut consumers = hang(&mut f, &names[..1]);
        f.driver.run_for(seconds * SECOND);
        consumers.push(tenant(&mut f, "sound"));
        let job = f.next(&mut consumers[1]).unwrap();
        assert_eq!(job.redelivery_count(), 0);
        job.keep();
        f = f.after_kill();
    }
    let mut sound = tenant(&mut f, "sound");
    assert_eq!(f.next(&mut sound).unwrap().redelivery_count(), 0);
}

#[test]
fn a_job_that_crashes_becomes_a_dead_letter_beside_a_suspect_that_never_ends() {
    let mut f = with_tenants(&["hangs"]);
    f.limit_attempts(2, 0);
    drop(f.join(Shared, |it| it));
    f.send("x");
    let (mut f, mut crashes) = (f.after_kill(), 1);
    loop {
        let _hanging = hang(&mut f, &["hangs"]);
        // Until the time of the other suspect is over, this one could only wait.
        f.driver.run_for(3_600 * SECOND);
        let mut consumer = f.join(Shared, |it| it);
        if f.next(&mut consumer).is_none() {
            break;
        }
        (f, crashes) = (f.after_kill(), crashes + 1);
        assert!(crashes <= 7);
    }
    assert_eq!(f.dead_letters(), "x");
}
