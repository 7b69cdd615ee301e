//! Admin requests.

use std::time::Duration;

use pelton_storage::{Durability, FormatGate, Log, Options as LogOptions};

use super::world::World;
use crate::{
    Broker, InitialPosition, KeyChange, NamedOp, Options, Pause, Policy, Reply, Request,
    RequestError, Resource, SkipTo, SubscriptionKind, SubscriptionOp,
};

impl World {
    /// Returns the number of skipped messages and whether the request must be repeated.
    pub(super) fn skip(&mut self, to: SkipTo) -> (u64, bool) {
        let (topic, subscription) = (self.topic, "s".to_owned());
        let done = self.ask(Request::Subscription(
            topic,
            subscription,
            SubscriptionOp::Skip(to),
        ));
        self.run_until_idle();
        self.check();
        match done {
            Ok(Reply::Skipped { messages, more }) => (messages, more),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn nothing_that_the_last_release_cannot_follow_is_set_during_a_rolling_upgrade() {
    let log = Log::in_memory(LogOptions {
        format_gate: FormatGate::new(|| 5),
        ..LogOptions::default()
    });
    let mut world = World::of(
        Broker::new(log, Options::default()),
        Default::default(),
        Durability::Memory,
    );
    let key = |pause| SubscriptionOp::SetKey([1].into(), KeyChange::Pause(pause));
    for (op, is_allowed) in [
        (SubscriptionOp::Create(InitialPosition::Earliest), true),
        (SubscriptionOp::SetPaused(Pause::On), true),
        (
            SubscriptionOp::SetPaused(Duration::from_secs(1).into()),
            false,
        ),
        (key(Pause::On), false),
        (key(Pause::Off), true),
    ] {
        let result = world.ask(Request::Subscription(world.topic, "s".into(), op));
        assert_eq!(result.is_ok(), is_allowed, "{result:?}");
        assert!(
            result
                .err()
                .is_none_or(|it| it.to_string().contains("upgraded"))
        );
    }
}

#[test]
fn lookup_returns_the_policy_without_creating_a_topic() {
    let mut world = World::new();
    let policy = Policy {
        message_ttl_seconds: 7,
        ..Policy::default()
    };
    world.policy(policy.clone());
    let name = "t".to_owned();
    let Ok(Reply::Found(found)) = world.ask(Request::Named(name, NamedOp::Find)) else {
        panic!("it exists")
    };
    assert_eq!(
        (found.id, found.durability, found.policy),
        (world.topic, Durability::Memory, policy)
    );
    let name = "other".to_owned();
    let found = world.ask(Request::Named(name, NamedOp::Find));
    assert!(
        matches!(
            found,
            Err(RequestError::NotFound {
                what: Resource::Topic,
                ..
            })
        ),
        "{found:?}"
    );
    assert!(
        world
            .ask(Request::Named("other".to_owned(), NamedOp::Find))
            .is_err(),
        "it was not made"
    );
}

#[test]
fn skip_acks_whole_entries_including_delivered_ones() {
    let mut world = World::new();
    world.config.kind = SubscriptionKind::Shared;
    let c = world.attach(0);
    world.publish(10, 3);
    world.flow(c, 3);
    assert_eq!(world.stats().unacked_messages, 3);
    assert_eq!(world.skip(SkipTo::Messages(4)), (6, false));
    let stats = world.stats();
    assert_eq!(
        (
            stats.backlog_messages,
            stats.unacked_messages,
            stats.acked_messages
        ),
        (24, 0, 6)
    );
    // Skipped entries are not delivered.
    world.take_entries();
    world.flow(c, 3);
    assert_eq!(world.take_entries(), [(0, 2)]);
    assert_eq!(world.skip(SkipTo::End), (24, false));
    assert_eq!(world.stats().backlog_messages, 0);
}

#[test]
fn skip_by_time_keeps_entries_at_or_after_the_timestamp() {
    let mut world = World::new();
    world.attach(0);
    for ms in [10_000, 20_000, 30_000] {
        world.at_ms(ms);
        world.publish(2, 1);
        world.run_until_idle();
    }
    assert_eq!(
        world.skip(SkipTo::PublishedAt { unix_ms: 20_000 }),
        (2, false)
    );
    assert_eq!(
        world.skip(SkipTo::PublishedAt { unix_ms: 20_000 }),
        (0, false)
    );
    assert_eq!(
        world.skip(SkipTo::PublishedAt { unix_ms: 30_001 }),
        (4, false)
    );
}

#[test]
fn a_long_backlog_is_skipped_in_parts() {
    let mut world = World::new();
    world.attach(0);
    world.publish(10_001, 1);
    world.run_until_idle();
    assert_eq!(world.skip(SkipTo::End), (10_000, true));
    assert_eq!(world.skip(SkipTo::End), (1, false));
}
