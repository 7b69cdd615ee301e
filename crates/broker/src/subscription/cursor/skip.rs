//! Requests that ack or count entries of a backlog without a consumer.

use std::ops::Range;

use pelton_storage::{Log, Position, TopicSlot};

use super::Cursor;
use super::window::State;
use crate::api::{BacklogCount, Cancellation, Reply, RequestError, SkipPlan, SkipTo};
use crate::context::Ctx;
use crate::subscription::Subscription;
use crate::subscription::deliveries::Exit;
use crate::subscription::observe::stats::Removal;

/// The most entries that one request acks or counts, to keep the turn short.
const SKIP_ENTRIES_MAX: u64 = 10_000;

impl Cursor {
    /// Returns the ordinal at which a skip from `from` ends, and what remains to be counted.
    fn skip_end(&self, from: u64, to: SkipTo, slot: TopicSlot, log: &Log) -> (u64, Option<SkipTo>) {
        let ready_end = log.ready_end(slot);
        let mut rest = None;
        let end = match to {
            SkipTo::End => ready_end,
            SkipTo::Through(last) => log.ordinal_after(slot, last),
            SkipTo::PublishedAt { unix_ms } => log.first_published_since(slot, unix_ms),
            SkipTo::Messages(mut left) => {
                let (mut at, most) = (from, (from + SKIP_ENTRIES_MAX).min(ready_end));
                while at < most && left > 0 {
                    if self.state(at) != State::Acked {
                        // The next request loads the page.
                        let Some(messages) = self.unacked_in(at, slot, log) else {
                            break;
                        };
                        left = left.saturating_sub(messages.into());
                    }
                    at += 1;
                }
                rest = (left > 0 && at < ready_end).then_some(SkipTo::Messages(left));
                at
            }
        };
        (end.min(ready_end), rest)
    }
}

impl Subscription {
    /// Acks entries that this subscription was not given, and has no use for.
    pub(crate) fn pass_by(&mut self, ordinals: Range<u64>, cx: &mut Ctx) {
        self.samples.remove(&ordinals);
        self.take_back(ordinals, None, Exit::Ack, cx);
    }

    pub(crate) fn plan_skip(
        &self,
        to: SkipTo,
        after: Option<Position>,
        cx: &Ctx,
    ) -> Result<Reply, RequestError> {
        self.info.check_skippable(self.seeks.is_pending(), cx)?;
        let from = self.cursor.unacked_after(after, self.slot(), &cx.log);
        let (end, rest) = self.cursor.skip_end(from, to, self.slot(), &cx.log);
        let last = cx
            .log
            .position_before(self.slot(), end)
            .filter(|_| end > from);
        Ok(Reply::SkipPlan(SkipPlan { last, rest }))
    }

    /// Stops at an index page that is not loaded. The next request loads it.
    pub(crate) fn count_backlog(&self, from: Option<Position>, log: &Log) -> Reply {
        let (slot, mut count) = (self.slot(), BacklogCount::default());
        let (mut at, end) = (self.as_view().next_kept(from, log), log.ready_end(slot));
        for _ in 0..SKIP_ENTRIES_MAX {
            at = log.live_from(slot, at).start;
            if at >= end || log.unloaded(slot, at).is_some() {
                break;
            }
            if self.cursor.state(at) != State::Acked
                && let Some(messages) = log.messages(slot, at)
            {
                count.entries += 1;
                count.messages += u64::from(messages);
                count.last = log.position(slot, at);
                count.first = count.first.or(count.last);
            }
            at = self.cursor.window().next_unacked(at + 1);
        }
        count.has_more = at < end;
        Reply::BacklogCount(Box::new(count))
    }

    /// Acks one entry, with the other chunks of its message if those are known.
    pub(crate) fn cancel(
        &mut self,
        position: Position,
        cx: &mut Ctx,
    ) -> Result<Cancellation, RequestError> {
        self.info.check_skippable(self.seeks.is_pending(), cx)?;
        let Some(ordinal) = cx.log.ordinal(self.slot(), position) else {
            return Ok(Cancellation::NotFound);
        };
        let state = self.cursor.state(ordinal);
        if let State::Acked | State::DeadLettering | State::Committing = state {
            return Ok(Cancellation::NotFound);
        }
        let mut result = Cancellation::Cancelled;
        let chunks = self.per_entry.chunks.entries_with(ordinal);
        for &at in chunks.as_deref().unwrap_or(&[ordinal]) {
            let held = self.take_back(at..at + 1, None, Exit::Ack, cx);
            if let State::Held(port) = state
                && held > 0
                && at == ordinal
            {
                cx.consumers[port].account().report_cancelled(ordinal);
                result = Cancellation::MayHaveStarted;
            }
        }
        self.schedule(cx);
        Ok(result)
    }

    /// Acks or expires the oldest entries, whether or not a consumer holds them.
    pub(crate) fn skip(
        &mut self,
        to: SkipTo,
        expires: bool,
        cx: &mut Ctx,
    ) -> Result<Reply, RequestError> {
        self.info.check_skippable(self.seeks.is_pending(), cx)?;
        let (floor, before) = (self.floor(), self.stats.acked_or_expired());
        let (target, rest) = self.cursor.skip_end(floor, to, self.slot(), &cx.log);
        // Whole pages are counted exactly even if they are not loaded.
        let most = floor + SKIP_ENTRIES_MAX;
        let page = cx
            .log
            .unloaded(self.slot(), most)
            .filter(|it| it.start > floor);
        let end = target.min(page.map_or(most, |it| it.start));
        if end > floor && expires {
            self.discard(floor..end, Removal::Expired, cx);
        } else if end > floor {
            self.take_back(floor..end, None, Exit::Ack, cx);
            self.schedule(cx);
        }
        let messages = self.stats.acked_or_expired() - before;
        let more = end < target || rest.is_some();
        Ok(Reply::Skipped { messages, more })
    }
}
