//! The topics whose shared tail is open, and when they are settled.

use std::collections::BTreeSet;

use super::WorkList;
use crate::api::TopicId;

/// The interval at which a shared tail is settled if nothing else causes that.
pub(super) const SWEEP_NS: u64 = 100_000_000;

/// The most shared tails that a shard polls. Each lengthens its spin loop.
const POLLED_MAX: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct Tails {
    pub(crate) open: BTreeSet<TopicId>,
    /// Topics that were settled or had a pass in this turn.
    pub(crate) to_renew: WorkList<TopicId>,
    /// Topics for the next sweep, whose timer is set unless there are none, and the memory of the previous list.
    listed: Vec<TopicId>,
    spare: Vec<TopicId>,
    /// Topics whose next append the shard finds by itself, if it never sleeps.
    pub(crate) polled: Vec<TopicId>,
    pub(crate) may_poll: bool,
    is_disabled: bool,
}

impl Tails {
    /// Returns the tails that have been active lately.
    pub(crate) fn listed(&self) -> &[TopicId] {
        &self.listed
    }

    /// Returns whether the shard will poll a tail until its next append.
    pub(crate) fn poll(&mut self, id: TopicId) -> bool {
        if self.polled.contains(&id) {
            return true;
        }
        let has_room = self.may_poll && self.polled.len() < POLLED_MAX;
        self.polled.extend(has_room.then_some(id));
        has_room
    }

    pub(crate) fn disable(&mut self) {
        self.is_disabled = true;
    }

    pub(crate) fn is_disabled(&self) -> bool {
        self.is_disabled
    }

    /// Returns whether the caller has to set the timer.
    pub(super) fn list(&mut self, id: TopicId) -> bool {
        self.listed.push(id);
        self.listed.len() == 1
    }

    /// Returns the topics to check. The list keeps its length until [`Tails::end_sweep`].
    pub(crate) fn begin_sweep(&mut self) -> Vec<TopicId> {
        // The id of a topic that has moved away may have been listed again for another.
        self.listed.sort_unstable();
        self.listed.dedup();
        let mut listed = std::mem::take(&mut self.spare);
        listed.clone_from(&self.listed);
        listed
    }

    /// Keeps `listed` for the next sweep. Returns whether the caller has to set the timer.
    pub(super) fn end_sweep(&mut self, listed: Vec<TopicId>) -> bool {
        self.spare = std::mem::replace(&mut self.listed, listed);
        !self.listed.is_empty()
    }
}
