//! Chunked messages on Shared subscriptions.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use pelton_metrics::Warning;
use pelton_storage::{Durability, Position};
use proptest::prelude::*;

use super::world::{DeadLetterMode, World};
use crate::{
    Chunk, ConsumerId, DeliveryOp, Event, Options, Request, Settlement, SubscriptionKind, TopicOp,
    Why,
};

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
    world.run_until_idle();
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
    world.run_until_idle();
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
    world.run_until_idle();
    assert_eq!(world.stats().replay_entries, 2);
    world.flow(c[0], 100);
    assert_eq!(world.take_entries(), [(0, 0), (0, 1), (0, 3)]);
}

#[test]
fn chunks_are_recognized_after_restart() {
    let mut before = World::with(Durability::Synced);
    before.attach(0);
    before.run_until_idle();
    (0..4).for_each(|id| publish(&mut before, 7, id, 4));
    before.run_until_idle();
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

/// The properties of the chunks that the world has sent as dead letters.
fn letters(world: &World) -> Vec<Chunk> {
    let chunks = world.letters.iter().flat_map(|it| &it.1.all);
    let chunks = chunks.map(|it| Chunk::read(&it.properties));
    chunks.flatten().collect()
}

/// Confirms the dead letters in flight one by one, and returns their chunk ids.
fn confirm_letters(world: &mut World) -> Vec<u32> {
    let mut ids = Vec::new();
    while let Some(chunk) = letters(world).first() {
        ids.push(chunk.id);
        let (token, _) = world.letters.remove(0);
        let stored = Ok(1);
        world.send(Event::DeadLettered { token, stored });
        world.run_until_idle();
    }
    ids
}

fn with_dead_letters(mut world: World, more: &str) -> (World, ConsumerId) {
    world.config.capped = true;
    world.dead_letter_mode = DeadLetterMode::Holds;
    let consumer = world.attach(0);
    world.policy_of(&format!(r#"{{"deadLetter":{{}}{more}}}"#));
    (world, consumer)
}

fn reject(world: &mut World, index: usize) {
    let (consumer, position, ..) = world.got[index];
    world.send_from(consumer, Settlement::Reject(position));
    world.run_until_idle();
}

#[test]
fn no_chunk_is_acked_until_all_copies_are_stored() {
    let (mut world, c) = with_dead_letters(World::with(Durability::Synced), "");
    (0..3).for_each(|id| publish(&mut world, 7, id, 3));
    world.flow(c, 10);
    reject(&mut world, 1);
    for stored in [Ok(1), Ok(1), Err("no room".to_owned())] {
        let (token, _) = world.letters.remove(0);
        world.send(Event::DeadLettered { token, stored });
        world.run_until_idle();
    }
    world.pass_ns(1_000_000_000);
    assert_eq!(world.stats().backlog_messages, 3);
    let first = letters(&world)[0];

    let mut after = World::reopen(world.disk, Durability::Synced);
    after.at_ms(5_000);
    let (mut world, c) = with_dead_letters(after, "");
    // The rejection was stored, so the message is copied again without another delivery.
    assert_eq!(world.flow(c, 10), 0);
    assert!(![7, first.message].contains(&letters(&world)[0].message));
    assert_eq!(confirm_letters(&mut world), [0, 1, 2]);
    assert_eq!(world.stats().backlog_messages, 0);
}

#[test]
fn a_rejected_message_is_copied_whole_after_a_restart_without_the_policy() {
    for rejected in 0..3 {
        let (mut world, c) = with_dead_letters(World::with(Durability::Synced), "");
        (0..3).for_each(|id| publish(&mut world, 7, id, 3));
        world.flow(c, 10);
        reject(&mut world, rejected);
        world.policy_of("{}");
        world.pass_ns(1_000_000_000);

        world = World::reopen(world.disk, Durability::Synced);
        world.at_ms(5_000);
        (world.config.capped, world.dead_letter_mode) = (true, DeadLetterMode::Holds);
        let c = world.attach(0);
        assert_eq!(world.flow(c, 10), 0);
        assert_eq!(confirm_letters(&mut world), [0, 1, 2]);
        assert_eq!(world.stats().backlog_messages, 0);
    }
}

#[test]
fn a_dead_letter_waits_for_its_chunks_until_they_are_abandoned() {
    let (mut world, c) = with_dead_letters(World::new(), "");
    (0..2).for_each(|id| publish(&mut world, 7, id, 3));
    world.flow(c, 1);
    reject(&mut world, 0);
    // Its second chunk is unread, so it may still be completed.
    world.pass_until_ms(3_600_000);
    assert_eq!(letters(&world), []);
    let is_blocked = |it: &(u64, Why)| matches!(it.1, Why::DeadLetterBlocked { .. });
    assert!(world.why().iter().any(is_blocked));
    assert_eq!(world.flow(c, 10), 0);
    assert_eq!(confirm_letters(&mut world), [0, 1]);

    publish(&mut world, 8, 0, 2);
    world.run_until_idle();
    reject(&mut world, 1);
    world.pass_until_ms(4_190_000);
    assert_eq!(letters(&world), []);
    world.pass_until_ms(4_220_000);
    assert_eq!(confirm_letters(&mut world), [0]);
    assert_eq!(world.stats().backlog_messages, 0);
}

#[test]
fn an_incomplete_message_at_the_end_of_a_terminated_topic_is_warned_of() {
    for kind in [SubscriptionKind::Exclusive, SubscriptionKind::Shared] {
        for (stored, read_early) in [(2, 0), (2, 2), (3, 0), (3, 2)] {
            let (mut world, _) = world(0);
            world.config.kind = kind;
            let consumer = world.attach(0);
            (0..stored).for_each(|id| publish(&mut world, 7, id, 3));
            world.flow(consumer, read_early);
            assert_eq!(world.take_warnings(Warning::ChunksMissing), 0);
            world
                .ask(Request::Topic(world.topic, TopicOp::Terminate))
                .unwrap();
            for _ in 0..3 {
                world.flow(consumer, 1);
            }
            assert_eq!(world.take_warnings(Warning::ChunksMissing) > 0, stored < 3);
        }
    }
}

#[test]
fn a_late_chunk_takes_the_delivered_ones_to_the_dead_letter_topic() {
    let policy = r#","deadlineAction":"deadLetter","maxDeliveryLagMillis":50"#;
    let (mut world, c) = with_dead_letters(World::new(), policy);
    (0..3).for_each(|id| publish(&mut world, 7, id, 3));
    world.flow(c, 1);
    world.pass_until_ms(5_000);
    assert_eq!(confirm_letters(&mut world), [0, 1, 2]);
    assert_eq!(world.stats().backlog_messages, 0);
}

#[test]
fn no_chunk_overtakes_the_backoff_of_an_earlier_one() {
    let (mut world, c) = world(1);
    publish(&mut world, 7, 0, 2);
    world.flow(c[0], 10);
    let (consumer, position, ..) = world.got.remove(0);
    world.apply(consumer, position, DeliveryOp::NackLater(crate::Delay(1)));
    publish(&mut world, 7, 1, 2);
    assert_eq!(world.run_until_idle(), 0);
    world.pass_ns(1_000_000);
    let got = world.got.iter().map(|it| (it.1.entry, it.3));
    assert_eq!(Vec::from_iter(got), [(0, 1), (1, 1)]);
}

#[test]
fn incomplete_messages_count_towards_the_limit_once_there_are_many() {
    let (mut world, c) = world(1);
    world.policy_of(r#"{"maxUnackedMessagesPerConsumer":3}"#);
    (0..100).for_each(|message| publish(&mut world, message, 0, 2));
    assert_eq!(world.flow(c[0], 1_000), 32 + 3);
}

#[test]
fn the_engine_limit_does_not_hold_a_subscription_for_an_incomplete_message() {
    let mut world = World::in_memory(Options {
        max_unacked_messages: 2,
        ..Options::default()
    });
    let c = world.attach(0);
    world.flow(c, 100);
    for id in 0..5 {
        publish(&mut world, 7, id, 5);
        assert_eq!(world.pass_ns(3_000_000_000), 1);
    }
}

#[test]
fn acks_between_chunks_do_not_fill_the_limit_on_ack_ranges() {
    for kind in [SubscriptionKind::Exclusive, SubscriptionKind::Shared] {
        let mut world = World::new();
        let c = world.try_attach(0, kind).unwrap();
        world.policy_of(r#"{"managedLedgerMaxUnackedRangesToPersist":2}"#);
        world.flow(c, 100);
        for id in 0..5 {
            publish(&mut world, 7, id, 6);
            world.publish(1, 1);
            assert_eq!(world.pass_ns(3_000_000_000), 2);
            world.ack(c, world.got.last().unwrap().1);
            world.run_until_idle();
            world.broker.run_watchdog(world.now);
        }
    }
}

/// Clients that reassemble messages, and settle only whole ones.
#[derive(Default)]
struct Clients {
    /// The message and chunk id of each entry.
    entries: Vec<(u64, u32)>,
    partial: BTreeMap<(ConsumerId, u64), Vec<Position>>,
    whole: Vec<(ConsumerId, u64, Vec<Position>)>,
}

impl Clients {
    fn receive(&mut self, world: &mut World) {
        for (consumer, position, ..) in std::mem::take(&mut world.got) {
            let (message, id) = self.entries[position.entry as usize];
            let chunks = self.partial.entry((consumer, message)).or_default();
            assert_eq!(chunks.len(), id as usize, "message {message}");
            chunks.push(position);
            if id + 1 == CHUNKS {
                self.whole.push((consumer, message, std::mem::take(chunks)));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(super::volume::volume(64, 256)))]
    #[test]
    fn every_message_is_acked_or_dead_lettered_whole_under_any_limit(
        (mode, per_consumer, per_subscription) in (0u8..3, 1usize..4, 1usize..5),
        steps in prop::collection::vec((0u8..10, 0u32..3, 0u32..3), 1..150),
    ) {
        let mut world = World::new();
        world.config.capped = true;
        world.dead_letter_mode = DeadLetterMode::Holds;
        if mode > 0 {
            world.config.kind = SubscriptionKind::KeyShared;
            world.config.key_shared.allow_out_of_order_delivery = mode == 2;
        }
        let mut c = [0, 1, 2].map(|slot| world.attach(slot));
        world.policy_of(&format!(
            r#"{{"maxUnackedMessagesPerConsumer":{per_consumer},
                "maxUnackedMessagesPerSubscription":{per_subscription},
                "keySharedLookAheadMsgInReplayThresholdPerSubscription":2,
                "deadLetter":{{"maxRedeliverCount":1,"maxDeliveries":3}}}}"#
        ));
        let (mut clients, mut sent) = (Clients::default(), [0u32; MESSAGES as usize]);
        let mut send = |world: &mut World, clients: &mut Clients, lane: u64, only_rest: bool| {
            let next = &mut sent[lane as usize];
            let (message, id) = (lane + MESSAGES * u64::from(*next / CHUNKS), *next % CHUNKS);
            if id > 0 || !only_rest {
                *next += 1;
                clients.entries.push((message, id));
                let count = NonZeroU32::new(CHUNKS).unwrap();
                world.publish_with(|entry| {
                    entry.chunk = Some(Chunk { message, id, count });
                    entry.key_hash = 1 + (message % 3) as u32 * 20_011;
                });
            }
        };
        let mut acked = 0;
        for (what, who, which) in steps {
            match what {
                0..4 => send(&mut world, &mut clients, what.into(), false),
                4 | 5 => drop(world.flow(c[who as usize], which + 1)),
                6..9 if clients.whole.is_empty() => {}
                6..9 => {
                    let index = who as usize % clients.whole.len();
                    let (consumer, _, chunks) = clients.whole.remove(index);
                    if what == 6 {
                        chunks.into_iter().for_each(|it| world.ack(consumer, it));
                        acked += 1;
                    } else {
                        world.nack(consumer, chunks[which as usize]);
                    }
                }
                _ => {
                    clients.whole.retain(|it| it.0 != c[who as usize]);
                    world.close(c[who as usize]);
                    c[who as usize] = world.attach(who);
                }
            }
            world.run_until_idle();
            clients.receive(&mut world);
            prop_assert!(clients.whole.len() <= per_subscription);
            for id in c {
                prop_assert!(clients.whole.iter().filter(|it| it.0 == id).count() <= per_consumer);
            }
        }
        for lane in (0..MESSAGES).chain(0..MESSAGES) {
            send(&mut world, &mut clients, lane, true);
        }
        for id in c {
            world.flow(id, 10_000);
        }
        clients.receive(&mut world);
        while let Some((consumer, _, chunks)) = clients.whole.pop() {
            chunks.into_iter().for_each(|it| world.ack(consumer, it));
            acked += 1;
            world.run_until_idle();
            clients.receive(&mut world);
        }
        let dead = clients.entries.len() / CHUNKS as usize - acked;
        prop_assert_eq!(confirm_letters(&mut world), [0, 1, 2].repeat(dead));
        prop_assert_eq!(world.stats().backlog_messages, 0);
    }
}
