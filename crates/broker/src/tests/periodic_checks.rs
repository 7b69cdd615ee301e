//! Periodic checks: the ack range limit, the engine-wide unacked limit and the watchdog.

use pelton_flow::{Grant, Messages};
use pelton_storage::Durability;

use super::engine_rate::carry_news;
use super::explain::{run_until_durable, whys};
use super::world::World;
use crate::{
    CapScope, ConsumerId, ConsumerOp, Event, Faults, Options, Policy, Request, Settlement,
    SubscriptionKind, Why,
};

const SECOND_NS: u64 = 1_000_000_000;

/// Runs the watchdog, advances one second and returns the number of deliveries.
fn run_watchdog(world: &mut World) -> usize {
    world.broker.run_watchdog(world.now);
    world.pass_ns(SECOND_NS)
}

/// Acks every second one of six entries, which reaches the ack range limit.
fn with_holes(durability: Durability) -> (World, ConsumerId) {
    let mut world = World::with(durability);
    world.config.capped = true;
    world.policy(Policy {
        managed_ledger_max_unacked_ranges_to_persist: 3,
        ..Policy::default()
    });
    let consumer = world.attach(0);
    world.publish(6, 1);
    run_until_durable(&mut world);
    world.flow(consumer, 100);
    for at in [1, 3, 5] {
        world.ack(consumer, world.got[at].1);
    }
    world
        .ask(Request::Consumer(consumer, ConsumerOp::FlushAcks))
        .unwrap();
    run_watchdog(&mut world);
    (world, consumer)
}

#[test]
fn ack_range_limit_blocks_new_entries_but_not_replay() {
    let (mut world, c) = with_holes(Durability::Memory);
    world.publish(4, 1);
    assert_eq!(world.run_until_idle(), 0);
    assert_eq!(
        whys(&mut world),
        [Why::AckRangesFull {
            ranges: 3,
            limit: 3
        }]
    );
    world.nack(c, world.got[2].1);
    assert_eq!(world.run_until_idle(), 1);
    world.close(c);
    let c = world.attach(1);
    assert_eq!(world.flow(c, 100), 3);
    world.ack(c, world.got[2].1);
    assert_eq!(world.run_until_idle(), 4);
}

#[test]
fn after_a_restart_the_cap_of_ack_ranges_does_not_keep_the_holes_back() {
    let (world, _) = with_holes(Durability::Synced);
    let mut world = World::reopen(world.disk, Durability::Synced);
    let c = world.attach(0);
    run_watchdog(&mut world);
    assert_eq!((world.stats().ack_ranges, world.flow(c, 100)), (3, 3));
}

#[test]
fn partly_acked_batches_count_as_ack_ranges_and_are_not_kept_back_after_a_restart() {
    let mut world = World::with(Durability::Synced);
    world.config.capped = true;
    world.policy(Policy {
        managed_ledger_max_unacked_ranges_to_persist: 3,
        ..Policy::default()
    });
    let consumer = world.attach(0);
    world.publish(4, 2);
    run_until_durable(&mut world);
    world.flow(consumer, 100);
    for (at, still) in [(1, 0b00), (2, 0b10), (3, 0b10)] {
        let (position, still) = (world.got[at].1, &[still]);
        world.send_from(consumer, Settlement::ack_part(position, still.to_vec()));
    }
    world
        .ask(Request::Consumer(consumer, ConsumerOp::FlushAcks))
        .unwrap();
    run_watchdog(&mut world);
    world.publish(1, 1);
    run_until_durable(&mut world);
    let (ranges, limit) = (3, 3);
    assert_eq!(whys(&mut world), [Why::AckRangesFull { ranges, limit }]);

    let mut world = World::reopen(world.disk, Durability::Synced);
    world.config.capped = true;
    let consumer = world.attach(0);
    for (permits, entries) in [(2, 1), (2, 2), (100, 0)] {
        run_watchdog(&mut world);
        assert_eq!(world.flow(consumer, permits), entries);
    }
    world.ack(consumer, world.got[1].1);
    assert_eq!(world.run_until_idle(), 1);
}

#[test]
fn migration_does_not_change_the_engine_unacked_block() {
    // Either shard may count first after the migration.
    for (unacked, first) in [(100, 0), (100, 1), (60, 0), (60, 1)] {
        let mut worlds = [0, 1].map(|shard| {
            let mut world = World::in_memory(Options {
                shard,
                shards: 2,
                max_unacked_messages: 100,
                ..Options::default()
            });
            world.config.capped = true;
            world
        });
        let count = |worlds: &mut [World; 2]| {
            for shard in [first, 1 - first] {
                run_watchdog(&mut worlds[shard]);
                carry_news(worlds);
            }
        };
        let c = worlds[0].attach(0);
        worlds[0].publish(unacked, 1);
        worlds[0].flow(c, 1_000);
        count(&mut worlds);
        let [from, to] = &mut worlds;
        from.ack(c, from.got[0].1);
        from.run_until_idle();
        to.broker.release_topic("t").unwrap();
        let carried = from.broker.release_topic("t").unwrap();
        to.topic = to.broker.adopt(*carried, to.now);
        to.got = std::mem::take(&mut from.got);
        count(&mut worlds);
        worlds[1].publish(1, 1);
        assert_eq!(
            worlds[1].run_until_idle() == 0,
            unacked == 100,
            "{unacked} {first}"
        );
        // Acks on the new shard count against what was handed over on the old one.
        for at in 0..55 {
            worlds[1].ack(c, worlds[1].got[at].1);
        }
        count(&mut worlds);
        assert_eq!(worlds[1].got.len(), unacked + 1);
    }
}

#[test]
fn engine_unacked_limit_blocks_large_subscriptions_until_below_half() {
    let mut worlds = [(0, 45), (1, 45), (2, 10)].map(|(shard, entries)| {
        let mut world = World::in_memory(Options {
            shard,
            shards: 3,
            max_unacked_messages: 100,
            ..Options::default()
        });
        world.config.capped = true;
        let c = world.attach(0);
        world.publish(entries, 1);
        world.flow(c, 1_000);
        world
    });
    // Advances one second, then reports which subscriptions receive a new entry.
    let goes_on = |worlds: &mut [World; 3]| {
        for from in 0..3 {
            run_watchdog(&mut worlds[from as usize]);
            for (to, message) in std::mem::take(&mut worlds[from as usize].limit_messages) {
                worlds[to as usize].send(Event::Limit { from, message });
            }
        }
        worlds.each_mut().map(|world| {
            world.publish(1, 1);
            world.run_until_idle() > 0
        })
    };
    assert_eq!(goes_on(&mut worlds), [false, false, true]);
    let cap = Why::UnackedCap {
        scope: CapScope::Broker,
        unacked: 100,
        limit: 100,
        resume_at: 49,
    };
    assert_eq!(whys(&mut worlds[0]), [cap]);
    worlds[1].ack_all();
    assert_eq!(goes_on(&mut worlds), [false, true, true], "56 are left");
    worlds[2].ack_all();
    assert_eq!(goes_on(&mut worlds), [true; 3], "47 are left");
    worlds[0].pass_ns(3 * SECOND_NS);
    assert_eq!(worlds[0].broker.next_deadline(), None, "it sleeps");
}

#[test]
fn a_hold_ends_if_the_engine_unacked_limit_is_removed_while_its_topic_moves() {
    let mut world = World::in_memory(Options {
        max_unacked_messages: 10,
        ..Options::default()
    });
    world.config.capped = true;
    let c = world.attach(0);
    world.publish(10, 1);
    world.flow(c, 1_000);
    world.pass_ns(SECOND_NS);
    world.publish(1, 1);
    assert_eq!(world.run_until_idle(), 0);
    // The next broker has no limit.
    world.carry();
    assert_eq!(world.pass_ns(2 * SECOND_NS), 1);
}

#[test]
fn the_watchdog_wakes_and_counts_a_subscription_whose_doorbell_was_lost_and_no_other() {
    use SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        for enabled in [true, false] {
            let mut world = World::new();
            (world.config.kind, world.config.capped) = (kind, true);
            world.policy(Policy {
                unblock_stuck_subscription_enabled: enabled,
                ..Policy::default()
            });
            let c = world.attach(0);
            world.publish(3, 1);
            world.pass_ns(5 * SECOND_NS);
            world.broker.run_watchdog(world.now);
            assert_eq!(world.broker.next_deadline(), None, "it has a reason");
            assert_eq!(world.granters.get_mut(&c).unwrap().grant(5), Grant::Ring);
            assert_eq!(world.pass_ns(60 * SECOND_NS), 0, "ticks hide nothing");
            assert_eq!(world.broker.unexplained().as_deref(), Some("t/s"));
            assert_eq!(run_watchdog(&mut world), if enabled { 3 } else { 0 });
            assert_eq!(world.broker.take_faults().rescues, u64::from(enabled));
            assert_eq!(world.broker.next_deadline(), None);
        }
    }
}

#[test]
fn a_doorbell_that_is_only_late_is_no_rescue() {
    let mut world = World::new();
    let consumer = world.attach(0);
    world.publish(3, 1);
    world.pass_ns(SECOND_NS);
    let _ring = world.granters.get_mut(&consumer).unwrap().grant(1);
    world.broker.run_watchdog(world.now);
    world.send(Event::Granted { consumer });
    assert_eq!(world.pass_ns(2 * SECOND_NS), 1);
    assert_eq!(world.broker.take_faults(), Faults::default());
}

#[test]
fn permits_that_do_not_add_up_are_counted_once() {
    let mut world = World::new();
    world.publish(3, 10);
    for stolen in [0, 1, 0] {
        let c = world.attach(0);
        world.flow(c, 15);
        let consumer = world.broker.first_consumer();
        consumer.spend(Messages(stolen), 0, 0);
        world.close(c);
        assert_eq!(world.broker.take_faults().permit_violations, stolen);
    }
}

#[test]
fn deliveries_just_before_sleep_are_counted() {
    let mut world = World::in_memory(Options {
        shards: 2,
        max_unacked_messages: 100,
        ..Options::default()
    });
    let c = world.attach(0);
    run_watchdog(&mut world);
    world.publish(7, 1);
    world.flow(c, 7);
    world.pass_ns(SECOND_NS);
    assert!(matches!(
        world.limit_messages[..],
        [(1, crate::LimitMessage::Unacked(7))]
    ));
}
