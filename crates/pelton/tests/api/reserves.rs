//! How many messages pass while the shard does not run, with and without a reserve.
//!
//! The engines are driven, so their shard is held whenever a test does not drive it.

use std::time::Duration;

use pelton::Durability::{Memory, NonPersistent, Synced, Written};
use pelton::SubscriptionKind::Exclusive;
use pelton::diagnostics::{ReceiveFallback, SendFallback};
use pelton::error::ErrorKind;
use pelton::{
    Builder, Consumer, Driver, Engine, InitialPosition, Message, Policy, Producer, Topic, Verdict,
};

use crate::common::{LONG, memory, subscribed};
use crate::failed::Failed;
use crate::fixture::Fixture;
use crate::mappable::mappable_dir;

const MIB: u64 = 1 << 20;
const PAYLOAD: [u8; 128] = [7; 128];

/// Sends, receives and acks until a message needs the shard, and returns how many did not.
fn runway(producer: &mut Producer, consumer: &mut Consumer, most: usize) -> usize {
    let mut passes = |_: &usize| {
        producer.send(PAYLOAD).unwrap();
        consumer.try_recv().unwrap().map(|it| it.ack()).is_some()
    };
    (0..most).take_while(&mut passes).count()
}

/// Passes `count` messages, and runs the shard whenever one needs it.
fn stream(fixture: &mut Fixture, consumer: &mut Consumer, mut count: usize) {
    while count > 0 {
        count -= runway(&mut fixture.producer, consumer, count);
        if count > 0 {
            fixture
                .driver
                .run_until(consumer.recv_async())
                .unwrap()
                .ack();
            count -= 1;
        }
    }
    fixture.run_briefly();
}

fn quiet_topic(reserve: u64) -> (Fixture, Consumer) {
    let mut fixture = Fixture::new(Memory);
    fixture
        .driver
        .run_until(fixture.topic.begin_reserve(reserve))
        .unwrap();
    let mut consumer = fixture.join(Exclusive, |it| it);
    stream(&mut fixture, &mut consumer, 2);
    (fixture, consumer)
}

fn open_producer(fixture: &mut Fixture) -> Producer {
    fixture
        .driver
        .run_until(fixture.topic.producer().begin())
        .unwrap()
}

type Disturbance = fn(&mut Fixture, &mut Consumer);

const DISTURBANCES: [(&str, Disturbance); 8] = [
    ("nothing", |_, _| {}),
    ("a pause after a burst", |fixture, consumer| {
        stream(fixture, consumer, 45_000);
        fixture.driver.run_for(Duration::from_secs(3));
    }),
    ("scrapes", |fixture, _| {
        for _ in 0..5 {
            fixture
                .driver
                .run_until(fixture.engine.begin_metrics())
                .unwrap();
            fixture.stats();
            fixture.why();
        }
    }),
    ("a producer that comes and goes", |fixture, _| {
        drop(open_producer(fixture));
        fixture.run_briefly();
    }),
    ("a time without producers", |fixture, _| {
        let other = fixture.engine.topic("other").durability(Memory).begin();
        let other = fixture.driver.run_until(other).unwrap();
        fixture.producer = fixture.driver.run_until(other.producer().begin()).unwrap();
        fixture.run_briefly();
        fixture.producer = open_producer(fixture);
    }),
    ("readers, of which the last is closing", |fixture, _| {
        for _ in 0..5 {
            let reader = fixture.topic.reader(InitialPosition::Earliest).begin();
            fixture.driver.run_until(reader).unwrap();
        }
    }),
    ("other subscriptions", |fixture, _| {
        for name in ["a", "b", "c"] {
            fixture
                .driver
                .run_until(fixture.topic.subscribe(name).begin())
                .unwrap();
        }
        fixture.run_briefly();
    }),
    ("new handles of the topic", |fixture, _| {
        for _ in 0..5 {
            fixture
                .driver
                .run_until(fixture.engine.topic("t").begin())
                .unwrap();
        }
    }),
];

fn runway_after(reserve: u64, disturb: Disturbance) -> usize {
    let (mut fixture, mut consumer) = quiet_topic(reserve);
    disturb(&mut fixture, &mut consumer);
    runway(&mut fixture.producer, &mut consumer, 50_000)
}

#[test]
fn a_reserve_of_16_mib_passes_50_000_messages_whatever_came_before() {
    for (name, disturb) in DISTURBANCES {
        assert_eq!(runway_after(16 * MIB, disturb), 50_000, "after {name}");
    }
}

#[test]
fn a_reserve_of_16_mib_passes_50_000_messages_from_many_producers() {
    for count in [24, 64, 256] {
        let (mut fixture, mut consumer) = quiet_topic(16 * MIB);
        let mut producers = Vec::from_iter((0..count).map(|_| open_producer(&mut fixture)));
        fixture.run_briefly();
        let mut random = crate::common::Random(1);
        let turns =
            (0..50_000).map(|_| runway(&mut producers[random.below(count)], &mut consumer, 1));
        assert_eq!(turns.take_while(|&it| it == 1).count(), 50_000, "{count}");
    }
}

#[test]
fn without_a_reserve_no_fewer_messages_pass_than_on_a_quiet_topic() {
    let quiet = runway_after(0, |_, _| {});
    assert!(quiet >= 40, "{quiet}");
    for (name, disturb) in DISTURBANCES {
        let passed = runway_after(0, disturb);
        assert!(passed >= quiet, "{passed} of {quiet} after {name}");
    }
}

#[test]
fn a_reserve_is_whole_again_after_it_has_run_out_and_after_a_new_policy() {
    let (mut fixture, mut consumer) = quiet_topic(MIB);
    for round in 0..4 {
        let passed = runway(&mut fixture.producer, &mut consumer, usize::MAX);
        assert!(passed >= 4_500, "{passed} in round {round}");
        fixture.next(&mut consumer).unwrap().ack();
        if round % 2 == 1 {
            fixture.set_policy(&Policy::default());
        }
        fixture.driver.run_for(Duration::from_secs(3));
    }
}

#[test]
fn a_reserve_is_used_under_a_quota_and_again_after_that_was_nearly_reached() {
    let ((mut fixture, mut consumer), mut policy) = (quiet_topic(MIB), Policy::default());
    policy.backlog_quota.limit_size = MIB as i64;
    fixture.set_policy(&policy);
    fixture.run_briefly();
    assert_eq!(runway(&mut fixture.producer, &mut consumer, 4_000), 4_000);
    fixture.run_briefly();
    fixture.producer.send(vec![0; 1_000_000]).unwrap();
    // These open the tail with little room.
    fixture.send("abcd");
    fixture
        .take(&mut consumer)
        .into_iter()
        .for_each(|it| it.ack());
    stream(&mut fixture, &mut consumer, 2);
    fixture.driver.run_for(Duration::from_secs(1));
    assert_eq!(runway(&mut fixture.producer, &mut consumer, 4_000), 4_000);
}

fn with_retention() -> Policy {
    let mut policy = Policy::default();
    (
        policy.retention.retention_time_in_minutes,
        policy.retention.retention_size_in_mb,
    ) = (1, -1);
    policy
}

#[test]
fn the_blocks_of_retained_messages_are_offered_again_when_those_expire() {
    let (mut fixture, mut consumer) = quiet_topic(4 * MIB);
    fixture.set_policy(&with_retention());
    for _ in 0..2 {
        fixture.driver.run_for(Duration::from_secs(70));
        assert_eq!(runway(&mut fixture.producer, &mut consumer, 18_000), 18_000);
    }
}

#[test]
fn the_first_message_passes_while_a_handler_holds_a_real_shard() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    topic.reserve(16 * MIB).unwrap();
    let mut producer = topic.producer().open().unwrap();
    let ((held, is_held), (release, released)) =
        (std::sync::mpsc::channel(), std::sync::mpsc::channel::<()>());
    let other = engine.topic("other").open().unwrap();
    let _handler = other.subscribe("s").handler(move |_| {
        held.send(()).unwrap();
        let _ = released.recv();
        Verdict::Ack
    });
    other.producer().open().unwrap().send("hold").unwrap();
    is_held.recv_timeout(LONG).unwrap();
    let passed = runway(&mut producer, &mut consumer, 50_000);
    drop(release);
    assert_eq!(passed, 50_000);
}

type Counts<Cause> = Vec<(Cause, u64)>;

fn fallbacks(fixture: &mut Fixture) -> (Counts<SendFallback>, Counts<ReceiveFallback>) {
    let metrics = fixture
        .driver
        .run_until(fixture.engine.begin_metrics())
        .unwrap();
    (
        metrics.send_fallbacks().collect(),
        metrics.receive_fallbacks().collect(),
    )
}

#[test]
fn a_consumer_that_is_behind_stays_on_the_fast_path_while_it_is_observed() {
    let (mut fixture, mut consumer) = quiet_topic(4 * MIB);
    (0..3_000).for_each(|_| drop(fixture.producer.send(PAYLOAD).unwrap()));
    assert_eq!(fallbacks(&mut fixture), (vec![], vec![]));
    // Statistics fill the consumer's window, and a new lease follows those entries.
    assert_eq!(fixture.stats().unacked_messages, 998);
    assert_eq!(fallbacks(&mut fixture).1, [(ReceiveFallback::Request, 1)]);
    assert_eq!(runway(&mut fixture.producer, &mut consumer, 9_000), 9_000);
}

#[test]
fn fallbacks_are_counted_by_cause_after_they_have_ended() {
    let (mut fixture, mut consumer) = quiet_topic(0);
    stream(&mut fixture, &mut consumer, 60);
    fixture.send("a");
    consumer.try_recv().unwrap().unwrap().nack();
    fixture.next(&mut consumer).unwrap().ack();
    fixture.send("b");
    fixture.driver.run_for(Duration::from_millis(500));
    fixture.producer.send([0; 17 << 10]).unwrap();
    fixture.send("cdefghij");
    fixture.set_policy(&Policy::default());
    let sends = [
        SendFallback::Blocks,
        SendFallback::Entry,
        SendFallback::Request,
    ];
    let receives = [ReceiveFallback::Stalled, ReceiveFallback::Order];
    let expected = (
        sends.map(|it| (it, 1)).to_vec(),
        receives.map(|it| (it, 1)).to_vec(),
    );
    assert_eq!(fallbacks(&mut fixture), expected);
    let page = fixture
        .driver
        .run_until(fixture.engine.begin_metrics())
        .unwrap()
        .to_prometheus();
    assert!(page.contains("\npelton_send_fallbacks_total{shard=\"0\",cause=\"entry\"} 1\n"));
}

struct Driven {
    producer: Producer,
    consumer: Consumer,
    topic: Topic,
    driver: Driver,
    engine: Engine,
}

fn driven(builder: Builder, durability: pelton::Durability, reserve: u64) -> Driven {
    let (engine, mut driver) = builder.open_driven().unwrap();
    let topic = driver
        .run_until(engine.topic("t").durability(durability).begin())
        .unwrap();
    driver.run_until(topic.begin_reserve(reserve)).unwrap();
    Driven {
        producer: driver.run_until(topic.producer().begin()).unwrap(),
        consumer: driver.run_until(topic.subscribe("s").begin()).unwrap(),
        topic,
        driver,
        engine,
    }
}

impl Driven {
    fn settle(&mut self) {
        for _ in 0..4 {
            self.driver.run_once();
        }
    }

    fn assert_passes(&mut self, count: usize) {
        self.settle();
        assert_eq!(runway(&mut self.producer, &mut self.consumer, count), count);
    }
}

#[test]
fn a_reserve_goes_on_while_another_topic_has_filled_the_memory() {
    let mut it = driven(
        Engine::in_memory().memory_backlog_bytes(4 * MIB),
        Memory,
        2 * MIB,
    );
    it.driver
        .run_until(it.topic.update_policy_async(|it| *it = with_retention()))
        .unwrap();
    it.assert_passes(100);
    let full = it
        .driver
        .run_until(it.engine.topic("full").begin())
        .unwrap();
    it.driver.run_until(full.subscribe("s").begin()).unwrap();
    let mut filler = it
        .driver
        .run_until(full.producer().queue(8).begin())
        .unwrap();
    while filler.try_send([0; 1_000]).is_ok() {
        it.settle();
    }
    let metrics = it.driver.run_until(it.engine.begin_metrics()).unwrap();
    assert_eq!(
        metrics.topics().find(|it| it.name == "t").unwrap().entries,
        100
    );
    it.driver
        .run_until(it.topic.update_policy_async(|it| *it = Policy::default()))
        .unwrap();
    (0..5).for_each(|_| it.assert_passes(8_000));
    let backlog = it.driver.run_until(it.engine.begin_memory()).unwrap()[0].backlog;
    assert!((3 * MIB..=4 * MIB).contains(&backlog), "{backlog}");
}

#[test]
fn a_compacted_view_does_not_keep_the_reserve_occupied() {
    let (mut fixture, mut consumer) = quiet_topic(2 * MIB);
    fixture
        .driver
        .run_until(fixture.topic.begin_set_compaction(true))
        .unwrap();
    for round in 0..20_u8 {
        fixture.driver.run_for(Duration::from_secs(2));
        for _ in 0..3_000 {
            fixture
                .producer
                .send_message(Message::new(&PAYLOAD).key(&[round]))
                .unwrap();
            consumer
                .try_recv()
                .unwrap()
                .expect("it needs no shard")
                .ack();
        }
    }
}

#[test]
fn a_mapped_topic_has_its_reserve_in_the_tail_file() {
    let Some(dir) = mappable_dir() else { return };
    let builder = Engine::builder(dir.path()).segment_bytes(16 * MIB);
    let mut it = driven(builder.mapped_tail(true).prepare(true), Written, 2 * MIB);
    crate::common::until("the tail opens", || {
        let receipt = it.producer.send("opens the tail").unwrap();
        let is_direct = receipt.try_get().is_some();
        it.driver.run_until(it.consumer.recv_async()).unwrap().ack();
        is_direct
    });
    it.driver.run_until(it.topic.producer().begin()).unwrap();
    let _other = it
        .driver
        .run_until(it.topic.subscribe("other").begin())
        .unwrap();
    it.assert_passes(10_000);
    let refused = it.driver.run_until(it.topic.begin_reserve(16 * MIB));
    assert!(refused.failed_with(ErrorKind::TooLarge, "that are available"));
}

#[test]
fn reserves_count_in_the_limit_until_their_topics_are_deleted() {
    let engine = Engine::in_memory()
        .memory_backlog_bytes(8 * MIB)
        .open()
        .unwrap();
    let [first, second] = ["a", "b"].map(|it| engine.topic(it).open().unwrap());
    let backlog = || engine.memory().unwrap()[0].backlog;
    for (asked, total) in [(0, 0), (1, MIB / 2), (3 * MIB, 3 * MIB), (MIB, 3 * MIB)] {
        first.reserve(asked).unwrap();
        assert_eq!(backlog(), total);
    }
    for asked in [MIB + 1, u64::MAX] {
        let error = second.reserve(asked).unwrap_err();
        assert!(
            error.failed_with(ErrorKind::TooLarge, &format!("exceed the {MIB} that")),
            "{error}"
        );
        assert!(error.to_string().contains("memory_backlog_bytes"));
    }
    first
        .producer()
        .open()
        .unwrap()
        .send("uses a block")
        .unwrap()
        .wait()
        .unwrap();
    engine.delete_topic("a").unwrap();
    assert!(
        first
            .reserve(1)
            .failed_with(ErrorKind::NotFound, "was deleted")
    );
    second.reserve(4 * MIB).unwrap();
    assert_eq!(backlog() / (MIB / 2), 8);
}

#[test]
fn a_topic_without_a_fast_path_refuses_a_reserve() {
    for durability in [NonPersistent, Written, Synced] {
        let mut fixture = Fixture::new(durability);
        let refused = fixture.driver.run_until(fixture.topic.begin_reserve(MIB));
        assert!(refused.failed_with(ErrorKind::Invalid, "failed: it "));
    }
}

#[test]
fn a_reserve_keeps_its_topic_on_its_shard() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    topic.reserve(MIB).unwrap();
    let error = engine
        .move_topic("t", 1 - topic.shard() as u32, "test")
        .unwrap_err();
    assert!(error.to_string().contains("its reserve"), "{error}");
}

#[test]
fn a_reserve_that_another_call_has_overtaken_allocates_only_the_rest() {
    let mut fixture = Fixture::new(Memory);
    let [mut small, mut large] = [2 * MIB, 3 * MIB].map(|it| fixture.topic.begin_reserve(it));
    // Each learns its size, and then sends its blocks.
    for _ in 0..2 {
        assert!(small.try_take().is_none() && large.try_take().is_none());
        while fixture.driver.run_once().items > 0 {}
    }
    small.try_take().unwrap().unwrap();
    assert!(
        large.try_take().is_none(),
        "3 MiB were kept for the missing 1"
    );
    fixture.driver.run_until(large).unwrap();
}
