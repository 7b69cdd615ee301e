//! Slow reads, failed reads and corrupt entries.

use pelton_storage::Durability;

use super::disk::FakeDisk;
use super::explain::{kinds, run_until_durable, whys};
use super::world::{DeadLetterMode, World};
use crate::{
    ConsumerId, DeadLetter, InitialPosition, Policy, Request, SeekKind, Settlement, SkipTo,
    SubscriptionKind, SubscriptionOp, Why,
};

/// The body of entry 10.
const ODD: u64 = 0x5EED_F00D_5EED_F00D;
const KINDS: [SubscriptionKind; 3] = [
    SubscriptionKind::Exclusive,
    SubscriptionKind::Shared,
    SubscriptionKind::KeyShared,
];

/// Creates 100 uncached entries, starting in a sealed segment, and a consumer without permits.
fn cold(kind: SubscriptionKind, change: impl FnOnce(&mut FakeDisk)) -> (World, ConsumerId) {
    let mut world = World::with(Durability::Synced);
    world.attach(0);
    for sequence in (0..10).chain(ODD..ODD + 90) {
        world.sequence = sequence;
        world.publish(1, 1);
        run_until_durable(&mut world);
    }
    change(&mut world.disk);
    let mut world = World::reopen(world.disk, Durability::Synced);
    (world.config.kind, world.config.capped) = (kind, true);
    let c = world.attach(0);
    (world, c)
}

fn damaged(kind: SubscriptionKind) -> (World, ConsumerId) {
    cold(kind, |disk| disk.spoil(&ODD.to_le_bytes()))
}

#[test]
fn failed_read_retries_with_exponential_backoff_and_keeps_order() {
    for kind in KINDS {
        let (mut world, c) = cold(kind, |_| {});
        world.disk.fails_reads = true;
        assert_eq!(world.flow(c, 200), 0);
        for failures in 1..=12 {
            let why = whys(&mut world).remove(0);
            let Why::ReadFailed {
                position: Some(at),
                attempt,
                retry_in_ms,
                ..
            } = why
            else {
                panic!("{kind:?}: {why:?}");
            };
            assert_eq!((at.entry, attempt), (0, failures));
            let wait_ms = (5 << failures).min(10_000);
            assert!(retry_in_ms.abs_diff(wait_ms) <= wait_ms / 20 + 1, "{why}");
            world.pass_ns(retry_in_ms * 1_000_000);
        }
        assert_eq!(
            (world.permits("c0"), world.stats().damaged_entries),
            (200, 0)
        );
        world.disk.fails_reads = false;
        assert_eq!(world.flow(c, 1), 0, "a trigger does not hurry it");
        world.pass_ns(11_000_000_000);
        if !kind.is_single() {
            world.got.sort_by_key(|got| got.1); // each entry has its own retry timer
        }
        assert!(world.got.iter().map(|got| got.1.entry).eq(0..100));
        assert_eq!(kinds(&mut world), ["caught_up"]);
    }
}

#[test]
fn acking_an_unreadable_entry_resumes_dispatch_immediately() {
    let (mut world, c) = cold(SubscriptionKind::Exclusive, |_| {});
    world.disk.fails_reads = true;
    world.flow(c, 5);
    let Why::ReadFailed { position, .. } = whys(&mut world).remove(0) else {
        panic!("no read failed");
    };
    world.disk.fails_reads = false;
    world.ack(c, position.unwrap());
    assert_eq!(world.run_until_idle(), 5);
}

#[test]
fn replay_waits_for_pending_reads_and_read_buffers() {
    let (mut world, c) = cold(SubscriptionKind::Shared, |disk| disk.read_buffers = Some(1));
    assert_eq!(world.flow(c, 200), 100);
    world.disk.holds_reads = true;
    world.nack(c, world.got[0].1);
    world.run_until_idle();
    for (slot, name, entry) in [(1, "same", 0), (2, "other", 50)] {
        let initial = InitialPosition::At(world.got[entry].1);
        let c = world.subscribe(name, slot, |asked| asked.initial = initial);
        world.flow(c.unwrap(), 1);
    }
    let all = world.broker.explain(None, world.now, |_, _| {});
    let firsts: Vec<_> = all.iter().map(|one| &one.reasons[0].why).collect();
    let position = Some(world.got[0].1);
    let awaits = Why::AwaitDisk {
        position,
        age_us: 0,
        reads: 1,
    };
    let (_, limit) = world.broker.log().read_memory();
    let full = Why::ReadMemoryFull {
        in_flight_bytes: limit,
        limit,
    };
    assert_eq!(firsts, [&awaits, &awaits, &full]);
    world.disk.let_go(true);
    assert_eq!(world.run_until_idle(), 3);
}

#[test]
fn a_redelivery_takes_the_buffer_of_a_later_entry_that_waits_for_it() {
    let (mut world, c) = cold(SubscriptionKind::Shared, |disk| disk.read_buffers = Some(1));
    world.policy_of(r#"{"dispatcherReadAheadBytes":0}"#);
    assert_eq!([world.flow(c, 1), world.flow(c, 1)], [1, 1]);
    world.disk.holds_reads = true;
    assert_eq!(world.flow(c, 1), 0);
    world.nack(c, world.got[0].1);
    world.run_until_idle();
    // The only buffer now has entry 2, but entry 0 comes first. No time passes.
    world.disk.let_go(true);
    assert_eq!(world.run_until_idle(), 1);
    assert_eq!(world.flow(c, 1), 1);
    assert!(world.got.iter().map(|got| got.1.entry).eq([0, 1, 0, 2]));
}

#[test]
fn two_subscriptions_at_different_places_share_one_read_buffer() {
    let kind = SubscriptionKind::Shared;
    let (mut world, ahead) = cold(kind, |disk| disk.read_buffers = Some(1));
    let behind = world.subscribe("z", 1, |_| {}).unwrap();
    assert_eq!(world.flow(ahead, 50), 50);
    // Both ask while the disk is busy, and neither may have to wait for a buffer to expire.
    for _ in 0..10 {
        world.disk.holds_reads = true;
        let at_once = world.flow(ahead, 5) + world.flow(behind, 5);
        world.disk.let_go(true);
        assert_eq!(at_once + world.run_until_idle(), 10);
    }
    for (consumer, end) in [(ahead, 100), (behind, 50)] {
        let got = world.got.iter().filter(|got| got.0 == consumer);
        assert!(got.map(|got| got.1.entry).eq(0..end));
    }
}

#[test]
fn a_dead_letter_that_waits_for_a_read_buffer_needs_no_other_event() {
    let (mut world, c) = cold(SubscriptionKind::Shared, |disk| disk.read_buffers = Some(1));
    world.policy(Policy {
        dead_letter: Some(DeadLetter::default()),
        ..Policy::default()
    });
    world.dead_letter_mode = DeadLetterMode::Holds;
    assert_eq!(world.flow(c, 1), 1);
    // The only buffer is taken for entry 1, which nobody uses because the consumer closes.
    world.disk.holds_reads = true;
    assert_eq!(world.flow(c, 1), 0);
    world.send_from(c, Settlement::Reject(world.got[0].1));
    world.close(c);
    world.disk.let_go(true);
    world.run_until_idle();
    assert_eq!(world.letters.len(), 1);
}

#[test]
fn corrupt_entry_is_reported_until_acked_skipped_or_sought_past() {
    for end in ["ack", "skip", "seek"] {
        let (mut world, c) = damaged(SubscriptionKind::Shared);
        world.at_ms(12);
        assert_eq!(world.flow(c, 200), 99);
        let position = world.stats().first_damaged;
        assert_eq!(position.map(|at| at.entry), Some(10));
        let entries = 1;
        assert_eq!(
            world.why().pop(),
            Some((12, Why::Damaged { position, entries }))
        );
        let (topic, subscription) = (world.topic, "s".to_owned());
        match end {
            "ack" => world.ack(c, position.unwrap()),
            "skip" => {
                let to = SkipTo::End;
                world
                    .ask(Request::Subscription(
                        topic,
                        subscription,
                        SubscriptionOp::Skip(to),
                    ))
                    .unwrap();
            }
            _ => {
                let to = InitialPosition::Latest.into();
                world
                    .ask(Request::Subscription(
                        topic,
                        subscription,
                        SubscriptionOp::Seek(to, SeekKind::Plain),
                    ))
                    .unwrap();
            }
        }
        let stats = world.stats();
        assert_eq!(
            (stats.damaged_entries, stats.first_damaged),
            (0, None),
            "{end}"
        );
    }
}

#[test]
fn skip_policy_acks_known_and_new_corrupt_entries() {
    for (kind, permits_before) in KINDS.into_iter().zip([0, 50, 0]) {
        let (mut world, c) = damaged(kind);
        world.flow(c, permits_before);
        world.policy(Policy {
            auto_skip_non_recoverable_data: true,
            ..Policy::default()
        });
        world.flow(c, 200);
        world.ack_all();
        let stats = world.stats();
        assert_eq!((stats.backlog_messages, stats.damaged_entries), (0, 0));
        assert_eq!(
            (stats.acked_messages, stats.damaged_skipped_messages),
            (99, 1)
        );
    }
}
