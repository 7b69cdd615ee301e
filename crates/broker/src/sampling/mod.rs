//! The part of latency sampling that a shard's subscriptions share.

mod sample;
mod slowest;

use std::ops::Range;
use std::sync::Arc;

use pelton_flow::Picker;

pub(crate) use self::sample::{Origin, Phase, QueueClock, Sample};
pub(crate) use self::slowest::Slowest;
use crate::ids::SubId;

/// The time between the samples that the shard picks, unless that would make them too sparse.
pub(crate) const SAMPLE_INTERVAL_NS: u64 = 1_000_000;
/// The same for a lessee, whose stopwatches should last from one sweep of its tail to the next.
pub(crate) const LESSEE_INTERVAL_NS: u64 = 4_000_000;

/// The samples that any subscription can track at once.
pub(crate) const SHORT_LIST: usize = 8;
/// One with a backlog borrows a list for this many.
pub(crate) const LONG_LIST: usize = 128;
/// This bounds the memory of a shard with thousands of backlogs.
///
/// The others keep a short list, which makes their percentiles coarser. A full list merges adjacent
/// samples.
const LONG_LISTS_MAX: usize = 64;
/// The time between two looks of a subscription for slow entries that have no sample.
pub(crate) const LOOK_INTERVAL_NS: u64 = 50_000_000;

/// Counts a long list towards its shard's limit until it is dropped, on whichever shard that is.
pub(crate) type ListPermit = Arc<()>;

/// Picks the entries whose latency is measured, and holds the times that only the shard can know.
#[derive(Debug, Default)]
pub struct Sampler {
    /// Picks among the entries of all topics.
    pub(crate) picker: Picker,
    /// Memory for the ordinals and weights that it picks. It is empty between calls.
    pub(crate) picks: Vec<(u64, u32)>,
    /// Present if the flight recorder is on.
    pub(crate) slowest: Option<Box<Slowest>>,
    turn_ns: u64,
    /// Subscriptions with a sample that passed through a stage in the turn at `turn_ns`.
    untimed: Vec<SubId>,
    /// The shard's last sleep during a sync, in monotonic nanoseconds.
    sync_wait_ns: Range<u64>,
    spare_lists: Vec<(Vec<Sample>, ListPermit)>,
    permits: ListPermit,
}

impl Sampler {
    /// Returns an empty list with room for [`LONG_LIST`] samples, unless all are in use.
    pub(crate) fn borrow_list(&mut self) -> Option<(Vec<Sample>, ListPermit)> {
        self.spare_lists.pop().or_else(|| {
            (Arc::strong_count(&self.permits) <= LONG_LISTS_MAX)
                .then(|| (Vec::with_capacity(LONG_LIST), Arc::clone(&self.permits)))
        })
    }

    /// Returns the memory of the long lists, both lent and spare.
    pub(crate) fn list_bytes(&self) -> usize {
        (Arc::strong_count(&self.permits) - 1) * LONG_LIST * size_of::<Sample>()
    }

    pub(crate) fn return_list(&mut self, list: Vec<Sample>, permit: ListPermit) {
        if Arc::ptr_eq(&permit, &self.permits) {
            self.spare_lists.push((list, permit));
        }
    }

    /// Asks the shard for an extra clock reading in this turn.
    pub(crate) fn request_clock(&mut self, sub: SubId, turn_ns: u64) {
        if std::mem::replace(&mut self.turn_ns, turn_ns) != turn_ns {
            // A driver without a clock never drains the list.
            self.untimed.clear();
        }
        if self.untimed.last() != Some(&sub) {
            self.untimed.push(sub);
        }
    }

    /// Returns whether a sample needs a clock reading through
    /// [`Broker::record_stage_end`](crate::Broker::record_stage_end).
    #[inline]
    #[must_use]
    pub fn needs_clock(&self) -> bool {
        !self.untimed.is_empty()
    }

    /// Records that the shard has slept while a sync or commit was in flight.
    ///
    /// New entries of `Synced` topics do not end such a sleep, and stay in their rings. They wait
    /// for the disk, not for the shard, so their samples count that time towards the commit.
    pub fn record_sync_wait(&mut self, slept_ns: Range<u64>) {
        self.sync_wait_ns = slept_ns;
    }

    /// Returns how much of that sleep came after `arrived_ns`.
    pub(crate) fn sync_wait_since(&self, arrived_ns: u64) -> u64 {
        let Range { start, end } = self.sync_wait_ns;
        end.saturating_sub(start.max(arrived_ns))
    }

    pub(crate) fn drain(&mut self) -> impl Iterator<Item = SubId> {
        self.untimed.drain(..)
    }
}
