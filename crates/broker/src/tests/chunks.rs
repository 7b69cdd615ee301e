//! Chunked messages on Shared subscriptions.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use pelton_storage::Durability;
use proptest::prelude::*;

use super::world::World;
use crate::{Chunk, ConsumerId};

fn world(consumers: u32) -> (World, Vec<ConsumerId>) {
    let mut world = World::new();
    world.config.capped = true; // a backlog may wait for one consumer while another has permits
    let ids = (0..consumers).map(|slot| world.attach(slot)).collect();
    (world, ids)
}

pub(super) fn publish(world: &mut World, message: u64, id: u32, count: u32) {
    let count = NonZeroU32::new(count).unwrap();
    world.publish_with(|entry| entry.chunk = Some(Chunk { message, id, count }));
}

#[test]
fn chunks_wait_for_the_consumer_of_the_first_one_and_other_entries_pass() {
    let (mut world, c) = world(2);
    (0..4).for_each(|id| publish(&mut world, 7, id, 4));
    world.publish(3, 1);
    world.flow(c[0], 2);
    world.flow(c[1], 100);
    assert_eq!(
        world.take_entries(),
        [(0, 0), (0, 1), (1, 4), (1, 5), (1, 6)]
    );
    assert_eq!(world.stats().replay_entries, 2);
    world.close(c[0]);
    assert_eq!(world.take_entries(), [(1, 0), (1, 1), (1, 2), (1, 3)]);
    assert_eq!(world.stats().replay_entries, 0);
}

#[test]
fn permits_release_deferred_chunks_in_order() {
    let (mut world, c) = world(2);
    (0..5).for_each(|id| publish(&mut world, 7, id, 6));
    world.flow(c[0], 1);
    world.flow(c[1], 100);
    for _ in 0..3 {
        world.flow(c[0], 1);
    }
    // The last chunk arrives while another is deferred.
    publish(&mut world, 7, 5, 6);
    world.settle();
    world.flow(c[0], 100);
    let all = [0, 1, 2, 3, 4, 5].map(|entry| (0, entry));
    assert_eq!(world.take_entries(), all);
}

#[test]
fn chunks_dispatch_normally_once_the_first_is_acked() {
    let (mut world, c) = world(2);
    publish(&mut world, 7, 0, 3);
    world.flow(c[0], 1);
    let first = world.got[0].1;
    world.ack(c[0], first);
    world.settle();
    publish(&mut world, 7, 1, 3);
    world.flow(c[1], 100);
    assert_eq!(world.take_entries(), [(0, 0), (1, 1)]);
}

#[test]
fn acked_deferred_chunks_are_not_delivered() {
    let (mut world, c) = world(2);
    (0..4).for_each(|id| publish(&mut world, 7, id, 4));
    world.flow(c[0], 1);
    world.flow(c[1], 100);
    let mut third = world.got[0].1;
    third.entry += 2;
    world.ack(c[1], third);
    world.settle();
    assert_eq!(world.stats().replay_entries, 2);
    world.flow(c[0], 100);
    assert_eq!(world.take_entries(), [(0, 0), (0, 1), (0, 3)]);
}

#[test]
fn chunks_are_recognized_after_restart() {
    let mut before = World::with(Durability::Synced);
    before.attach(0);
    before.settle();
    (0..4).for_each(|id| publish(&mut before, 7, id, 4));
    before.settle();
    let mut world = World::reopen(before.disk, Durability::Synced);
    world.config.capped = true;
    let c = [0, 1].map(|slot| world.attach(slot));
    world.flow(c[0], 1);
    world.flow(c[1], 100);
    assert_eq!(world.take_entries(), [(0, 0)]);
    world.flow(c[0], 3);
    assert_eq!(world.take_entries(), [(0, 1), (0, 2), (0, 3)]);
}

/// Number of interleaved messages, and chunks per message.
const MESSAGES: u64 = 4;
const CHUNKS: u32 = 3;

proptest! {
    #[test]
    fn a_consumer_gets_a_message_from_its_first_chunk_on_or_not_at_all(
        steps in prop::collection::vec((0u8..8, 0u32..3, 1u32..4), 1..120),
    ) {
        let (mut world, mut c) = world(3);
        // Message and chunk index of each entry.
        let (mut chunks, mut sent) = (Vec::new(), [0u32; MESSAGES as usize]);
        for (what, who, many) in steps {
            match what {
                0..4 => {
                    let lane = (u64::from(what) + u64::from(who)) % MESSAGES;
                    let next = &mut sent[lane as usize];
                    let (message, id) = (lane + MESSAGES * u64::from(*next / CHUNKS), *next % CHUNKS);
                    *next += 1;
                    chunks.push(Some((message, id)));
                    publish(&mut world, message, id, CHUNKS);
                }
                4 => {
                    chunks.push(None);
                    world.publish(1, 1);
                }
                5 | 6 => {
                    world.flow(c[who as usize], many);
                }
                _ => {
                    world.close(c[who as usize]);
                    c[who as usize] = world.attach(who);
                }
            }
        }
        for &id in &c {
            world.flow(id, 1_000);
        }
        // Consumer and next expected chunk of each message.
        let mut of = BTreeMap::new();
        for (consumer, position, ..) in &world.got {
            let Some((message, id)) = chunks[position.entry as usize] else {
                continue;
            };
            let expected = match id {
                0 => (*consumer, 0),
                _ => of[&message],
            };
            prop_assert_eq!(expected, (*consumer, id));
            of.insert(message, (*consumer, id + 1));
        }
        let stats = world.stats();
        prop_assert_eq!(stats.unacked_messages, chunks.len() as u64);
        prop_assert_eq!(stats.replay_entries, 0);
    }
}
