//! Chooses the consumer for the next entry. This is where the subscription types differ.

mod election;
mod keyed_pool;
mod rotation;

use self::election::{Election, ElectionOptions};
use self::rotation::Rotation;
use crate::api::{Policy, RequestError, Subscribe, SubscriptionKind};
use crate::consumer::{Consumer, Consumers};
use crate::ids::Port;
use crate::keys::{AssignError, KeyOrder, KeyRange, Owners, Ring, Split, Sticky};

pub(crate) use election::Step;
pub(crate) use keyed_pool::{KeyedPool, Sweep};

/// Entries per turn for a consumer that has no competitors.
const ENTRIES_ALONE: u64 = 100;

#[derive(Debug)]
pub(crate) enum Selector {
    Exclusive(Sole),
    Failover(Box<Election>),
    Shared(Rotation),
    KeyShared(Box<KeyOrder>),
    KeyedPool(Box<KeyedPool>),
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
                match &first.pool {
                    Some(pool) => {
                        Selector::KeyedPool(Box::new(KeyedPool::new(owners, pool.key_limits)))
                    }
                    None => Selector::KeyShared(Box::new(KeyOrder::new(owners, out_of_order))),
                }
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
            return self.keyed_pool().is_none() || request.pool.is_some();
        };
        let sticky = matches!(order.owners(), Owners::Sticky(_));
        sticky != mode.ranges.is_empty()
            && order.is_out_of_order() == mode.allow_out_of_order_delivery
            && request.pool.is_none()
    }

    #[inline(always)]
    pub(crate) fn keyed_pool(&self) -> Option<&KeyedPool> {
        match self {
            Selector::KeyedPool(pool) => Some(pool),
            _ => None,
        }
    }

    #[inline(always)]
    pub(crate) fn keyed_pool_mut(&mut self) -> Option<&mut KeyedPool> {
        match self {
            Selector::KeyedPool(pool) => Some(pool),
            _ => None,
        }
    }

    /// Returns the assignment of the keys of a Key_Shared subscription.
    pub(crate) fn owners(&self) -> Option<&Owners> {
        match self {
            Selector::KeyShared(order) => Some(order.owners()),
            Selector::KeyedPool(pool) => Some(pool.queues.owners()),
            _ => None,
        }
    }

    /// Gives a consumer its share of the keys, if this is a Key_Shared subscription.
    pub(crate) fn add_owner(
        &mut self,
        Port(slot): Port,
        name: &str,
        ranges: &[KeyRange],
    ) -> Result<(), AssignError> {
        match self {
            Selector::KeyShared(order) => order.join(slot, name, ranges),
            Selector::KeyedPool(pool) => pool.queues.join(slot, name),
            _ => Ok(()),
        }
    }

    /// Returns up to `count` entries that are likely to be delivered after `first`.
    pub(crate) fn followers(&self, first: u64, count: u64) -> Vec<u64> {
        let Selector::KeyedPool(pool) = self else {
            return Vec::from_iter(first + 1..=first + count);
        };
        let others = pool.queues.upcoming(count + 1).filter(|&it| it != first);
        others.take(count as usize).collect()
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
        let joined = self.add_owner(
            Port(request.slot),
            &request.consumer,
            &request.key_shared.ranges,
        );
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
            Self::Shared(_) | Self::KeyShared(_) | Self::KeyedPool(_) => {}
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
            Selector::Exclusive(_) | Selector::Failover(_) | Selector::KeyedPool(_) => {}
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
            Selector::KeyedPool(pool) => pool.queues.leave(slot),
            Selector::Shared(_) | Selector::Failover(_) => {}
        }
    }

    /// Returns the active consumer of an Exclusive or Failover subscription.
    pub(crate) fn active(&self) -> Option<Port> {
        match self {
            Selector::Exclusive(sole) => sole.slot.map(Port),
            Selector::Failover(election) => election.active().map(Port),
            Selector::Shared(_) | Selector::KeyShared(_) | Selector::KeyedPool(_) => None,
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
            Selector::KeyShared(_) | Selector::KeyedPool(_) => None,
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
