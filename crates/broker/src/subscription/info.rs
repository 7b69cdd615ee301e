//! The identity of a subscription and of its topic, and the checks that depend on it alone.

use std::sync::Arc;

use pelton_storage::{Durability, Log, SubKey, TopicSlot};

use crate::api::{
    ADMIN_READER_PREFIX, COMPACTION_SUBSCRIPTION, CONSUME_READER_PREFIX, Policy, RequestError,
    Resource, Subscribe, TopicId, TopicSummary, is_returned_to_another, split_partition,
};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::ids::{Port, SubId};
use crate::selector::Selector;

/// The identity of a topic on this shard.
#[derive(Clone, Debug)]
pub(crate) struct TopicInfo {
    pub(crate) id: TopicId,
    pub(crate) name: Arc<str>,
    pub(crate) slot: TopicSlot,
    pub(crate) durability: Durability,
}

impl TopicInfo {
    pub(crate) fn has_backlog(&self) -> bool {
        self.durability != Durability::NonPersistent
    }

    pub(crate) fn gap_error(&self) -> RequestError {
        let topic = self.name.to_string();
        RequestError::Gap { topic }
    }

    /// Returns the partitioned topic's name and the partition number, if this is a partition.
    pub(crate) fn partition(&self) -> Option<(&str, u32)> {
        split_partition(&self.name)
    }

    pub(crate) fn summary(&self) -> TopicSummary {
        TopicSummary {
            name: self.name.to_string(),
            durability: self.durability,
        }
    }

    /// Checks the key ranges of a subscription's first consumer.
    pub(crate) fn check_first_consumer(
        &self,
        first: &Subscribe,
        policy: &Policy,
    ) -> Result<(), RequestError> {
        self.new_selector(first, policy)
            .assign_keys(first, &self.name)
    }

    pub(crate) fn new_selector(&self, first: &Subscribe, policy: &Policy) -> Selector {
        let partition = self.partition().map(|(_, number)| number);
        Selector::new(first, &self.name, partition, policy)
    }

    /// Returns an ordinal after every entry that has its receipt. An entry of a `Written` topic gets that
    /// before it is ready, until the log's first sync.
    pub(crate) fn receipted_end(&self, log: &Log) -> u64 {
        match self.durability {
            Durability::Written => log.end(self.slot),
            _ => log.ready_end(self.slot),
        }
    }
}

/// The identity of a subscription on this shard.
#[derive(Debug)]
pub(crate) struct SubInfo {
    pub(crate) id: SubId,
    pub(crate) name: Arc<str>,
    pub(crate) key: SubKey,
    /// Whether it outlives its consumers and keeps unacked entries from being trimmed.
    pub(crate) durable: bool,
    pub(crate) topic: TopicInfo,
}

impl SubInfo {
    /// Returns whether an entry with these properties is a letter that was returned to another subscription.
    #[inline(never)]
    pub(in crate::subscription) fn skips_letter(&self, properties: &[u8]) -> bool {
        self.durable && is_returned_to_another(properties, &self.name)
    }

    /// Returns whether it is the reader of a command or of the admin API, which must release nothing.
    pub(crate) fn only_looks(&self) -> bool {
        let prefixes = [ADMIN_READER_PREFIX, CONSUME_READER_PREFIX];
        !self.durable && prefixes.iter().any(|it| self.name.starts_with(it))
    }

    /// Returns whether the subscription survives a restart.
    #[inline]
    pub(crate) fn is_stored(&self) -> bool {
        self.topic.durability.is_stored() && self.durable
    }

    pub(crate) fn is_compaction(&self) -> bool {
        self.durable && &*self.name == COMPACTION_SUBSCRIPTION
    }

    /// Returns the names of the topic and the subscription, as a warning reports them.
    pub(crate) fn names(&self) -> (&str, Option<&str>) {
        (&self.topic.name, Some(&self.name))
    }

    /// Returns the consumer at `port`, unless the port now belongs to another subscription.
    pub(crate) fn consumer_at<'a>(&self, port: Port, cx: &'a Ctx) -> Option<&'a Consumer> {
        cx.consumers.get(port).filter(|it| it.sub() == self.id)
    }

    pub(crate) fn not_possible(&self, why: &'static str) -> RequestError {
        RequestError::not_possible(Resource::Subscription, &self.name, why)
    }

    pub(crate) fn check_durable(&self, durable: bool) -> Result<(), RequestError> {
        let why = "already exists with a different durability (durable or non-durable)";
        match self.durable == durable {
            true => Ok(()),
            false => Err(self.not_possible(why)),
        }
    }

    pub(super) fn check_skippable(&self, is_seeking: bool, cx: &Ctx) -> Result<(), RequestError> {
        if self.topic.durability == Durability::NonPersistent {
            return Err(self.not_possible("is on a non-persistent topic: it has no backlog"));
        }
        if is_seeking {
            return Err(self.not_possible("is seeking: retry when the seek is durable"));
        }
        if self.durable {
            cx.check_log()?;
        }
        Ok(())
    }

    pub(crate) fn check_seekable(&self, cx: &Ctx) -> Result<(), RequestError> {
        if self.topic.durability == Durability::NonPersistent {
            return Err(
                self.not_possible("is on a non-persistent topic: it has no position to seek")
            );
        }
        if self.is_compaction() {
            return Err(self.not_possible(
                "holds the compacted view, and a seek could bring back deleted keys",
            ));
        }
        if self.is_stored() {
            cx.check_log()?;
        }
        Ok(())
    }
}
