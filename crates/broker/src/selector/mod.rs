//! Chooses the consumer for the next entry. This is where the subscription types differ.

mod election;
mod rotation;

use self::election::{Election, ElectionOptions};
use self::rotation::Rotation;
use crate::api::{Policy, RequestError, Subscribe, SubscriptionKind};
use crate::consumer::{Consumer, Consumers};
use crate::ids::Port;
use crate::keys::{KeyOrder, KeyRange, Owners, Ring, Split, Sticky};

pub(crate) use election::Step;

/// Entries per turn for a consumer that has no competitors.
const ENTRIES_ALONE: u64 = 100;

#[derive(Debug)]
pub(crate) enum Selector {
    Exclusive(Sole),
    Failover(Box<Election>),
    Shared(Rotation),
    KeyShared(Box<KeyOrder>),
}

/// The consumer of an Exclusive subscription.
#[derive(Debug)]
pub(crate) struct Sole {
    slot: Option<u32>,
    /// The key hashes that a reader wants, or none for all.
    ranges: Box<[KeyRange]>,
}

impl Default for Selector {
    fn default() -> Self {
        Self::Shared(Rotation::default())
    }
}

impl Selector {
    /// Creates the selector that a subscription's first consumer asks for.
    pub(crate) fn new(
        first: &Subscribe,
        topic: &str,
        partition: Option<u32>,
        policy: &Policy,
    ) -> Self {
        match first.kind {
            SubscriptionKind::Exclusive => Selector::Exclusive(Sole {
                slot: None,
                // A durable subscription would lose the other keys for its later consumers.
                ranges: match first.durable {
                    true => Box::default(),
                    false => first.key_shared.ranges.as_slice().into(),
                },
            }),
            SubscriptionKind::Failover => {
                let options = election_options(policy);
                let election = Election::new(topic, partition, options);
                Selector::Failover(Box::new(election))
            }
            SubscriptionKind::Shared => Selector::Shared(Rotation::default()),
            SubscriptionKind::KeyShared => {
                let points = policy.subscription_key_shared_consistent_hashing_replica_points;
                let owners = if !first.key_shared.ranges.is_empty() {
                    Owners::Sticky(Sticky::default())
                } else if policy.subscription_key_shared_use_consistent_hashing {
                    Owners::Ring(Ring::new(points))
                } else {
                    Owners::Split(Split::default())
                };
                let out_of_order = first.key_shared.allow_out_of_order_delivery;
                Selector::KeyShared(Box::new(match first.pool {
                    Some(_) => KeyOrder::serial(owners),
                    None => KeyOrder::new(owners, out_of_order),
                }))
            }
        }
    }

    /// Applies new Failover delays. The key assignment stays while any consumer is attached.
    pub(crate) fn set_policy(&mut self, policy: &Policy) {
        if let Selector::Failover(election) = self {
            election.set_options(election_options(policy));
        }
    }

    /// Returns whether a new consumer is compatible with the attached Key_Shared consumers.
    pub(crate) fn accepts_key_mode(&self, request: &Subscribe) -> bool {
        let mode = &request.key_shared;
        let Selector::KeyShared(order) = self else {
            return true;
        };
        let sticky = matches!(order.owners(), Owners::Sticky(_));
        sticky != mode.ranges.is_empty()
            && order.is_out_of_order() == mode.allow_out_of_order_delivery
            && order.is_serial() == request.pool.is_some()
    }

    /// Returns the key hashes of a reader that wants only some.
    #[inline]
    pub(crate) fn reader_ranges(&self) -> Option<&[KeyRange]> {
        match self {
            Selector::Exclusive(sole) if !sole.ranges.is_empty() => Some(&sole.ranges),
            _ => None,
        }
    }

    /// Assigns hash ranges to a new Key_Shared consumer, or fails if they are taken.
    pub(crate) fn assign_keys(
        &mut self,
        request: &Subscribe,
        topic: &str,
    ) -> Result<(), RequestError> {
        let Self::KeyShared(order) = self else {
            return Ok(());
        };
        let joined = order.join(request.slot, &request.consumer, &request.key_shared.ranges);
        joined.map_err(|why| RequestError::KeyRanges {
            topic: topic.to_owned(),
            subscription: request.subscription.clone(),
            why,
        })
    }

    pub(crate) fn join(&mut self, consumer: &Consumer, rank: Option<u64>, now_ns: u64) -> Step {
        let slot = consumer.id().slot;
        match self {
            Self::Exclusive(sole) => sole.slot = Some(slot),
            Self::Failover(election) => {
                let priority = consumer.priority_level();
                return election.join(slot, consumer.name(), priority, rank, now_ns);
            }
            Self::Shared(_) | Self::KeyShared(_) => {}
        }
        Step::Nothing
    }

    /// Makes a consumer selectable.
    pub(crate) fn list(&mut self, Port(slot): Port, consumer: &mut Consumer) {
        if consumer.set_listed(true) {
            return;
        }
        match self {
            Selector::Shared(rotation) => rotation.push(slot, consumer.priority_level()),
            Selector::KeyShared(order) => order.set_eligible(slot, true),
            Selector::Exclusive(_) | Selector::Failover(_) => {}
        }
    }

    /// Stops selecting a consumer that is closing.
    pub(crate) fn remove(&mut self, Port(slot): Port, consumer: &mut Consumer) {
        // Taking back its entries can unblock it, if some have expired. The flag stays set, so that
        // `list` does not queue it again then.
        let listed = consumer.set_listed(true);
        match self {
            Selector::Exclusive(sole) => sole.slot = None,
            Selector::Shared(rotation) if listed => {
                rotation.remove(slot, consumer.priority_level());
            }
            Selector::KeyShared(order) => order.leave(slot),
            Selector::Shared(_) | Selector::Failover(_) => {}
        }
    }

    /// Returns the active consumer of an Exclusive or Failover subscription.
    pub(crate) fn active(&self) -> Option<Port> {
        match self {
            Selector::Exclusive(sole) => sole.slot.map(Port),
            Selector::Failover(election) => election.active().map(Port),
            Selector::Shared(_) | Selector::KeyShared(_) => None,
        }
    }

    /// Returns the next consumer and the entries left in its turn. Key_Shared selects by entry
    /// instead.
    #[inline(always)]
    pub(crate) fn pick(
        &mut self,
        consumers: &mut Consumers,
        entries_per_turn: u64,
    ) -> Option<(Port, u64)> {
        let mut is_ready = |slot: u32| {
            consumers.get_mut(Port(slot)).is_some_and(|consumer| {
                let ready = consumer.poll_ready();
                consumer.set_listed(ready);
                ready
            })
        };
        match self {
            Selector::Exclusive(sole) => {
                let slot = sole.slot?;
                is_ready(slot).then_some((Port(slot), ENTRIES_ALONE))
            }
            Selector::Failover(election) => {
                let slot = election.may_start()?;
                is_ready(slot).then_some((Port(slot), ENTRIES_ALONE))
            }
            Selector::Shared(rotation) => rotation
                .pick(entries_per_turn, ENTRIES_ALONE, is_ready)
                .map(|(slot, entries)| (Port(slot), entries)),
            Selector::KeyShared(_) => None,
        }
    }

    /// Records a delivery to the picked consumer.
    #[inline]
    pub(crate) fn took(&mut self, Port(slot): Port, entries: u64) {
        if let Selector::Shared(rotation) = self {
            rotation.took(slot, entries);
        }
    }

    #[inline]
    pub(crate) fn end_of_pass(&mut self) {
        if let Selector::Shared(rotation) = self {
            rotation.end_of_pass();
        }
    }
}

fn election_options(policy: &Policy) -> ElectionOptions {
    let ns = |ms: u64| ms.saturating_mul(1_000_000);
    ElectionOptions {
        quiet_ns: ns(policy.failover_rebalance_quiet_millis),
        takeover_ns: ns(policy.active_consumer_failover_delay_time_millis),
    }
}
