//! Dead letters that are listed, returned and discarded through the subscription that gave them up.

use pelton::Durability::{Memory, Synced, Written};
use pelton::SubscriptionKind::Shared;
use pelton::consumers::Jobs;
use pelton::error::ErrorKind;
use pelton::policy::{Letters, Retention};
use pelton::{DeadLetter, Delivery, InitialPosition, Message, Position, Topic};

use crate::fixture::Fixture;

/// Sends each letter with itself as its key, and rejects it. It does not wait for the dead letter.
fn give_up(fixture: &mut Fixture, (topic, subscription): (&Topic, &str), letters: &str) {
    let consumer = topic.subscribe(subscription).kind(Shared).begin();
    let mut consumer = fixture.driver.run_until(consumer).unwrap();
    let sender = fixture.driver.run_until(topic.sender().begin()).unwrap();
    for letter in letters.as_bytes().chunks(1) {
        let sent = sender.send(Message::new(letter).key(letter)).unwrap();
        fixture.driver.run_until(sent).unwrap();
    }
    let all = fixture.take(&mut consumer);
    all.into_iter().for_each(Delivery::reject);
}

/// Reads pages of two, and returns the letters with their positions.
fn list(fixture: &mut Fixture, (topic, name): (&Topic, &str)) -> (String, Vec<Position>) {
    let (mut all, mut from) = (Vec::new(), None);
    loop {
        let page = topic.begin_peek_dead_letters(name, Jobs::All, from, 2);
        let page = fixture.driver.run_until(page).unwrap();
        all.extend(page.messages);
        from = page.next;
        if from.is_none() {
            let letters = all
                .iter()
                .map(|it| (char::from(it.payload[0]), it.position));
            return letters.unzip();
        }
    }
}

fn open(fixture: &mut Fixture, name: &str) -> Topic {
    let durability = fixture.topic.durability();
    let topic = fixture.engine.topic(name).durability(durability).begin();
    fixture.driver.run_until(topic).unwrap()
}

#[test]
fn a_list_has_the_letters_that_were_given_up_and_are_still_there() {
    for durability in [Memory, Written, Synced] {
        let mut fixture = Fixture::new(durability);
        let topic = fixture.topic.clone();
        let source = (&topic, "s");
        give_up(&mut fixture, source, "");
        assert_eq!(list(&mut fixture, source).0, "");
        give_up(&mut fixture, source, "abacd");
        let (letters, positions) = list(&mut fixture, source);
        assert_eq!(letters, "abacd");

        let returned = topic.begin_return_dead_letters("s", Letters::key("a"));
        assert_eq!(fixture.driver.run_until(returned), Ok(2));
        let discarded = topic.begin_discard_dead_letters("s", Letters::At(&positions[3..4]));
        assert_eq!(fixture.driver.run_until(discarded), Ok(1));
        assert_eq!(list(&mut fixture, source).0, "bd");

        let stale = topic.begin_discard_dead_letters("s", Letters::At(&positions[..2]));
        let text = fixture.driver.run_until(stale).unwrap_err().to_string();
        assert!(
            text.contains("discarding") && text.contains("1 of 2"),
            "{text}"
        );
        if durability == Synced {
            fixture = fixture.after_power_cut();
        }
        let topic = fixture.topic.clone();
        assert_eq!(list(&mut fixture, (&topic, "s")).0, "d");
        let mut worker = fixture.join(Shared, |it| it);
        assert_eq!(fixture.read(&mut worker), "aa");
    }
}

#[test]
fn a_subscription_that_does_not_exist_is_an_error() {
    let mut fixture = Fixture::new(Memory);
    let call = (fixture.topic).begin_discard_dead_letters("typo", Letters::All);
    let error = fixture.driver.run_until(call).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
    assert!(error.to_string().contains("typo"), "{error}");
}

#[test]
fn a_discard_leaves_the_live_messages_of_a_dead_letter_topic() {
    let mut fixture = Fixture::new(Memory);
    let (source, dead) = (fixture.topic.clone(), open(&mut fixture, "t-s-DLQ"));
    give_up(&mut fixture, (&source, "s"), "a");
    fixture.run_briefly();
    let sender = fixture.driver.run_until(dead.sender().begin()).unwrap();
    let sent = sender.send("live").unwrap();
    fixture.driver.run_until(sent).unwrap();
    let discarded = dead.begin_discard_dead_letters("dlq", Letters::All);
    let text = fixture.driver.run_until(discarded).unwrap_err().to_string();
    assert!(
        text.contains("1 of 2") && text.contains("no source"),
        "{text}"
    );
    assert_eq!(list(&mut fixture, (&dead, "dlq")).0, "l");
}

#[test]
fn a_return_of_all_takes_every_letter_that_the_backlog_counts() {
    let mut fixture = Fixture::new(Synced);
    let (topic, dead) = (fixture.topic.clone(), open(&mut fixture, "t-s-DLQ"));
    give_up(&mut fixture, (&topic, "s"), "a");
    fixture.run_briefly();
    give_up(&mut fixture, (&topic, "s"), "b");
    // The simulated disk makes progress only while the engine sleeps, so the second letter is not synced.
    let backlog = |fixture: &mut Fixture| {
        let mut rows = dead.begin_subscriptions();
        loop {
            fixture.driver.run_once();
            if let Some(rows) = rows.try_take() {
                return rows.unwrap()[0].backlog_messages;
            }
        }
    };
    assert!((0..100).any(|_| backlog(&mut fixture) == 2));
    let returned = dead.begin_return_dead_letters("dlq", Letters::All);
    assert_eq!(fixture.driver.run_until(returned), Ok(2));
}

#[test]
fn two_subscriptions_with_one_default_name_get_separate_topics() {
    for durability in [Memory, Synced] {
        let mut fixture = Fixture::new(durability);
        // The program has created the topic, so the first letter only has to record its owner.
        open(&mut fixture, "acme-eu-billing-DLQ");
        for (first, second) in [("a", "x"), ("bc", "yz")] {
            let (acme, eu) = (open(&mut fixture, "acme"), open(&mut fixture, "acme-eu"));
            let mut sources = [((&acme, "eu-billing"), first), ((&eu, "billing"), second)];
            if first != "a" {
                sources.reverse();
            }
            for (source, letters) in sources {
                give_up(&mut fixture, source, letters);
                fixture.run_briefly();
            }
            if durability == Synced {
                fixture = fixture.after_shutdown();
            }
        }
        let [acme, eu, dead] =
            ["acme", "acme-eu", "acme-eu-billing-DLQ"].map(|it| open(&mut fixture, it));
        assert_eq!(list(&mut fixture, (&dead, "dlq")).0, "abc");
        assert_eq!(list(&mut fixture, (&acme, "eu-billing")).0, "abc");
        assert_eq!(list(&mut fixture, (&eu, "billing")).0, "xyz");
    }
}

#[test]
fn each_source_has_its_own_letters_in_a_named_topic_and_in_its_earlier_one() {
    let mut fixture = Fixture::new(Synced);
    let (topic, other) = (fixture.topic.clone(), open(&mut fixture, "other"));
    give_up(&mut fixture, (&topic, "s"), "a");
    fixture.run_briefly();
    for it in [&topic, &other] {
        let named = it.update_policy_async(|policy| {
            policy.dead_letter = Some(DeadLetter {
                topic: Some("failures".into()),
                ..DeadLetter::default()
            });
        });
        fixture.driver.run_until(named).unwrap();
    }
    give_up(&mut fixture, (&topic, "s"), "bc");
    give_up(&mut fixture, (&other, "s"), "b");
    assert_eq!(list(&mut fixture, (&topic, "s")).0, "abc");
    let discarded = topic.begin_discard_dead_letters("s", Letters::All);
    assert_eq!(fixture.driver.run_until(discarded), Ok(3));
    let failures = open(&mut fixture, "failures");
    assert_eq!(list(&mut fixture, (&failures, "dlq")).0, "b");
}

/// Makes the fixture's topic keep its acked messages, and returns it.
fn retain(fixture: &mut Fixture) -> Topic {
    let topic = fixture.topic.clone();
    let retained = topic.update_policy_async(|it| {
        it.retention = Retention {
            retention_time_in_minutes: 60,
            retention_size_in_mb: 100,
        }
    });
    fixture.driver.run_until(retained).unwrap();
    topic
}

#[test]
fn a_replay_has_no_letter_that_was_returned_to_another_subscription() {
    for durability in [Memory, Synced] {
        let mut fixture = Fixture::new(durability);
        let topic = retain(&mut fixture);
        let mut worker = fixture.join(Shared, |it| it);
        give_up(&mut fixture, (&topic, "a"), "012");
        // The letter of a returned letter must be found too.
        for _ in 0..2 {
            let returned = topic.begin_return_dead_letters("a", Letters::key("1"));
            assert_eq!(fixture.driver.run_until(returned), Ok(1));
            give_up(&mut fixture, (&topic, "a"), "");
        }
        fixture.seek(InitialPosition::Earliest);
        assert_eq!(fixture.read(&mut worker), "012");
        let dead = open(&mut fixture, "t-a-DLQ").subscribe("dlq").begin();
        let mut dead = fixture.driver.run_until(dead).unwrap();
        assert_eq!(fixture.read(&mut dead), "021");
    }
}

#[test]
fn a_replay_from_the_disk_skips_the_letters_of_others_between_its_messages() {
    let mut fixture = Fixture::new(Synced);
    let topic = retain(&mut fixture);
    give_up(&mut fixture, (&topic, "a"), "012");
    let returned = topic.begin_return_dead_letters("a", Letters::All);
    assert_eq!(fixture.driver.run_until(returned), Ok(3));
    fixture.send("34");

    // A read from the disk puts the letters in one buffer with the messages around them.
    let mut fixture = fixture.after_power_cut();
    let mut worker = fixture.join(Shared, |it| it);
    fixture.seek(InitialPosition::Earliest);
    assert_eq!(fixture.read(&mut worker), "01234");
    let owner = fixture.topic.subscribe("a").kind(Shared).begin();
    let mut owner = fixture.driver.run_until(owner).unwrap();
    assert_eq!(fixture.read(&mut owner), "01234");
}
