//! Topic and subscription names.

use std::ops::Range;

use pelton_shard::broker::{COMPACTION_SUBSCRIPTION, DEAD_LETTER_SUFFIX, Resource, check_name};
use pelton_shard::partition;
use pelton_wire::{Domain, TopicName};
use serde::{Deserialize, Serialize};

use crate::error::Refusal;

/// A topic name in canonical form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicPath {
    pub(crate) name: String,
    /// The name without `-partition-n`, under which schemas are stored.
    pub(crate) parent: String,
    pub(crate) partition: Option<i32>,
    pub(crate) persistent: bool,
}

impl TopicPath {
    /// Parses a short or full name.
    pub(crate) fn parse(text: &str) -> Result<TopicPath, Refusal> {
        let parsed = TopicName::parse(text).map_err(|error| {
            let code = pelton_wire::InvalidName::CODE;
            Refusal::new(code, format!("topic name {text:?}: {error}"))
        })?;
        Ok(TopicPath {
            name: parsed.to_string(),
            parent: parsed.parent().to_string(),
            partition: parsed.partition().map(u32::cast_signed),
            persistent: parsed.domain == Domain::Persistent,
        })
    }

    /// Returns the partitions with these numbers. Their names are not validated.
    pub(crate) fn partitions(&self, numbers: Range<u32>) -> Vec<TopicPath> {
        let partition = |number: u32| TopicPath {
            name: partition::name(&self.name, number),
            parent: self.name.clone(),
            partition: Some(number.cast_signed()),
            persistent: self.persistent,
        };
        numbers.map(partition).collect()
    }

    /// Returns the topic itself if `count` is 0, or else its partitions.
    pub(crate) fn or_partitions(&self, count: u32) -> Vec<TopicPath> {
        match count {
            0 => vec![self.clone()],
            _ => self.partitions(0..count),
        }
    }

    /// Returns `true` if the name ends like the default name of a dead-letter topic.
    pub(crate) fn has_dead_letter_suffix(&self) -> bool {
        self.name.ends_with(DEAD_LETTER_SUFFIX)
    }

    /// Returns the namespace, as `tenant/name`.
    pub(crate) fn namespace(&self) -> &str {
        namespace_of(&self.name)
    }
}

/// The purpose for which a client opens a topic.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Role {
    Producer,
    /// With `may_register`, its schema becomes the first one of an unused topic.
    Consumer {
        may_register: bool,
    },
}

/// Returns the namespace of a full topic name.
pub(crate) fn namespace_of(topic: &str) -> &str {
    let path = topic.split_once("://").map_or("", |(_, path)| path);
    path.rsplit_once('/').map_or("", |(namespace, _)| namespace)
}

/// Returns the tenant of a namespace.
pub(crate) fn tenant_of(namespace: &str) -> &str {
    namespace.split_once('/').map_or("", |(tenant, _)| tenant)
}

/// Checks the name of a subscription that a client would create or consume from.
pub(crate) fn check_subscription_name(name: &str) -> Result<(), Refusal> {
    check_name(Resource::Subscription, name)?;
    refuse_compaction(name)
}

/// Fails for the subscription that holds the compacted view.
pub(crate) fn refuse_compaction(subscription: &str) -> Result<(), Refusal> {
    match subscription {
        COMPACTION_SUBSCRIPTION => Err(Refusal::not_allowed(format!(
            "the subscription {subscription} belongs to compaction: use another name, with read_compacted to read the view"
        ))),
        _ => Ok(()),
    }
}

/// How long a topic listing waits for moves to finish.
pub(crate) const LISTING_TIMEOUT_NS: u64 = 5_000_000_000;
