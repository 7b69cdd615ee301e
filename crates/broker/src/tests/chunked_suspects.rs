//! Chunked messages in the search after a crash.

use std::num::NonZeroU32;

use pelton_storage::Durability::Synced;

use super::world::World;
use crate::SubscriptionKind::{self, Exclusive, KeyShared, Shared};
use crate::api::SuspectJob;
use crate::isolation::Isolation;
use crate::{AttemptLimit, Chunk, ConsumerId};

const SECOND_NS: u64 = 1_000_000_000;

/// Publishes a chunk of a message that has two, and the key 1.
fn publish(world: &mut World, message: u64, id: u32) {
    let count = NonZeroU32::new(2).unwrap();
    world.publish_with(|it| (it.chunk, it.key_hash) = (Some(Chunk { message, id, count }), 1));
}

fn attach(world: &mut World, kind: SubscriptionKind) -> ConsumerId {
    world.config.capped = true;
    let consumer = world.subscribe("s", 0, |it| {
        (it.kind, it.is_embedded, it.attempts) = (kind, true, AttemptLimit::Own(2));
    });
    let consumer = consumer.unwrap();
    world.flow(consumer, 100);
    consumer
}

/// Returns an engine that has crashed twice while it delivered these chunks, and has no consumer yet.
fn with_suspects(kind: SubscriptionKind, chunks: &[(u64, u32)]) -> World {
    let mut world = World::with(Synced);
    chunks.iter().for_each(|it| publish(&mut world, it.0, it.1));
    for _ in 0..2 {
        attach(&mut world, kind);
        assert_eq!(world.got.len(), chunks.len());
        world = World::reopen(world.disk, Synced);
    }
    world
}

fn ordinals(world: &World) -> Vec<u64> {
    let ordinal = |it: &(ConsumerId, _, _, _)| world.delivery(it.0, it.1).ordinal;
    world.got.iter().map(ordinal).collect()
}

#[test]
fn other_entries_pass_a_chunked_suspect_unless_they_must_follow_it() {
    for (kind, passing, rest) in [
        (Shared, &[2, 3][..], &[0, 1][..]),
        (KeyShared, &[2], &[0, 1, 3]),
        (Exclusive, &[], &[0, 1, 2, 3]),
    ] {
        let (mut world, isolation) = (with_suspects(kind, &[(7, 0), (7, 1)]), Isolation::default());
        world.broker.share_isolation(isolation.clone());
        let other = isolation.try_take(SuspectJob::default);
        world.publish_keyed(2, 1);
        world.publish_keyed(1, 1);
        attach(&mut world, kind);
        world.pass_ns(SECOND_NS / 10);
        assert_eq!(ordinals(&world), passing, "{kind:?}");
        world.got.clear();
        drop(other);
        world.pass_ns(SECOND_NS / 10);
        assert_eq!(ordinals(&world), rest, "{kind:?}");
        assert!(isolation.is_taken());
        world.ack_all();
        assert!(!isolation.is_taken());
    }
}

#[test]
fn of_two_interleaved_messages_only_the_one_that_crashes_becomes_a_dead_letter() {
    let nested = [(7, 0), (8, 0), (8, 1), (7, 1)];
    let crossed = [(7, 0), (8, 0), (7, 1), (8, 1)];
    for kind in [Shared, KeyShared, Exclusive] {
        for (chunks, killer) in [(nested, 7), (nested, 8), (crossed, 7), (crossed, 8)] {
            let (mut world, mut crashes, mut done) = (with_suspects(kind, &chunks), 2, Vec::new());
            attach(&mut world, kind);
            for _ in 0..20 {
                world.pass_ns(SECOND_NS / 100);
                let got = Vec::from_iter(ordinals(&world).iter().map(|&it| chunks[it as usize]));
                let mut whole = got.iter().filter(|it| it.1 == 1 && !done.contains(&it.0));
                let Some(&(message, _)) = whole.next() else {
                    continue;
                };
                assert_eq!(whole.next(), None, "two suspects run together");
                if message == killer {
                    (world, crashes) = (World::reopen(world.disk, Synced), crashes + 1);
                    attach(&mut world, kind);
                    continue;
                }
                done.push(message);
                for (chunk, (consumer, position, ..)) in got.iter().zip(world.got.clone()) {
                    if chunk.0 == message {
                        world.ack(consumer, position);
                    }
                }
            }
            // A crash that counts against the last chunk is lost if the next trial begins at the first.
            let most = if kind == Shared { 4 } else { 5 };
            let outcome = (done.len(), world.stats().backlog_messages);
            assert!(
                outcome == (1, 0) && (4..=most).contains(&crashes),
                "{kind:?}, {chunks:?}, {killer}: {outcome:?} after {crashes} crashes"
            );
        }
    }
}
