//! The topic and the options that a seed draws.

use std::time::Duration;

use pelton::Durability::{self, Memory, Synced, Written};
use pelton::SubscriptionKind::{KeyShared, Shared};
use pelton::{OnDrop, SubscribeBuilder};

use crate::common::Random;

pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) durability: Durability,
    pub(super) partitions: usize,
    pub(super) is_keyed: bool,
    pub(super) window: u32,
    pub(super) backoff: Duration,
    pub(super) max_deliveries: u32,
    pub(super) has_timeout: bool,
    pub(super) has_moves: bool,
    pub(super) has_crashes: bool,
    /// Whether another consumer comes and goes. Beside a keyed pool, that is another pool.
    pub(super) has_neighbour: bool,
    /// Whether the run keeps returning to a state in which the pool has a read lease.
    pub(super) has_leases: bool,
}

impl Plan {
    pub(super) fn draw(random: &mut Random) -> Plan {
        let durability = [Memory, Written, Synced, Synced][random.below(4)];
        let has_crashes = durability != Memory && random.one_in(2);
        Plan {
            durability,
            partitions: 1 + random.below(3),
            is_keyed: random.one_in(2),
            window: [1, 3, 20, 1_000][random.below(4)],
            backoff: Duration::from_millis([0, 200][random.below(2)]),
            // A crash can lose an attempt, so the model would not know which is the last.
            max_deliveries: if has_crashes {
                1_000
            } else {
                [0, 3][random.below(2)]
            },
            has_timeout: !random.one_in(3),
            has_moves: random.one_in(2),
            has_crashes,
            has_neighbour: random.one_in(3),
            has_leases: false,
        }
    }

    pub(super) fn draw_for_leases(random: &mut Random) -> Plan {
        Plan {
            durability: Memory,
            is_keyed: false,
            has_crashes: false,
            has_leases: true,
            ..Plan::draw(random)
        }
    }

    pub(super) fn apply(&self, mut builder: SubscribeBuilder) -> SubscribeBuilder {
        if self.has_timeout {
            builder = builder.ack_timeout(TIMEOUT);
        }
        if !self.backoff.is_zero() {
            builder = builder.redelivery_backoff(self.backoff, self.backoff);
        }
        let kind = if self.is_keyed { KeyShared } else { Shared };
        builder.kind(kind).window(self.window).on_drop(OnDrop::Keep)
    }

    /// Returns a time in which the engine does everything that needs no timer.
    pub(super) fn slack(&self) -> Duration {
        Duration::from_millis(if self.has_moves { 300 } else { 60 })
    }
}
