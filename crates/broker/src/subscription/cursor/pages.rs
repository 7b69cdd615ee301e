//! The subscription's side of packed entries, whose index pages are not always in memory.
//!
//! An entry is read only with its page, and keeps its own record until it is acked or waits for a
//! time. An entry that has no record in memory can be acked too. The number of its messages is then
//! estimated until the page has been read.

use std::ops::Range;

use pelton_storage::{Log, TopicSlot};

use super::Cursor;
use super::window::State;
use crate::subscription::Subscription;
use crate::subscription::dispatch::keyed_pool::READING_MAX;
use crate::subscription::observe::stats::Stats;

/// Entries that have left the backlog without their page, and the messages they were taken for.
#[derive(Debug, Default)]
pub(crate) struct Estimates(Vec<(Range<u64>, u64)>);

impl Estimates {
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn first(&self) -> Option<u64> {
        self.0.iter().map(|(ordinals, _)| ordinals.start).min()
    }

    /// Returns the end of the unread entries from the start of `ordinals` on that share a page which
    /// is not loaded, and their messages. The state of the first is not examined.
    #[cold]
    pub(crate) fn count_unloaded(
        &mut self,
        ordinals: Range<u64>,
        cursor: &Cursor,
        slot: TopicSlot,
        log: &mut Log,
    ) -> (u64, u64) {
        let (first, window) = (ordinals.start, cursor.window());
        // A partly acked batch is counted by its ack set.
        let partial = cursor
            .partials_from(first)
            .next()
            .map_or(u64::MAX, |it| it.0);
        let most = log
            .live_from(slot, first)
            .end
            .min(ordinals.end.min(partial))
            .saturating_sub(first + 1);
        let more = match window.floor() > first + 1 {
            true => 0,
            false => window.run_of(first + 1, State::Unread, most as u32),
        };
        let end = first + 1 + u64::from(more);
        (end, self.count(first..end, slot, log))
    }

    /// Returns the messages of entries in one page. If that is an estimate, has it corrected.
    fn count(&mut self, ordinals: Range<u64>, slot: TopicSlot, log: &mut Log) -> u64 {
        let Range { start, end } = ordinals;
        let messages = log.messages_in(slot, start..end);
        if !(log.is_exact_from(slot, start) && log.is_exact_from(slot, end)) {
            log.load_page(slot, log.live_from(slot, start).start, true);
            self.0.push((start..end, messages));
        }
        messages
    }

    fn correct(&mut self, stats: &mut Stats, slot: TopicSlot, log: &Log) {
        self.0.retain(|(ordinals, estimate)| {
            if ordinals.start < log.first(slot) {
                return false;
            }
            let is_exact =
                log.is_exact_from(slot, ordinals.start) && log.is_exact_from(slot, ordinals.end);
            if is_exact {
                stats.recount(*estimate, log.messages_in(slot, ordinals.clone()));
            }
            !is_exact
        });
    }
}

impl Subscription {
    /// Returns whether the page of these entries must stay in memory.
    pub(crate) fn uses_page(&self, ordinals: Range<u64>) -> bool {
        let is_next = |ordinal| !self.ports().is_empty() && ordinals.contains(&ordinal);
        self.seeks.is_pending()
            || (ordinals.start + 1..ordinals.end).contains(&self.floor())
            || is_next(self.cursor.read())
            || self.replay.next_for(&self.selector).is_some_and(is_next)
            || self.delayed.uses_page(&ordinals)
            || self.selector.keyed_pool().is_some_and(|it| {
                is_next(it.scan.next) || it.queues.upcoming(1).take(READING_MAX).any(is_next)
            })
    }

    #[inline(always)]
    pub(crate) fn estimates(&self) -> &Estimates {
        &self.estimates
    }

    /// Corrects the backlog for the pages that have been loaded.
    pub(crate) fn correct_estimates(&mut self, log: &Log) {
        let slot = self.slot();
        self.cursor.correct_backlog_bytes(slot, log);
        self.estimates.correct(&mut self.stats, slot, log);
    }

    /// Prepares a new or moved cursor on a topic that has had `appended` messages.
    pub(in crate::subscription) fn on_placed(&mut self, appended: u64, log: &mut Log) {
        let slot = self.slot();
        self.cursor.skip_holes(slot, log);
        self.cursor.skip_placeholders(slot, log);
        self.stats
            .set_backlog(appended, self.cursor.backlog_messages(slot, log));
        self.estimates = Estimates::default();
        if let Some(page) = log.unloaded(slot, self.floor()) {
            self.estimates.count(page.start..self.floor(), slot, log);
        }
    }
}
