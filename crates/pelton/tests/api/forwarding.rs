//! Handlers that forward or postpone: backpressure, explanations, closes and shutdowns.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use pelton::diagnostics::{Obstacle, Why};
use pelton::error::ErrorKind;
use pelton::policy::BacklogPolicy;
use pelton::simulation::Fault;
use pelton::{
    Consumer, Driver, Durability, Engine, HandlerGuard, InitialPosition, Message, Policy,
    SubscriptionKind, Topic, Verdict,
};

use crate::common::{LONG, eventually, memory, small, subscribed};
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;
use crate::volume::volume;

const SECOND: Duration = Duration::from_secs(1);

fn number_of(payload: &[u8]) -> u64 {
    u64::from_le_bytes(payload[..8].try_into().unwrap())
}

/// Receives and acks the numbers below `count`, which must come in order.
fn expect_numbers(consumer: &mut Consumer, count: u64) {
    for expected in 0..count {
        let message = consumer.recv_message_timeout(LONG).unwrap().unwrap();
        assert_eq!(number_of(message.payload()), expected);
        message.ack();
    }
}

/// Forwards each message on its own, and nacks on any error.
fn relay(from: &Topic, to: &Topic) -> HandlerGuard {
    let mut to = to.forwarder().unwrap();
    let subscribe = from.subscribe("s").initial(InitialPosition::Earliest);
    let relay = subscribe.handler(move |entry| {
        match (entry.messages()).try_for_each(|message| entry.forward(&mut to, message)) {
            Ok(()) => Verdict::Ack,
            Err(_) => Verdict::Nack,
        }
    });
    relay.unwrap()
}

/// Opens topics that each have the subscription "s", on the shards in turn.
fn chain<const N: usize>(engine: &Engine, durability: Durability) -> [Topic; N] {
    std::array::from_fn(|index| {
        let name = format!("t{index}");
        let topic = engine.topic(&name).durability(durability).open().unwrap();
        let shard = index % engine.shards();
        if topic.shard() != shard {
            engine.move_topic(&name, shard as u32, "test").unwrap();
        }
        (topic.create_subscription("s", InitialPosition::Earliest)).unwrap();
        topic
    })
}

fn fill(topic: &Topic, count: u64, batch: usize, bytes: usize) {
    let payload = |number: u64| [&number.to_le_bytes()[..], &vec![0; bytes - 8]].concat();
    let payloads = Vec::from_iter((0..count).map(payload));
    let mut producer = topic.producer().open().unwrap();
    for batch in payloads.chunks(batch) {
        producer.send_batch(batch.iter().map(|it| &it[..])).unwrap();
    }
    producer.close().unwrap();
}

#[test]
fn a_backlog_passes_three_stages_once_and_in_order() {
    let workloads = [
        (volume(3_000, 20_000), 1, 8),
        (20_000, 10_000, 8),
        (100, 1, 20_000),
    ];
    for (shards, durability) in [
        (1, Durability::Memory),
        (2, Durability::Memory),
        (2, Durability::Synced),
    ] {
        for (count, batch, bytes) in workloads {
            let directory = tempfile::tempdir().unwrap();
            let builder = Engine::builder(directory.path()).segment_bytes(4 << 20);
            let engine = builder.shards(shards).open().unwrap();
            let topics = chain::<4>(&engine, durability);
            fill(&topics[0], count, batch, bytes);
            let _guards = Vec::from_iter(topics.windows(2).map(|it| relay(&it[0], &it[1])));
            let mut consumer = topics[3].subscribe("s").open().unwrap();
            expect_numbers(&mut consumer, count);
            for topic in &topics {
                let stats = eventually(&engine, (topic.name(), "s"), |it| it.backlog_entries == 0);
                assert_eq!(stats.acked_messages, count);
            }
        }
    }
}

#[test]
fn clean_shutdowns_and_closes_repeat_no_output() {
    let directory = tempfile::tempdir().unwrap();
    let open = || small(directory.path()).shards(2).open().unwrap();
    for round in 0..10 {
        let engine = open();
        let [source, target] = chain(&engine, Durability::Synced);
        if round == 0 {
            fill(&source, 20_000, 1, 8);
        }
        let mut first = target.reader(InitialPosition::Latest).open().unwrap();
        let guard = relay(&source, &target);
        if source.subscriptions().unwrap()[0].backlog_entries > 10_000 {
            first.read_timeout(LONG).unwrap().unwrap().ack();
        }
        let _guard = (round % 2 == 0).then_some(guard);
        assert!(engine.shutdown(LONG).clean);
    }
    let engine = open();
    let [source, target] = chain(&engine, Durability::Synced);
    for _ in 0..10 {
        drop(relay(&source, &target));
    }
    let _guard = relay(&source, &target);
    eventually(&engine, ("t0", "s"), |it| it.backlog_entries == 0);
    assert_eq!(target.subscriptions().unwrap()[0].backlog_entries, 20_000);
    expect_numbers(&mut target.subscribe("s").open().unwrap(), 20_000);
}

/// A simulated engine in which a handler on shard 0 copies "source" to "target" on shard 1.
struct Pipe {
    engine: Engine,
    driver: Driver,
    source: Topic,
    target: Topic,
    calls: Arc<AtomicU64>,
    guard: Option<HandlerGuard>,
}

impl Pipe {
    fn open(world: &pelton::simulation::Simulation) -> Pipe {
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let [source, target] = [("source", 0), ("target", 1)].map(|(name, shard)| {
            let topic = driver.run_until(engine.topic(name).begin()).unwrap();
            let _ = driver.run_until(engine.begin_move_topic(name, shard, "test"));
            let created = topic.begin_create_subscription("s", InitialPosition::Earliest);
            driver.run_until(created).unwrap();
            topic
        });
        let mut to = driver.run_until(target.begin_forwarder()).unwrap();
        let calls = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&calls);
        let handler = source.subscribe("s").name("h").begin_handler(move |entry| {
            counted.fetch_add(1, Ordering::Relaxed);
            entry.forward_entry(&mut to).unwrap();
            Verdict::Ack
        });
        let guard = driver.run_until(handler).ok();
        Pipe {
            engine,
            driver,
            source,
            target,
            calls,
            guard,
        }
    }

    fn send(&mut self, count: u64) {
        self.send_padded(count, 0);
    }

    fn send_padded(&mut self, count: u64, padding: usize) {
        let opened = self.source.producer().begin();
        self.driver.run_until(async {
            let mut producer = opened.await.unwrap();
            for number in 0..count {
                let payload = [&number.to_le_bytes()[..], &vec![0; padding]].concat();
                producer.send_async(payload).await.unwrap();
            }
            producer.flush_async().await.unwrap();
        });
        self.driver.run_for(SECOND);
    }

    fn limit_target(&mut self, policy: BacklogPolicy) {
        let mut limited = Policy::default();
        (
            limited.backlog_quota.limit_size,
            limited.backlog_quota.policy,
        ) = (50, policy);
        let set = self
            .target
            .update_policy_async(|it| it.clone_from(&limited));
        self.driver.run_until(set).unwrap();
    }

    /// Returns the only reason of the source, and checks that the handler rests.
    fn obstacle(&mut self) -> Obstacle {
        let calls = self.calls.load(Ordering::Relaxed);
        self.driver.run_for(SECOND);
        assert_eq!(self.calls.load(Ordering::Relaxed), calls);
        let all = self.driver.run_until(self.engine.begin_explain()).unwrap();
        let source = all.iter().find(|it| it.topic == "source").unwrap();
        match Vec::from_iter(source.reasons.iter().map(|it| &it.why))[..] {
            [
                Why::DestinationBlocked {
                    consumer,
                    topic,
                    cause,
                    ..
                },
            ] if consumer == "h" && topic == "target" => *cause,
            _ => panic!("{source}"),
        }
    }

    fn backlogs(&mut self) -> [u64; 2] {
        let stats = self.driver.run_until(self.engine.begin_stats()).unwrap();
        ["source", "target"].map(|it| stats.subscription(it, "s").unwrap().backlog_entries)
    }

    fn expect_numbers(&mut self, count: u64) {
        let opened = self.target.subscribe("s").begin();
        self.driver.run_until(async {
            let mut consumer = opened.await.unwrap();
            for expected in 0..count {
                let delivery = consumer.recv_async().await.unwrap();
                assert_eq!(number_of(delivery.payload()), expected);
                delivery.ack();
            }
        });
        self.driver.run_for(SECOND);
        assert_eq!(self.backlogs(), [0, 0]);
    }
}

#[test]
fn a_stage_waits_for_a_quota_and_explains_it() {
    for policy in [
        BacklogPolicy::ProducerException,
        BacklogPolicy::ProducerRequestHold,
    ] {
        // The smaller backlog fits the forwarder's queue.
        for count in [20, 600] {
            let mut pipe = Pipe::open(&Engine::simulated(1));
            pipe.limit_target(policy);
            pipe.send(count);
            assert_eq!(pipe.obstacle(), Obstacle::BacklogQuota);
            let forwarder = pipe.driver.run_until(pipe.target.begin_forwarder());
            assert!(forwarder.is_ok(), "{forwarder:?}");
            pipe.expect_numbers(count);
            assert_eq!(pipe.calls.load(Ordering::Relaxed), count);
        }
    }
}

#[test]
fn a_stage_waits_for_a_full_disk() {
    let world = Engine::simulated(6);
    let mut pipe = Pipe::open(&world);
    world.fault_of(1, Fault::Full);
    pipe.send_padded(600, 20_000);
    assert_eq!(pipe.obstacle(), Obstacle::DiskFull);
    world.fault_of(1, Fault::Room);
    pipe.expect_numbers(600);
    assert_eq!(pipe.calls.load(Ordering::Relaxed), 600);
}

#[test]
fn a_stage_keeps_its_backlog_if_the_destination_takes_nothing_more() {
    for cause in [Obstacle::Terminated, Obstacle::LogPoisoned] {
        let world = Engine::simulated(2);
        let mut pipe = Pipe::open(&world);
        pipe.driver.run_for(SECOND);
        match cause {
            Obstacle::Terminated => (pipe.driver.run_until(pipe.target.begin_terminate())).unwrap(),
            _ => world.fault_of(1, Fault::Write),
        }
        pipe.send(500);
        assert_eq!(pipe.obstacle(), cause);
        assert_eq!(pipe.backlogs()[0], 500);
    }
}

#[test]
fn a_stage_that_waits_for_a_quota_closes_and_shuts_down_at_once_and_repeats_nothing() {
    for closes in [true, false] {
        let world = Engine::simulated(3);
        let mut pipe = Pipe::open(&world);
        pipe.limit_target(BacklogPolicy::ProducerException);
        pipe.send(600);
        let start_ns = pipe.engine.clock().now_ns();
        if closes {
            let closed = pipe.guard.take().unwrap().close();
            pipe.driver.run_until(closed).unwrap();
        }
        assert!(pipe.driver.shutdown(LONG).unwrap().clean);
        // The clock is simulated.
        assert!(pipe.engine.clock().now_ns() - start_ns < 500_000_000);
        drop(pipe);
        Pipe::open(&world).expect_numbers(600);
    }
}

#[test]
fn a_seek_revokes_the_acks_that_wait_for_outputs() {
    let mut pipe = Pipe::open(&Engine::simulated(4));
    pipe.limit_target(BacklogPolicy::ProducerException);
    pipe.send(20);
    let [waiting, stored] = pipe.backlogs();
    let paused = pipe.source.begin_set_paused("s", true);
    pipe.driver.run_until(paused).unwrap();
    let sought = pipe.source.begin_seek("s", InitialPosition::Earliest);
    pipe.driver.run_until(sought).unwrap();
    let unlimited = pipe
        .target
        .update_policy_async(|it| *it = Policy::default());
    pipe.driver.run_until(unlimited).unwrap();
    pipe.driver.run_for(SECOND);
    assert_eq!(pipe.backlogs(), [waiting, stored + waiting]);
}

#[test]
fn a_stage_waits_while_the_memory_of_its_destination_is_full() {
    let builder = Engine::in_memory().shards(2).memory_backlog_bytes(1 << 20);
    let engine = builder.open().unwrap();
    let [source, target] = chain(&engine, Durability::Memory);
    let mut to = target.forwarder().unwrap();
    let _guard = source.subscribe("s").handler(move |entry| {
        let payload = [entry.payload(), &[0; 4_000]].concat();
        entry.forward(&mut to, Message::new(&payload)).unwrap();
        Verdict::Ack
    });
    fill(&source, 2_000, 1, 8);
    let is_full = |why: &Why| {
        matches!(
            why,
            Why::DestinationBlocked {
                cause: Obstacle::Full,
                ..
            }
        )
    };
    eventually(&engine, ("t0", "s"), |_| {
        let all = engine.explain().unwrap();
        all.iter()
            .flat_map(|it| &it.reasons)
            .any(|it| is_full(&it.why))
    });
    expect_numbers(&mut target.subscribe("s").open().unwrap(), 2_000);
}

#[test]
fn only_the_outputs_of_an_acked_call_are_sent() {
    let engine = memory();
    let [source, target] = chain(&engine, Durability::Memory);
    let (mut to, mut call) = (target.forwarder().unwrap(), 0_u8);
    let _guard = source.subscribe("s").handler(move |entry| {
        call += 1;
        entry.forward(&mut to, Message::new(&[call])).unwrap();
        match call {
            1 => Verdict::Nack,
            2 => entry.postpone(Duration::ZERO),
            3 => Verdict::Reject,
            _ => Verdict::Ack,
        }
    });
    fill(&source, 2, 1, 8);
    let mut consumer = target.subscribe("s").open().unwrap();
    assert_eq!(crate::common::receive(&mut consumer, 1), [[4]]);
}

#[test]
fn the_outputs_of_one_entry_are_limited() {
    let engine = memory();
    let [source, target] = chain(&engine, Durability::Memory);
    let (mut to, (result, results)) = (target.forwarder().unwrap(), mpsc::channel());
    let _guard = source.subscribe("s").handler(move |entry| {
        let mut attempts = (0..).map(|count| (count, entry.forward(&mut to, Message::new(b""))));
        result.send(attempts.find(|it| it.1.is_err())).unwrap();
        Verdict::Reject
    });
    fill(&source, 1, 1, 8);
    let (count, result) = results.recv_timeout(LONG).unwrap().unwrap();
    assert!(result.failed_with(ErrorKind::TooLarge, "outputs"));
    assert_eq!(count, 1 << 20);
}

#[test]
#[expect(clippy::disallowed_types, reason = "an application may use a lock")]
fn handlers_on_two_shards_can_share_a_forwarder() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).shards(2).open().unwrap();
    let [first, second, target] = chain(&engine, Durability::Synced);
    let to = Arc::new(std::sync::Mutex::new(target.forwarder().unwrap()));
    let _guards = [&first, &second].map(|source| {
        fill(source, 3_000, 1, 8);
        let to = Arc::clone(&to);
        source.subscribe("s").handler(move |entry| {
            entry.forward_entry(&mut to.lock().unwrap()).unwrap();
            Verdict::Ack
        })
    });
    for source in ["t0", "t1"] {
        eventually(&engine, (source, "s"), |it| it.backlog_entries == 0);
    }
    assert_eq!(target.subscriptions().unwrap()[0].backlog_entries, 6_000);
}

#[test]
fn a_postponed_entry_keeps_its_place_on_every_kind_of_subscription_and_across_a_move() {
    use SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let world = Engine::simulated(5);
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let topic = driver.run_until(engine.topic("t").begin()).unwrap();
        let (is_ready, (seen, all)) = (Arc::new(AtomicBool::new(false)), mpsc::channel());
        let ready = Arc::clone(&is_ready);
        let handler = topic.subscribe("s").kind(kind).begin_handler(move |entry| {
            assert_eq!(entry.redelivery_count(), 0);
            seen.send(entry.payload()[0]).unwrap();
            match entry.payload() == [1] && !ready.load(Ordering::Relaxed) {
                true => entry.postpone(10 * SECOND),
                false => Verdict::Ack,
            }
        });
        let _guard = driver.run_until(handler).unwrap();
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        (0..4).for_each(|number| drop(producer.send([number])));
        driver.run_for(25 * SECOND);
        assert_eq!(Vec::from_iter(all.try_iter()), [0, 1, 1, 1]);
        let explained = driver.run_until(engine.begin_explain()).unwrap();
        let why = &explained[0].first().unwrap().why;
        assert!(
            matches!(
                why,
                Why::Postponed {
                    retry_in_ms: 4_000..6_000,
                    ..
                }
            ),
            "{why}"
        );

        let moved = engine.begin_move_topic("t", 1 - topic.shard() as u32, "test");
        driver.run_until(moved).unwrap();
        driver.run_for(SECOND);
        assert!(all.try_iter().all(|number| number == 1));
        is_ready.store(true, Ordering::Relaxed);
        driver.run_for(10 * SECOND);
        assert_eq!(Vec::from_iter(all.try_iter()), [1, 2, 3]);
    }
}

#[test]
fn a_postponement_that_ends_in_the_turn_of_the_close_calls_the_handler_no_more() {
    let (engine, mut driver) = Engine::simulated(5).open().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let (seen, all) = mpsc::channel();
    let handler = topic.subscribe("s").begin_handler(move |entry| {
        seen.send(()).unwrap();
        entry.postpone(Duration::ZERO)
    });
    let guard = driver.run_until(handler).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    driver.run_until(producer.send("a").unwrap()).unwrap();
    driver.run_for(Duration::from_millis(1));
    assert!(all.try_iter().count() > 0);
    driver.run_until(guard.close()).unwrap();
    assert_eq!(all.try_iter().count(), 0);
}

#[test]
fn its_waker_ends_a_postponement() {
    let engine = memory();
    let (topic, _other) = subscribed(&engine, "t", "other");
    let (mut is_first, (wakers, all)) = (true, mpsc::channel());
    let _guard = topic.subscribe("s").handler(move |entry| {
        if !std::mem::take(&mut is_first) {
            return Verdict::Ack;
        }
        wakers.send(entry.waker().clone()).unwrap();
        entry.postpone(Duration::MAX)
    });
    fill(&topic, 3, 1, 8);
    all.recv_timeout(LONG).unwrap().wake();
    eventually(&engine, ("t", "s"), |it| it.acked_messages == 3);
}

#[test]
fn a_nack_of_an_entry_that_has_expired_meanwhile_skips_no_other() {
    let (engine, mut driver) = Engine::simulated(7).open().unwrap();
    let mut policy = Policy::default();
    policy.backlog_quota.limit_size = 30;
    policy.backlog_quota.policy = BacklogPolicy::ConsumerBacklogEviction;
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let (mut verdicts, (acked, all)) = ([None, Some(Verdict::Nack)].into_iter(), mpsc::channel());
    let handler = topic
        .subscribe("s")
        .begin_handler(move |entry| match verdicts.next() {
            Some(verdict) => verdict.unwrap_or_else(|| entry.postpone(10 * SECOND)),
            None => acked
                .send(entry.payload()[0])
                .map_or(Verdict::Nack, |()| Verdict::Ack),
        });
    let _guard = driver.run_until(handler).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    for payload in [&[0; 100][..], &[1], &[2]] {
        producer.send(payload).unwrap();
    }
    driver.run_for(SECOND);
    driver
        .run_until(topic.update_policy_async(|it| it.clone_from(&policy)))
        .unwrap();
    producer.send([3]).unwrap();
    driver.run_for(20 * SECOND);
    assert_eq!(Vec::from_iter(all.try_iter()), [1, 2, 3]);
}

#[test]
fn a_failover_handler_that_is_no_longer_active_drops_what_waits_for_it() {
    let (engine, mut driver) = Engine::simulated(8).open().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let (acked, all) = mpsc::channel();
    let _guards = [(1, true), (0, false)].map(|(level, mut postpones)| {
        let (subscribe, acked) = (topic.subscribe("s").priority_level(level), acked.clone());
        let handler = subscribe
            .kind(SubscriptionKind::Failover)
            .begin_handler(move |entry| {
                if std::mem::take(&mut postpones) {
                    return entry.postpone(100 * SECOND);
                }
                acked.send((level, entry.payload()[0])).unwrap();
                Verdict::Ack
            });
        let guard = driver.run_until(handler).unwrap();
        producer.send([1 - level as u8]).unwrap();
        driver.run_for(SECOND);
        guard
    });
    driver.run_for(200 * SECOND);
    assert_eq!(Vec::from_iter(all.try_iter()), [(0, 0), (0, 1)]);
}

#[test]
fn passes_follow_a_handlers_pace_and_any_verdict_interrupts_them() {
    const FORWARDS_FROM: u64 = 3_000;
    const PANICS_AT: u64 = 4_950;
    for (call_ns, expected_pass) in [(10, 1_000), (50, 400), (10_000, 100)] {
        let (clock, hands) = pelton::threading::Clock::manual();
        let (engine, mut driver) = Engine::in_memory()
            .clock(clock.clone())
            .open_driven()
            .unwrap();
        let [source, target] =
            ["a", "b"].map(|it| driver.run_until(engine.topic(it).begin()).unwrap());
        let mut consumer = driver.run_until(target.subscribe("s").begin()).unwrap();
        let mut to = driver.run_until(target.begin_forwarder()).unwrap();
        let created = source.begin_create_subscription("s", InitialPosition::Earliest);
        driver.run_until(created).unwrap();
        let mut producer = driver.run_until(source.producer().begin()).unwrap();
        for number in 0..5_000_u64 {
            producer.try_send(number.to_le_bytes()).unwrap();
            driver.run_once();
        }
        let (calls, mut has_nacked) = (Arc::new(AtomicU64::new(0)), false);
        let counted = Arc::clone(&calls);
        let handler = source.subscribe("s").begin_handler(move |entry| {
            hands.set_ns(clock.now_ns() + call_ns);
            counted.fetch_add(1, Ordering::Relaxed);
            let number = number_of(entry.payload());
            // The first passes are measured without a destination, which could make the handler wait.
            if number >= FORWARDS_FROM {
                entry.forward_entry(&mut to).unwrap();
            }
            match number {
                4_850 if !std::mem::replace(&mut has_nacked, true) => Verdict::Nack,
                4_900 => Verdict::Reject,
                PANICS_AT => panic!("in the middle of a run"),
                _ => Verdict::Ack,
            }
        });
        let guard = driver.run_until(handler).unwrap();
        let mut passes = Vec::new();
        while guard.detached().is_none() {
            calls.store(0, Ordering::Relaxed);
            driver.run_once();
            passes.push(calls.load(Ordering::Relaxed));
        }
        assert_eq!(passes[1], expected_pass, "{passes:?}");
        for expected in (FORWARDS_FROM..PANICS_AT).filter(|&it| it != 4_900) {
            let delivery = driver.run_until(consumer.recv_async()).unwrap();
            assert_eq!(number_of(delivery.payload()), expected);
            delivery.ack();
        }
        driver.run_until(consumer.begin_flush_acks()).unwrap();
        let stats = driver.run_until(engine.begin_stats()).unwrap();
        let backlogs = ["a", "b"].map(|it| stats.subscription(it, "s").unwrap().backlog_entries);
        assert_eq!(backlogs, [5_000 - PANICS_AT, 0]);
    }
}

#[test]
fn a_fast_handlers_entry_keeps_its_place_among_its_other_outputs() {
    // `e` forwards the entry, `m` forwards a message, and `!` rejects the entry.
    const PLANS: [&str; 8] = ["e", "e", "em", "me", "ee", "e!", "", "eme"];
    for is_exactly_once in [false, true] {
        let (clock, hands) = pelton::threading::Clock::manual();
        let builder = Engine::in_memory().clock(clock.clone());
        let (engine, mut driver) = builder.open_driven().unwrap();
        let [source, target] =
            ["a", "b"].map(|it| driver.run_until(engine.topic(it).begin()).unwrap());
        let mut consumer = driver.run_until(target.subscribe("s").begin()).unwrap();
        let mut to = driver.run_until(target.begin_forwarder()).unwrap();
        let handler = move |entry: &pelton::HandlerDelivery<'_>| {
            hands.set_ns(clock.now_ns() + 10);
            for step in PLANS[number_of(entry.payload()) as usize % PLANS.len()].chars() {
                match step {
                    'e' => entry.forward_entry(&mut to).unwrap(),
                    'm' => entry.forward(&mut to, Message::new(b"m")).unwrap(),
                    _ => return Verdict::Reject,
                }
            }
            Verdict::Ack
        };
        let handler = match is_exactly_once {
            true => source.subscribe("s").exactly_once().begin_handler(handler),
            false => source.subscribe("s").begin_handler(handler),
        };
        let _guard = driver.run_until(handler).unwrap();
        let mut producer = driver.run_until(source.producer().begin()).unwrap();
        let mut expected = Vec::new();
        for (number, plan) in (0..3_000_u64).zip(PLANS.iter().cycle()) {
            let payload = number.to_le_bytes();
            let message = Message::new(&payload).key(&payload);
            producer.try_send(message).unwrap();
            let steps = plan.chars().filter(|_| !plan.ends_with('!'));
            expected.extend(steps.map(|step| match step {
                'e' => (payload.to_vec(), pelton::producers::key_hash(&payload)),
                _ => (b"m".to_vec(), 0),
            }));
            if number % 100 == 0 {
                driver.run_once();
            }
        }
        for expected in expected {
            let delivery = driver.run_until(consumer.recv_async()).unwrap();
            assert_eq!((delivery.payload().to_vec(), delivery.key_hash()), expected);
            delivery.ack();
        }
    }
}
