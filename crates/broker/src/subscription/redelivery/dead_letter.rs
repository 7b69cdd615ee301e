//! Turns entries into dead letters, and acks them once the copy is durable.

use std::sync::Arc;

use pelton_storage::{EntryBuf, Place};

use super::letters::Copier;
use crate::api::{AckSet, Chunk, ConsumerId, DeliveryId, TopicId};
use crate::context::Ctx;
use crate::dead_letter::{COPIES_PER_TURN, DeadEntry, DeadReason, SendOutcome, counter_of};
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;
use crate::subscription::observe::stats::Removal;
use crate::subscription::table::Subscriptions;

impl Subscriptions {
    /// Keeps the error of a delivery for its dead letter, unless the delivery is stale.
    #[cold]
    pub(crate) fn note_error(
        &mut self,
        id: ConsumerId,
        delivery: DeliveryId,
        text: &str,
        cx: &mut Ctx,
    ) {
        let Some(consumer) = cx.consumers.current(id) else {
            return;
        };
        let sub = &mut self[consumer.sub()];
        if sub
            .per_entry
            .deliveries
            .is_current(delivery, consumer, sub.cursor.window())
        {
            sub.per_entry.history.set_error(delivery.ordinal, text);
        }
    }

    /// Sends the pending copies, as far as the outbox allows.
    #[cold]
    pub(crate) fn send_dead_letters(&mut self, cx: &mut Ctx) {
        cx.dead_letters.requeue_due(cx.now.mono_ns);
        let mut copies = 0;
        while let Some(entry) = cx.dead_letters.peek().filter(|_| copies < COPIES_PER_TURN) {
            let mut outcome = match entry.is_part && !self[entry.sub].keeps_letters() {
                true => {
                    self.end_part(&entry, Some(Removal::Rejected), cx);
                    SendOutcome::Obsolete
                }
                false => self[entry.sub].send_letter(&entry, cx),
            };
            match (&outcome, entry.chunk) {
                (SendOutcome::Copied(..), _) => copies += 1,
                (SendOutcome::Waiting, _) => {}
                _ if entry.is_part => {
                    self.end_part(&entry, None, cx);
                    outcome = SendOutcome::Obsolete;
                }
                (SendOutcome::Obsolete, Some(chunk)) => {
                    self[entry.sub].on_chunk_copied(chunk.message, cx);
                }
                _ => {}
            }
            if !(cx.dead_letters).advance(outcome, cx.now.mono_ns, &mut cx.effects) {
                break;
            }
        }
        cx.dead_letters.send_open(&mut cx.effects);
        cx.dead_letters.release_waiters(&mut cx.effects);
    }

    /// Returns the letters' source if that has to refuse sends from now on.
    pub(crate) fn on_dead_lettered(
        &mut self,
        token: u64,
        stored: Result<usize, String>,
        cx: &mut Ctx,
    ) -> Option<TopicId> {
        let entries = match stored {
            Ok(count) => cx.dead_letters.complete(token, count),
            Err(error) => {
                let parts = cx.dead_letters.fail(token, &error, cx.now.mono_ns);
                parts.iter().for_each(|it| self.end_part(it, None, cx));
                return None;
            }
        };
        let id = entries.first()?.sub;
        let is_whole = |it: &DeadEntry| it.chunk.is_none() && !it.is_part;
        for run in entries.chunk_by(|a, b| is_whole(a) && is_whole(b) && a.ordinal + 1 == b.ordinal)
        {
            run.iter()
                .for_each(|it| cx.metrics.count(counter_of(it.reason)));
            let (sub, first) = (&mut self[id], &run[0]);
            if let Some(chunk) = first.chunk {
                sub.on_chunk_copied(chunk.message, cx);
            } else if first.is_part {
                self.end_part(first, Some(Removal::DeadLettered), cx);
            } else {
                let ordinals = first.ordinal..first.ordinal + run.len() as u64;
                let copied = (sub.cursor.window()).runs(ordinals, |it| it == State::DeadLettering);
                for ordinals in Vec::from_iter(copied) {
                    sub.per_entry.forget_dead(ordinals.clone());
                    sub.discard(ordinals, Removal::DeadLettered, cx);
                }
            }
        }
        // Further copies may have waited for this reply, and need a turn.
        self[id].schedule(cx);
        (cx.dead_letters.is_gate_closed(id)).then_some(self[id].info.topic.id)
    }

    /// Lets a batch be delivered again: without its [rejected messages](super::rejected) if they are
    /// removed for a `cause`, and else with them.
    fn end_part(&mut self, entry: &DeadEntry, cause: Option<Removal>, cx: &mut Ctx) {
        let (sub, ordinal) = (&mut self[entry.sub], entry.ordinal);
        if let Some((part, cause)) = sub.per_entry.history.end_part(ordinal).zip(cause) {
            let (set, acked) = part.remove_from(sub.cursor.partial(ordinal));
            if set.left() == 0 {
                sub.discard(ordinal..ordinal + 1, cause, cx);
            } else if acked > 0 {
                let before = sub.stats.acked();
                sub.ack_part(ordinal, set, acked, cx);
                sub.stats.reclassify_acks(before, cause, cx.now.wall_ms);
            }
        }
        sub.schedule(cx);
    }
}

impl Subscription {
    /// Returns whether an entry that is given up becomes a dead letter. A subscription that may lose
    /// any entry does not leave a topic of letters behind, unless the policy asks for one.
    pub(super) fn keeps_letters(&self) -> bool {
        self.keeps_backlog() || self.policy.dead_letter.is_some()
    }

    /// Dead-letters an entry that no consumer holds, or discards it if the subscription
    /// [keeps no letters](Subscription::keeps_letters).
    pub(in crate::subscription) fn dead_letter(
        &mut self,
        ordinal: u64,
        reason: DeadReason,
        cx: &mut Ctx,
    ) {
        if !self.keeps_letters() {
            return self.discard(ordinal..ordinal + 1, Removal::Rejected, cx);
        }
        match self.cursor.state(ordinal) {
            State::Acked
            | State::DeadLettering
            | State::Committing
            | State::Damaged
            | State::Held(_) => return,
            waiting => self.unlist(&cx.log, ordinal, waiting),
        }
        self.cursor.set_state(ordinal, State::DeadLettering);
        if reason == DeadReason::Deadline {
            let messages = self
                .cursor
                .unacked_in(ordinal, self.slot(), &cx.log)
                .unwrap_or(1);
            self.missed
                .add_at(ordinal..ordinal + 1, messages.into(), self.floor());
        }
        let entry = DeadEntry {
            sub: self.info.id,
            ordinal,
            reason,
            policy: Arc::clone(&self.policy),
            chunk: None,
            is_part: false,
        };
        match self.per_entry.chunks.message_of(ordinal) {
            Some(message) => self.dead_letter_message(message, &entry, cx),
            None => cx.dead_letters.push(entry),
        }
        self.schedule(cx);
    }

    fn send_letter(&mut self, entry: &DeadEntry, cx: &mut Ctx) -> SendOutcome {
        let ordinal = entry.ordinal;
        let part = self.per_entry.history.leaving_part(ordinal);
        if entry.is_part {
            if part.is_none_or(|it| it.unacked(self.cursor.partial(ordinal)).left() == 0) {
                return SendOutcome::Obsolete;
            }
        } else if self.cursor.state(ordinal) != State::DeadLettering {
            return SendOutcome::Obsolete; // Acked in the meantime.
        } else if part.is_some() {
            // The reply to that copy decides which messages are left for this one.
            return SendOutcome::Waiting;
        }
        let Some((block, at, _)) = cx.log.run(self.slot(), ordinal, 1) else {
            match cx.log.locate(self.slot(), ordinal) {
                Place::Absent => return SendOutcome::Obsolete,
                Place::Damaged => {
                    self.reads
                        .mark_damaged(ordinal, &mut self.cursor, cx.now.mono_ns);
                    self.skip_damaged(cx);
                    return SendOutcome::Obsolete;
                }
                Place::Backoff => {
                    let failure = cx.log.read_failure(self.slot(), ordinal);
                    return SendOutcome::RetryAt(failure.map_or(0, |failure| failure.retry_ns));
                }
                Place::OnDisk => {
                    let entries = cx.dead_letters.plan_read(entry, self.slot(), &cx.log);
                    cx.log.fetch(self.slot(), ordinal, entries, 0);
                }
                Place::Reading | Place::Memory(..) => {}
            }
            return SendOutcome::Waiting;
        };
        // An entry that has missed its deadline may be read here for the first time.
        if let (None, Some(chunk)) = (entry.chunk, Chunk::at(&block, at)) {
            let message = self.per_entry.chunks.add(chunk, ordinal);
            self.dead_letter_message(message, entry, cx);
            return SendOutcome::Obsolete;
        }
        // A refused copy is retried after later ones, and clients discard chunks that are out of order.
        if entry.chunk.is_some()
            && let Some(wait) = cx.dead_letters.wait_for_earlier(cx.now.mono_ns)
        {
            return wait;
        }
        let copy = self.letters().copy_of(entry, &block, at);
        if cx.dead_letters.can_join(entry, &copy) {
            return SendOutcome::Copied(copy, None);
        }
        let group = self.letters().group_for(entry, cx);
        match crate::api::may_be_same_topic(&group.topic, &self.info.topic.name) {
            true => SendOutcome::Refused(
                "it is the entry's own topic, which would loop: configure another",
            ),
            false => SendOutcome::Copied(copy, Some(Box::new(group))),
        }
    }

    /// Acks the messages of a dead letter that were acked in its original batch, or the placeholders of a
    /// thinned batch, or in a replay a letter that was returned to another subscription. Returns false if no
    /// others are left.
    #[cold]
    pub(in crate::subscription) fn inherit_acks(
        &mut self,
        ordinal: u64,
        block: &EntryBuf,
        at: u32,
        cx: &mut Ctx,
    ) -> bool {
        if self.info.skips_letter(block.properties(at)) {
            self.ack(ordinal..ordinal + 1, cx);
            return false;
        }
        let messages = block.meta(at).messages;
        let Some(original) = AckSet::of_letter(messages, block.properties(at)) else {
            return true;
        };
        let partial = self.cursor.partial(ordinal).cloned();
        let mut set = partial.unwrap_or_else(|| AckSet::full(messages));
        let acked = set.merge(original.words());
        if set.left() == 0 {
            self.ack(ordinal..ordinal + 1, cx);
            return false;
        }
        if acked > 0 {
            self.ack_part(ordinal, set, acked, cx);
        }
        true
    }

    pub(in crate::subscription) fn letters(&self) -> Copier<'_> {
        Copier {
            info: &self.info,
            policy: &self.policy,
            members: &self.members,
            cursor: &self.cursor,
            per_entry: &self.per_entry,
        }
    }
}
