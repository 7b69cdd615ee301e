//! Many delayed and unacked entries with little memory to track them.

use pelton_metrics::Warning;
use pelton_storage::{Durability, Position};

use super::disk::FakeDisk;
use super::retention::limits;
use super::world::World;
use crate::{
    BacklogPolicy, ConsumerId, ConsumerOp, DeliveryOp, MemoryPart, Options, Policy, Publish,
    Request, Settlement, SubscriptionKind, Why,
};

const ENTRIES: u64 = 3_000;
const LIMIT: u64 = 32 << 10;
const FIRST_DUE_MS: u64 = 100_000;
const SECOND_NS: u64 = 1_000_000_000;
/// The size of an index page without times.
const PAGE_BYTES: u64 = 24 << 10;

/// The delivery times are a permutation of the entries, 10 ms apart.
fn due_ms(entry: u64) -> u64 {
    FIRST_DUE_MS + entry * 1_237 % ENTRIES * 10
}

fn delayed(entry: u64, publish: &mut Publish<'_>) {
    (publish.deliver_at_ms, publish.messages) = (due_ms(entry), 1 + entry as u32 % 3);
}

fn at(entry: u64) -> Position {
    Position { ledger: 1, entry }
}

/// Returns a world whose entries are packed, and a consumer of "s" without permits.
fn packed(kind: SubscriptionKind, edit: impl Fn(u64, &mut Publish<'_>)) -> (World, ConsumerId) {
    let mut disk = FakeDisk::default();
    (disk.packs_early, disk.tracking_bytes) = (true, Some(LIMIT));
    let mut world = World::reopen(disk, Durability::Synced);
    (world.config.capped, world.config.kind) = (true, kind);
    let consumer = world.attach(0);
    for entry in 0..ENTRIES {
        world.publish_with(|publish| {
            publish.key_hash = 1 + entry as u32 % 5;
            edit(entry, publish);
        });
    }
    world.run_until_idle();
    (world.pack(), consumer)
}

/// Acks deliveries until there are no more, and returns their entries.
fn consume(world: &mut World) -> Vec<u64> {
    let mut entries = Vec::new();
    while !world.got.is_empty() {
        for (consumer, position, ..) in std::mem::take(&mut world.got) {
            world.ack(consumer, position);
            entries.push(position.entry);
        }
        world.run_until_idle();
    }
    entries
}

/// Also checks that the memory report includes what the explanation counts.
fn is_held(world: &mut World) -> bool {
    let used = world.why().into_iter().find_map(|(_, why)| match why {
        Why::MemoryFull {
            part: MemoryPart::Tracking,
            used_bytes,
            ..
        } => Some(used_bytes),
        _ => None,
    });
    assert!(used <= Some(world.broker.memory_page("").content.tracking));
    used.is_some()
}

#[test]
fn delays_in_random_order_are_on_time_across_a_restart_and_others_pass_them() {
    for kind in [SubscriptionKind::Shared, SubscriptionKind::KeyShared] {
        let (mut world, consumer) = packed(kind, delayed);
        world.flow(consumer, 1 << 20);
        world.publish(1, 1);
        world.pass_ns(SECOND_NS);
        assert_eq!(consume(&mut world), [ENTRIES]);
        let stats = world.stats();
        assert_eq!(
            (stats.delayed_entries, stats.delayed_messages),
            (ENTRIES, 2 * ENTRIES)
        );
        assert!(stats.delayed_index_bytes < LIMIT / 4);
        assert!(world.broker.log().stats().index_bytes < 3 * PAGE_BYTES);
        for step in 0..100 {
            let until_ms = FIRST_DUE_MS + step * 300 + 295;
            world.pass_until_ms(until_ms);
            let times = Vec::from_iter(consume(&mut world).into_iter().map(due_ms));
            assert_eq!(
                times,
                Vec::from_iter((until_ms - 295..until_ms).step_by(10))
            );
            if step == 40 {
                let flush = Request::Consumer(consumer, ConsumerOp::FlushAcks);
                world.ask(flush).unwrap();
                world = world.restart(Options::default());
                let consumer = world.try_attach(0, kind).unwrap();
                world.flow(consumer, 1 << 20);
            }
        }
        let stats = world.stats();
        assert_eq!(
            (
                stats.backlog_messages,
                stats.delayed_messages,
                stats.delayed_index_bytes
            ),
            (0, 0, 0)
        );
    }
}

#[test]
fn due_entries_stay_on_disk_until_there_are_permits_and_keep_their_order() {
    let (mut world, consumer) = packed(SubscriptionKind::Shared, |_, it| {
        it.deliver_at_ms = FIRST_DUE_MS
    });
    world.pass_until_ms(FIRST_DUE_MS);
    assert_eq!(world.stats().replay_entries, 1_024);
    world.publish_with(|it| it.deliver_at_ms = FIRST_DUE_MS);
    world.flow(consumer, 1 << 20);
    assert_eq!(consume(&mut world), Vec::from_iter(0..=ENTRIES));
}

#[test]
fn an_exclusive_consumer_gets_delayed_and_returned_entries_in_order() {
    let (mut world, consumer) = packed(SubscriptionKind::Shared, |entry, it| {
        it.deliver_at_ms = if entry % 100 == 50 { 0 } else { due_ms(entry) };
    });
    assert_eq!(world.flow(consumer, 1 << 20), 30);
    world.close(consumer);
    world.pass_ns(SECOND_NS);
    world.got.clear();
    let consumer = world.try_attach(0, SubscriptionKind::Exclusive).unwrap();
    world.flow(consumer, 1 << 20);
    assert_eq!(consume(&mut world), Vec::from_iter(0..ENTRIES));
}

#[test]
fn delayed_batches_are_counted_after_acks_without_their_page_and_after_a_seek() {
    let (mut world, consumer) = packed(SubscriptionKind::Shared, delayed);
    world.pass_ns(SECOND_NS);
    world.seek_earliest();
    world.pass_ns(SECOND_NS);
    assert_eq!(world.resets[0].0, consumer);
    world.ack(world.resets[0].1, at(1_502));
    world.pass_ns(SECOND_NS);
    let stats = world.stats();
    assert_eq!(stats.delayed_entries, ENTRIES - 1);
    assert_eq!(
        [stats.delayed_messages, stats.backlog_messages],
        [2 * ENTRIES - 3; 2]
    );
}

#[test]
fn a_due_entry_whose_page_cannot_be_read_is_explained_and_retried() {
    let (mut world, consumer) = packed(SubscriptionKind::Shared, delayed);
    world.flow(consumer, 1 << 20);
    world.pass_ns(SECOND_NS);
    world.disk.fails_reads = true;
    assert_eq!(world.pass_until_ms(FIRST_DUE_MS), 0);
    assert!(matches!(world.why()[0].1, Why::ReadFailed { .. }));
    world.disk.fails_reads = false;
    assert_eq!(world.pass_until_ms(FIRST_DUE_MS + 1_000), 101);
}

#[test]
fn deadlines_in_random_order_and_a_ttl_remove_delayed_entries() {
    let (mut world, _) = packed(SubscriptionKind::Shared, |entry, it| {
        (it.deliver_at_ms, it.deadline_ms) = (10 * FIRST_DUE_MS, due_ms(entry));
    });
    world.pass_until_ms(FIRST_DUE_MS + 15_000);
    let stats = world.stats();
    // Sweeps are a second apart.
    assert!(
        (1_390..=1_501).contains(&stats.deadline_dropped_messages),
        "{stats:?}"
    );
    assert_eq!(
        stats.delayed_entries,
        ENTRIES - stats.deadline_dropped_messages
    );
    world.policy(Policy {
        message_ttl_seconds: 1,
        ..Policy::default()
    });
    world.pass_ns(2 * SECOND_NS);
    let stats = world.stats();
    assert_eq!((stats.backlog_entries, stats.delayed_index_bytes), (0, 0));
}

#[test]
fn an_age_quota_finds_delayed_entries_that_it_could_not_remember() {
    let (mut world, _) = packed(SubscriptionKind::Shared, delayed);
    world.policy(limits(-1, 1, BacklogPolicy::ConsumerBacklogEviction));
    world.pass_until_ms(FIRST_DUE_MS + 3_009);
    assert_eq!(world.stats().backlog_entries, ENTRIES - 201);
}

#[test]
fn an_unacked_entry_keeps_its_record_but_not_its_page() {
    let (mut world, consumer) = packed(SubscriptionKind::KeyShared, |entry, it| {
        (it.deliver_at_ms, it.messages) = (if entry % 500 == 0 { 0 } else { FIRST_DUE_MS }, 3);
    });
    assert_eq!(world.flow(consumer, 1 << 20), 6);
    world.pass_ns(SECOND_NS);
    assert!(world.broker.log().stats().index_bytes < PAGE_BYTES);
    world.send_from(consumer, Settlement::ack_part(at(1_500), vec![0b110]));
    world.ack(consumer, at(2_500));
    world.pass_ns(SECOND_NS);
    assert_eq!(
        world.restart(Options::default()).stats().backlog_messages,
        3 * ENTRIES - 4
    );
}

#[test]
fn a_partial_ack_of_an_unread_packed_batch_is_warned_of() {
    let (world, _) = packed(SubscriptionKind::Shared, |_, it| it.messages = 3);
    let mut world = world.restart(Options::default());
    let consumer = world.attach(0);
    for (entry, warnings) in [(1_500, 1), (0, 0)] {
        world.send_from(consumer, Settlement::ack_part(at(entry), vec![0b110]));
        assert_eq!(world.take_warnings(Warning::PartialAckIgnored), warnings);
        world.flow(consumer, 3);
    }
}

#[test]
fn a_held_subscription_redelivers_and_does_not_stop_another() {
    for kind in [
        SubscriptionKind::Shared,
        SubscriptionKind::KeyShared,
        SubscriptionKind::Exclusive,
    ] {
        let (mut world, consumer) = packed(kind, |_, _| {});
        let held = world.flow(consumer, 1 << 20);
        assert!(held < 1_000 && is_held(&mut world), "{held}");
        let unacked = std::mem::take(&mut world.got);
        world.nack(consumer, at(7));
        world.pass_ns(SECOND_NS);
        let again = world.take_entries();
        assert!(again.contains(&(0, 7)) && again.iter().all(|it| it.1 < held as u64));

        let other = world.subscribe("t", 1, |_| {}).unwrap();
        world.flow(other, 1 << 20);
        assert_eq!(consume(&mut world), Vec::from_iter(0..ENTRIES));
        world.got = unacked;
        assert_eq!(consume(&mut world).len() as u64, ENTRIES);
        assert!(!is_held(&mut world));
    }
}

#[test]
fn nacked_entries_that_wait_hold_a_subscription_until_they_are_acked() {
    let (mut world, consumer) = packed(SubscriptionKind::Shared, |_, _| {});
    let (held, mut nacked) = (world.flow(consumer, 1 << 20), 0);
    while !world.got.is_empty() {
        for (_, entry) in world.take_entries() {
            nacked += usize::from(entry % 2 == 0);
            match entry % 2 {
                0 => world.apply(
                    consumer,
                    at(entry),
                    DeliveryOp::NackLater(crate::Delay(1_000)),
                ),
                _ => world.ack(consumer, at(entry)),
            }
        }
        world.run_until_idle();
    }
    assert!(nacked > held / 2 && is_held(&mut world));
    assert_eq!(world.pass_ns(SECOND_NS), nacked);
    consume(&mut world);
    assert_eq!(world.stats().backlog_entries, 0);
}

#[test]
fn the_memory_of_a_deleted_subscription_goes_to_one_that_waits() {
    let (mut world, consumer) = packed(SubscriptionKind::Shared, |_, _| {});
    let reader = world.subscribe("t", 1, |it| it.durable = false).unwrap();
    let alone = world.flow(reader, 1 << 20);
    world.got.clear();
    assert!(world.flow(consumer, 1 << 20) < alone);
    world.close(reader);
    world.pass_ns(SECOND_NS);
    assert_eq!(world.got.len(), alone);
}

#[test]
fn the_table_of_key_hashes_is_allocated_on_first_use_and_reported() {
    let mut world = World::with(Durability::Memory);
    world.config.kind = SubscriptionKind::KeyShared;
    world.attach(1);
    let state = |world: &World| world.broker.memory_page("").content.state;
    let unused = state(&world);
    world.publish_with(|publish| publish.key_hash = 1);
    world.run_until_idle();
    assert!(unused < 16 << 10 && state(&world) > unused + (128 << 10));
}

#[test]
fn packed_entries_are_dropped_once_the_lag_after_their_delivery_time_has_passed() {
    let (mut world, consumer) = packed(SubscriptionKind::Shared, delayed);
    world.close(consumer);
    world.policy(Policy {
        max_delivery_lag_millis: 5_000,
        ..Policy::default()
    });
    // A tenth of the entries becomes due every 3 s. The sweep runs once a second.
    for (after_ms, least, most) in [
        (4_000, 3_000, 3_000),
        (20_000, 1_499, 1_600),
        (37_000, 0, 0),
    ] {
        world.pass_until_ms(FIRST_DUE_MS + after_ms);
        let left = world.stats().backlog_entries;
        assert!((least..=most).contains(&left), "{after_ms} ms: {left}");
    }
}
