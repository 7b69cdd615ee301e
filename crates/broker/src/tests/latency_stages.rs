//! Per-stage latency of an entry.

use pelton_metrics::Stage;
use pelton_storage::Durability;

use super::dispatch_rate::PER_S;
use super::world::World;
use crate::Policy;

const MS: u64 = 1_000_000;

fn publish_now(world: &mut World) {
    let arrived_ns = world.now.mono_ns;
    world.publish_with(|entry| entry.arrived_ns = arrived_ns);
    world.run_until_idle();
}

#[test]
fn stage_latencies_add_up_exactly() {
    let mut world = World::with(Durability::Synced);
    world.config.capped = true;
    world.policy(Policy {
        dispatch_rate: PER_S(1),
        ..Policy::default()
    });
    let consumer = world.attach(0);
    publish_now(&mut world);
    assert_eq!(
        world.flow(consumer, 1),
        1,
        "it takes the token of the first second"
    );
    world.ack_all();

    let arrived_ns = world.now.mono_ns;
    world.pass_ns(2 * MS);
    world.disk.holds_syncs = true;
    world.publish_with(|entry| entry.arrived_ns = arrived_ns);
    world.run_until_idle();
    world.now.mono_ns += 8 * MS;
    world.disk.let_go(true);
    world.run_until_idle();
    world.pass_ns(90 * MS);
    assert_eq!(world.flow(consumer, 1), 0);
    assert_eq!(world.pass_ns(950 * MS), 1);
    let acked_ns = world.now.mono_ns + 1;
    world.ack_all();

    let (spent_ns, samples) = world.stages[1];
    assert_eq!(
        spent_ns.map(|ns| (ns + MS / 2) / MS),
        [2, 0, 8, 0, 0, 90, 900, 0, 50]
    );
    assert_eq!(
        (spent_ns.iter().sum::<u64>(), samples),
        (acked_ns - arrived_ns, 1)
    );
}

#[test]
fn the_flight_recorder_names_an_unsampled_entry_whose_commit_was_slow() {
    let mut world = World::with(Durability::Synced);
    world.config.capped = true;
    let consumer = world.attach(0);
    world.flow(consumer, 10_000);
    // After a burst, few entries are sampled.
    world.publish(1_000, 1);
    world.run_until_idle();
    world.ack_all();
    world.stages.clear();
    world.broker.watch_slow_messages(world.now.mono_ns);

    world.disk.holds_syncs = true;
    publish_now(&mut world);
    world.pass_ns(2_000 * MS);
    world.disk.let_go(true);
    world.run_until_idle();
    world.ack_all();
    assert_eq!(world.stages, [], "it has no sample");
    let slow = world.broker.watch_slow_messages(world.now.mono_ns);
    let slow = Vec::from_iter(
        slow.iter()
            .map(|it| (it.position.entry, it.stage, it.took_ns / MS)),
    );
    assert_eq!(slow, [(1_000, Stage::Durable, 2_000)]);
}

#[test]
fn a_sleep_during_a_sync_counts_towards_the_commit_of_a_synced_entry() {
    for (durability, arrived_ms, expected_ms) in [
        (Durability::Synced, 1, [4, 0, 6]),
        (Durability::Synced, 5, [2, 0, 4]),
        (Durability::Synced, 10, [1, 0, 0]),
        (Durability::Written, 5, [6, 0, 0]),
    ] {
        let mut world = World::with(durability);
        let consumer = world.attach(0);
        world.flow(consumer, 1);
        world.broker.sampler_mut().record_sync_wait(3 * MS..9 * MS);
        world.at_ms(11);
        world.publish_with(|entry| entry.arrived_ns = arrived_ms * MS);
        world.run_until_idle();
        world.ack_all();
        let spent_ms = world.stages[0].0.map(|ns| (ns + MS / 2) / MS);
        assert_eq!(spent_ms[..3], expected_ms, "{durability:?}, {arrived_ms}");
    }
}

#[test]
fn append_and_handover_time_is_excluded_from_later_stages() {
    let mut world = World::new();
    let consumer = world.attach(0);
    world.flow(consumer, 1);
    world.at_ms(2);
    world.publish_with(|entry| entry.arrived_ns = MS);
    world.broker.record_stage_end(4 * MS);
    world.run_until_idle();
    assert!(world.broker.sampler_mut().needs_clock());
    world.broker.record_stage_end(7 * MS);
    world.now.mono_ns = 11 * MS - 1;
    world.ack_all();
    assert_eq!(
        world.stages[0].0,
        [1, 2, 0, 0, 0, 0, 0, 3, 4].map(|ms| ms * MS)
    );
    assert!(!world.broker.sampler_mut().needs_clock());
}

#[test]
fn stalls_do_not_reduce_the_sampling_rate() {
    let mut world = World::new();
    let consumer = world.attach(0);
    for _ in 0..1_000 {
        publish_now(&mut world);
        publish_now(&mut world);
        world.pass_ns(MS);
    }
    assert_eq!(world.flow(consumer, 2_000), 2_000);
    world.ack_all();
    let (mut count, mut sum_ns) = (0, 0);
    for &(spent_ns, samples) in &world.stages {
        count += u64::from(samples);
        sum_ns += u64::from(samples) * spent_ns.iter().sum::<u64>();
    }
    assert_eq!(world.stages.len(), 128);
    assert!(count.abs_diff(2_000) <= 2, "{count} messages");
    let mean_ms = sum_ns / count / MS;
    assert!((490..510).contains(&mean_ms), "{mean_ms} ms of truly 500");
}

#[test]
fn expired_unacked_entry_records_no_ack_latency() {
    let mut world = World::new();
    world.policy(Policy {
        message_ttl_seconds: 1,
        ..Policy::default()
    });
    let consumer = world.attach(0);
    publish_now(&mut world);
    assert_eq!(world.flow(consumer, 1), 1);
    world.pass_ns(3_000 * MS);
    assert_eq!((world.stats().backlog_messages, world.stages.len()), (0, 0));
}
