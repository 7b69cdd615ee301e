//! One handle that sends from any thread or task. `isolated/sender_memory.rs` counts its queues and
//! its memory.

use std::pin::pin;
use std::sync::{Arc, Barrier, OnceLock};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use pelton::error::{ErrorKind, ReceiptError, SendError, StoreError};
use pelton::policy::BacklogPolicy;
use pelton::producers::ProducerAccess;
use pelton::simulation::Fault;
use pelton::{Consumer, Durability, InitialPosition, Message, Sender, SubscriptionKind};

use crate::common::{LONG, Wakes, block_on, memory, receive, small, subscribed, until};
use crate::failed::Failed;
use crate::fixture::Fixture;

/// Opens a sender on a simulated engine, where every message goes through a queue.
fn queued(entries: usize) -> (Fixture, Sender) {
    let mut f = Fixture::new(Durability::Synced);
    let sender = f.driver.run_until(f.topic.sender().queue(entries).begin());
    (f, sender.unwrap())
}

#[test]
fn threads_and_tasks_keep_their_order_on_plain_and_partitioned_topics() {
    let dir = tempfile::tempdir().unwrap();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(3).build().unwrap();
    for engine in [memory(), small(dir.path()).shards(2).open().unwrap()] {
        let (plain, mut consumer) = subscribed(&engine, "t", "s");
        let parts = engine.topic("p").open_partitioned(3).unwrap();
        let mut of_parts = parts.subscribe("s").open().unwrap();
        for builder in [plain.sender(), parts.sender()] {
            let sender = builder.queue(2).open().unwrap();
            let tasks = Vec::from_iter((4..30).map(|key| {
                let sender = sender.clone();
                runtime.spawn(async move {
                    for n in 0..50 {
                        sender
                            .store_async(Message::new(&[n]).key(&[key]))
                            .await
                            .unwrap();
                    }
                })
            }));
            std::thread::scope(|scope| {
                for (key, sender) in (0..4).zip([&sender; 4]) {
                    scope.spawn(move || {
                        for n in 0..50 {
                            sender.clone().send(Message::new(&[n]).key(&[key])).unwrap();
                        }
                        sender.flush().unwrap();
                    });
                }
                if engine.shards() > 1 {
                    engine
                        .move_topic("t", 1 - plain.shard() as u32, "test")
                        .unwrap();
                }
            });
            tasks
                .into_iter()
                .for_each(|it| runtime.block_on(it).unwrap());
        }
        plain.terminate().unwrap();
        parts.terminate().unwrap();
        let mut counts = [0; 30];
        for message in consumer
            .messages()
            .chain(of_parts.messages())
            .map(Result::unwrap)
        {
            let count = &mut counts[usize::from(message.key().unwrap()[0])];
            assert_eq!(message.payload(), [*count % 50]);
            *count += 1;
            message.ack();
        }
        assert_eq!(counts, [100; 30]);
    }
}

#[test]
fn messages_are_routed_by_key_then_by_id_and_otherwise_in_turn() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(4).unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let sender = topic.sender().open().unwrap();
    assert_eq!(sender.topic(), "t");
    let mut route = |message: Message<'_>| {
        let position = sender.store(message).unwrap();
        let received = consumer.recv_message().unwrap();
        let partition = received.partition();
        assert_eq!(received.position(), position);
        received.ack();
        partition
    };
    for key in (0..8).map(|it| vec![it]) {
        assert_eq!(
            route(Message::from(&key).key(&key).id(&[9, key[0]])),
            topic.partition_of(&key)
        );
        assert_eq!(
            route(Message::from(&key).id(&key)),
            topic.partition_of(&key)
        );
    }
    assert_eq!(
        [(); 4].map(|()| route((&String::new()).into())),
        [1, 2, 3, 0]
    );
}

/// Sends until `action` has run in the middle of a send. A send on the fast path calls the waker of a waiting
/// consumer, so this also shows that a sender takes that path.
fn within_a_send(
    sender: &Sender,
    consumer: &mut Consumer,
    action: impl Fn() + Send + Sync + 'static,
) {
    struct Hook<F>(std::thread::ThreadId, OnceLock<()>, F);
    impl<F: Fn()> Wake for Hook<F> {
        fn wake(self: Arc<Self>) {
            if std::thread::current().id() == self.0 && IS_SENDING.get() {
                self.1.get_or_init(&self.2);
            }
        }
    }
    thread_local!(static IS_SENDING: std::cell::Cell<bool> = const { std::cell::Cell::new(false) });

    let hook = Arc::new(Hook(std::thread::current().id(), OnceLock::new(), action));
    let waker = Waker::from(Arc::clone(&hook));
    until("a send wakes the consumer", || {
        while consumer
            .poll_recv(&mut Context::from_waker(&waker))
            .map(|it| it.unwrap().ack())
            .is_ready()
        {}
        IS_SENDING.set(true);
        sender.store("first").unwrap();
        IS_SENDING.set(false);
        hook.1.get().is_some()
    });
}

#[test]
fn a_thread_that_stops_within_a_send_holds_up_nobody() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let (sender, stop) = (topic.sender().open().unwrap(), Arc::new(Barrier::new(2)));
    std::thread::scope(|scope| {
        let pause = Arc::clone(&stop);
        scope.spawn(|| {
            within_a_send(&sender, &mut consumer, move || {
                _ = (pause.wait(), pause.wait())
            })
        });
        stop.wait();
        let other = topic
            .subscribe("other")
            .initial(pelton::InitialPosition::Latest);
        let mut other = other.open().unwrap();
        sender.send("a").unwrap();
        block_on(sender.store_async("b")).unwrap();
        sender.send(Message::from("c").id(b"queued")).unwrap();
        let outcome = (sender.flush_timeout(LONG), receive(&mut other, 3).concat());
        stop.wait();
        assert_eq!(outcome, (Ok(true), b"abc".to_vec()));
    });
}

#[test]
fn a_send_from_within_a_send_is_refused() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let (sender, outcome) = (topic.sender().open().unwrap(), Arc::new(OnceLock::new()));
    let (inner, to) = (sender.clone(), Arc::clone(&outcome));
    within_a_send(&sender, &mut consumer, move || _ = to.set(inner.send("x")));
    assert!(matches!(outcome.get(), Some(Err(SendError::Nested { .. }))));
}

#[test]
fn waiting_tasks_all_send_although_some_are_cancelled_or_never_polled() {
    let (mut f, sender) = queued(2);
    let mut consumer = f.join(SubscriptionKind::Exclusive, |it| it);
    (0..2).for_each(|_| drop(sender.send("a").unwrap()));
    fn poll((wakes, send): &mut (Arc<Wakes>, std::pin::Pin<Box<impl Future>>)) -> bool {
        send.as_mut()
            .poll(&mut Context::from_waker(&Arc::clone(wakes).into()))
            .is_pending()
    }
    let mut tasks =
        Vec::from_iter((0..100).map(|_| (Arc::default(), Box::pin(sender.send_async("b")))));
    assert!(tasks.iter_mut().all(poll));
    f.run_briefly();
    let _stalled = Vec::from_iter(tasks.drain(..15));
    tasks.drain(..5);
    for _ in 0..80 {
        tasks.retain_mut(|it| it.0.take() == 0 || poll(it));
        f.run_briefly();
    }
    assert_eq!(f.read(&mut consumer), format!("aa{}", "b".repeat(80)));
}

#[test]
fn a_task_is_woken_behind_any_number_of_futures_that_are_not_polled() {
    let (mut f, sender) = queued(2);
    (0..2).for_each(|_| drop(sender.send("a").unwrap()));
    let mut sends = Vec::from_iter((0..100).map(|_| Box::pin(sender.send_async("b"))));
    let wakes = Arc::new(Wakes::default());
    for send in &mut sends {
        let waker = Arc::clone(&wakes).into();
        // The first poll may only yield.
        (0..2).for_each(|_| {
            assert!(
                send.as_mut()
                    .poll(&mut Context::from_waker(&waker))
                    .is_pending()
            )
        });
    }
    wakes.take();
    f.run_briefly();
    assert_eq!(wakes.take(), 100);
}

#[test]
fn a_fenced_sender_stays_fenced_on_a_new_thread() {
    let engine = memory();
    let (topic, _consumer) = subscribed(&engine, "t", "s");
    let sender = topic.sender().open().unwrap();
    sender.store("a").unwrap();
    let fencing = topic
        .producer()
        .access(ProducerAccess::ExclusiveWithFencing);
    fencing.open().unwrap().close().unwrap();
    let elsewhere = std::thread::scope(|scope| scope.spawn(|| sender.send("b")).join().unwrap());
    for sent in [sender.send("b"), elsewhere] {
        assert!(
            matches!(sent, Err(SendError::ProducerFenced { .. })),
            "{sent:?}"
        );
    }
}

#[test]
fn a_partition_that_was_only_opened_ahead_stays_fenced() {
    let engine = memory();
    let topic = engine.topic("p").open_partitioned(2).unwrap();
    let sender = topic.sender().open().unwrap();
    // Messages without a key start at the second partition.
    drop(sender.try_send("a").unwrap());
    let fencing = topic.partitions()[0]
        .producer()
        .access(ProducerAccess::ExclusiveWithFencing);
    fencing.open().unwrap().close().unwrap();
    let sent = std::thread::scope(|scope| {
        scope
            .spawn(|| [sender.send("b"), sender.send("c")])
            .join()
            .unwrap()
    });
    assert!(
        matches!(sent, [Ok(_), Err(SendError::ProducerFenced { .. })]),
        "{sent:?}"
    );
}

#[test]
fn a_send_does_not_report_an_old_failure_to_open_its_partition() {
    let engine = memory();
    let topic = engine.topic("p").open_partitioned(2).unwrap();
    let sender = topic.sender().open().unwrap();
    (0..2).for_each(|_| drop(sender.send("takes the first queues").unwrap()));
    let first = &topic.partitions()[0];
    let waiting = first
        .producer()
        .access(ProducerAccess::WaitForExclusive)
        .begin();
    assert!(
        first
            .producer()
            .open()
            .failed_with(ErrorKind::Busy, "exclusive access")
    );
    std::thread::scope(|scope| {
        scope.spawn(|| {
            drop(
                sender
                    .send_timeout("to the second partition", LONG)
                    .unwrap(),
            );
            drop(waiting);
            until("the end of the wait", || first.producer().open().is_ok());
            sender.store("to the first").unwrap();
        });
    });
}

#[test]
fn a_blocking_send_does_not_report_the_failed_open_of_an_earlier_try() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let sender = topic.sender().open().unwrap();
    sender.store("takes the first queue").unwrap();
    let waiting = topic
        .producer()
        .access(ProducerAccess::WaitForExclusive)
        .begin();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            assert!(sender.try_send("begins an open").is_err());
            assert!(topic.producer().open().is_err());
            drop(waiting);
            until("the end of the wait", || topic.producer().open().is_ok());
            sender.store("opens again").unwrap();
        });
    });
}

#[test]
fn a_first_try_opens_the_queues_to_all_partitions() {
    let engine = memory();
    let sender = engine
        .topic("p")
        .open_partitioned(8)
        .unwrap()
        .sender()
        .open()
        .unwrap();
    (0..8).for_each(|_| drop(sender.send("takes the first queues").unwrap()));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let _may_be_full = sender.try_send("a");
            crate::common::some_turns(&engine);
            (0..8).for_each(|_| drop(sender.try_send("b").unwrap()));
        });
    });
}

#[test]
fn a_blocking_send_times_out_and_leaves_no_task_of_its_thread_asleep() {
    let (mut f, sender) = queued(2);
    let (mut send, wakes) = (pin!(sender.send_async("b")), Arc::new(Wakes::default()));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            (0..2).for_each(|_| drop(sender.try_send("a").unwrap()));
            assert!(
                send.as_mut()
                    .poll(&mut Context::from_waker(&Arc::clone(&wakes).into()))
                    .is_pending()
            );
            assert!(
                sender
                    .send_timeout("x", Duration::from_millis(5))
                    .unwrap_err()
                    .is_full()
            );
        });
    });
    f.run_briefly();
    assert!(wakes.take() > 0);
    f.driver.run_until(send).unwrap();
}

#[test]
fn a_flush_covers_other_threads_and_reports_a_failure_once() {
    let (mut f, sender) = queued(1_024);
    let send = || {
        (0..300)
            .map(|_| sender.send("a").unwrap())
            .collect::<Vec<_>>()
    };
    let receipts = std::thread::scope(|scope| scope.spawn(send).join().unwrap());
    assert_eq!(sender.flush_timeout(Duration::ZERO), Ok(false));
    assert_eq!(sender.flush(), Err(ReceiptError::WouldBlock));
    assert_eq!(f.driver.run_until(sender.flush_async()), Ok(()));
    assert!(receipts.iter().all(|it| it.try_get().unwrap().is_ok()));

    // The failure is several pages of receipts ago.
    f.driver
        .run_until(
            f.topic
                .update_policy_async(|it| it.message_ttl_seconds = 10),
        )
        .unwrap();
    let too_late = Message::from("b").deliver_after(LONG);
    let refused = f.driver.run_until(sender.store_async(too_late));
    assert_eq!(refused, Err(ReceiptError::DelayTooLong.into()));
    send();
    assert_eq!(
        f.driver.run_until(sender.flush_async()),
        Err(ReceiptError::DelayTooLong)
    );
    send();
    assert_eq!(f.driver.run_until(sender.flush_async()), Ok(()));

    f.world.fault(Fault::Write);
    sender.send("c").unwrap();
    let flushed = f.driver.run_until(sender.flush_async());
    assert!(matches!(flushed, Err(ReceiptError::Unknown { .. })));
}

#[test]
fn a_thread_learns_of_its_failure_although_another_has_flushed() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    topic
        .update_policy(|it| it.message_ttl_seconds = 1)
        .unwrap();
    let sender = topic.sender().open().unwrap();
    sender.send(Message::from("a").deliver_after(LONG)).unwrap();
    let flush_twice = || [sender.flush(), sender.flush()];
    let other = std::thread::scope(|scope| scope.spawn(flush_twice).join().unwrap());
    assert_eq!(other, [Err(ReceiptError::DelayTooLong), Ok(())]);
    assert_eq!(flush_twice(), other);
}

#[test]
fn the_flushes_of_partitioned_producers_time_out() {
    let mut f = Fixture::new(Durability::Synced);
    let parts = f
        .driver
        .run_until(f.engine.topic("p").begin_partitioned(2))
        .unwrap();
    let parts = f.driver.run_until(parts.sender().begin()).unwrap();
    parts.send("a").unwrap();
    for (timeout, is_flushed) in [(Duration::from_millis(2), false), (LONG, true)] {
        std::thread::scope(|scope| {
            scope.spawn(|| assert_eq!(parts.flush_timeout(timeout), Ok(is_flushed)));
        });
        f.run_briefly();
    }
}

#[test]
fn refusals_name_their_cause_and_send_nothing() {
    let (mut f, sender) = queued(2);
    let mut consumer = f.join(SubscriptionKind::Exclusive, |it| it);
    assert!(matches!(
        sender.store("x"),
        Err(StoreError::WouldBlock { .. })
    ));
    for _ in 0..2 {
        let numbered = sender.send(Message::from("x").sequence(1));
        assert!(matches!(numbered, Err(SendError::SharedSequence { .. })));
    }
    assert_eq!(f.read(&mut consumer), "");

    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    assert!(
        topic
            .sender()
            .queue(1)
            .open()
            .failed_with(ErrorKind::Invalid, "invalid queue size")
    );
    let sender = topic.sender().open().unwrap();
    sender.store("a").unwrap();
    let on_new_thread = || std::thread::scope(|it| it.spawn(|| sender.send("x")).join().unwrap());
    let _holder = topic
        .producer()
        .access(ProducerAccess::ExclusiveWithFencing)
        .open()
        .unwrap();
    assert!(matches!(
        on_new_thread(),
        Err(SendError::ProducerFenced { .. })
    ));
    engine.shutdown(LONG);
    assert!(matches!(on_new_thread(), Err(SendError::Closed { .. })));
}

#[test]
fn it_opens_at_a_full_quota_that_refuses_its_sends_until_there_is_room() {
    let engine = memory();
    let plain = engine.topic("t").open().unwrap();
    let parts = engine.topic("p").open_partitioned(2).unwrap();
    let topics = [&plain, &parts.partitions()[0], &parts.partitions()[1]];
    let mut consumers = topics.map(|topic| {
        let subscribe = topic.subscribe("s").initial(InitialPosition::Earliest);
        let consumer = subscribe.open().unwrap();
        let limit = |it: &mut pelton::Policy| {
            it.backlog_quota.limit_size = 1;
            it.backlog_quota.policy = BacklogPolicy::ProducerException;
        };
        topic.update_policy(limit).unwrap();
        topic.sender().open().unwrap().store("fills it").unwrap();
        consumer
    });
    let is_full =
        |error: pelton::Error| error.failed_with(ErrorKind::Full, "the backlog quota is exceeded");
    assert!(is_full(plain.producer().open().unwrap_err()));

    let senders = [plain.sender(), parts.sender()].map(|it| it.open().unwrap());
    // Messages without a key go to each partition in turn.
    let send_to_all = || [0, 1, 1].map(|it| senders[it].send("a").unwrap().wait().map(drop));
    let from_new_thread = || std::thread::scope(|it| it.spawn(send_to_all).join().unwrap());
    let refused = [(); 3].map(|()| Err(ReceiptError::BacklogQuota));
    assert_eq!(send_to_all(), refused);
    assert_eq!(from_new_thread(), refused);

    for send in [&send_to_all as &dyn Fn() -> _, &from_new_thread] {
        for consumer in &mut consumers {
            receive(consumer, 1);
            consumer.flush_acks().unwrap();
        }
        assert_eq!(send(), [Ok(()), Ok(()), Ok(())]);
    }
}
