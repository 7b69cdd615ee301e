//! Finds the options of a consumer that are invalid, or that it could not honour.

use super::SubscribeBuilder;
use crate::Durability;
use crate::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use crate::ignored::{self, Checks};
use crate::port::{AttemptLimit, COMPACTION_SUBSCRIPTION};

impl SubscribeBuilder {
    /// Returns the first such option, with the remedy.
    pub(super) fn invalid_option(&self) -> Option<&'static str> {
        let checked = ignored::check(&self.of_values())
            .and(ignored::check(&self.of_pool()))
            .and(ignored::check(&self.of_non_persistent()))
            .and(ignored::check(&self.of_kind()))
            .and(ignored::check(&self.of_stage()));
        checked.err()
    }

    #[rustfmt::skip]
    fn of_values(&self) -> Checks<6> {
        let (newest, backoff) = (self.keep_newest, self.delays.redelivery);
        [
            (self.subscription == COMPACTION_SUBSCRIPTION,
                "the subscription of that name holds the compacted view; use another name"),
            (newest.is_some_and(|it| it.messages == 0),
                "keep_newest is zero; keep at least one message"),
            (newest.is_some_and(|it| it.bytes == 0),
                "keep_newest_bytes is zero; keep at least one byte"),
            (self.has_ack_timeout && self.delays.ack_timeout_ms == 0,
                "ack_timeout is zero; leave it out for no timeout"),
            (self.attempts == AttemptLimit::Own(0),
                "attempts is zero, so nothing would be delivered; use 1 for no retries"),
            // A maximum of zero means no delay at all.
            (backoff.is_some_and(|it| (1..it.initial_ms).contains(&it.max_ms)),
                "the first delay of the backoff is longer than its maximum; swap the two arguments"),
        ]
    }

    #[rustfmt::skip]
    fn of_pool(&self) -> Checks<4> {
        [
            (self.kind.is_single(),
                "a pool needs a Shared or KeyShared subscription"),
            (!self.auto,
                "a pool cannot have manual_permits; its workers take a message when they are free"),
            (self.key_shared.allow_out_of_order_delivery,
                "a pool cannot have allow_out_of_order_delivery; subscribe as Shared if order does not matter"),
            (!self.key_shared.ranges.is_empty(),
                "a pool cannot have key_ranges, because any of its workers takes any key"),
        ]
        .map(|(is_set, text)| (is_set && self.is_pool, text))
    }

    #[rustfmt::skip]
    fn of_non_persistent(&self) -> Checks<7> {
        let keeps_nothing = self.topic.durability == Durability::NonPersistent;
        [
            (self.is_pool,
                "a non-persistent topic keeps no message until a worker of a pool is free; use a memory topic"),
            (self.keep_newest.is_some(),
                "a non-persistent topic has no backlog for keep_newest; use a memory topic"),
            (self.read_compacted,
                "a non-persistent topic keeps no values for read_compacted; use a memory topic"),
            (self.has_ack_timeout,
                "a non-persistent topic redelivers nothing after an ack_timeout; use a memory topic"),
            (self.has_attempts(),
                "a non-persistent topic makes no further attempts; use a memory topic"),
            (self.delays.redelivery.is_some(),
                "a non-persistent topic redelivers nothing after a redelivery_backoff; use a memory topic"),
            (self.has_histograms,
                "a non-persistent topic has no acks for latency_histograms to time; use a memory topic"),
        ]
        .map(|(is_set, text)| (is_set && keeps_nothing, text))
    }

    #[rustfmt::skip]
    fn of_kind(&self) -> Checks<4> {
        let takes_ranges = self.kind == KeyShared || (self.kind == Exclusive && !self.durable);
        [
            (self.read_compacted && !self.kind.is_single(),
                "read_compacted needs an Exclusive or Failover subscription"),
            (!self.key_shared.ranges.is_empty() && !takes_ranges,
                "key_ranges needs a KeyShared subscription, or one that is Exclusive and non_durable"),
            (self.key_shared.allow_out_of_order_delivery && self.kind != KeyShared,
                "allow_out_of_order_delivery needs a KeyShared subscription"),
            (self.priority_level != 0 && !matches!(self.kind, Shared | Failover),
                "priority_level needs a Shared or Failover subscription"),
        ]
    }

    #[rustfmt::skip]
    fn of_stage(&self) -> Checks<4> {
        let is_stage = self.is_handler || self.is_exactly_once;
        [
            (self.is_handler && !self.stops.is_empty(),
                "a handler has no receive for stop_on to end; close its guard, or use a consumer"),
            (self.is_handler && self.has_ack_timeout,
                "a handler cannot have an ack_timeout, because its shard waits for it; use a consumer"),
            (is_stage && !self.auto,
                "a handler or a stage cannot have manual_permits; use a consumer"),
            (is_stage && self.on_drop.is_some(),
                "a handler or a stage cannot have on_drop; use a consumer"),
        ]
    }
}
