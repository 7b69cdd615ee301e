//! Redelivery counts and dead-lettering, including crashes.

use pelton_storage::{Durability, Position};
use proptest::prelude::*;

use super::explain::{kinds, run_until_durable};
use super::world::{DeadLetterMode, World};
use crate::{
    Backoff, ConsumerId, ConsumerOp, DeadLetter, DeadlineAction, LastPosition, Policy, Properties,
    Reply, Request, RequestError, Settlement, SubscriptionKind, SubscriptionOp, TopicOp,
};

const SECOND_NS: u64 = 1_000_000_000;
const DLQ: &str = "t-s-DLQ";

/// Creates a world with these delivery limits and one Shared consumer with permits.
fn world(durability: Durability, max_redeliver_count: u32, max_deliveries: u32) -> World {
    let mut world = World::with(durability);
    world.config.capped = true;
    world.policy(policy(max_redeliver_count, max_deliveries));
    world
}

fn policy(max_redeliver_count: u32, max_deliveries: u32) -> Policy {
    Policy {
        dead_letter: Some(DeadLetter {
            max_redeliver_count,
            max_deliveries,
            ..DeadLetter::default()
        }),
        ..Policy::default()
    }
}

fn reject(world: &mut World, consumer: ConsumerId, position: Position) {
    world.send_from(consumer, Settlement::Reject(position));
    world.run_until_idle();
}

/// Returns the properties and bodies of all entries in a topic's "dlq" subscription.
fn read(world: &mut World, name: &str, durability: Durability) -> Vec<(Vec<u8>, Vec<u8>)> {
    world.read.clear();
    let name = name.to_owned();
    let Ok(Reply::Topic(topic)) = world.ask(Request::open_topic(name, durability)) else {
        panic!("no topic")
    };
    let own = std::mem::replace(&mut world.topic, topic);
    let c = world.subscribe("dlq", 30, |_| {}).unwrap();
    world.topic = own;
    world.flow(c, 10_000);
    world.got.retain(|got| got.0 != c);
    world.close(c);
    std::mem::take(&mut world.read)
}

/// Nacks until deliveries stop, and returns the redelivery counts seen.
fn nack_all(world: &mut World, c: ConsumerId) -> Vec<u32> {
    let mut counts = Vec::new();
    while let Some((_, position, _, count)) = world.got.pop() {
        counts.push(count);
        world.nack(c, position);
        world.run_until_idle();
    }
    counts
}

// Redelivery.

#[test]
fn ack_queue_dropped_crash_redelivers_exactly_the_unacked_entries() {
    let mut world = world(Durability::Synced, 0, 0);
    let c = world.attach(0);
    world.publish(5, 1);
    world.run_until_idle();
    world.flow(c, 5);
    let positions: Vec<Position> = world.got.iter().map(|got| got.1).collect();
    for n in [1, 2, 4] {
        world.ack(c, positions[n]);
    }
    world.nack(c, positions[0]);
    world.nack(c, positions[3]);
    let floor = |world: &mut World| {
        let (topic, subscription) = (world.topic, "s".to_owned());
        match world.ask(Request::Subscription(
            topic,
            subscription,
            SubscriptionOp::LastPosition,
        )) {
            Ok(Reply::LastPosition(LastPosition { mark_delete, .. })) => mark_delete,
            other => panic!("{other:?}"),
        }
    };
    world.ack(c, positions[0]);
    assert_eq!(floor(&mut world), Some(positions[2]));
    world.ack(c, positions[3]);
    assert_eq!(floor(&mut world), Some(positions[4]));
    world.run_until_idle();
    world.got.clear();

    world.publish(10_000, 1);
    world.run_until_idle();
    while world.flow(c, 10_000) > 0 {}
    assert_eq!(world.got.len(), 10_000);
    for (n, (_, position, ..)) in std::mem::take(&mut world.got).into_iter().enumerate() {
        if n % 100 != 7 {
            world.ack(c, position);
        }
    }
    let consumer = c;
    world
        .ask(Request::Consumer(consumer, ConsumerOp::FlushAcks))
        .unwrap();
    let mut again = World::reopen(world.disk, Durability::Synced);
    again.config.capped = true;
    let c = again.attach(0);
    again.flow(c, 20_000);
    let back = again.take_entries().into_iter().map(|(_, entry)| entry);
    assert!(back.eq((0..100).map(|n| 5 + 100 * n + 7)));
}

#[test]
fn only_redelivery_requests_increment_the_count() {
    let mut world = world(Durability::Memory, 0, 0);
    let first = world.attach(0);
    world.publish(1, 1);
    world.flow(first, 1);
    let position = world.got[0].1;
    for _ in 0..3 {
        world.nack(first, position);
        world.run_until_idle();
    }
    world.close(first);
    let second = world.attach(1);
    world.flow(second, 10);
    assert_eq!(world.got[1..], [(second, position, 1, 1)], "once");
    world.ack_all();

    world.publish(1, 1);
    let mut counts = Vec::new();
    world.close(second);
    for slot in 10..16 {
        world.got.clear();
        let c = world.attach(slot);
        world.flow(c, 1);
        counts.push(world.got[0].3);
        if slot < 15 {
            world.close(c);
            continue;
        }
        let position = world.got[0].1;
        for _ in 0..2 {
            world.nack(c, position);
            world.flow(c, 1);
            counts.push(world.got.last().unwrap().3);
        }
    }
    assert_eq!(counts, [0, 0, 0, 0, 0, 0, 1, 2]);
}

#[test]
fn repeated_redeliver_all_loses_nothing() {
    let mut world = world(Durability::Memory, 0, 0);
    world.policy(Policy {
        redelivery_backoff: Backoff::default(),
        ..Policy::default()
    });
    let consumer = world.attach(0);
    world.publish(1_000, 1);
    world.flow(consumer, 2_000_000);
    for _ in 0..1_000 {
        world.got.clear();
        world.send_from(consumer, Settlement::NackAll);
        assert_eq!(world.run_until_idle(), 1_000);
        assert_eq!(world.stats().unacked_messages, 1_000);
    }
    world.ack_all();
    assert_eq!(world.stats().backlog_messages, 0);
}

// Dead letters.

#[test]
fn entry_is_dead_lettered_once_after_its_last_redelivery() {
    for kind in [SubscriptionKind::Shared, SubscriptionKind::KeyShared] {
        let mut world = world(Durability::Synced, 3, 0);
        world.config.kind = kind;
        let c = world.attach(0);
        world.publish_keyed(9, 4);
        world.run_until_idle();
        world.flow(c, 100);
        assert_eq!(nack_all(&mut world, c), [0, 1, 2, 3]);
        let stats = world.stats();
        let counts = (stats.backlog_messages, stats.unacked_messages);
        assert_eq!((counts, stats.acked_messages), ((0, 0), 0));
        assert_eq!(
            (stats.dead_lettered_messages, stats.dead_lettering_entries),
            (4, 0)
        );
        let copies = read(&mut world, DLQ, Durability::Synced);
        let [(properties, body)] = &copies[..] else {
            panic!("{copies:?}")
        };
        assert_eq!(body[..], 0u64.to_le_bytes());
        let get = |name| Properties::of(properties).get(name);
        assert_eq!(get("REAL_TOPIC"), Some("t"));
        assert_eq!(get("REAL_SUBSCRIPTION"), Some("s"));
        assert_eq!(get("PELTON_REASON"), Some("max_redeliveries"));
        assert_eq!(get("PELTON_REDELIVERY_COUNT"), Some("3"));
        assert!(get("ORIGIN_MESSAGE_ID").unwrap().ends_with(":0:-1"));
        assert_eq!(get("PELTON_ACK_SET"), None);
    }
}

#[test]
fn consumer_crashes_count_towards_max_deliveries() {
    let mut world = world(Durability::Synced, 0, 5);
    let first = world.attach(20);
    world.close(first);
    world.publish(1, 1);
    world.run_until_idle();
    for slot in 0..5 {
        let c = world.attach(slot);
        assert_eq!(world.flow(c, 1), 1, "delivery {slot}");
        world.close(c);
    }
    let c = world.attach(9);
    assert_eq!(world.flow(c, 1), 0);
    assert_eq!(world.stats().backlog_messages, 0);
    let copies = read(&mut world, DLQ, Durability::Synced);
    assert_eq!(copies.len(), 1);
    let properties = Properties::of(&copies[0].0);
    assert_eq!(properties.get("PELTON_REASON"), Some("max_deliveries"));
    assert_eq!(properties.get("PELTON_REDELIVERY_COUNT"), Some("0"));
}

#[test]
fn crash_at_any_step_leaves_one_or_two_dead_letters() {
    for dead_letter_mode in [
        DeadLetterMode::Holds,
        DeadLetterMode::Unanswered,
        DeadLetterMode::Works,
    ] {
        for holds_syncs in [false, true] {
            let mut world = world(Durability::Synced, 3, 0);
            let c = world.attach(0);
            world.publish(1, 1);
            world.run_until_idle();
            world.flow(c, 100);
            world.dead_letter_mode = dead_letter_mode;
            world.disk.holds_syncs = holds_syncs;
            nack_all(&mut world, c);
            let done = world.stats().dead_lettered_messages == 1;
            assert_eq!(
                done,
                dead_letter_mode == DeadLetterMode::Works && !holds_syncs
            );
            let mut again = World::reopen(world.disk, Durability::Synced);
            again.config.capped = true;
            let c = again.attach(0);
            again.flow(c, 100);
            nack_all(&mut again, c);
            again.pass_ns(SECOND_NS);
            assert_eq!(again.stats().backlog_messages, 0);
            let copies = read(&mut again, DLQ, Durability::Synced).len();
            assert!(
                (1..=2).contains(&copies),
                "{copies} with {dead_letter_mode:?}"
            );
        }
    }
}

#[test]
fn the_original_is_acked_only_once_the_copy_is_durable() {
    let mut world = world(Durability::Synced, 0, 0);
    let c = world.attach(0);
    world.publish(1, 1);
    world.run_until_idle();
    world.flow(c, 10);
    let position = world.got[0].1;
    world.disk.holds_syncs = true;
    reject(&mut world, c, position);
    let stats = world.stats();
    assert_eq!(
        (stats.dead_lettering_entries, stats.backlog_messages),
        (1, 1)
    );
    assert_eq!(stats.unacked_messages, 0, "it is nobody's");
    assert_eq!(world.flow(c, 10), 0, "nor does it go to anybody");
    world.disk.holds_syncs = false;
    world.disk.let_go(true);
    world.run_until_idle();
    world.run_until_idle();
    let stats = world.stats();
    assert_eq!(
        (stats.dead_lettering_entries, stats.backlog_messages),
        (0, 0)
    );
    assert_eq!(stats.dead_lettered_messages, 1);
}

#[test]
fn failed_dead_letter_append_retries_with_backoff() {
    let mut world = world(Durability::Memory, 0, 0);
    let c = world.attach(0);
    world.publish(1, 1);
    world.flow(c, 10);
    let position = world.got[0].1;
    world.dead_letter_mode = DeadLetterMode::Fails;
    reject(&mut world, c, position);
    let mut waits_ms = Vec::new();
    for _ in 0..9 {
        let due_ns = world.broker.next_deadline().unwrap();
        waits_ms.push((due_ns - world.now.mono_ns + 10) / 1_000_000);
        world.pass_ns(due_ns - world.now.mono_ns);
    }
    assert_eq!(
        waits_ms,
        [100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000]
    );
    assert_eq!(world.stats().dead_lettering_entries, 1);
    world.dead_letter_mode = DeadLetterMode::Works;
    world.pass_ns(10 * SECOND_NS);
    assert_eq!(world.stats().dead_lettered_messages, 1);
    assert_eq!(read(&mut world, DLQ, Durability::Memory).len(), 1);
}

#[test]
fn no_chunk_overtakes_one_whose_copy_is_retried() {
    let mut world = world(Durability::Memory, 0, 0);
    let c = world.attach(0);
    (0..3).for_each(|id| super::chunks::publish(&mut world, 7, id, 3));
    world.flow(c, 10);
    let positions = Vec::from_iter(world.got.iter().map(|got| got.1));
    world.dead_letter_mode = DeadLetterMode::Fails;
    reject(&mut world, c, positions[0]);
    world.dead_letter_mode = DeadLetterMode::Works;
    reject(&mut world, c, positions[1]);
    reject(&mut world, c, positions[2]);
    world.pass_ns(SECOND_NS);
    let copies = read(&mut world, DLQ, Durability::Memory);
    let origins =
        (copies.iter()).map(|(it, _)| Properties::of(it).get("ORIGIN_MESSAGE_ID").unwrap());
    let expected = (positions.iter()).map(|it| format!("{}:{}:-1", it.ledger, it.entry));
    assert_eq!(Vec::from_iter(origins), Vec::from_iter(expected));
}

#[test]
fn a_rejected_entry_is_dead_at_once_and_its_key_is_free() {
    let mut world = world(Durability::Memory, 0, 0);
    world.config.kind = SubscriptionKind::KeyShared;
    let (a, b) = (world.attach(0), world.attach(1));
    world.dead_letter_mode = DeadLetterMode::Holds;
    world.publish_keyed(7, 1);
    world.publish_keyed(7, 1);
    world.flow(a, 1);
    world.flow(b, 1);
    let (owner, position, ..) = world.got[0];
    reject(&mut world, owner, position);
    world.close(owner);
    let other = if owner == a { b } else { a };
    world.flow(other, 10);
    let got: Vec<_> = world.take_entries();
    assert_eq!(got, [(owner.slot, 0), (other.slot, 1)]);
}

#[test]
fn a_non_durable_subscription_acks_and_counts_a_rejected_entry() {
    for kind in [SubscriptionKind::Exclusive, SubscriptionKind::Shared] {
        let mut world = World::new();
        world.config.capped = true;
        let c = world.subscribe("s", 0, |it| (it.kind, it.durable) = (kind, false));
        let c = c.unwrap();
        world.publish(2, 3);
        world.flow(c, 10);
        let position = world.got[0].1;
        reject(&mut world, c, position);
        reject(&mut world, c, position);
        let stats = world.stats();
        let counts = (stats.rejected_messages, stats.backlog_messages);
        assert_eq!((counts, stats.acked_messages), ((3, 3), 0));
        assert_eq!(stats.unacked_messages, 3);
    }
}

#[test]
fn dead_letter_of_a_partly_acked_batch_carries_its_ack_set() {
    let mut world = world(Durability::Memory, 0, 0);
    world.policy(Policy {
        dead_letter: Some(DeadLetter {
            topic: Some("the dead".to_owned()),
            ..DeadLetter::default()
        }),
        ..Policy::default()
    });
    let c = world.attach(0);
    world.publish(1, 70);
    world.flow(c, 100);
    let position = world.got[0].1;
    world.send_from(c, Settlement::ack_part(position, [!1, 0b11]));
    reject(&mut world, c, position);
    let stats = world.stats();
    let counts = (stats.dead_lettered_messages, stats.acked_messages);
    assert_eq!((counts, stats.backlog_messages), ((65, 5), 0));
    let copies = read(&mut world, "the dead", Durability::Memory);
    let set = Properties::of(&copies[0].0).get("PELTON_ACK_SET");
    assert_eq!(set, Some("fffffffffffffffe,0000000000000003"));
}

#[test]
fn policy_can_dead_letter_late_entries() {
    let mut world = world(Durability::Memory, 0, 0);
    world.attach(0);
    world.policy(Policy {
        deadline_action: DeadlineAction::DeadLetter,
        ..policy(0, 0)
    });
    world.publish_with(|entry| entry.deadline_ms = 5_000);
    world.run_until_idle();
    world.pass_until_ms(6_000);
    let stats = world.stats();
    let counts = (
        stats.dead_lettered_messages,
        stats.deadline_dropped_messages,
    );
    assert_eq!((counts, stats.backlog_messages), ((1, 0), 0));
    assert_eq!((stats.delivered_messages, world.permits("c0")), (0, 0));
    let copies = read(&mut world, DLQ, Durability::Memory);
    let reason = Properties::of(&copies[0].0).get("PELTON_REASON");
    assert_eq!(reason, Some("deadline"));
}

#[test]
fn uncached_entry_is_dead_lettered_and_retained_for_the_first_subscription() {
    let mut world = world(Durability::Synced, 0, 1);
    world.attach(0);
    world.publish(300, 1);
    world.run_until_idle();
    let mut again = World::reopen(world.disk, Durability::Synced);
    again.config.capped = true;
    let c = again.attach(0);
    again.flow(c, 1_000);
    assert_eq!(again.got.len(), 300);
    again.got.clear();
    again.close(c);
    again.pass_ns(SECOND_NS);
    assert_eq!(again.stats().dead_lettered_messages, 300);
    let mut last = World::reopen(again.disk, Durability::Synced);
    last.config.capped = true;
    assert_eq!(last.stats().backlog_messages, 0);
    let copies = read(&mut last, DLQ, Durability::Synced);
    let numbers = copies
        .iter()
        .map(|(_, body)| u64::from_le_bytes(body[..].try_into().unwrap()));
    assert!(numbers.eq(0..300), "each once, in order");
}

#[test]
fn credit_double_grant_unacked_falls_once() {
    let mut world = world(Durability::Memory, 0, 3);
    world.policy(Policy {
        max_unacked_messages_per_subscription: 10,
        ..policy(0, 3)
    });
    let c = world.attach(0);
    world.publish(100, 1);
    world.flow(c, 10_000);
    let mut deliveries = 0;
    while let Some((_, position, ..)) = world.got.pop() {
        deliveries += 1;
        world.nack(c, position);
        world.run_until_idle();
        assert!(world.stats().unacked_messages <= 10);
    }
    let stats = world.stats();
    assert_eq!((deliveries, stats.dead_lettered_messages), (300, 100));
    assert_eq!((stats.unacked_messages, stats.backlog_messages), (0, 0));
}

#[test]
fn invalid_name_in_a_dead_letter_policy_is_rejected() {
    let mut world = World::new();
    let mut bad = policy(1, 0);
    bad.dead_letter.as_mut().unwrap().topic = Some(" blank".to_owned());
    let (topic, policy) = (world.topic, Box::new(bad));
    let refused = world.ask(Request::Topic(topic, TopicOp::SetPolicy(policy)));
    assert!(matches!(refused, Err(RequestError::InvalidName { .. })));
}

proptest! {
    /// Under random operations, every message has exactly one outcome and the counters match.
    #[test]
    fn every_message_is_acked_late_expired_or_dead_and_nothing_else(
        (shared, drops) in any::<(bool, bool)>(),
        steps in prop::collection::vec((0u8..8, 0u64..4, 1u32..9), 1..100),
    ) {
        let mut world = World::new();
        world.config.capped = true;
        world.config.kind = match shared {
            true => SubscriptionKind::Shared,
            false => SubscriptionKind::KeyShared,
        };
        world.policy(Policy {
            message_ttl_seconds: 9,
            deadline_action: match drops {
                true => DeadlineAction::Drop,
                false => DeadlineAction::DeadLetter,
            },
            redelivery_backoff: Backoff { initial_ms: 100, ..Backoff::default() },
            ..policy(2, 4)
        });
        let keeper = world.attach(9); // never asks
        let (mut c, mut published) = (world.attach(0), 0);
        for (op, who, n) in steps {
            let held = world.got.len().checked_sub(1).map(|last| who as usize % (last + 1));
            match (op, held) {
                (0 | 1, _) => {
                    let now_ms = world.now.wall_ms;
                    world.publish_with(|entry| {
                        entry.messages = n;
                        entry.key_hash = n;
                        entry.deliver_at_ms = if who & 1 == 1 { now_ms + 700 } else { 0 };
                        entry.deadline_ms = if who & 2 == 2 { now_ms + u64::from(n) * 200 } else { 0 };
                    });
                    published += u64::from(n);
                }
                (2, _) => { world.flow(c, n); }
                (3, _) => { world.pass_ns(u64::from(n) * 300_000_000); }
                (4, Some(at)) => { let got = world.got.remove(at); world.ack(got.0, got.1); }
                (5, Some(at)) => { let got = world.got.remove(at); world.nack(got.0, got.1); }
                (6, Some(at)) => { let got = world.got.remove(at); reject(&mut world, got.0, got.1); }
                (7, _) => { world.close(c); world.got.clear(); c = world.attach(0); }
                _ => {}
            }
            world.run_until_idle();
        }
        world.close(keeper);
        world.flow(c, 1_000_000);
        world.pass_ns(800_000_000);
        world.ack_all();
        world.pass_ns(12 * SECOND_NS);
        let stats = world.stats();
        let ways = stats.acked_messages
            + stats.expired_messages
            + stats.deadline_dropped_messages
            + stats.rejected_messages
            + stats.dead_lettered_messages;
        prop_assert_eq!(ways, published);
        prop_assert_eq!((stats.backlog_messages, stats.unacked_messages), (0, 0));
        prop_assert_eq!((stats.delayed_entries, stats.dead_lettering_entries), (0, 0));
        prop_assert_eq!(world.broker.next_deadline(), None);
    }
}

/// A consumer that holds three entries, of a topic with dead letters.
fn holding(kind: SubscriptionKind) -> (World, ConsumerId, [Position; 3]) {
    let mut world = world(Durability::Memory, 0, 0);
    let c = world.try_attach(0, kind).unwrap();
    world.publish(3, 1);
    world.flow(c, 3);
    let held = [0, 1, 2].map(|n| world.got[n].1);
    (world, c, held)
}

#[test]
fn a_cumulative_ack_leaves_a_rejected_entry_until_it_is_copied() {
    for kind in [SubscriptionKind::Exclusive, SubscriptionKind::Failover] {
        let (mut world, consumer, held) = holding(kind);
        world.dead_letter_mode = DeadLetterMode::Fails;
        world.send_from(consumer, Settlement::Reject(held[0]));
        for (position, backlog) in [(held[1], 2), (held[2], 1)] {
            world.send_from(consumer, Settlement::AckCumulative(position));
            world.run_until_idle();
            assert_eq!(world.stats().backlog_messages, backlog);
        }
        world.dead_letter_mode = DeadLetterMode::Works;
        world.pass_ns(SECOND_NS);
        assert_eq!(world.stats().backlog_messages, 0);
        assert_eq!(read(&mut world, DLQ, Durability::Memory).len(), 1);
    }
}

#[test]
fn pending_dead_letter_survives_policy_removal() {
    let (mut world, c, held) = holding(SubscriptionKind::Shared);
    world.dead_letter_mode = DeadLetterMode::Fails;
    reject(&mut world, c, held[0]);
    world.policy(Policy::default());
    assert!(kinds(&mut world).contains(&"dead_letter_blocked".to_owned()));
    world.dead_letter_mode = DeadLetterMode::Works;
    world.pass_ns(SECOND_NS);
    assert_eq!(read(&mut world, DLQ, Durability::Memory).len(), 1);
}

#[test]
fn a_seek_makes_no_dead_letters() {
    let mut world = world(Durability::Synced, 0, 1);
    let c = world.attach(0);
    world.publish(3, 1);
    world.flow(c, 3);
    run_until_durable(&mut world);
    assert_eq!(world.got.len(), 3);
    world.seek_earliest();
    run_until_durable(&mut world);
    assert_eq!(read(&mut world, DLQ, Durability::Synced), []);
}

#[test]
fn the_letters_of_a_turn_travel_together_and_a_quota_can_take_some_of_them() {
    let mut world = world(Durability::Synced, 0, 0);
    let c = world.attach(0);
    world.publish(500, 1);
    world.run_until_idle();
    world.flow(c, 500);
    let all = Vec::from_iter(world.got.iter().map(|it| it.1));
    reject(&mut world, c, all[0]);
    let own = world.topic;
    world.topic = world.broker.topics().named(DLQ).unwrap().info().id;
    world.policy_of(r#"{"backlogQuota":{"limitSize":2000,"policy":"producer_request_hold"}}"#);

    world.dead_letter_mode = DeadLetterMode::Holds;
    (all[1..].iter()).for_each(|&it| world.send_from(c, Settlement::Reject(it)));
    world.run_until_idle();
    assert_eq!(
        Vec::from_iter(world.letters.iter().map(|it| it.1.all.len())),
        [499]
    );
    world.dead_letter_mode = DeadLetterMode::Works;
    world.run_until_idle();
    world.pass_ns(1_000_000);
    let stored = world.stats().dead_lettered_messages;
    assert!((2..500).contains(&stored), "{stored}");

    world.policy_of(r#"{"backlogQuota":{"limitSize":-1}}"#);
    world.topic = own;
    world.pass_ns(SECOND_NS);
    assert_eq!(world.stats().backlog_messages, 0);
    let letters = read(&mut world, DLQ, Durability::Synced);
    let origin = |it: &(Vec<u8>, _)| {
        Properties::of(&it.0)
            .get("ORIGIN_MESSAGE_ID")
            .unwrap()
            .to_owned()
    };
    assert!(
        letters
            .iter()
            .map(origin)
            .eq(all.iter().map(|it| format!("{it}:-1")))
    );
}

#[test]
fn a_copy_waits_for_room_in_the_backlog_quota_of_its_topic() {
    for excess in ["producer_request_hold", "producer_exception"] {
        let (mut world, c, held) = holding(SubscriptionKind::Shared);
        reject(&mut world, c, held[0]);
        world.topic = world.broker.topics().named(DLQ).unwrap().info().id;
        world.policy_of(&format!(
            r#"{{"backlogQuota":{{"limitSize":1,"policy":"{excess}"}}}}"#
        ));
        reject(&mut world, c, held[1]);
        assert_eq!(world.stats().dead_lettered_messages, 1);
        let reader = world.subscribe("dlq", 1, |_| {}).unwrap();
        world.got.clear();
        world.flow(reader, 10);
        world.ack_all();
        assert_eq!(world.pass_ns(SECOND_NS), 1);
        assert_eq!(world.stats().dead_lettered_messages, 2);
    }
}

#[test]
fn a_topic_takes_no_dead_letters_of_its_own_and_loses_none() {
    let mut world = world(Durability::Memory, 0, 0);
    let mut own = policy(0, 0);
    own.dead_letter.as_mut().unwrap().topic = Some("t".to_owned());
    world.policy(own);
    let c = world.attach(0);
    world.publish(1, 1);
    world.flow(c, 10);
    let position = world.got[0].1;
    reject(&mut world, c, position);
    world.pass_ns(SECOND_NS);
    assert_eq!((world.got.len(), world.stats().backlog_messages), (1, 1));
    world.policy(policy(0, 0));
    world.pass_ns(10 * SECOND_NS);
    assert_eq!(read(&mut world, DLQ, Durability::Memory).len(), 1);
}

#[test]
fn default_dead_letter_topic_name_is_always_valid() {
    let long = "é".repeat(256);
    for (subscription, part) in [("team/a", "team_a"), (&long, &long[..506])] {
        let mut world = world(Durability::Memory, 0, 0);
        let c = world.subscribe(subscription, 0, |_| {}).unwrap();
        world.publish(1, 1);
        world.flow(c, 1);
        let position = world.got[0].1;
        reject(&mut world, c, position);
        assert_eq!(
            read(&mut world, &format!("t-{part}-DLQ"), Durability::Memory).len(),
            1
        );
    }
}
