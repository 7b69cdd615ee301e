//! Topic policies, named after the corresponding Pulsar settings.

use pelton_flow::DispatchRate;
use serde::{Deserialize, Serialize};

use super::{DeduplicationLimits, IdWindow};

/// Delays are limited to a year, so that nanoseconds do not overflow.
const WAIT_MS_MAX: u64 = 365 * 86_400_000;

/// The default of [`DeadLetter::initial_subscription`].
pub(super) const DEAD_LETTER_SUBSCRIPTION: &str = "dlq";

/// The policy of a topic. It can be changed at any time and takes effect immediately.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Policy {
    /// Messages one consumer may hold unacked (Shared, KeyShared); 0 means unlimited.
    pub max_unacked_messages_per_consumer: u64,
    /// Messages all consumers of a subscription may hold unacked; 0 means unlimited.
    pub max_unacked_messages_per_subscription: u64,
    /// A blocked consumer or subscription resumes when its unacked messages fall to this fraction
    /// of the cap.
    pub max_unacked_messages_unblock_ratio: f64,
    /// The maximum number of consumers per subscription; 0 means unlimited. Lowering it closes
    /// none.
    pub max_consumers_per_subscription: u32,
    /// A subscription with this many ack holes receives no new entries until one is filled; 0 means
    /// unlimited. A partially acked batch counts as a hole. Checked about once a second. Acks are
    /// never dropped.
    pub managed_ledger_max_unacked_ranges_to_persist: u64,
    /// Whether the engine acks damaged entries. Otherwise they stay in the backlog.
    pub auto_skip_non_recoverable_data: bool,
    /// Whether the watchdog wakes and counts subscriptions that are stuck without a reason.
    pub unblock_stuck_subscription_enabled: bool,
    /// Pauses dispatch for all current and future subscriptions. Publishes and acks continue.
    pub dispatch_paused: bool,
    /// The rate limit for all subscriptions together.
    pub dispatch_rate: DispatchRate,
    /// The rate limit for each subscription that has none of its own.
    pub subscription_dispatch_rate: DispatchRate,
    /// Whether rate limits apply to subscriptions whose backlog is at most
    /// `managed_ledger_cursor_backlogged_threshold`. One that is already throttled notices its
    /// exemption with the next token.
    pub dispatch_throttling_on_non_backlog_consumer_enabled: bool,
    /// The backlog, in entries, up to which a subscription counts as caught up.
    pub managed_ledger_cursor_backlogged_threshold: u64,
    /// Whether rate limits count a batch as one message.
    pub dispatch_throttling_on_batch_message_enabled: bool,
    /// Entries a consumer gets before the next one's turn.
    pub dispatcher_max_round_robin_batch_size: u32,
    /// The maximum entries per dispatch pass, at least 1. A pass to the library's consumers of a memory
    /// topic may have ten times as many.
    pub dispatcher_max_read_batch_size: u32,
    /// The stored bytes at which a dispatch pass ends, at least 1.
    pub dispatcher_max_read_size_bytes: u64,
    /// The bytes to read ahead while consumers have permits for more than one pass.
    pub dispatcher_read_ahead_bytes: u64,
    /// How long a non-durable subscription waits for its consumer to reconnect after a seek.
    pub non_durable_seek_grace_ms: u64,
    /// Whether deliveries report their redelivery count, rather than 0. Backoff and dead-lettering
    /// use the count either way.
    pub subscription_redelivery_tracker_enabled: bool,
    /// Whether the messages of a batch can be acked one by one.
    pub acknowledgment_at_batch_index_level_enabled: bool,
    /// How long a nacked entry waits.
    pub redelivery_backoff: Backoff,
    /// Whether a message waits for its delivery time.
    pub delayed_delivery_enabled: bool,
    /// The maximum delivery delay; 0 means unlimited. Publishes beyond it are refused.
    pub delayed_delivery_max_delay_in_millis: u64,
    /// The most delivery times that a subscription keeps in memory, if the memory limit allows as
    /// many. The others are read from the index when they are due.
    pub delayed_delivery_max_entries_per_subscription: u64,
    /// Whether to deduplicate by producer name and sequence id. Entries published while this was
    /// off are not tracked.
    pub deduplication_enabled: bool,
    /// Limits the producer names that deduplication remembers. With `None`, it remembers all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deduplication_limits: Option<DeduplicationLimits>,
    /// How long the topic remembers the ids of messages.
    #[serde(skip_serializing_if = "is_default")]
    pub id_window: IdWindow,
    /// The age at which messages are removed, even if delivered; 0 means never. The library
    /// refuses a message whose delay does not end at least 100 ms before that age.
    ///
    /// If the wall clock is set back, the TTL, retention and quotas treat a message whose time is
    /// in the future as if it had the time of the first later message whose time is not.
    #[serde(rename = "messageTTL")]
    pub message_ttl_seconds: u64,
    /// The age after which messages are no longer delivered; 0 means never. A delayed message ages
    /// from its delivery time. If a message has its own deadline, the earlier one applies.
    pub max_delivery_lag_millis: u64,
    /// The action for messages past their deadline.
    pub deadline_action: DeadlineAction,
    /// The retention of entries that every subscription has acked.
    pub retention: Retention,
    /// The backlog limits and the action on reaching them.
    pub backlog_quota: BacklogQuota,
    /// Replaces the age limit of `backlog_quota` by one whose action differs from that of the size limit. Only
    /// a server sets it, and does so again at each start.
    #[serde(skip)]
    pub(crate) age_quota: Option<BacklogQuota>,
    /// Limits on attempts, and the topic for dead letters. Without it, they go to the default topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<DeadLetter>,
    /// KeyShared: whether keys are assigned by consistent hashing, rather than by splitting ranges.
    pub subscription_key_shared_use_consistent_hashing: bool,
    /// Points of each consumer on the hash ring.
    pub subscription_key_shared_consistent_hashing_replica_points: u32,
    /// KeyShared: the entries per consumer that may wait in replay before reading stops; 0 disables
    /// this limit.
    pub key_shared_look_ahead_msg_in_replay_threshold_per_consumer: u64,
    /// KeyShared: the same limit for the whole subscription.
    pub key_shared_look_ahead_msg_in_replay_threshold_per_subscription: u64,
    /// Failover: how long a new active consumer waits for the previous one's acks.
    pub active_consumer_failover_delay_time_millis: u64,
    /// Failover on partitions: how long membership must be stable before a consumer of equal
    /// priority takes over.
    pub failover_rebalance_quiet_millis: u64,
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Exponential backoff for nacked entries.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Backoff {
    /// The delay after the first nack. With 0 in a policy, a consumer of the library retries at once the
    /// first time, and then after 100 ms, doubling to a minute. A Pulsar client has only its own delay.
    #[serde(rename = "initialMillis", alias = "initialMs")]
    pub initial_ms: u64,
    /// The factor applied for each further nack.
    pub multiplier: f64,
    /// The maximum delay.
    #[serde(rename = "maxMillis", alias = "maxMs")]
    pub max_ms: u64,
}

/// The action for an entry that was not delivered before its deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DeadlineAction {
    /// Discard and count it.
    #[default]
    Drop,
    /// Make it a dead letter.
    DeadLetter,
}

/// Retains entries that every durable subscription has acked, for readers, seeks and future
/// subscriptions. They are removed once either limit is exceeded.
///
/// In-memory topics retain entries only until the memory is needed for new ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Retention {
    /// The maximum age; 0 disables retention and -1 means unlimited.
    pub retention_time_in_minutes: i64,
    /// The maximum size in MiB of all the topic's properties and bodies, including the backlog; 0
    /// disables retention and -1 means unlimited.
    #[serde(rename = "retentionSizeInMB")]
    pub retention_size_in_mb: i64,
}

/// Limits the backlog of a topic's slowest durable subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct BacklogQuota {
    /// Bytes of properties and bodies in the unacked entries; -1 means unlimited. An entry is accepted
    /// while the backlog is below this.
    pub limit_size: i64,
    /// The age in seconds of the oldest unacked entry; -1 means unlimited. The age of a delayed entry
    /// counts from its delivery time, and that of one which is postponed or in backoff from when it is due.
    pub limit_time: i64,
    /// The action on reaching a limit.
    pub policy: BacklogPolicy,
}

/// The action on reaching a backlog quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BacklogPolicy {
    /// Producers wait until there is room. A Pulsar client cannot open a new one meanwhile.
    #[default]
    ProducerRequestHold,
    /// Entries and new producers are refused until there is room.
    ProducerException,
    /// The oldest entries of the slowest subscriptions are acked, delivered or not.
    ConsumerBacklogEviction,
}

/// Where dead letters go, and the limits of consumers that name none of their own. The limits apply to
/// Shared and KeyShared subscriptions, and to others with a backoff or an ack timeout, except stages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct DeadLetter {
    /// Dead-letters an entry that is nacked with this redelivery count; 0 means never.
    pub max_redeliver_count: u32,
    /// Dead-letters an entry that returns for any reason after this many deliveries, which also
    /// catches messages that crash their consumers. An entry that a library consumer has only
    /// prefetched was not delivered. With 0, deliveries are not counted.
    ///
    /// With either limit, the engine searches for the job that has crashed the process. Delivery is
    /// slower meanwhile, because each job is recorded on disk before it runs. Suspects run one at a
    /// time, each for at most 1 second at first. If one takes longer, all run together until the
    /// next crash, which raises that time to 15 seconds and then to 4 minutes. After that, a job is
    /// no longer a suspect once it has run for an hour. So slow jobs can cost up to three more
    /// crashes. The search covers up to 100,000 entries. While it lasts, a consumer prefetches
    /// nothing until it receives, so its first `try_recv` finds nothing.
    pub max_deliveries: u32,
    /// The dead-letter topic, by default `<topic without -partition-N>-<subscription>-DLQ`. It is
    /// created with the source topic's durability.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// A subscription created on that topic at the earliest position, so that dead letters are
    /// retained.
    pub initial_subscription: String,
}

impl Default for BacklogQuota {
    fn default() -> Self {
        Self {
            limit_size: -1,
            limit_time: -1,
            policy: BacklogPolicy::default(),
        }
    }
}

impl Default for DeadLetter {
    fn default() -> Self {
        Self {
            max_redeliver_count: 0,
            max_deliveries: 0,
            topic: None,
            initial_subscription: DEAD_LETTER_SUBSCRIPTION.to_owned(),
        }
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            max_unacked_messages_per_consumer: 50_000,
            max_unacked_messages_per_subscription: 200_000,
            max_unacked_messages_unblock_ratio: 0.5,
            max_consumers_per_subscription: 0,
            managed_ledger_max_unacked_ranges_to_persist: 10_000_000,
            auto_skip_non_recoverable_data: false,
            unblock_stuck_subscription_enabled: true,
            dispatch_paused: false,
            dispatch_rate: DispatchRate::default(),
            subscription_dispatch_rate: DispatchRate::default(),
            dispatch_throttling_on_non_backlog_consumer_enabled: true,
            managed_ledger_cursor_backlogged_threshold: 1_000,
            dispatch_throttling_on_batch_message_enabled: false,
            dispatcher_max_round_robin_batch_size: 20,
            dispatcher_max_read_batch_size: 100,
            dispatcher_max_read_size_bytes: 5 << 20,
            // Eight reads of 256 KiB keep a device busy: O_DIRECT reads reach their bandwidth at
            // four.
            dispatcher_read_ahead_bytes: 2 << 20,
            non_durable_seek_grace_ms: 10_000,
            subscription_redelivery_tracker_enabled: true,
            acknowledgment_at_batch_index_level_enabled: true,
            redelivery_backoff: Backoff::default(),
            delayed_delivery_enabled: true,
            delayed_delivery_max_delay_in_millis: 0,
            delayed_delivery_max_entries_per_subscription: 4_000_000,
            deduplication_enabled: false,
            deduplication_limits: None,
            id_window: IdWindow::default(),
            message_ttl_seconds: 0,
            max_delivery_lag_millis: 0,
            deadline_action: DeadlineAction::Drop,
            retention: Retention::default(),
            backlog_quota: BacklogQuota::default(),
            age_quota: None,
            dead_letter: None,
            subscription_key_shared_use_consistent_hashing: true,
            subscription_key_shared_consistent_hashing_replica_points: 100,
            key_shared_look_ahead_msg_in_replay_threshold_per_consumer: 4_000,
            key_shared_look_ahead_msg_in_replay_threshold_per_subscription: 40_000,
            active_consumer_failover_delay_time_millis: 1_000,
            failover_rebalance_quiet_millis: 1_000,
        }
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            initial_ms: 0,
            multiplier: 2.0,
            max_ms: 60_000,
        }
    }
}

impl Policy {
    /// Validates the policy.
    ///
    /// # Errors
    /// Names the invalid setting and its valid range.
    pub fn check(&self) -> Result<(), &'static str> {
        let Retention {
            retention_time_in_minutes: minutes,
            retention_size_in_mb: mb,
        } = self.retention;
        if minutes < -1 || mb < -1 || (minutes == 0) != (mb == 0) {
            return Err(
                "retention: time and size must both be 0 (disabled), or each be positive or -1 (unlimited)",
            );
        }
        let quota = &self.backlog_quota;
        if quota.limit_size < -1 || quota.limit_time < -1 {
            return Err("backlogQuota: limits must be at least 0, or -1 (unlimited)");
        }
        if !(0.0..=1.0).contains(&self.max_unacked_messages_unblock_ratio) {
            return Err("maxUnackedMessagesUnblockRatio: must be from 0 to 1");
        }
        if self.subscription_key_shared_consistent_hashing_replica_points > 10_000 {
            return Err("subscriptionKeySharedConsistentHashingReplicaPoints: at most 10000");
        }
        let backoff = &self.redelivery_backoff;
        if !(1.0..f64::INFINITY).contains(&backoff.multiplier) || backoff.max_ms > WAIT_MS_MAX {
            return Err(
                "redeliveryBackoff: multiplier must be at least 1, and maxMillis at most a year",
            );
        }
        let takeover_ms = self.active_consumer_failover_delay_time_millis;
        if takeover_ms.max(self.failover_rebalance_quiet_millis) > WAIT_MS_MAX {
            return Err("Failover delays must be at most a year");
        }
        if self.dispatcher_max_read_batch_size == 0 || self.dispatcher_max_read_size_bytes == 0 {
            return Err(
                "dispatcherMaxReadBatchSize and dispatcherMaxReadSizeBytes must be at least 1",
            );
        }
        self.dispatch_rate.check()?;
        self.subscription_dispatch_rate.check()
    }
}

impl Retention {
    /// Returns whether retention is enabled.
    pub(crate) fn keeps(&self) -> bool {
        self.retention_time_in_minutes != 0
    }

    /// Returns the earliest publish time that is retained.
    pub(crate) fn oldest_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.age_max_ms())
    }

    /// Returns `u64::MAX` if unlimited.
    pub(crate) fn age_max_ms(&self) -> u64 {
        let minutes = u64::try_from(self.retention_time_in_minutes);
        minutes.map_or(u64::MAX, |minutes| minutes.saturating_mul(60_000))
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        let mb = u64::try_from(self.retention_size_in_mb);
        mb.map_or(u64::MAX, |mb| mb.saturating_mul(1 << 20))
    }
}

impl BacklogQuota {
    pub(crate) fn is_limited(&self) -> bool {
        self.limit_size >= 0 || self.limit_time >= 0
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        u64::try_from(self.limit_size).unwrap_or(u64::MAX)
    }

    /// Returns `u64::MAX` if unlimited.
    pub(crate) fn age_max_ms(&self) -> u64 {
        let seconds = u64::try_from(self.limit_time);
        seconds.map_or(u64::MAX, |seconds| seconds.saturating_mul(1_000))
    }
}

impl Backoff {
    /// The library's default, which applies from the second nack on.
    pub(crate) const AFTER_FIRST_RETRY: Backoff = Backoff {
        initial_ms: 100,
        multiplier: 2.0,
        max_ms: 60_000,
    };

    /// Returns the delay in nanoseconds after the `count`-th nack, counting from 1.
    #[must_use]
    pub fn delay_ns(&self, count: u32) -> u64 {
        if self.initial_ms == 0 {
            return 0;
        }
        let factor = self
            .multiplier
            .max(1.0)
            .powi(count.saturating_sub(1).min(1_000).cast_signed());
        let delay_ms = (self.initial_ms as f64 * factor).min(self.max_ms as f64);
        (delay_ms * 1e6) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_maximum() {
        let backoff = Backoff {
            initial_ms: 100,
            multiplier: 2.0,
            max_ms: 1_000,
        };
        let delays_ms = [1, 2, 3, 4, 5, u32::MAX].map(|count| backoff.delay_ns(count) / 1_000_000);
        assert_eq!(delays_ms, [100, 200, 400, 800, 1_000, 1_000]);
        assert_eq!(Backoff::default().delay_ns(7), 0);
    }

    #[test]
    fn missing_fields_get_defaults() {
        let read: Policy = serde_json::from_str("{\"maxUnackedMessagesPerConsumer\":7}").unwrap();
        let expected = Policy {
            max_unacked_messages_per_consumer: 7,
            ..Policy::default()
        };
        assert_eq!(read, expected);
    }
}
