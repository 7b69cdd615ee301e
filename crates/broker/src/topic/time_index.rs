//! Remembers the producers' publish times that seeks have read, so later seeks skip those entries.

use std::collections::VecDeque;

/// Consecutive entries that share one maximum.
const GROUP_ENTRIES: u64 = 64;
/// Groups that one call of [`TimeIndex::skip`] looks at.
const SKIP_GROUPS_MAX: usize = 256;

/// The latest publish time of each group of entries, for a prefix of a topic.
#[derive(Debug, Default)]
pub(crate) struct TimeIndex {
    first_group: u64,
    max_ms: VecDeque<u64>,
    /// The first ordinal that is not indexed.
    end: u64,
}

impl TimeIndex {
    /// Forgets the entries before `first`.
    pub(crate) fn trim(&mut self, first: u64) {
        let gone = (first / GROUP_ENTRIES).saturating_sub(self.first_group);
        self.max_ms.drain(..self.max_ms.len().min(gone as usize));
        self.first_group += gone;
        self.end = self.end.max(first);
    }

    /// Adds an entry, unless it is indexed already.
    pub(crate) fn record(&mut self, ordinal: u64, publish_ms: u64) {
        if ordinal != self.end {
            return;
        }
        self.end += 1;
        let group = self.group_of(ordinal);
        match self.max_ms.get_mut(group) {
            Some(max_ms) => *max_ms = publish_ms.max(*max_ms),
            None => self.max_ms.push_back(publish_ms),
        }
    }

    /// Advances `ordinal` over entries that are known to be older than `since_ms`. The work is
    /// bounded: call it until it makes no progress.
    pub(crate) fn skip(&self, ordinal: u64, since_ms: u64) -> u64 {
        let groups = self.max_ms.iter().skip(self.group_of(ordinal));
        let older = groups
            .take(SKIP_GROUPS_MAX)
            .take_while(|&&ms| ms < since_ms);
        let next = (ordinal / GROUP_ENTRIES + older.count() as u64) * GROUP_ENTRIES;
        next.min(self.end).max(ordinal)
    }

    fn group_of(&self, ordinal: u64) -> usize {
        (ordinal / GROUP_ENTRIES - self.first_group) as usize
    }
}
