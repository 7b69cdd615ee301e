//! Read planning, and dispatch around entries whose read fails.

use std::num::NonZeroU32;

use pelton_storage::{Durability, Position};

use super::explain::{kinds, run_until_durable};
use super::reads_in_flight::{cold, numbers};
use super::world::World;
use crate::SubscriptionKind::{self, Exclusive, KeyShared, Shared};
use crate::{Chunk, ConsumerId, DeadLetter, DeadlineAction, InitialPosition, Policy, Publish};

/// Longer than any gap that a read bridges.
static LARGE: [u8; 25_000] = [7; 25_000];
const BAD: [u8; 8] = *b"bad spot";

/// Creates uncached entries that share no page, and a consumer without permits.
fn large(
    kind: SubscriptionKind,
    entries: u32,
    with: impl Fn(u32, &mut Publish<'_>),
) -> (World, ConsumerId) {
    let mut world = World::with(Durability::Synced);
    world.attach(0);
    for n in 0..entries {
        world.publish_with(|entry| {
            entry.body = &LARGE;
            with(n, entry);
        });
        run_until_durable(&mut world);
    }
    let mut world = World::reopen(world.disk, Durability::Synced);
    (world.config.kind, world.config.capped) = (kind, true);
    world.policy_of(r#"{"subscriptionKeySharedUseConsistentHashing":false}"#);
    let c = world.attach(0);
    (world, c)
}

fn position(world: &World, ordinal: u64) -> Position {
    let slot = world.broker.topics()[world.topic].info().slot;
    world.broker.log().position(slot, ordinal).unwrap()
}

fn entries_read(world: &World) -> u64 {
    world.broker.log().stats().entries_read
}

/// Creates uncached entries of a kilobyte, for a log with this many read buffers.
pub(super) fn backlog(entries: u32, buffers: u32, mut hash: impl FnMut(u32) -> u32) -> World {
    let mut world = World::with(Durability::Synced);
    world.attach(0);
    for n in 0..entries {
        let key_hash = hash(n);
        world.publish_with(|it| (it.body, it.key_hash) = (&LARGE[..1_000], key_hash));
        if n % 50 == 0 {
            run_until_durable(&mut world);
        }
    }
    run_until_durable(&mut world);
    world.disk.read_buffers = Some(buffers);
    let mut world = World::reopen(world.disk, Durability::Synced);
    world.config.capped = true;
    world
}

/// Returns a consumer of a subscription of its own, which starts at `ordinal`.
fn reader_at(world: &mut World, number: u32, ordinal: u64) -> ConsumerId {
    let initial = InitialPosition::At(position(world, ordinal));
    (world.subscribe(&format!("r{number}"), number, |it| it.initial = initial)).unwrap()
}

#[test]
fn reads_start_small_and_grow_with_their_use() {
    let mut world = backlog(4_000, 64, |_| 0);
    let (c, slot) = (
        world.attach(0),
        world.broker.topics()[world.topic].info().slot,
    );
    world.disk.holds_reads = true;
    world.flow(c, 10_000);
    assert!(matches!(world.broker.log().reads(slot), (1, 5..=12)));
    let mut most_in_flight = 0;
    while world.got.len() < 4_000 {
        world.disk.let_go_and_hold();
        assert!(world.run_until_idle() > 0);
        most_in_flight = most_in_flight.max(world.broker.log().reads(slot).0);
    }
    let stats = world.broker.log().stats();
    assert!(
        most_in_flight >= 4 && stats.reads < 40,
        "{most_in_flight} {stats:?}"
    );
    assert_eq!(stats.entries_read, 4_000);
}

#[test]
fn idle_consumers_hold_up_no_read() {
    let mut world = backlog(4_000, 2, |_| 0);
    // Each stops within a buffer, and leaves another that was read ahead. No time passes.
    for number in 0..3 {
        let c = reader_at(&mut world, number, u64::from(number) * 1_300);
        assert_eq!(world.flow(c, 900), 900);
    }
}

#[test]
fn subscriptions_take_turns_at_scarce_buffers() {
    const READERS: u32 = 10;
    let mut world = backlog(4_000, 2, |_| 0);
    world.disk.holds_reads = true;
    for number in 0..READERS {
        let c = reader_at(&mut world, number, u64::from(number) * 400);
        world.flow(c, 400);
    }
    for _ in 0..READERS {
        world.disk.let_go_and_hold();
        world.run_until_idle();
    }
    assert!((0..READERS).all(|slot| world.got.iter().any(|it| it.0.slot == slot)));
    world.disk.let_go(true);
    world.run_until_idle();
    assert_eq!(world.got.len(), 4_000);
}

#[test]
fn acked_entries_are_not_read() {
    for kind in [Shared, KeyShared] {
        let (mut world, c) = large(kind, 7, |n, entry| match n {
            3 => entry.deliver_at_ms = 9_000,
            5 => entry.deadline_ms = 1,
            _ => {}
        });
        world.ack(c, position(&world, 1));
        assert_eq!((world.flow(c, 100), entries_read(&world)), (4, 4));
    }
}

#[test]
fn nothing_is_read_beyond_the_unacked_cap() {
    let mut world = cold(Shared, 300, |_| 0);
    world.policy_of(r#"{"maxUnackedMessagesPerConsumer":5}"#);
    let c = world.attach(0);
    assert_eq!((world.flow(c, 1_000), entries_read(&world)), (5, 5));
}

#[test]
fn single_permits_share_the_reads_of_a_backlog() {
    for (policy, reads) in [("{}", 2), (r#"{"dispatcherReadAheadBytes":0}"#, 300)] {
        for kind in [Exclusive, Shared, KeyShared] {
            let mut world = cold(kind, 300, |n| n);
            world.policy_of(policy);
            let c = world.attach(0);
            for ordinal in 0..300 {
                assert_eq!(world.flow(c, 1), 1);
                world.ack(c, position(&world, ordinal));
            }
            let stats = world.broker.log().stats();
            assert_eq!((stats.reads, stats.entries_read), (reads, 300), "{kind:?}");
        }
    }
}

/// Makes dead letters of the entries that miss a deadline of 9 s. Returns their number, and the reads
/// and the entries that were read for them.
fn dead_letter_late_entries(mut world: World) -> (u64, u64, u64) {
    world.policy(Policy {
        dead_letter: Some(DeadLetter::default()),
        deadline_action: DeadlineAction::DeadLetter,
        ..Policy::default()
    });
    world.pass_until_ms(10_000);
    let log = world.broker.log().stats();
    let letters = world.stats().dead_lettered_messages;
    (letters, log.reads, log.entries_read)
}

#[test]
fn dead_letters_from_a_backlog_on_disk_are_read_in_ranges() {
    let mut world = World::with(Durability::Synced);
    world.attach(0);
    for _ in 0..200 {
        (0..100).for_each(|_| world.publish_with(|entry| entry.deadline_ms = 9_000));
        run_until_durable(&mut world);
    }
    let mut world = World::reopen(world.disk, Durability::Synced);
    world.config.capped = true;
    world.attach(0);
    let (letters, reads, entries) = dead_letter_late_entries(world);
    assert_eq!((letters, entries), (20_000, 20_000));
    assert!(reads <= 40, "{reads} reads");
}

#[test]
fn the_entries_between_distant_dead_letters_are_not_read() {
    let (world, _) = large(Shared, 9, |n, entry| {
        entry.deadline_ms = if n % 4 == 0 { 9_000 } else { 0 };
    });
    assert_eq!(dead_letter_late_entries(world), (3, 3, 3));
}

#[test]
fn a_continued_read_ends_at_64_kib_or_before_a_batch() {
    let (mut world, c) = large(Shared, 9, |n, entry| entry.messages = 1 + u32::from(n == 6));
    let read = [(); 6].map(|()| {
        assert_eq!(world.flow(c, 1), 1);
        entries_read(&world)
    });
    assert_eq!(read, [1, 4, 4, 4, 6, 6]);
}

#[test]
fn keys_of_a_consumer_without_permits_are_not_read() {
    let (mut world, c) = large(KeyShared, 8, |n, entry| {
        entry.key_hash = 60_000 - n % 2 * 50_000
    });
    world.attach(1);
    assert_eq!((world.flow(c, 100), entries_read(&world)), (4, 4));
}

#[test]
fn draining_keys_are_not_read() {
    let (mut world, c) = large(KeyShared, 8, |n, entry| entry.key_hash = 1 + n % 2);
    world.flow(c, 1);
    let successor = world.attach(1);
    assert_eq!(
        (world.flow(successor, 100), entries_read(&world)),
        (4, 1 + 4)
    );
}

#[test]
fn small_holes_cost_neither_permits_nor_reads_of_their_own() {
    let mut world = cold(Shared, 200, |_| 0);
    let c = world.attach(0);
    for ordinal in (1..200).step_by(2) {
        world.ack(c, position(&world, ordinal));
    }
    assert_eq!(
        (world.flow(c, 50), world.broker.log().stats().reads),
        (50, 1)
    );
}

#[test]
fn scattered_replay_is_read_eight_ranges_at_a_time() {
    let (mut world, c) = large(Shared, 20, |n, entry| {
        entry.deliver_at_ms = 10 + u64::from(n % 2) * 9_000;
    });
    world.flow(c, 100);
    world.disk.holds_reads = true;
    world.pass_until_ms(20);
    assert_eq!(world.broker.log().stats().reads_in_flight, 8);
    world.disk.let_go(true);
    world.run_until_idle();
    assert!(numbers(&world).into_iter().eq((0..20).step_by(2)));
    assert_eq!(entries_read(&world), 10);
}

/// Six entries of two keys, of which entry 1 cannot be read; it may be the first of three chunks.
fn one_bad(kind: SubscriptionKind, chunked: bool) -> (World, ConsumerId) {
    let (mut world, c) = large(kind, 6, |n, entry| {
        entry.key_hash = 1 + n % 2;
        if n == 1 {
            entry.body = &BAD;
        }
        if chunked && n % 2 == 1 {
            let (message, id, count) = (7, n / 2, NonZeroU32::new(3).unwrap());
            entry.chunk = Some(Chunk { message, id, count });
        }
    });
    world.disk.bad_bytes = Some(BAD);
    world.flow(c, 100);
    (world, c)
}

#[test]
fn unreadable_entry_blocks_only_entries_ordered_after_it() {
    for (kind, chunked, passing, order) in [
        (Exclusive, false, 1, [0, 1, 2, 3, 4, 5]),
        (Shared, false, 5, [0, 2, 3, 4, 5, 1]),
        (Shared, true, 3, [0, 2, 4, 1, 3, 5]),
        (KeyShared, false, 3, [0, 2, 4, 1, 3, 5]),
    ] {
        let (mut world, _) = one_bad(kind, chunked);
        assert_eq!(numbers(&world), order[..passing], "{kind:?}");
        assert_eq!(world.pass_ns(1_000_000_000), 0);
        assert_eq!(kinds(&mut world), ["read_failed"]);
        world.disk.bad_bytes = None;
        world.pass_ns(2_000_000_000);
        assert_eq!(numbers(&world), order, "{kind:?}");
        assert!(world.got.iter().all(|got| got.3 == 0));
    }
}

#[test]
fn acking_an_unreadable_entry_unblocks_its_successors() {
    for kind in [Shared, KeyShared] {
        let (mut world, c) = one_bad(kind, true);
        assert_eq!(world.stats().replay_entries, 3);
        world.ack(c, position(&world, 1));
        assert_eq!(world.run_until_idle(), 2);
        assert_eq!(kinds(&mut world), ["caught_up"]);
    }
}

#[test]
fn an_exclusive_successor_does_not_pass_a_bad_position() {
    let (mut world, c) = one_bad(Shared, false);
    world.close(c);
    let c = world.try_attach(1, Exclusive).unwrap();
    assert_eq!(world.flow(c, 100), 1);
}

#[test]
fn failing_disk_does_not_trigger_reads_of_the_whole_backlog() {
    let mut world = cold(Shared, 1_000, |_| 0);
    world.disk.fails_reads = true;
    let c = world.attach(0);
    world.flow(c, 1_000);
    assert_eq!(world.stats().replay_entries, 128);
    world.disk.fails_reads = false;
    assert_eq!(world.pass_ns(11_000_000), 1_000);
}

#[test]
fn read_retry_due_during_migration_still_runs() {
    let (mut world, _) = one_bad(Shared, false);
    let carried = world.broker.release_topic("t").unwrap();
    world.pass_ns(1_000_000_000);
    world.disk.bad_bytes = None;
    world.broker.adopt(*carried, world.now);
    assert_eq!(world.run_until_idle(), 1);
}
