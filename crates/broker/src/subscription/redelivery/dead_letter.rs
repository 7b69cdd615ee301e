//! Turns entries into dead letters, and acks them once the copy is durable.

use std::sync::Arc;

use pelton_storage::{EntryBuf, Place};

use super::letters::Letters;
use crate::api::{AckSet, Chunk, ConsumerId, DeliveryId, Effect, TopicId};
use crate::context::Ctx;
use crate::dead_letter::{DeadEntry, DeadReason, SendOutcome, counter_of};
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
        while let Some((token, entry)) = cx.dead_letters.peek() {
            let outcome = self[entry.sub].send_letter(token, &entry, cx);
            if let (SendOutcome::Obsolete, Some(chunk)) = (&outcome, entry.chunk) {
                self[entry.sub].on_chunk_copied(chunk.message, cx);
            }
            if !cx.dead_letters.advance(token, outcome, cx.now.mono_ns) {
                break;
            }
        }
    }

    /// Returns the letter's source if that has to refuse sends from now on.
    pub(crate) fn on_dead_lettered(
        &mut self,
        token: u64,
        stored: Result<(), String>,
        cx: &mut Ctx,
    ) -> Option<TopicId> {
        if let Err(error) = stored {
            cx.dead_letters.fail(token, error, cx.now.mono_ns);
        } else if let Some(entry) = cx.dead_letters.complete(token) {
            cx.metrics.count(counter_of(entry.reason));
            let (sub, ordinal) = (&mut self[entry.sub], entry.ordinal);
            if let Some(chunk) = entry.chunk {
                sub.on_chunk_copied(chunk.message, cx);
            } else if sub.cursor.state(ordinal) == State::DeadLettering {
                sub.discard(ordinal..ordinal + 1, Removal::DeadLettered, cx);
            }
            return (cx.dead_letters.is_gate_closed(entry.sub)).then_some(sub.info.topic.id);
        }
        None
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
        };
        match self.per_entry.chunks.message_of(ordinal) {
            Some(message) => self.dead_letter_message(message, &entry, cx),
            None => cx.dead_letters.push(entry),
        }
        self.schedule(cx);
    }

    fn send_letter(&mut self, token: u64, entry: &DeadEntry, cx: &mut Ctx) -> SendOutcome {
        let ordinal = entry.ordinal;
        if self.cursor.state(ordinal) != State::DeadLettering {
            return SendOutcome::Obsolete; // Acked in the meantime.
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
            && let Some(wait) = cx
                .dead_letters
                .wait_for_earlier(token, entry.sub, cx.now.mono_ns)
        {
            return wait;
        }
        let mut letter = self.letters().copy_of(entry, &block, at);
        letter.source = Some(cx.dead_letters.gate_of(entry.sub));
        if crate::api::may_be_same_topic(&letter.topic, &self.info.topic.name) {
            return SendOutcome::Refused(
                "it is the entry's own topic, which would loop: configure another",
            );
        }
        let bytes = (letter.body.len() + letter.properties.len()) as u64;
        let letter = Box::new(letter);
        cx.effects.push_back(Effect::DeadLetter { token, letter });
        SendOutcome::Sent(bytes)
    }

    /// Acks the messages of a dead letter that were acked in its original batch, or the placeholders of a
    /// thinned batch. Returns false if no others are left.
    #[cold]
    pub(in crate::subscription) fn inherit_acks(
        &mut self,
        ordinal: u64,
        block: &EntryBuf,
        at: u32,
        cx: &mut Ctx,
    ) -> bool {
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

    pub(in crate::subscription) fn letters(&self) -> Letters<'_> {
        Letters {
            info: &self.info,
            policy: &self.policy,
            members: &self.members,
            cursor: &self.cursor,
            per_entry: &self.per_entry,
        }
    }
}
