//! Inputs of atomic writes that are chunked or packed, or that something meets before their sync.

use std::sync::{Arc, OnceLock};
use std::task::Waker;

use pelton_storage::{Durability, TopicSlot};

use super::chunks::publish;
use super::disk::FakeDisk;
use super::world::World;
use crate::SubscriptionKind::{Exclusive, KeyShared, Shared};
use crate::{
    AtomicWrite, ConsumerId, DeliveryId, OpenProducer, Options, ProducerId, Reply, Request,
    Settlement, SkipTo, SubmittedWrite, SubscriptionKind, SubscriptionOp, WriteOutcome, WriteSend,
};

/// The last chunk, which stands for its message.
const MESSAGE: u64 = 3;

/// Returns a consumer that holds five entries, of which 0, 2 and 3 are the chunks of a message, and a
/// producer of another topic.
fn start(kind: SubscriptionKind) -> (World, ConsumerId, ProducerId) {
    let mut disk = FakeDisk::default();
    disk.packs_early = true;
    let mut world = World::reopen(disk, Durability::Synced);
    (world.config.kind, world.config.capped) = (kind, true);
    let consumer = world.attach(0);
    for chunk in [Some(0), None, Some(1), Some(2), None] {
        match chunk {
            Some(id) => publish(&mut world, 7, id, 3),
            None => world.publish(1, 1),
        }
    }
    world.run_until_idle();
    assert_eq!(world.flow(consumer, 5), 5);
    let Ok(Reply::Topic(topic)) =
        world.ask(Request::open_topic("v".to_owned(), Durability::Synced))
    else {
        panic!("no topic")
    };
    let Ok(Reply::Producer(opened)) = world.ask(
        OpenProducer {
            slot: 2,
            ..OpenProducer::shared(topic, "w")
        }
        .into(),
    ) else {
        panic!("no producer")
    };
    (world, consumer, opened.id)
}

/// Submits one send with the first deliveries of some entries.
fn write(
    world: &mut World,
    consumer: ConsumerId,
    producer: ProducerId,
    inputs: &[u64],
) -> Arc<AtomicWrite> {
    let mut write = AtomicWrite::new(Waker::noop().clone());
    write.bodies.push(1);
    write.sends.push(WriteSend {
        is_follow_up: false,
        producer,
        body: 0..1,
        key_hash: 0,
        sequence: 0,
        deliver_at_ms: 0,
        deadline_ms: 0,
        id: None,
        position: OnceLock::new(),
    });
    write.inputs.extend(inputs.iter().map(|&ordinal| {
        (
            consumer,
            DeliveryId {
                ordinal,
                number: ordinal as u32 + 1,
            },
        )
    }));
    let write = Arc::new(write);
    world.send_from(
        ConsumerId::NOBODY,
        Settlement::Write(SubmittedWrite::new(&write, &Arc::default())),
    );
    world.run_until_idle();
    write
}

fn sync(world: &mut World, write: &AtomicWrite) {
    assert_eq!(write.outcome(), None);
    world.disk.let_go(true);
    world.run_until_idle();
    assert_eq!(write.outcome(), Some(&WriteOutcome::Stored));
}

fn receive(world: &mut World, consumer: ConsumerId) -> Vec<u64> {
    world.got.clear();
    world.flow(consumer, 100);
    world.got.iter().map(|it| it.1.entry).collect()
}

fn backlog_after_crash(world: World) -> Vec<u64> {
    let mut world = world.restart(Options::default());
    let consumer = world.attach(0);
    receive(&mut world, consumer)
}

#[test]
fn the_block_of_a_write_acks_every_chunk() {
    for kind in [Shared, KeyShared] {
        let (mut world, consumer, producer) = start(kind);
        // The broker never hears of the sync, and so records no ordinary ack.
        world.disk.holds_syncs = true;
        write(&mut world, consumer, producer, &[MESSAGE]);
        assert_eq!(world.stats().unacked_messages, 2);
        assert_eq!(backlog_after_crash(world), [1, 4]);
    }
}

#[test]
fn a_conflict_returns_every_chunk() {
    for kind in [Shared, KeyShared] {
        for nacked in [0, 1] {
            let (mut world, consumer, producer) = start(kind);
            world.nack(consumer, world.got[nacked].1);
            let write = write(&mut world, consumer, producer, &[1, MESSAGE]);
            assert_eq!(write.outcome(), Some(&WriteOutcome::Conflict));
            assert_eq!(write.sends[0].position.get(), None);
            assert_eq!(receive(&mut world, consumer), [0, 1, 2, 3]);
        }
    }
}

#[test]
fn a_nack_or_a_close_returns_no_accepted_chunk() {
    for kind in [Shared, KeyShared] {
        let (mut world, consumer, producer) = start(kind);
        world.disk.holds_syncs = true;
        let write = write(&mut world, consumer, producer, &[MESSAGE]);
        world.nack(consumer, world.got[0].1);
        world.close(consumer);
        let next = world.attach(1);
        assert_eq!(receive(&mut world, next), [1, 4]);
        sync(&mut world, &write);
        assert_eq!(world.stats().backlog_messages, 2);
    }
}

#[test]
fn a_cumulative_ack_passes_over_accepted_inputs() {
    let (mut world, consumer, producer) = start(Shared);
    world.disk.holds_syncs = true;
    let write = write(&mut world, consumer, producer, &[MESSAGE]);
    world.close(consumer);
    let next = world.try_attach(1, Exclusive).unwrap();
    assert_eq!(receive(&mut world, next), [1, 4]);
    world.send_from(next, Settlement::AckCumulative(world.got[1].1));
    assert_eq!(world.stats().backlog_messages, 3);
    sync(&mut world, &write);
    assert_eq!(world.stats().backlog_messages, 0);
}

#[test]
fn a_skip_is_a_conflict_only_before_acceptance() {
    let (mut world, consumer, producer) = start(Shared);
    world.disk.holds_syncs = true;
    let accepted = write(&mut world, consumer, producer, &[MESSAGE]);
    world
        .ask(Request::Subscription(
            world.topic,
            "s".to_owned(),
            SubscriptionOp::Skip(SkipTo::End),
        ))
        .unwrap();
    let late = write(&mut world, consumer, producer, &[1]);
    assert_eq!(late.outcome(), Some(&WriteOutcome::Conflict));
    sync(&mut world, &accepted);
    assert_eq!(world.stats().acked_messages, 5);
}

/// The collector follows the log's cursor, which has the acks before the subscription does.
#[test]
fn the_collector_may_remove_packed_inputs_before_their_sync() {
    let (world, consumer, producer) = start(KeyShared);
    let mut world = world.pack();
    world.disk.holds_syncs = true;
    let write = write(&mut world, consumer, producer, &[MESSAGE]);
    world.ack(consumer, world.got[4].1);
    world.run_until_idle();
    world.pass_ns(3_000_000_000);
    assert_eq!(world.broker.log().live_from(TopicSlot(0), 2).start, 4);
    assert_eq!(world.stats().backlog_messages, 4);
    sync(&mut world, &write);
    let stats = world.stats();
    assert_eq!((stats.backlog_messages, stats.acked_messages), (1, 4));
    world.pass_ns(3_000_000_000);
    assert_eq!(backlog_after_crash(world), [1]);
}
