//! The shared tail of a memory topic and its read leases, where they meet other features.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Waker};
use std::thread::{scope, spawn, yield_now};
use std::time::Duration;

use pelton::Durability::Memory;
use pelton::SubscriptionKind::{Exclusive, Shared};
use pelton::diagnostics::{MemoryPart, Why};
use pelton::error::{SendError, TrySendError};
use pelton::policy::DispatchRate;
use pelton::{
    Consumer, Delivery, Engine, InitialPosition, Message, Policy, Position, Producer, Receipt,
    RecvError, Verdict,
};
use pelton_shard::broker::update;

use crate::common::{LONG, Wakes, block_on, eventually, memory, subscribed};
use crate::first_message::FirstMessage;
use crate::fixture::{Fixture, letters};
use crate::snapshot::Stats;

/// A payload that no tail takes.
static LARGE: [u8; 17 << 10] = [0; 17 << 10];

/// Opens the tail, and lets `consumers` get their leases. It costs each of them one permit.
pub(crate) fn open_tail(fixture: &mut Fixture, consumers: &mut [&mut Consumer]) {
    fixture.send("-");
    for consumer in consumers {
        let taken = fixture.take(consumer);
        assert_eq!(letters(&taken), "-");
        taken.into_iter().for_each(Delivery::ack);
    }
    fixture.run_briefly();
}

/// Sends each letter as an entry. Its receipt must not need a turn of the shard.
pub(crate) fn append(fixture: &mut Fixture, letters: &str) -> Vec<Position> {
    let append = |letter| fixture.producer.send(letter).unwrap().try_get();
    let receipts = letters.as_bytes().chunks(1).map(append);
    receipts.map(|it| it.unwrap().unwrap()).collect()
}

/// Receives without a turn of the shard, so that new entries can only come from a lease.
pub(crate) fn take_leased(consumer: &mut Consumer) -> Vec<Delivery> {
    std::iter::from_fn(|| consumer.try_recv().unwrap()).collect()
}

/// Returns the memory of the backlog, after the few turns that the log takes to find the buffers
/// that handles have let go of.
fn backlog(fixture: &mut Fixture) -> u64 {
    let ask = |()| fixture.driver.run_until(fixture.engine.begin_memory());
    [(); 8].map(ask)[7].as_ref().unwrap()[0].backlog
}

fn next(consumer: &mut Consumer) -> Delivery {
    consumer.recv_timeout(LONG).unwrap().expect("an entry")
}

fn number(payload: &[u8]) -> u64 {
    u64::from_le_bytes(payload[..8].try_into().unwrap())
}

/// Stops the scoped threads when a test fails, which would otherwise hang.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn statistics_count_what_has_bypassed_the_shard() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Shared, |it| it.window(100));
    open_tail(&mut fixture, &mut [&mut consumer]);
    let positions = append(&mut fixture, "abc");
    let mut taken = take_leased(&mut consumer);
    assert!(taken.iter().map(Delivery::position).eq(positions));
    taken.remove(0).ack();
    append(&mut fixture, "d");
    let stats = fixture.engine.begin_stats();
    let stats = fixture.driver.run_until(stats).unwrap();
    let sub = stats.subscription("t", "s").unwrap();
    assert_eq!(stats.topic("t").unwrap().messages, 5);
    assert_eq!((sub.delivered_messages, sub.acked_messages), (5, 2));
    assert_eq!((sub.unacked_messages, sub.backlog_entries), (3, 3));
    assert_eq!(sub.consumers[0].available_permits, 95);
    assert_eq!(fixture.read(&mut consumer), "d");
}

#[test]
fn a_nack_under_a_lease_redelivers_the_entry_or_rewinds() {
    for (kind, again) in [(Shared, "b"), (Exclusive, "bc")] {
        let mut fixture = Fixture::new(Memory);
        let mut consumer = fixture.join(kind, |it| it);
        open_tail(&mut fixture, &mut [&mut consumer]);
        append(&mut fixture, "abc");
        let [a, b, c] = take_leased(&mut consumer).try_into().unwrap();
        a.ack();
        drop(c);
        b.nack();
        let taken = fixture.take(&mut consumer);
        assert_eq!(letters(&taken), again);
        assert_eq!(taken[0].redelivery_count(), 1);
        // The next entry brings a new lease.
        append(&mut fixture, "d");
        assert_eq!(fixture.read(&mut consumer), "d");
        append(&mut fixture, "e");
        assert_eq!(letters(&take_leased(&mut consumer)), "e");
    }
}

#[test]
fn a_seek_under_a_lease_discards_what_was_taken_and_not_received() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Exclusive, |it| it);
    open_tail(&mut fixture, &mut [&mut consumer]);
    let mut positions = append(&mut fixture, "abc");
    assert_eq!(consumer.try_recv().unwrap().unwrap().payload(), b"a");
    positions.extend(append(&mut fixture, "de"));
    for (to, expected) in [(0, "abcde"), (4, "e")] {
        fixture.seek(InitialPosition::At(positions[to]));
        assert_eq!(fixture.read(&mut consumer), expected);
    }
    append(&mut fixture, "f");
    assert_eq!(letters(&take_leased(&mut consumer)), "f");
    append(&mut fixture, "g");
    fixture.seek(InitialPosition::Latest);
    assert_eq!(fixture.read(&mut consumer), "");
    assert_eq!(fixture.stats().backlog_entries, 0);
}

#[test]
fn the_33rd_subscription_gets_its_entries_from_the_shard() {
    let mut fixture = Fixture::new(Memory);
    let mut consumers = std::array::from_fn::<_, 33, _>(|name| {
        let subscribe = fixture.topic.subscribe(name.to_string()).begin();
        fixture.driver.run_until(subscribe).unwrap()
    });
    open_tail(&mut fixture, &mut consumers.each_mut());
    append(&mut fixture, "xy");
    let leased = consumers.each_mut().map(take_leased);
    assert_eq!(leased.iter().filter(|it| it.len() == 2).count(), 32);
    for (consumer, leased) in consumers.iter_mut().zip(&leased) {
        assert_eq!(letters(leased) + &fixture.read(consumer), "xy");
    }
}

#[test]
fn a_lease_takes_only_what_manual_permits_allow() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Shared, |it| it.manual_permits());
    consumer.grant(3).unwrap();
    open_tail(&mut fixture, &mut [&mut consumer]);
    append(&mut fixture, "a");
    fixture.producer.send_batch(["b", "c", "d"]).unwrap();
    append(&mut fixture, "ef");
    assert_eq!(letters(&take_leased(&mut consumer)), "abcd");
    // The batch has left a debt of two.
    for (permits, expected) in [(2, ""), (1, "e")] {
        consumer.grant(permits).unwrap();
        assert_eq!(letters(&take_leased(&mut consumer)), expected);
    }
    assert_eq!(fixture.read(&mut consumer), "");
    assert_eq!(fixture.stats().consumers[0].available_permits, 0);
    consumer.grant(5).unwrap();
    assert_eq!(fixture.read(&mut consumer), "f");
}

#[test]
fn a_grant_wakes_a_task_that_entries_wait_for() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Shared, |it| it.manual_permits());
    consumer.grant(1).unwrap();
    open_tail(&mut fixture, &mut [&mut consumer]);
    append(&mut fixture, "a");
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let mut context = Context::from_waker(&waker);
    assert!(consumer.poll_recv(&mut context).is_pending());
    consumer.grant(1).unwrap();
    // No time passes, so this does not rely on the check for stalled leases.
    while fixture.driver.run_once().items > 0 {}
    assert_eq!(wakes.take(), 1);
    assert!(consumer.poll_recv(&mut context).is_ready());
}

#[test]
fn a_lease_stops_at_the_unacked_limit_until_half_is_acked() {
    let mut fixture = Fixture::new(Memory);
    fixture.set_policy(&update!(Policy {
        max_unacked_messages_per_consumer: 4,
        ..Policy::default()
    }));
    let mut consumer = fixture.join(Shared, |it| it);
    open_tail(&mut fixture, &mut [&mut consumer]);
    // This tells the lease of the first ack.
    fixture.stats();
    append(&mut fixture, "abcdefgh");
    let mut held = take_leased(&mut consumer);
    assert_eq!(letters(&held), "abcd");
    for expected in ["", "", "ef"] {
        assert_eq!(fixture.read(&mut consumer), expected);
        held.remove(0).ack();
    }
}

#[test]
fn a_consumer_that_stays_below_an_unacked_limit_is_never_blocked() {
    for (per_consumer, per_subscription) in [(6, 0), (0, 6)] {
        let mut fixture = Fixture::new(Memory);
        fixture.set_policy(&update!(Policy {
            max_unacked_messages_per_consumer: per_consumer,
            max_unacked_messages_per_subscription: per_subscription,
            ..Policy::default()
        }));
        let mut consumer = fixture.join(Shared, |it| it);
        open_tail(&mut fixture, &mut [&mut consumer]);
        append(&mut fixture, "abcd");
        let _held = fixture.take(&mut consumer);
        // It holds more than half of the limit throughout, and one more at a time.
        for round in 0..10 {
            append(&mut fixture, "e");
            let delivery = consumer.try_recv().unwrap();
            let delivery = delivery.or_else(|| fixture.take(&mut consumer).pop());
            delivery.unwrap_or_else(|| panic!("round {round}")).ack();
        }
    }
}

#[test]
fn a_burst_stays_in_order_when_it_changes_between_the_tail_and_the_queue() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Exclusive, |it| it);
    open_tail(&mut fixture, &mut [&mut consumer]);
    let large = [b'b'; LARGE.len()];
    let mut payloads = [&b"a"[..], &large, b"c"].into_iter();
    let (count, last) = fixture.producer.try_send_each(&mut payloads).unwrap();
    assert_eq!(letters(&take_leased(&mut consumer)), "a");
    let last = fixture.driver.run_until(last.unwrap()).unwrap();
    let rest = fixture.take(&mut consumer);
    assert_eq!((count, &*letters(&rest)), (3, "bc"));
    assert_eq!(rest[1].position(), last);
}

#[test]
fn a_rate_limit_ends_a_lease() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Shared, |it| it);
    open_tail(&mut fixture, &mut [&mut consumer]);
    let rate = Some(DispatchRate::messages_per_second(1));
    let limit = fixture
        .topic
        .begin_set_subscription_dispatch_rate("s", rate);
    fixture.driver.run_until(limit).unwrap();
    append(&mut fixture, "abc");
    assert_eq!(letters(&take_leased(&mut consumer)), "");
    assert_eq!(fixture.read(&mut consumer), "a");
    fixture.driver.run_for(Duration::from_secs(3));
    assert_eq!(fixture.read(&mut consumer), "bc");
}

#[test]
fn an_append_wakes_a_task_without_the_shard() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Exclusive, |it| it);
    open_tail(&mut fixture, &mut [&mut consumer]);
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let mut context = Context::from_waker(&waker);
    // These fill several blocks, and the tail is dormant before some of them.
    for round in 0..200 {
        assert!(consumer.poll_recv(&mut context).is_pending());
        let idle = Duration::from_millis(if round % 7 == 0 { 300 } else { 20 });
        fixture.driver.run_for(idle);
        if wakes.take() > 0 {
            assert!(consumer.poll_recv(&mut context).is_pending());
        }
        append(&mut fixture, "a");
        assert_eq!(wakes.take(), 1, "round {round}");
        let Poll::Ready(delivery) = consumer.poll_recv(&mut context) else {
            panic!("no entry in round {round}");
        };
        delivery.unwrap().ack();
    }
}

#[test]
fn a_sleeping_and_an_async_consumer_are_woken_for_every_message() {
    let engine = memory();
    let (there, mut far) = subscribed(&engine, "there", "s");
    let (back, mut near) = subscribed(&engine, "back", "s");
    let [mut ping, mut pong] = [there, back].map(|it| it.producer().open().unwrap());
    let echo = spawn(move || {
        while let Ok(delivery) = block_on(far.recv_async()) {
            pong.send(delivery.payload()).unwrap();
            delivery.ack();
        }
    });
    for round in 0..2_000_u64 {
        ping.send(round.to_le_bytes()).unwrap();
        let delivery = next(&mut near);
        assert_eq!(number(delivery.payload()), round);
        delivery.ack();
    }
    engine.shutdown(LONG);
    echo.join().unwrap();
}

#[test]
fn a_full_backlog_blocks_the_producer() {
    const LIMIT: u64 = 2 << 20;
    let (engine, mut driver) = (Engine::in_memory().memory_backlog_bytes(LIMIT))
        .open_driven()
        .unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let (mut payload, mut appended, mut is_full) = ([0; 1_000], 0, false);
    loop {
        payload[..8].copy_from_slice(&producer.sent().to_le_bytes());
        match producer.try_send(payload) {
            Ok(receipt) => appended += u64::from(receipt.try_get().is_some()),
            Err(TrySendError::Full(_)) if is_full => break,
            Err(TrySendError::Full(_)) => is_full = true,
            Err(error) => panic!("{error}"),
        }
        assert!(producer.sent() < 2 * LIMIT / 1_000);
        while driver.run_once().items > 0 {}
    }
    assert!(appended > LIMIT / 2 / 1_000, "{appended}");
    let backlog = driver.run_until(engine.begin_memory()).unwrap()[0].backlog;
    assert!(backlog <= LIMIT, "{backlog}");
    let all = driver.run_until(engine.begin_explain()).unwrap();
    let is_backlog =
        |why: &Why| matches!(why, Why::MemoryFull { part, .. } if *part == MemoryPart::Backlog);
    assert!(
        all[0].reasons.iter().any(|it| is_backlog(&it.why)),
        "{all:?}"
    );
    for expected in 0..producer.sent() {
        let delivery = driver.run_until(consumer.recv_async()).unwrap();
        assert_eq!(number(delivery.payload()), expected);
        delivery.ack();
    }
}

#[test]
fn an_idle_topic_gives_its_blocks_back() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Exclusive, |it| it.window(10_000));
    open_tail(&mut fixture, &mut [&mut consumer]);
    for _ in 0..5_000 {
        fixture.producer.send([0; 500]).unwrap();
        fixture.driver.run_once();
    }
    let held = take_leased(&mut consumer);
    assert!(held.len() == 5_000 && backlog(&mut fixture) > 5_000 * 500);
    // The acks come after the tail has shrunk.
    fixture.driver.run_for(Duration::from_secs(2));
    held.into_iter().for_each(Delivery::ack);
    assert_eq!(fixture.read(&mut consumer), "");
    // Each handle may keep the block that it used last, which for the producer is a large one.
    let left = backlog(&mut fixture);
    assert!(left < 100 << 10, "{left}");
}

#[test]
fn the_entry_that_opened_a_tail_is_freed_by_its_ack() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Exclusive, |it| it);
    fixture.producer.send([0; 1_000]).unwrap();
    let held = fixture.take(&mut consumer);
    let before = backlog(&mut fixture);
    held.into_iter().for_each(Delivery::ack);
    fixture.run_briefly();
    assert!(backlog(&mut fixture) + 1_000 <= before);
}

#[test]
fn a_send_to_a_full_queue_fails_once_the_shard_is_gone() {
    let mut fixture = Fixture::new(Memory);
    let producer = fixture.topic.producer().queue(2).begin();
    let mut producer = fixture.driver.run_until(producer).unwrap();
    open_tail(&mut fixture, &mut []);
    assert!(producer.send("b").unwrap().try_get().is_some());
    while producer.try_send(&LARGE).is_ok() {}
    // A driver that is dropped by a panic does not shut its shard down, so the tail stays open.
    let panics = AssertUnwindSafe(|| {
        let _driver = fixture.driver;
        resume_unwind(Box::new(()))
    });
    assert!(catch_unwind::<_, ()>(panics).is_err());
    let (sender, receiver) = mpsc::channel();
    spawn(move || sender.send(producer.send("c")));
    let sent = receiver.recv_timeout(LONG).unwrap();
    assert!(matches!(sent, Err(SendError::Closed { .. })), "{sent:?}");
}

/// Sends the producer's next number in one of several ways, of which some use its queue.
fn send_mixed(producer: &mut Producer, key: u8, has_delays: bool) -> Receipt {
    let (sent, key) = (producer.sent(), &[key][..]);
    let mut payload = sent.to_le_bytes().to_vec();
    payload.resize(
        match sent % 1_500 {
            700 => LARGE.len(),
            100 => 5_000,
            n => 8 + n as usize % 100,
        },
        0,
    );
    let message = Message::new(&payload).key(key);
    match sent % 13 {
        0 => producer.send_batch([message, message]),
        1 => block_on(producer.send_async(message)),
        2 => producer.claim_with_key(key, payload.len()).map(|mut it| {
            it.payload_mut().copy_from_slice(&payload);
            it.commit()
        }),
        3 if has_delays => producer.send_message(message.deliver_at_ms(1)),
        _ => producer.send_message(message),
    }
    .unwrap()
}

#[test]
fn producers_keep_their_order_and_their_positions_during_requests_and_moves() {
    const PRODUCERS: usize = 3;
    const ROUNDS: u64 = 60;
    const ENTRIES_PER_ROUND: u64 = 400;
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let (round, received) = (&AtomicU64::new(0), &AtomicU64::new(0));
    let stop = &AtomicBool::new(false);
    let total = PRODUCERS as u64 * ROUNDS * ENTRIES_PER_ROUND;
    scope(|threads| {
        let _stop = SetOnDrop(stop);
        let senders = [0, 1, 2].map(|key| {
            let mut producer = topic.producer().queue(64).open().unwrap();
            threads.spawn(move || {
                let send = |sent: u64| {
                    let due = sent / ENTRIES_PER_ROUND;
                    while round.load(Ordering::Relaxed) < due && !stop.load(Ordering::Relaxed) {
                        yield_now();
                    }
                    // A topic that has had a delayed entry keeps its tail closed.
                    send_mixed(&mut producer, key, due + 2 >= ROUNDS)
                };
                let receipts: Vec<_> = (0..ROUNDS * ENTRIES_PER_ROUND).map(send).collect();
                let wait = |it: Receipt| it.wait_timeout(LONG).unwrap().unwrap();
                receipts.into_iter().map(wait).collect::<Vec<_>>()
            })
        });
        let receiver = threads.spawn(move || {
            let _stop = SetOnDrop(stop);
            let (mut positions, mut last) = ([const { Vec::new() }; PRODUCERS], None);
            for _ in 0..total {
                let delivery = next(&mut consumer);
                let own = &mut positions[usize::from(delivery.first().key.unwrap()[0])];
                assert_eq!(number(delivery.payload()), own.len() as u64);
                assert!(last.replace(delivery.position()) < last);
                own.push(delivery.position());
                delivery.ack();
                received.fetch_add(1, Ordering::Relaxed);
            }
            positions
        });
        for number in 0..ROUNDS {
            round.store(number, Ordering::Relaxed);
            // The request falls into the round's stream.
            let due = number * total / ROUNDS + ENTRIES_PER_ROUND / 4;
            while received.load(Ordering::Relaxed) < due && !stop.load(Ordering::Relaxed) {
                yield_now();
            }
            match number % 6 {
                0 => {
                    let stats = engine.stats().unwrap();
                    let sub = stats.subscription("t", "s").unwrap();
                    let messages = stats.topic("t").unwrap().messages;
                    assert_eq!(sub.acked_messages + sub.backlog_messages, messages);
                }
                1 => drop(engine.explain().unwrap()),
                2 => {
                    let change = |it: &mut Policy| it.max_consumers_per_subscription += 2;
                    topic.update_policy(change).unwrap();
                }
                3 => {
                    drop(topic.subscribe("other").open().unwrap());
                    topic.unsubscribe("other").unwrap();
                }
                _ => {
                    let moved = engine.move_topic("t", 1 - topic.shard() as u32, "test");
                    assert_eq!(moved.unwrap().redelivered_messages, 0);
                }
            }
        }
        let sent = senders.map(|it| it.join().unwrap());
        assert!(receiver.join().unwrap() == sent);
    });
    let stats = eventually(&engine, ("t", "s"), |it| it.backlog_entries == 0);
    assert_eq!(stats.delivered_messages, stats.acked_messages);
}

#[test]
fn a_reader_and_a_handler_get_every_entry_beside_a_lease() {
    const MESSAGES: u64 = 5_000;
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    // A reader pins no entries, so it needs permits for all of them.
    let subscribe = topic.subscribe("reader").non_durable();
    let mut reader = subscribe.window(MESSAGES as u32).open().unwrap();
    let (sender, handled) = mpsc::channel();
    let handler = topic.subscribe("handler").handler(move |delivery| {
        sender.send(number(delivery.payload())).unwrap();
        Verdict::Ack
    });
    let _guard = handler.unwrap();
    let mut producer = topic.producer().open().unwrap();
    for n in 0..MESSAGES {
        producer.send(n.to_le_bytes()).unwrap();
        next(&mut consumer).ack();
    }
    for n in 0..MESSAGES {
        let delivery = next(&mut reader);
        assert_eq!(number(delivery.payload()), n);
        delivery.ack();
        assert_eq!(handled.recv_timeout(LONG), Ok(n));
    }
}

#[test]
fn a_stream_over_partitions_keeps_the_order_of_each_key() {
    const MESSAGES: u64 = 20_000;
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let topic = engine.topic("t").open_partitioned(3).unwrap();
    let mut consumer = topic.subscribe("s").window(64).open().unwrap();
    let sender = topic.sender().open().unwrap();
    let sending = spawn(move || {
        for n in 0..MESSAGES {
            let (payload, key) = ((n / 10).to_le_bytes(), [(n % 10) as u8]);
            let message = Message::new(&payload).key(&key);
            sender.send(message).unwrap();
        }
        sender.flush().unwrap();
    });
    let mut counts = [0; 10];
    for _ in 0..MESSAGES {
        let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
        let count = &mut counts[usize::from(delivery.first().key.unwrap()[0])];
        assert_eq!(number(delivery.payload()), *count);
        *count += 1;
        delivery.ack();
    }
    sending.join().unwrap();
    assert!(consumer.try_recv().unwrap().is_none());
}

/// Calls `end` during a stream. Returns the entries with a receipt, those that were received, and
/// what stopped the consumer.
fn end_stream(engine: &Engine, window: u32, end: impl FnOnce()) -> (u64, u64, RecvError) {
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").window(window).open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    let received = Arc::new(AtomicU64::new(0));
    let progress = Arc::clone(&received);
    let sender = spawn(move || {
        let send = || {
            // A shutdown delivers only what fits in the consumer's window.
            while producer.sent() > progress.load(Ordering::Relaxed).saturating_add(2_000) {
                yield_now();
            }
            producer.send(producer.sent().to_le_bytes()).ok()
        };
        let receipts: Vec<_> = std::iter::from_fn(send).collect();
        let is_stored = |it: &&Receipt| it.wait_timeout(LONG).is_ok_and(|it| it.is_some());
        receipts.iter().filter(is_stored).count() as u64
    });
    let (started, has_started) = mpsc::channel();
    let receiver = spawn(move || {
        let mut count = 0;
        loop {
            let handled = consumer.for_each(100, |entry| {
                assert_eq!(number(entry.payload()), count);
                count += 1;
                received.store(count, Ordering::Relaxed);
                if count == 1_000 {
                    started.send(()).unwrap();
                }
                Verdict::Ack
            });
            if let Err(error) = handled {
                received.store(u64::MAX, Ordering::Relaxed);
                return (count, error);
            }
        }
    });
    has_started.recv_timeout(LONG).unwrap();
    end();
    let (count, error) = receiver.join().unwrap();
    (sender.join().unwrap(), count, error)
}

#[test]
fn termination_during_a_stream_loses_no_entry_with_a_receipt() {
    for _ in 0..5 {
        let engine = memory();
        let terminate = || engine.topic("t").open().unwrap().terminate().unwrap();
        let (stored, received, error) = end_stream(&engine, 100, terminate);
        assert!(matches!(error, RecvError::EndOfTopic { .. }), "{error}");
        assert_eq!(received, stored);
    }
}

#[test]
fn a_shutdown_during_a_stream_loses_no_entry_with_a_receipt() {
    for _ in 0..5 {
        let engine = memory();
        let (stored, received, error) = end_stream(&engine, 10_000, || drop(engine.shutdown(LONG)));
        assert!(matches!(error, RecvError::Closed { .. }), "{error}");
        assert_eq!(received, stored);
    }
}

#[test]
fn a_topic_is_deleted_only_after_its_stream_and_leaves_no_memory() {
    let engine = memory();
    let (stored, received, _) = end_stream(&engine, 100, || {
        let refused = engine.delete_topic("t").unwrap_err();
        assert!(
            refused.to_string().contains("close them first"),
            "{refused}"
        );
        engine.topic("t").open().unwrap().terminate().unwrap();
    });
    assert_eq!(received, stored);
    engine.delete_topic("t").unwrap();
    // The log takes a few turns to find the blocks that handles have let go of.
    assert!((0..1_000).any(|_| engine.memory().unwrap()[0].backlog == 0));
}

#[test]
fn a_send_does_not_overtake_an_earlier_request() {
    let mut fixture = Fixture::new(Memory);
    let mut first = fixture.join(Shared, |it| it);
    fixture.send("ab");
    assert_eq!(fixture.read(&mut first), "ab");

    let late = fixture.topic.subscribe("late");
    let subscribing = late.initial(InitialPosition::Latest).begin();
    fixture.producer.send("c").unwrap();
    let mut late = fixture.driver.run_until(subscribing).unwrap();
    assert_eq!(fixture.read(&mut late), "c");
    assert_eq!(fixture.read(&mut first), "c");

    drop(first);
    fixture.producer.send("d").unwrap();
    assert_eq!(fixture.stats().delivered_messages, 3);

    // The requests are handled, so sends bypass the shard again.
    assert!(fixture.producer.send("e").unwrap().try_get().is_some());
}

#[test]
fn try_send_each_ends_although_the_tail_has_room() {
    let mut fixture = Fixture::new(Memory);
    let producer = fixture.topic.producer().queue(4).begin();
    let mut producer = fixture.driver.run_until(producer).unwrap();
    let receipt = producer.send("a").unwrap();
    fixture.driver.run_until(receipt).unwrap();
    let (sent, last) = producer.try_send_each(&mut std::iter::repeat("b")).unwrap();
    assert_eq!((sent, last.unwrap().try_get().is_some()), (4, true));
}

#[test]
fn the_latency_of_a_stalled_lessee_includes_the_entries_that_it_has_left() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Exclusive, |it| it);
    fixture.send("a");
    fixture
        .take(&mut consumer)
        .into_iter()
        .for_each(Delivery::ack);
    for _ in 0..500 {
        fixture.producer.send("b").unwrap();
        fixture.driver.run_for(Duration::from_millis(1));
    }
    std::iter::from_fn(|| consumer.try_recv().unwrap()).for_each(Delivery::ack);
    fixture.driver.run_for(Duration::from_millis(1));
    let metrics = fixture.driver.run_until(fixture.engine.begin_metrics());
    let stages = metrics.unwrap().merged().stages;
    let latencies = stages.end_to_end().as_hdr();
    assert!(latencies.len() >= 450, "{} samples", latencies.len());
    assert!(latencies.max() >= 475_000_000, "{} ns", latencies.max());
}

#[test]
fn a_shard_that_never_sleeps_finds_the_appends_of_more_tails_than_it_polls() {
    let engine = Engine::in_memory()
        .shards(2)
        .idle(pelton::threading::Idle::Busy);
    let (engine, (sender, handled)) = (engine.open().unwrap(), mpsc::channel());
    let mut open = |index: u8| {
        let (topic, sender) = (
            engine.topic(format!("t{index}")).open().unwrap(),
            sender.clone(),
        );
        let guard = topic.subscribe("s").handler(move |delivery| {
            sender.send(delivery.payload().to_vec()).unwrap();
            Verdict::Ack
        });
        (topic.producer().open().unwrap(), guard.unwrap(), topic)
    };
    let mut topics = Vec::from_iter((0..12).map(&mut open));
    for round in 0..6 {
        for (index, (producer, _, topic)) in (0..).zip(&mut topics) {
            if round == 3 && index % 3 == 0 {
                engine
                    .move_topic(topic.name(), 1 - topic.shard() as u32, "test")
                    .unwrap();
            }
            producer.send([round, index]).unwrap();
            assert_eq!(
                handled.recv_timeout(crate::common::LONG).unwrap(),
                [round, index]
            );
        }
    }
}

/// Returns how many messages one of many topics takes without the shard, after the first and the last
/// of some turns that are `gap_ms` apart.
fn appended_between_turns(topics: usize, gap_ms: u64) -> (usize, usize) {
    let (clock, manual_clock) = pelton::threading::Clock::manual();
    let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
    let mut producers = Vec::from_iter((0..topics).map(|index| {
        let topic = driver.run_until(engine.topic(format!("t{index}")).begin());
        let mut producer = driver.run_until(topic.unwrap().producer().begin()).unwrap();
        driver.run_until(producer.try_send("-").unwrap()).unwrap();
        producer
    }));
    let busy = producers.last_mut().unwrap();
    let [first, .., last] = std::array::from_fn::<_, 8, _>(|turn| {
        manual_clock.set_ns(turn as u64 * gap_ms * 1_000_000);
        driver.run_once();
        let is_appended = |_: &u32| busy.try_send([0; 64]).unwrap().try_get().is_some();
        (0..).take_while(is_appended).count()
    });
    (first, last)
}

#[test]
fn a_busy_tail_grows_at_once_among_many_idle_ones() {
    let (first, last) = appended_between_turns(40, 0);
    assert!(first < 32 && last > 500, "{first}, {last}");
}

#[test]
fn a_slower_tail_grows_only_among_hundreds() {
    let [(_, few), (_, many)] = [40, 300].map(|topics| appended_between_turns(topics, 20));
    assert!(2 * few < many, "{few}, {many}");
}
