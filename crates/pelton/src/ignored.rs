//! Finds the settings of policies, rates and engines that would have no effect, so that their calls can fail.
//!
//! Each text names the setting and the remedy.

use crate::{DispatchRate, Durability, Policy};

/// The settings that are checked, each with whether it would be ignored and the text for that case.
pub(crate) type Checks<const N: usize> = [(bool, &'static str); N];

/// Fails with the text of the first check that applies.
pub(crate) fn check(checks: &[(bool, &'static str)]) -> Result<(), &'static str> {
    checks.iter().find(|it| it.0).map_or(Ok(()), |it| Err(it.1))
}

pub(crate) fn in_rate(rate: &DispatchRate) -> Checks<4> {
    [
        (
            // The default is 0 too, but has no period.
            rate.messages.max(rate.bytes) == 0 && rate.period_s > 0,
            "the rate is 0; halt delivery with set_paused or a Stop, or remove the limit with \
             DispatchRate::default()",
        ),
        (
            rate.burst_messages.is_some() && rate.messages <= 0 && rate.bytes > 0,
            "burst_messages is set, but the rate limits only bytes; set burst_bytes",
        ),
        (
            rate.burst_bytes.is_some() && rate.bytes <= 0 && rate.messages > 0,
            "burst_bytes is set, but the rate limits only messages; set burst_messages",
        ),
        (
            [rate.burst_messages, rate.burst_bytes].contains(&Some(0)),
            "the burst is 0; leave it out for the default",
        ),
    ]
}

/// Checks the engine's limit, which has no publish rate to follow.
pub(crate) fn check_engine_rate(rate: &DispatchRate) -> Result<(), &'static str> {
    let relative = "the engine's rate cannot be relative_to_publish_rate; limit each topic instead";
    check(&[(rate.relative_to_publish_rate, relative)])?;
    check(&in_rate(rate))
}

/// Checks a change of a topic's policy. A stored policy or a server's admin API may have set a value that has
/// no effect, which must not block the changes of other fields.
pub(crate) fn check_policy(
    durability: Durability,
    old: &Policy,
    new: &Policy,
) -> Result<(), &'static str> {
    let mut changes = in_policy(durability, old).zip(in_policy(durability, new));
    let added = changes.find(|((was, _), (is, _))| *is && !was);
    added.map_or(Ok(()), |(_, (_, text))| Err(text))
}

fn in_policy(
    durability: Durability,
    policy: &Policy,
) -> impl Iterator<Item = (bool, &'static str)> {
    let (backoff, quota) = (policy.redelivery_backoff, &policy.backlog_quota);
    let keeps_nothing = durability == Durability::NonPersistent;
    let checks = [
        (
            backoff.initial_ms > backoff.max_ms,
            "the initial_ms of redelivery_backoff is above its max_ms; raise that",
        ),
        (
            policy.dispatcher_max_round_robin_batch_size == 0,
            "dispatcher_max_round_robin_batch_size is 0; set it to at least 1",
        ),
        (
            keeps_nothing && (quota.limit_size >= 0 || quota.limit_time >= 0),
            "a non-persistent topic has no backlog for a backlog_quota; use a memory topic",
        ),
        (
            keeps_nothing && (policy.message_ttl_seconds > 0 || policy.max_delivery_lag_millis > 0),
            "a non-persistent topic keeps no message for a TTL or a maximum delivery lag; use a memory topic",
        ),
    ];
    let rates = [&policy.dispatch_rate, &policy.subscription_dispatch_rate];
    checks
        .into_iter()
        .chain(rates.into_iter().flat_map(in_rate))
}
