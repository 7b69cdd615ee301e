//! The kinds of subscriptions and topics, and each way to answer a delivery.

use std::time::Duration;

use pelton::Durability::{Memory, NonPersistent, Synced};
use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use pelton::{
    AckError, CapScope, Clock, Delivery, Engine, InitialPosition, KeyRange, PauseError, Policy,
    Position, PositionError, SubscribeBuilder, SubscribeError, Why, key_hash,
};

use crate::common::{eventually, receive, shared, some_turns};
use crate::fixture::{Scene, letters};

const ALPHABET: &str = "abcdefghijklmnopqrstuvwxyz";

#[test]
fn failover_a_standby_takes_over_at_the_first_unacked_entry() {
    let mut scene = Scene::new(Synced);
    let mut first = scene.join(Failover, |it| it.name("z"));
    let mut second = scene.join(Failover, |it| it.name("a"));
    assert_eq!((first.is_active(), second.is_active()), (true, false));
    scene.send("abc");
    scene.take(&mut first).remove(1).ack();
    second.redeliver_unacked();
    assert_eq!(scene.read(&mut first) + &scene.read(&mut second), "");
    drop(first);
    assert_eq!(scene.read(&mut second), "ac");
    assert!(second.is_active());
}

#[test]
fn failover_a_lower_level_preempts_and_waits_for_what_the_old_one_holds() {
    let mut scene = Scene::new(Memory);
    let mut old = scene.join(Failover, |it| it.name("old").priority_level(i32::MAX));
    scene.send("ab");
    let mut held = scene.take(&mut old);
    let mut new = scene.join(Failover, |it| it.name("new").priority_level(i32::MIN));
    scene.send("c");
    assert_eq!((old.is_active(), new.is_active()), (false, true));
    assert_eq!(scene.read(&mut old) + &scene.read(&mut new), "");
    held.remove(0).ack();
    scene.driver.run_for(Duration::from_secs(1));
    assert_eq!(scene.read(&mut new), "bc");
    held.remove(0).nack();
    assert_eq!(scene.read(&mut new), "", "the old one rewinds nobody");
}

#[test]
fn shared_serves_a_higher_level_only_while_the_lower_has_no_permits() {
    let mut scene = Scene::new(Memory);
    let mut spare = scene.join(Shared, |it| it.priority_level(1));
    let mut main = scene.join(Shared, |it| it.priority_level(-1).manual_permits());
    main.grant(2).unwrap();
    scene.send("abcd");
    main.grant(1).unwrap();
    scene.send("ef");
    assert_eq!(
        [scene.read(&mut main), scene.read(&mut spare)],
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
    let mut scene = Scene::new(Synced);
    let mut of_a = scene.join(KeyShared, |it| it.key_ranges([only(b"a")]));
    for (first, last) in [(0, 65_535), (9, 8)] {
        let refused = scene.try_join(KeyShared, |it| {
            it.key_ranges([only(b"b"), KeyRange { first, last }])
        });
        assert!(matches!(refused, Err(SubscribeError::KeyRanges { .. })));
    }
    let refused = scene.try_join(KeyShared, |it| it.key_ranges([]));
    assert!(matches!(refused, Err(SubscribeError::KeySharedMode { .. })));
    scene.send("babab");
    assert_eq!(scene.read(&mut of_a), "aa");
    let mut of_b = scene.join(KeyShared, |it| it.key_ranges([only(b"b")]));
    drop(of_a);
    assert_eq!(scene.read(&mut of_b), "bbb");
}

#[test]
fn keys_that_moved_wait_for_their_old_owner_unless_order_is_given_up() {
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
        let mut scene = Scene::new(Memory);
        let mut old = scene.join(KeyShared, asking(ordered));
        scene.send(ALPHABET);
        let held = scene.take(&mut old);
        let other = scene.try_join(KeyShared, asking(!ordered));
        assert!(matches!(other, Err(SubscribeError::KeySharedMode { .. })));
        let mut new = scene.join(KeyShared, asking(ordered));
        scene.send(ALPHABET);
        let early = scene.read(&mut new);
        held.into_iter().for_each(Delivery::ack);
        let late = scene.read(&mut new);
        assert_eq!((early.is_empty(), late.is_empty()), (ordered, !ordered));
        assert_eq!((early + &late + &scene.read(&mut old)).len(), 26);
    }
}

#[test]
fn acked_messages_of_a_batch_stay_acked_through_a_nack_and_a_power_cut() {
    let mut scene = Scene::new(Synced);
    let mut consumer = scene.join(Shared, |it| it);
    scene.send_batch(&ALPHABET.repeat(5));
    let mut batch = scene.take(&mut consumer).remove(0);
    for index in (1..129)
        .filter(|&index| index != 64)
        .chain([1, 130, u32::MAX])
    {
        batch.ack_message(index);
    }
    batch.nack();
    assert_eq!(scene.read(&mut consumer), "amz");
    assert_eq!(consumer.permits(), 1_000 - 130 - 3);
    scene.driver.run_until(consumer.begin_flush_acks()).unwrap();
    let mut scene = scene.after_power_cut();
    let mut consumer = scene.join(Shared, |it| it);
    let mut batch = scene.take(&mut consumer).remove(0);
    assert_eq!((batch.message_count(), batch.batch_messages()), (3, 130));
    for index in [129, 0, 64] {
        batch.ack_message(index);
    }
    assert_eq!(scene.stats().backlog_entries, 0);
}

#[test]
fn a_cumulative_ack_inside_a_batch_never_moves_back_and_is_refused_where_it_means_nothing() {
    let mut scene = Scene::new(Synced);
    let mut consumer = scene.join(Exclusive, |it| it);
    for batch in ["ab", "cdef", "gh"] {
        scene.send_batch(batch);
    }
    let held = scene.take(&mut consumer);
    for (entry, index) in [(1, 1), (1, 0), (0, 0)] {
        consumer.ack_cumulative_to(&held[entry], index).unwrap();
    }
    consumer.redeliver_unacked();
    assert_eq!(scene.read(&mut consumer), "efgh");
    consumer.ack_cumulative_to(&held[1], u32::MAX).unwrap();
    drop(consumer);
    let refused = scene
        .join(Exclusive, |it| it)
        .ack_cumulative_to(&held[2], 0);
    assert!(matches!(refused, Err(AckError::Foreign { .. })));
    let mut consumer = scene.join(Shared, |it| it);
    let held = scene.take(&mut consumer);
    assert_eq!(letters(&held), "gh");
    let refused = consumer.ack_cumulative_to(&held[0], 0);
    assert!(matches!(refused, Err(AckError::CumulativeOnShared { .. })));
}

#[test]
fn nack_after_is_never_early() {
    let mut scene = Scene::new(Memory);
    let mut consumer = scene.join(Shared, |it| it);
    scene.send("a");
    let mut delivery = scene.take(&mut consumer).remove(0);
    for delay_us in [0, 900, 1_500, 3_600_000_000] {
        let due_ns = scene.engine.clock().now_ns() + delay_us * 1_000;
        delivery.nack_after(Duration::from_micros(delay_us));
        delivery = scene.driver.run_until(consumer.recv_async()).unwrap();
        let now_ns = scene.engine.clock().now_ns();
        assert!((due_ns..due_ns + 2_000_000).contains(&now_ns), "{delay_us}");
    }
    assert_eq!(delivery.redelivery_count(), 4);
    delivery.nack_after(Duration::MAX);
    assert_eq!(scene.stats().delayed_entries, 1);
}

#[test]
fn release_counts_nothing_and_redeliver_unacked_counts_what_its_consumer_holds() {
    let counts =
        |all: &[Delivery]| -> Vec<_> { all.iter().map(Delivery::redelivery_count).collect() };
    for (kind, count) in [(Exclusive, 0), (Failover, 0), (Shared, 1), (KeyShared, 1)] {
        let mut scene = Scene::new(Memory);
        let mut consumer = scene.join(kind, |it| it);
        scene.send("abc");
        let mut held = scene.take(&mut consumer);
        held.remove(1).ack();
        held.remove(0).release();
        let again = scene.take(&mut consumer);
        assert_eq!((letters(&again), counts(&again)), ("a".into(), vec![0]));
        consumer.redeliver_unacked();
        let again = scene.take(&mut consumer);
        assert_eq!(
            (letters(&again), counts(&again)),
            ("ac".into(), vec![count; 2])
        );
    }
}

#[test]
fn a_non_persistent_topic_drops_what_nobody_can_take_and_sends_nothing_twice() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let mut scene = Scene::new(NonPersistent);
        scene.send("x");
        let mut consumer = scene.join(kind, |it| {
            it.initial(InitialPosition::Earliest).manual_permits()
        });
        consumer.grant(3).unwrap();
        assert_eq!(scene.send("abcde"), [Position::NOWHERE; 5]);
        let held = scene.take(&mut consumer);
        assert_eq!(letters(&held), "abc");
        held.into_iter().for_each(Delivery::nack);
        consumer.grant(1).unwrap();
        consumer.redeliver_unacked();
        scene.send_batch("fgh");
        assert_eq!(scene.read(&mut consumer), "fgh");
        let stats = scene.stats();
        assert_eq!((stats.dropped_messages, stats.backlog_messages), (2, 0));
        let sought = scene
            .driver
            .run_until(consumer.begin_seek(InitialPosition::Earliest));
        assert!(matches!(sought, Err(PositionError::NotPossible { .. })));
    }
}

#[test]
fn a_pause_outlasts_seeks_consumers_and_power_cuts() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let set_paused = |scene: &mut Scene, paused| {
            scene
                .driver
                .run_until(scene.topic.begin_set_paused("s", paused))
        };
        let mut scene = Scene::new(Synced);
        assert!(matches!(
            set_paused(&mut scene, true),
            Err(PauseError::NotFound { .. })
        ));
        let mut consumer = scene.join(kind, |it| it);
        set_paused(&mut scene, true).unwrap();
        scene.send("abc");
        assert_eq!(scene.read(&mut consumer), "");
        scene.seek(InitialPosition::Earliest);
        scene.set_policy(&Policy::default());
        assert_eq!(scene.read(&mut consumer), "");
        let mut scene = scene.after_power_cut();
        let mut consumer = scene.join(kind, |it| it);
        assert_eq!(scene.read(&mut consumer), "");
        let by = pelton::PausedBy::Operator;
        assert_eq!(
            (scene.why(), scene.stats().paused),
            (Why::Paused { by }, true)
        );
        set_paused(&mut scene, false).unwrap();
        assert_eq!(scene.read(&mut consumer), "abc");
    }
}

#[test]
fn a_consumer_above_the_limit_of_its_subscription_is_refused_until_one_leaves() {
    let mut scene = Scene::new(Memory);
    scene.set_policy(&Policy {
        max_consumers_per_subscription: 2,
        ..Policy::default()
    });
    let [first, _second] = [(); 2].map(|()| scene.join(Shared, |it| it));
    let third = scene.try_join(Shared, |it| it);
    assert!(matches!(
        third,
        Err(SubscribeError::TooManyConsumers { limit: 2, .. })
    ));
    drop(first);
    scene.join(Shared, |it| it);
}

#[test]
fn an_engine_at_its_cap_of_unacked_messages_goes_on_when_they_are_acked() {
    let (clock, hands) = Clock::manual();
    let engine = Engine::in_memory().clock(clock).max_unacked_messages(3);
    let engine = engine.open().unwrap();
    let (topic, mut consumer) = shared(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    producer.send_batch(["a", "b", "c"]).unwrap();
    let held = consumer.recv().unwrap();
    let until_blocked = |blocked| {
        eventually(&engine, ("t", "s"), |stats| {
            hands.set_ns(engine.clock().now_ns() + 1_000_000_000);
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
