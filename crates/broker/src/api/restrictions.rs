//! The settings that decide what producers and consumers may do without the shard.

use super::Policy;

/// The settings that restrict what producers and consumers may do without the shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restrictions {
    /// Whether sequence ids have to be compared.
    pub(crate) deduplicates: bool,
    /// Whether appends count towards a backlog quota.
    pub(crate) has_quota: bool,
    /// The age in milliseconds at which an entry is no longer delivered, or 0.
    pub(crate) max_age_ms: u64,
    /// Whether it depends on the backlog if a delivery costs rate tokens.
    pub(crate) exempts_from_rates: bool,
    /// Whether a delivery costs one token for the entry instead of one for each message.
    pub(crate) charges_entries: bool,
}

impl Policy {
    /// Classifies every setting. The pattern has no `..`, so a new setting does not compile until
    /// someone has decided whether the fast path must enforce it.
    pub(crate) fn restrictions(&self) -> Restrictions {
        let Policy {
            deduplication_enabled,
            backlog_quota,
            message_ttl_seconds,
            max_delivery_lag_millis,
            dispatch_throttling_on_non_backlog_consumer_enabled,
            dispatch_throttling_on_batch_message_enabled,
            // These become the terms of a lease, through the state of the subscription that they set.
            max_unacked_messages_per_consumer: _,
            max_unacked_messages_per_subscription: _,
            max_unacked_messages_unblock_ratio: _,
            managed_ledger_max_unacked_ranges_to_persist: _,
            dispatch_paused: _,
            dispatch_rate: _,
            subscription_dispatch_rate: _,
            managed_ledger_cursor_backlogged_threshold: _,
            subscription_key_shared_use_consistent_hashing: _,
            subscription_key_shared_consistent_hashing_replica_points: _,
            key_shared_look_ahead_msg_in_replay_threshold_per_consumer: _,
            key_shared_look_ahead_msg_in_replay_threshold_per_subscription: _,
            active_consumer_failover_delay_time_millis: _,
            failover_rebalance_quiet_millis: _,
            // These apply to what only the shard does: opens, passes, reads, acks and trimming.
            max_consumers_per_subscription: _,
            auto_skip_non_recoverable_data: _,
            unblock_stuck_subscription_enabled: _,
            dispatcher_max_round_robin_batch_size: _,
            dispatcher_max_read_batch_size: _,
            dispatcher_max_read_size_bytes: _,
            dispatcher_read_ahead_bytes: _,
            non_durable_seek_grace_ms: _,
            acknowledgment_at_batch_index_level_enabled: _,
            retention: _,
            // These apply to entries that only a pass delivers: returned, delayed and late ones.
            subscription_redelivery_tracker_enabled: _,
            redelivery_backoff: _,
            dead_letter: _,
            delayed_delivery_enabled: _,
            delayed_delivery_max_delay_in_millis: _,
            delayed_delivery_max_entries_per_subscription: _,
            deadline_action: _,
            // It refines `backlog_quota`, and applies only with that.
            age_quota: _,
            // Only names without a producer are forgotten.
            deduplication_limits: _,
            // See `Topic::id_credit`.
            id_window: _,
        } = self;
        let ages_ms = [
            message_ttl_seconds.saturating_mul(1_000),
            *max_delivery_lag_millis,
        ];
        Restrictions {
            deduplicates: *deduplication_enabled,
            has_quota: backlog_quota.is_limited(),
            max_age_ms: (ages_ms.into_iter().filter(|&it| it != 0).min()).unwrap_or(0),
            exempts_from_rates: !dispatch_throttling_on_non_backlog_consumer_enabled,
            charges_entries: *dispatch_throttling_on_batch_message_enabled,
        }
    }
}
