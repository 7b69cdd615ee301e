//! When the memory topics of a shard have no memory left, lossy backlogs are cut to their share of a quarter.

use pelton::SubscriptionKind::Shared;
use pelton::diagnostics::Warning;
use pelton::{Consumer, Driver, Engine, Message, Producer, Receipt, Topic};

use crate::common::{LONG, receive, until};
use crate::snapshot::Stats;

#[test]
fn a_limit_above_the_memory_holds_up_no_producer() {
    for (bytes, count) in [(1_000, 40_000), (100_000, 400)] {
        let engine = small_memory();
        let topic = engine.topic("t").open().unwrap();
        let mut stalled = topic.subscribe("s").keep_newest(1 << 30).open().unwrap();
        let (mut producer, payload) = (topic.producer().open().unwrap(), vec![0; bytes]);
        for _ in 0..count {
            let receipt = producer.send_timeout(&payload, LONG);
            assert!(receipt.is_ok());
        }
        assert!(
            producer
                .send("end")
                .unwrap()
                .wait_timeout(LONG)
                .unwrap()
                .is_some()
        );
        let mut seen = 0;
        while seen <= count {
            let message = stalled.recv_message_timeout(LONG).unwrap().unwrap();
            seen += 1 + message.missed();
            assert_eq!(message.payload() == b"end", seen == count + 1);
            message.ack();
        }
    }
}

/// Opens an engine whose backlog has 4 MiB.
fn small_memory() -> Engine {
    let builder = Engine::in_memory().shards(1).memory_backlog_bytes(4 << 20);
    builder.open().unwrap()
}

/// Sends `count` messages of 1,000 bytes, and waits until the topic has taken them.
fn send_kilobytes(producer: &mut Producer, count: usize) {
    let send = |_| producer.send_timeout([0; 1_000], LONG).unwrap();
    let last = (0..count).map(send).last().unwrap();
    assert!(last.wait_timeout(LONG).unwrap().is_some(), "it is held up");
}

/// Fills most of [`small_memory`] with the backlog of a lossy subscription.
fn stall_on_most_of_the_memory(engine: &Engine) -> Consumer {
    let feed = engine.topic("feed").open().unwrap();
    let stalled = feed.subscribe("s").keep_newest(1 << 30).open().unwrap();
    let mut producer = feed.producer().open().unwrap();
    // Delivery times keep the topic off the fast path, whose spare blocks would fill the rest of the memory.
    for _ in 0..1_700 {
        producer
            .send_message(Message::new(&[0; 1_000]).deliver_at_ms(1))
            .unwrap();
    }
    producer.flush().unwrap();
    let stats = engine.stats().unwrap();
    assert_eq!(
        stats.subscription("feed", "s").unwrap().backlog_messages,
        1_700
    );
    stalled
}

#[test]
fn a_lossy_backlog_holds_up_no_producer_of_another_topic() {
    let engine = small_memory();
    let mut stalled = stall_on_most_of_the_memory(&engine);
    let orders = engine.topic("orders").open().unwrap();
    let mut consumer = orders.subscribe("s").open().unwrap();
    send_kilobytes(&mut orders.producer().open().unwrap(), 700);
    assert_eq!(receive(&mut consumer, 700).len(), 700);

    let (mut received, mut missed) = (0, 0);
    while received + missed < 1_700 {
        let message = stalled.recv_message_timeout(LONG).unwrap().unwrap();
        (received, missed) = (received + 1, missed + message.missed());
        message.ack();
    }
    assert!(received + missed == 1_700 && missed > 0);
}

/// Rejects twelve jobs, and asserts that their dead letters arrive although none is acked.
fn keep_dead_letters(engine: &Engine) {
    let jobs = engine.topic("jobs").open().unwrap();
    jobs.update_policy(|it| it.dead_letter = Some(pelton::DeadLetter::default()))
        .unwrap();
    let mut worker = jobs.subscribe("s").kind(Shared).open().unwrap();
    let letters = engine.topic("jobs-s-DLQ").open().unwrap();
    let mut letters = letters.subscribe("dlq").open().unwrap();
    let mut producer = jobs.producer().open().unwrap();
    // Each letter takes a buffer of its own, so only a few fit beside the lossy backlogs.
    for _ in 0..12 {
        producer.send([0; 20_000]).unwrap();
        worker.recv().unwrap().reject();
        let letter = letters.recv_timeout(LONG).unwrap();
        letter.expect("the letter is held up").keep();
    }
}

#[test]
fn a_lossy_backlog_holds_up_no_dead_letter() {
    let engine = small_memory();
    // An open consumer would keep what it has prefetched, and how much that is depends on timing.
    drop(stall_on_most_of_the_memory(&engine));
    keep_dead_letters(&engine);
    let stats = engine.stats().unwrap();
    assert!(stats.subscription("feed", "s").unwrap().evicted_messages > 0);
}

/// Opens a driven engine with the topics `feed` and `orders`, and a producer for each.
fn feed_and_orders(backlog_bytes: u64) -> (Engine, Driver, [(Topic, Producer); 2]) {
    let builder = Engine::in_memory().memory_backlog_bytes(backlog_bytes);
    let (engine, mut driver) = builder.open_driven().unwrap();
    let topics = ["feed", "orders"].map(|name| open_topic(&engine, &mut driver, name));
    (engine, driver, topics)
}

fn open_topic(engine: &Engine, driver: &mut Driver, name: &str) -> (Topic, Producer) {
    let topic = driver.run_until(engine.topic(name).begin()).unwrap();
    let producer = driver.run_until(topic.producer().begin()).unwrap();
    (topic, producer)
}

#[test]
fn lossy_subscriptions_that_share_a_small_backlog_lose_nothing_to_a_full_topic() {
    let (engine, mut driver, topics) = feed_and_orders(4 << 20);
    let [(feed, mut to_feed), (orders, mut to_orders)] = topics;
    // Their backlogs add up to 10 MB, but are the same 100 kB.
    for index in 0..100 {
        let subscribe = feed.subscribe(format!("s{index}")).keep_newest(1 << 30);
        drop(driver.run_until(subscribe.begin()).unwrap());
    }
    for _ in 0..100 {
        driver.run_until(to_feed.send_async([0; 1_000])).unwrap();
    }
    drop(driver.run_until(orders.subscribe("s").begin()).unwrap());
    while to_orders.try_send([0; 1_000]).is_ok() {
        driver.run_once();
    }

    let stats = driver.run_until(engine.begin_stats()).unwrap();
    assert!(stats.subscription("orders", "s").unwrap().backlog_messages > 1_000);
    let first = stats.subscription("feed", "s0").unwrap();
    assert_eq!((first.backlog_messages, first.evicted_messages), (100, 0));
}

#[test]
fn many_small_lossy_backlogs_hold_up_no_producer() {
    let engine = small_memory();
    let mut producers = Vec::from_iter((0..128).map(|index| {
        let topic = engine.topic(format!("t{index}")).open().unwrap();
        drop(topic.subscribe("s").keep_newest(1 << 30).open().unwrap());
        topic.producer().open().unwrap()
    }));
    for _ in 0..10 {
        producers.iter_mut().for_each(|it| send_kilobytes(it, 10));
    }
}

/// An engine with two topics, whose turns the test runs. `feed` has a lossy subscription `s` without a
/// consumer, and `orders` a lossless one whose consumer never receives.
struct Driven {
    engine: Engine,
    driver: Driver,
    topics: Vec<(Topic, Producer)>,
    _consumer: Consumer,
}

const FEED: usize = 0;
const ORDERS: usize = 1;

impl Driven {
    fn new(backlog_bytes: u64) -> Driven {
        let (engine, mut driver, topics) = feed_and_orders(backlog_bytes);
        let lossy = topics[FEED].0.subscribe("s").keep_newest(1 << 30);
        drop(driver.run_until(lossy.begin()).unwrap());
        let lossless = topics[ORDERS].0.subscribe("s");
        Driven {
            _consumer: driver.run_until(lossless.begin()).unwrap(),
            engine,
            driver,
            topics: topics.into(),
        }
    }

    /// Adds a topic whose subscription `s` has no consumer and this limit. Returns its index.
    fn add_topic(&mut self, keep_newest: u64) -> usize {
        let index = self.topics.len();
        let opened = open_topic(&self.engine, &mut self.driver, &format!("t{index}"));
        let subscribe = opened.0.subscribe("s").keep_newest(keep_newest);
        drop(self.driver.run_until(subscribe.begin()).unwrap());
        self.topics.push(opened);
        index
    }

    /// Adds `count` feeds that each keep one message, and sends them one of 40 kB. Its buffer takes 112 KiB.
    fn add_latest_values(&mut self, count: usize) -> Vec<usize> {
        let feeds = Vec::from_iter((0..count).map(|_| self.add_topic(1)));
        assert!(feeds.iter().all(|&it| self.send(it, 1, 40_000)));
        assert_eq!(self.emptied(&feeds), 0);
        feeds
    }

    /// Attaches a consumer to each of these feeds, which prefetches and never receives.
    fn stall(&mut self, feeds: &[usize]) -> Vec<Consumer> {
        let subscribe = |&index: &usize| self.topics[index].0.subscribe("s").begin();
        let opening = feeds.iter().map(subscribe);
        let consumers = Vec::from_iter(opening.map(|it| self.driver.run_until(it).unwrap()));
        assert_eq!(self.emptied(feeds), 0);
        consumers
    }

    /// Returns how many of these added topics have no backlog.
    fn emptied(&mut self, topics: &[usize]) -> usize {
        let stats = self.driver.run_until(self.engine.begin_stats()).unwrap();
        let sub = |index| stats.subscription(&format!("t{index}"), "s").unwrap();
        let subs = topics.iter().map(sub);
        subs.filter(|it| it.backlog_messages == 0).count()
    }

    /// Sends `count` messages of `bytes` in one turn. Returns `false` if the topic does not take them
    /// although the shard tries again many times.
    fn send(&mut self, topic: usize, count: usize, bytes: usize) -> bool {
        let payload = vec![0; bytes];
        // Delivery times keep the topic off the fast path, where turns do not matter.
        let send = |_| {
            let producer = &mut self.topics[topic].1;
            (producer.try_send(Message::new(&payload).deliver_at_ms(1))).unwrap()
        };
        let last = (0..count).map(send).last().unwrap();
        (0..100).any(|_| {
            self.driver.run_once();
            last.try_get().transpose().unwrap().is_some()
        })
    }

    /// Runs turns until the message is stored. A send that gets no memory waits without an error, so
    /// `Driver::run_until` would make the test hang instead of fail.
    fn wait_for(&mut self, receipt: &Receipt) {
        until("the message is stored", || {
            self.driver.run_once();
            receipt.try_get().transpose().unwrap().is_some()
        });
    }

    /// Sends to `orders` until it takes no more. Returns the number of messages.
    fn fill_orders(&mut self) -> usize {
        (0..10_000)
            .take_while(|_| self.send(ORDERS, 1, 1_000))
            .count()
    }

    fn warnings(&mut self) -> u64 {
        let metrics = self.driver.run_until(self.engine.begin_metrics()).unwrap();
        metrics.merged().counters.warnings(Warning::NewestDropped)
    }

    /// Returns the number of messages that the lossy subscription has dropped.
    fn evicted(&mut self) -> u64 {
        let stats = self.driver.run_until(self.engine.begin_stats()).unwrap();
        stats.subscription("feed", "s").unwrap().evicted_messages
    }
}

/// A delivery ends the buffer of its turn, so the buffers of `orders` are partly empty. They are the
/// emptiest with 17 messages, or if they are the large ones that the feed has just given up.
#[test]
fn a_lossy_backlog_holds_up_no_producer_that_sends_little_in_each_turn() {
    for per_turn in [1, 3, 6, 9, 17] {
        let mut f = Driven::new(4 << 20);
        assert!((0..34).all(|_| f.send(FEED, 50, 1_000)));
        assert_eq!(f.evicted(), 0);
        let mut turns = 0..700_usize.div_ceil(per_turn);
        assert!(turns.all(|_| f.send(ORDERS, per_turn, 1_000)), "{per_turn}");
        assert!(f.evicted() > 0);
    }
}

#[test]
fn a_lossy_backlog_holds_up_no_producer_under_the_smallest_limit() {
    let mut f = Driven::new(64 << 10);
    for bytes in [0, 1_000, 20_000, 1_000] {
        assert!((0..300).all(|_| f.send(FEED, 1, bytes)), "{bytes}");
    }
    assert!((0..10).all(|_| f.send(ORDERS, 1, 1_000)));
}

#[test]
fn a_lossy_backlog_of_tiny_messages_in_buffers_of_their_own_holds_up_no_producer() {
    for starved in [FEED, ORDERS] {
        let mut f = Driven::new(1 << 20);
        // Each delivery to this consumer ends a buffer, which counts as 1 KiB.
        let subscribe = f.topics[FEED].0.subscribe("live");
        let mut live = f.driver.run_until(subscribe.begin()).unwrap();
        for _ in 0..if starved == FEED { 2_000 } else { 850 } {
            assert!(f.send(FEED, 1, 1));
            f.driver.run_until(live.recv_async()).unwrap().ack();
        }
        assert!((0..100).all(|_| f.send(ORDERS, 1, 1_000)));
    }
}

#[test]
fn a_lossy_backlog_holds_up_no_producer_while_another_topic_is_full() {
    let mut f = Driven::new(1 << 20);
    assert!((0..1_000).any(|_| !f.send(ORDERS, 1, 1_000)));
    // Its share has room for 128 buffers of 2 KiB.
    assert!((0..100).all(|_| f.send(FEED, 1, 1_000)));
    assert_eq!(f.evicted(), 0);
    for bytes in [1_000, 100_000, 500_000] {
        assert!(
            (0..1_000_000 / bytes + 3).all(|_| f.send(FEED, 1, bytes)),
            "{bytes}"
        );
    }
    assert!(f.evicted() > 1_000);
}

#[test]
fn a_topic_that_is_full_of_tiny_messages_leaves_a_small_lossy_backlog_alone() {
    let mut f = Driven::new(2 << 20);
    assert!(f.send(FEED, 100, 1_000));
    assert!((0..10_000).any(|_| !f.send(ORDERS, 1, 1)));
    assert_eq!(f.evicted(), 0);
}

#[test]
fn a_feed_keeps_its_newest_message_beside_a_full_topic() {
    let mut f = Driven::new(1 << 20);
    assert!((0..2).all(|_| f.send(FEED, 1, 200_000)));
    assert!((0..1_000).any(|_| !f.send(ORDERS, 1, 1_000)));
    assert_eq!(f.evicted(), 1);
}

#[test]
fn newest_messages_that_fit_the_share_stay_whoever_has_the_rest() {
    for is_full_first in [false, true] {
        let mut f = Driven::new(4 << 20);
        let before = if is_full_first { f.fill_orders() } else { 0 };
        let feeds = f.add_latest_values(26);
        let sent = before + f.fill_orders();
        assert_eq!((f.emptied(&feeds), f.warnings()), (0, 0));
        // Outside the reserve there is room for 1,792 buffers of 2 KiB, and the share takes 512.
        assert!(sent >= 1_280, "{sent}");
    }
}

#[test]
fn beyond_the_share_the_largest_newest_messages_are_dropped_with_a_warning() {
    let mut f = Driven::new(4 << 20);
    let small = f.add_latest_values(20);
    let large = [200_000, 300_000, 250_000].map(|bytes| {
        let feed = f.add_topic(1);
        assert!(f.send(feed, 1, bytes));
        feed
    });
    assert_eq!(f.warnings(), 0);
    f.fill_orders();
    assert_eq!((f.emptied(&small), f.emptied(&large[..1])), (0, 0));
    assert_eq!((f.emptied(&large), f.warnings()), (2, 2));
}

#[test]
fn newest_messages_beyond_the_share_stay_while_there_is_room() {
    let mut f = Driven::new(4 << 20);
    let feeds = f.add_latest_values(80);
    assert!(f.send(ORDERS, 1, 200_000));
    assert_eq!(f.emptied(&feeds), 0);
    assert!(f.send(ORDERS, 1, 200_000));
    assert!((1..=5).contains(&f.emptied(&feeds)));
}

#[test]
fn a_newest_message_counts_with_its_own_size_and_not_with_its_burst() {
    let mut f = Driven::new(1 << 20);
    let feeds = Vec::from_iter((0..100).map(|_| f.add_topic(1)));
    assert!(feeds.iter().all(|&it| f.send(it, 60, 1_000)));
    f.fill_orders();
    assert_eq!(f.emptied(&feeds), 0);
}

#[test]
fn a_feed_that_replaces_its_newest_message_takes_none_from_other_feeds() {
    let mut f = Driven::new(4 << 20);
    f.fill_orders();
    let feeds = f.add_latest_values(26);
    for &feed in &feeds {
        assert!(f.send(feed, 1, 40_000));
        assert_eq!(f.emptied(&feeds), 0);
    }
}

#[test]
fn older_messages_are_dropped_before_a_larger_newest_one() {
    let mut f = Driven::new(1 << 20);
    let large = f.add_topic(1);
    assert!(f.send(large, 1, 200_000));
    assert!((0..8).all(|_| f.send(FEED, 1, 10_000)));
    f.fill_orders();
    assert!(f.evicted() > 0);
    assert_eq!(f.emptied(&[large]), 0);
}

#[test]
fn a_large_message_waits_for_its_own_consumers_and_takes_nothing_from_the_share() {
    let mut f = Driven::new(1 << 20);
    let feeds = f.add_latest_values(4);
    assert!(f.send(ORDERS, 1, 380_000) && f.send(ORDERS, 1, 40_000));
    // `orders` has 425 KiB and needs at least 512 more, but only 896 are outside the reserve.
    assert!(!f.send(ORDERS, 1, 500_000));
    assert_eq!(f.emptied(&feeds), 0);
}

#[test]
fn producers_that_wait_in_the_same_turn_share_the_room_of_one_feed() {
    let mut f = Driven::new(1 << 20);
    let feeds = f.add_latest_values(22);
    // Together with this message, the feeds fill all that `orders` may use.
    assert!(f.send(ORDERS, 1, 10_000));
    let open = |_| (f.driver.run_until(f.topics[ORDERS].0.producer().begin())).unwrap();
    let mut producers = [(); 8].map(open);
    let receipts = (producers.each_mut()).map(|it| it.try_send([0; 1_000]).unwrap());
    receipts.iter().for_each(|it| f.wait_for(it));
    assert_eq!(f.emptied(&feeds), 1);
}

#[test]
fn retained_messages_are_dropped_before_the_newest_one_of_a_feed() {
    let mut f = Driven::new(1 << 20);
    assert!(f.send(FEED, 1, 300_000));
    let (topic, producer) = open_topic(&f.engine, &mut f.driver, "history");
    let retain = topic.update_policy_async(|it| {
        it.retention.retention_time_in_minutes = -1;
        it.retention.retention_size_in_mb = -1;
    });
    f.driver.run_until(retain).unwrap();
    let history = f.topics.len();
    f.topics.push((topic, producer));
    assert!((0..20).all(|_| f.send(history, 1, 40_000)));
    assert_eq!(f.evicted(), 0);
}

#[test]
fn a_feed_keeps_its_newest_message_if_a_third_topic_has_most_of_the_memory() {
    let mut f = Driven::new(1 << 20);
    assert!(f.send(FEED, 1, 100_000));
    for lossless in [ORDERS, f.add_topic(u64::MAX)] {
        assert!((0..1_000).any(|_| !f.send(lossless, 1, 1_000)));
    }
    assert_eq!(f.evicted(), 0);
}

#[test]
fn newest_messages_hold_up_no_dead_letter() {
    let engine = small_memory();
    for index in 0..32 {
        let feed = engine.topic(format!("t{index}")).open().unwrap();
        drop(feed.subscribe("s").keep_newest(1).open().unwrap());
        let mut producer = feed.producer().open().unwrap();
        producer.send([0; 40_000]).unwrap().wait().unwrap();
    }
    keep_dead_letters(&engine);
}

#[test]
fn stalled_consumers_hold_up_no_feed_and_no_empty_topic() {
    let mut f = Driven::new(4 << 20);
    let feeds = f.add_latest_values(60);
    let _consumers = f.stall(&feeds);
    for _ in 0..3 {
        assert!(feeds.iter().all(|&it| f.send(it, 1, 40_000)));
    }
    assert!(f.fill_orders() >= 250);
    assert!(feeds.iter().all(|&it| f.send(it, 1, 40_000)));
}

#[test]
fn a_newest_message_that_a_compacted_view_keeps_is_not_dropped() {
    let mut f = Driven::new(1 << 20);
    let (feed, producer) = &mut f.topics[FEED];
    f.driver.run_until(feed.begin_set_compaction(true)).unwrap();
    let receipt = producer.try_send(Message::new(&[0; 300_000]).key(b"k"));
    f.wait_for(&receipt.unwrap());
    let others = f.add_latest_values(4);
    f.fill_orders();
    assert_eq!((f.evicted(), f.emptied(&others)), (0, 0));
}

#[test]
fn a_small_backlog_of_older_messages_goes_before_any_newest_one() {
    let mut f = Driven::new(4 << 20);
    let feeds = f.add_latest_values(25);
    assert!((0..2).all(|_| f.send(FEED, 1, 40_000)));
    f.fill_orders();
    assert_eq!((f.evicted(), f.emptied(&feeds)), (1, 0));
}

#[test]
fn newest_messages_that_were_sent_on_the_fast_path_hold_up_no_producer() {
    let engine = small_memory();
    let _producers = Vec::from_iter((0..100).map(|index| {
        let feed = engine.topic(format!("t{index}")).open().unwrap();
        let consumer = feed.subscribe("s").keep_newest(1).open().unwrap();
        let mut producer = feed.producer().open().unwrap();
        send_kilobytes(&mut producer, 200);
        drop(consumer);
        producer
    }));
    let orders = engine.topic("orders").open().unwrap();
    let _consumer = orders.subscribe("s").open().unwrap();
    send_kilobytes(&mut orders.producer().open().unwrap(), 300);
}

#[test]
fn the_queues_of_full_topics_hold_up_no_feed() {
    let builder = Engine::in_memory().memory_backlog_bytes(12 << 20);
    let (engine, mut driver) = builder.memory_limit(128 << 20).open_driven().unwrap();
    let _full = Vec::from_iter((0..20).map(|index| {
        let (topic, mut producer) = open_topic(&engine, &mut driver, &format!("t{index}"));
        drop(driver.run_until(topic.subscribe("s").begin()).unwrap());
        while producer.try_send(&[0; 200_000][..]).is_ok() {
            driver.run_once();
        }
        producer
    }));
    let (feed, mut producer) = open_topic(&engine, &mut driver, "feed");
    drop(
        driver
            .run_until(feed.subscribe("s").keep_newest(1).begin())
            .unwrap(),
    );
    let payload = vec![0; 2_000_000];
    for _ in 0..3 {
        until("the feed takes a message", || {
            driver.run_once();
            producer.try_send(&payload).is_ok()
        });
    }
}

#[test]
fn a_feed_leaves_the_reserve_to_the_topics_beside_a_full_queue() {
    let mut it = Driven::new(4 << 20);
    let replies = it.add_topic(u64::MAX);
    assert!(it.fill_orders() > 1_000);
    assert!((0..20).all(|_| it.send(FEED, 100, 1_000)));
    assert!(it.send(replies, 1, 100));
}
