//! Dead-letters a chunked message as a whole.
//!
//! When one chunk becomes a dead letter, so do the others, wherever they are. The copy starts once
//! the last chunk has been read, and no chunk is acked before all copies are durable. So the message
//! is whole on at least one topic at any time.

use std::sync::Arc;

use pelton_storage::TopicSlot;

use super::Chunks;
use super::messages::{Fate, MessageKey};
use crate::api::{Policy, Reason, Why, fnv1a};
use crate::context::Ctx;
use crate::dead_letter::{ChunkCopy, DeadEntry};
use crate::subscription::Subscription;
use crate::subscription::cursor::window::{State, Window};
use crate::subscription::deliveries::Exit;
use crate::subscription::info::SubInfo;
use crate::subscription::observe::stats::Removal;

/// A message that has had no further chunk for this long is copied as it is.
const ABANDONED_AFTER_MS: u64 = 10 * 60_000;
/// The interval at which a message that waits for its remaining chunks is checked for that.
const RECHECK_NS: u64 = 10_000_000_000;

impl Chunks {
    /// Makes a message a dead letter and returns its entries, unless it is one already.
    fn mark_dead(&mut self, key: MessageKey, cause: &DeadEntry, now_ns: u64) -> Option<Vec<u64>> {
        let message = self.messages.get_mut(key).expect("it has a chunk");
        if !matches!(message.fate, Fate::Live) {
            return None;
        }
        message.fate = Fate::Dead {
            reason: cause.reason,
            policy: Arc::clone(&cause.policy),
            since_ns: now_ns,
        };
        self.rechecks.arm(now_ns + RECHECK_NS, key);
        Some(message.entries().collect())
    }

    /// Starts to copy a dead letter if no more of its chunks are to come. Returns true if it waits.
    pub(super) fn copy_if_final(
        &mut self,
        key: MessageKey,
        info: &SubInfo,
        window: &Window,
        cx: &mut Ctx,
    ) -> bool {
        let Some(message) = self.messages.get(key) else {
            return false;
        };
        let Fate::Dead { reason, policy, .. } = &message.fate else {
            return false;
        };
        let last = message.entries().next_back().expect("it has a chunk");
        if !message.has_last() && !is_abandoned(last, info.topic.slot, window, cx) {
            return true;
        }
        // Consumers discard a message in which a chunk repeats. So each copy gets its own name, for a
        // crash can leave a partial one, and subscriptions can share a dead-letter topic.
        let origin = (&info.topic.name, &info.name, key);
        let time = (cx.now.wall_ms, cx.now.mono_ns);
        let name = fnv1a(format!("{origin:?}{time:?}").as_bytes());
        for ordinal in message.entries() {
            cx.dead_letters.push(DeadEntry {
                sub: info.id,
                ordinal,
                reason: *reason,
                policy: Arc::clone(policy),
                chunk: Some(ChunkCopy { message: key, name }),
                is_part: false,
            });
        }
        if let Some(message) = self.messages.get_mut(key) {
            message.fate = Fate::Copying(message.entries().count());
        }
        false
    }

    /// Copies the dead letters whose remaining chunks have failed to arrive.
    pub(crate) fn copy_abandoned(&mut self, info: &SubInfo, window: &Window, cx: &mut Ctx) {
        let now_ns = cx.now.mono_ns;
        while let Some(key) = self.rechecks.pop_due(now_ns) {
            if self.copy_if_final(key, info, window, cx) {
                self.rechecks.arm(now_ns + RECHECK_NS, key);
            }
        }
    }

    /// Counts a chunk that needs no further copying. Returns the message's entries after the last.
    fn count_copied(&mut self, key: MessageKey) -> Vec<u64> {
        let Some(message) = self.messages.get_mut(key) else {
            return Vec::new();
        };
        if let Fate::Copying(left @ 2..) = message.fate {
            message.fate = Fate::Copying(left - 1);
            return Vec::new();
        }
        message.entries().collect()
    }

    /// Describes the oldest dead letter that waits for its remaining chunks.
    pub(crate) fn dead_letter_reason(
        &self,
        topic_of: impl Fn(&Policy) -> String,
        cx: &Ctx,
    ) -> Option<Reason> {
        let retry_in_ms = cx.now.ms_until(self.rechecks.next_due()?);
        self.messages.iter().find_map(|message| {
            let Fate::Dead {
                policy, since_ns, ..
            } = &message.fate
            else {
                return None;
            };
            let why = Why::DeadLetterBlocked {
                topic: topic_of(policy),
                error: "the remaining chunks of its message have not been read".to_owned(),
                attempt: 0,
                retry_in_ms,
            };
            Some(cx.now.reason(*since_ns, why))
        })
    }
}

/// Returns whether no entry that dispatch has yet to examine can continue the chunk at `last`.
fn is_abandoned(last: u64, slot: TopicSlot, window: &Window, cx: &Ctx) -> bool {
    let stored_ms = |ordinal| cx.log.publish_ms(slot, ordinal).unwrap_or(0);
    let until_ms = stored_ms(last).saturating_add(ABANDONED_AFTER_MS);
    let is_waiting = |state| matches!(state, State::Unread | State::Replay);
    let later = last + 1..cx.log.end(slot);
    cx.now.wall_ms >= until_ms
        && window
            .find(later, is_waiting)
            .is_none_or(|next| stored_ms(next) >= until_ms)
}

impl Subscription {
    /// Dead-letters the message of which `cause` is a chunk.
    #[cold]
    pub(in crate::subscription) fn dead_letter_message(
        &mut self,
        key: MessageKey,
        cause: &DeadEntry,
        cx: &mut Ctx,
    ) {
        if let Some(entries) = self.per_entry.chunks.mark_dead(key, cause, cx.now.mono_ns) {
            for ordinal in entries {
                self.withdraw(ordinal, cx);
            }
            self.wake_unblocked(cx);
            self.arm_timer(cx);
        }
        self.per_entry
            .chunks
            .copy_if_final(key, &self.info, self.cursor.window(), cx);
    }

    /// Takes a chunk of a dead letter out of dispatch, in whatever state it is.
    pub(super) fn withdraw(&mut self, ordinal: u64, cx: &mut Ctx) {
        self.take_back(ordinal..ordinal + 1, None, Exit::DeadLetter, cx);
        match self.cursor.state(ordinal) {
            State::Acked | State::Damaged => return,
            waiting => self.unlist(&cx.log, ordinal, waiting),
        }
        self.cursor.set_state(ordinal, State::DeadLettering);
    }

    /// Counts a chunk that needs no further copying, and acks the message after the last one.
    pub(in crate::subscription) fn on_chunk_copied(&mut self, key: MessageKey, cx: &mut Ctx) {
        for ordinal in self.per_entry.chunks.count_copied(key) {
            if self.cursor.state(ordinal) == State::DeadLettering {
                self.discard(ordinal..ordinal + 1, Removal::DeadLettered, cx);
            }
        }
    }
}
