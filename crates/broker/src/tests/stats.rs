//! Counters and timestamps in topic, subscription and consumer statistics.

use pelton_metrics::{Counter, Lapse, ShardMetrics};
use pelton_storage::{Durability, Position};

use super::dispatch_rate::PER_S;
use super::world::World;
use crate::keys::KeyRange;
use crate::{
    DeadLetter, DeliveryOp, PausedBy, Policy, Settlement, SubscriptionKind, Timestamps, Why,
};

const MS: u64 = 1_000_000;

fn world(kind: SubscriptionKind, policy: Policy) -> World {
    let mut world = World::new();
    (world.config.kind, world.config.capped) = (kind, true);
    world.policy(policy);
    world
}

fn tally(world: &mut World) -> ShardMetrics {
    let mut metrics = ShardMetrics::new();
    world.broker.drain_metrics(&mut metrics);
    metrics
}

/// Returns the sample count and the total in milliseconds.
fn lapses(metrics: &ShardMetrics, lapse: Lapse) -> (u64, u64) {
    let histogram = &metrics.lapses[lapse as usize];
    (histogram.count(), (histogram.sum_ns() as u64 + MS / 2) / MS)
}

#[test]
fn ack_count_excludes_returned_and_expired_messages() {
    let policy = Policy {
        message_ttl_seconds: 1,
        ..Policy::default()
    };
    let mut world = world(SubscriptionKind::Shared, policy);
    let c = world.attach(0);
    world.publish(3, 10);
    world.flow(c, 21);
    world.ack(c, world.got[0].1);
    world.nack(c, world.got[1].1);
    world.pass_ns(3_000 * MS);
    let of = world.stats().consumers.remove(0);
    assert_eq!((of.delivered_messages, of.delivered_bytes), (30, 24));
    assert_eq!(
        (of.acked_messages, of.returned_messages, of.unacked_messages),
        (10, 10, 0)
    );
    world.close(c);
    let sub = world.stats();
    assert_eq!(
        (sub.revoked_permits, sub.returned_messages, sub.read_epoch),
        (-9, 10, 1)
    );
}

#[test]
fn event_timestamps_outlive_the_consumer() {
    let mut world = World::new();
    let c = world.attach(0);
    world.publish(3, 1);
    world.run_until_idle();
    assert_eq!(world.stats().last, Timestamps::default());
    for (ms, permits) in [(10, 1), (20, 3)] {
        world.at_ms(ms);
        world.flow(c, permits);
    }
    world.at_ms(30);
    world.publish(1, 1);
    world.run_until_idle();
    for (ms, entry) in [(40, 0), (50, 2)] {
        world.at_ms(ms);
        world.ack(c, world.got[entry].1);
        world.run_until_idle();
    }
    world.at_ms(60);
    world.nack(c, world.got[1].1);
    let last = Timestamps {
        flow_unix_ms: 20,
        sent_unix_ms: 30,
        acked_unix_ms: 50,
    };
    let of = world.stats().consumers.remove(0);
    assert_eq!(
        (of.first_flow_unix_ms, of.first_sent_unix_ms, of.last),
        (10, 10, last)
    );
    world.close(c);
    let sub = world.stats();
    assert_eq!((sub.last, sub.mark_delete_unix_ms), (last, 40));
}

#[test]
fn wait_times_separate_causes_and_add_up_to_the_age() {
    let policy = Policy {
        dispatch_rate: PER_S(1),
        ..Policy::default()
    };
    let mut world = world(SubscriptionKind::Shared, policy);
    let born_ns = world.now.mono_ns;
    let c = world.attach(0);
    world.publish(3, 1);
    world.run_until_idle();
    world.pass_ns(700 * MS);
    world.flow(c, 10);
    world.pass_ns(5_000 * MS);
    world.close(c);
    world.pass_ns(40 * MS);
    let waited = world.stats().waited;
    let in_ms = waited.iter().map(|(kind, ns)| (kind, (ns + MS / 2) / MS));
    assert_eq!(
        in_ms.filter(|&(_, ms)| ms > 0).collect::<Vec<_>>(),
        [
            ("caught_up", 3_000),
            ("no_consumer", 40),
            ("no_permits", 700),
            ("rate_limited", 2_000)
        ]
    );
    let sum_ns: u64 = waited.iter().map(|(_, ns)| ns).sum();
    assert_eq!(sum_ns, world.now.mono_ns - born_ns);
}

#[test]
fn key_drain_is_reported_until_acked_or_reassigned_back() {
    let policy = Policy {
        subscription_key_shared_use_consistent_hashing: false,
        ..Policy::default()
    };
    let mut world = world(SubscriptionKind::KeyShared, policy);
    let old = world.attach(0);
    world.publish_keyed(5, 3);
    world.publish_keyed(6, 1);
    world.flow(old, 10);
    world.at_ms(100);
    let new = world.attach(1);
    world.publish_keyed(5, 1);
    world.flow(new, 10);
    let keys = world.stats().keys.unwrap();
    let range = |first, last| KeyRange { first, last };
    assert_eq!(
        keys.ranges,
        [(range(0, 32_767), 1), (range(32_768, 65_535), 0)]
    );
    let drains = keys
        .draining
        .iter()
        .map(|it| (it.hash, it.holder, it.left, it.refused));
    assert_eq!(drains.collect::<Vec<_>>(), [(5, 0, 3, 1), (6, 0, 1, 0)]);
    world.at_ms(130);
    world.ack(old, world.got[0].1);
    assert_eq!(world.run_until_idle(), 1);
    world.at_ms(600);
    world.close(new);
    let (sub, metrics) = (world.stats(), tally(&mut world));
    assert_eq!(
        (
            sub.keys.unwrap().drained_keys,
            sub.consumers[0].drained_keys
        ),
        (2, 2)
    );
    assert_eq!(lapses(&metrics, Lapse::KeyDrain), (2, 30 + 500));
    assert_eq!(metrics.counters.get(Counter::PlanReturned), 1);
}

#[test]
fn a_failover_gap_lasts_until_the_old_one_has_acked() {
    let mut world = world(SubscriptionKind::Failover, Policy::default());
    world.config.priority_level = 1;
    let old = world.attach(0);
    world.publish(1, 1);
    world.flow(old, 1);
    world.config.priority_level = 0;
    world.attach(1);
    world.pass_ns(250 * MS);
    world.ack_all();
    assert_eq!(lapses(&tally(&mut world), Lapse::FailoverGap), (1, 250));
}

#[test]
fn stats_report_delayed_messages_and_timer_lateness() {
    let mut world = world(SubscriptionKind::Shared, Policy::default());
    world.attach(0);
    for messages in [1, 7] {
        world.publish_with(|entry| (entry.messages, entry.deliver_at_ms) = (messages, 100));
    }
    world.publish_with(|entry| entry.deadline_ms = 90);
    world.run_until_idle();
    let sub = world.stats();
    assert_eq!((sub.delayed_messages, sub.delayed_index_bytes), (8, 144));
    assert_eq!(sub.read_position.map(|at| at.entry), Some(2));
    world.at_ms(103);
    world.run_until_idle();
    assert_eq!(world.stats().delayed_messages, 0);
    let metrics = tally(&mut world);
    assert_eq!(lapses(&metrics, Lapse::DelayedLate), (2, 6));
    assert_eq!(lapses(&metrics, Lapse::DeadlineLate), (1, 13));
    assert_eq!(metrics.counters.get(Counter::LateByMessage), 1);
}

#[test]
fn redeliveries_and_ignored_events_are_counted_once_by_cause() {
    let policy = Policy {
        dead_letter: Some(DeadLetter::default()),
        ..Policy::default()
    };
    let mut world = world(SubscriptionKind::Shared, policy);
    let consumer = world.attach(0);
    world.publish(130, 1);
    world.flow(consumer, 130);
    let [position, released, rejected] = [0, 1, 2].map(|at| world.got[at].1);
    world.nack(consumer, position);
    world.nack(consumer, position);
    world.apply(consumer, released, DeliveryOp::Release);
    world.send_from(consumer, Settlement::Reject(rejected));
    world.send_from(consumer, Settlement::AckCumulative(position));
    world.ack(
        consumer,
        Position {
            entry: 999,
            ..position
        },
    );
    world.close(consumer);
    world.nack(consumer, position);
    let metrics = tally(&mut world);
    let counted: Vec<_> = metrics.counters.iter().filter(|it| it.1 > 0).collect();
    assert_eq!(
        counted,
        [
            (Counter::AcksOfNobody, 1),
            (Counter::AcksOfNoEntry, 1),
            (Counter::AcksCumulativeOnShared, 1),
            (Counter::NacksNotHeld, 1),
            (Counter::AgainNacked, 1),
            (Counter::AgainReleased, 1),
            (Counter::AgainEnded, 127),
            (Counter::DeadRejected, 1),
        ]
    );
    let plans: Vec<_> = metrics.plan_entries.recorded().collect();
    assert_eq!(plans, [(30, 1), (100, 1)]);
    assert_eq!(tally(&mut world).plan_entries.count(), 0);
}

#[test]
fn pause_policy_applies_to_new_consumers_and_survives_restart() {
    let mut world = World::with(Durability::Synced);
    world.policy(Policy {
        dispatch_paused: true,
        ..Policy::default()
    });
    world.publish(1, 1);
    for is_reopened in [false, true] {
        if is_reopened {
            world = World::reopen(world.disk, Durability::Synced);
        }
        world.config.capped = true;
        let c = world.attach(0);
        world.publish(1, 1);
        assert_eq!(world.flow(c, 1) + world.pass_ns(200 * MS), 0);
        let by = PausedBy::Policy;
        assert_eq!(world.why()[0].1, Why::Paused { by });
    }
    world.policy(Policy::default());
    assert_eq!(world.got.len(), 1);
}
