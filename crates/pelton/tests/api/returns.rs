//! Returning dead letters to their source.

use std::task::{Context, Waker};
use std::time::Duration;

use pelton::Durability::{Memory, Synced, Written};
use pelton::SubscriptionKind::Shared;
use pelton::policy::Letters;
use pelton::{Consumer, DeadLetter, Delivery, Durability, Engine, Policy, Topic, Verdict};
use pelton_shard::broker::update;

use crate::common::{LONG, eventually, small};
use crate::fixture::{Fixture, letters};
use crate::snapshot::Stats;
use crate::volume::volume;

fn policy() -> Policy {
    let dead_letter = Some(DeadLetter {
        max_redeliver_count: 1,
        ..DeadLetter::default()
    });
    update!(Policy {
        dead_letter,
        ..Policy::default()
    })
}

fn subscribe(fixture: &mut Fixture, topic: &Topic, name: &str) -> Consumer {
    let builder = topic
        .subscribe(name)
        .on_drop(pelton::consumers::OnDrop::Keep);
    fixture.driver.run_until(builder.begin()).unwrap()
}

fn dead_topic(fixture: &mut Fixture) -> Topic {
    let dead = fixture
        .engine
        .topic("t-s-DLQ")
        .durability(fixture.topic.durability());
    fixture.driver.run_until(dead.begin()).unwrap()
}

/// Makes dead letters of "a", "b" and the batch "cd". The subscription "other" has acked none of them.
fn with_letters(durability: Durability) -> (Fixture, Topic) {
    let mut fixture = Fixture::new(durability);
    fixture.set_policy(&policy());
    let (mut worker, topic) = (fixture.join(Shared, |it| it), fixture.topic.clone());
    subscribe(&mut fixture, &topic, "other");
    fixture.send("ab");
    fixture.send_batch("cd");
    for _ in 0..2 {
        fixture
            .take(&mut worker)
            .into_iter()
            .for_each(Delivery::nack);
    }
    fixture.driver.run_for(Duration::from_secs(1));
    let dead = dead_topic(&mut fixture);
    (fixture, dead)
}

fn send_back(
    fixture: &mut Fixture,
    dead: &Topic,
    which: Letters<'_>,
) -> Result<u64, pelton::Error> {
    fixture
        .driver
        .run_until(dead.begin_return_dead_letters("dlq", which))
}

fn backlog(fixture: &mut Fixture, topic: &Topic, name: &str) -> String {
    let mut consumer = subscribe(fixture, topic, name);
    fixture.read(&mut consumer)
}

#[test]
fn a_kill_during_a_return_gives_other_subscriptions_no_copy() {
    // The copies fill more than a segment, so they need several commits.
    const LETTERS: u64 = 70;
    let ends_within = |durability, turns| {
        let mut fixture = Fixture::new(durability);
        fixture.set_policy(&policy());
        let (mut worker, topic) = (fixture.join(Shared, |it| it), fixture.topic.clone());
        subscribe(&mut fixture, &topic, "other");
        for _ in 0..LETTERS {
            let receipt = fixture.producer.send([0; 20_000]).unwrap();
            fixture.driver.run_until(receipt).unwrap();
            fixture.next(&mut worker).unwrap().reject();
        }
        fixture.driver.run_for(Duration::from_secs(1));
        drop(worker);
        let dead = dead_topic(&mut fixture);
        let mut returning = dead.begin_return_dead_letters("dlq", Letters::All);
        let has_ended = (0..turns).any(|_| {
            // The simulated disk makes progress only while the engine sleeps.
            fixture.driver.park(Duration::from_millis(10));
            fixture.driver.run_once();
            returning.try_take().map(Result::unwrap).is_some()
        });
        let mut fixture = fixture.after_kill();
        let stats = fixture.driver.run_until(fixture.engine.begin_stats());
        let stats = stats.unwrap();
        let other = stats.subscription("t", "other").unwrap();
        assert_eq!(
            other.backlog_messages, LETTERS,
            "{durability:?} after {turns} turns"
        );
        has_ended
    };
    for durability in [Written, Synced] {
        let mut kills = (0..200).step_by(volume(3, 1));
        assert!(kills.any(|turns| ends_within(durability, turns)));
    }
}

#[test]
fn letters_return_with_fresh_attempts_to_their_own_subscription() {
    for durability in [Memory, Written, Synced] {
        let (mut fixture, dead) = with_letters(durability);
        let mut inspector = subscribe(&mut fixture, &dead, "dlq");
        let second = [fixture.take(&mut inspector)[1].position()];
        assert_eq!(send_back(&mut fixture, &dead, Letters::At(&[])), Ok(0));
        assert_eq!(send_back(&mut fixture, &dead, Letters::At(&second)), Ok(1));
        let again = send_back(&mut fixture, &dead, Letters::At(&second));
        assert!(
            again
                .unwrap_err()
                .to_string()
                .contains("not in the backlog")
        );
        assert_eq!(send_back(&mut fixture, &dead, Letters::All), Ok(2));
        assert_eq!(send_back(&mut fixture, &dead, Letters::All), Ok(0));
        fixture.send("e");
        let (mut worker, topic) = (fixture.join(Shared, |it| it), fixture.topic.clone());
        let jobs = fixture.take(&mut worker);
        assert_eq!(letters(&jobs), "bacde");
        for job in jobs[..3].iter().map(Delivery::entry) {
            assert_eq!(job.redelivery_count(), 0);
            assert!(job.properties().eq([("PELTON_RETURNED_TO", "s")]));
        }
        assert_eq!(backlog(&mut fixture, &topic, "other"), "abcde");
    }
}

#[test]
fn acked_messages_of_a_batch_do_not_return() {
    let (mut fixture, dead) = with_letters(Memory);
    let mut inspector = subscribe(&mut fixture, &dead, "dlq");
    fixture.run_briefly();
    (0..3).for_each(|_| inspector.try_recv_message().unwrap().unwrap().ack());
    drop(inspector);
    assert_eq!(send_back(&mut fixture, &dead, Letters::All), Ok(1));
    let topic = fixture.topic.clone();
    assert_eq!(backlog(&mut fixture, &topic, "s"), "d");
}

#[test]
fn a_power_cut_at_any_time_loses_no_letter() {
    for steps in 0.. {
        let (mut fixture, dead) = with_letters(Synced);
        let mut call = Box::pin(dead.begin_return_dead_letters("dlq", Letters::All));
        let is_done = (0..steps).any(|_| {
            fixture.driver.run_for(Duration::from_micros(100));
            call.as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_ready()
        });
        let mut fixture = fixture.after_power_cut();
        let (dead, topic) = (dead_topic(&mut fixture), fixture.topic.clone());
        let jobs = backlog(&mut fixture, &topic, "s");
        let left = backlog(&mut fixture, &dead, "dlq");
        assert!(jobs == "abcd" || left == "abcd", "{steps}: {jobs}, {left}");
        assert_eq!(backlog(&mut fixture, &topic, "other"), "abcd");
        if is_done {
            return assert_eq!(left, "");
        }
    }
}

#[test]
fn a_letter_that_cannot_return_stays_and_the_error_says_why() {
    let (mut fixture, dead) = with_letters(Synced);
    let topic = fixture.topic.clone();
    let (plain, sender) = fixture.destination("plain-DLQ", Synced);
    let sent = sender.send("no letter").unwrap();
    fixture.driver.run_until(sent).unwrap();
    let mut refusal = |topic: &Topic, name| {
        let call = topic.begin_return_dead_letters(name, Letters::All);
        fixture.driver.run_until(call).unwrap_err().to_string()
    };
    assert!(refusal(&dead, "typo").contains("typo"));
    assert!(refusal(&plain, "s").contains("no source"));
    let _terminate = topic.begin_terminate();
    let text = refusal(&dead, "dlq");
    assert!(
        text.contains("3 of 3") && text.contains("terminated"),
        "{text}"
    );
    let _unsubscribe = topic.begin_unsubscribe("s");
    assert!(refusal(&dead, "dlq").contains("subscription \"s\""));
    assert_eq!(backlog(&mut fixture, &dead, "dlq"), "abcd");
}

#[test]
fn letters_on_disk_return_once_to_their_partitions_although_they_fail_again() {
    const EACH: u64 = 700;
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        let engine = small(dir.path()).shards(2).open().unwrap();
        let topic = engine.topic("t").open_partitioned(3).unwrap();
        topic.update_policy(|it| *it = policy()).unwrap();
        let reject = |it: &Topic| {
            it.subscribe("s")
                .kind(Shared)
                .handler(|_| Verdict::Reject)
                .unwrap()
        };
        let guards = Vec::from_iter(topic.partitions().iter().map(reject));
        (engine, topic, guards)
    };
    let await_letters = |engine: &Engine, partition: &Topic| {
        eventually(engine, (partition.name(), "s"), |it| {
            it.dead_lettered_messages == EACH
        });
    };
    let (engine, topic, _guards) = open();
    for partition in topic.partitions() {
        let mut producer = partition.producer().open().unwrap();
        (0..EACH).for_each(|_| drop(producer.send("job").unwrap()));
        await_letters(&engine, partition);
    }
    assert!(engine.shutdown(LONG).clean);
    let (engine, topic, _guards) = open();
    let dead = engine.topic("t-s-DLQ").open().unwrap();
    assert_eq!(dead.return_dead_letters("dlq", Letters::All), Ok(3 * EACH));
    topic
        .partitions()
        .iter()
        .for_each(|it| await_letters(&engine, it));
}

#[test]
fn a_subscription_that_could_skip_letters_gets_none() {
    for is_lossy in [true, false] {
        let (mut fixture, dead) = with_letters(Durability::Synced);
        let before = backlog(&mut fixture, &dead, "dlq");
        match is_lossy {
            true => drop(fixture.join(pelton::SubscriptionKind::Shared, |it| it.keep_newest(1))),
            false => fixture
                .driver
                .run_until(fixture.topic.begin_set_compaction(true))
                .unwrap(),
        }
        let error = send_back(&mut fixture, &dead, Letters::All).unwrap_err();
        assert!(error.to_string().contains("could skip"), "{error}");
        assert_eq!(backlog(&mut fixture, &dead, "dlq"), before);
    }
}
