//! Exactly-once stages: their conditions, and the API of `Stage`.

use std::time::Duration;

use pelton::diagnostics::{Obstacle, Why};
use pelton::error::{ErrorKind, StageError};
use pelton::policy::Retention;
use pelton::{
    Durability, Engine, InitialPosition, Message, RecvError, SeekTo, SubscriptionKind, Topic,
    Verdict,
};

use crate::common::{LONG, block_on, eventually, memory, receive, small, subscribed};
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::fixture::{Fixture, letters};

fn send(topic: &Topic, payloads: &[&str]) {
    let mut producer = topic.producer().open().unwrap();
    payloads.iter().for_each(|it| drop(producer.send(it)));
    producer.close().unwrap();
}

#[test]
fn a_stage_refuses_every_option_that_reorders_entries() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let unstored = engine.topic("u").durability(Durability::NonPersistent);
    for builder in [
        topic.subscribe("s").kind(SubscriptionKind::Shared),
        topic.subscribe("s").kind(SubscriptionKind::KeyShared),
        topic.subscribe("s").ack_timeout(LONG),
        unstored.open().unwrap().subscribe("s"),
    ] {
        let error = builder.exactly_once().open().unwrap_err();
        assert!(
            error.failed_with(ErrorKind::Invalid, "entries in order"),
            "{error}"
        );
    }
    let shared = topic.subscribe("s").kind(SubscriptionKind::Shared);
    let handler = shared.exactly_once().handler(|_| Verdict::Ack);
    assert!(handler.failed_with(ErrorKind::Invalid, "entries in order"));
    assert!(topic.subscriptions().unwrap().is_empty());
}

#[test]
fn an_entry_that_is_dropped_comes_again_and_only_an_ack_sends_its_outputs() {
    let engine = memory();
    let source = engine.topic("source").open().unwrap();
    let (target, mut outputs) = subscribed(&engine, "target", "s");
    let mut stage = source.subscribe("s").exactly_once().open().unwrap();
    let mut to = target.forwarder().unwrap();
    send(&source, &["a", "b", "c"]);
    source.terminate().unwrap();
    for (expected, output) in [("a", "dropped"), ("a", "1"), ("b", "rejected"), ("c", "2")] {
        let entry = block_on(stage.recv_async()).unwrap();
        assert_eq!(entry.payload(), expected.as_bytes());
        entry.forward(&mut to, output.into()).unwrap();
        match output {
            "dropped" => drop(entry),
            "rejected" => entry.reject(),
            _ => entry.ack(),
        }
    }
    let end = stage.recv().unwrap_err();
    assert!(matches!(
        end,
        StageError::Recv(RecvError::EndOfTopic { .. })
    ));
    assert_eq!(receive(&mut outputs, 2), [b"1", b"2"]);
}

#[test]
fn a_seek_repeats_no_output_but_another_subscription_has_its_own() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).open().unwrap();
    let source = engine.topic("source").open().unwrap();
    let keep = |policy: &mut pelton::Policy| {
        policy.retention = Retention {
            retention_time_in_minutes: -1,
            retention_size_in_mb: -1,
        }
    };
    source.update_policy(keep).unwrap();
    let (target, mut outputs) = subscribed(&engine, "target", "s");
    let mut to = target.forwarder().unwrap();
    send(&source, &["a", "b"]);
    for name in ["first", "first", "second"] {
        let subscribe = source.subscribe(name).exactly_once();
        let mut stage = subscribe.open().unwrap();
        source.seek(name, InitialPosition::Earliest).unwrap();
        for _ in 0..2 {
            let entry = stage.recv_timeout(LONG).unwrap().unwrap();
            entry.forward(&mut to, name.into()).unwrap();
            entry.ack();
        }
        stage.close().unwrap();
    }
    let expected = ["first", "first", "second", "second"].map(str::as_bytes);
    assert_eq!(receive(&mut outputs, 4), expected);
    let page = engine.metrics().unwrap().to_prometheus();
    assert!(
        page.contains("pelton_duplicate_entries_total{shard=\"0\"} 2\n"),
        "{page}"
    );
}

#[test]
fn outputs_through_two_forwarders_of_one_topic_are_all_stored_in_order() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let source = engine.topic("source").open().unwrap();
    let (target, mut outputs) = subscribed(&engine, "target", "s");
    let (mut to, mut next) = ([(); 2].map(|()| target.forwarder().unwrap()), 0_u16);
    let _guard = source.subscribe("s").exactly_once().handler(move |entry| {
        for _ in 0..100 {
            let to = &mut to[usize::from(next / 30 % 2)];
            (entry.forward(to, Message::new(&next.to_le_bytes()))).unwrap();
            next += 1;
        }
        Verdict::Ack
    });
    send(&source, &["x"; 5]);
    let expected = Vec::from_iter((0..500).map(u16::to_le_bytes));
    assert_eq!(receive(&mut outputs, 500), expected);
}

#[test]
fn a_memory_source_of_a_later_run_is_not_taken_for_a_repeat() {
    let directory = tempfile::tempdir().unwrap();
    for run in 1..=3 {
        let engine = small(directory.path()).open().unwrap();
        let source = engine.topic("source").durability(Durability::Memory);
        let (source, target) = (
            source.open().unwrap(),
            engine.topic("target").open().unwrap(),
        );
        drop(target.subscribe("s").open().unwrap());
        let mut stage = source.subscribe("s").exactly_once().open().unwrap();
        send(&source, &["a"]);
        let entry = stage.recv().unwrap();
        (entry.forward_entry(&mut target.forwarder().unwrap())).unwrap();
        entry.ack();
        block_on(stage.flush_async()).unwrap();
        assert_eq!(target.subscriptions().unwrap()[0].backlog_entries, run);
    }
}

#[test]
fn a_stage_reports_a_terminated_destination_and_keeps_its_entry() {
    let engine = memory();
    let [source, target] = ["source", "target"].map(|it| engine.topic(it).open().unwrap());
    let mut stage = source.subscribe("s").exactly_once().open().unwrap();
    let mut to = target.forwarder().unwrap();
    target.terminate().unwrap();
    send(&source, &["a", "b"]);
    let entry = stage.recv().unwrap();
    entry.forward_entry(&mut to).unwrap();
    entry.ack();
    let error = stage.flush().unwrap_err();
    assert!(
        matches!(&error, StageError::Destination { topic, cause: Obstacle::Terminated, .. } if topic == "target"),
        "{error}"
    );
    assert_eq!(stage.recv_timeout(Duration::ZERO).unwrap_err(), error);
    let explained = engine.explain().unwrap();
    let why = &explained[0].first().unwrap().why;
    assert!(matches!(why, Why::DestinationBlocked { .. }), "{why}");
    drop(stage);
    let stats = eventually(&engine, ("source", "s"), |it| it.consumers.is_empty());
    assert_eq!(stats.backlog_entries, 2);
}

/// While a new entry is ready for the stage, its destination is the only reason to list the subscription.
#[test]
fn explain_reports_a_terminated_destination_while_an_entry_awaits_dispatch() {
    let mut fixture = Fixture::new(Durability::Memory);
    let driver = &mut fixture.driver;
    let target = driver
        .run_until(fixture.engine.topic("target").begin())
        .unwrap();
    let mut to = driver.run_until(target.begin_forwarder()).unwrap();
    driver.run_until(target.begin_terminate()).unwrap();
    let stage = fixture.topic.subscribe("s").exactly_once().begin();
    let mut stage = driver.run_until(stage).unwrap();
    fixture.send("a");
    let entry = fixture.driver.run_until(stage.recv_async()).unwrap();
    entry.forward_entry(&mut to).unwrap();
    entry.ack();
    fixture.driver.run_until(stage.flush_async()).unwrap_err();

    // A large entry closes the fast path, so the shard has to dispatch it. The resume is not awaited:
    // the shard then handles it and the `explain` of `why` in one turn, before it dispatches.
    fixture
        .driver
        .run_until(fixture.topic.begin_set_paused("s", true))
        .unwrap();
    let receipt = fixture.producer.send([0; 20_000]).unwrap();
    fixture.driver.run_until(receipt).unwrap();
    let _resume = fixture.topic.begin_set_paused("s", false);
    let why = fixture.why();
    assert!(matches!(why, Why::DestinationBlocked { .. }), "{why}");
}

#[test]
fn a_stage_can_run_in_a_task_of_another_thread() {
    fn is_send<T: Send>(value: T) -> T {
        value
    }
    let engine = memory();
    let source = engine.topic("source").open().unwrap();
    let (target, mut outputs) = subscribed(&engine, "target", "s");
    let mut stage = source.subscribe("s").exactly_once().open().unwrap();
    let mut to = target.forwarder().unwrap();
    let task = is_send(async move {
        let entry = stage.recv_async().await.unwrap();
        std::future::ready(entry.payload()).await;
        entry.forward_entry(&mut to).unwrap();
        entry.ack();
        stage.flush_async().await
    });
    let thread = std::thread::spawn(|| block_on(task));
    send(&source, &["a"]);
    assert_eq!(thread.join().unwrap(), Ok(()));
    assert_eq!(receive(&mut outputs, 1), [b"a"]);
}

#[test]
fn a_seek_in_either_direction_revokes_the_entry_that_was_dropped() {
    for durability in [Durability::Memory, Durability::Written] {
        let mut fixture = Fixture::new(durability);
        let subscribe = |name| fixture.topic.subscribe(name).exactly_once().begin();
        let _retains = fixture.driver.run_until(subscribe("other")).unwrap();
        let mut stage = fixture.driver.run_until(subscribe("s")).unwrap();
        let positions = fixture.send("abc");
        drop(fixture.driver.run_until(stage.recv_async()).unwrap());
        for (index, expected) in [(2, b"c"), (1, b"b"), (0, b"a"), (0, b"a")] {
            fixture.seek(InitialPosition::At(positions[index]));
            let entry = fixture.driver.run_until(stage.recv_async()).unwrap();
            assert_eq!(entry.payload(), expected);
        }
        // A seek to the dropped entry itself does not deliver it twice.
        for expected in [b"a", b"b", b"c"] {
            let entry = fixture.driver.run_until(stage.recv_async()).unwrap();
            assert_eq!(entry.payload(), expected);
            entry.ack();
        }
        assert_eq!(fixture.stats().backlog_entries, 0);
    }
}

#[test]
fn forward_entry_leaves_out_the_acked_messages_of_a_batch() {
    for kind in ["stage", "exactly-once handler", "handler"] {
        let engine = memory();
        let (source, mut first) = subscribed(&engine, "source", "s");
        let (target, mut outputs) = subscribed(&engine, "target", "s");
        let mut producer = source.producer().allow_mixed_keys().open().unwrap();
        // The second batch follows an output of the same run, which a handler does not copy.
        for batch in ["123", "456", "789"] {
            let messages = batch
                .as_bytes()
                .chunks(1)
                .map(|it| Message::new(it).key(it));
            producer.send_batch(messages).unwrap();
        }
        for acked in [&[0][..], &[0, 2], &[]] {
            let mut delivery = first.recv().unwrap();
            acked.iter().for_each(|&index| delivery.ack_message(index));
            delivery.keep();
        }
        first.close().unwrap();

        let (mut to, subscribe) = (target.forwarder().unwrap(), source.subscribe("s"));
        let _guard = if kind == "stage" {
            let mut stage = subscribe.exactly_once().open().unwrap();
            for _ in 0..3 {
                let entry = stage.recv().unwrap();
                entry.forward_entry(&mut to).unwrap();
                entry.ack();
            }
            stage.close().unwrap();
            None
        } else {
            let relay = move |entry: &pelton::HandlerDelivery<'_>| {
                entry.forward_entry(&mut to).unwrap();
                Verdict::Ack
            };
            Some(match kind {
                "handler" => subscribe.handler(relay).unwrap(),
                _ => subscribe.exactly_once().handler(relay).unwrap(),
            })
        };
        for expected in ["23", "5", "789"] {
            let output = outputs.recv_timeout(LONG).unwrap().unwrap();
            assert_eq!(letters(std::slice::from_ref(&output)), expected, "{kind}");
            assert_eq!(output.entry().batch_messages() as usize, expected.len());
            assert_eq!(
                output.key_hash(),
                pelton::producers::key_hash(&expected.as_bytes()[..1])
            );
            output.ack();
        }
    }
}

#[test]
fn a_batch_that_is_forwarded_again_with_fewer_messages_is_a_repeat() {
    let engine = memory();
    let (source, _retains) = subscribed(&engine, "source", "other");
    let (target, mut outputs) = subscribed(&engine, "target", "s");
    let mut stage = source.subscribe("s").exactly_once().open().unwrap();
    let mut to = target.forwarder().unwrap();
    let mut relay = |messages| {
        let entry = stage.recv().unwrap();
        assert_eq!(entry.message_count(), messages);
        entry.forward_entry(&mut to).unwrap();
        entry.ack();
        stage.flush().unwrap();
    };
    let mut producer = source.producer().open().unwrap();
    let position = producer
        .send_batch(["1", "2", "3"])
        .unwrap()
        .wait()
        .unwrap();
    relay(3);
    source
        .seek("s", SeekTo::Message { position, index: 1 })
        .unwrap();
    relay(2);
    producer.send("4").unwrap();
    relay(1);
    let received = [(); 2].map(|()| outputs.recv_timeout(LONG).unwrap().unwrap());
    assert_eq!(letters(&received), "1234");
}
