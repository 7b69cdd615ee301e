//! Atomic writes.

mod job_commits;

use std::time::Duration;

use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::consumers::OnDrop;
use pelton::diagnostics::{Obstacle, Why};
use pelton::error::{ErrorKind, ReceiptError, WriteError};
use pelton::pipeline::{AtomicWriter, WriteReceipt};
use pelton::policy::{BacklogPolicy, BacklogQuota};
use pelton::simulation::Fault;
use pelton::{
    Consumer, Delivery, Durability, Engine, InitialPosition, Message, Policy, Position, Topic,
};
use pelton_shard::broker::update;

use crate::common::{LONG, small, stats_of};
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

/// A writer from the fixture's topic to "u", and a consumer of that.
struct Output {
    writer: AtomicWriter,
    topic: Topic,
    consumer: Consumer,
}

impl Output {
    fn new(f: &mut Fixture) -> Output {
        let topic = f.driver.run_until(f.engine.topic("u").begin()).unwrap();
        let consumer = f
            .driver
            .run_until(topic.subscribe("s").on_drop(OnDrop::Keep).begin())
            .unwrap();
        let writer = f
            .engine
            .atomic_writer()
            .source(&f.topic)
            .destination(&topic)
            .begin();
        Output {
            writer: f.driver.run_until(writer).unwrap(),
            topic,
            consumer,
        }
    }

    /// Sends the payload of each input twice.
    fn double(&mut self, inputs: impl IntoIterator<Item = Delivery>) -> WriteReceipt {
        let mut write = self.writer.try_write().unwrap().unwrap();
        for input in inputs {
            (0..2).for_each(|_| write.send(&self.topic, input.payload()).unwrap());
            write.ack(input).unwrap();
        }
        write.commit()
    }

    fn allow_one_write(&self, f: &mut Fixture) {
        let backlog_quota = BacklogQuota {
            limit_size: 1,
            limit_time: -1,
            policy: BacklogPolicy::ProducerException,
        };
        f.driver
            .run_until(self.topic.update_policy_async(|it| {
                *it = update!(Policy {
                    backlog_quota,
                    ..Policy::default()
                })
            }))
            .unwrap();
    }
}

fn start(letters: &str) -> (Fixture, Consumer, Output, Vec<Delivery>) {
    let mut f = Fixture::new(Durability::Synced);
    let (mut consumer, out) = (f.join(KeyShared, |it| it), Output::new(&mut f));
    f.send(letters);
    let inputs = f.take(&mut consumer);
    (f, consumer, out, inputs)
}

#[test]
fn a_power_cut_keeps_all_of_a_write_or_none() {
    let mut seen = [false; 2];
    for step in 0..10 {
        let (mut f, _consumer, mut out, inputs) = start("ab");
        let receipt = out.double(inputs);
        f.driver.run_for(Duration::from_micros(20 << step));
        let mut f = f.after_power_cut();
        let (mut consumer, mut out) = (f.join(Shared, |it| it), Output::new(&mut f));
        let state = f.read(&mut consumer) + "|" + &f.read(&mut out.consumer);
        let is_stored = receipt.try_get().expect("the engine has stopped").is_ok();
        assert!(
            state == "|aabb" || (state == "ab|" && !is_stored),
            "{state}"
        );
        seen[usize::from(is_stored)] = true;
    }
    assert_eq!(seen, [true; 2]);
}

#[test]
fn the_first_write_of_a_new_subscription_survives_a_power_cut() {
    let mut f = Fixture::new(Durability::Synced);
    let keep = f
        .topic
        .begin_create_subscription("keep", InitialPosition::Earliest);
    f.driver.run_until(keep).unwrap();
    let (mut out, start) = (Output::new(&mut f), f.send("ab")[1]);
    let mut consumer = f.join(Shared, |it| it.initial(InitialPosition::At(start)));
    let input = f.driver.run_until(consumer.recv_async()).unwrap();
    f.driver.run_until(out.double([input])).unwrap();
    let mut f = f.after_power_cut();
    let mut consumer = f.join(Shared, |it| it);
    assert_eq!(f.read(&mut consumer), "");
}

#[test]
fn an_input_that_has_timed_out_is_a_conflict() {
    let mut f = Fixture::new(Durability::Synced);
    let (mut consumer, mut out) = (
        f.join(Shared, |it| it.ack_timeout(LONG)),
        Output::new(&mut f),
    );
    f.send("ab");
    let inputs = f.take(&mut consumer);
    inputs[1].extend_ack_timeout(10 * LONG);
    f.driver.run_for(LONG);
    let again = f.next(&mut consumer).unwrap();
    assert_eq!(
        f.driver.run_until(out.double(inputs)),
        Err(WriteError::Conflict)
    );
    let released = f.next(&mut consumer).unwrap();
    assert_eq!(released.redelivery_count(), 0);
    let stored = f.driver.run_until(out.double([again, released])).unwrap();
    assert_eq!(
        f.driver.run_until(out.writer.flush_async()),
        Err(WriteError::Conflict)
    );
    f.driver.run_for(2 * LONG);
    assert_eq!(f.read(&mut consumer), "");
    assert_eq!(
        Vec::from_iter(f.take(&mut out.consumer).iter().map(Delivery::position)),
        stored.positions
    );
}

#[test]
fn a_write_waits_for_a_quota_and_is_checked_again() {
    let (mut f, _consumer, mut out, inputs) = start("abcd");
    out.allow_one_write(&mut f);
    let cancelled = inputs[1].position();
    let receipts = Vec::from_iter(inputs.into_iter().map(|it| out.double([it])));
    f.run_briefly();
    assert!(
        matches!(f.why(), Why::DestinationBlocked { cause: Obstacle::BacklogQuota, topic, .. } if topic == "u")
    );
    f.driver
        .run_until(f.topic.begin_cancel("s", cancelled))
        .unwrap();
    f.take(&mut out.consumer)
        .into_iter()
        .for_each(Delivery::ack);
    assert_eq!(f.read(&mut out.consumer), "cc");
    assert_eq!(receipts[1].try_get(), Some(Err(WriteError::Conflict)));
    assert!(!f.driver.shutdown(LONG).unwrap().stored);
    assert!(matches!(
        receipts[3].try_get(),
        Some(Err(WriteError::Refused {
            cause: ReceiptError::Closed,
            ..
        }))
    ));
}

/// A topic that is at its quota with the jobs "a" and "b", and a writer from it to itself.
struct Loop {
    f: Fixture,
    consumer: Consumer,
    writer: AtomicWriter,
    inputs: Vec<Delivery>,
}

impl Loop {
    fn new(limit_size: i64, limit_time: i64, other_subscriptions: &[&str]) -> Loop {
        let mut f = Fixture::new(Durability::Synced);
        let mut consumer = f.join(Shared, |it| it);
        for &name in other_subscriptions {
            drop(f.driver.run_until(f.topic.subscribe(name).begin()).unwrap());
        }
        f.send("ab");
        f.set_policy(&update!(Policy {
            backlog_quota: BacklogQuota {
                limit_size,
                limit_time,
                policy: BacklogPolicy::ProducerRequestHold,
            },
            ..Policy::default()
        }));
        f.driver.run_for(Duration::from_secs(2));
        let writer = f.engine.atomic_writer().source(&f.topic);
        let writer = writer.destination(&f.topic).begin();
        Loop {
            writer: f.driver.run_until(writer).unwrap(),
            inputs: f.take(&mut consumer),
            consumer,
            f,
        }
    }

    /// Sends a job of the size of the first ones for each letter, and acks the oldest `inputs`.
    fn write(&mut self, letters: &str, inputs: usize) -> WriteReceipt {
        let mut write = self.writer.try_write().unwrap().unwrap();
        for letter in letters.as_bytes().chunks(1) {
            let message = Message::new(letter).key(letter);
            write.send(&self.f.topic, message).unwrap();
        }
        (self.inputs.drain(..inputs)).for_each(|it| write.ack(it).unwrap());
        let receipt = write.commit();
        self.f.run_briefly();
        receipt
    }
}

#[test]
fn a_write_to_its_own_source_passes_the_quota_if_its_acks_make_room() {
    let job = Message::new(b"a").key(b"a").framed_bytes() as i64;
    for (limit_size, limit_time, outputs) in [(1, -1, "c"), (2 * job, -1, "cde"), (-1, 1, "cde")] {
        let mut it = Loop::new(limit_size, limit_time, &[]);
        let receipt = it.write(outputs, 1);
        assert!(matches!(receipt.try_get(), Some(Ok(_))), "{limit_size}");
        assert_eq!(it.f.read(&mut it.consumer), outputs);
    }
}

#[test]
fn a_write_that_waits_for_its_own_source_is_refused_unless_room_appears() {
    // In the second case, the write that would make room is behind the one that waits.
    for writes in [&[("cd", 1)][..], &[("c", 0), ("", 1)]] {
        let mut it = Loop::new(1, -1, &[]);
        let receipts = Vec::from_iter(writes.iter().map(|&(sends, acks)| it.write(sends, acks)));
        it.f.driver.run_for(Duration::from_secs(29));
        assert!(receipts[0].try_get().is_none());
        it.f.driver.run_for(Duration::from_secs(2));
        for receipt in receipts {
            assert!(matches!(
                receipt.try_get(),
                Some(Err(WriteError::Refused {
                    cause: ReceiptError::BacklogQuota,
                    ..
                }))
            ));
        }
        assert_eq!(it.f.read(&mut it.consumer), "a");
    }
    let mut it = Loop::new(1, -1, &[]);
    let receipt = it.write("cd", 1);
    it.inputs.remove(0).ack();
    assert_eq!(it.f.read(&mut it.consumer), "cd");
    assert!(matches!(receipt.try_get(), Some(Ok(_))));
}

#[test]
fn a_write_that_passes_its_own_quota_is_still_checked_for_its_delay() {
    let mut it = Loop::new(1, -1, &[]);
    let mut policy = update!(Policy {
        delayed_delivery_max_delay_in_millis: 1_000,
        ..Policy::default()
    });
    policy.backlog_quota.limit_size = 1;
    it.f.set_policy(&policy);
    let mut write = it.writer.try_write().unwrap().unwrap();
    let retry = Message::new(b"a").deliver_after(LONG);
    write.send(&it.f.topic, retry).unwrap();
    (it.inputs.drain(..)).for_each(|input| write.ack(input).unwrap());
    assert!(matches!(
        it.f.driver.run_until(write.commit()),
        Err(WriteError::Refused {
            cause: ReceiptError::DelayTooLong,
            ..
        })
    ));
}

#[test]
fn a_write_to_its_own_source_waits_for_other_subscriptions() {
    let mut it = Loop::new(1, -1, &["audit"]);
    let receipt = it.write("c", 1);
    it.f.driver.run_for(Duration::from_secs(100));
    assert!(receipt.try_get().is_none());
    let audit = it.f.topic.subscribe("audit").begin();
    let mut audit = it.f.driver.run_until(audit).unwrap();
    it.f.take(&mut audit).into_iter().for_each(Delivery::ack);
    assert_eq!(it.f.read(&mut it.consumer), "c");
}

#[test]
fn a_refusal_stops_the_writer_and_returns_the_inputs() {
    let (mut f, mut consumer, mut out, mut inputs) = start("ab");
    f.driver.run_until(out.topic.begin_terminate()).unwrap();
    out.double([inputs.remove(0)]);
    let mut write = out.writer.try_write().unwrap().unwrap();
    write.ack(inputs.remove(0)).unwrap();
    let error = f.driver.run_until(write.commit()).unwrap_err();
    assert!(
        matches!(&error, WriteError::Refused { cause: ReceiptError::Terminated, topic: Some(it), .. } if it == "u")
    );
    assert_eq!(out.writer.try_write().unwrap_err(), error);
    assert_eq!(f.read(&mut consumer), "ab");
}

#[test]
fn after_a_failed_sync_the_outcome_is_unknown_and_inputs_stay_away() {
    let (mut f, consumer, mut out, inputs) = start("a");
    f.world.fault(Fault::Write);
    assert!(matches!(
        f.driver.run_until(out.double(inputs)),
        Err(WriteError::Unknown { .. })
    ));
    assert!(out.writer.try_write().is_err());
    drop(consumer);
    let mut consumer = f.join(Shared, |it| it);
    assert_eq!(f.read(&mut consumer), "");
}

#[test]
fn closes_seeks_and_a_shutdown_follow_a_write() {
    let (mut f, mut consumer, mut out, mut inputs) = start("ab");
    let receipt = out.double(inputs.pop());
    f.seek(InitialPosition::Earliest);
    assert!(receipt.try_get().unwrap().is_ok());
    let mut inputs = f.take(&mut consumer);
    out.double([inputs.remove(0)]);
    drop((out, consumer));
    let mut f = f.after_shutdown();
    let (mut consumer, mut out) = (f.join(Shared, |it| it), Output::new(&mut f));
    assert_eq!(
        [f.read(&mut consumer), f.read(&mut out.consumer)],
        ["b", "bbaa"]
    );
}

#[test]
fn a_write_follows_any_number_of_subscribes() {
    // The shard takes 32 requests in a row, and its lane holds 256.
    for count in [1, 40, 300] {
        let (mut f, _consumer, mut out, inputs) = start("a");
        let begin = |number| out.topic.subscribe(format!("late-{number}")).begin();
        let subscribing = Vec::from_iter((0..count).map(begin));
        f.driver.run_until(out.double(inputs)).unwrap();
        for pending in subscribing {
            let mut late = f.driver.run_until(pending).unwrap();
            assert_eq!(f.read(&mut late), "aa", "{count} subscribes");
        }
    }
}

#[test]
fn a_write_follows_a_seek_of_its_destination() {
    let (mut f, _consumer, mut out, mut inputs) = start("abc");
    let stored = f.driver.run_until(out.double(inputs.pop())).unwrap();
    assert_eq!(f.read(&mut out.consumer), "cc");
    // The seek waits for these acks, and the writes are behind them in the same lane.
    (0..500).for_each(|_| out.consumer.ack_position(stored.positions[0]).unwrap());
    let seeking = out.consumer.begin_seek(InitialPosition::Latest);
    let receipts = Vec::from_iter(inputs.into_iter().map(|it| out.double([it])));
    for receipt in receipts {
        f.driver.run_until(receipt).unwrap();
    }
    f.driver.run_until(seeking).unwrap();
    assert_eq!(f.read(&mut out.consumer), "aabb");
}

#[test]
fn a_write_follows_a_seek_that_waits_for_an_earlier_write() {
    let (mut f, mut consumer, mut out, inputs) = start("a");
    let writer = f.engine.atomic_writer().destination(&f.topic).begin();
    let mut writer = f.driver.run_until(writer).unwrap();
    let earlier = out.double(inputs);
    let seeking = consumer.begin_seek(InitialPosition::Latest);
    let mut write = writer.try_write().unwrap().unwrap();
    write.send(&f.topic, "b").unwrap();
    f.driver.run_until(write.commit()).unwrap();
    f.driver.run_until(seeking).unwrap();
    f.driver.run_until(earlier).unwrap();
    assert_eq!(f.read(&mut consumer), "b");
}

#[test]
fn a_shutdown_stores_a_write_that_waits_for_requests() {
    let (mut f, _consumer, mut out, inputs) = start("a");
    let begin = |number| {
        let name = format!("s{number}");
        (out.topic).begin_create_subscription(&name, InitialPosition::Latest)
    };
    let _creating = Vec::from_iter((0..300).map(begin));
    let receipt = out.double(inputs);
    assert!(f.driver.shutdown(LONG).unwrap().clean);
    receipt.try_get().unwrap().unwrap();
}

#[test]
fn a_write_acks_deliveries_from_before_a_move() {
    for timeout in [None, Some(LONG)] {
        let (engine, mut driver) = Engine::simulated(1).open_with_shards(2).unwrap();
        let topic = driver.run_until(engine.topic("t").begin()).unwrap();
        let mut subscribe = topic.subscribe("s").kind(KeyShared);
        if let Some(timeout) = timeout {
            subscribe = subscribe.ack_timeout(timeout);
        }
        let mut consumer = driver.run_until(subscribe.begin()).unwrap();
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        for payload in ["held", "prefetched"] {
            driver.run_until(producer.send(payload).unwrap()).unwrap();
        }
        let held = driver.run_until(consumer.recv_async()).unwrap();
        let moving = engine.begin_move_topic("t", 1 - topic.shard() as u32, "test");
        driver.run_until(moving).unwrap();

        let writer = engine.atomic_writer().source(&topic).begin();
        let mut writer = driver.run_until(writer).unwrap();
        let prefetched = driver.run_until(consumer.recv_async()).unwrap();
        let mut write = writer.try_write().unwrap().unwrap();
        write.ack(held).unwrap();
        write.ack(prefetched).unwrap();
        driver.run_until(write.commit()).unwrap();
        let subscriptions = driver.run_until(topic.begin_subscriptions()).unwrap();
        assert_eq!(subscriptions[0].backlog_messages, 0, "{timeout:?}");
    }
}

#[test]
fn a_write_with_a_known_id_only_acks() {
    let (mut f, _consumer, mut out, mut inputs) = start("a");
    let receipts = [None, None, inputs.pop()].map(|input| {
        let mut write = out.writer.try_write().unwrap().unwrap();
        write
            .send(
                &out.topic,
                Message::new(b"x").deliver_after(Duration::from_millis(1)),
            )
            .unwrap();
        write.send(&out.topic, Message::new(b"y").id(b"1")).unwrap();
        input.into_iter().for_each(|it| write.ack(it).unwrap());
        write.commit()
    });
    let [first, others @ ..] = receipts.map(|it| f.driver.run_until(it).unwrap());
    assert!(!first.is_duplicate);
    assert!(
        others
            .iter()
            .all(|it| it.is_duplicate && it.positions == [Position::NOWHERE, first.positions[1]])
    );
    let mut f = f.after_power_cut();
    let (mut consumer, mut out) = (f.join(Shared, |it| it), Output::new(&mut f));
    assert_eq!(
        [f.read(&mut consumer), f.read(&mut out.consumer)],
        ["", "xy"]
    );
}

#[test]
fn the_call_that_breaks_a_limit_fails_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let engine = small(dir.path()).open().unwrap();
    let [topic, other] = ["t", "other"].map(|it| engine.topic(it).open().unwrap());
    let mut consumer = topic.subscribe("s").kind(Exclusive).open().unwrap();
    let mut writer = engine
        .atomic_writer()
        .source(&topic)
        .destination(&topic)
        .open()
        .unwrap();
    let mut sent = 0;
    for bytes in [0, 1_000, writer.bytes_max() - 200].repeat(10) {
        let (mut write, payload) = (writer.write().unwrap(), vec![0; bytes]);
        let error = loop {
            match write.send(&topic, &payload[..]) {
                Ok(()) => sent += 1,
                Err(error) => break error,
            }
        };
        assert!(error.to_string().contains("split it"), "{error}");
        write.commit();
    }
    let mut write = writer.write().unwrap();
    assert!(matches!(
        write.send(&other, "a"),
        Err(WriteError::NotADestination { .. })
    ));
    assert!(matches!(
        write.send(&topic, Message::new(b"").sequence(1)),
        Err(WriteError::Unsupported { .. })
    ));
    let input = consumer.recv().unwrap();
    let position = input.position();
    write.ack(input).unwrap_err();
    assert_eq!(consumer.recv().unwrap().position(), position);
    assert_eq!(write.commit().wait().unwrap().positions, []);
    writer.flush().unwrap();
    assert_eq!(stats_of(&engine, "t", "s").backlog_messages, sent);
}

#[test]
fn a_writer_needs_synced_topics_and_keeps_them_on_one_shard() {
    let dir = tempfile::tempdir().unwrap();
    let engine = small(dir.path()).shards(2).open().unwrap();
    let [a, b] = ["a", "b"].map(|it| engine.topic(it).open().unwrap());
    let (home, away) = (a.shard() as u32, 1 - a.shard() as u32);
    if b.shard() == a.shard() {
        engine.move_topic("b", away, "test").unwrap();
    }
    let open = |to: &Topic| engine.atomic_writer().source(&a).destination(to).open();
    assert!(open(&b).failed_with(ErrorKind::Conflict, &format!("is not on shard {home} with")));
    let memory = engine
        .topic("m")
        .durability(Durability::Memory)
        .open()
        .unwrap();
    assert!(open(&memory).failed_with(ErrorKind::Unsupported, "need Synced topics"));

    engine.move_topic("b", home, "test").unwrap();
    let mut writer = open(&b).unwrap();
    assert!(
        engine
            .move_topic("a", away, "test")
            .failed_with(ErrorKind::Busy, "keep it on its shard")
    );
    let mut write = writer.write().unwrap();
    write.send(&b, "x").unwrap();
    let receipt = write.commit();
    drop(writer);
    receipt.wait().unwrap();
    engine.move_topic("a", away, "test").unwrap();
    engine.delete_topic("b").unwrap();
}
