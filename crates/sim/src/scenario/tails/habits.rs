//! Chooses the features that one run uses, and derives policies and entries from them.
//!
//! With every feature in every run, leases would end too early to test any of them.

use pelton_broker::fake::Rng;
use pelton_broker::flow::DispatchRate;
use pelton_broker::storage::SHARED_BODY_BYTES_MAX;
use pelton_broker::{BacklogPolicy, BacklogQuota, Policy, SubscriptionKind, update};

use super::entry::Entry;
use crate::model::key_shared::KEYS;
use crate::steps::Step;

#[derive(Clone, Copy, Debug)]
pub(super) struct Habits {
    /// The kind of the few subscriptions that all consumers join. Several consumers get leases only
    /// after some undisturbed passes, so such a run also has fewer requests, batches and large entries.
    pub(super) pool: Option<SubscriptionKind>,
    pub(super) has_priorities: bool,
    /// Whether entries have sequence ids, and whether they have the ids of idempotent sends.
    pub(super) has_ids: bool,
    pub(super) has_message_ids: bool,
    pub(super) delays_nacks: bool,
    has_rates: bool,
    has_deadlines: bool,
    has_quota: bool,
    /// The TTL in seconds and the maximum delivery lag in milliseconds.
    ages: (u64, u64),
    look_ahead: u64,
    uses_hash_ring: bool,
}

fn one_of<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.below(all.len() as u64) as usize]
}

impl Habits {
    pub(super) fn new(seed: u64, rng: &mut Rng) -> Habits {
        use SubscriptionKind::{KeyShared, Shared};
        Habits {
            pool: one_of(rng, &[None, None, Some(Shared), Some(KeyShared)]),
            has_priorities: rng.below(3) == 0,
            has_ids: rng.below(4) == 0,
            has_message_ids: seed % 3 == 1,
            delays_nacks: seed % 4 == 3,
            has_rates: rng.below(3) == 0,
            has_deadlines: rng.below(4) == 0,
            has_quota: rng.below(4) == 0,
            ages: match rng.below(10) {
                0 => (1, 0),
                1 => (0, 150),
                _ => (0, 0),
            },
            look_ahead: one_of(rng, &[8, 64, 64, 64, 100, 4_000]),
            uses_hash_ring: rng.below(2) == 0,
        }
    }

    /// Returns the policy that follows `old`. An age limit is never lifted, since the model could not
    /// tell which of the entries that were too old are still there.
    pub(super) fn policy(&self, seed: u16, old: &Policy) -> Policy {
        let rng = &mut Rng(seed.into());
        let is_aging = old.message_ttl_seconds + old.max_delivery_lag_millis > 0;
        let ages = (is_aging || rng.below(4) > 0).then_some(self.ages);
        let (message_ttl_seconds, max_delivery_lag_millis) = ages.unwrap_or_default();
        let mut rate = || match self.has_rates {
            true => DispatchRate {
                bytes: one_of(rng, &[-1, -1, -1, 150_000]),
                ..DispatchRate::messages_per_second(one_of(rng, &[0, 0, 100, 300, 700, 5_000]))
            },
            false => DispatchRate::default(),
        };
        let (dispatch_rate, subscription_dispatch_rate) = (rate(), rate());
        let (limit_size, limit_time) = match self.has_quota {
            true => one_of(rng, &[(30_000, -1), (80_000, -1), (200_000, 1), (-1, 1)]),
            false => (-1, -1),
        };
        // An entry with a redelivery delay ages from its end, which the model does not follow.
        let limit_time = if self.delays_nacks { -1 } else { limit_time };
        let actions = [
            BacklogPolicy::ProducerRequestHold,
            BacklogPolicy::ProducerException,
        ];
        let policy = update!(Policy {
            dispatch_rate,
            subscription_dispatch_rate,
            dispatch_throttling_on_non_backlog_consumer_enabled: true,
            dispatch_throttling_on_batch_message_enabled: rng.below(4) == 0,
            deduplication_enabled: self.has_ids && rng.below(8) > 0,
            backlog_quota: BacklogQuota {
                limit_size,
                limit_time,
                policy: one_of(rng, &actions),
            },
            message_ttl_seconds,
            max_delivery_lag_millis,
            active_consumer_failover_delay_time_millis: 0,
            subscription_key_shared_use_consistent_hashing: self.uses_hash_ring,
            subscription_key_shared_consistent_hashing_replica_points: 3,
            key_shared_look_ahead_msg_in_replay_threshold_per_consumer: 0,
            key_shared_look_ahead_msg_in_replay_threshold_per_subscription: self.look_ahead,
            ..Policy::default()
        });
        update!(Policy {
            max_unacked_messages_per_consumer: one_of(rng, &[0, 0, 0, 1, 8, 50, 200]),
            max_unacked_messages_per_subscription: one_of(rng, &[0, 0, 0, 0, 20, 200]),
            ..policy
        })
    }

    /// Returns an entry that is sent at `now_ms`.
    pub(super) fn entry(&self, size: u8, now_ms: u64, rng: &mut Rng) -> Entry {
        let is_usual = self.pool.is_some() && rng.below(64) > 0;
        let bytes = match size {
            0..32 if is_usual => usize::from(size),
            0..4 => SHARED_BODY_BYTES_MAX - usize::from(size),
            4..32 => usize::from(size) * 80,
            _ => usize::from(size - 32),
        };
        let is_single = is_usual && self.pool == Some(SubscriptionKind::Shared);
        let messages = [1, 1, 1, 2, 7][if is_single { 0 } else { usize::from(size % 5) }];
        let key = KEYS.get(rng.below(KEYS.len() as u64 + 2) as usize);
        let has_deadline = self.has_deadlines && rng.below(2) == 0;
        let life_ms = one_of(rng, &[0, 1, 30, 30, 400, 400, 1_500, 1_500, u64::MAX]);
        Entry {
            messages,
            bytes,
            key_hash: key.map_or(0, |&hash| hash.into()),
            publish_ms: now_ms,
            deadline_ms: match life_ms {
                // The tail cannot store this deadline, so it has to be rare.
                u64::MAX if has_deadline && rng.below(16) == 0 => u64::MAX,
                ..u64::MAX if has_deadline => now_ms + life_ms,
                _ => 0,
            },
            ..Entry::default()
        }
    }

    /// Returns whether most steps like this are replaced, because they end leases.
    pub(super) fn avoids(&self, step: Step) -> bool {
        self.pool.is_some()
            && matches!(
                step,
                Step::CloseProducer { .. }
                    | Step::CloseConsumer { .. }
                    | Step::InvalidAck { .. }
                    | Step::Nack { .. }
                    | Step::NackAll { .. }
                    | Step::Release { .. }
                    | Step::Seek { .. }
                    | Step::SetPolicy { .. }
                    | Step::DeleteTopic { .. }
                    | Step::Terminate { .. }
                    | Step::LastPosition { .. }
                    | Step::FlushAcks { .. }
                    | Step::Crash { .. }
            )
    }
}
