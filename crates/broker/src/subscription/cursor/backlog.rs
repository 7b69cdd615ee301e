//! The size and the age of a backlog: of the unacked entries, without the acked ones between them.
//!
//! Both are found when first asked for and then kept up to date, so asking again does not take time
//! for each gap. Acks are tracked only while the backlog has gaps and its size has been asked for.

use std::cell::RefCell;
use std::ops::Range;

use pelton_ordered::{OrderedMap, OrderedSet};
use pelton_storage::{Log, TopicSlot};

use super::Cursor;
use super::window::{State, Window};
use crate::context::Ctx;
use crate::subscription::Subscription;
use crate::subscription::redelivery::history::Redeliveries;

/// The most delayed entries that one search for the oldest entry passes.
const PASSED_MAX: u64 = 10_000;
/// The most that it remembers.
const REMEMBERED_MAX: usize = if cfg!(test) { 16 } else { 16_384 };

/// Cached results of earlier backlog queries on a cursor.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    size: RefCell<Option<Box<Size>>>,
    ages: RefCell<Option<Box<Ages>>>,
}

impl Backlog {
    /// Returns whether every ack has to be reported to [`Self::on_acked`].
    #[inline(always)]
    pub(crate) fn tracks_acks(&mut self) -> bool {
        self.size.get_mut().is_some()
    }

    #[inline(always)]
    pub(crate) fn on_acked(&mut self, first: u64, entries: u64) {
        if let Some(size) = self.size.get_mut() {
            size.push_acked(first..first + entries);
        }
    }

    /// Has the next query count again.
    pub(crate) fn forget_size(&mut self) {
        *self.size.get_mut() = None;
    }

    /// Takes the reported acks out of the size, which is dropped if the log alone can tell it.
    #[cold]
    fn apply_acks(&self, window: &Window, slot: TopicSlot, log: &Log) {
        self.size.borrow_mut().take_if(|size| {
            !size.acked.is_empty()
                && (window.acked_entries() == 0 || size.subtract_acked(window, slot, log).is_none())
        });
    }

    fn bytes(&self, window: &Window, slot: TopicSlot, log: &Log) -> (u64, Option<u64>) {
        if window.acked_entries() == 0 && log.unloaded(slot, window.floor()).is_none() {
            return (log.bytes_from(slot, window.floor()), None);
        }
        self.apply_acks(window, slot, log);
        let mut size = self.size.borrow_mut();
        let size = size.get_or_insert_with(|| Box::new(Size::count(window, slot, log)));
        let page = size.estimates.values().next();
        (
            log.appended(slot).1.wrapping_sub(size.finished),
            page.map(|&(start, _)| window.next_unacked(start)),
        )
    }

    /// Replaces the estimates of the pages that have been loaded.
    fn correct(&self, window: &Window, slot: TopicSlot, log: &Log) {
        self.apply_acks(window, slot, log);
        if let Some(size) = &mut *self.size.borrow_mut() {
            size.correct(window, slot, log);
        }
    }
}

/// The payload bytes of the unacked entries.
#[derive(Debug, Default)]
struct Size {
    /// The bytes appended to the log minus the size. It wraps, as recovered entries were not appended.
    finished: u64,
    /// Entries acked in this turn that are not in `finished` yet.
    acked: Vec<Range<u64>>,
    /// Partly acked pages that are not loaded: the start of each and the estimate of its unacked
    /// bytes, by its end. Acks leave an estimate as it is.
    estimates: OrderedMap<u64, (u64, u64)>,
}

impl Size {
    fn count(window: &Window, slot: TopicSlot, log: &Log) -> Self {
        let mut size = Self {
            finished: log.appended(slot).1,
            ..Self::default()
        };
        let end = log.end(slot);
        let (mut run, mut acked_left) = (window.floor()..window.floor(), window.acked_entries());
        for next in window.unacked(end) {
            if next.start > run.end {
                acked_left -= next.start - run.end;
                size.add(std::mem::replace(&mut run, next), slot, log);
            } else {
                run.end = next.end;
            }
            if acked_left == 0 {
                run.end = end;
                break;
            }
        }
        size.add(run, slot, log);
        size.correct_within(0..end, window, slot, log);
        size
    }

    /// Adds a run of unacked entries that has none next to it.
    fn add(&mut self, run: Range<u64>, slot: TopicSlot, log: &Log) {
        if run.is_empty() {
            return;
        }
        self.finished = self.finished.wrapping_sub(bytes_in(run.clone(), slot, log));
        let first = log.unloaded(slot, run.start);
        let last = log.unloaded(slot, run.end - 1);
        let last = last.filter(|it| Some(it) != first.as_ref());
        for page in first.into_iter().chain(last) {
            let part = run.start.max(page.start)..run.end.min(page.end);
            if part != page {
                let estimate = self.estimates.entry(page.end).or_insert((page.start, 0));
                estimate.1 += bytes_in(part, slot, log);
            }
        }
    }

    #[cold]
    fn push_acked(&mut self, run: Range<u64>) {
        match self.acked.last_mut() {
            Some(last) if last.end == run.start => last.end = run.end,
            _ => self.acked.push(run),
        }
    }

    /// Fails if the size of an entry is not in memory.
    fn subtract_acked(&mut self, window: &Window, slot: TopicSlot, log: &Log) -> Option<()> {
        let mut estimated = Vec::new();
        for run in self.acked.drain(..) {
            if self.estimates.is_empty() {
                self.finished = self.finished.wrapping_add(log.run_bytes(slot, run)?);
                continue;
            }
            for ordinal in run {
                let bytes = log.bytes(slot, ordinal)?;
                match self.estimates.range(ordinal + 1..).next() {
                    Some((&end, &(start, _))) if start <= ordinal => estimated.push(start..end),
                    _ => self.finished = self.finished.wrapping_add(bytes.into()),
                }
            }
        }
        estimated.dedup();
        for page in estimated {
            self.correct_within(page, window, slot, log);
        }
        Some(())
    }

    /// Replaces the estimates of the pages that have been loaded.
    fn correct(&mut self, window: &Window, slot: TopicSlot, log: &Log) {
        if !self.estimates.is_empty() {
            for page in log.loaded_pages(slot) {
                self.correct_within(page, window, slot, log);
            }
        }
    }

    /// Replaces the estimates that overlap `ordinals`, if the sizes of their unacked entries are known.
    fn correct_within(
        &mut self,
        mut ordinals: Range<u64>,
        window: &Window,
        slot: TopicSlot,
        log: &Log,
    ) {
        while let Some((&end, &(start, estimate))) =
            self.estimates.range(ordinals.start + 1..).next()
            && start < ordinals.end
        {
            let unacked_from = |from| window.find(from..end, |_| true);
            let unacked = std::iter::successors(unacked_from(start), |at| unacked_from(at + 1));
            let sizes = unacked.map(|at| log.bytes(slot, at).map(u64::from));
            if let Some(exact) = sizes.sum::<Option<u64>>() {
                self.finished = self.finished.wrapping_add(estimate).wrapping_sub(exact);
                self.estimates.remove(&end);
            }
            ordinals.start = end;
        }
    }
}

fn bytes_in(ordinals: Range<u64>, slot: TopicSlot, log: &Log) -> u64 {
    // The sums scan up to a few hundred entries each.
    let is_short = ordinals.end - ordinals.start <= 32;
    // Pinned records are left out, so that the estimate of a page is the same in every range.
    let loaded = |at| {
        log.bytes(slot, at)
            .filter(|_| log.unloaded(slot, at).is_none())
    };
    let each = (ordinals.clone()).map(|at| loaded(at).map(u64::from));
    let sum = is_short.then(|| each.sum::<Option<u64>>()).flatten();
    sum.unwrap_or_else(|| log.bytes_from(slot, ordinals.start) - log.bytes_from(slot, ordinals.end))
}

/// An unacked entry and the Unix millisecond from which its age counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Aging {
    pub(crate) since_ms: u64,
    pub(crate) ordinal: u64,
}

/// The progress of the search for the oldest entry. Entries age in topic order, except that one with
/// a delivery time or a redelivery delay starts when that is due.
#[derive(Debug, Default)]
struct Ages {
    /// Every unacked entry before this ordinal is in `delayed`, or no older than `forgotten`.
    next: u64,
    /// May still list entries that have been acked, or that have had a later delay since.
    delayed: OrderedSet<Aging>,
    /// The oldest entry that did not fit. Once that may be too old, the search starts again.
    forgotten: Option<Aging>,
    /// The last entry found to have no delay, which spares loading its page again.
    undelayed: Option<Aging>,
    has_delivery_times: bool,
}

/// What the search for the oldest entry has to know.
struct Search<'a> {
    window: &'a Window,
    history: &'a Redeliveries,
    /// Whether the policy lets delivery times apply.
    has_delivery_times: bool,
    is_old: &'a dyn Fn(u64) -> bool,
    slot: TopicSlot,
}

impl Ages {
    fn oldest(&mut self, search: &Search<'_>, cx: &Ctx) -> Result<Aging, u64> {
        let &Search {
            window,
            history,
            has_delivery_times,
            is_old,
            slot,
        } = search;
        let (log, now_ms) = (&cx.log, cx.now.wall_ms);
        if self.has_delivery_times != has_delivery_times {
            *self = Self {
                has_delivery_times,
                ..Self::default()
            };
        }
        while let Some(&Aging { since_ms, ordinal }) = self.delayed.first() {
            let later_ms = history.due_ms(ordinal, cx.now).filter(|&it| it > since_ms);
            if later_ms.is_none() && window.get(ordinal) != State::Acked {
                break;
            }
            self.delayed.pop_first();
            self.delayed
                .extend(later_ms.map(|since_ms| Aging { since_ms, ordinal }));
        }
        if self.forgotten.is_some() || self.delayed.len() > REMEMBERED_MAX {
            match self.delayed.first().filter(|it| is_old(it.since_ms)) {
                Some(&old) => return Ok(old),
                None if self.forgotten.is_some_and(|it| is_old(it.since_ms)) => {
                    *self = Self {
                        has_delivery_times,
                        ..Self::default()
                    };
                }
                None => {}
            }
        }
        for _ in 0..PASSED_MAX {
            let ordinal = window.next_unacked(self.next);
            self.next = ordinal;
            let retry_ms = history.due_ms(ordinal, cx.now);
            let known = self
                .undelayed
                .filter(|it| it.ordinal == ordinal && it.since_ms <= now_ms);
            let next = match known.filter(|_| retry_ms.is_none()) {
                Some(known) => known,
                None if retry_ms.is_none() && log.unloaded(slot, ordinal).is_some() => break,
                None => {
                    let since_ms = (log.aging_since_ms(slot, ordinal, now_ms)).unwrap_or(u64::MAX);
                    let next = Aging { since_ms, ordinal };
                    let hints = log.hints(slot, ordinal);
                    let delivery_ms =
                        hints.map(|it| it.deliver_at_ms * u64::from(has_delivery_times));
                    match retry_ms.or(delivery_ms) {
                        Some(due_ms) if due_ms <= since_ms => self.undelayed = Some(next),
                        Some(since_ms) if is_old(next.since_ms) => {
                            self.delayed.insert(Aging { since_ms, ordinal });
                            self.next += 1;
                            if self.delayed.len() > REMEMBERED_MAX {
                                // Old entries are reported, or each few would take another search.
                                if self.delayed.last().is_some_and(|it| is_old(it.since_ms)) {
                                    break;
                                }
                                let last = self.delayed.pop_last();
                                self.forgotten = self.forgotten.into_iter().chain(last).min();
                            }
                            continue;
                        }
                        _ => {}
                    }
                    next
                }
            };
            let others = self.delayed.first().into_iter().chain(&self.forgotten);
            return Ok(others.fold(next, |oldest, &it| it.min(oldest)));
        }
        let old = self.delayed.first().filter(|it| is_old(it.since_ms));
        old.copied().ok_or(self.next)
    }
}

impl Cursor {
    /// Returns the payload bytes of the unacked entries, in which a partly acked batch counts whole.
    /// If that is an estimate, also returns an entry whose page has to be loaded.
    pub(crate) fn backlog_bytes(&self, slot: TopicSlot, log: &Log) -> (u64, Option<u64>) {
        self.backlog.bytes(&self.window, slot, log)
    }

    pub(crate) fn forget_backlog_bytes(&mut self) {
        self.backlog.forget_size();
    }

    pub(super) fn correct_backlog_bytes(&mut self, slot: TopicSlot, log: &Log) {
        self.backlog.correct(&self.window, slot, log);
    }

    #[inline(always)]
    fn update_backlog_bytes(&mut self, slot: TopicSlot, log: &Log) {
        if self.backlog.tracks_acks() {
            self.backlog.apply_acks(&self.window, slot, log);
        }
    }

    /// Returns whether most entries after the floor are acked.
    pub(crate) fn is_sparse(&self, slot: TopicSlot, log: &Log) -> bool {
        self.window.acked_entries() > self.backlog_entries(log.end(slot), u64::MAX)
    }

    /// Returns an upper bound of the backlog's size. Keeping the exact size up to date slows acks
    /// down, so that is used only where it is much lower.
    pub(crate) fn bytes_at_most(&self, slot: TopicSlot, log: &Log) -> u64 {
        match self
            .is_sparse(slot, log)
            .then(|| self.backlog_bytes(slot, log))
        {
            Some((exact, None)) => exact,
            _ => log.bytes_from(slot, self.window.floor()),
        }
    }
}

impl Subscription {
    /// Updates the size for this turn's acks, before their entries are trimmed.
    #[inline(always)]
    pub(crate) fn update_backlog_bytes(&mut self, log: &Log) {
        self.cursor.update_backlog_bytes(self.slot(), log);
    }

    /// Returns the oldest unacked entry if `is_old` accepts its time, and otherwise a time before which
    /// none begins to age: `u64::MAX` for an empty backlog. The error is the entry at which a later
    /// call continues the search, once its page is loaded.
    pub(crate) fn oldest(&self, is_old: impl Fn(u64) -> bool, cx: &Ctx) -> Result<Aging, u64> {
        let search = Search {
            window: self.cursor.window(),
            history: &self.per_entry.history,
            // The kind of subscription plays no part, since it is unknown until a consumer attaches.
            has_delivery_times: self.policy.delayed_delivery_enabled,
            is_old: &is_old,
            slot: self.slot(),
        };
        let ordinal = self.floor();
        if search.has_delivery_times || search.history.due_ms(ordinal, cx.now).is_some() {
            let mut ages = self.cursor.backlog.ages.borrow_mut();
            return ages.get_or_insert_default().oldest(&search, cx);
        }
        let since_ms =
            (cx.log.aging_since_ms(search.slot, ordinal, cx.now.wall_ms)).unwrap_or(u64::MAX);
        Ok(Aging { since_ms, ordinal })
    }
}
