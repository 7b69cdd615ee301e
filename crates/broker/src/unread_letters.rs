//! Notices unread dead letters long before they fill the backlog of a shard's memory topics.
//!
//! A dead letter stays until someone acks it, and many programs never read theirs. In memory, the
//! letters slowly take the room of the queues that they came from, until the sends to those wait.

use std::sync::Arc;

use pelton_ordered::OrderedSet;

/// The letters of a shard are too many once they take more than this part of the backlog's limit.
const EXCESS_DIVISOR: u64 = 4;
/// They are counted again whenever they may have grown by this part of it.
const STEP_DIVISOR: u64 = 64;

/// The memory topics of a shard that have received dead letters.
#[derive(Debug, Default)]
pub(crate) struct UnreadLetters {
    /// May include topics that have been deleted or moved since the last count.
    topics: OrderedSet<Arc<str>>,
    /// The memory of the letters that have arrived since the last count.
    uncounted_bytes: u64,
}

impl UnreadLetters {
    /// Records that `topic` has received a letter that takes `bytes` of a backlog of at most
    /// `limit`. If the unread letters are found to be too many, returns the topic that has most of
    /// them.
    ///
    /// `unread_bytes` returns the memory of a topic's letters, or `None` if it has left the shard.
    pub(crate) fn add(
        &mut self,
        topic: &Arc<str>,
        (bytes, limit): (u64, u64),
        unread_bytes: impl Fn(&str) -> Option<u64>,
    ) -> Option<Arc<str>> {
        self.topics.insert(Arc::clone(topic));
        self.uncounted_bytes += bytes;
        if self.uncounted_bytes < limit / STEP_DIVISOR {
            return None;
        }
        self.uncounted_bytes = 0;
        let mut sizes = Vec::new();
        self.topics.retain(|name| {
            let bytes = unread_bytes(name);
            sizes.extend(bytes.map(|it| (it, Arc::clone(name))));
            bytes.is_some()
        });
        let total: u64 = sizes.iter().map(|it| it.0).sum();
        let (_, largest) = sizes.into_iter().max()?;
        (total > limit / EXCESS_DIVISOR).then_some(largest)
    }
}
