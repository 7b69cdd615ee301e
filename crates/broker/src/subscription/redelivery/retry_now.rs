//! Ends redelivery delays early, at an operator's request.
//!
//! The entries only get an earlier time. So they are released like any that are due, in the order of the
//! topic and no faster than pools take them.

use super::{Redeliveries, Return};
use crate::api::{Now, Reply, Retries};
use crate::context::Ctx;
use crate::keys::may_have_key;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;

/// The entries with a history that one request examines, and the most that it changes, to keep the turn short.
const EXAMINED_MAX: usize = 4_096;
const CHANGED_MAX: usize = 256;

impl Redeliveries {
    /// Returns whether an entry has a delay that has not ended, other than that of a suspect. Dispatch need not
    /// have reached it since the restart.
    pub(super) fn backs_off(&self, ordinal: u64, state: State, now: Now) -> bool {
        (state == State::RedeliveryDelay || self.has_restored_delay(ordinal))
            && self.due_ms(ordinal, now) > Some(now.wall_ms)
    }

    /// Makes that delay end now, as if the entry had been postponed by no time.
    fn make_due(&mut self, ordinal: u64, state: State, now: Now) {
        self.disarm(ordinal);
        self.end_restored_delay(ordinal, now.mono_ns);
        self.on_retry(ordinal, Return::Postponed { delay_ns: Some(0) }, |_| 0, now);
        if state == State::RedeliveryDelay {
            self.arm(ordinal, None, now);
        }
    }
}

impl Subscription {
    pub(crate) fn retry_now(&mut self, retries: Retries, cx: &mut Ctx) -> Reply {
        self.follow_wall_clock(cx);
        let (slot, history, log) = (self.slot(), &self.per_entry.history, &cx.log);
        let first = retries
            .from
            .map_or(0, |it| log.ordinal_at_or_after(slot, it));
        let end = match retries.from.filter(|_| retries.is_single) {
            Some(position) => log.ordinal_after(slot, position),
            None => u64::MAX,
        };
        let (mut due, mut next) = (Vec::new(), None);
        for (examined, ordinal) in history.ordinals_in(first..end).enumerate() {
            let is_candidate = history.backs_off(ordinal, self.cursor.state(ordinal), cx.now);
            let hash = || {
                history
                    .key_hash(ordinal)
                    .or_else(|| log.key_hash(slot, ordinal))
            };
            // After a restart the hash can be on disk. The request that continues there loads it first.
            let needs_page =
                is_candidate && retries.key_hash.is_some() && hash().is_none() && ordinal > first;
            if examined >= EXAMINED_MAX || due.len() >= CHANGED_MAX || needs_page {
                next = log.position(slot, ordinal);
                if next.is_some() {
                    break;
                }
            }
            let has_key = |wanted| hash().is_some_and(|it| may_have_key(it, wanted));
            if is_candidate && retries.key_hash.is_none_or(has_key) {
                due.push(ordinal);
            }
        }
        for &ordinal in &due {
            self.per_entry
                .history
                .make_due(ordinal, self.cursor.state(ordinal), cx.now);
            self.store_attempts(ordinal, cx);
        }
        self.release_redeliveries(cx.now.mono_ns, cx);
        self.arm_timer(cx);
        self.schedule(cx);
        Reply::Retried {
            entries: due.len() as u64,
            next,
        }
    }
}
