//! Deliveries straight from the append.

use super::world::World;
use crate::{ConsumerId, Policy};

/// Dispatches, and returns the ordinals that were offered inline.
fn offers(world: &mut World, accept: bool) -> Vec<u64> {
    let mut offered = Vec::new();
    world.broker.dispatch(world.now, |entry| {
        offered.push(entry.ordinal);
        accept
    });
    offered
}

fn caught_up(permits: u32) -> (World, ConsumerId) {
    let mut world = World::new();
    world.config.capped = true;
    let consumer = world.attach(0);
    world.flow(consumer, permits);
    (world, consumer)
}

#[test]
fn an_inline_delivery_is_accounted_like_a_run() {
    let [inline, run] = [true, false].map(|accept| {
        let (mut world, _) = caught_up(4);
        world.publish(1, 5);
        assert_eq!(offers(&mut world, accept), [0]);
        assert_eq!(world.settle(), usize::from(!accept));
        world.publish(1, 1);
        assert!(
            offers(&mut world, accept).is_empty(),
            "the permits are spent"
        );
        assert_eq!(world.settle(), 0);
        world.stats()
    });
    assert_eq!(inline.unacked_messages, 5);
    assert_eq!(format!("{inline:?}"), format!("{run:?}"));
}

#[test]
fn nothing_is_offered_ahead_of_earlier_entries() {
    let (mut world, consumer) = caught_up(100);
    world.publish(2, 1);
    assert_eq!((offers(&mut world, true), world.settle()), (vec![], 2));
    world.nack(consumer, world.got[0].1);
    world.publish(1, 1);
    assert_eq!((offers(&mut world, true), world.settle()), (vec![], 2));
}

#[test]
fn nothing_is_offered_that_is_early_or_paused() {
    let (mut world, _) = caught_up(100);
    world.publish_with(|entry| entry.deliver_at_ms = 1_000_000);
    assert_eq!((offers(&mut world, true), world.settle()), (vec![], 0));

    let (mut world, _) = caught_up(100);
    world.policy(Policy {
        dispatch_paused: true,
        ..Policy::default()
    });
    world.publish(1, 1);
    assert_eq!((offers(&mut world, true), world.settle()), (vec![], 0));
}
