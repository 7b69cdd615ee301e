//! Derives subscribe options, policies and nack delays from a step's parameter bytes.

use pelton_broker::fake::Rng;
use pelton_broker::flow::DispatchRate;
use pelton_broker::keys::KeyRange;
use pelton_broker::{
    BacklogPolicy, BacklogQuota, Backoff, KeyShared, Policy, Retention, SubscriptionKind, update,
};

use crate::client::SubscribeOptions;

const KINDS: [SubscriptionKind; 4] = [
    SubscriptionKind::Shared,
    SubscriptionKind::KeyShared,
    SubscriptionKind::Failover,
    SubscriptionKind::Exclusive,
];

/// Returns subscribe options. Most follow a per-subscription default, so that consumers are
/// compatible.
pub(crate) fn subscribe_options(
    (habit, reader): (usize, bool),
    kind: u8,
    who: u8,
) -> SubscribeOptions {
    let (habit, odd) = match kind {
        0..16 => (usize::from(kind), true),
        _ => (habit, false),
    };
    let (ordered, sticky) = [(true, false), (true, true), (false, false)][habit / 4 % 3];
    let durable = !reader ^ (kind == 16);
    // The model has no readers that filter by key.
    let sticky = sticky && (durable || KINDS[habit % 4] != SubscriptionKind::Exclusive);
    SubscribeOptions {
        kind: KINDS[habit % 4],
        durable,
        name: format!("c{}", who % 5),
        priority: [0, 0, 0, 1, -1][usize::from(who / 5 % 5)],
        rank: (who >= 50).then_some([2, 0, 1, 0, 3][usize::from(who % 5)]),
        keys: KeyShared {
            ranges: if sticky {
                ranges(kind, odd)
            } else {
                Vec::new()
            },
            allow_out_of_order_delivery: !ordered,
        },
    }
}

/// Picks quarters of the hash space, which may leave gaps or overlap other consumers' ranges.
fn ranges(seed: u8, odd: bool) -> Vec<KeyRange> {
    let quarter = u16::from(seed % 4) << 14;
    let range = |first: u16| KeyRange {
        first,
        last: first + 0x3FFF,
    };
    match odd {
        true => vec![range(quarter), range(quarter)],
        false if seed < 128 => vec![range(quarter)],
        false => vec![range(quarter), range(quarter ^ 0x8000)],
    }
}

/// Returns a policy with limits small enough to be reached in a short run.
pub(crate) fn policy(seed: u16) -> Policy {
    let mut rng = Rng(u64::from(seed));
    let mut one_of = |all: &[u64]| all[rng.below(all.len() as u64) as usize];
    // The timing scenario covers expiry and dead letters.
    update!(Policy {
        max_unacked_messages_per_consumer: one_of(&[50_000, 0, 1, 5, 50, 150]),
        max_unacked_messages_per_subscription: one_of(&[200_000, 0, 2, 20, 200]),
        max_unacked_messages_unblock_ratio: one_of(&[0, 25, 50, 50, 100]) as f64 / 100.0,
        dispatcher_max_round_robin_batch_size: one_of(&[0, 1, 2, 20]) as u32,
        acknowledgment_at_batch_index_level_enabled: one_of(&[0, 1, 1, 1]) == 1,
        redelivery_backoff: Backoff {
            initial_ms: one_of(&[0, 0, 1, 20]),
            multiplier: one_of(&[1, 2, 3]) as f64,
            max_ms: one_of(&[5, 60_000]),
        },
        subscription_key_shared_use_consistent_hashing: one_of(&[0, 1]) == 1,
        subscription_key_shared_consistent_hashing_replica_points: one_of(&[0, 1, 3, 100]) as u32,
        key_shared_look_ahead_msg_in_replay_threshold_per_consumer: one_of(&[4_000, 0, 1, 3]),
        key_shared_look_ahead_msg_in_replay_threshold_per_subscription: one_of(&[40_000, 0, 2, 8]),
        active_consumer_failover_delay_time_millis: one_of(&[1_000, 0, 1, 50]),
        failover_rebalance_quiet_millis: one_of(&[1_000, 0, 1, 50]),
        deduplication_enabled: one_of(&[0, 0, 1]) == 1,
        retention: retention(one_of(&[0, 0, 0, 1, 2, 3])),
        backlog_quota: quota(one_of(&[0, 0, 0, 1, 2, 3]), one_of(&[0, 1, 2])),
        dispatch_rate: per_second(one_of(&[0, 0, 0, 50, 700])),
        subscription_dispatch_rate: per_second(one_of(&[0, 0, 0, 30, 500])),
        ..Policy::default()
    })
}

fn per_second(messages: u64) -> DispatchRate {
    DispatchRate::messages_per_second(messages.cast_signed())
}

fn retention(habit: u64) -> Retention {
    let (retention_time_in_minutes, retention_size_in_mb) =
        [(0, 0), (-1, -1), (1, -1), (-1, 1)][habit as usize];
    Retention {
        retention_time_in_minutes,
        retention_size_in_mb,
    }
}

fn quota(habit: u64, policy: u64) -> BacklogQuota {
    let (limit_size, limit_time) = [(-1, -1), (0, -1), (20_000, 60), (100_000, 1)][habit as usize];
    BacklogQuota {
        limit_size,
        limit_time,
        policy: [
            BacklogPolicy::ProducerRequestHold,
            BacklogPolicy::ProducerException,
            BacklogPolicy::ConsumerBacklogEviction,
        ][policy as usize],
    }
}

/// Returns a nack delay, or `None` for the policy's backoff.
pub(crate) fn delay_ms(seed: u8) -> Option<u32> {
    match seed {
        0..128 => None,
        128..192 => Some(0),
        192..224 => Some(1),
        _ => Some(u32::from(seed) * 7),
    }
}
