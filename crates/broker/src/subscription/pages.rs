//! The subscription's side of packed entries, whose index pages are not always in memory.
//!
//! An entry is read only with its page, and keeps the page until it is acked. An unread entry can
//! be acked without it; its messages are then estimated, and the backlog is counted again later.

use std::ops::Range;

use pelton_storage::{Fetch, Log};

use super::Subscription;
use super::dispatch::Candidate;
use super::window::State;
use crate::context::Ctx;

impl Subscription {
    /// Returns whether the page of these entries must stay in memory.
    pub(crate) fn uses_page(&self, ordinals: Range<u64>) -> bool {
        self.is_seeking()
            || !self.ports().is_empty() && ordinals.contains(&self.cursor.read())
            || self.cursor.uses_page(ordinals)
    }

    /// Limits a candidate to its page. If that is not loaded, returns `None` and has a later pass
    /// continue.
    #[cold]
    pub(super) fn with_page(&mut self, candidate: Candidate, cx: &mut Ctx) -> Option<Candidate> {
        let (slot, ordinal) = (self.slot(), candidate.ordinal);
        if cx.log.unloaded(slot, ordinal).is_none() {
            let end = candidate.end.min(cx.log.live_from(slot, ordinal).end);
            return Some(Candidate { end, ..candidate });
        }
        if !self.ports().is_empty() {
            self.reads.begin_wait(cx.now.mono_ns);
            if cx.log.load_page(slot, ordinal) == Fetch::NoBuffer {
                self.wait_for_buffer(cx);
            }
        }
        None
    }

    /// Returns the end of the unread entries from the start of `ordinals` on that share a page which
    /// is not loaded, and their messages. The state of the first is not examined.
    #[cold]
    pub(super) fn count_unloaded(&mut self, ordinals: Range<u64>, log: &Log) -> (u64, u64) {
        let (slot, first) = (self.slot(), ordinals.start);
        let most = log
            .live_from(slot, first)
            .end
            .min(ordinals.end)
            .saturating_sub(first + 1);
        let window = self.cursor.window();
        let more = match window.floor() > first + 1 {
            true => 0,
            false => window.run_of(first + 1, State::Unread, most as u32),
        };
        let end = first + 1 + u64::from(more);
        if !(log.is_exact_from(slot, first) && log.is_exact_from(slot, end)) {
            self.stats.set_estimated(true);
        }
        (end, log.messages_in(slot, first..end))
    }

    /// Prepares a new or moved cursor on a topic that has had `appended` messages.
    pub(super) fn on_placed(&mut self, appended: u64, log: &Log) {
        self.cursor.skip_holes(self.info.topic.slot, log);
        self.count_backlog(appended, log);
    }

    /// Replaces an estimated backlog once it is cheap to count.
    #[cold]
    pub(super) fn correct_backlog(&mut self, appended: u64, log: &Log) {
        if self.cursor.window().acked_ranges() == 0 {
            self.count_backlog(appended, log);
        }
    }

    fn count_backlog(&mut self, appended: u64, log: &Log) {
        let (slot, window) = (self.slot(), self.cursor.window());
        let is_exact = |at| log.is_exact_from(slot, at);
        let mut packed = window.unacked(log.tail_start(slot));
        let are_exact = packed.all(|run| is_exact(run.start) && is_exact(run.end));
        self.stats.set_estimated(!are_exact);
        let backlog = self.cursor.backlog_messages(slot, log);
        self.stats.set_backlog(appended, backlog);
    }
}
