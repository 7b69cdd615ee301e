//! Cases from `tests/CASES.md` that the other modules cover only in part.

use pelton_storage::{Durability, Position};

use super::world::World;
use crate::{CapScope, ConsumerId, Policy, Settlement, Why};

fn capped(policy: Policy) -> World {
    let mut world = World::new();
    world.config.capped = true;
    world.policy(policy);
    world
}

fn ack_part(world: &mut World, consumer: ConsumerId, position: Position, still: &[u64]) -> u64 {
    world.send_from(consumer, Settlement::ack_part(position, still.to_vec()));
    world.run_until_idle();
    world.stats().unacked_messages
}

/// Returns the unacked message count of each consumer, by slot.
fn held(world: &mut World) -> Vec<u64> {
    let consumers = world.stats().consumers;
    consumers.iter().map(|c| c.unacked_messages).collect()
}

#[test]
fn ack_unacked_owner_falls_index_by_index() {
    let mut world = World::new();
    let c = world.attach(0);
    world.publish(1, 10);
    world.flow(c, 10);
    let position = world.got[0].1;
    for done in 1..=10 {
        let left = ack_part(&mut world, c, position, &[u64::MAX << done]);
        assert_eq!(left, 10 - done);
    }
    assert_eq!(world.stats().backlog_messages, 0);
}

#[test]
fn ack_unacked_owner_is_the_current_holder() {
    let mut world = World::new();
    let c = [0, 1].map(|slot| world.attach(slot));
    world.publish(1, 5);
    world.flow(c[0], 5);
    let position = world.got[0].1;
    world.nack(c[0], position);
    world.flow(c[1], 5);
    // The first consumer acks part of a batch that the second now holds.
    assert_eq!(ack_part(&mut world, c[0], position, &[!0b110]), 3);
    assert_eq!(held(&mut world), [0, 3]);
    world.nack(c[1], position);
    world.run_until_idle();
    world.close(c[0]);
    assert_eq!(world.flow(c[1], 5), 1);
    assert_eq!(world.parts, [(position, vec![0b11001])]);
    assert_eq!(held(&mut world), [3]);
    world.ack(c[1], position);
    world.run_until_idle();
    assert_eq!((held(&mut world), world.run_until_idle()), (vec![0], 0));
}

#[test]
fn ack_blocked_never_cleared_is_cleared_when_a_holder_leaves() {
    let mut world = capped(Policy {
        max_unacked_messages_per_subscription: 100,
        ..Policy::default()
    });
    let c = [0, 1].map(|slot| world.attach(slot));
    world.publish(200, 1);
    assert_eq!((world.flow(c[0], 60), world.flow(c[1], 40)), (60, 40));
    assert_eq!((world.flow(c[0], 100), world.flow(c[1], 100)), (0, 0));
    let at_cap = |(_, why): &(u64, Why)| {
        matches!(
            why,
            Why::UnackedCap {
                scope: CapScope::Subscription,
                unacked: 100,
                ..
            }
        )
    };
    assert!(world.why().iter().any(at_cap));
    world.got.clear();
    world.close(c[0]);
    // Redeliveries are dispatched first, up to the unacked limit.
    let back: Vec<_> = (0..60).map(|entry| (1, entry)).collect();
    assert_eq!(world.take_entries(), back);
    assert_eq!(held(&mut world), [100]);
}

#[test]
fn ack_set_words_of_one_word_too_many_and_none() {
    let mut world = World::new();
    let c = world.attach(0);
    for messages in [64, 64, 12] {
        world.publish(1, messages);
    }
    world.flow(c, 1_000);
    let [first, second, third] = [0, 1, 2].map(|n| world.got[n].1);
    assert_eq!(ack_part(&mut world, c, first, &[u64::MAX >> 1]), 139);
    assert_eq!(ack_part(&mut world, c, second, &[u64::MAX]), 139);
    assert_eq!(ack_part(&mut world, c, third, &[u64::MAX; 4]), 139);
    assert_eq!(ack_part(&mut world, c, third, &[0; 4]), 127);
    world.send_from(c, Settlement::NackAll);
    assert_eq!(
        world.run_until_idle(),
        2,
        "what is acked whole is never sent with no message"
    );
    assert_eq!(world.parts, [(first, vec![u64::MAX >> 1])]);
}

#[test]
fn credit_double_grant_restart_clears_consumer_state() {
    let mut world = World::with(Durability::Synced);
    let c = world.attach(0);
    world.publish(40, 1);
    world.run_until_idle();
    assert_eq!(world.flow(c, 40), 40);
    let mut world = World::reopen(world.disk, Durability::Synced);
    assert_eq!(world.stats().unacked_messages, 0);
    let c = world.attach(0);
    assert_eq!(world.flow(c, 100), 40);
    assert_eq!(held(&mut world), [40]);
}

#[test]
fn unacked_after_delete_expiry_frees_window_and_replay_set() {
    let mut world = capped(Policy {
        max_unacked_messages_per_consumer: 10,
        message_ttl_seconds: 1,
        ..Policy::default()
    });
    let c = world.attach(0);
    world.publish(10, 1);
    assert_eq!(world.flow(c, 25), 10);
    world.pass_until_ms(2_500);
    assert_eq!(world.stats().unacked_messages, 0);
    world.publish(10, 1);
    assert_eq!(world.run_until_idle(), 10, "with no ack");
    assert_eq!(world.stats().unacked_messages, 10);
    // These entries are queued for redelivery and expire before more permits arrive.
    world.publish(5, 1);
    let five: Vec<Position> = world.got[10..15].iter().map(|got| got.1).collect();
    for position in five {
        world.nack(c, position);
    }
    assert_eq!(world.run_until_idle(), 5);
    let five: Vec<Position> = world.got[20..].iter().map(|got| got.1).collect();
    for position in five {
        world.nack(c, position);
    }
    world.run_until_idle();
    assert_eq!(world.stats().replay_entries, 5);
    world.pass_until_ms(5_500);
    let stats = world.stats();
    assert_eq!((stats.replay_entries, stats.unacked_messages), (0, 0));
    assert_eq!(stats.backlog_messages, 0);
}
