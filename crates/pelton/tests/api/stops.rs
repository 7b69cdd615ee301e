//! A `Stop` that ends the receives of consumers, readers, stages and pools.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use pelton::consumers::Select;
use pelton::error::{ErrorKind, StageError};
use pelton::workers::Stop;
use pelton::{Consumer, Durability, Engine, InitialPosition, ReceivedMessage, RecvError, Verdict};

use crate::common::{LONG, Wakes, block_on, memory, small, stats_of, until};
use crate::failed::Failed;
use crate::fixture::{Fixture, letters};

#[track_caller]
fn assert_stopped<T>(result: Result<T, RecvError>) {
    let error = result.err();
    assert!(
        matches!(error, Some(RecvError::Stopped { .. })),
        "{error:?}"
    );
}

#[track_caller]
fn assert_stage_stopped<T>(result: Result<T, StageError>) {
    match result {
        Err(StageError::Recv(error)) => assert_stopped::<T>(Err(error)),
        other => panic!("{:?}", other.err()),
    }
}

#[track_caller]
fn assert_no_receive_works(consumer: &mut Consumer) {
    assert_stopped(consumer.try_recv_message());
    assert_stopped(consumer.recv_message());
    assert_stopped(consumer.recv_message_timeout(LONG));
    assert_stopped(block_on(consumer.recv_message_async()));
    assert_stopped(consumer.try_recv());
    assert_stopped(consumer.recv());
    assert_stopped(consumer.recv_timeout(LONG));

    assert_stopped(block_on(consumer.recv_async()));
    assert_stopped(consumer.for_each(10, |_| unreachable!()));
    assert_stopped(consumer.try_for_each(10, |_| unreachable!()));
    assert!(consumer.messages().next().is_none());
}

/// Checks that `receive` sleeps until the stop, and returns its result.
#[track_caller]
fn woken_by<F: Future>(stop: &Stop, f: &mut Fixture, receive: F) -> F::Output {
    let (mut receive, wakes) = (pin!(receive), Arc::new(Wakes::default()));
    let waker = Waker::from(Arc::clone(&wakes));
    let mut poll = || receive.as_mut().poll(&mut Context::from_waker(&waker));
    until("the receive sleeps", || {
        assert!(poll().is_pending());
        f.run_briefly();
        wakes.take() == 0
    });
    stop.stop();
    assert!(wakes.has_any());
    // A poll may yield before it looks.
    match (0..2).map(|_| poll()).find(Poll::is_ready) {
        Some(Poll::Ready(result)) => result,
        _ => panic!("the receive goes on waiting"),
    }
}

#[test]
fn prefetched_messages_use_no_attempt_and_earlier_ones_can_be_acked() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        for has_timeout in [false, true] {
            let (mut f, stop) = (Fixture::new(Synced), Stop::new());
            f.limit_attempts(1, 0);
            let mut consumer = f.join(kind, |it| match has_timeout {
                true => it.ack_timeout(LONG).stop_on(&stop),
                false => it.stop_on(&stop),
            });
            f.send("abcd");
            assert_eq!(f.stats().unacked_messages, 4);
            let held = consumer.recv_message().unwrap();
            stop.stop();
            assert_no_receive_works(&mut consumer);
            held.ack();
            f.driver.run_until(consumer.close_async()).unwrap();

            let mut f = f.after_shutdown();
            let mut next = f.join(kind, |it| it);
            let rest = f.take(&mut next);
            assert_eq!(letters(&rest), "bcd");
            assert!(rest.iter().all(|it| it.redelivery_count() == 0));
            assert_eq!(f.dead_letters(), "");
        }
    }
}

#[test]
fn a_stop_ends_a_run_on_the_fast_path() {
    for is_by_reference in [false, true] {
        let (mut f, stop) = (Fixture::new(Memory), Stop::new());
        let mut consumer = f.join(Exclusive, |it| it.stop_on(&stop));
        // Only on the fast path does a message arrive without a turn of the shard.
        until("the consumer has a lease", || {
            f.take(&mut consumer).into_iter().for_each(|it| it.ack());
            f.run_briefly();
            f.producer.send("x").unwrap();
            consumer.try_recv().unwrap().map(|it| it.ack()).is_some()
        });
        for letter in ["a", "b", "c"] {
            f.producer.send(letter).unwrap();
        }
        if is_by_reference {
            let handled = consumer.for_each(10, |_| {
                stop.stop();
                Verdict::Ack
            });
            assert_eq!(handled, Ok(1));
        } else {
            consumer.recv_message().unwrap().ack();
            stop.stop();
        }
        f.producer.send("d").unwrap();
        assert_no_receive_works(&mut consumer);
        drop(consumer);
        let mut next = f.join(Exclusive, |it| it);
        assert_eq!(f.read(&mut next), "bcd");
    }
}

#[test]
fn the_rest_of_a_batch_is_withheld_and_uses_no_attempt() {
    for kind in [Exclusive, Shared, KeyShared] {
        for receives_again in [false, true] {
            let (mut f, stop) = (Fixture::new(Synced), Stop::new());
            f.limit_attempts(1, 0);
            let mut consumer = f.join(kind, |it| it.stop_on(&stop));
            f.send_batch("abc");
            f.run_briefly();
            let held = consumer.recv_message().unwrap();
            stop.stop();
            if receives_again {
                assert_no_receive_works(&mut consumer);
            }
            held.ack();
            // The engine may deliver the rest to the same consumer again.
            f.run_briefly();
            drop(consumer);
            let mut next = f.join(kind, |it| it);
            assert_eq!(f.read(&mut next), "bc", "{kind:?} {receives_again}");
            assert_eq!(f.dead_letters(), "");
        }
    }
}

#[test]
fn a_seek_and_a_shutdown_do_not_undo_a_stop() {
    for seeks_first in [false, true] {
        let (mut f, stop) = (Fixture::new(Synced), Stop::new());
        let mut consumer = f.join(Exclusive, |it| it.manual_permits().stop_on(&stop));
        f.send("ab");
        if !seeks_first {
            stop.stop();
        }
        f.seek(InitialPosition::Earliest);
        f.run_briefly();
        // A grant makes the consumer follow the seek.
        consumer.grant(2).unwrap();
        assert_eq!((consumer.resets(), f.stats().unacked_messages), (1, 2));
        if seeks_first {
            consumer.recv_message().unwrap().ack();
            stop.stop();
        }
        assert_no_receive_works(&mut consumer);
        f.driver.shutdown(LONG).unwrap();
        assert_no_receive_works(&mut consumer);
    }
}

#[test]
fn a_stop_that_was_given_before_the_open_ends_every_kind_of_receiver() {
    let (engine, stop, other) = (memory(), Stop::new(), Stop::new());
    let topic = engine.topic("t").open().unwrap();
    let parts = engine.topic("p").open_partitioned(12).unwrap();
    stop.stop();
    let subscribe = |name| topic.subscribe(name).stop_on(&stop).stop_on(&other);
    let mut consumer = subscribe("consumer").open().unwrap();
    let mut stage = subscribe("stage").exactly_once().open().unwrap();
    let mut pool = subscribe("pool").open_shared().unwrap();
    let reader = topic.reader(InitialPosition::Earliest).stop_on(&stop);
    let mut reader = reader.open().unwrap();
    let mut all = parts.subscribe("all").stop_on(&stop).open().unwrap();
    let wide = parts.subscribe("wide").stop_on(&stop).open_shared();
    let mut wide = wide.unwrap();
    let parts = engine.topic("p").open_partitioned(14).unwrap();
    topic.sender().open().unwrap().store("a").unwrap();
    for part in parts.partitions() {
        part.sender().open().unwrap().store("a").unwrap();
    }

    assert_no_receive_works(&mut consumer);
    assert_stage_stopped(stage.recv());
    assert_stage_stopped(stage.try_recv());
    assert_stopped(reader.read());
    assert_stopped(reader.try_read());
    assert_no_receive_works(&mut all);
    assert_eq!(all.partitions().len(), 14);
    all.partitions()
        .iter_mut()
        .for_each(assert_no_receive_works);
    assert_stopped(pool.recv());
    assert_stopped(wide.try_recv_message());
    match Select::biased().recv(&mut [&mut consumer]) {
        Err(error) if error.consumer_index() == Some(0) => {
            assert_stopped::<()>(Err(error.downcast_ref::<RecvError>().unwrap().clone()))
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(Select::new().messages([&mut pool, &mut wide]).count(), 0);
    assert_eq!(reader.messages().chain(all.messages()).count(), 0);
    assert!(block_on(consumer.into_message_stream().next()).is_none());
    assert!(block_on(reader.into_message_stream().next()).is_none());
    assert!(block_on(all.into_message_stream().next()).is_none());
    assert!(block_on(pool.into_message_stream().next()).is_none());
}

#[test]
fn a_stop_wakes_every_kind_of_receive() {
    for durability in [Memory, Synced] {
        let (mut f, stops) = (Fixture::new(durability), [(); 6].map(|()| Stop::new()));
        let (topic, [a, b, c, d, e, g]) = (f.topic.clone(), &stops);
        let subscribe = |name, stop| topic.subscribe(name).stop_on(stop);
        let mut consumer = f.join(Exclusive, |it| it.stop_on(a));
        assert_stopped(woken_by(a, &mut f, consumer.recv_async()));

        let reader = topic.reader(InitialPosition::Latest).stop_on(b).begin();
        let mut reader = f.driver.run_until(reader).unwrap();
        assert_stopped(woken_by(b, &mut f, reader.read_async()));

        let stage = subscribe("stage", c).exactly_once().begin();
        let mut stage = f.driver.run_until(stage).unwrap();
        assert_stage_stopped(woken_by(c, &mut f, stage.recv_async()));

        let pool = subscribe("pool", d).begin_shared();
        let mut pool = f.driver.run_until(pool).unwrap();
        assert_stopped(woken_by(d, &mut f, pool.recv_async()));

        let parts = f.engine.topic("p").begin_partitioned(12);
        let parts = f.driver.run_until(parts).unwrap();
        let all = parts.subscribe("all").stop_on(e).begin();
        let mut all = f.driver.run_until(all).unwrap();
        assert_stopped(woken_by(e, &mut f, all.recv_async()));

        let both = ["x", "y"].map(|it| f.driver.run_until(subscribe(it, g).begin()).unwrap());
        let mut merged = Select::biased().into_message_stream(both);
        assert!(woken_by(g, &mut f, merged.next()).is_none());
    }
}

#[test]
fn a_stage_stops_while_its_destination_is_full_and_loses_no_output() {
    let (mut f, stop) = (Fixture::new(Memory), Stop::new());
    let target = f.driver.run_until(f.engine.topic("to").begin()).unwrap();
    let quota = target.update_policy_async(|it| it.backlog_quota.limit_size = 1);
    f.driver.run_until(quota).unwrap();
    let mut outputs = f.driver.run_until(target.subscribe("s").begin()).unwrap();
    let mut to = f.driver.run_until(target.begin_forwarder()).unwrap();
    let stage = f.topic.subscribe("s").stop_on(&stop).exactly_once().begin();
    let mut stage = f.driver.run_until(stage).unwrap();
    f.send("ab");
    let entry = f.driver.run_until(stage.recv_async()).unwrap();
    // That is more than the forwarder's queue holds.
    (0..10_000).for_each(|_| entry.forward_entry(&mut to).unwrap());
    entry.ack();
    assert_stage_stopped(woken_by(&stop, &mut f, stage.recv_async()));

    let quota = target.update_policy_async(|it| it.backlog_quota.limit_size = -1);
    f.driver.run_until(quota).unwrap();
    f.driver.run_until(stage.flush_async()).unwrap();
    assert_eq!(f.stats().backlog_messages, 1);
    for _ in 0..10_000 {
        let output = f.driver.run_until(outputs.recv_message_async()).unwrap();
        assert_eq!(output.payload(), b"a");
        output.ack();
    }
    assert_eq!(f.read(&mut outputs), "");
}

#[test]
fn a_stage_does_not_get_a_dropped_entry_again_after_a_stop() {
    let (mut f, stop) = (Fixture::new(Memory), Stop::new());
    let stage = f.topic.subscribe("s").stop_on(&stop).exactly_once().begin();
    let mut stage = f.driver.run_until(stage).unwrap();
    f.send("a");
    drop(f.driver.run_until(stage.recv_async()).unwrap());
    stop.stop();
    assert_stage_stopped(stage.try_recv());
    assert_eq!(f.stats().backlog_messages, 1);
}

#[test]
fn a_handler_refuses_a_stop() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let builder = topic.subscribe("s").stop_on(&Stop::new());
    let error = builder.handler(|_| Verdict::Ack).unwrap_err();
    assert!(error.failed_with(ErrorKind::Invalid, "subscribing"));
    assert!(error.to_string().contains("close its guard"), "{error}");
}

/// Acks until the end. A receive that begins after `has_returned` is set must get nothing.
fn consume(
    mut messages: impl Iterator<Item = Result<ReceivedMessage, RecvError>>,
    has_returned: &AtomicBool,
    acks: &AtomicU64,
) {
    loop {
        let is_late = has_returned.load(SeqCst);
        let Some(message) = messages.next() else {
            return;
        };
        assert!(!is_late, "{message:?} came after the stop");
        message.unwrap().ack();
        acks.fetch_add(1, SeqCst);
    }
}

fn stop_many_threads(engine: &Engine, durability: Durability) {
    const NAMES: [&str; 4] = ["single", "shared", "pool", "workers"];
    let topic = engine.topic("t").durability(durability).open().unwrap();
    let empty = engine.topic("empty").open().unwrap();
    let (stop, has_returned) = (Stop::new(), &AtomicBool::new(false));
    let acks = &NAMES.map(|_| Arc::new(AtomicU64::new(0)));
    let subscribe = |at: usize| topic.subscribe(NAMES[at]).stop_on(&stop);
    let mut consumers = vec![(0, subscribe(0).open().unwrap())];
    consumers.extend((0..4).map(|_| (1, subscribe(1).kind(Shared).open().unwrap())));
    let mut sleeper = empty.subscribe("s").stop_on(&stop).open().unwrap();
    let pool = subscribe(2).open_shared().unwrap();
    let workers = topic.workers(NAMES[3]).concurrency(4).open().unwrap();
    let (mut producer, mut sent) = (topic.producer().open().unwrap(), 0);

    std::thread::scope(|scope| {
        for (at, mut consumer) in consumers {
            scope.spawn(move || {
                consume(consumer.messages(), has_returned, &acks[at]);
                consumer.close().unwrap();
            });
        }
        for mut worker in vec![pool; 4] {
            scope.spawn(move || {
                consume(worker.messages(), has_returned, &acks[2]);
                worker.close().unwrap();
            });
        }
        scope.spawn(|| assert_stopped(sleeper.recv()));
        scope.spawn(|| {
            let jobs = Arc::clone(&acks[3]);
            let work = move |_: &_| {
                jobs.fetch_add(1, SeqCst);
                Ok::<_, Infallible>(())
            };
            assert!(
                workers
                    .run(stop.clone(), work)
                    .unwrap()
                    .unfinished
                    .is_empty()
            );
        });
        // Each of the calls has to wait for all receivers, although another has begun to stop them.
        for _ in 0..3 {
            scope.spawn(|| {
                until("all have acked", || {
                    acks.iter().all(|it| it.load(SeqCst) >= 300)
                });
                stop.stop();
                has_returned.store(true, SeqCst);
            });
        }
        while sent < 5_000 || (!has_returned.load(SeqCst) && sent < 20_000) {
            producer.send("m").unwrap();
            sent += 1;
        }
    });
    producer.send("after the stop").unwrap().wait().unwrap();
    for (name, acks) in NAMES.into_iter().zip(acks) {
        let left = stats_of(engine, "t", name).backlog_messages;
        assert_eq!(left + acks.load(SeqCst), sent + 1, "{name}");
    }
    assert!(engine.shutdown(Duration::from_secs(60)).stored);
}

#[test]
fn one_stop_ends_many_consumers_and_workers_and_each_ack_counts() {
    for _ in 0..3 {
        stop_many_threads(&memory(), Memory);
    }
    let directory = tempfile::tempdir().unwrap();
    stop_many_threads(&small(directory.path()).open().unwrap(), Synced);
}
