//! The state that a subscription has only on a non-persistent topic.

use pelton_broker::{SubscriptionStats, update};

/// Progress of a subscription on a non-persistent topic.
#[derive(Debug)]
pub(crate) struct NonPersistentState {
    /// The first entry published after the subscription was created.
    pub(crate) from: usize,
    /// One past the last delivered entry.
    pub(super) next: usize,
    /// Dropped messages, as last reported.
    pub(super) dropped: u64,
    pub(super) dropped_before: u64,
}

impl NonPersistentState {
    pub(crate) fn new(from: usize) -> NonPersistentState {
        NonPersistentState {
            from,
            next: from,
            dropped: 0,
            dropped_before: 0,
        }
    }

    /// Starts a turn.
    pub(crate) fn tick(&mut self) {
        self.dropped_before = self.dropped;
    }

    /// Returns the expected statistics, which never show a backlog.
    pub(crate) fn counts(&mut self, reported: &SubscriptionStats) -> SubscriptionStats {
        self.dropped = reported.dropped_messages;
        update!(SubscriptionStats {
            unacked_messages: 0,
            replay_entries: 0,
            acked_messages: 0,
            seeking: false,
            jumped_messages: 0,
            ..reported.clone()
        })
    }
}
