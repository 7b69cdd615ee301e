//! Finds the settings of policies, rates and engines that have no effect.
//!
//! Released programs may pass them, so they get the warning `option_ignored` instead of an error.
//! Each text names the setting and the remedy. `SubscribeOption` does the same for the options of a
//! consumer.

use pelton_shard::Warnings;

use crate::{Backoff, DispatchRate, Durability, Policy};

/// The settings that are checked, each with whether it is ignored and the text for that case.
pub(crate) type Checks<const N: usize> = [(bool, &'static str); N];

/// Gives a warning about `subject` for each check that applies.
#[inline(never)]
pub(crate) fn warn(to: &Warnings, subject: &str, checks: &[(bool, &str)]) {
    for (_, text) in checks.iter().filter(|it| it.0) {
        pelton_shard::warning!(to, OptionIgnored, "{subject} ignores {text}");
    }
}

/// Returns whether the first delay is longer than the maximum. A maximum of zero means no delay at
/// all.
pub(crate) fn is_reversed(backoff: Backoff) -> bool {
    (1..backoff.initial_ms).contains(&backoff.max_ms)
}

pub(crate) fn in_rate(rate: &DispatchRate) -> Checks<4> {
    [
        (
            // The default is 0 too, but has no period.
            rate.messages.max(rate.bytes) == 0 && rate.period_s > 0,
            "a rate of 0, which is no limit; halt delivery with set_paused or a Stop, or remove the \
             limit with DispatchRate::default()",
        ),
        (
            rate.burst_messages.is_some() && rate.messages <= 0 && rate.bytes > 0,
            "burst_messages, because its rate limits only bytes; set burst_bytes",
        ),
        (
            rate.burst_bytes.is_some() && rate.bytes <= 0 && rate.messages > 0,
            "burst_bytes, because its rate limits only messages; set burst_messages",
        ),
        (
            [rate.burst_messages, rate.burst_bytes].contains(&Some(0)),
            "a burst of 0, and allows 1; leave it out for the default",
        ),
    ]
}

/// Warns of the engine's limit, which has no publish rate to follow.
pub(crate) fn warn_of_engine_rate(to: &Warnings, rate: &DispatchRate) {
    let relative = "relative_to_publish_rate, so its rate is fixed; limit each topic instead";
    warn(
        to,
        "the engine",
        &[(rate.relative_to_publish_rate, relative)],
    );
    warn(to, "the engine", &in_rate(rate));
}

pub(crate) fn warn_of_policy(
    to: &Warnings,
    (topic, durability): (&str, Durability),
    policy: &Policy,
) {
    let (subject, quota) = (format!("topic {topic:?}"), &policy.backlog_quota);
    let (backoff, keeps_nothing) = (
        policy.redelivery_backoff,
        durability == Durability::NonPersistent,
    );
    let checks = [
        (
            backoff.initial_ms > backoff.max_ms,
            "the initial_ms of its redelivery_backoff, because max_ms is lower; raise that",
        ),
        (
            policy.dispatcher_max_round_robin_batch_size == 0,
            "a dispatcher_max_round_robin_batch_size of 0, and uses 1; set it to at least 1",
        ),
        (
            keeps_nothing && (quota.limit_size >= 0 || quota.limit_time >= 0),
            "its backlog_quota, because it is non-persistent; use a memory topic",
        ),
        (
            keeps_nothing && (policy.message_ttl_seconds > 0 || policy.max_delivery_lag_millis > 0),
            "its TTL and maximum delivery lag, because it is non-persistent; use a memory topic",
        ),
    ];
    warn(to, &subject, &checks);
    warn(to, &subject, &in_rate(&policy.dispatch_rate));
    warn(to, &subject, &in_rate(&policy.subscription_dispatch_rate));
}
