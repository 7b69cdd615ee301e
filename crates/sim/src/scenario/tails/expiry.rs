//! The model of deadlines and age limits.
//!
//! The broker removes an expired entry at a time of its own choice. Until that is overdue, the model
//! allows for the entry to be there or not.

use super::entry::Entry;
use super::rules::{Model, State, Sub};

/// The interval between sweeps for expired entries, plus two of those at which a tail is
/// reconciled.
const REMOVAL_MS: u64 = 1_200;

impl Model {
    /// Returns the time from which an entry in this state may be removed. Only the TTL applies to an
    /// entry that a consumer holds.
    fn removable_ms(&self, state: State, entry: &Entry) -> u64 {
        let after = |span_ms| match span_ms {
            0 => u64::MAX,
            _ => entry.publish_ms + span_ms,
        };
        let ttl_ms = after(self.policy.message_ttl_seconds * 1_000);
        let deadline_ms = Some(entry.deadline_ms).filter(|&it| it != 0);
        match state {
            State::Acked => 0,
            State::Held(_) => ttl_ms,
            State::Unread | State::Delayed | State::Returned => (deadline_ms.unwrap_or(u64::MAX))
                .min(after(self.policy.max_delivery_lag_millis))
                .min(ttl_ms),
        }
    }

    /// Returns whether an entry in this state is certainly in its subscription's backlog.
    pub(super) fn is_live(&self, state: State, ordinal: usize) -> bool {
        self.now.wall_ms < self.removable_ms(state, &self.entries[ordinal])
    }

    /// Returns the ordinals and states of the entries that are certainly in the backlog.
    pub(super) fn live<'a>(&'a self, sub: &'a Sub) -> impl Iterator<Item = (usize, State)> {
        (sub.unacked()).filter(|&(ordinal, state)| self.is_live(state, ordinal))
    }

    /// Returns the first entry that a subscription keeps from being trimmed.
    pub(super) fn floor(&self, sub: &Sub) -> usize {
        (self.live(sub).next()).map_or(self.entries.len(), |(ordinal, _)| ordinal)
    }

    /// Counts the entries as acked that the broker must have removed by now, whether or not a consumer
    /// has asked for them. Returns their number.
    pub(super) fn remove_overdue(&mut self) -> u64 {
        let (mut subs, mut removed) = (std::mem::take(&mut self.subs), 0);
        let due_ms = self.now.wall_ms - REMOVAL_MS;
        for sub in subs.iter_mut().flatten() {
            let is_overdue = |&(ordinal, state): &(usize, State)| {
                self.removable_ms(state, &self.entries[ordinal]) <= due_ms
            };
            if sub.changed_ms <= due_ms {
                for (ordinal, _) in Vec::from_iter(sub.unacked().filter(is_overdue)) {
                    sub.states[ordinal] = State::Acked;
                    removed += 1;
                }
            }
        }
        self.subs = subs;
        removed
    }
}
