//! Credit: what producers may append to the shared tail without a check by the shard.
//!
//! Every check of a publish is either true for all entries within the credit, or keeps the tail
//! closed. An entry beyond the credit goes through its producer's ring, and is checked there.

use pelton_storage::{Credit, SentIds};

use super::state::Needs;
use crate::api::{Effect, Numbered, SendFallback};
use crate::context::Ctx;
use crate::subscription::Subscriptions;
use crate::topic::producers::dedup::SequenceScope;
use crate::topic::producers::producer::Producer;
use crate::topic::{Gate, Room, Topic};

impl Topic {
    /// Returns the credit for a new opening of the tail, or why it has to stay closed. It reads only
    /// the present state. A change of that state must close the tail.
    ///
    /// The patterns have no `..`, so a new part of a topic does not compile until someone has decided
    /// what it means for appends that the shard does not see.
    pub(in crate::topic) fn credit(
        &self,
        takes_deadlines: bool,
        cx: &Ctx,
    ) -> Result<Credit, SendFallback> {
        let Topic {
            // Its durability has decided whether there is a tail at all.
            info: _,
            policy,
            access,
            gate,
            // See `quota_time_ms`, and `quota_room`, which bounds the blocks that are offered.
            quota: _,
            unclaimed: _,
            // See `credit_sequences`.
            names: _,
            // See `id_credit`.
            ids: _,
            // Reconciling updates these as publishes would.
            entries: _,
            expiry: _,
            retained: _,
            load: _,
            write_stats: _,
            // These do not depend on publishes.
            key: _,
            has_own_policy: _,
            overridden: _,
            is_partition: _,
            letters_of: _,
            amendments: _,
            subs: _,
            counts: _,
            holder: _,
            has_library_producer: _,
            busy_entries: _,
            tail: _,
        } = self;
        let Gate {
            terminated,
            has_unread_letters,
            // See `is_frozen`.
            export: _,
            // It follows from the other fields.
            needs_checks: _,
            // See `credit_sequences`.
            refused: _,
            // See `has_line`.
            turns: _,
        } = gate;
        if *terminated || self.is_frozen() || access.has_blocked() {
            return Err(SendFallback::Access);
        }
        if *has_unread_letters {
            return Err(SendFallback::Limit);
        }
        let restrictions = policy.restrictions();
        // Appends to the tail would overtake the producers that wait.
        if self.has_line() {
            return Err(match self.shortage() {
                Some((Room::Quota, _)) => SendFallback::Limit,
                _ => SendFallback::Memory,
            });
        }
        let until_ms = match restrictions.has_quota {
            true => self.quota_time_ms(cx).ok_or(SendFallback::Limit)?,
            false => u64::MAX,
        };
        Ok(Credit {
            until_ms,
            takes_deadlines,
            deduplicates: restrictions.deduplicates,
            id_window: self.id_credit(cx),
        })
    }

    /// Opens an open tail anew if its credit no longer suits the entries that the topic gets, or the marks of its
    /// ids need another table.
    #[inline(never)]
    pub(in crate::topic) fn update_credit(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        let (slot, now_ns, mut needs) = (
            self.info.slot,
            cx.now.mono_ns,
            Needs::least(self.info.slot, &cx.log),
        );
        let expiry = self.expiry.as_mut().filter(|_| needs.has_deadlines);
        let ends_deadlines =
            expiry.is_some_and(|it| it.activity.take_quiet(cx.log.end(slot), now_ns));
        let id_window = cx.log.tail_view(slot).map_or(0, |it| it.credit.id_window);
        let has_new_marks = cx.log.ids(slot).is_some_and(SentIds::awaits_closed_tail);
        if ends_deadlines || has_new_marks || id_window != self.id_credit(cx) {
            needs.has_deadlines &= !ends_deadlines;
            self.open_tail(needs, subs, cx);
            // The old table is freed by now.
            self.apply_id_window(cx);
        }
    }

    /// Lets a producer append entries with sequence ids above all that it has sent, until the tail
    /// closes. Its entry with the ids `stored` has just been stored.
    ///
    /// Those entries cannot be duplicates if `stored` has the highest id of the producer's name, and
    /// no other producer can raise that. Opening a namesake closes the tail. So does a refusal, whose resend
    /// the shard has to see.
    pub(in crate::topic) fn credit_sequences(
        &mut self,
        producer: &mut Producer,
        stored: Numbered,
        cx: &mut Ctx,
    ) {
        let Some(tail) = cx.log.tail_view(self.info.slot) else {
            return;
        };
        let later = Numbered::new(stored.highest(), u64::MAX);
        let deserves_credit = matches!(producer.scope(), SequenceScope::Name(name)
            if self.names.is_sole_producer(name)
                && cx.log.last_sequence(self.info.slot, name) == Some(stored.highest())
                && !self.gate.refused.overlaps(name, later));
        self.set_detour((!deserves_credit).then_some(SendFallback::Sequence));
        if deserves_credit && producer.set_credit(tail.opening) {
            let (producer, opening) = (producer.id(), tail.opening);
            cx.effects.push_back(Effect::Credit { producer, opening });
        }
    }
}
