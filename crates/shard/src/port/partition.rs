//! Rules for partitioned topics. Each partition is an ordinary topic named
//! `<topic>-partition-<index>`.

use std::collections::BTreeSet;

use pelton_broker::storage::Durability;
use pelton_broker::{FoundTopic, NamedOp, Request, RequestError, Resource, check_name};

/// The server's largest partition count. Clients open a producer or consumer for each partition.
pub const PARTITIONS_MAX: u32 = 1_000;

/// Returns the name of a partition of `topic`.
#[must_use]
pub fn name(topic: &str, index: u32) -> String {
    format!("{topic}-partition-{index}")
}

/// Returns the topic and index that [`name`] turns into `partition`, if there are any.
#[must_use]
pub fn parse(partition: &str) -> Option<(&str, u32)> {
    let (topic, index) = partition.rsplit_once("-partition-")?;
    let index = index.parse().ok()?;
    (name(topic, index) == partition).then_some((topic, index))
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

/// The state that new partitions copy from existing ones: their durable subscriptions, and the
/// spelling of their name.
///
/// A topic without subscriptions retains nothing, so a partition created without them would lose
/// every message published before consumers discover it. The partitions share rate limits and a
/// dead-letter topic by the name of their parent.
#[derive(Debug, Default)]
pub struct Inherited {
    subscriptions: BTreeSet<String>,
    first: Option<Box<FoundTopic>>,
}

impl Inherited {
    /// Returns the names of the subscriptions.
    #[must_use]
    pub fn subscriptions(&self) -> &BTreeSet<String> {
        &self.subscriptions
    }

    /// Returns the first of the existing partitions.
    #[must_use]
    pub fn first(&self) -> Option<&FoundTopic> {
        self.first.as_deref()
    }

    /// Returns the request that creates a topic and these subscriptions atomically. `is_partition`
    /// marks a partition whose count no catalog stores.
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
        Request::Named(
            name,
            NamedOp::Create {
                durability,
                subscriptions: self.subscriptions.clone(),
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
            inherited.first.get_or_insert(found);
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
