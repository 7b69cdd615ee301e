//! Handlers that forward to topics of other shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use pelton_broker::flow::Granter;
use pelton_broker::storage::Durability;
use pelton_broker::{OpenProducer, OpenedProducer, Reply, Request, ShardOp, SubscriptionKind};

use super::harness::{
    TestConsumer, TestProducer, call, is_stored, memory_topic, open_handler, options, spawn, stats,
    subscribe,
};
use crate::lifecycle::plan::Plan;
use crate::lifecycle::runtime::Executor;
use crate::turn::Shard;
use crate::{
    ConsumerSignal, EngineOptions, ForwardError, ForwardTo, Handler, Ports, ProducerSignal,
    Publish, ReplyFrom, RequestResult, Runtime, ShardHandle, Verdict, open,
};

/// Returns a topic name that routes to `shard`.
fn name_on(runtime: &Runtime, shard: u32, prefix: &str) -> String {
    (0..)
        .map(|i| format!("{prefix}-{i}"))
        .find(|name| runtime.shard_of(name) == shard)
        .unwrap()
}

fn forward_to(runtime: &Runtime, name: &str) -> ForwardTo {
    let (handle, topic) = memory_topic(runtime, name);
    let request = Request::from(OpenProducer::shared(topic, "forwards"));
    let Ok(Reply::Producer(OpenedProducer { id: producer, .. })) =
        call(handle, request, Ports::Forward)
    else {
        panic!()
    };
    ForwardTo {
        shard: handle.index(),
        producer,
    }
}

/// Below the in-flight limit. A forward over the limit is nacked, which rewinds an Exclusive
/// subscription and would duplicate the forwards in flight.
const FORWARDED: u32 = 4_000;

fn check_forward(shards: usize, from: u32, to: u32) {
    let runtime = open(EngineOptions {
        shards,
        ..options()
    })
    .unwrap();
    let (source, target) = (
        name_on(&runtime, from, "source"),
        name_on(&runtime, to, "target"),
    );
    let forward = forward_to(&runtime, &target);
    let (target_handle, target_topic) = memory_topic(&runtime, &target);
    let mut consumer = TestConsumer::open(target_handle, target_topic, 100);
    let (handle, topic) = memory_topic(&runtime, &source);
    open_handler(
        handle,
        topic,
        50,
        Box::new(move |delivery| {
            let mut body = delivery.body().to_vec();
            body.push(b'!');
            match delivery.forward(&forward, &body, 1, 0) {
                Ok(()) => Verdict::Ack,
                Err(_) => Verdict::Nack,
            }
        }),
    );
    let mut producer = TestProducer::open(handle, topic, 64);
    let sender = spawn(move || {
        for i in 0..FORWARDED {
            producer.send(&i.to_be_bytes()).unwrap();
        }
    });
    for i in 0..FORWARDED {
        let received = consumer.recv().unwrap();
        assert_eq!(received.body, [&i.to_be_bytes()[..], b"!"].concat());
        consumer.ack(&received);
    }
    sender.join().unwrap();
    // Once every reply has arrived, every source entry is acked.
    for round in 0.. {
        let left = stats(handle)
            .broker
            .topics
            .iter()
            .find(|t| t.name == source)
            .unwrap()
            .subscriptions[0]
            .backlog_entries;
        if left == 0 {
            break;
        }
        assert!(round < 100_000, "{left} entries are not acked");
    }
}

#[test]
fn entries_forwarded_to_another_shard_arrive_in_order_and_ack_their_source_when_stored() {
    check_forward(2, 0, 1);
}

#[test]
fn entries_forwarded_within_a_shard_behave_the_same() {
    check_forward(1, 0, 0);
}

#[test]
fn refused_forward_redelivers_its_source() {
    let runtime = open(EngineOptions {
        shards: 2,
        ..options()
    })
    .unwrap();
    let (source, target) = (
        name_on(&runtime, 0, "source"),
        name_on(&runtime, 1, "target"),
    );
    let gone = forward_to(&runtime, &target);
    let request = Request::CloseProducer {
        producer: gone.producer,
    };
    assert!(call(runtime.handle(1), request, Ports::None).is_ok());
    let good = forward_to(&runtime, &target);
    let (target_handle, target_topic) = memory_topic(&runtime, &target);
    let mut consumer = TestConsumer::open(target_handle, target_topic, 10);
    let (handle, topic) = memory_topic(&runtime, &source);
    let calls = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&calls);
    open_handler(
        handle,
        topic,
        10,
        Box::new(move |delivery| {
            let call = count.fetch_add(1, Ordering::SeqCst);
            // One refusal among the two forwards is enough.
            let second = if call < 2 { &gone } else { &good };
            for to in [&good, second] {
                delivery.forward(to, delivery.body(), 1, 0).unwrap();
            }
            assert_eq!(
                delivery.forward(&ForwardTo { shard: 9, ..good }, b"", 1, 0),
                Err(ForwardError::NoShard(9))
            );
            Verdict::Ack
        }),
    );
    let mut producer = TestProducer::open(handle, topic, 4);
    assert!(is_stored(producer.send(b"x").unwrap().wait()));
    // At-least-once: the accepted forwards of the two failed attempts are stored too.
    for _ in 0..4 {
        assert_eq!(consumer.recv().unwrap().body, b"x");
    }
    assert_eq!(calls.load(Ordering::SeqCst), 3);
    assert!(consumer.try_recv().is_none());
}

#[test]
fn nack_discards_the_handlers_forwards() {
    let runtime = open(EngineOptions {
        shards: 2,
        ..options()
    })
    .unwrap();
    let (source, target) = (
        name_on(&runtime, 0, "source"),
        name_on(&runtime, 1, "target"),
    );
    let forward = forward_to(&runtime, &target);
    let (target_handle, target_topic) = memory_topic(&runtime, &target);
    let mut consumer = TestConsumer::open(target_handle, target_topic, 10);
    let (handle, topic) = memory_topic(&runtime, &source);
    let mut calls = 0u8;
    open_handler(
        handle,
        topic,
        10,
        Box::new(move |delivery| {
            let call = calls;
            calls += 1;
            delivery.forward(&forward, &[call], 1, 0).unwrap();
            if call < 3 {
                Verdict::Nack
            } else {
                Verdict::Ack
            }
        }),
    );
    let mut producer = TestProducer::open(handle, topic, 4);
    assert!(is_stored(producer.send(b"x").unwrap().wait()));
    assert_eq!(consumer.recv().unwrap().body, [3]);
}

/// A shard whose turns the test runs itself, as [`Shard::run`] would.
struct Stepped {
    shard: Shard,
    runtime: Runtime,
}

impl Stepped {
    fn new() -> Stepped {
        let mut plan = Plan::new(options(), None).unwrap();
        let config = plan.shard_configs().remove(0);
        let shard = config.build(&plan.resources()).unwrap();
        let runtime = plan.into_runtime(Vec::new(), Executor::current_thread());
        Stepped { shard, runtime }
    }

    fn handle(&self) -> &ShardHandle {
        self.runtime.handle(0)
    }

    fn run_until_idle(&mut self) {
        for _ in 0..100_000 {
            if !self.shard.turn().more && !self.shard.has_work() {
                return;
            }
        }
        panic!("the shard never becomes idle");
    }

    fn call(&mut self, request: Request, ports: Ports) -> Reply {
        let from: ReplyFrom<RequestResult> = self.handle().request(request, ports).unwrap();
        self.run_until_idle();
        from.try_take().unwrap().expect("a reply").unwrap()
    }

    fn open_topic(&mut self, name: &str) -> pelton_broker::TopicId {
        let request = Request::open_topic(name.to_owned(), Durability::Memory);
        match self.call(request, Ports::None) {
            Reply::Topic(topic) => topic,
            other => panic!("{other:?}"),
        }
    }

    fn open_producer(
        &mut self,
        topic: pelton_broker::TopicId,
        ports: Ports,
    ) -> pelton_broker::ProducerId {
        let request = Request::from(OpenProducer::shared(topic, "p"));
        match self.call(request, ports) {
            Reply::Producer(opened) => opened.id,
            other => panic!("{other:?}"),
        }
    }

    fn backlog(&mut self, topic: &str) -> u64 {
        let Reply::Stats(stats) = self.stats() else {
            panic!("unexpected reply")
        };
        let topic = stats.topics.iter().find(|t| t.name == topic).unwrap();
        topic.subscriptions[0].backlog_entries
    }

    fn stats(&mut self) -> Reply {
        self.call(Request::Shard(ShardOp::Stats), Ports::None)
    }
}

/// The refusal must reach the handler without a further wake-up.
#[test]
fn forwards_queued_after_a_close_are_refused() {
    // With some of these counts the close ends a turn in which nothing else happens.
    for entries in 65..=160 {
        check_close_behind(entries);
    }
}

fn check_close_behind(entries: u32) {
    let mut stepped = Stepped::new();
    let (source, target) = (stepped.open_topic("source"), stepped.open_topic("target"));
    let forward = ForwardTo {
        shard: 0,
        producer: stepped.open_producer(target, Ports::Forward),
    };
    let (calls, again) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let (count, count_again) = (Arc::clone(&calls), Arc::clone(&again));
    let (mut granter, account) = Granter::pair();
    let _ = granter.grant(entries);
    let ports = Ports::Handler {
        handler: Handler::new(move |delivery| {
            count.fetch_add(1, Ordering::SeqCst);
            if delivery.redelivery_count() > 0 {
                count_again.fetch_add(1, Ordering::SeqCst);
                return Verdict::Ack;
            }
            delivery.forward(&forward, delivery.body(), 1, 0).unwrap();
            Verdict::Ack
        }),
        granter,
        rewinds: false,
        signal: Arc::new(ConsumerSignal::new()),
    };
    let request = subscribe(source, "handler", SubscriptionKind::Shared, account);
    stepped.call(request, ports);
    let (ring, receiver) = pelton_rings::slots::<Publish>(256);
    let signal = Arc::new(ProducerSignal::new());
    let ports = Ports::Producer {
        ring: receiver,
        signal: Arc::clone(&signal),
    };
    let id = stepped.open_producer(source, ports);
    let mut producer = TestProducer::of(stepped.handle(), id, ring, signal);
    for _ in 0..entries {
        producer.try_send(b"x").expect("room for all");
    }
    // One turn forwards 64 entries, which the close waits for. The next turn's forwards are late.
    stepped.shard.turn();
    let request = Request::CloseProducer {
        producer: forward.producer,
    };
    let closed = stepped.handle().request(request, Ports::None).unwrap();
    stepped.run_until_idle();
    assert!(matches!(closed.try_take(), Ok(Some(Ok(_)))));
    let told = (calls.load(Ordering::SeqCst), again.load(Ordering::SeqCst));
    assert_eq!(told.0, entries + told.1);
    assert_eq!(
        stepped.backlog("source"),
        0,
        "of {entries} every source entry is acked"
    );
    let later = (calls.load(Ordering::SeqCst), again.load(Ordering::SeqCst));
    assert!(later.1 > 0, "some forward was refused");
    assert_eq!(
        told, later,
        "with {entries} entries, a reply needed an extra wake-up"
    );
}
