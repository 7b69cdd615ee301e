//! Limits server-wide views (metrics, overview, lists) to the topics that the caller may see.

use pelton_shard::ShardStats;
use pelton_wire::TopicName;

use super::State;
use super::answer::Failure;
use crate::auth::Right;

impl State {
    /// Whether the caller may see `topic`, given by its full name.
    pub(super) fn is_visible(&self, topic: &str) -> bool {
        self.restricted_to.as_ref().is_none_or(|role| {
            TopicName::parse(topic).is_ok_and(|name| {
                let namespace = format!("{}/{}", name.namespace.tenant, name.namespace.name);
                let rights = self.shared.catalog.rights();
                rights.has(role, Right::ANY, &namespace)
            })
        })
    }

    /// Fails with 403 if `topic` is hidden from the caller, whether or not it exists.
    pub(super) fn require_visible(&self, topic: &str) -> Result<(), Failure> {
        match self.is_visible(topic) {
            true => Ok(()),
            false => Err(Failure::forbidden(format!(
                "this role has no permission on the namespace of {topic:?}"
            ))),
        }
    }

    /// Removes what the caller may not see.
    pub(super) fn retain_visible(&self, shards: &mut [ShardStats]) {
        if self.restricted_to.is_none() {
            return;
        }
        for shard in shards {
            let topics = &mut shard.broker.topics;
            topics.retain(|topic| self.is_visible(&topic.name));
            // Notes are free text that can name any topic or file.
            shard.notes.clear();
        }
    }
}
