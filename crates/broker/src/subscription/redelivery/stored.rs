//! Writes attempts to the log, and applies them after a restart.

use pelton_metrics::Warning;
use pelton_storage::{CursorState, Running};

use super::probation::Probation;
use crate::api::Chunk;
use crate::context::Ctx;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;

impl Subscription {
    /// Records the attempts at an entry if they matter after a restart. Like an ack, the record waits
    /// for the next commit.
    pub(in crate::subscription) fn store_attempts(&mut self, ordinal: u64, cx: &mut Ctx) {
        let are_counted = self.members.counts_attempts(&self.policy);
        if self.info.is_stored()
            && !self.seeks.is_pending()
            && let Some(attempts) =
                self.per_entry
                    .history
                    .attempts_to_store(ordinal, are_counted, cx.now)
        {
            if !cx.log.can_record_attempts() {
                // A log that has failed or is closing stores no acks either, and reports that itself.
                if cx.log.is_writable() {
                    cx.warn(Warning::AttemptsNotStored, 1, self.info.names());
                }
                return;
            }
            self.cursor.write_attempts(
                ordinal,
                &attempts,
                self.info.topic.slot,
                self.info.key,
                &mut cx.log,
            );
        }
    }

    /// Restores the attempts of the previous run, and counts its crash against those that were running.
    pub(in crate::subscription) fn restore_attempts(
        &mut self,
        state: Option<&CursorState>,
        cx: &mut Ctx,
    ) {
        let mut suspects_end = cx.log.has_crashed().then_some(0);
        for &(position, mut attempts) in state.into_iter().flat_map(|it| &it.attempts) {
            let ordinal = cx.log.ordinal(self.slot(), position);
            let Some(ordinal) = ordinal.filter(|&it| self.cursor.state(it) != State::Acked) else {
                continue;
            };
            let running = std::mem::take(&mut attempts.running);
            if cx.log.has_crashed() && running != Running::Unrecorded {
                attempts.crashes = attempts.crashes.saturating_add(1);
            }
            if cx.log.has_crashed() && running == Running::Alone {
                attempts.lone_crashes = attempts.lone_crashes.saturating_add(1);
                attempts.nacks = attempts.nacks.saturating_add(1);
                attempts.deliveries = attempts.deliveries.saturating_add(1);
            }
            self.per_entry.history.restore(ordinal, attempts, cx.now);
            if running != Running::Unrecorded {
                self.store_attempts(ordinal, cx);
            }
            if attempts.crashes > 0 {
                suspects_end = suspects_end.max(Some(ordinal + 1));
                // One that only waits to become a dead letter never runs again.
                if attempts.dead.is_none() {
                    cx.isolation.add_suspect(attempts.crashes);
                }
            } else if running != Running::Unrecorded {
                // The previous run was shut down during its search.
                suspects_end.get_or_insert(0);
            }
        }
        let end = cx.log.end(self.slot());
        // Only its first consumer will tell whether the subscription has a limit on attempts.
        if self.floor() < end {
            self.probation = Some(Box::new(Probation::new(end, suspects_end, cx.now.mono_ns)));
        }
    }

    /// Erases the attempts after a seek, except for the crashes of the entries that are to come again.
    /// A program that seeks at each start could otherwise never find the entry that crashes it.
    pub(in crate::subscription) fn reset_attempts(&mut self, cx: &mut Ctx) {
        let before = std::mem::take(&mut self.per_entry.history);
        for (ordinal, attempts) in before.crashes_from(self.floor()) {
            self.per_entry.history.restore(ordinal, attempts, cx.now);
            self.store_attempts(ordinal, cx);
        }
    }

    /// Corrects the delays and their records if the wall clock has stepped.
    pub(in crate::subscription) fn follow_wall_clock(&mut self, cx: &mut Ctx) {
        for ordinal in self.per_entry.history.follow_wall_clock(cx.now) {
            self.store_attempts(ordinal, cx);
        }
    }

    /// Copies an entry to the dead-letter topic if its last attempt had ended before the restart. Returns
    /// whether it does. As with a delay, this is left until a pass reaches the entry.
    pub(in crate::subscription) fn resume_dead_letter(
        &mut self,
        ordinal: u64,
        chunk: Option<Chunk>,
        cx: &mut Ctx,
    ) -> bool {
        let Some(reason) = self.per_entry.history.attempts(ordinal).dead else {
            return false;
        };
        if !self.keeps_letters() {
            // It kept letters before the restart. Now the entry has nowhere to go but to a consumer.
            self.per_entry.history.set_dead(ordinal, None);
            self.store_attempts(ordinal, cx);
            return false;
        }
        if let Some(chunk) = chunk {
            // The later chunks then find their message dead, and are not delivered either.
            self.per_entry.chunks.add(chunk, ordinal);
        }
        self.dead_letter(ordinal, reason, cx);
        true
    }

    /// Makes an entry with a delay from before the restart wait for the rest of it. Returns whether
    /// some is left.
    ///
    /// This is left until a pass reaches the entry, because it needs the hash of its key, which may be
    /// on disk until then.
    #[cold]
    pub(in crate::subscription) fn resume_delay(&mut self, ordinal: u64, cx: &mut Ctx) -> bool {
        self.follow_wall_clock(cx);
        let waits = (self.per_entry.history).end_restored_delay(ordinal, cx.now.mono_ns);
        if waits {
            self.unlist(&cx.log, ordinal, self.cursor.state(ordinal));
            self.await_redelivery(ordinal, cx);
        }
        waits
    }
}
