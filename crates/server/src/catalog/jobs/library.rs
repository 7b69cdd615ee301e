//! Keeps the catalog in step with the topics that a program creates and deletes through the library.
//!
//! The library stores no partition count: a topic has the partitions that exist. The catalog reads
//! that count from the shards at startup, and again whenever a [`Link`](crate::catalog::Link) reports a change.
//!
//! A count that the admin API has set is stored in the catalog, so only a running server can remove
//! it. It remains if the library deletes the topic while no server runs, or crashes before that
//! call returns. With such a count, a single partition that the library deletes is created again,
//! empty.

use pelton_shard::broker::FoundTopic;

use super::queue::Reach;
use crate::catalog::Worker;
use crate::error::Refusal;
use crate::topic::TopicPath;

impl Worker {
    pub(in crate::catalog) fn on_opened(&mut self, topic: &TopicPath) -> Result<(), Refusal> {
        self.namespaces.adopt(topic.namespace());
        self.partitions.note(topic);
        self.count_partitions(&topic.parent)?;
        if !self.policies.any() {
            return Ok(());
        }
        let mut topics = topic.partitions(0..self.partitions.count(&topic.name));
        topics.push(topic.clone());
        topics
            .iter()
            .for_each(|it| self.expiry.postpone(&self.policies, it));
        self.apply_policies(&topics)
    }

    pub(in crate::catalog) fn on_deleted(&mut self, topic: &TopicPath) -> Result<(), Refusal> {
        if self.partitions.are_all_missing(&self.shards, topic)? {
            return self.remove_records(topic, self.partitions.count(&topic.name), false);
        }
        let had_partitions = self.partitions.count(&topic.parent) > 0;
        self.count_partitions(&topic.parent)?;
        if self.partitions.count(&topic.name) == 0 {
            self.remove_scope(&topic.name)?;
        }
        if self.partitions.count(&topic.parent) > 0 {
            return Ok(());
        }
        if had_partitions {
            self.remove_scope(&topic.parent)?;
        }
        self.purge_unused_schemas(topic)
    }

    /// Counts the library's partitions of every one of `topics` that is a partition.
    pub(in crate::catalog) fn count_all_partitions(
        &mut self,
        topics: &[TopicPath],
    ) -> Result<(), Refusal> {
        // The library's first partition is the one whose number is the stored count. Starting only
        // from that one counts each topic once.
        for topic in topics {
            if topic.partition == Some(self.partitions.stored_count(&topic.parent).cast_signed()) {
                self.count_partitions(&topic.parent)?;
            }
        }
        Ok(())
    }

    fn count_partitions(&mut self, topic: &str) -> Result<(), Refusal> {
        let topic = TopicPath::parse(topic)?;
        let stored = self.partitions.stored_count(&topic.name);
        let mut count = 0;
        for next in stored + 1.. {
            let partition = topic.partitions(next - 1..next);
            match self.shards.find(&partition)?.pop() {
                Some((_, found)) if is_library_partition(&found) => count = next,
                Some(_) => {}
                None => break,
            }
            self.partitions.note(&partition[0]);
            self.pause(Reach::of(&topic.name));
        }
        // Clients cannot attach to a name that has partitions. So if a client has created a topic of
        // this name without partitions, those of the library are not counted.
        if stored == 0
            && count > 0
            && let [(_, plain)] = &self.shards.find(std::slice::from_ref(&topic))?[..]
            && has_full_name(plain)
        {
            count = 0;
        }
        self.partitions.set_library_count(&topic.name, count);
        Ok(())
    }
}

/// Clients can create a topic that is only named like a partition. Earlier releases marked no
/// partitions, but only the library creates topics under a short name.
fn is_library_partition(found: &FoundTopic) -> bool {
    found.is_partition || !has_full_name(found)
}

fn has_full_name(found: &FoundTopic) -> bool {
    found.name.contains("://")
}
