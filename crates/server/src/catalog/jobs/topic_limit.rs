//! The limit on the topics of a namespace.

use super::queue::Reach;
use crate::call::Call;
use crate::catalog::Worker;
use crate::catalog::policies::fields::MAX_TOPICS_POLICY;
use crate::error::Refusal;
use crate::topic::TopicPath;

impl Worker {
    /// Checks that the namespace of `topic` has room for `added` topics or partitions. The same job must
    /// create them, or another could take their place.
    pub(super) fn check_topic_room(
        &mut self,
        topic: &TopicPath,
        added: u32,
    ) -> Result<(), Refusal> {
        match self.policies.topic_limit(topic) {
            Some(limit) if added > 0 && self.count_topics(topic)? + u64::from(added) > limit => {
                // Programs compare the whole text, so only the log has the details.
                pelton_shard::log!(
                    WARN,
                    "request_refused",
                    "topic {:?} would exceed the {MAX_TOPICS_POLICY} of {limit}",
                    topic.name
                );
                Err(Refusal::not_allowed(
                    "Exceed maximum number of topics in namespace.",
                ))
            }
            _ => Ok(()),
        }
    }

    /// Other logical shards answer without their catalog, so two that ask each other cannot deadlock.
    fn count_topics(&mut self, topic: &TopicPath) -> Result<u64, Refusal> {
        let namespace = topic.namespace();
        let Some(member) = self.placement().member().cloned() else {
            return Ok(self.shards.count_topics(namespace));
        };
        let others = || (0..member.cluster.shards()).filter(|it| Some(*it) != member.own_shard());
        // Waiting for an owner would hold up the whole namespace.
        if let Some(shard) = others().find(|&it| !member.cluster.shard_status(it).is_serving) {
            return Err(Refusal::not_ready(format!(
                "{MAX_TOPICS_POLICY} cannot be checked while logical shard {shard} is not served"
            )));
        }
        let call = Call::CountTopics {
            namespace: namespace.to_owned(),
        };
        let counts: Vec<u64> =
            self.pause_until(&Reach::of(namespace), member.call_each(others(), &call))?;
        Ok(counts.iter().sum::<u64>() + self.shards.count_topics(namespace))
    }
}
