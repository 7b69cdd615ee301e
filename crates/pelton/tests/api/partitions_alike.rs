//! The same code on a plain topic, on one with one partition and on one with several.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::future::poll_fn;
use std::time::Duration;

use pelton::InitialPosition::{At, Earliest, Latest};
use pelton::consumers::{Entry, Select};
use pelton::diagnostics::Why;
use pelton::error::{ErrorKind, RecvError, StageError};
use pelton::policy::{DispatchRate, Letters, Retention};
use pelton::{
    Consumer, Delivery, Engine, Message, ReceivedMessage, Stop, SubscriptionKind, Topic, Verdict,
};

use crate::common::{LONG, block_on, some_turns, until};
use crate::fixture::Fixture;
use crate::silent_losses::{assert_logged, logged};

/// With this many keys, every partition has some.
const KEYS: u8 = 24;

fn on_each(check: impl Fn(&Engine, &Topic)) {
    for partitions in [0, 1, 3] {
        println!("with {partitions} partitions");
        let engine = Engine::in_memory().shards(2).open().unwrap();
        if partitions > 0 {
            engine.topic("t").open_partitioned(partitions).unwrap();
        }
        let topic = engine.topic("t").open().unwrap();
        assert_eq!(topic.name(), "t");
        assert_eq!(topic.partitions().len(), partitions.max(1) as usize);
        check(&engine, &topic);
    }
}

/// Stores a message for each key, whose payload is the key.
fn send(topic: &Topic) {
    let sender = topic.sender().open().unwrap();
    for key in 0..KEYS {
        sender.store(Message::new(&[key]).key(&[key])).unwrap();
    }
}

/// Calls `receive` until it has returned each key once.
fn expect_all(mut receive: impl FnMut() -> Option<u8>) {
    let mut keys = BTreeSet::new();
    until("all keys are received", || {
        while keys.len() < usize::from(KEYS)
            && let Some(key) = receive()
        {
            assert!(keys.insert(key), "{key} came twice");
        }
        keys.len() == usize::from(KEYS)
    });
}

fn ack(message: ReceivedMessage) -> u8 {
    let key = message.payload()[0];
    message.ack();
    key
}

fn ack_entry(delivery: Delivery) -> u8 {
    ack(delivery.into_messages().next().unwrap())
}

fn backlog(topic: &Topic) -> u64 {
    let rows = topic.subscriptions().unwrap();
    rows.iter().map(|it| it.backlog_messages).sum()
}

/// Checks that a call works on a single partition, and otherwise names the remedy.
#[track_caller]
fn needs_one<T: Debug>(topic: &Topic, result: pelton::Result<T>) -> Option<T> {
    if topic.partitions().len() == 1 {
        return Some(result.unwrap());
    }
    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Partitioned, "{error}");
    assert!(error.to_string().contains("partitions()"), "{error}");
    None
}

#[test]
fn every_receive_gets_every_message() {
    fn first_key(key: &mut Option<u8>) -> impl FnMut(Entry<'_>) -> Verdict {
        move |entry| {
            *key = Some(entry.messages().next().unwrap().payload[0]);
            Verdict::Ack
        }
    }
    let receives: [fn(&mut Consumer) -> Option<u8>; 15] = [
        |it| Some(ack_entry(it.recv().unwrap())),
        |it| it.try_recv().unwrap().map(ack_entry),
        |it| it.recv_timeout(LONG).unwrap().map(ack_entry),
        |it| Some(ack_entry(block_on(it.recv_async()).unwrap())),
        |it| Some(ack(it.recv_message().unwrap())),
        |it| it.try_recv_message().unwrap().map(ack),
        |it| it.recv_message_timeout(LONG).unwrap().map(ack),
        |it| Some(ack(block_on(it.recv_message_async()).unwrap())),
        |it| {
            Some(ack(
                block_on(poll_fn(|cx| it.poll_recv_message(cx))).unwrap()
            ))
        },
        |it| it.messages().next().map(|it| ack(it.unwrap())),
        |it| Some(ack(Select::new().recv_message(&mut [it]).unwrap().1)),
        |it| Some(ack_entry(Select::new().recv(&mut [it]).unwrap().1)),
        |it| {
            Some(ack(block_on(Select::new().recv_message_async(&mut [it]))
                .unwrap()
                .1))
        },
        |it| {
            let mut key = None;
            assert_eq!(it.for_each(1, first_key(&mut key)), Ok(1));
            key
        },
        |it| {
            let mut key = None;
            it.try_for_each(1, first_key(&mut key)).unwrap();
            key
        },
    ];
    on_each(|_, topic| {
        let mut consumer = topic.subscribe("s").name("c").open().unwrap();
        let names = (consumer.topic(), consumer.subscription(), consumer.name());
        assert_eq!(names, ("t", "s", "c"));
        assert_eq!(consumer.permits(), 1_000 * topic.partitions().len() as i64);
        for receive in receives {
            std::thread::scope(|scope| {
                scope.spawn(|| send(topic));
                expect_all(|| receive(&mut consumer));
            });
        }
        let brief = Duration::from_millis(1);
        assert!(consumer.recv_timeout(brief).unwrap().is_none());
        assert!(consumer.recv_message_timeout(brief).unwrap().is_none());
        consumer.flush_acks().unwrap();
        assert_eq!(backlog(topic), 0);
    });
}

#[test]
fn a_backlog_on_one_partition_holds_up_no_other_and_batches_arrive_whole() {
    on_each(|engine, topic| {
        let mut consumer = topic.subscribe("s").open().unwrap();
        for partition in topic.partitions() {
            let mut producer = partition.producer().open().unwrap();
            let payloads = Vec::from_iter(0..KEYS);
            producer.send_batch(payloads.chunks(1)).unwrap();
            producer.flush().unwrap();
        }
        some_turns(engine);
        for expected in 0..KEYS {
            let turn = topic.partitions().iter().map(|_| {
                let message = consumer.recv_message().unwrap();
                let partition = message.partition();
                assert_eq!(ack(message), expected);
                partition
            });
            assert_eq!(BTreeSet::from_iter(turn).len(), topic.partitions().len());
        }
    });
}

#[test]
fn a_consumer_settles_seeks_and_ends() {
    on_each(|_, topic| {
        let retention = Retention {
            retention_time_in_minutes: 60,
            retention_size_in_mb: 1,
        };
        let policy = topic.update_policy(|it| it.retention = retention).unwrap();
        assert_eq!(topic.policy().unwrap(), policy);
        let failover = topic.subscribe("s").kind(SubscriptionKind::Failover);
        let mut consumer = failover.open().unwrap();
        until("it is active", || consumer.is_active());
        send(topic);

        let held = Vec::from_iter((0..KEYS).map(|_| consumer.recv().unwrap()));
        consumer.redeliver_unacked();
        drop(held);
        let held = Vec::from_iter((0..KEYS).map(|_| consumer.recv().unwrap()));
        for (index, _) in topic.partitions().iter().enumerate() {
            let last = held.iter().rfind(|it| it.partition() == index).unwrap();
            consumer.ack_cumulative_to(last, 0).unwrap();
        }
        consumer.flush_acks().unwrap();
        assert_eq!(backlog(topic), 0);
        drop(held);

        for by_topic in [false, true] {
            let resets = consumer.resets();
            match by_topic {
                true => topic.seek("s", Earliest).unwrap(),
                false => consumer.seek(Earliest).unwrap(),
            }
            expect_all(|| Some(ack(consumer.recv_message().unwrap())));
            assert!(consumer.resets() > resets);
        }

        assert!(!consumer.reached_end());
        topic.terminate().unwrap();
        let mut stream = consumer.into_message_stream();
        assert!(block_on(stream.next()).is_none());
        assert!(stream.get_mut().reached_end());
        stream.into_inner().close().unwrap();
        topic.unsubscribe("s").unwrap();
        assert!(topic.subscriptions().unwrap().is_empty());
    });
}

#[test]
fn settings_reach_every_partition() {
    on_each(|_, topic| {
        let rate = Some(DispatchRate::messages_per_second(7));
        for name in ["b", "a"] {
            topic.create_subscription(name, Latest).unwrap();
        }
        topic.set_paused("a", true).unwrap();
        topic.set_subscription_dispatch_rate("a", rate).unwrap();
        let rows = topic.subscriptions().unwrap();
        let rows = Vec::from_iter(
            rows.iter()
                .map(|it| (&*it.name, it.paused, it.dispatch_rate)),
        );
        let count = topic.partitions().len();
        let expected = [("a", true, rate), ("b", false, None)].map(|it| vec![it; count]);
        assert_eq!(rows, expected.concat());

        topic.reserve(1 << 20).unwrap();
        topic.set_id_window(LONG, 1).unwrap();
        topic.set_compaction(true).unwrap();
        for partition in topic.partitions() {
            assert_eq!(partition.durability(), topic.durability());
            let sender = partition.sender().open().unwrap();
            // The second id has displaced the first, so none is a duplicate.
            let [first, _, last] = [b"x", b"y", b"x"]
                .map(|id| sender.store(Message::new(id).key(b"k").id(id)).unwrap());
            assert!(first < last);
            let mut view = partition.subscribe("v").read_compacted().open().unwrap();
            assert_eq!(view.recv_message().unwrap().position(), last);
        }
    });
}

#[test]
fn pools_and_workers_get_every_message_and_dead_letters_return() {
    on_each(|engine, topic| {
        let dead = engine.topic("t-s-DLQ");
        let dead = dead
            .open_partitioned(topic.partitions().len() as u32)
            .unwrap();
        let mut pool = topic.subscribe("s").open_shared().unwrap();
        assert_eq!(pool.topic(), "t");
        send(topic);
        for _ in 0..KEYS {
            let message = pool.recv_message().unwrap();
            assert_eq!(message.partition(), topic.partition_of(message.payload()));
            message.reject();
        }
        until("all are dead letters", || backlog(&dead) == u64::from(KEYS));
        pool.close().unwrap();
        needs_one(topic, dead.return_dead_letters("dlq", Letters::At(&[])));
        assert_eq!(
            dead.return_dead_letters("dlq", Letters::All),
            Ok(KEYS.into())
        );

        topic.terminate().unwrap();
        let (report, keys) = std::sync::mpsc::channel();
        let workers = topic.workers("s").concurrency(2).open().unwrap();
        let run = workers.run(Stop::new(), move |job| report.send(job.payload()[0]));
        run.unwrap();
        expect_all(|| keys.try_recv().ok());
    });
}

#[test]
fn a_biased_select_prefers_the_backlog_of_every_partition() {
    on_each(|engine, topic| {
        let bulk = engine.topic("bulk").open().unwrap();
        let mut consumers = [topic, &bulk].map(|it| it.subscribe("s").window(1).open().unwrap());
        send(&bulk);
        send(topic);
        for expected in [0, 1] {
            expect_all(|| {
                let (index, message) = Select::biased().recv_message(&mut consumers).unwrap();
                assert_eq!(index, expected);
                Some(ack(message))
            });
        }
    });
}

#[test]
fn a_call_that_needs_one_partition_fails_with_several() {
    on_each(|_, topic| {
        let mut consumer = topic.subscribe("s").manual_permits().open().unwrap();
        let first = &topic.partitions()[0];
        let at = first.sender().open().unwrap().store("a").unwrap();
        needs_one(topic, topic.producer().open());
        needs_one(topic, topic.forwarder());
        needs_one(topic, topic.reader(Earliest).open());
        needs_one(topic, topic.last_position("s"));
        needs_one(topic, topic.seek("s", At(at)));
        needs_one(topic, consumer.seek(At(at)));
        needs_one(topic, topic.create_subscription("created", At(at)));
        needs_one(topic, topic.subscribe("at").initial(At(at)).open());
        needs_one(topic, topic.subscribe("pool").initial(At(at)).open_shared());
        needs_one(topic, topic.subscribe("stage").exactly_once().open());
        drop(needs_one(
            topic,
            topic.subscribe("h").handler(|_| Verdict::Ack),
        ));
        if needs_one(topic, consumer.grant(1)).is_none() {
            assert_eq!(topic.subscriptions().unwrap().len(), 3);
            consumer.partitions()[0].grant(1).unwrap();
        }
        consumer.recv().unwrap().keep();
        needs_one(topic, consumer.ack_position(at));
        needs_one(topic, consumer.reject_position(at));
        needs_one(topic, topic.cancel("s", at));
    });
}

#[test]
fn a_reader_a_stage_and_a_handler_report_a_partition_that_they_would_miss() {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine.topic("t").open_partitioned(1).unwrap();
    let mut reader = topic.reader(Earliest).open().unwrap();
    let mut stage = topic.subscribe("s").exactly_once().open().unwrap();
    let guard = topic.subscribe("h").handler(|_| Verdict::Ack).unwrap();
    engine.topic("t").open().unwrap();
    assert!(reader.try_read().unwrap().is_none() && guard.error().is_none());

    let errors = std::thread::scope(|scope| {
        let blocked = scope.spawn(|| reader.messages().next().unwrap().unwrap_err());
        engine.topic("t").open_partitioned(2).unwrap();
        let Err(StageError::Recv(of_stage)) = stage.recv_timeout(LONG) else {
            panic!("the stage goes on");
        };
        [blocked.join().unwrap(), of_stage, guard.error().unwrap()]
    });
    for error in errors {
        assert!(matches!(error, RecvError::NewPartition { .. }), "{error}");
        assert!(error.to_string().contains("partitions()"), "{error}");
    }
}

#[test]
fn an_atomic_write_acks_on_every_partition_and_sends_to_the_one_that_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let engine = crate::common::small(dir.path()).shards(1).open().unwrap();
    let [from, to] = ["from", "to"].map(|it| engine.topic(it).open_partitioned(3).unwrap());
    needs_one(&to, engine.atomic_writer().destination(&to).open());

    let shared = from.subscribe("s").kind(SubscriptionKind::Shared);
    let (mut inputs, mut outputs) = (shared.open().unwrap(), to.subscribe("s").open().unwrap());
    let builder = engine.atomic_writer().source(&from);
    let builder = (to.partitions().iter()).fold(builder, |all, it| all.destination(it));
    let mut writer = builder.open().unwrap();
    send(&from);
    let mut write = writer.write().unwrap();
    needs_one(&to, write.send(&to, "a").map_err(Into::into));
    for _ in 0..KEYS {
        let input = inputs.recv().unwrap();
        let key = [input.messages().next().unwrap().payload[0]];
        write
            .send(&to.partitions()[to.partition_of(key)], key)
            .unwrap();
        write.ack(input).unwrap();
    }
    write.commit().wait().unwrap();
    assert_eq!(backlog(&from), 0);
    expect_all(|| {
        let output = outputs.recv_message().unwrap();
        assert_eq!(output.partition(), to.partition_of(output.payload()));
        Some(ack(output))
    });
}

#[test]
fn a_message_has_the_number_of_its_partition_through_any_handle() {
    let engine = Engine::in_memory().open().unwrap();
    let old = engine.topic("t").open_partitioned(1).unwrap();
    let mut whole = old.subscribe("s").open().unwrap();
    let grown = engine.topic("t").open_partitioned(3).unwrap();
    let last = &grown.partitions()[2];
    let mut own = last.subscribe("own").open().unwrap();
    last.sender().open().unwrap().store("a").unwrap();
    assert_eq!(own.recv_message().unwrap().partition(), 2);
    let message = whole.recv_message().unwrap();
    assert_eq!(whole.partitions()[message.partition()].topic(), last.name());
}

#[test]
fn an_outgrown_reader_or_handler_does_not_end_silently() {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine.topic("t").open_partitioned(1).unwrap();
    let mut reader = topic.reader(Earliest).open().unwrap();
    let guard = topic.subscribe("h").handler(|_| Verdict::Ack).unwrap();
    topic.terminate().unwrap();
    until("both end", || reader.reached_end() && guard.reached_end());
    assert!(!reader.has_message_available().unwrap());

    let lines = logged(|| drop(engine.topic("t").open_partitioned(2).unwrap()));
    assert_logged(&lines, &[&["ERROR", "handler_outgrown", "partition 1"]]);
    assert!(!reader.reached_end() && !guard.reached_end());
    assert!(reader.has_message_available().unwrap());
    assert!(block_on(reader.has_message_available_async()).unwrap());
    for error in [
        reader.read().unwrap_err(),
        block_on(guard.close()).unwrap_err(),
    ] {
        assert!(matches!(error, RecvError::NewPartition { .. }), "{error}");
    }
}

#[test]
fn an_overtaken_handler_is_logged_and_explained_and_fails_to_close() {
    let lines = logged(|| {
        let mut f = Fixture::new(pelton::Durability::Memory);
        let faster = f.topic.subscribe("s").begin_handler(|_| Verdict::Ack);
        let _faster = f.driver.run_until(faster).unwrap();
        let (go_on, may_go_on) = std::sync::mpsc::channel();
        let slow = f.topic.subscribe("slow").non_durable().window(1);
        let slow = slow.begin_handler(move |entry| match may_go_on.try_recv() {
            Ok(()) => Verdict::Ack,
            Err(_) => entry.postpone(Duration::from_millis(1)),
        });
        let guard = f.driver.run_until(slow).unwrap();
        for payload in ["a", "b", "c"] {
            f.send(payload);
            f.run_briefly();
        }
        (0..3).for_each(|_| go_on.send(()).unwrap());
        f.run_briefly();
        let all = f.driver.run_until(f.engine.begin_explain()).unwrap();
        let mut reasons = all.iter().flat_map(|it| &it.reasons);
        assert!(reasons.any(|it| matches!(it.why, Why::Gap)), "{all:?}");
        let error = f.driver.run_until(guard.close()).unwrap_err();
        assert!(matches!(error, RecvError::Gap { .. }), "{error}");
    });
    assert_logged(&lines, &[&["ERROR", "handler_held", "slow"]]);
}

#[test]
fn only_an_open_with_the_count_restores_a_deleted_partition() {
    let engine = Engine::in_memory().open().unwrap();
    let count = || engine.topic("t").open().map(|it| it.partitions().len());
    engine.topic("t").open_partitioned(3).unwrap();
    for (deleted, left) in [(1, Err(ErrorKind::Conflict)), (2, Ok(2))] {
        engine
            .delete_topic(&format!("t-partition-{deleted}"))
            .unwrap();
        assert_eq!(count().map_err(|it| it.kind()), left);
        engine.topic("t").open_partitioned(3).unwrap();
        assert_eq!(count(), Ok(3));
    }
}
