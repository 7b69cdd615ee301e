//! The end of a run: drains every subscription and its dead letters, and checks that nothing is missing.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use pelton_testkit::State;
use pelton_wire::commands::SubType;

use super::consumer::{Acks, Consumer, Options};
use super::message::Layout;
use super::topic::Topic;
use super::world::World;

pub(super) const QUOTA: &str = "backlogQuota?backlogQuotaType=destination_storage";
pub(super) const DRAIN: Options = Options {
    kind: SubType::Exclusive,
    acks: Acks::Each,
};

pub(super) fn check(world: &mut World, rng: &mut Rng) {
    world.trace("final check");
    world.free_disk();
    for index in 0..world.topics.len() {
        let path = format!("{}/{QUOTA}", world.topics[index].name);
        world.require("DELETE", &path, "", &[204]);
        world.topics[index].evicts = false;
    }
    world.wait("receipts", |world| {
        world.topics.iter().all(Topic::is_flushed)
    });
    if rng.u8(..3) == 0 {
        world.kill();
    }
    // Unacked limits apply to this type, and must not stop a consumer that acks each whole message.
    if rng.bool() {
        drain(world, SubType::Shared);
    }
    drain(world, SubType::Exclusive);
    world.topics = dead_letter_topics(world);
    drain(world, SubType::Exclusive);
    for topic in &world.topics {
        let lost = topic.partitions[0].consumers["letters"].oracle.required();
        if let Some(&first) = lost.first() {
            let count = lost.len();
            let first = world.cx.history.describe(first);
            let details = format!(
                "{count} neither delivered nor in {}, first {first}",
                topic.name
            );
            world.cx.fault("lost", details);
        }
    }
    let faults = world.cx.faults();
    assert!(faults.is_empty(), "{}", faults.join("; "));
}

/// Reads every subscription up to a new message, so that a loss shows without a timeout.
fn drain(world: &mut World, kind: SubType) {
    world.trace(&format!("drain as {kind:?}"));
    let options = Some(Options { kind, ..DRAIN });
    world.consumers().for_each(|it| it.restart(options));
    world.wait("consumers", |world| {
        world
            .consumers()
            .all(|it| it.connection.state() == State::Ready)
    });
    let markers = world.cx.history.next_id();
    for topic in &mut world.topics {
        for partition in 0..topic.partitions.len() {
            topic.send(partition, 0, Layout::Single, 0, &mut world.cx);
        }
    }
    world.wait(&format!("deliveries to {kind:?} consumers"), |world| {
        world.consumers().all(|it| it.has_read(markers))
    });
}

/// Returns the dead-letter topics, each with the duty to deliver what its subscription has not.
fn dead_letter_topics(world: &mut World) -> Vec<Topic> {
    let (mut missing, mut sources) = (BTreeMap::<_, BTreeSet<u64>>::new(), Vec::new());
    for topic in &mut world.topics {
        for partition in &mut topic.partitions {
            for (subscription, consumer) in &mut partition.consumers {
                let ids = consumer.give_up();
                if !ids.is_empty() {
                    let name = format!("{}-{subscription}-DLQ", topic.name);
                    missing.entry(name).or_default().extend(ids);
                    sources.push((format!("{}/stats", partition.name), subscription.clone()));
                }
            }
        }
    }
    // An entry counts as backlog until its copy is stored.
    for (path, subscription) in sources {
        world.wait(
            &format!("an empty backlog in {path} {subscription}"),
            |world| world.get(&path)["subscriptions"][&subscription]["msgBacklog"] == 0,
        );
    }
    let topic = |(name, ids): (String, BTreeSet<u64>)| {
        let mut topic = Topic::default();
        let mut consumer = Consumer::default();
        ids.into_iter().for_each(|id| consumer.oracle.require(id));
        topic.name = name;
        topic.grow(1);
        topic.partitions[0]
            .consumers
            .insert("letters".into(), consumer);
        topic
    };
    missing.into_iter().map(topic).collect()
}
