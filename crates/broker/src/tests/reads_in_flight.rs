//! Consumers that join, leave or grant permits while reads are in flight.

use std::collections::{BTreeMap, BTreeSet};

use pelton_storage::{Durability, Position};

use super::world::World;
use crate::fake::Rng;
use crate::{ConsumerId, SubscriptionKind};

/// Creates an uncached backlog of single messages, keyed by `hash`, with no consumers.
pub(super) fn cold(kind: SubscriptionKind, entries: u32, hash: impl Fn(u32) -> u32) -> World {
    let mut world = World::with(Durability::Synced);
    world.config.kind = kind;
    let first = world.attach(0);
    for n in 0..entries {
        world.publish_keyed(hash(n), 1);
    }
    world.run_until_idle();
    world.close(first);
    let hashes = std::mem::take(&mut world.hashes);
    let mut world = World::reopen(world.disk, Durability::Synced);
    world.config.kind = kind;
    // Backlog and permits may coexist while a read is held.
    world.config.capped = true;
    world.hashes = hashes;
    world
}

pub(super) fn numbers(world: &World) -> Vec<u64> {
    world.got.iter().map(|got| got.1.entry).collect()
}

#[test]
fn wake_lost_permits_during_send() {
    let mut world = cold(SubscriptionKind::Shared, 200, |_| 0);
    let c = world.attach(0);
    world.disk.holds_reads = true;
    assert_eq!(world.flow(c, 50), 0, "the read is on its way");
    assert_eq!(world.flow(c, 100), 0);
    world.publish(10, 1);
    world.run_until_idle();
    world.disk.let_go(true);
    world.run_until_idle();
    assert_eq!(numbers(&world), (0..150).collect::<Vec<_>>());
    assert_eq!(world.permits("c0"), 0);
}

#[test]
fn wake_lost_permits_during_send_with_a_replaced_consumer() {
    let mut world = cold(SubscriptionKind::Shared, 200, |_| 0);
    let gone = world.attach(0);
    world.disk.holds_reads = true;
    assert_eq!(world.flow(gone, 50), 0);
    world.close(gone);
    let c = world.attach(1);
    world.flow(c, 100);
    world.disk.let_go(true);
    world.run_until_idle();
    assert!(world.got.iter().all(|got| got.0 == c));
    assert_eq!(numbers(&world), (0..100).collect::<Vec<_>>());
    world.flow(c, 100);
    assert_eq!(numbers(&world), (0..200).collect::<Vec<_>>());
}

/// Deliveries as observed by the consumers.
#[derive(Default)]
struct Seen {
    held: BTreeMap<Position, ConsumerId>,
    acked: BTreeSet<u64>,
    /// Highest delivered entry per key, excluding redeliveries.
    highest: BTreeMap<u32, u64>,
    /// Lowest entry per key that was unacked when its consumer closed.
    back: BTreeMap<u32, u64>,
}

impl Seen {
    fn look(&mut self, world: &mut World, seed: u64) {
        for (consumer, position, ..) in std::mem::take(&mut world.got) {
            let entry = position.entry;
            let key = world.hashes[entry as usize];
            assert!(!self.acked.contains(&entry), "seed {seed}: {entry} again");
            assert_eq!(self.held.insert(position, consumer), None, "seed {seed}");
            for (other, holder) in &self.held {
                let same = world.hashes[other.entry as usize] == key;
                assert!(
                    !same || *holder == consumer,
                    "seed {seed}: key {key} with two, by {entry} and {other:?}"
                );
            }
            let from = self.back.remove(&key);
            let before = self.highest.insert(key, entry);
            let rises = from.map_or(before.is_none_or(|b| entry > b), |from| entry == from);
            assert!(rises, "seed {seed}: key {key}: {entry} after {before:?}");
        }
    }

    fn leave(&mut self, world: &World, who: ConsumerId) {
        let mut lowest: BTreeMap<u32, u64> = BTreeMap::new();
        self.held.retain(|position, holder| {
            if *holder == who {
                let key = world.hashes[position.entry as usize];
                let low = lowest.entry(key).or_insert(position.entry);
                *low = position.entry.min(*low);
            }
            *holder != who
        });
        for (key, low) in lowest {
            let old = self.back.entry(key).or_insert(low);
            *old = low.min(*old);
        }
    }

    fn ack_one(&mut self, world: &mut World, at: usize) {
        if let Some((&position, &holder)) = self.held.iter().nth(at) {
            self.held.remove(&position);
            self.acked.insert(position.entry);
            world.ack(holder, position);
        }
    }
}

#[test]
fn key_join_read_in_flight() {
    for seed in 0..super::volume::volume(20, 200) {
        let mut rng = Rng(seed);
        let mut world = cold(SubscriptionKind::KeyShared, 1_000, |n| 1 + n % 10 * 6_500);
        let mut seen = Seen::default();
        let c1 = world.attach(0);
        // A consumer joins while some entries are unacked and a read is in flight.
        world.flow(c1, 5 + rng.index(60) as u32);
        seen.look(&mut world, seed);
        world.disk.holds_reads = true;
        world.flow(c1, 2_000);
        let mut here = vec![c1, world.attach(1)];
        world.flow(here[1], 2_000);
        world.disk.let_go(true);
        world.run_until_idle();
        seen.look(&mut world, seed);
        let (mut slot, mut acks) = (2, 0);
        while seen.acked.len() < 1_000 {
            if rng.index(40) == 0 {
                world.disk.holds_reads = true;
            }
            if acks == 300 + rng.index(100) && here.len() > 1 {
                let who = here.remove(rng.index(here.len()));
                world.close(who);
                seen.leave(&world, who);
            } else if rng.index(100) == 0 && here.len() < 5 {
                here.push(world.attach(slot));
                world.flow(here[here.len() - 1], 2_000);
                slot += 1;
            } else if !seen.held.is_empty() {
                let at = rng.index(seen.held.len());
                seen.ack_one(&mut world, at);
                acks += 1;
            } else {
                // No delivery is unacked, so only a read can block the remaining entries.
                world.disk.let_go(true);
                world.run_until_idle();
                seen.look(&mut world, seed);
                assert!(!seen.held.is_empty(), "seed {seed}: a stall");
            }
            world.run_until_idle();
            seen.look(&mut world, seed);
        }
        assert_eq!(world.stats().backlog_messages, 0, "seed {seed}");
    }
}

#[test]
fn key_join_order_map() {
    let mut world = cold(SubscriptionKind::KeyShared, 600, |n| 1 + n % 10 * 6_500);
    let mut seen = Seen::default();
    let leaving: Vec<ConsumerId> = (0..3).map(|slot| world.attach(slot)).collect();
    for &who in &leaving {
        world.flow(who, 100);
    }
    seen.look(&mut world, 0);
    while let Some(at) = seen.held.keys().position(|at| at.entry < 100) {
        seen.ack_one(&mut world, at);
    }
    world.run_until_idle();
    world.disk.holds_reads = true;
    for &who in &leaving {
        world.flow(who, 50);
    }
    for &who in &leaving {
        seen.look(&mut world, 0);
        world.close(who);
        seen.leave(&world, who);
    }
    let c4 = world.attach(3);
    world.disk.let_go(true);
    world.run_until_idle();
    let c5 = world.attach(4);
    for who in [c4, c5] {
        world.flow(who, 1_000);
    }
    loop {
        seen.look(&mut world, 0);
        if seen.held.is_empty() {
            break;
        }
        seen.ack_one(&mut world, 0);
        world.run_until_idle();
    }
    assert_eq!(seen.acked.len(), 600);
    assert_eq!(world.stats().backlog_messages, 0);
}

#[test]
fn keyed_backlog_is_read_in_ranges() {
    let mut world = cold(SubscriptionKind::KeyShared, 200, |n| n + 1);
    let c = world.attach(0);
    assert_eq!(world.flow(c, 50), 50);
    let read = world.broker.log().stats();
    assert_eq!((read.reads, read.entries_read), (1, 50));
}
