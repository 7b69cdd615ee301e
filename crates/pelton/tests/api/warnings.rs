//! Likely mistakes are counted and logged, and each has an option that avoids it.

use std::io::{self, Write};
use std::sync::mpsc;
use std::time::Duration;

use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::consumers::OnDrop;
use pelton::diagnostics::{Warning, Why};
use pelton::error::ErrorKind;
use pelton::{DeadLetter, Durability, InitialPosition, Message, Policy, SubscribeBuilder, Verdict};
use pelton_shard::broker::update;

use crate::common::LONG;
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::fixture::{Fixture, letters};

const SECOND: Duration = Duration::from_secs(1);

fn with_backoff(subscribe: SubscribeBuilder) -> SubscribeBuilder {
    let subscribe = subscribe.redelivery_backoff(SECOND, 4 * SECOND);
    subscribe.on_drop(OnDrop::Nack)
}

impl Fixture {
    pub(crate) fn warnings(&mut self, kind: Warning) -> u64 {
        self.run_briefly();
        let metrics = self.driver.run_until(self.engine.begin_metrics());
        metrics.unwrap().merged().counters.warnings(kind)
    }

    pub(crate) fn send_delayed(&mut self, letters: &[&str], delay: Duration) {
        let messages = letters
            .iter()
            .map(|&it| Message::from(it).deliver_after(delay));
        let receipt = self.producer.send_batch(messages).unwrap();
        self.driver.run_until(receipt).unwrap();
    }

    fn create_subscription(&mut self, name: &str) -> Result<(), pelton::Error> {
        let create = (self.topic).begin_create_subscription(name, InitialPosition::Latest);
        self.driver.run_until(create)
    }
}

#[test]
fn a_backoff_spaces_out_a_poison_message_and_lets_other_keys_pass() {
    for kind in [Shared, KeyShared] {
        let mut fixture = Fixture::new(Durability::Synced);
        let mut consumer = fixture.join(kind, with_backoff);
        fixture.send("p");
        let clock = fixture.engine.clock();
        let mut poison = fixture.driver.run_until(consumer.recv_async()).unwrap();
        for (count, delay_s) in (1..).zip([1, 2, 4, 4]) {
            let dropped_ns = clock.now_ns();
            drop(poison);
            fixture.send("a");
            let other = fixture.driver.run_until(consumer.recv_async()).unwrap();
            assert_eq!(other.payload(), b"a");
            other.ack();
            assert!(matches!(fixture.why(), Why::RedeliveryDelay { .. }));
            poison = fixture.driver.run_until(consumer.recv_async()).unwrap();
            let waited_s = (clock.now_ns() - dropped_ns) / 1_000_000_000;
            let seen = (poison.payload(), poison.redelivery_count(), waited_s);
            assert_eq!(seen, (&b"p"[..], count, delay_s), "{kind:?}");
        }
    }
}

#[test]
fn a_backoff_applies_to_a_handler_and_ends_in_a_dead_letter() {
    let mut fixture = Fixture::new(Durability::Memory);
    fixture.set_policy(&update!(Policy {
        dead_letter: Some(DeadLetter {
            max_redeliver_count: 2,
            ..DeadLetter::default()
        }),
        ..Policy::default()
    }));
    let subscribe = fixture
        .topic
        .subscribe("s")
        .redelivery_backoff(SECOND, 4 * SECOND);
    let handler = subscribe.begin_handler(|_| Verdict::Nack);
    let _guard = fixture.driver.run_until(handler).unwrap();
    fixture.send("p");
    fixture.driver.run_for(2 * SECOND);
    assert_eq!(fixture.stats().delivered_messages, 2);
    fixture.driver.run_for(2 * SECOND);
    let stats = fixture.stats();
    assert_eq!(
        (stats.delivered_messages, stats.dead_lettered_messages),
        (3, 1)
    );
}

#[test]
fn the_longest_backoff_overflows_nothing() {
    let mut fixture = Fixture::new(Durability::Memory);
    let longest = |it: SubscribeBuilder| it.redelivery_backoff(Duration::MAX, Duration::MAX);
    let mut consumer = fixture.join(Exclusive, longest);
    fixture.send("p");
    fixture.take(&mut consumer).remove(0).nack();
    assert_eq!(fixture.read(&mut consumer), "");
    assert!(matches!(fixture.why(), Why::RedeliveryDelay { .. }));
}

#[test]
fn delayed_entries_that_a_later_ttl_removes_are_counted() {
    for durability in [Durability::Memory, Durability::Synced] {
        for is_attached in [true, false] {
            let mut fixture = Fixture::new(durability);
            let _consumer = is_attached.then_some(fixture.join(Shared, |it| it));
            fixture.send("a");
            fixture.send_delayed(&["b"], 100 * SECOND);
            fixture.send_delayed(&["c"], SECOND);
            fixture.send_delayed(&["d"], 100 * SECOND);
            fixture.set_policy(&update!(Policy {
                message_ttl_seconds: 5,
                ..Policy::default()
            }));
            assert_eq!(fixture.warnings(Warning::ExpiredBeforeDue), 0);
            fixture.driver.run_for(10 * SECOND);
            assert_eq!(fixture.stats().expired_messages, 4);
            assert_eq!(fixture.warnings(Warning::ExpiredBeforeDue), 2, "b and d");
        }
    }
}

#[test]
fn a_delayed_entry_that_expires_after_it_could_be_delivered_is_not_counted() {
    for kind in [Exclusive, Shared] {
        let mut fixture = Fixture::new(Durability::Memory);
        let mut consumer = fixture.join(kind, |it| it);
        fixture.send_delayed(&["a"], 100 * SECOND);
        fixture.driver.run_for(200 * SECOND);
        let held = fixture.take(&mut consumer);
        assert_eq!(letters(&held), "a");
        fixture.set_policy(&update!(Policy {
            message_ttl_seconds: 5,
            ..Policy::default()
        }));
        fixture.driver.run_for(10 * SECOND);
        assert_eq!(fixture.stats().expired_messages, 1);
        assert_eq!(fixture.warnings(Warning::ExpiredBeforeDue), 0);
    }
}

#[test]
fn a_created_subscription_is_durable_and_disturbs_no_consumer() {
    let mut fixture = Fixture::new(Durability::Synced);
    let mut other = fixture.join(Exclusive, |it| it);
    fixture.send("a");
    fixture.create_subscription("s").unwrap();
    fixture.create_subscription("later").unwrap();
    fixture.send("b");
    assert_eq!(fixture.read(&mut other), "ab");

    let mut fixture = fixture.after_power_cut();
    let later = fixture.topic.subscribe("later").begin();
    let mut later = fixture.driver.run_until(later).unwrap();
    assert_eq!(fixture.read(&mut later), "b");

    let error = fixture.create_subscription(" ").unwrap_err();
    assert!(
        error.failed_with(ErrorKind::Invalid, "the subscription's name"),
        "{error}"
    );
    let brief = fixture.topic.subscribe("brief").non_durable().begin();
    let _brief = fixture.driver.run_until(brief).unwrap();
    let error = fixture.create_subscription("brief").unwrap_err();
    assert!(error.to_string().contains("non-durable"), "{error}");
}

/// Blocks in every write until the test receives the line.
#[derive(Clone)]
pub(crate) struct Lines(pub(crate) mpsc::SyncSender<String>);

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _ = self.0.send(String::from_utf8_lossy(line).into());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn each_warning_is_logged_once_a_minute_and_a_blocked_log_blocks_no_shard() {
    let (sender, lines) = mpsc::sync_channel(0);
    let subscriber = tracing_subscriber::fmt().with_writer(move || Lines(sender.clone()));
    let subscriber = subscriber.with_max_level(tracing::Level::WARN).finish();
    let _default = tracing::subscriber::set_default(subscriber);

    let mut fixture = Fixture::new(Durability::Memory);
    for (name, pause) in [("first", 10), ("second", 60), ("third", 10)] {
        fixture.set_policy(&Policy::default());
        fixture.create_subscription(name).unwrap();
        fixture.send_delayed(&["p"], 1_000 * SECOND);
        fixture.set_policy(&update!(Policy {
            message_ttl_seconds: 5,
            ..Policy::default()
        }));
        fixture.driver.run_for(pause * SECOND);
        let unsubscribe = fixture.topic.begin_unsubscribe(name);
        fixture.driver.run_until(unsubscribe).unwrap();
    }

    for name in ["first", "third"] {
        let line = lines.recv_timeout(LONG).unwrap();
        let subscription = format!(r#"subscription "{name}" of topic "t""#);
        assert!(
            line.contains("expired_before_due") && line.contains(&subscription),
            "{line}"
        );
    }
}
