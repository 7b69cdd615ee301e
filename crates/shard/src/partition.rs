//! Rules for partitioned topics. Each partition is an ordinary topic named
//! `<topic>-partition-<index>`.

use std::collections::BTreeSet;

use pelton_broker::storage::Durability;
use pelton_broker::{
    COMPACTION_SUBSCRIPTION, CONTINUOUS_PROPERTY, FoundTopic, InheritedPolicy, InitialPosition,
    NamedOp, Policy, Request, RequestError, Resource, SubscriptionOp, SubscriptionSettings,
    TopicId, TopicOp, check_name,
};
pub use pelton_wire::split_partition as parse;

/// The server's largest partition count. Clients open a producer or consumer for each partition.
pub const PARTITIONS_MAX: u32 = 1_000;

/// Returns the name of a partition of `topic`.
#[must_use]
pub fn name(topic: &str, index: u32) -> String {
    pelton_wire::partition_name(topic, index)
}

/// The reason a topic cannot have a given number of partitions.
#[derive(Debug)]
pub enum CountError {
    /// The count is zero, or would leave existing partitions unread.
    TooFew,
    /// The name of the last partition is invalid, typically because it is too long.
    InvalidName(RequestError),
}

/// Checks that a topic with `existing` partitions can grow to `count`.
///
/// # Errors
/// See [`CountError`].
pub fn check_count(topic: &str, existing: u32, count: u32) -> Result<(), CountError> {
    if count < existing.max(1) {
        return Err(CountError::TooFew);
    }
    // The last name is the longest.
    check_name(Resource::Topic, &name(topic, count - 1)).map_err(CountError::InvalidName)
}

/// A consumer of all partitions of a topic, which also wants those that are added.
pub trait Follower: Send + Sync {
    /// Attaches to a partition, unless it has done so. Partitions are announced in order, by any
    /// thread, so this must not block.
    fn follow(&self, index: u32, id: TopicId, durability: Durability);
}

/// The state that new partitions copy from existing ones: their durable subscriptions with the
/// settings that all partitions agree on, their policy, and the spelling of their name.
///
/// Without them, the first consumer to discover a partition could release messages before the other
/// subscriptions exist. The partitions share rate limits and a
/// dead-letter topic by the name of their parent.
#[derive(Debug, Default)]
pub struct Inherited {
    subscriptions: BTreeSet<String>,
    /// `None` until the settings of at least one partition are known.
    subscription_settings: Option<SubscriptionSettings>,
    /// What the program has set on the first partition, and what all have in common.
    policy: InheritedPolicy,
    first: Option<Box<FoundTopic>>,
}

impl Inherited {
    /// Returns the names of the subscriptions.
    #[must_use]
    pub fn subscriptions(&self) -> &BTreeSet<String> {
        &self.subscriptions
    }

    /// Adds the subscriptions of partitions that other engines have.
    pub fn add_subscriptions(&mut self, names: impl IntoIterator<Item = String>) {
        self.subscriptions.extend(names);
    }

    /// Returns the rates, properties and pauses that subscriptions have on every partition, or `None`
    /// if there is no partition.
    #[must_use]
    pub fn subscription_settings(&self) -> Option<&SubscriptionSettings> {
        self.subscription_settings.as_ref()
    }

    /// Keeps only the subscription settings that further partitions have too.
    pub fn narrow_settings(&mut self, others: impl IntoIterator<Item = SubscriptionSettings>) {
        for mut other in others {
            // The view's other properties are the status of one partition's last job.
            if let Some(mut view) = other.properties.remove(COMPACTION_SUBSCRIPTION)
                && let Some(marker) = view.remove_entry(CONTINUOUS_PROPERTY)
            {
                (other.properties).insert(COMPACTION_SUBSCRIPTION.to_owned(), [marker].into());
            }
            match &mut self.subscription_settings {
                Some(common) => common.keep_shared_with(&other),
                None => self.subscription_settings = Some(other),
            }
        }
    }

    /// Takes the subscription settings from these partitions alone. Those that are being added must not narrow them.
    #[must_use]
    pub fn with_settings_of<'a>(
        mut self,
        old: impl IntoIterator<Item = &'a FoundTopic>,
    ) -> Inherited {
        self.subscription_settings = None;
        self.narrow_settings(old.into_iter().map(|it| it.subscription_settings.clone()));
        self
    }

    /// Returns the first of the existing partitions.
    #[must_use]
    pub fn first(&self) -> Option<&FoundTopic> {
        self.first.as_deref()
    }

    /// Leaves out the fields of the policy that the program has not set.
    #[must_use]
    pub fn overridden_only(mut self) -> Inherited {
        self.policy.keep_shared_with(&Policy::default());
        self
    }

    /// Returns the requests that give a new partition what it lacks: it may have existed as a topic
    /// of that name, or the others may have changed while it was created.
    #[must_use]
    pub fn missing_from(&self, partition: &FoundTopic) -> Vec<Request> {
        let (id, current) = (partition.id, &partition.policy);
        let create = || SubscriptionOp::Create(InitialPosition::Earliest);
        let missing =
            (self.subscriptions.iter()).filter(|it| !partition.subscriptions.contains(it));
        let subscribe = |name: &String| Request::Subscription(id, name.clone(), create());
        let mut requests = Vec::from_iter(missing.map(subscribe));
        if let Some(settings) = &self.subscription_settings {
            for name in &self.subscriptions {
                let ops = settings.missing_from(&partition.subscription_settings, name);
                requests.extend(ops.map(|op| Request::Subscription(id, name.clone(), op)));
            }
        }
        let policy = self.policy.applied_to(current);
        if policy != *current {
            requests.push(Request::Topic(id, TopicOp::SetPolicy(Box::new(policy))));
        }
        requests
    }

    /// Returns the request that creates a topic with this state atomically. `is_partition` marks a
    /// partition whose count no catalog stores.
    #[must_use]
    pub fn create_request(
        &self,
        topic: &str,
        durability: Durability,
        is_partition: bool,
    ) -> Request {
        let name = match (
            self.first().and_then(|first| parse(&first.name)),
            parse(topic),
        ) {
            (Some((parent, _)), Some((_, index))) => name(parent, index),
            _ => topic.to_owned(),
        };
        let has_policy = self.policy != InheritedPolicy::default();
        Request::Named(
            name,
            NamedOp::Create {
                durability,
                subscriptions: self.subscriptions.clone(),
                subscription_settings: Box::new(
                    self.subscription_settings.clone().unwrap_or_default(),
                ),
                policy: has_policy.then(|| Box::new(self.policy.clone())),
                is_partition,
            },
        )
    }
}

impl FromIterator<Box<FoundTopic>> for Inherited {
    fn from_iter<I: IntoIterator<Item = Box<FoundTopic>>>(partitions: I) -> Inherited {
        let mut inherited = Inherited::default();
        for found in partitions {
            inherited
                .subscriptions
                .extend(found.subscriptions.iter().cloned());
            inherited.narrow_settings([found.subscription_settings.clone()]);
            if inherited.first.is_some() {
                inherited.policy.keep_shared_with(&found.policy);
            } else {
                inherited.policy = InheritedPolicy {
                    policy: found.policy.clone(),
                    overridden: found.overridden.clone(),
                };
                inherited.first = Some(found);
            }
        }
        inherited
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_never_shrinks_and_every_name_is_valid() {
        assert!(check_count("t", 3, 3).is_ok());
        assert!(matches!(check_count("t", 0, 0), Err(CountError::TooFew)));
        assert!(matches!(check_count("t", 3, 2), Err(CountError::TooFew)));
        let long = "t".repeat(500);
        assert!(check_count(&long, 0, 10).is_ok());
        assert!(matches!(
            check_count(&long, 0, 11),
            Err(CountError::InvalidName(_))
        ));
    }
}
