//! Lossy subscriptions, and the counts of missed messages.

use std::sync::mpsc;
use std::time::Duration;

use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use pelton::policy::{BacklogPolicy, BacklogQuota};
use pelton::{
    Consumer, Durability, Engine, HandlerGuard, InitialPosition, Message, Policy, SubscriptionKind,
    Verdict,
};
use pelton_shard::broker::update;

use crate::common::{memory, receive, until};
use crate::first_message::FirstMessage;
use crate::fixture::{Fixture, letters};

/// Receives and acks everything. Each count of missed messages precedes its entry's letters.
fn drain(f: &mut Fixture, consumer: &mut Consumer) -> String {
    let mut text = String::new();
    f.stats();
    while let Some(delivery) = f.next(consumer) {
        text.extend((delivery.missed() > 0).then(|| delivery.missed().to_string()));
        text += &letters(std::slice::from_ref(&delivery));
        delivery.ack();
    }
    text
}

#[test]
fn a_stalled_consumer_gets_the_newest_and_others_get_all() {
    for durability in [Durability::Memory, Durability::Synced] {
        for kind in [Exclusive, Failover, Shared, KeyShared] {
            let mut f = Fixture::new(durability);
            let mut lossy = f.join(kind, |it| it.keep_newest(3));
            let mut other = f.driver.run_until(f.topic.subscribe("z").begin()).unwrap();
            f.send("abcdefg");
            assert_eq!(drain(&mut f, &mut lossy), "4efg");
            f.send_batch("hi");
            f.send_batch("jk");
            f.send("lm");
            assert_eq!(drain(&mut f, &mut lossy), "2jklm");
            assert_eq!(drain(&mut f, &mut other), "abcdefghijklm");
        }
    }
}

#[test]
fn the_limit_belongs_to_the_subscription_and_evades_quotas() {
    let mut f = Fixture::new(Durability::Synced);
    let backlog_quota = BacklogQuota {
        limit_size: 1,
        limit_time: -1,
        policy: BacklogPolicy::ProducerException,
    };
    f.set_policy(&update!(Policy {
        backlog_quota,
        ..Policy::default()
    }));
    drop(f.join(Shared, |it| it));
    let bytes = Message::new(b"a").key(b"a").framed_bytes() as u64;
    drop(f.join(Shared, |it| it.keep_newest_bytes(2 * bytes)));
    let mut f = f.after_power_cut();
    f.send("abc");
    let stalled = f.join(Shared, |it| it);
    for (limit, cause) in [(0, "is zero"), (5, "another keep_newest")] {
        let error = f.try_join(Shared, |it| it.keep_newest(limit)).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    f.send("def");
    f.run_briefly();
    drop(stalled);
    let mut next = f.join(Shared, |it| it.keep_newest(u64::MAX));
    assert_eq!(drain(&mut f, &mut next), "4ef");
}

#[test]
fn a_consumer_that_polls_rarely_is_not_starved() {
    let mut f = Fixture::new(Durability::Synced);
    let mut consumer = f.join(Exclusive, |it| it.keep_newest(2));
    for _ in 0..5 {
        let tick = |_| {
            f.send("abcde");
            f.run_briefly();
            std::iter::from_fn(|| consumer.try_recv().unwrap())
                .map(|it| it.ack())
                .count()
        };
        assert!((0..2).map(tick).sum::<usize>() >= 2);
    }
}

#[test]
fn a_consumer_that_takes_one_message_with_each_poll_gets_recent_ones() {
    let mut f = Fixture::new(Durability::Memory);
    let mut consumer = f.join(Exclusive, |it| it.keep_newest(100));
    let mut ages = Vec::new();
    for poll in 0..60u8 {
        for _ in 0..5 {
            (0..100).for_each(|_| drop(f.producer.try_send([poll]).unwrap()));
            f.driver.run_for(Duration::from_millis(10));
        }
        if let Some(message) = consumer.try_recv().unwrap() {
            ages.push(poll - message.payload()[0]);
            message.ack();
        }
    }
    // The ages are in polls of 50 ms.
    assert!(
        ages.len() >= 30 && ages.iter().all(|&it| it <= 4),
        "{ages:?}"
    );
}

#[test]
fn a_rewind_does_not_hide_what_was_dropped_from_the_window() {
    for durability in [Durability::Memory, Durability::Synced] {
        for kind in [Exclusive, Failover, Shared, KeyShared] {
            for rewinds_before in [false, true] {
                let mut f = Fixture::new(durability);
                let mut consumer = f.join(kind, |it| it.keep_newest(3));
                f.send("abc");
                assert_eq!(f.next(&mut consumer).unwrap().payload(), b"a");
                f.stats();
                if rewinds_before {
                    // The window then has "b" twice, and only one of those counts.
                    consumer.redeliver_unacked();
                    f.stats();
                }
                f.send("de");
                f.stats();
                consumer.redeliver_unacked();
                let expected = if rewinds_before { "2cde" } else { "1cde" };
                assert_eq!(drain(&mut f, &mut consumer), expected, "{kind:?}");
            }
        }
    }
}

#[test]
fn a_rewind_does_not_hide_what_has_expired_in_the_window() {
    let mut f = Fixture::new(Durability::Synced);
    f.set_policy(&update!(Policy {
        message_ttl_seconds: 10,
        ..Policy::default()
    }));
    let mut consumer = f.join(Exclusive, |it| it);
    f.send("ab");
    f.driver.run_for(Duration::from_secs(7));
    f.send("c");
    f.driver.run_for(Duration::from_secs(7));
    assert_eq!(f.stats().backlog_messages, 1);
    consumer.redeliver_unacked();
    assert_eq!(drain(&mut f, &mut consumer), "2c");
}

#[test]
fn a_rewind_does_not_hide_what_was_trimmed_from_the_window() {
    for durability in [Durability::Memory, Durability::Synced] {
        for kind in [Exclusive, Shared] {
            let mut f = Fixture::new(durability);
            let mut owner = f.driver.run_until(f.topic.subscribe("z").begin()).unwrap();
            let mut reader = f.join(kind, |it| it.non_durable());
            f.send("ab");
            f.send_batch("cd");
            assert_eq!(f.next(&mut reader).unwrap().payload(), b"a");
            assert_eq!(drain(&mut f, &mut owner), "abcd");
            f.driver.run_until(owner.begin_flush_acks()).unwrap();
            f.send("e");
            assert_eq!(f.stats().backlog_messages, 1);
            reader.redeliver_unacked();
            assert_eq!(drain(&mut f, &mut reader), "3e", "{durability:?} {kind:?}");
        }
    }
}

fn with_ttl() -> Fixture {
    let mut f = Fixture::new(Durability::Synced);
    f.set_policy(&update!(Policy {
        message_ttl_seconds: 10,
        ..Policy::default()
    }));
    f
}

/// Sends "z", and waits until everything before it has expired.
fn expire_earlier(f: &mut Fixture) {
    f.driver.run_for(Duration::from_secs(7));
    f.send("z");
    f.driver.run_for(Duration::from_secs(7));
    assert_eq!(f.stats().backlog_messages, 1);
}

/// A handler that postpones each entry until it is given a verdict for it.
struct Scripted {
    guard: HandlerGuard,
    verdicts: mpsc::Sender<Verdict>,
    /// The entries that have had a verdict, formatted as by [`drain`].
    seen: mpsc::Receiver<String>,
}

impl Scripted {
    fn new(f: &mut Fixture, kind: SubscriptionKind) -> Scripted {
        let ((verdicts, script), (to, seen)) = (mpsc::channel(), mpsc::channel());
        let subscribe = f.topic.subscribe("s").kind(kind).name("b");
        let guard = subscribe.begin_handler(move |entry| {
            let Ok(verdict) = script.try_recv() else {
                return entry.postpone(Duration::from_millis(10));
            };
            let missed = (entry.missed() > 0).then(|| entry.missed().to_string());
            to.send(missed.unwrap_or_default() + str::from_utf8(entry.payload()).unwrap())
                .unwrap();
            verdict
        });
        Scripted {
            guard: f.driver.run_until(guard).unwrap(),
            verdicts,
            seen,
        }
    }

    fn settle(&self, f: &mut Fixture, verdicts: &[Verdict]) -> String {
        (verdicts.iter()).for_each(|&it| self.verdicts.send(it).unwrap());
        f.run_briefly();
        self.seen.try_iter().collect()
    }
}

#[test]
fn a_rewind_does_not_hide_what_has_expired_before_a_handler() {
    let mut f = with_ttl();
    drop(f.join(Exclusive, |it| it));
    // These reach the handler as one run, which its nack cuts short.
    let send = |f: &mut Fixture, letter| f.producer.send(letter).unwrap();
    let receipts = ["a", "b", "c", "d"].map(|it| send(&mut f, it));
    f.run_briefly();
    assert!(receipts.iter().all(|it| it.try_get().is_some()));
    let handler = Scripted::new(&mut f, Exclusive);
    assert_eq!(handler.settle(&mut f, &[Verdict::Ack]), "a");
    expire_earlier(&mut f);
    let verdicts = [Verdict::Nack, Verdict::Ack];
    assert_eq!(handler.settle(&mut f, &verdicts), "b2z");
}

#[test]
fn a_failover_does_not_hide_what_has_expired_before_a_handler() {
    let mut f = with_ttl();
    let handler = Scripted::new(&mut f, Failover);
    f.send_batch("ab");
    expire_earlier(&mut f);
    let mut other = f.join(Failover, |it| it.priority_level(-1));
    f.driver.run_for(Duration::from_secs(2));
    assert_eq!(drain(&mut f, &mut other), "z");
    drop(other);
    f.send("c");
    f.driver.run_for(Duration::from_secs(2));
    assert_eq!(handler.settle(&mut f, &[Verdict::Ack]), "2c");
}

#[test]
fn a_handler_that_closes_passes_on_what_it_has_missed() {
    let mut f = with_ttl();
    let handler = Scripted::new(&mut f, Exclusive);
    f.send("abc");
    assert_eq!(handler.settle(&mut f, &[Verdict::Ack]), "a");
    expire_earlier(&mut f);
    drop(handler.guard);
    let mut next = f.join(Exclusive, |it| it);
    assert_eq!(drain(&mut f, &mut next), "2z");
}

#[test]
fn a_consumer_that_closes_passes_on_what_it_has_missed() {
    let rewinds: [fn(&mut Fixture, &mut Consumer); 3] = [
        |_, _| {},
        // The shard sees the rewind only after the consumer is gone.
        |_, consumer| consumer.redeliver_unacked(),
        |f, consumer| {
            consumer.redeliver_unacked();
            f.run_briefly();
        },
    ];
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        for (before, after) in (0..3).flat_map(|after| [(0, after), (2, after)]) {
            let mut f = with_ttl();
            let mut consumer = f.join(kind, |it| it);
            let cancelled = f.send("abc")[2];
            f.send_batch("de");
            f.next(&mut consumer).unwrap().ack();
            f.run_briefly();
            rewinds[before](&mut f, &mut consumer);
            let cancel = f.topic.begin_cancel("s", cancelled);
            f.driver.run_until(cancel).unwrap();
            expire_earlier(&mut f);
            rewinds[after](&mut f, &mut consumer);
            drop(consumer);
            let mut next = f.join(kind, |it| it);
            assert_eq!(drain(&mut f, &mut next), "3z", "{kind:?} {before} {after}");
        }
    }
}

#[test]
fn an_entry_that_expires_after_its_receive_is_not_missed_at_a_close() {
    let mut f = with_ttl();
    let mut consumer = f.join(Exclusive, |it| it);
    f.send("abc");
    f.next(&mut consumer).unwrap().keep();
    expire_earlier(&mut f);
    consumer.redeliver_unacked();
    drop(consumer);
    let mut next = f.join(Exclusive, |it| it);
    assert_eq!(drain(&mut f, &mut next), "2z");
}

#[test]
fn received_plus_missed_equals_sent_while_the_topic_moves() {
    const SENT: u64 = 60_000;
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    std::thread::scope(|scope| {
        for limit in [1, 50, 3_000] {
            let mut consumer = topic
                .subscribe(limit.to_string())
                .keep_newest(limit)
                .open()
                .unwrap();
            scope.spawn(move || {
                let mut next = 0;
                while next < SENT {
                    let message = consumer.recv_message().unwrap();
                    next += message.missed();
                    assert_eq!(message.payload(), next.to_le_bytes());
                    message.ack();
                    next += 1;
                }
            });
        }
        let mut producer = topic.producer().open().unwrap();
        for n in (0..SENT).step_by(3) {
            producer.send(n.to_le_bytes()).unwrap();
            producer
                .send_batch(
                    [n + 1, n + 2]
                        .map(u64::to_le_bytes)
                        .iter()
                        .map(Message::new),
                )
                .unwrap();
            if n % 9_000 == 0 {
                engine
                    .move_topic("t", 1 - topic.shard() as u32, "test")
                    .unwrap();
            }
        }
    });
}

#[test]
fn a_consumer_that_catches_up_returns_to_the_fast_path() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").keep_newest(10).open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    (0..5_000).for_each(|_| _ = producer.send("old").unwrap());
    until("both ends bypass the shard", || {
        producer.send("new").unwrap();
        while receive(&mut consumer, 1) == [b"old"] {}
        let path = engine.explain_fast_path().unwrap().remove(0);
        path.send_fallback.is_none() && path.subscriptions[0].receive_fallback.is_none()
    });
}

#[test]
fn expired_messages_are_reported_in_their_place() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut f = Fixture::new(durability);
        drop(f.join(Exclusive, |it| it));
        f.driver
            .run_until(
                f.topic
                    .begin_create_subscription("z", InitialPosition::Earliest),
            )
            .unwrap();
        for letter in b"xaxxbcxd".chunks(1) {
            let seconds = if letter == b"x" { 1 } else { 1_000 };
            f.producer
                .send_message(Message::new(letter).deadline_after(Duration::from_secs(seconds)))
                .unwrap();
        }
        f.driver.run_for(Duration::from_secs(3));
        let mut consumer = f.join(Exclusive, |it| it);
        assert_eq!(drain(&mut f, &mut consumer), "1a2bc1d");

        let (to, counts) = mpsc::channel();
        let handler = f.topic.subscribe("z").begin_handler(move |entry| {
            to.send(entry.missed()).unwrap();
            Verdict::Ack
        });
        let _guard = f.driver.run_until(handler).unwrap();
        f.run_briefly();
        assert_eq!(Vec::from_iter(counts.try_iter()), [1, 2, 0, 1]);
    }
}

#[test]
fn trimmed_and_undeliverable_messages_are_reported() {
    for durability in [
        Durability::NonPersistent,
        Durability::Memory,
        Durability::Synced,
    ] {
        let mut f = Fixture::new(durability);
        let mut consumer = f.join(Exclusive, |it| it.non_durable().window(2));
        let faster = f.topic.subscribe("faster").begin_handler(|_| Verdict::Ack);
        let _faster = f.driver.run_until(faster).unwrap();
        f.send("abcde");
        for letter in ["a", "b"] {
            let delivery = f.next(&mut consumer).unwrap();
            assert_eq!(letters(std::slice::from_ref(&delivery)), letter);
            delivery.ack();
        }
        let is_gap = matches!(consumer.try_recv(), Err(pelton::RecvError::Gap { .. }));
        assert_eq!(is_gap, durability != Durability::NonPersistent);
        assert_eq!(drain(&mut f, &mut consumer), "");
        f.send("f");
        assert_eq!(drain(&mut f, &mut consumer), "3f");
    }
}
