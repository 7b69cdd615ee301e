//! Bounds the dead letters in memory that nobody reads.
//!
//! A dead letter stays until someone acks it, and many programs never read theirs. In memory, the
//! letters would slowly take all room of the queues that they came from, whose sends would then wait for
//! ever. Refusing letters would keep those queues from draining. So at the bound a topic still takes
//! letters, but closes the [`SourceGate`] of each source, which then refuses sends.

use std::sync::Arc;

use pelton_ordered::OrderedMap;
use pelton_storage::BacklogLimit;

use crate::api::SourceGate;

/// The letters are counted again whenever they may have grown by this part of the backlog's limit.
const STEP_DIVISOR: u64 = 64;

/// The memory topics of a shard that have received dead letters.
#[derive(Debug, Default)]
pub(crate) struct UnreadLetters {
    /// May include topics that have been deleted or moved since the last count.
    sources: OrderedMap<Arc<str>, Vec<SourceGate>>,
    /// The memory of the letters that have arrived since the last count.
    uncounted_bytes: u64,
    is_at_bound: bool,
}

impl UnreadLetters {
    /// Returns whether a gate is closed. The letters must then be counted in each turn, to open it again.
    #[inline(always)]
    pub(crate) fn is_at_bound(&self) -> bool {
        self.is_at_bound
    }

    /// Records that `topic` has received a letter that takes `bytes`. Returns whether a count is due.
    pub(crate) fn add(
        &mut self,
        topic: &Arc<str>,
        source: &SourceGate,
        bytes: u64,
        limit: BacklogLimit,
    ) -> bool {
        let sources = self.sources.entry(Arc::clone(topic)).or_default();
        let is_new = !sources.contains(source);
        if is_new {
            sources.push(source.clone());
        }
        self.uncounted_bytes += bytes;
        self.uncounted_bytes >= limit.0 / STEP_DIVISOR || (is_new && self.is_at_bound)
    }

    /// Opens or closes each gate. The letters share their bound with `unclaimed_bytes` of other entries.
    ///
    /// `unread_bytes` returns the memory of a topic's letters, or `None` if it has left the shard.
    pub(crate) fn count(
        &mut self,
        (limit, unclaimed_bytes): (BacklogLimit, u64),
        unread_bytes: impl Fn(&str) -> Option<u64>,
    ) {
        let sizes = Vec::from_iter(self.sources.keys().map(|it| unread_bytes(it)));
        let total = unclaimed_bytes + sizes.iter().flatten().sum::<u64>();
        let (mut sizes, mut is_at_bound) = (sizes.into_iter(), false);
        self.sources.retain(|_, sources| {
            let own = sizes.next().flatten();
            let is_full = own.is_some_and(|it| it > 0 && !limit.unclaimed().has_room(total, it, 0));
            sources.iter().for_each(|it| it.set_closed(is_full));
            sources.retain(SourceGate::has_source);
            is_at_bound |= is_full && !sources.is_empty();
            own.is_some()
        });
        (self.uncounted_bytes, self.is_at_bound) = (0, is_at_bound);
    }
}
