//! With default options, sends keep their order, and an ack, a termination and a stop all wait for them.
#![expect(clippy::disallowed_types, reason = "an application may use a lock")]

use std::cell::Cell;
use std::future::pending;
use std::pin::{Pin, pin};
use std::sync::{Barrier, Mutex};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use pelton::Durability::{Memory, Synced, Written};
use pelton::error::ReceiptError;
use pelton::policy::BacklogPolicy;
use pelton::workers::{Job, JobError, Stop};
use pelton::{Consumer, Engine, InitialPosition, Message, Policy, RecvError, Topic};

use crate::common::{memory, small, stats_of, subscribed, until};
use crate::fixture::Fixture;

/// No shared tail takes a message of this size.
const LARGE: usize = 17_000;
const OK: Result<(), JobError> = Ok(());

fn numbered(number: u32, bytes: usize) -> Vec<u8> {
    let mut payload = number.to_le_bytes().to_vec();
    payload.resize(bytes, 0);
    payload
}

fn number_of(payload: &[u8]) -> u32 {
    u32::from_le_bytes(payload[..4].try_into().unwrap())
}

/// Receives up to the end of the topic.
fn numbers(consumer: &mut Consumer) -> Vec<u32> {
    let number = |message: Result<pelton::ReceivedMessage, _>| {
        let message = message.unwrap();
        let number = number_of(message.payload());
        message.ack();
        number
    };
    consumer.messages().map(number).collect()
}

/// Any backlog is at this quota.
pub(super) fn tiny_quota(policy: &mut Policy) {
    policy.backlog_quota.limit_size = 1;
}

impl Fixture {
    pub(super) fn update(&mut self, topic: &Topic, update: impl Fn(&mut Policy)) {
        (self.driver.run_until(topic.update_policy_async(update))).unwrap();
    }

    pub(super) fn backlog_of(&mut self, topic: &Topic) -> u64 {
        self.driver.run_until(topic.begin_subscriptions()).unwrap()[0].backlog_messages
    }

    /// Polls a future for half a second.
    pub(super) fn poll_briefly<T>(
        &mut self,
        mut future: Pin<&mut impl Future<Output = T>>,
    ) -> Option<T> {
        (0..100).find_map(|_| {
            self.driver.run_for(Duration::from_millis(5));
            match future
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
            {
                Poll::Ready(output) => Some(output),
                Poll::Pending => None,
            }
        })
    }
}

#[test]
fn a_job_is_acked_only_when_its_sends_are_stored() {
    for way in ["sender", "producer", "burst"] {
        let mut it = Fixture::new(Synced);
        let (out, sender) = it.destination("out", Memory);
        it.update(&out, tiny_quota);
        it.driver.run_until(sender.store_async("full")).unwrap();
        let producer = Mutex::new(it.driver.run_until(out.producer().begin()).unwrap());
        let workers = it.topic.workers("s").concurrency(2).begin();
        let workers = it.driver.run_until(workers).unwrap();
        it.send("ab");
        // The two jobs share a task, and only the first sends.
        let mut running = pin!(workers.run_async(pending::<()>(), async |job| {
            match way {
                _ if job.payload() != b"a" => {}
                "sender" => drop(sender.send_async("x").await?),
                "producer" => drop(producer.lock().unwrap().send("x")?),
                _ => drop(
                    producer
                        .lock()
                        .unwrap()
                        .try_send_each(&mut ["x"].into_iter())?,
                ),
            }
            OK
        }));
        let topic = it.topic.clone();
        it.poll_briefly(running.as_mut());
        assert_eq!(it.backlog_of(&topic), 1, "{way}");

        it.update(&out, |it| it.backlog_quota.limit_size = -1);
        it.poll_briefly(running.as_mut());
        assert_eq!(
            (it.backlog_of(&topic), it.backlog_of(&out)),
            (0, 2),
            "{way}"
        );
    }
}

#[test]
fn a_failed_send_is_retried_with_its_job_unless_the_job_has_seen_the_error() {
    for way in ["send", "store", "flush"] {
        let mut it = Fixture::new(Synced);
        let (out, sender) = it.destination("out", Memory);
        it.driver.run_until(sender.store_async("full")).unwrap();
        it.update(&out, |it| {
            tiny_quota(it);
            it.backlog_quota.policy = BacklogPolicy::ProducerException;
        });
        let workers = it.driver.run_until(it.topic.workers("s").begin()).unwrap();
        it.send("a");
        let runs = Cell::new(0);
        let mut running = pin!(workers.run_async(pending::<()>(), async |_| {
            runs.set(runs.get() + 1);
            match way {
                "store" => drop(sender.store_async("x").await.unwrap_err()),
                _ => drop(sender.send_async("x").await?),
            }
            if way == "flush" {
                sender.flush_async().await.unwrap_err();
            }
            OK
        }));
        (0..10).for_each(|_| _ = it.poll_briefly(running.as_mut()));
        let state = (runs.get() > 1, it.backlog_of(&it.topic.clone()));
        assert_eq!(
            state,
            if way == "send" { (true, 1) } else { (false, 0) },
            "{way}"
        );
    }
}

#[test]
fn a_worker_goes_on_while_the_sends_of_its_jobs_are_synced() {
    let mut it = Fixture::new(Synced);
    let (_out, sender) = it.destination("out", Synced);
    let workers = it.driver.run_until(it.topic.workers("s").begin()).unwrap();
    it.send("abc");
    let runs = Cell::new(0);
    let mut running = pin!(workers.run_async(pending::<()>(), async |_| {
        runs.set(runs.get() + 1);
        sender.send_async("x").await.map(drop)
    }));
    it.run_briefly();
    // Without a turn of the shard, no send is stored.
    for _ in 0..10 {
        let _ = running
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()));
    }
    assert_eq!(runs.get(), 3);
}

#[test]
fn jobs_that_send_to_their_own_full_topic_drain_it() {
    for is_sender in [true, false] {
        let mut it = Fixture::new(Synced);
        let (topic, sender) = it.destination("t", Synced);
        let producer = Mutex::new(it.driver.run_until(topic.producer().begin()).unwrap());
        it.send("aa");
        it.update(&topic, tiny_quota);
        drop(sender.try_send("held").unwrap());
        let workers = it.driver.run_until(topic.workers("s").begin()).unwrap();
        let runs = Cell::new(0);
        let running = pin!(workers.run_async(pending::<()>(), async |job| {
            runs.set(runs.get() + 1);
            match is_sender {
                _ if job.payload() != b"a" => {}
                true => drop(sender.store_async("b").await?),
                false => drop(producer.lock().unwrap().send("b")?),
            }
            OK
        }));
        it.poll_briefly(running);
        assert_eq!((runs.get(), it.backlog_of(&topic)), (5, 0));
    }
}

#[test]
fn keyed_jobs_forward_in_the_order_of_their_keys() {
    let engine = memory();
    let jobs = engine.topic("jobs").open().unwrap();
    let workers = jobs.workers("s").by_key().concurrency(4).open().unwrap();
    let (out, mut consumer) = subscribed(&engine, "out", "s");
    let (to_jobs, to_out) = (jobs.sender().open().unwrap(), out.sender().open().unwrap());
    for number in 0..400 {
        let (payload, key) = (numbered(number, 4), [(number % 4) as u8]);
        to_jobs.send(Message::new(&payload).key(&key)).unwrap();
    }
    jobs.terminate().unwrap();
    let forward = move |job: &Job| {
        let output = numbered(number_of(job.payload()), LARGE);
        to_out.send(&output).map(drop)
    };
    workers.run(Stop::new(), forward).unwrap();
    assert_eq!(stats_of(&engine, "out", "s").backlog_messages, 400);
    out.terminate().unwrap();
    let mut outputs = numbers(&mut consumer);
    outputs.sort_by_key(|it| it % 4);
    assert!(outputs.is_sorted_by_key(|it| (it % 4, *it)));
}

/// No turn runs between the sends, so each queue has all its entries when the shard first looks.
#[test]
fn threads_that_send_in_turn_keep_their_order() {
    for (durability, is_full) in [
        (Memory, false),
        (Memory, true),
        (Written, false),
        (Synced, true),
    ] {
        let mut it = Fixture::new(durability);
        let (topic, sender) = it.destination("t", durability);
        let (next, sent) = (Mutex::new(0), Barrier::new(4));
        let send = |bytes| {
            let mut next = next.lock().unwrap();
            let is_sent = sender.try_send(numbered(*next, bytes)).is_ok();
            *next += u32::from(is_sent);
        };
        let rounds = Barrier::new(3);
        thread::scope(|scope| {
            for own in 0..3 {
                let (send, sent, rounds) = (&send, &sent, &rounds);
                scope.spawn(move || {
                    // The first send begins to open the thread's queue.
                    send(4);
                    (0..2).for_each(|_| _ = sent.wait());
                    for round in 0..120 {
                        if round % 3 == own || round % 7 == own {
                            send(if round % 5 == 0 { LARGE } else { 4 });
                        }
                        rounds.wait();
                    }
                });
            }
            sent.wait();
            it.run_briefly();
            if is_full {
                it.update(&topic, tiny_quota);
            }
            sent.wait();
        });
        let count = *next.lock().unwrap();
        assert!(count > 120);
        let mut consumer = it.driver.run_until(topic.subscribe("s").begin()).unwrap();
        for expected in 0..count {
            let message = it.driver.run_until(consumer.recv_message_async()).unwrap();
            assert_eq!(number_of(message.payload()), expected);
            message.ack();
        }
    }
}

#[test]
fn tasks_that_change_threads_keep_their_order() {
    const TASKS: u32 = 8;
    const SENDS: u32 = 2_000;
    let dir = tempfile::tempdir().unwrap();
    let runtime = (tokio::runtime::Builder::new_multi_thread()
        .worker_threads(4)
        .build())
    .unwrap();
    for engine in [memory(), small(dir.path()).open().unwrap()] {
        let (topic, mut consumer) = subscribed(&engine, "t", "s");
        let sender = topic.sender().open().unwrap();
        let stream = |task: u32| {
            let sender = sender.clone();
            runtime.spawn(async move {
                for index in 0..SENDS {
                    let bytes = if index % 100 == 0 { LARGE } else { 4 };
                    let payload = numbered(task * SENDS + index, bytes);
                    sender.send_async(&payload).await.unwrap();
                }
            })
        };
        for task in Vec::from_iter((0..TASKS).map(stream)) {
            runtime.block_on(task).unwrap();
        }
        topic.terminate().unwrap();
        let mut received = numbers(&mut consumer);
        received.sort_by_key(|it| it / SENDS);
        assert!(received.into_iter().eq(0..TASKS * SENDS));
    }
}

#[test]
fn a_termination_admits_earlier_sends_past_every_limit_and_no_later_one() {
    for (durability, has_quota) in [
        (Memory, false),
        (Memory, true),
        (Synced, false),
        (Synced, true),
    ] {
        let world = Engine::simulated(1).memory_backlog_bytes(1 << 20);
        let mut it = Fixture::open(world, durability);
        let (topic, sender) = it.destination("t", durability);
        if has_quota {
            it.update(&topic, tiny_quota);
        }
        for number in 0..100 {
            sender.try_send(numbered(number, LARGE)).unwrap();
            it.producer.try_send(numbered(number, LARGE)).unwrap();
            if number == 50 {
                it.run_briefly();
            }
        }
        let terminating = topic.begin_terminate();
        let late = sender.try_send("late").unwrap();
        it.driver.run_until(terminating).unwrap();
        assert_eq!(it.driver.run_until(late), Err(ReceiptError::Terminated));
        it.driver.run_until(it.producer.flush_async()).unwrap();
        assert_eq!(it.backlog_of(&topic), 200);
    }
}

#[test]
fn one_stop_ends_a_chain_of_loops() {
    for way in ["store", "flush", "stage", "workers"] {
        let (engine, stop) = (memory(), Stop::new());
        let [first, second] = ["first", "second"].map(|it| engine.topic(it).open().unwrap());
        for topic in [&first, &second] {
            (topic.create_subscription("s", InitialPosition::Earliest)).unwrap();
        }
        second.update_policy(tiny_quota).unwrap();
        let mut last = second.subscribe("s").stop_on(&stop).open().unwrap();
        let sender = second.sender().open().unwrap();
        sender.store("full").unwrap();
        let mut producer = first.producer().open().unwrap();
        (0..600).for_each(|_| drop(producer.send("x").unwrap()));

        let (subscribing, started) = (first.subscribe("s").stop_on(&stop), Barrier::new(2));
        thread::scope(|scope| {
            scope.spawn(|| match way {
                "workers" => {
                    let (workers, to) = (first.workers("s").open().unwrap(), sender.clone());
                    started.wait();
                    let forward = move |job: &Job| to.store(job.payload()).map(drop);
                    let report = workers.run(stop.clone(), forward).unwrap();
                    assert!(report.unfinished.is_empty());
                }
                "stage" => {
                    let mut stage = subscribing.exactly_once().open().unwrap();
                    let mut to = second.forwarder().unwrap();
                    started.wait();
                    while let Ok(entry) = stage.recv() {
                        entry.forward_entry(&mut to).unwrap();
                        entry.ack();
                    }
                    stage.close().unwrap();
                }
                _ => {
                    let mut consumer = subscribing.open().unwrap();
                    started.wait();
                    for message in consumer.messages() {
                        for _ in 0..2 {
                            match way {
                                "store" => drop(sender.store("x").unwrap()),
                                _ => drop(sender.send("x").unwrap()),
                            }
                        }
                        message.unwrap().ack();
                    }
                    consumer.close().unwrap();
                    sender.flush().unwrap();
                }
            });
            started.wait();
            until("a send waits at the quota", || {
                let mut all = engine
                    .explain()
                    .unwrap()
                    .into_iter()
                    .flat_map(|it| it.reasons);
                all.any(|it| it.why == pelton::diagnostics::Why::BacklogQuota)
            });
            stop.stop();
            assert!(matches!(last.recv(), Err(RecvError::Stopped { .. })));
            last.close().unwrap();
        });
        let backlog = |topic| stats_of(&engine, topic, "s").backlog_messages;
        let outputs = if matches!(way, "store" | "flush") {
            2
        } else {
            1
        };
        assert_eq!(
            backlog("second") - 1,
            outputs * (600 - backlog("first")),
            "{way}"
        );
    }
}

#[test]
fn a_quota_holds_again_once_the_stopped_loops_have_closed() {
    let (mut it, stop) = (Fixture::new(Memory), Stop::new());
    let (out, sender) = it.destination("out", Memory);
    it.update(&out, tiny_quota);
    it.driver.run_until(sender.store_async("full")).unwrap();
    let first = it.topic.subscribe("s").stop_on(&stop).begin();
    let first = it.driver.run_until(first).unwrap();
    let workers = it.driver.run_until(out.workers("s").begin()).unwrap();
    let hang = async |_| pending::<Result<(), JobError>>().await;
    let mut second = Box::pin(workers.run_async(stop.clone(), hang));
    it.poll_briefly(second.as_mut());
    let mut held = pin!(sender.store_async("held"));
    assert!(it.poll_briefly(held.as_mut()).is_none());

    stop.stop();
    drop(second);
    it.poll_briefly(held).unwrap().unwrap();
    drop(first);
    it.run_briefly();
    assert!(it.poll_briefly(pin!(sender.store_async("later"))).is_none());
}

#[test]
fn a_deduplicating_producer_stops_after_a_refusal_so_that_a_resend_is_stored() {
    let mut it = Fixture::new(Synced);
    let (topic, _) = it.destination("t", Synced);
    it.update(&topic, |it| it.deduplication_enabled = true);
    let open = |it: &mut Fixture| {
        let opening = it.topic.producer().name("p").begin();
        it.driver.run_until(opening).unwrap()
    };
    let store = |it: &mut Fixture, producer: &mut pelton::Producer, sequence| {
        let receipt = producer.send_message(Message::from("x").sequence(sequence));
        it.driver.run_until(receipt.unwrap()).map(drop)
    };
    let mut producer = open(&mut it);
    assert_eq!(store(&mut it, &mut producer, 1), Ok(()));
    it.update(&topic, |it| {
        tiny_quota(it);
        it.backlog_quota.policy = BacklogPolicy::ProducerException;
    });
    assert_eq!(
        store(&mut it, &mut producer, 2),
        Err(ReceiptError::BacklogQuota)
    );
    it.update(&topic, |it| it.backlog_quota.limit_size = -1);
    assert_eq!(store(&mut it, &mut producer, 3), Err(ReceiptError::Closed));

    let mut it = it.after_power_cut();
    let mut producer = open(&mut it);
    assert_eq!(producer.last_sequence(), Some(1));
    (2..4).for_each(|sequence| store(&mut it, &mut producer, sequence).unwrap());
    assert_eq!(it.backlog_of(&it.topic.clone()), 3);
}

#[test]
fn a_sequence_id_fails_the_send_while_the_topic_does_not_deduplicate() {
    let mut it = Fixture::new(Memory);
    let (topic, _) = it.destination("t", Memory);
    for is_on in [false, true, false] {
        it.update(&topic, |it| it.deduplication_enabled = is_on);
        let mut producer = it.driver.run_until(topic.producer().begin()).unwrap();
        match producer.send_message(Message::from("x").sequence(1)) {
            Ok(_) => assert!(is_on),
            Err(error) => {
                assert!(!is_on && matches!(error, pelton::error::SendError::NoDeduplication { .. }))
            }
        }
        it.run_briefly();
    }
    assert_eq!(it.backlog_of(&topic), 1);
}
