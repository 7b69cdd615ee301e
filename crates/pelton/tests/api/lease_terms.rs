//! Read leases under rate limits and deadlines, and for several consumers of one subscription.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pelton::Durability::Memory;
use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use pelton::consumers::KeyRange;
use pelton::diagnostics::Why;
use pelton::policy::DispatchRate;
use pelton::producers::key_hash;
use pelton::{Consumer, Delivery, Message, Policy};

use crate::common::Wakes;
use crate::first_message::FirstMessage;
use crate::fixture::{Fixture, letters};
use crate::shared_tail::{append, open_tail, take_leased};

fn with_policy(change: impl FnOnce(&mut Policy)) -> Fixture {
    let (mut fixture, mut policy) = (Fixture::new(Memory), Policy::default());
    change(&mut policy);
    fixture.set_policy(&policy);
    fixture
}

/// Opens the tail with entries that the consumers ack, until all of them have leases.
fn lease_to_all(fixture: &mut Fixture, consumers: &mut [Consumer]) {
    for _ in 0..2 {
        fixture.send("-");
        for consumer in &mut *consumers {
            fixture.take(consumer).into_iter().for_each(Delivery::ack);
        }
    }
    fixture.run_briefly();
}

fn append_keyed(fixture: &mut Fixture, letters: &str) {
    for letter in letters.as_bytes().chunks(1) {
        let message = Message::new(letter).key(letter);
        let receipt = fixture.producer.send_message(message).unwrap();
        assert!(receipt.try_get().is_some(), "it went through the queue");
    }
}

/// Joins two Key_Shared consumers, of which the first owns the key "a" and the second "b".
fn owners_of_a_and_b(fixture: &mut Fixture) -> [Consumer; 2] {
    let [a, b] = [b"a", b"b"].map(|key| key_hash(key) as u16);
    let middle = i64::from(a.min(b));
    let mut ranges = [(0, middle), (middle + 1, 65_535)];
    ranges.rotate_left(usize::from(a > b));
    let mut consumers = ranges.map(|(first, last)| {
        let range = KeyRange::new(first, last).unwrap();
        fixture.join(KeyShared, |it| it.key_ranges([range]).window(20))
    });
    lease_to_all(fixture, &mut consumers);
    consumers
}

#[test]
fn a_rate_that_is_not_reached_needs_no_pass_and_counts_no_throttling() {
    let mut fixture = with_policy(|it| it.dispatch_rate = DispatchRate::messages_per_second(800));
    let mut consumer = fixture.join(Exclusive, |it| it);
    open_tail(&mut fixture, &mut [&mut consumer]);
    // That is 200 messages per second, and ten times the tokens that a lease holds.
    for _ in 0..100 {
        append(&mut fixture, "0123456789");
        let taken = take_leased(&mut consumer);
        assert_eq!(letters(&taken), "0123456789");
        taken.into_iter().for_each(Delivery::ack);
        fixture.run_briefly();
    }
    assert_eq!(fixture.stats().throttled.events, [[0; 2]; 3]);
}

#[test]
fn a_burst_under_a_lease_gets_exactly_the_tokens_of_the_bucket() {
    let rate = DispatchRate {
        burst_messages: Some(80),
        ..DispatchRate::messages_per_second(1)
    };
    let mut fixture = with_policy(|it| it.subscription_dispatch_rate = rate);
    let mut consumer = fixture.join(Exclusive, |it| it);
    open_tail(&mut fixture, &mut [&mut consumer]);
    fixture.driver.run_for(Duration::from_secs(100));
    append(&mut fixture, &"x".repeat(100));
    assert_eq!(take_leased(&mut consumer).len(), 10);
    assert_eq!(fixture.take(&mut consumer).len(), 70);
    assert!(matches!(fixture.why(), Why::RateLimited { .. }));
}

#[test]
fn an_idle_lease_returns_its_tokens_to_a_subscription_that_needs_them() {
    let rate = DispatchRate {
        burst_messages: Some(80),
        ..DispatchRate::messages_per_second(1)
    };
    let mut fixture = with_policy(|it| it.dispatch_rate = rate);
    let mut busy = fixture.join(Exclusive, |it| it.manual_permits());
    fixture.send(&"x".repeat(80));
    let idle = fixture.topic.subscribe("idle");
    let idle = idle.initial(pelton::InitialPosition::Latest).begin();
    let mut idle = fixture.driver.run_until(idle).unwrap();
    open_tail(&mut fixture, &mut [&mut idle]);
    append(&mut fixture, "y");
    assert_eq!(letters(&take_leased(&mut idle)), "y");
    fixture.driver.run_for(Duration::from_secs(100));
    busy.grant(80).unwrap();
    assert_eq!(fixture.take(&mut busy).len(), 80);
    assert_eq!(fixture.stats().throttled.events, [[0; 2]; 3]);
}

#[test]
fn a_lease_returns_when_a_rate_limit_is_lifted() {
    let mut fixture = with_policy(|it| it.dispatch_rate = DispatchRate::messages_per_second(1));
    let mut consumer = fixture.join(Exclusive, |it| it);
    open_tail(&mut fixture, &mut [&mut consumer]);
    fixture.set_policy(&Policy::default());
    (0..4).for_each(|_| open_tail(&mut fixture, &mut [&mut consumer]));
    append(&mut fixture, "abc");
    assert_eq!(letters(&take_leased(&mut consumer)), "abc");
}

#[test]
fn a_lessee_stops_at_an_entry_past_its_deadline() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Exclusive, |it| it);
    let send = |fixture: &mut Fixture, letter: &str, ms| {
        let message = Message::new(letter.as_bytes()).deadline_after(Duration::from_millis(ms));
        let receipt = fixture.producer.send_message(message).unwrap();
        receipt.try_get().is_some()
    };
    assert!(!send(&mut fixture, "-", 60_000));
    assert_eq!(fixture.read(&mut consumer), "-");
    for (letter, ms) in [("a", 60_000), ("b", 5), ("c", 60_000)] {
        assert!(send(&mut fixture, letter, ms));
    }
    fixture.driver.run_for(Duration::from_millis(10));
    let mut received = letters(&take_leased(&mut consumer));
    received += &fixture.read(&mut consumer);
    assert_eq!(received, "ac");
    assert_eq!(fixture.stats().deadline_dropped_messages, 1);
    assert!(send(&mut fixture, "d", 60_000));
    assert_eq!(letters(&take_leased(&mut consumer)), "d");
}

#[test]
fn entries_that_were_appended_directly_expire_without_a_consumer_asking() {
    let mut fixture = with_policy(|it| it.message_ttl_seconds = 5);
    let mut consumer = fixture.join(Exclusive, |it| it.manual_permits());
    let deadline = |ms| Message::new(b"d").deadline_after(Duration::from_millis(ms));
    fixture.producer.send_message(deadline(2_000)).unwrap();
    fixture.run_briefly();
    let receipt = fixture.producer.send_message(deadline(500)).unwrap();
    assert!(receipt.try_get().is_some());
    append(&mut fixture, "t");
    let mut removed_after = |ms| {
        fixture.driver.run_for(Duration::from_millis(ms));
        let stats = fixture.stats();
        (stats.deadline_dropped_messages, stats.expired_messages)
    };
    let removed = [1_000, 2_000, 3_000].map(&mut removed_after);
    assert_eq!(removed, [(1, 0), (2, 0), (2, 1)]);
    consumer.grant(10).unwrap();
    assert_eq!(fixture.read(&mut consumer), "");
}

#[test]
fn shared_consumers_take_turns_without_the_shard() {
    let mut fixture = Fixture::new(Memory);
    let mut consumers = [0, 0, 1].map(|level| fixture.join(Shared, |it| it.priority_level(level)));
    lease_to_all(&mut fixture, &mut consumers);
    append(&mut fixture, "abcde");
    let mut got = consumers.each_mut().map(|it| letters(&take_leased(it)));
    got[..2].sort();
    assert_eq!(got, ["ace", "bd", ""]);
    assert_eq!(fixture.stats().unacked_messages, 5);
}

#[test]
fn a_shared_consumer_that_stalls_keeps_only_its_window_and_its_order() {
    let mut fixture = Fixture::new(Memory);
    let mut consumers = [20, 100].map(|window| fixture.join(Shared, |it| it.window(window)));
    lease_to_all(&mut fixture, &mut consumers);
    for number in 0..200u8 {
        fixture.producer.send([number]).unwrap();
    }
    let numbers = |taken: Vec<Delivery>| Vec::from_iter(taken.iter().map(|it| it.payload()[0]));
    let [stalled, quick] = &mut consumers;
    let mut to_quick = numbers(take_leased(quick));
    assert!(!to_quick.is_empty());
    to_quick.extend(numbers(fixture.take(quick)));
    let to_stalled = numbers(fixture.take(stalled));
    // It has used one permit before.
    assert_eq!((to_stalled.len(), to_quick.len()), (19, 181));
    assert!(to_quick.is_sorted() && to_stalled.is_sorted());
}

#[test]
fn a_batch_among_turns_is_delivered_by_a_pass() {
    let mut fixture = Fixture::new(Memory);
    let mut consumers = [(); 2].map(|()| fixture.join(Shared, |it| it));
    lease_to_all(&mut fixture, &mut consumers);
    let batch = [b"a", b"b"].map(Message::new);
    fixture.producer.send_batch(batch).unwrap();
    assert!(consumers.iter_mut().all(|it| take_leased(it).is_empty()));
    let got = consumers.each_mut().map(|it| fixture.read(it));
    assert_eq!(got.concat(), "ab");
}

#[test]
fn a_key_owner_takes_its_entries_and_is_woken_only_for_those() {
    let mut fixture = Fixture::new(Memory);
    let [mut a, mut b] = owners_of_a_and_b(&mut fixture);
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let polled = b.poll_recv(&mut Context::from_waker(&waker));
    assert!(matches!(polled, Poll::Pending));
    append_keyed(&mut fixture, "aaa");
    assert_eq!(wakes.take(), 0);
    append_keyed(&mut fixture, "bab");
    assert_eq!(wakes.take(), 1);
    let taken = [&mut a, &mut b].map(take_leased);
    assert_eq!(taken.each_ref().map(|it| letters(it)), ["aaaa", "bb"]);
    taken.into_iter().flatten().for_each(Delivery::ack);
    assert_eq!(fixture.stats().backlog_entries, 0);
}

#[test]
fn a_key_that_was_taken_under_a_lease_drains_before_it_moves() {
    let mut fixture = Fixture::new(Memory);
    let mut first = fixture.join(KeyShared, |it| it);
    open_tail(&mut fixture, &mut [&mut first]);
    append_keyed(&mut fixture, "abcdefgh");
    let held = take_leased(&mut first);
    assert_eq!(held.len(), 8);
    let mut second = fixture.join(KeyShared, |it| it);
    fixture.send("abcdefgh");
    let stayed = fixture.take(&mut first);
    assert_eq!(fixture.read(&mut second), "");
    held.into_iter().for_each(Delivery::ack);
    let moved = fixture.take(&mut second);
    assert!(!moved.is_empty() && moved.len() + stayed.len() == 8);
}

#[test]
fn a_stalled_key_owner_holds_the_others_up_only_at_the_look_ahead_limit() {
    let mut fixture =
        with_policy(|it| it.key_shared_look_ahead_msg_in_replay_threshold_per_consumer = 50);
    let [mut a, mut b] = owners_of_a_and_b(&mut fixture);
    for letter in "ab".repeat(300).as_bytes().chunks(1) {
        let message = Message::new(letter).key(letter);
        fixture.producer.send_message(message).unwrap();
    }
    let ahead = fixture.take(&mut a).len();
    // The stalled consumer's window adds up to 20 entries to the limit of 100.
    assert!((100..=121).contains(&ahead), "{ahead}");
    assert!(matches!(
        fixture.why(),
        Why::KeyLookAheadFull { .. } | Why::NoPermits { .. }
    ));
    let mut counts = [ahead, 0];
    while counts != [300; 2] {
        let taken = [&mut a, &mut b].map(|it| fixture.read(it));
        assert!(!taken[0].contains('b') && !taken[1].contains('a') && taken != ["", ""]);
        counts = [counts[0] + taken[0].len(), counts[1] + taken[1].len()];
    }
}

#[test]
fn the_active_failover_consumer_has_a_lease_beside_a_standby() {
    let mut fixture = Fixture::new(Memory);
    let mut consumers = [0, 1].map(|level| fixture.join(Failover, |it| it.priority_level(level)));
    fixture.driver.run_for(Duration::from_secs(60));
    lease_to_all(&mut fixture, &mut consumers);
    append(&mut fixture, "ab");
    let [mut active, mut standby] = consumers;
    assert_eq!(letters(&take_leased(&mut active)), "ab");
    drop(active);
    fixture.driver.run_for(Duration::from_secs(60));
    assert_eq!(fixture.read(&mut standby), "ab");
}

#[test]
fn a_new_active_consumer_first_gets_what_the_previous_one_holds() {
    let mut fixture = Fixture::new(Memory);
    let mut old = fixture.join(Failover, |it| it.priority_level(1));
    open_tail(&mut fixture, &mut [&mut old]);
    append(&mut fixture, "ab");
    assert_eq!(letters(&take_leased(&mut old)), "ab");
    let mut new = fixture.join(Failover, |it| it.priority_level(0));
    fixture.driver.run_for(Duration::from_secs(60));
    fixture.send("c");
    assert_eq!(fixture.read(&mut new), "abc");
}

#[test]
fn entries_that_a_lease_has_left_behind_keep_their_place_for_an_exclusive_consumer() {
    let mut fixture = with_policy(|it| it.dispatch_rate = DispatchRate::messages_per_second(800));
    let mut consumers = [(); 2].map(|()| fixture.join(Shared, |it| it));
    lease_to_all(&mut fixture, &mut consumers);
    append(&mut fixture, "abcdef");
    assert_eq!(take_leased(&mut consumers[0]).len(), 3);
    drop(consumers);
    let mut consumer = fixture.join(Exclusive, |it| it);
    assert_eq!(fixture.read(&mut consumer), "abcdef");
}

#[test]
fn sweeps_that_find_nothing_leave_a_lease_in_place() {
    let mut fixture = with_policy(|it| it.max_delivery_lag_millis = 100);
    let mut consumer = fixture.join(Exclusive, |it| it);
    open_tail(&mut fixture, &mut [&mut consumer]);
    for _ in 0..100 {
        append(&mut fixture, "x");
        let taken = take_leased(&mut consumer);
        assert_eq!(letters(&taken), "x");
        taken.into_iter().for_each(Delivery::ack);
        fixture.run_briefly();
    }
}
