//! Request and reply.

use std::os::fd::AsRawFd;
use std::time::Duration;

use pelton::error::SendError;
use pelton::{
    Consumer, Durability, Engine, Message, ReceivedMessage, ReplyError, SubscriptionKind, Verdict,
};
use pelton_shard::broker::update;

use crate::common::{LONG, block_on, eventually, memory, shared, small, subscribed};
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

const SHORT: Duration = Duration::from_millis(5);

fn next(consumer: &mut Consumer) -> ReceivedMessage {
    consumer.recv_message_timeout(LONG).unwrap().unwrap()
}

fn timeout() -> ReplyError {
    ReplyError::Timeout { topic: "t".into() }
}

#[test]
fn several_requesters_get_their_own_replies_from_every_kind_of_responder() {
    let engine = memory();
    let (topic, mut blocking) = shared(&engine, "t", "s");
    let (_, mut awaiting) = shared(&engine, "t", "s");
    let subscribe = topic.subscribe("s").kind(SubscriptionKind::Shared);
    let handler = subscribe.handler(|request| {
        request.first().reply(request.payload());
        Verdict::Ack
    });
    let _handler = handler.unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while let Ok(request) = blocking.recv() {
                assert!(request.first().reply(request.payload()));
                request.ack();
            }
        });
        let task = async move {
            while let Ok(request) = awaiting.recv_message_async().await {
                assert!(request.reply(request.payload()));
                request.ack();
            }
        };
        scope.spawn(|| block_on(task));
        let requesters = [0, 1, 2, 3].map(|requester| {
            let mut producer = topic.producer().open().unwrap();
            scope.spawn(move || {
                for number in 0..200 {
                    let text = format!("{requester} {number}");
                    let reply = match requester % 2 {
                        0 => producer.request(&*text, LONG),
                        _ => block_on(producer.request_async(&*text, Duration::MAX)),
                    };
                    assert_eq!(reply.unwrap().payload(), text.as_bytes());
                }
            })
        });
        let results = requesters.map(|it| it.join());
        topic.terminate().unwrap();
        assert!(results.iter().all(Result::is_ok));
    });
    eventually(&engine, ("t", "s"), |it| it.backlog_messages == 0);
    assert_eq!(engine.topics().unwrap().len(), 1);
}

#[test]
fn many_requests_are_answered_in_any_order_and_outlive_their_producer() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    let send = |_| producer.send_request("x", LONG).unwrap();
    let pending = Vec::from_iter((0..3_000).map(send));
    drop(producer);
    let addresses = Vec::from_iter((0..3_000).map(|_| {
        let request = next(&mut consumer);
        (request.message().reply_to().unwrap(), request.ack()).0
    }));
    let reply_of = |index: usize| vec![index as u8; if index == 7 { 100_000 } else { index }];
    for (index, to) in addresses.iter().enumerate().rev() {
        assert!(to.is_awaited() && to.reply(reply_of(index)));
        assert!(!to.is_awaited() && !to.reply("second"));
    }
    for (index, mut pending) in pending.into_iter().enumerate() {
        let reply = pending.try_take().unwrap().unwrap();
        assert_eq!(reply.payload(), reply_of(index));
        assert!(reply.payload().as_ptr().addr().is_multiple_of(8));
        assert_eq!(pending.wait().unwrap_err(), ReplyError::Finished);
    }
}

#[test]
fn a_late_reply_reaches_no_other_request() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    assert_eq!(producer.request("a", SHORT).unwrap_err(), timeout());
    let awaited = block_on(producer.request_async("b", SHORT));
    assert_eq!(awaited.unwrap_err(), timeout());
    drop(producer.send_request("c", LONG).unwrap());
    let mut gone = topic.producer().open().unwrap();
    drop((gone.send_request("d", LONG).unwrap(), gone));
    producer.send("not a request").unwrap();
    let forged = [("PELTON_REPLY_TO", &*"é".repeat(20))];
    let forged = Message::from("forged").properties(&forged);
    producer.send_message(forged).unwrap();

    let mut pending = producer.send_request("last", LONG).unwrap();
    for _ in 0..7 {
        let request = next(&mut consumer);
        let is_awaited = request.payload() == b"last";
        assert_eq!(request.reply(request.payload()), is_awaited);
        request.ack();
    }
    assert_eq!(pending.wait().unwrap().payload(), b"last");
}

#[test]
fn a_reply_that_races_with_a_timeout_is_accepted_only_if_its_requester_gets_it() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let responder = std::thread::spawn(move || {
        let mut accepted = Vec::new();
        while let Ok(request) = consumer.recv_message() {
            accepted.push(request.reply(request.payload()));
            request.ack();
        }
        accepted
    });
    let (mut producer, mut answered) = (topic.producer().open().unwrap(), Vec::new());
    for number in 0..3_000_u64 {
        let payload = number.to_le_bytes().repeat(100);
        let wait = match number % 100 {
            99 => LONG,
            micros => Duration::from_micros(micros),
        };
        let outcome = producer.request(&payload[..], wait);
        answered.push(outcome.is_ok());
        match outcome {
            Ok(reply) => assert_eq!(reply.payload(), payload),
            Err(error) => assert!(error == timeout() && wait != LONG, "{error}"),
        }
    }
    topic.terminate().unwrap();
    assert!(responder.join().unwrap() == answered);
}

#[test]
fn a_request_from_before_a_restart_is_delivered_but_its_reply_is_discarded() {
    let mut f = Fixture::new(Durability::Synced);
    drop(f.join(SubscriptionKind::Exclusive, |it| it));
    let message = Message::from("a").key(b"k").properties(&[("n", "v")]);
    let mut old = f.producer.try_request(message, LONG).unwrap();
    f.run_briefly();
    let mut f = f.after_power_cut();
    let closed = ReplyError::Closed { topic: "t".into() };
    assert_eq!(old.try_take().unwrap().unwrap_err(), closed);

    let mut new = f.producer.try_request("b", LONG).unwrap();
    let mut consumer = f.join(SubscriptionKind::Exclusive, |it| it);
    let requests = f.take(&mut consumer);
    let first = requests[0].messages().next().unwrap();
    assert_eq!(
        (first.key, first.properties.get("n")),
        (message.key, Some("v"))
    );
    assert!(!requests[0].first().reply("old") && new.try_take().is_none());
    assert!(requests[1].first().reply("new"));
    assert_eq!(new.wait().unwrap().payload(), b"new");
}

#[test]
fn timeouts_follow_the_engines_clock_whichever_was_set_before() {
    let mut f = Fixture::new(Durability::Memory);
    let clock = f.engine.clock();
    for millis in [300, 2_500, 0, 20, 10_000, 1] {
        // The abandoned request leaves its later alarm behind.
        let mut abandoned = f.producer.try_request("x", LONG).unwrap();
        assert!(abandoned.try_take().is_none());
        drop(abandoned);
        let start_ns = clock.now_ns();
        let request = f.producer.request_async("x", Duration::from_millis(millis));
        assert_eq!(f.driver.run_until(request).unwrap_err(), timeout());
        let took_ms = (clock.now_ns() - start_ns) / 1_000_000;
        assert!((millis..millis + 10).contains(&took_ms), "{took_ms} ms");
    }
}

#[test]
fn a_request_that_cannot_be_answered_fails_with_the_cause() {
    let mut f = Fixture::new(Durability::Synced);
    let error = f.producer.request("x", LONG).unwrap_err();
    assert!(matches!(error, ReplyError::WouldBlock { .. }), "{error}");
    let large = vec![0; 6 << 20];
    let error = f.producer.try_request(&large[..], LONG).unwrap_err();
    assert!(matches!(
        error,
        ReplyError::Send(SendError::TooLarge { .. })
    ));
    assert_eq!(f.producer.sent(), 0);

    f.set_policy(&update!(pelton::Policy {
        deduplication_enabled: true,
        ..Default::default()
    }));
    let numbered = Message::from("x").sequence(1);
    let mut first = f.producer.try_request(numbered, LONG).unwrap();
    let second = f.producer.request_async(numbered, LONG);
    let error = f.driver.run_until(second).unwrap_err();
    assert!(matches!(error, ReplyError::Duplicate { .. }), "{error}");
    assert!(matches!(first.wait(), Err(ReplyError::WouldBlock { .. })));

    f.world.fault(pelton::simulation::Fault::Write);
    let failed = f.driver.run_until(f.producer.request_async("x", LONG));
    assert!(matches!(failed, Err(ReplyError::Receipt(_))), "{failed:?}");
}

#[test]
fn the_timeout_covers_the_wait_for_room() {
    let engine = memory();
    let (topic, _consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().queue(2).open().unwrap();
    let hold = |policy: &mut pelton::Policy| {
        policy.backlog_quota.limit_size = 1;
        policy.backlog_quota.policy = pelton::policy::BacklogPolicy::ProducerRequestHold;
    };
    topic.update_policy(hold).unwrap();
    producer.send("over the quota").unwrap().wait().unwrap();
    let _held = ["a", "b"].map(|it| producer.send_request(it, LONG).unwrap());
    let errors = [
        producer.try_request("x", LONG).unwrap_err(),
        producer.request("x", SHORT).unwrap_err(),
        block_on(producer.request_async("x", SHORT)).unwrap_err(),
    ];
    assert_eq!(errors, [const { ReplyError::Full }; 3]);
    assert_eq!(producer.sent(), 3);
}

#[test]
fn a_shutdown_ends_the_wait_for_a_reply() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let waiters = [false, true].map(|is_async| {
        let mut producer = topic.producer().open().unwrap();
        std::thread::spawn(move || match is_async {
            true => block_on(producer.request_async("x", Duration::MAX)),
            false => producer.request("x", Duration::MAX),
        })
    });
    (0..2).for_each(|_| next(&mut consumer).ack());
    assert!(engine.shutdown(LONG).clean);
    for waiter in waiters {
        let error = waiter.join().unwrap().unwrap_err();
        assert!(matches!(error, ReplyError::Closed { .. }), "{error}");
    }
}

#[test]
fn the_last_of_three_stages_replies_to_an_event_loop() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, mut driver) = small(dir.path()).open_driven().unwrap();
    let topics = ["a", "b", "c"].map(|it| driver.run_until(engine.topic(it).begin()).unwrap());
    let _stages = [0, 1, 2].map(|stage| {
        let next = topics.get(stage + 1);
        let mut to = next.map(|it| driver.run_until(it.begin_forwarder()).unwrap());
        let handler = topics[stage].subscribe("s").begin_handler(move |entry| {
            let message = entry.messages().next().unwrap();
            let output = [message.payload, &[stage as u8]].concat();
            match &mut to {
                Some(to) => entry.forward(to, message.payload(&output)).unwrap(),
                None if message.payload[0] == 0 => {}
                None => assert!(message.reply(output)),
            }
            Verdict::Ack
        });
        driver.run_until(handler).unwrap()
    });
    let mut producer = driver.run_until(topics[0].producer().begin()).unwrap();
    let mut poll = mio::Poll::new().unwrap();
    let mut source = mio::unix::SourceFd(&driver.as_raw_fd());
    let registry = poll.registry();
    (registry.register(&mut source, mio::Token(0), mio::Interest::READABLE)).unwrap();

    // Order 0 gets no reply.
    let mut waiting = Vec::from_iter((0..100).map(|order| {
        let wait = if order == 0 { SHORT * 40 } else { LONG };
        (order, producer.try_request([order], wait).unwrap())
    }));
    let mut events = mio::Events::with_capacity(1);
    while !waiting.is_empty() {
        poll.poll(&mut events, Some(LONG)).unwrap();
        assert!(!events.is_empty(), "{} requests wait", waiting.len());
        driver.run_once();
        waiting.retain_mut(|(order, pending)| {
            match pending.try_take() {
                None => return true,
                Some(Ok(reply)) => assert_eq!(reply.payload(), [*order, 0, 1, 2]),
                Some(Err(error)) => assert_eq!(*order, 0, "{error}"),
            }
            false
        });
    }
}

#[test]
fn a_reply_from_another_thread_ends_a_drivers_next_sleep() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut f = Fixture::new(durability);
        let mut consumer = f.join(SubscriptionKind::Exclusive, |it| it);
        let mut pending = f.producer.try_request("x", LONG).unwrap();
        assert!(pending.try_take().is_none());
        let to = f.take(&mut consumer)[0]
            .messages()
            .next()
            .unwrap()
            .reply_to();
        let replied = std::thread::spawn(move || to.unwrap().reply("y"));
        assert!(replied.join().unwrap());
        let before_ns = f.engine.clock().now_ns();
        f.driver.park(LONG);
        assert_eq!(f.engine.clock().now_ns(), before_ns);
        assert_eq!(pending.try_take().unwrap().unwrap().payload(), b"y");
    }
}

#[test]
fn a_responder_on_another_engine_can_reply() {
    let (front, back) = (memory(), Engine::in_memory().open().unwrap());
    let (topic, mut relay) = subscribed(&front, "t", "s");
    let (remote, mut responder) = subscribed(&back, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    let mut pending = producer.send_request("x", LONG).unwrap();
    let mut onward = remote.producer().open().unwrap();
    let request = next(&mut relay);
    onward.send_message(request.message()).unwrap();
    assert!(next(&mut responder).reply("y"));
    assert_eq!(pending.wait().unwrap().payload(), b"y");
}
