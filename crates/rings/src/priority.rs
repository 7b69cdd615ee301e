//! The inbox of a shard: a control and a data lane for any number of producers, one doorbell.

use std::fmt;

use crate::doorbell::{Doorbell, Wake};
use crate::lane_credit::{Lane, LaneCredit};
use crate::mpsc::{Head, Mpsc};
use crate::sync::{Arc, Full};

/// Slots of a shard's control lane.
pub const CONTROL_LANE_SLOTS: usize = 256;
/// Slots of a shard's data lane.
pub const DATA_LANE_SLOTS: usize = 16_384;

const _: () = assert!(CONTROL_LANE_SLOTS.is_power_of_two() && DATA_LANE_SLOTS.is_power_of_two());

/// Creates an inbox whose lanes hold exactly `control` and `data` items.
///
/// # Panics
///
/// If a capacity is not a power of two from 1 to 2^30.
pub fn priority_ring<C, D>(
    control: usize,
    data: usize,
) -> (PriorityRing<C, D>, PriorityReceiver<C, D>) {
    starting_at(control, data, 0)
}

pub(crate) fn starting_at<C, D>(
    control: usize,
    data: usize,
    start: usize,
) -> (PriorityRing<C, D>, PriorityReceiver<C, D>) {
    let (control, control_head) = Mpsc::new(control, start);
    let (data, data_head) = Mpsc::new(data, start);
    let inbox = Arc::new(Inbox {
        control,
        data,
        doorbell: Doorbell::new(),
    });
    let ring = PriorityRing {
        inbox: Arc::clone(&inbox),
    };
    let credit = LaneCredit::new();
    (
        ring,
        PriorityReceiver {
            inbox,
            control_head,
            data_head,
            credit,
        },
    )
}

struct Inbox<C, D> {
    control: Mpsc<C>,
    data: Mpsc<D>,
    doorbell: Doorbell,
}

/// The pushing end; clones push into the same inbox.
///
/// A push never blocks, spins or allocates. It ends with the wake check: on [`Wake::Needed`] the
/// caller writes the shard's eventfd.
pub struct PriorityRing<C, D> {
    inbox: Arc<Inbox<C, D>>,
}

impl<C, D> PriorityRing<C, D> {
    /// Pushes a control item. No amount of data takes a control slot.
    ///
    /// # Errors
    ///
    /// [`Full`] with the item if the lane is full, or [closed](PriorityRing::is_closed).
    #[inline]
    pub fn push_control(&self, item: C) -> Result<Wake, Full<C>> {
        self.push_control_pausing(item, || ())
    }

    /// Like [`PriorityRing::push_data_pausing`], for the control lane.
    #[doc(hidden)]
    #[inline(always)]
    pub fn push_control_pausing(&self, item: C, pause: impl FnMut()) -> Result<Wake, Full<C>> {
        self.inbox.control.push(item, pause).map_err(Full)?;
        Ok(self.inbox.doorbell.ring())
    }

    /// Pushes a data item.
    ///
    /// # Errors
    ///
    /// [`Full`] with the item if the lane is full, or [closed](PriorityRing::is_closed).
    #[inline]
    pub fn push_data(&self, item: D) -> Result<Wake, Full<D>> {
        self.push_data_pausing(item, || ())
    }

    /// Like [`PriorityRing::push_data`], for tests. Calls `pause` after each claim of a slot, where a
    /// preemption hides later items.
    #[doc(hidden)]
    #[inline(always)]
    pub fn push_data_pausing(&self, item: D, pause: impl FnMut()) -> Result<Wake, Full<D>> {
        self.inbox.data.push(item, pause).map_err(Full)?;
        Ok(self.inbox.doorbell.ring())
    }

    /// Returns the doorbell of the shard that pops from here; other sources of work ring it too.
    pub fn doorbell(&self) -> &Doorbell {
        &self.inbox.doorbell
    }

    /// Returns the number of items in both lanes, those claimed and not yet published included.
    pub fn len(&self) -> usize {
        self.control_len() + self.data_len()
    }

    /// Returns whether both lanes are empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of items in the control lane.
    pub fn control_len(&self) -> usize {
        self.inbox.control.len()
    }

    /// Returns the number of items in the data lane.
    pub fn data_len(&self) -> usize {
        self.inbox.data.len()
    }

    /// Returns the capacities of the control and data lanes.
    pub fn capacity(&self) -> (usize, usize) {
        (self.inbox.control.capacity(), self.inbox.data.capacity())
    }

    /// Refuses every later push. A push that has claimed its slot is not undone: the receiver has
    /// seen all of them when it [`is_drained`](PriorityReceiver::is_drained). Ring the doorbell
    /// after it if the shard has to notice.
    pub fn close(&self) {
        self.inbox.close();
    }

    /// Returns whether the inbox was closed or its receiver dropped.
    pub fn is_closed(&self) -> bool {
        self.inbox.is_closed()
    }
}

impl<C, D> Inbox<C, D> {
    fn close(&self) {
        self.control.close();
        self.data.close();
    }

    fn is_closed(&self) -> bool {
        // The data lane is closed last.
        self.data.is_closed()
    }
}

impl<C, D> Clone for PriorityRing<C, D> {
    fn clone(&self) -> PriorityRing<C, D> {
        PriorityRing {
            inbox: Arc::clone(&self.inbox),
        }
    }
}

impl<C, D> fmt::Debug for PriorityRing<C, D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PriorityRing")
            .field("control_len", &self.control_len())
            .field("data_len", &self.data_len())
            .finish_non_exhaustive()
    }
}

/// An item returned by [`PriorityReceiver::pop`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item<C, D> {
    /// From the control lane.
    Control(C),
    /// From the data lane.
    Data(D),
}

/// The popping end, owned by the shard. Dropping it closes the inbox.
pub struct PriorityReceiver<C, D> {
    inbox: Arc<Inbox<C, D>>,
    control_head: Head,
    data_head: Head,
    credit: LaneCredit,
}

impl<C, D> PriorityReceiver<C, D> {
    /// Pops the oldest control item. Does not touch the credit.
    #[inline]
    pub fn pop_control(&mut self) -> Option<C> {
        self.inbox.control.pop(&mut self.control_head)
    }

    /// Pops the oldest data item. Does not touch the credit.
    #[inline]
    pub fn pop_data(&mut self) -> Option<D> {
        self.inbox.data.pop(&mut self.data_head)
    }

    /// Pops the next item according to the [`LaneCredit`]. A shard with other sources of work keeps its
    /// own credit and pops each lane directly.
    #[inline]
    pub fn pop(&mut self) -> Option<Item<C, D>> {
        if !self.control_waits() {
            // Popping doubles as the emptiness check.
            let data = self.pop_data()?;
            self.credit.choose(false, true);
            return Some(Item::Data(data));
        }
        match self.credit.choose(true, self.data_waits())? {
            Lane::Control => self.pop_control().map(Item::Control),
            Lane::Data => self.pop_data().map(Item::Data),
        }
    }

    /// Returns whether the head of the control lane is published: one Acquire load.
    #[inline]
    pub fn control_waits(&self) -> bool {
        self.inbox.control.waits(&self.control_head)
    }

    /// Returns whether the head of the data lane is published: one Acquire load.
    #[inline]
    pub fn data_waits(&self) -> bool {
        self.inbox.data.waits(&self.data_head)
    }

    /// Returns whether either lane has something to pop. Items behind a [stalled](Self::stalled) slot
    /// do not count, so the recheck before sleeping must [pass over](Self::pass_stalled) it first.
    #[inline]
    pub fn has_published(&self) -> bool {
        self.control_waits() || self.data_waits()
    }

    /// Returns the number of items in the control lane, those claimed and not yet published
    /// included.
    pub fn control_len(&self) -> usize {
        self.inbox.control.len()
    }

    /// Returns the number of items in the data lane, those claimed and not yet published included.
    pub fn data_len(&self) -> usize {
        self.inbox.data.len()
    }

    /// Returns the credit of [`pop`](PriorityReceiver::pop).
    pub fn credit(&self) -> &LaneCredit {
        &self.credit
    }

    /// Returns the doorbell that every push rings.
    pub fn doorbell(&self) -> &Doorbell {
        &self.inbox.doorbell
    }

    /// Returns the lane and position of a head slot that an interrupted producer has claimed but
    /// not published. Only that lane is blocked. Equal results from two calls mean that it was
    /// blocked throughout.
    ///
    /// A slot that was passed over is also stalled in each later lap that skips it. Nobody will
    /// publish it then, so the lane stays blocked until the receiver passes over it again.
    #[inline]
    pub fn stalled(&self) -> Option<(Lane, usize)> {
        let [control, data] = self.stalled_slots();
        let control = control.map(|place| (Lane::Control, place));
        control.or(data.map(|place| (Lane::Data, place)))
    }

    /// Returns the [stalled](Self::stalled) positions of the control lane and of the data lane.
    #[inline]
    pub fn stalled_slots(&self) -> [Option<usize>; 2] {
        [
            self.inbox.control.stalled(&self.control_head),
            self.inbox.data.stalled(&self.data_head),
        ]
    }

    /// Passes over the pushes that [block a lane](PriorityReceiver::stalled), which then start again. Returns
    /// the number of slots that the data lane has skipped.
    ///
    /// It reads cache lines that every push writes, so call it only before a sleep and now and then.
    pub fn pass_stalled(&mut self) -> usize {
        self.pass_stalled_in(Lane::Control);
        self.pass_stalled_in(Lane::Data)
    }

    /// Like [`PriorityReceiver::pass_stalled`], for one lane. Returns the number of slots skipped.
    ///
    /// If the next pop from that lane finds nothing, then every push that had returned before this
    /// call has been popped.
    #[inline]
    pub fn pass_stalled_in(&mut self, lane: Lane) -> usize {
        match lane {
            Lane::Control => self.inbox.control.pass_stalled(&mut self.control_head),
            Lane::Data => self.inbox.data.pass_stalled(&mut self.data_head),
        }
    }

    /// Refuses every later push, like [`PriorityRing::close`].
    pub fn close(&self) {
        self.inbox.close();
    }

    /// Returns whether pushes are refused.
    pub fn is_closed(&self) -> bool {
        self.inbox.is_closed()
    }

    /// Returns whether everything ever claimed was popped, in both lanes. After a close this is
    /// final, so popped and refused add up to what was offered.
    pub fn is_drained(&self) -> bool {
        self.inbox.control.is_drained(&self.control_head)
            && self.inbox.data.is_drained(&self.data_head)
    }
}

impl<C, D> Drop for PriorityReceiver<C, D> {
    fn drop(&mut self) {
        self.inbox.close();
    }
}

impl<C, D> fmt::Debug for PriorityReceiver<C, D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PriorityReceiver")
            .field("control_len", &self.control_len())
            .field("data_len", &self.data_len())
            .field("credit", &self.credit.level())
            .finish_non_exhaustive()
    }
}
