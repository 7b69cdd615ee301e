//! Seeks by the producer's time, for which the core reads bodies.

use pelton_storage::Durability;

use super::disk::FakeDisk;
use super::world::World;
use crate::fake::Rng;
use crate::{
    EntryFormat, Event, InitialPosition, NamedOp, Options, Publish, ReleaseError, Request,
    RequestError, Resource, SeekKind, SubscriptionOp,
};

/// Opens a topic whose bodies are publish times.
fn open(disk: FakeDisk) -> World {
    let format = EntryFormat {
        publish_time: Some(|body| body.try_into().ok().map(u64::from_le_bytes)),
        ..EntryFormat::default()
    };
    let options = Options {
        format,
        ..Options::default()
    };
    let mut world = World::reopen_with(disk, Durability::Synced, options);
    world.config.capped = true;
    world
}

fn publish(world: &mut World, times: &[u64]) {
    for time in times {
        let entry = &Publish {
            body: &time.to_le_bytes(),
            messages: 1,
            ..Publish::default()
        };
        let producer = world.producer;
        world.send(Event::Publish { producer, entry });
    }
    world.pass_ns(1_000);
}

/// A restarted topic with these entries on disk, and the subscriptions "s" and "keeper".
fn restarted(times: &[u64]) -> World {
    let mut world = open(FakeDisk::default());
    world.attach(0);
    world.subscribe("keeper", 1, |_| {}).unwrap();
    publish(&mut world, times);
    open(world.disk)
}

fn seek(world: &World, name: &str, to: InitialPosition) -> Request {
    Request::Subscription(
        world.topic,
        name.to_owned(),
        SubscriptionOp::Seek(to.into(), SeekKind::Plain),
    )
}

fn backlog_since(world: &mut World, name: &str, ms: u64) -> Result<usize, RequestError> {
    world.ask(seek(world, name, InitialPosition::Since(ms)))?;
    world.pass_ns(1_000);
    Ok(world.stats().backlog_messages as usize)
}

#[test]
fn seek_by_time_agrees_with_a_linear_search_across_appends_and_trims() {
    for seed in 0..8 {
        let mut rng = Rng(seed);
        let mut times: Vec<_> = (0..700).map(|n| n + rng.below(90)).collect();
        let mut world = restarted(&times);
        for round in 0..60 {
            let since = rng.below(1_500);
            let older = times.iter().take_while(|&&ms| ms < since).count();
            assert_eq!(
                backlog_since(&mut world, "s", since),
                Ok(times.len() - older)
            );
            if round % 10 == 9 {
                backlog_since(&mut world, "keeper", since).unwrap();
                times.drain(..older);
            }
            let more: Vec<_> = (0..30).map(|_| round * 20 + rng.below(300)).collect();
            publish(&mut world, &more);
            times.extend(more);
        }
    }
}

#[test]
fn a_long_scan_takes_many_turns_and_is_not_repeated() {
    let mut world = restarted(&[]);
    publish(&mut world, &Vec::from_iter(0..5_000));
    for expected_turns in [10, 1] {
        world.begin(seek(&world, "s", InitialPosition::Since(4_990)));
        let mut turns = 0;
        while world.broker.scans().is_runnable() {
            world.send(Event::Tick);
            turns += 1;
        }
        world.pass_ns(1_000);
        world.replies.pop().unwrap().unwrap();
        assert_eq!(
            (turns, world.stats().backlog_messages),
            (expected_turns, 10)
        );
    }
}

#[test]
fn later_seeks_and_moves_wait_for_a_scan() {
    let mut world = restarted(&[1, 2, 3]);
    world.disk.holds_reads = true;
    world.begin(seek(&world, "s", InitialPosition::Since(2)));
    world.begin(seek(&world, "s", InitialPosition::Latest));
    world.pass_ns(1_000);
    assert!(world.replies.is_empty());
    assert!(matches!(
        world.broker.release_topic("t"),
        Err(ReleaseError::Busy(_))
    ));
    world.disk.let_go(true);
    world.pass_ns(1_000);
    assert_eq!(world.replies.drain(..).flatten().count(), 2);
    assert_eq!(world.stats().backlog_messages, 0);
}

#[test]
fn a_failed_read_or_a_shutdown_fails_the_seek_and_leaves_the_cursor() {
    let mut world = restarted(&[1, 2, 3]);
    world.disk.fails_reads = true;
    let failed = backlog_since(&mut world, "s", 2);
    assert!(matches!(failed, Err(RequestError::ReadFailed { .. })));
    world.begin(seek(&world, "s", InitialPosition::Since(2)));
    world.broker.close();
    world.pass_ns(1_000);
    assert_eq!(
        world.replies.pop().unwrap().err(),
        Some(RequestError::ShuttingDown)
    );
    assert_eq!(world.stats().backlog_messages, 3);
}

#[test]
fn deleting_a_topic_fails_its_scans_with_its_name() {
    let mut world = restarted(&[1, 2, 3]);
    world.disk.holds_reads = true;
    world.begin(seek(&world, "s", InitialPosition::Since(2)));
    world.begin(seek(&world, "s", InitialPosition::Latest));
    world.pass_ns(1_000);
    let producer = world.producer;
    world.begin(Request::CloseProducer { producer });
    world.begin(Request::Named("t".into(), NamedOp::Delete));
    world.pass_ns(1_000);
    let errors: Vec<_> = world.replies.drain(..).filter_map(Result::err).collect();
    assert_eq!(
        errors,
        vec![RequestError::not_found(Resource::Topic, "t"); 2]
    );
}
