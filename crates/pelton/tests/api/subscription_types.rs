//! Subscription and topic kinds, and the ways to settle a delivery.

use std::time::Duration;

use pelton::Durability::{Memory, NonPersistent, Synced};
use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use pelton::consumers::KeyRange;
use pelton::diagnostics::{CapScope, Why};
use pelton::error::ErrorKind;
use pelton::producers::key_hash;
use pelton::threading::Clock;
use pelton::{Delivery, Engine, InitialPosition, Policy, Position, SubscribeBuilder};
use pelton_shard::broker::update;

use crate::common::{eventually, receive, shared, some_turns};
use crate::failed::Failed;
use crate::fixture::{Fixture, letters};

const ALPHABET: &str = "abcdefghijklmnopqrstuvwxyz";

#[test]
fn failover_a_standby_takes_over_at_the_first_unacked_entry() {
    let mut fixture = Fixture::new(Synced);
    let mut first = fixture.join(Failover, |it| it.name("z"));
    let mut second = fixture.join(Failover, |it| it.name("a"));
    assert_eq!((first.is_active(), second.is_active()), (true, false));
    fixture.send("abc");
    fixture.take(&mut first).remove(1).ack();
    second.redeliver_unacked();
    assert_eq!(fixture.read(&mut first) + &fixture.read(&mut second), "");
    drop(first);
    assert_eq!(fixture.read(&mut second), "ac");
    assert!(second.is_active());
}

#[test]
fn failover_a_lower_level_preempts_and_waits_for_outstanding_acks() {
    let mut fixture = Fixture::new(Memory);
    let mut old = fixture.join(Failover, |it| it.name("old").priority_level(i32::MAX));
    fixture.send("ab");
    let mut held = fixture.take(&mut old);
    let mut new = fixture.join(Failover, |it| it.name("new").priority_level(i32::MIN));
    fixture.send("c");
    assert_eq!((old.is_active(), new.is_active()), (false, true));
    assert_eq!(fixture.read(&mut old) + &fixture.read(&mut new), "");
    held.remove(0).ack();
    fixture.driver.run_for(Duration::from_secs(1));
    assert_eq!(fixture.read(&mut new), "bc");
    held.remove(0).nack();
    assert_eq!(fixture.read(&mut new), "", "the old consumer cannot rewind");
}

#[test]
fn shared_serves_a_higher_level_only_while_the_lower_has_no_permits() {
    let mut fixture = Fixture::new(Memory);
    let mut spare = fixture.join(Shared, |it| it.priority_level(1));
    let mut main = fixture.join(Shared, |it| it.priority_level(-1).manual_permits());
    main.grant(2).unwrap();
    fixture.send("abcd");
    main.grant(1).unwrap();
    fixture.send("ef");
    assert_eq!(
        [fixture.read(&mut main), fixture.read(&mut spare)],
        ["abe", "cdf"]
    );
}

#[test]
fn key_ranges_are_exact_and_a_key_outside_all_of_them_waits() {
    let only = |key: &[u8]| {
        let hash = key_hash(key).try_into().unwrap();
        KeyRange {
            first: hash,
            last: hash,
        }
    };
    let mut fixture = Fixture::new(Synced);
    let mut of_a = fixture.join(KeyShared, |it| it.key_ranges([only(b"a")]));
    for (first, last) in [(0, 65_535), (9, 8)] {
        let refused = fixture.try_join(KeyShared, |it| {
            it.key_ranges([only(b"b"), KeyRange { first, last }])
        });
        assert!(refused.failed_with(ErrorKind::Conflict, "choose unused ranges"));
    }
    let refused = fixture.try_join(KeyShared, |it| it.key_ranges([]));
    assert!(refused.failed_with(ErrorKind::Busy, "different KeyShared mode"));
    fixture.send("babab");
    assert_eq!(fixture.read(&mut of_a), "aa");
    let mut of_b = fixture.join(KeyShared, |it| it.key_ranges([only(b"b")]));
    drop(of_a);
    assert_eq!(fixture.read(&mut of_b), "bbb");
}

#[test]
fn key_ranges_filter_a_non_durable_exclusive_subscription_and_no_other_kind() {
    let hash = key_hash(b"a").try_into().unwrap();
    let ranges = [(hash, hash), (hash, hash), (u16::MAX, 0)];
    let ranges = ranges.map(|(first, last)| KeyRange { first, last });
    for kind in [Exclusive, Failover, Shared] {
        for is_durable in [false, true] {
            let mut fixture = Fixture::new(Synced);
            let opened = fixture.try_join(kind, |it| match is_durable {
                true => it.key_ranges(ranges),
                false => it.key_ranges(ranges).non_durable(),
            });
            assert_eq!(opened.is_ok(), kind == Exclusive && !is_durable);
            let Ok(mut consumer) = opened else { continue };
            fixture.send("babab");
            let received = fixture.take(&mut consumer);
            assert_eq!(letters(&received), "aa");
            assert!(received.iter().all(|it| it.missed() == 0));
        }
    }
}

#[test]
fn a_backoff_with_equal_or_zero_bounds_does_not_grow() {
    let seconds = Duration::from_secs;
    for (initial, max, delay) in [(5, 5, 5), (60, 0, 0), (0, 5, 0)] {
        let mut fixture = Fixture::new(Synced);
        let mut consumer = fixture.join(Shared, |it| {
            it.redelivery_backoff(seconds(initial), seconds(max))
        });
        fixture.send("a");
        for _ in 0..3 {
            fixture.next(&mut consumer).unwrap().nack();
            if delay > 0 {
                fixture.driver.run_for(seconds(delay - 1));
                assert!(fixture.next(&mut consumer).is_none());
                fixture.driver.run_for(seconds(1));
            }
        }
    }
}

#[test]
fn moved_keys_wait_for_acks_unless_out_of_order_delivery_is_allowed() {
    let asking = |ordered| {
        move |it: SubscribeBuilder| {
            if ordered {
                it
            } else {
                it.allow_out_of_order_delivery()
            }
        }
    };
    for ordered in [true, false] {
        let mut fixture = Fixture::new(Memory);
        let mut old = fixture.join(KeyShared, asking(ordered));
        fixture.send(ALPHABET);
        let held = fixture.take(&mut old);
        let other = fixture.try_join(KeyShared, asking(!ordered));
        assert!(other.failed_with(ErrorKind::Busy, "different KeyShared mode"));
        let mut new = fixture.join(KeyShared, asking(ordered));
        fixture.send(ALPHABET);
        let early = fixture.read(&mut new);
        held.into_iter().for_each(Delivery::ack);
        let late = fixture.read(&mut new);
        assert_eq!((early.is_empty(), late.is_empty()), (ordered, !ordered));
        assert_eq!((early + &late + &fixture.read(&mut old)).len(), 26);
    }
}

#[test]
fn acked_messages_of_a_batch_stay_acked_through_a_nack_and_a_power_cut() {
    let mut fixture = Fixture::new(Synced);
    let mut consumer = fixture.join(Shared, |it| it);
    fixture.send_batch(&ALPHABET.repeat(5));
    let mut batch = fixture.take(&mut consumer).remove(0);
    for index in (1..129)
        .filter(|&index| index != 64)
        .chain([1, 130, u32::MAX])
    {
        batch.ack_message(index);
    }
    batch.nack();
    assert_eq!(fixture.read(&mut consumer), "amz");
    assert_eq!(consumer.permits(), 1_000 - 130 - 3);
    fixture
        .driver
        .run_until(consumer.begin_flush_acks())
        .unwrap();
    let mut fixture = fixture.after_power_cut();
    let mut consumer = fixture.join(Shared, |it| it);
    let mut batch = fixture.take(&mut consumer).remove(0);
    assert_eq!(
        (batch.message_count(), batch.entry().batch_messages()),
        (3, 130)
    );
    for index in [129, 0, 64] {
        batch.ack_message(index);
    }
    assert_eq!(fixture.stats().backlog_entries, 0);
}

#[test]
fn a_cumulative_batch_ack_is_monotonic_and_refused_where_unsupported() {
    let mut fixture = Fixture::new(Synced);
    let mut consumer = fixture.join(Exclusive, |it| it);
    for batch in ["ab", "cdef", "gh"] {
        fixture.send_batch(batch);
    }
    let held = fixture.take(&mut consumer);
    for (entry, index) in [(1, 1), (1, 0), (0, 0)] {
        consumer.ack_cumulative_to(&held[entry], index).unwrap();
    }
    consumer.redeliver_unacked();
    assert_eq!(fixture.read(&mut consumer), "efgh");
    consumer.ack_cumulative_to(&held[1], u32::MAX).unwrap();
    drop(consumer);
    let refused = fixture
        .join(Exclusive, |it| it)
        .ack_cumulative_to(&held[2], 0);
    assert!(refused.failed_with(ErrorKind::Invalid, "came from another consumer"));
    let mut consumer = fixture.join(Shared, |it| it);
    let held = fixture.take(&mut consumer);
    assert_eq!(letters(&held), "gh");
    let refused = consumer.ack_cumulative_to(&held[0], 0);
    assert!(refused.failed_with(ErrorKind::Unsupported, "acking cumulatively"));
}

#[test]
fn a_cumulative_ack_leaves_out_a_batch_that_is_partly_received() {
    for durability in [Memory, Synced] {
        let mut fixture = Fixture::new(durability);
        let mut consumer = fixture.join(Exclusive, |it| it);
        fixture.send("a");
        fixture.send_batch("bcd");
        fixture.send("efg");
        fixture.run_briefly();
        let first = consumer.try_recv().unwrap().unwrap();
        consumer.try_recv_message().unwrap().unwrap().ack();
        let later = fixture.take(&mut consumer);
        assert_eq!(letters(&later), "efg");
        consumer.ack_cumulative(&later[1]).unwrap();
        drop((consumer, first, later));
        let mut consumer = fixture.join(Exclusive, |it| it);
        assert_eq!(fixture.read(&mut consumer), "cdg");
    }
}

#[test]
fn nack_after_is_never_early() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Shared, |it| it);
    fixture.send("a");
    let mut delivery = fixture.take(&mut consumer).remove(0);
    for delay_us in [0, 900, 1_500, 3_600_000_000] {
        let due_ns = fixture.engine.clock().now_ns() + delay_us * 1_000;
        delivery.nack_after(Duration::from_micros(delay_us));
        delivery = fixture.driver.run_until(consumer.recv_async()).unwrap();
        let now_ns = fixture.engine.clock().now_ns();
        assert!((due_ns..due_ns + 2_000_000).contains(&now_ns), "{delay_us}");
    }
    assert_eq!(delivery.redelivery_count(), 4);
    delivery.nack_after(Duration::MAX);
    assert_eq!(fixture.stats().delayed_entries, 1);
}

#[test]
fn release_keeps_the_redelivery_count_and_redeliver_unacked_raises_it() {
    let counts =
        |all: &[Delivery]| -> Vec<_> { all.iter().map(Delivery::redelivery_count).collect() };
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let mut fixture = Fixture::new(Memory);
        let mut consumer = fixture.join(kind, |it| it);
        fixture.send("abc");
        let mut held = fixture.take(&mut consumer);
        held.remove(1).ack();
        held.remove(0).release();
        let again = fixture.take(&mut consumer);
        let expected = if kind.is_single() { "ac" } else { "a" };
        assert_eq!(letters(&again), expected);
        assert_eq!(counts(&again), vec![0; expected.len()]);
        consumer.redeliver_unacked();
        let again = fixture.take(&mut consumer);
        assert_eq!((letters(&again), counts(&again)), ("ac".into(), vec![1; 2]));
    }
}

#[test]
fn a_non_persistent_topic_drops_undeliverable_entries_and_never_redelivers() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let mut fixture = Fixture::new(NonPersistent);
        fixture.send("x");
        let mut consumer = fixture.join(kind, |it| {
            it.initial(InitialPosition::Earliest).manual_permits()
        });
        consumer.grant(3).unwrap();
        assert_eq!(fixture.send("abcde"), [Position::NOWHERE; 5]);
        let held = fixture.take(&mut consumer);
        assert_eq!(letters(&held), "abc");
        held.into_iter().for_each(Delivery::nack);
        consumer.grant(1).unwrap();
        consumer.redeliver_unacked();
        fixture.send_batch("fgh");
        assert_eq!(fixture.read(&mut consumer), "fgh");
        let stats = fixture.stats();
        assert_eq!((stats.dropped_messages, stats.backlog_messages), (2, 0));
        let sought = fixture
            .driver
            .run_until(consumer.begin_seek(InitialPosition::Earliest));
        assert!(sought.failed_with(ErrorKind::Unsupported, "failed: it "));
    }
}

#[test]
fn a_pause_survives_seeks_reconnects_and_power_cuts() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let set_paused = |fixture: &mut Fixture, paused| {
            fixture
                .driver
                .run_until(fixture.topic.begin_set_paused("s", paused))
        };
        let mut fixture = Fixture::new(Synced);
        assert!(set_paused(&mut fixture, true).failed_with(ErrorKind::NotFound, "not found"));
        let mut consumer = fixture.join(kind, |it| it);
        set_paused(&mut fixture, true).unwrap();
        fixture.send("abc");
        assert_eq!(fixture.read(&mut consumer), "");
        fixture.seek(InitialPosition::Earliest);
        fixture.set_policy(&Policy::default());
        assert_eq!(fixture.read(&mut consumer), "");
        let mut fixture = fixture.after_power_cut();
        let mut consumer = fixture.join(kind, |it| it);
        assert_eq!(fixture.read(&mut consumer), "");
        let by = pelton::diagnostics::PausedBy::Operator;
        assert_eq!(
            (fixture.why(), fixture.stats().paused),
            (Why::Paused { by }, true)
        );
        set_paused(&mut fixture, false).unwrap();
        assert_eq!(fixture.read(&mut consumer), "abc");
    }
}

#[test]
fn a_consumer_above_the_limit_of_its_subscription_is_refused_until_one_leaves() {
    let mut fixture = Fixture::new(Memory);
    fixture.set_policy(&update!(Policy {
        max_consumers_per_subscription: 2,
        ..Policy::default()
    }));
    let [first, _second] = [(); 2].map(|()| fixture.join(Shared, |it| it));
    let third = fixture.try_join(Shared, |it| it);
    assert!(third.failed_with(ErrorKind::Busy, "limited to 2 consumer(s)"));
    drop(first);
    fixture.join(Shared, |it| it);
}

#[test]
fn dispatch_resumes_below_the_engine_unacked_limit() {
    let (clock, manual_clock) = Clock::manual();
    let engine = Engine::in_memory().clock(clock).max_unacked_messages(3);
    let engine = engine.open().unwrap();
    let (topic, mut consumer) = shared(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    producer.send_batch(["a", "b", "c"]).unwrap();
    let held = consumer.recv().unwrap();
    let until_blocked = |blocked| {
        eventually(&engine, ("t", "s"), |stats| {
            manual_clock.set_ns(engine.clock().now_ns() + 1_000_000_000);
            stats.blocked == blocked
        })
    };
    until_blocked(true);
    producer.send("d").unwrap().wait().unwrap();
    some_turns(&engine);
    let all = engine.explain().unwrap();
    assert!(matches!(
        all[0].reasons[0].why,
        Why::UnackedCap {
            scope: CapScope::Broker,
            unacked: 3,
            ..
        }
    ));
    held.ack();
    until_blocked(false);
    assert_eq!(receive(&mut consumer, 1), [b"d"]);
}
