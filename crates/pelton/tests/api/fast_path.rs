//! The report of whether messages bypass the shard, compared with what sends and receives do.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::SubscriptionKind::{self, Exclusive, KeyShared, Shared};
use pelton::diagnostics::ReceiveFallback::{Expiry, KeyedPool, Limit};
use pelton::diagnostics::{ReceiveFallback, SendFallback};
use pelton::policy::DispatchRate;
use pelton::stats::EngineMetrics;
use pelton::{Consumer, Delivery, Engine, Message, Policy, SeekTo, SharedConsumer, Verdict};

use crate::fixture::{Fixture, letters};
use crate::shared_tail::{append, open_tail, take_leased};

const FAST: (Option<SendFallback>, Option<ReceiveFallback>) = (None, None);

fn metrics(fixture: &mut Fixture) -> EngineMetrics {
    let metrics = fixture.engine.begin_metrics();
    fixture.driver.run_until(metrics).unwrap()
}

fn fallbacks(fixture: &mut Fixture) -> (Option<SendFallback>, Option<ReceiveFallback>) {
    let metrics = metrics(fixture);
    let path = metrics.fast_paths().find(|it| it.topic == "t").unwrap();
    let sub = path.subscription("s").unwrap();
    (path.send_fallback, sub.receive_fallback)
}

fn slow_sends(why: SendFallback) -> (Option<SendFallback>, Option<ReceiveFallback>) {
    (Some(why), Some(ReceiveFallback::Sends))
}

fn leased() -> (Fixture, Consumer) {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Shared, |it| it);
    open_tail(&mut fixture, &mut [&mut consumer]);
    (fixture, consumer)
}

fn with_policy(change: impl FnOnce(&mut Policy)) -> (Fixture, Consumer) {
    let ((mut fixture, mut consumer), mut policy) = (leased(), Policy::default());
    change(&mut policy);
    fixture.set_policy(&policy);
    for _ in 0..8 {
        open_tail(&mut fixture, &mut [&mut consumer]);
    }
    (fixture, consumer)
}

#[test]
fn a_topic_is_reported_as_fast_while_its_messages_need_no_turn() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Exclusive, |it| it);
    assert_eq!(fallbacks(&mut fixture), slow_sends(SendFallback::Pending));
    open_tail(&mut fixture, &mut [&mut consumer]);
    assert_eq!(fallbacks(&mut fixture), FAST);
    append(&mut fixture, "a");
    assert_eq!(letters(&take_leased(&mut consumer)), "a");

    // The request has these dispatched, which is no reason to call the subscription slow.
    append(&mut fixture, "bc");
    assert_eq!(fallbacks(&mut fixture), FAST);
    let page = metrics(&mut fixture).to_prometheus();
    assert!(page.contains("\npelton_topic_fast_path{topic=\"t\",fallback=\"none\"} 1\n"));
    let labels = "topic=\"t\",subscription=\"s\",fallback=\"none\"";
    assert!(page.contains(&format!("\npelton_subscription_fast_path{{{labels}}} 1\n")));
}

#[test]
fn a_stream_stays_fast_beside_a_topic_that_waits_for_memory() {
    let mut fixture = Fixture::open(Engine::simulated(1).memory_backlog_bytes(64 << 20), Memory);
    let mut consumer = fixture.join(Exclusive, |it| it);
    let (full, _) = fixture.destination("full", Memory);
    let mut waiting = fixture.driver.run_until(full.producer().begin()).unwrap();
    let step = Duration::from_micros(100);
    let last = loop {
        let receipt = waiting.try_send(&[0; 60_000][..]).unwrap();
        fixture.driver.run_for(step);
        if receipt.try_get().is_none() {
            break receipt;
        }
    };
    // Returns how many of 100 sends have needed no turn.
    let mut burst = || {
        let mut send = |_: &u32| {
            fixture
                .producer
                .try_send(&[0; 64][..])
                .unwrap()
                .try_get()
                .is_some()
        };
        let direct = (0..100).filter(&mut send).count();
        fixture.driver.run_for(step);
        assert_eq!(consumer.try_for_each(100, |_| Verdict::Ack).unwrap(), 100);
        direct
    };
    let direct = Vec::from_iter((0..100).map(|_| burst()));
    assert_eq!(direct[50..], [100; 50], "{direct:?}");
    assert!(last.try_get().is_none());
}

#[test]
fn a_stream_at_the_memory_limit_resumes_once_its_handler_has_made_ample_room() {
    let mut fixture = Fixture::open(Engine::simulated(1).memory_backlog_bytes(16 << 20), Memory);
    drop(fixture.join(Exclusive, |it| it));
    let waiting = loop {
        let burst = [(); 50].map(|()| fixture.producer.try_send(&[0; 64][..]).unwrap());
        fixture.driver.run_for(Duration::from_micros(10));
        if let Some(receipt) = burst.into_iter().find(|it| it.try_get().is_none()) {
            break receipt;
        }
    };
    let handled = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&handled);
    let handler = fixture.topic.subscribe("s").begin_handler(move |_| {
        count.fetch_add(1, Relaxed);
        Verdict::Ack
    });
    let _guard = fixture.driver.run_until(handler).unwrap();
    fixture.driver.run_until(waiting).unwrap();
    // The first acks free memory after 6,500 entries, which are less than an eighth of the limit.
    let handled = handled.load(Relaxed);
    assert!((10_000..30_000).contains(&handled), "{handled}");
}

#[test]
fn a_durable_topic_names_its_durability_and_one_without_a_producer_is_left_out() {
    let mut fixture = Fixture::new(Synced);
    let _consumer = fixture.join(Exclusive, |it| it);
    let unused = fixture.engine.topic("unused").begin();
    fixture.driver.run_until(unused).unwrap();
    let fallback = fallbacks(&mut fixture);
    assert_eq!(fallback, slow_sends(SendFallback::Durability));
    let metrics = metrics(&mut fixture);
    assert_eq!(metrics.fast_paths().count(), 1);
    let series = "\npelton_topic_fast_path{topic=\"t\",fallback=\"durability\"} 0\n";
    assert!(metrics.to_prometheus().contains(series));
}

#[test]
fn large_and_delayed_entries_are_named_until_the_tail_opens_again() {
    let large = [0; 17 << 10];
    let delayed = Message::from("later").deliver_after(Duration::from_secs(3_600));
    for message in [Message::new(&large), delayed] {
        let (mut fixture, _consumer) = leased();
        let receipt = fixture.producer.send_message(message).unwrap();
        fixture.driver.run_until(receipt).unwrap();
        assert_eq!(fallbacks(&mut fixture), slow_sends(SendFallback::Entry));
        fixture.send("abcd");
        assert_eq!(fallbacks(&mut fixture).0, None);
    }
}

#[test]
fn only_the_first_id_and_duplicates_go_through_the_shard() {
    let (mut fixture, mut consumer) = leased();
    let mut positions = Vec::new();
    for (id, needs_turn, expected) in [
        ("a", true, "a"),
        ("b", false, "b"),
        ("a", true, ""),
        ("b", true, ""),
    ] {
        let message = Message::from(id).id(id.as_bytes());
        let receipt = fixture.producer.send_message(message).unwrap();
        assert_eq!(receipt.try_get().is_none(), needs_turn, "{id}");
        positions.push(fixture.driver.run_until(receipt).unwrap());
        assert_eq!(fixture.read(&mut consumer), expected);
    }
    assert_eq!(positions[..2], positions[2..]);
    assert_eq!(fallbacks(&mut fixture), (Some(SendFallback::Entry), None));
    let receipt = fixture.producer.send_message(Message::from("c").id(b"c"));
    assert!(receipt.unwrap().try_get().is_some());
    assert_eq!(letters(&take_leased(&mut consumer)), "c");
    assert_eq!(fallbacks(&mut fixture), FAST);
}

#[test]
fn ids_go_through_the_shard_while_their_room_is_full() {
    let mut fixture = Fixture::open(Engine::simulated(1).id_bytes(20 << 10), Memory);
    let mut consumer = fixture.join(Shared, |it| it);
    open_tail(&mut fixture, &mut [&mut consumer]);
    let mut ids = (0u32..).map(u32::to_le_bytes);
    let mut needs_turn = |fixture: &mut Fixture, consumer: &mut Consumer| {
        let id = ids.next().unwrap();
        let receipt = fixture.producer.send_message(Message::from("a").id(&id));
        let needs_turn = receipt.unwrap().try_get().is_none();
        assert_eq!(fixture.read(consumer), "a");
        needs_turn
    };
    assert_eq!(
        [(); 2].map(|()| needs_turn(&mut fixture, &mut consumer)),
        [true, false]
    );
    let other = fixture.engine.topic("other").begin();
    let other = fixture.driver.run_until(other).unwrap();
    let mut filler = fixture.driver.run_until(other.producer().begin()).unwrap();
    for id in (0..600u32).map(u32::to_le_bytes) {
        let receipt = filler.send_message(Message::from("f").id(&id)).unwrap();
        _ = fixture.driver.run_until(receipt);
    }
    fixture.run_briefly();
    assert_eq!(
        [(); 2].map(|()| needs_turn(&mut fixture, &mut consumer)),
        [true, true]
    );
    append(&mut fixture, "p");
    assert_eq!(fixture.read(&mut consumer), "p");
    let window = other.begin_set_id_window(Duration::from_secs(60), 10);
    fixture.driver.run_until(window).unwrap();
    needs_turn(&mut fixture, &mut consumer);
    assert!(!needs_turn(&mut fixture, &mut consumer));
}

#[test]
fn a_quota_and_a_terminated_topic_are_named() {
    let (mut fixture, _consumer) = with_policy(|it| it.backlog_quota.limit_size = 1_000);
    assert_eq!(fallbacks(&mut fixture), slow_sends(SendFallback::Limit));
    let terminated = fixture.topic.begin_terminate();
    fixture.driver.run_until(terminated).unwrap();
    assert_eq!(fallbacks(&mut fixture), slow_sends(SendFallback::Access));
}

#[test]
fn sequence_ids_are_named_if_the_producer_has_no_name() {
    let (mut fixture, _consumer) = with_policy(|it| it.deduplication_enabled = true);
    let receipt = fixture
        .producer
        .send_message(Message::from("a").sequence(1));
    fixture.driver.run_until(receipt.unwrap()).unwrap();
    assert_eq!(fallbacks(&mut fixture).0, Some(SendFallback::Sequence));
}

#[test]
fn duplicates_are_named_until_the_ids_rise_again() {
    let (mut fixture, _consumer) = with_policy(|it| it.deduplication_enabled = true);
    let named = fixture.topic.producer().name("p").begin();
    let mut producer = fixture.driver.run_until(named).unwrap();
    let mut fallback_after = |ids: &[u64]| {
        for &id in ids {
            let receipt = producer.send_message(Message::from("a").sequence(id));
            fixture.driver.run_until(receipt.unwrap()).unwrap();
        }
        fallbacks(&mut fixture).0
    };
    assert_eq!(fallback_after(&Vec::from_iter(0..300)), None);
    assert_eq!(fallback_after(&[299]), Some(SendFallback::Sequence));
    assert_eq!(fallback_after(&[300, 301]), None);
}

#[test]
fn a_subscription_names_its_consumers_its_order_or_its_limit() {
    let (mut fixture, consumer) = leased();
    drop(consumer);
    let fallback = fallbacks(&mut fixture);
    assert_eq!(fallback, (None, Some(ReceiveFallback::Consumer)));

    // A redelivery waits for a permit.
    let mut consumer = fixture.join(Shared, |it| it.manual_permits());
    consumer.grant(1).unwrap();
    fixture.send("a");
    (fixture.take(&mut consumer).into_iter()).for_each(Delivery::nack);
    fixture.run_briefly();
    let fallback = fallbacks(&mut fixture);
    assert_eq!(fallback, (None, Some(ReceiveFallback::Order)));

    let (mut fixture, _consumer) = with_policy(|it| {
        it.dispatch_rate = DispatchRate::messages_per_second(1_000_000);
        it.dispatch_throttling_on_non_backlog_consumer_enabled = false;
    });
    let fallback = fallbacks(&mut fixture);
    assert_eq!(fallback, (None, Some(ReceiveFallback::Limit)));
}

#[test]
fn a_pool_names_its_keys_its_expiry_or_its_rate() {
    let cause = |kind, change: fn(&mut Policy)| {
        let (mut fixture, mut policy) = (Fixture::new(Memory), Policy::default());
        change(&mut policy);
        fixture.set_policy(&policy);
        let mut pool = open_pool(&mut fixture, kind);
        run_jobs(&mut fixture, &mut pool, 8);
        fallbacks(&mut fixture)
    };
    assert_eq!(cause(Shared, |_| {}), FAST);
    let causes = [
        cause(KeyShared, |_| {}),
        cause(Shared, |it| it.message_ttl_seconds = 60),
        cause(Shared, |it| it.max_delivery_lag_millis = 60_000),
        cause(Shared, |it| {
            it.subscription_dispatch_rate = DispatchRate::messages_per_second(1_000_000)
        }),
    ];
    let expected = [KeyedPool, Expiry, Expiry, Limit];
    assert_eq!(causes, expected.map(|it| (None, Some(it))));
}

fn retain(policy: &mut Policy) {
    policy.retention.retention_time_in_minutes = 60;
    policy.retention.retention_size_in_mb = 1;
}

fn open_pool(fixture: &mut Fixture, kind: SubscriptionKind) -> SharedConsumer {
    let pool = fixture.topic.subscribe("s").kind(kind).begin_shared();
    fixture.driver.run_until(pool).unwrap()
}

fn run_job(fixture: &mut Fixture, pool: &mut SharedConsumer) {
    let job = fixture.driver.run_until(pool.recv_message_async());
    job.unwrap().ack();
    fixture.run_briefly();
}

fn run_jobs(fixture: &mut Fixture, pool: &mut SharedConsumer, count: usize) {
    for _ in 0..count {
        fixture.producer.send("plain").unwrap();
        run_job(fixture, pool);
    }
}

/// Returns whether a job goes from its sender to a worker without a turn of the shard.
fn needs_no_turn(fixture: &mut Fixture, pool: &mut SharedConsumer) -> bool {
    let is_stored = fixture.producer.send("plain").unwrap().try_get().is_some();
    match pool.try_recv_message().unwrap() {
        Some(job) => job.ack(),
        None => return (run_job(fixture, pool), false).1,
    }
    is_stored
}

#[test]
fn a_pool_returns_to_the_fast_path_after_every_feature_of_a_message() {
    let (large, plain) = ([0; 17 << 10], Message::from("job"));
    let features = [
        plain.key(b"key"),
        plain.properties(&[("a", "b")]),
        plain.event_time_ms(1),
        plain.id(b"id"),
        plain.sequence(7),
        plain.deliver_after(Duration::from_millis(1)),
        plain.deadline_after(Duration::from_secs(60)),
        Message::new(&large),
    ];
    for (message, retains) in features.iter().flat_map(|&it| [(it, false), (it, true)]) {
        let (mut fixture, mut policy) = (Fixture::new(Memory), Policy::default());
        policy.deduplication_enabled = message == plain.sequence(7);
        if retains {
            retain(&mut policy);
        }
        fixture.set_policy(&policy);
        let mut pool = open_pool(&mut fixture, Shared);
        // The second use of a deadline or a delay is remembered for a second.
        for pause in [Duration::ZERO, Duration::from_secs(1)] {
            run_jobs(&mut fixture, &mut pool, 4);
            let mut receipt = fixture.producer.send_message(message).unwrap();
            fixture.driver.run_until(&mut receipt).unwrap();
            if !receipt.is_duplicate() {
                run_job(&mut fixture, &mut pool);
            }
            fixture.driver.run_for(pause);
            run_jobs(&mut fixture, &mut pool, 64);
            assert_eq!(fallbacks(&mut fixture), FAST, "{message:?}");
            run_jobs(&mut fixture, &mut pool, 1);
            assert!(needs_no_turn(&mut fixture, &mut pool), "{message:?}");
        }
    }

    let mut fixture = Fixture::new(Memory);
    let mut pool = open_pool(&mut fixture, Shared);
    run_jobs(&mut fixture, &mut pool, 4);
    fixture.send_batch("ab");
    (0..2).for_each(|_| run_job(&mut fixture, &mut pool));
    run_jobs(&mut fixture, &mut pool, 256);
    assert!(needs_no_turn(&mut fixture, &mut pool));
}

#[test]
fn a_seek_finds_the_deadlines_that_the_topic_had_stopped_checking() {
    let (mut fixture, mut consumer) = with_policy(retain);
    let brief = Message::from("d").deadline_after(Duration::from_secs(1));
    let receipt = fixture.producer.send_message(brief).unwrap();
    let position = fixture.driver.run_until(receipt).unwrap();
    for letter in ["a", "b"] {
        fixture.send(letter);
        (fixture.take(&mut consumer).into_iter()).for_each(Delivery::ack);
        fixture.driver.run_for(Duration::from_secs(2));
    }
    fixture.seek(SeekTo::Message { position, index: 0 });
    assert_eq!(fixture.read(&mut consumer), "ab");
}
