//! The stopwatches with which a consumer times its sampled entries.
//!
//! The shard learns of an ack later, and under a read lease much later. So the thread that acks a
//! sampled entry reads the clock itself. A lessee starts the stopwatches of the entries that it picks,
//! and the shard those of the entries that it delivers. Only the shard frees them.

// No delivery depends on these, so they are not part of the loom models.
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU8, AtomicU64};

use pelton_rings::OnceBox;

use crate::job_timer::{JobTimer, RunningJob};

const SLOTS: usize = u64::BITS as usize;
/// A quiet consumer needs no more than these. The others are allocated on first use.
const INLINE_SLOTS: usize = 4;
/// The shard leaves the rest to a lessee.
const SHARD_SLOTS: u32 = 32;
/// A lessee has the shard collect its samples when it has used this many.
const NOTICE_SLOTS: u32 = 52;
const MARKS: usize = 2 * SLOTS;
/// For more entries than this, searching the slots is cheaper than reading their marks.
const MARKS_READ_MAX: u32 = 16;

/// A slot's state is this bit with the ordinal, and then the time of the ack.
const RUNNING: u64 = 1 << 63;
/// Is set beside that time if the ack has covered other entries too.
const TOGETHER: u64 = 1 << 62;
const NONE: u64 = u64::MAX;

/// An entry that a lessee has picked. Times are in monotonic nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    /// The entry.
    pub ordinal: u64,
    /// When it was sent.
    pub arrived_ns: u64,
    /// When it was appended.
    pub appended_ns: u64,
    /// When the consumer took it.
    pub taken_ns: u64,
    /// The number of messages that it stands for.
    pub weight: u32,
}

#[derive(Debug, Default)]
struct Slot {
    state: AtomicU64,
    ordinal: AtomicU64,
    arrived_ns: AtomicU64,
    appended_ns: AtomicU64,
    taken_ns: AtomicU64,
    weight: AtomicU64,
}

/// The stopwatches of one consumer. Any thread may use them.
#[derive(Debug)]
pub struct Timings {
    /// The running stopwatches by the low bits of their ordinal. Most acks read only one of these.
    marks: [AtomicU8; MARKS],
    /// A bit for each slot in use, and for each that the shard has not heard of.
    used: AtomicU64,
    uncollected: AtomicU64,
    inline: [Slot; INLINE_SLOTS],
    more: OnceBox<[Slot; SLOTS - INLINE_SLOTS]>,
    /// Present if the flight recorder is on. The workers of a pool then use one each in its place.
    job_timer: OnceBox<JobTimer>,
}

fn indexes(mut bits: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let index = (bits != 0).then(|| bits.trailing_zeros() as usize);
        bits &= bits.wrapping_sub(1);
        index
    })
}

impl Timings {
    pub(crate) fn new() -> Timings {
        Timings {
            marks: [const { AtomicU8::new(0) }; MARKS],
            used: AtomicU64::new(0),
            uncollected: AtomicU64::new(0),
            inline: Default::default(),
            more: OnceBox::default(),
            job_timer: OnceBox::default(),
        }
    }

    #[inline]
    fn slot(&self, index: usize) -> &Slot {
        match index.checked_sub(INLINE_SLOTS) {
            None => &self.inline[index],
            Some(index) => &self.more.get().unwrap_or_else(|| self.allocate())[index],
        }
    }

    #[cold]
    #[inline(never)]
    fn allocate(&self) -> &[Slot; SLOTS - INLINE_SLOTS] {
        (self.more).get_or_init(|| std::array::from_fn(|_| Slot::default()))
    }

    #[inline(always)]
    fn mark(&self, ordinal: u64) -> &AtomicU8 {
        &self.marks[ordinal as usize % MARKS]
    }

    fn occupy(&self, timing: Timing) -> Option<usize> {
        let set_lowest = |used: u64| Some(used | used.checked_add(1)?);
        let before = self.used.try_update(AcqRel, Relaxed, set_lowest).ok()?;
        let index = before.trailing_ones() as usize;
        let slot = self.slot(index);
        slot.ordinal.store(timing.ordinal, Relaxed);
        slot.arrived_ns.store(timing.arrived_ns, Relaxed);
        slot.appended_ns.store(timing.appended_ns, Relaxed);
        slot.taken_ns.store(timing.taken_ns, Relaxed);
        slot.weight.store(timing.weight.into(), Relaxed);
        self.mark(timing.ordinal).fetch_add(1, Relaxed);
        slot.state.store(RUNNING | timing.ordinal, Release);
        Some(index)
    }

    /// Starts a stopwatch for an entry that a lessee has taken. Returns `false` if all are in use. Calls
    /// `notify` if the shard should collect them.
    pub fn start(&self, timing: Timing, notify: impl FnOnce()) -> bool {
        let Some(index) = self.occupy(timing) else {
            return false;
        };
        self.uncollected.fetch_or(1 << index, Release);
        if index >= NOTICE_SLOTS as usize {
            notify();
        }
        true
    }

    /// Returns `false` if none of the `entries` from `first` on has a running stopwatch.
    #[inline(always)]
    #[must_use]
    pub fn may_time(&self, first: u64, entries: u32) -> bool {
        let is_marked = |at: u32| self.mark(first.wrapping_add(at.into())).load(Relaxed) != 0;
        entries > MARKS_READ_MAX || (0..entries).any(is_marked)
    }

    /// Returns the running stopwatches of some entries, each with its state.
    fn running(&self, first: u64, entries: u32) -> impl Iterator<Item = (&Slot, u64)> {
        let slots = indexes(self.used.load(Acquire)).map(|it| self.slot(it));
        let states = slots.map(|it| (it, it.state.load(Acquire)));
        states.filter(move |it| it.1.wrapping_sub(RUNNING | first) < entries.into())
    }

    /// Returns how many of these entries lead up to and include the first with a running stopwatch. A
    /// loop that acks many entries at once stops there, so that later ones do not add to its time.
    #[inline]
    #[must_use]
    pub fn through_next(&self, first: u64, entries: u32) -> u32 {
        if !self.may_time(first, entries) {
            return entries;
        }
        let next = self.running(first, entries).map(|it| it.1).min();
        next.map_or(entries, |state| (state - (RUNNING | first)) as u32 + 1)
    }

    /// Records that the application starts on an entry that was delivered earlier.
    #[inline(always)]
    pub fn on_take(&self, ordinal: u64, now_ns: impl FnOnce() -> u64) {
        if self.may_time(ordinal, 1) {
            self.set_taken(ordinal, now_ns());
        }
    }

    #[cold]
    fn set_taken(&self, ordinal: u64, now_ns: u64) {
        (self.running(ordinal, 1)).for_each(|(slot, _)| slot.taken_ns.store(now_ns, Relaxed));
    }

    /// Stops the stopwatches of entries that are about to be acked.
    #[inline(always)]
    pub fn on_ack(&self, first: u64, entries: u32, now_ns: impl Fn() -> u64) {
        if self.may_time(first, entries) {
            let _ = self.stop(first, entries, now_ns);
        }
    }

    /// The part of [`Timings::on_ack`] that follows [`Timings::may_time`]. Returns the time, if it
    /// has read that.
    #[cold]
    #[inline(never)]
    pub fn stop(&self, first: u64, entries: u32, now_ns: impl Fn() -> u64) -> Option<u64> {
        let mut read_ns = None;
        for (slot, state) in self.running(first, entries) {
            let acked_ns = *read_ns.insert(now_ns()) & !(RUNNING | TOGETHER);
            let next = acked_ns | if entries > 1 { TOGETHER } else { 0 };
            // The exchange fails if the shard has freed the slot meanwhile.
            if (slot.state)
                .compare_exchange(state, next, AcqRel, Relaxed)
                .is_ok()
            {
                self.mark(state).fetch_sub(1, Relaxed);
            }
        }
        read_ns
    }

    /// Returns the timer of single jobs, if the flight recorder has asked for one.
    #[inline]
    #[must_use]
    pub fn job_timer(&self) -> Option<&JobTimer> {
        self.job_timer.get()
    }

    /// Gives a timer its next job, which [`Timings::may_time`] then reports too. The previous one
    /// must have ended.
    pub fn begin_job(&self, timer: &JobTimer, job: RunningJob) {
        self.mark(job.ordinal).fetch_add(1, Relaxed);
        timer.begin(job);
    }

    /// Ends a timer's job, if there is one and `is_it` accepts its ordinal.
    #[inline]
    pub fn end_job(&self, timer: &JobTimer, is_it: impl FnOnce(u64) -> bool) -> Option<RunningJob> {
        let job = timer.end(is_it)?;
        self.mark(job.ordinal).fetch_sub(1, Relaxed);
        Some(job)
    }
}

/// The shard's side. Each index that it gets must be passed to [`Timings::free`] once.
impl Timings {
    /// Returns whether the shard may hold another stopwatch for as long as its entry is unacked.
    pub(crate) fn has_room(&self) -> bool {
        (self.used.load(Relaxed) & !self.uncollected.load(Relaxed)).count_ones() < SHARD_SLOTS
    }

    pub(crate) fn add_job_timer(&self) {
        self.job_timer.get_or_init(JobTimer::default);
    }

    pub(crate) fn start_delivered(&self, ordinal: u64) -> Option<usize> {
        self.occupy(Timing {
            ordinal,
            taken_ns: NONE,
            ..Timing::default()
        })
    }

    /// Returns the new samples of a lessee whose ordinals are below `end`.
    pub(crate) fn collect(&self, end: u64) -> impl Iterator<Item = (usize, Timing)> {
        indexes(self.uncollected.load(Acquire)).filter_map(move |index| {
            let slot = self.slot(index);
            let timing = Timing {
                ordinal: Some(slot.ordinal.load(Relaxed)).filter(|&it| it < end)?,
                arrived_ns: slot.arrived_ns.load(Relaxed),
                appended_ns: slot.appended_ns.load(Relaxed),
                taken_ns: slot.taken_ns.load(Relaxed),
                weight: slot.weight.load(Relaxed) as u32,
            };
            self.uncollected.fetch_and(!(1 << index), Relaxed);
            Some((index, timing))
        })
    }

    pub(crate) fn taken_ns(&self, index: usize) -> Option<u64> {
        Some(self.slot(index).taken_ns.load(Relaxed)).filter(|&it| it != NONE)
    }

    pub(crate) fn acked_ns(&self, index: usize) -> Option<u64> {
        let state = self.slot(index).state.load(Acquire);
        (state & RUNNING == 0).then_some(state & !TOGETHER)
    }

    pub(crate) fn was_acked_with_others(&self, index: usize) -> bool {
        self.slot(index).state.load(Acquire) & (RUNNING | TOGETHER) == TOGETHER
    }

    pub(crate) fn free(&self, index: usize) {
        let state = self.slot(index).state.swap(0, AcqRel);
        if state & RUNNING != 0 {
            self.mark(state).fetch_sub(1, Relaxed);
        }
        self.used.fetch_and(!(1 << index), Release);
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    fn timing(ordinal: u64) -> Timing {
        Timing {
            ordinal,
            ..Timing::default()
        }
    }

    #[test]
    fn acks_in_any_order_stop_only_their_own_stopwatches() {
        let timings = Timings::new();
        for ordinal in [7, 263, 300, 900] {
            assert!(timings.start(timing(ordinal), || panic!("there is room")));
        }
        assert_eq!([0, 8].map(|it| timings.through_next(it, 100)), [8, 100]);
        timings.on_ack(263, 1, || 10);
        timings.on_ack(200, 101, || 20);
        let acks = timings.collect(900).map(|it| timings.acked_ns(it.0));
        assert_eq!(Vec::from_iter(acks), [None, Some(10), Some(20)]);
        assert_eq!(Vec::from_iter(timings.collect(901)), [(3, timing(900))]);
        (0..4).for_each(|it| timings.free(it));
        assert!((0..256).all(|it| !timings.may_time(it, 1)));
    }

    #[test]
    fn the_shard_is_notified_before_the_slots_run_out() {
        let (timings, mut notices) = (Timings::new(), Vec::new());
        let started = (0..).take_while(|&it| timings.start(timing(it), || notices.push(it)));
        assert_eq!((started.count(), notices[0]), (SLOTS, NOTICE_SLOTS.into()));
    }
}
