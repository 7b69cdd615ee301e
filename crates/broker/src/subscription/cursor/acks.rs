//! Individual, batch-index and cumulative acks, and the removal of entries without an ack.

use std::ops::Range;

use pelton_metrics::{Counter, Warning};
use pelton_storage::{Log, Position, TopicSlot};

use super::window::State;
use crate::api::{AckSet, Acks, Interruption, RequestError};
use crate::context::Ctx;
use crate::ids::Port;
use crate::subscription::Subscription;
use crate::subscription::deliveries::Exit;
use crate::subscription::observe::stats::Removal;

impl Subscription {
    /// Applies the acks in the counter of the consumer at `port`, unless they are part of a read
    /// lease.
    #[inline(always)]
    pub(in crate::subscription) fn collect_acks(&mut self, port: Port, cx: &mut Ctx) {
        if !self.lease_state.is_leased_to(port) {
            let acked = cx.consumers[port].account().take_acks(&mut cx.ack_ranges);
            self.apply_counted_acks(port, acked, cx);
            if !cx.ack_ranges.is_empty() {
                let mut ranges = std::mem::take(&mut cx.ack_ranges);
                self.apply_ack_ranges(port, &mut ranges, cx);
                cx.ack_ranges = ranges;
            }
        }
    }

    #[inline(never)]
    pub(in crate::subscription) fn apply_ack_ranges(
        &mut self,
        port: Port,
        ranges: &mut Vec<Range<u64>>,
        cx: &mut Ctx,
    ) {
        (ranges.drain(..)).for_each(|acked| self.apply_counted_acks(port, acked, cx));
    }

    #[inline(always)]
    pub(in crate::subscription) fn apply_counted_acks(
        &mut self,
        port: Port,
        acked: Range<u64>,
        cx: &mut Ctx,
    ) {
        if acked.is_empty() {
            return;
        }
        if self.seeks.is_pending() {
            return cx.metrics.count(Counter::AcksOfNobody);
        }
        cx.consumers[port].count_ack(cx.now.mono_ns);
        // The counter holds only ordinals that were delivered, so none lies beyond the end.
        if acked.end > self.floor() {
            self.ack_by(Some(port), acked.start.max(self.floor())..acked.end, cx);
        } else if acked.end <= cx.log.first(self.info.topic.slot) {
            cx.metrics.count(Counter::AcksOfNoEntry);
        }
    }

    #[inline(always)]
    pub(in crate::subscription) fn ack(&mut self, ordinals: Range<u64>, cx: &mut Ctx) {
        self.ack_by(None, ordinals, cx);
    }

    /// `acker` is the consumer, if this is its plain ack and not part of an atomic write.
    #[inline(always)]
    pub(in crate::subscription) fn ack_by(
        &mut self,
        acker: Option<Port>,
        mut ordinals: Range<u64>,
        cx: &mut Ctx,
    ) {
        if !self.per_entry.has_any_in(&ordinals)
            && ordinals.start == self.floor()
            && let most @ 1.. = ordinals.end.saturating_sub(ordinals.start)
            && let Some((port, entries, messages)) = self.cursor.ack_held(most)
        {
            self.backpressure
                .release(&mut cx.consumers[port], messages, &mut self.selector);
            self.stats.count_acked(messages);
            ordinals.start = ordinals.start.wrapping_add(entries);
        }
        if !ordinals.is_empty() {
            self.ack_each(acker, ordinals, cx);
        }
        self.after_acks(cx);
    }

    #[inline(never)]
    fn ack_each(&mut self, acker: Option<Port>, mut ordinals: Range<u64>, cx: &mut Ctx) {
        // An entry that has timed out has a history, so its ack always comes here.
        if let Some(port) = acker.filter(|_| self.has_writes) {
            self.warnings.check_plain_acks(
                port,
                ordinals.clone(),
                self.cursor.window(),
                &self.info,
                cx,
            );
        }
        if !self.pools.is_empty() && self.per_entry.history.has_nacked_in(ordinals.clone()) {
            // The ack may be that of an attempt that has timed out, and the retry need not run.
            self.take_back(ordinals.clone(), None, Exit::Stay, cx);
            self.pools
                .interrupt(ordinals.clone(), Interruption::Cancelled, cx);
        }
        // Competing consumers ack runs, but not in the order of the topic.
        if ordinals.end - ordinals.start > 1
            && !self.per_entry.has_any_in(&ordinals)
            && let Some((port, entries, messages)) = self.cursor.ack_held_ahead(ordinals.clone())
        {
            self.backpressure
                .release(&mut cx.consumers[port], messages, &mut self.selector);
            self.stats.count_acked(messages);
            ordinals.start += entries;
        }
        while let Some(ordinal) = ordinals.next() {
            let (before, mut messages) = self.cursor.begin_ack(ordinal);
            match before {
                State::Acked => {
                    if !ordinals.is_empty() {
                        let next = self.cursor.window().find(ordinals.clone(), |_| true);
                        ordinals.start = next.unwrap_or(ordinals.end);
                    }
                    (self.cursor).ack_again(ordinal..ordinals.start, self.slot(), &cx.log);
                    continue;
                }
                State::Held(port) => {
                    self.release_held(port, ordinal, messages.into(), cx);
                }
                State::Committing => self.backpressure.request_pass(),
                waiting => {
                    self.backpressure.request_pass();
                    self.unlist(&cx.log, ordinal, waiting);
                    let Some(unacked) = self.cursor.unacked_in(ordinal, self.slot(), &cx.log)
                    else {
                        let (end, messages) = self.estimates.count_unloaded(
                            ordinal..ordinals.end,
                            &self.cursor,
                            self.slot(),
                            &mut cx.log,
                        );
                        self.per_entry.forget(ordinal);
                        self.cursor.ack_unread(ordinal..end);
                        self.stats.count_acked(messages);
                        ordinals.start = end;
                        continue;
                    };
                    messages = unacked;
                }
            }
            self.per_entry.forget(ordinal);
            self.stats.count_acked(messages.into());
            self.cursor.finish_ack(ordinal);
        }
    }

    #[inline(always)]
    pub(in crate::subscription) fn after_acks(&mut self, cx: &mut Ctx) {
        self.wakeup.queue_acks(self.info.id, &mut cx.scheduler);
        self.wake_unblocked(cx);
    }

    /// Removes an entry from the index that belongs to its `state`.
    #[inline(never)]
    pub(in crate::subscription) fn unlist(&mut self, log: &Log, ordinal: u64, state: State) {
        match state {
            State::Replay => self.cancel_replay(log, ordinal),
            State::RedeliveryDelay => {
                self.per_entry.history.disarm(ordinal);
                self.update_key(log, ordinal, None);
            }
            State::DeliveryDelay => {
                let due_ms = log.hints(self.slot(), ordinal).map(|it| it.deliver_at_ms);
                let messages = self.cursor.unacked_in(ordinal, self.slot(), log);
                self.delayed.remove(ordinal, due_ms.zip(messages));
            }
            State::Damaged => self.reads.forget_damaged(ordinal),
            State::Unread => {
                if let Some(pool) = self.selector.keyed_pool_mut()
                    && ordinal < pool.scan.next
                {
                    let waits = |it| self.cursor.state(it) == State::Unread;
                    match log.key_hash(self.info.topic.slot, ordinal) {
                        Some(hash) => pool.queues.on_removed(ordinal, hash, waits),
                        None => pool.queues.begin_trim(),
                    }
                }
            }
            State::Acked | State::Committing | State::DeadLettering | State::Held(_) => {}
        }
    }

    /// Acks the messages of a batch that are not in `unacked`. Earlier acks are never undone.
    pub(in crate::subscription) fn ack_batch(
        &mut self,
        ordinal: u64,
        unacked: &[u64],
        cx: &mut Ctx,
    ) {
        if self.cursor.state(ordinal) == State::Acked {
            return;
        }
        let messages = cx.log.messages(self.slot(), ordinal);
        if messages.is_none() && unacked.iter().any(|&word| word != 0) {
            // The batch is unread and its size is on disk. It is delivered whole, as it would be if
            // the ack had come a moment later. A request with a receipt waits for the size.
            cx.warn(Warning::PartialAckIgnored, 1, self.info.names());
            return cx.metrics.count(Counter::AcksOfNoEntry);
        }
        let full = || AckSet::full(messages.unwrap_or(0));
        let mut set = self.cursor.partial(ordinal).cloned().unwrap_or_else(full);
        let acked = set.merge(unacked);
        if set.left() == 0 {
            return self.ack(ordinal..ordinal + 1, cx);
        }
        if acked == 0 || !self.policy.acknowledgment_at_batch_index_level_enabled {
            return;
        }
        self.ack_part(ordinal, set, acked, cx);
    }

    /// Acks one message of a batch. Unlike [`Self::ack_batch`], it takes constant time.
    pub(in crate::subscription) fn ack_message(&mut self, ordinal: u64, index: u32, cx: &mut Ctx) {
        if self.cursor.state(ordinal) == State::Acked {
            return;
        }
        let Some(left) = self.cursor.unacked_in(ordinal, self.slot(), &cx.log) else {
            return cx.metrics.count(Counter::AcksOfNoEntry);
        };
        let partial = self.cursor.partial(ordinal);
        if !partial.map_or(index < left, |set| set.contains(index)) {
            return;
        }
        if left == 1 {
            self.ack(ordinal..ordinal + 1, cx);
        } else if self.policy.acknowledgment_at_batch_index_level_enabled {
            let set = self.cursor.take_partial(ordinal);
            let mut set = set.unwrap_or_else(|| AckSet::full(left));
            set.ack(index);
            self.ack_part(ordinal, set, 1, cx);
        }
    }

    /// Records that `acked` more messages of a batch are acked, and that those in `set` are not.
    pub(in crate::subscription) fn ack_part(
        &mut self,
        ordinal: u64,
        set: AckSet,
        acked: u32,
        cx: &mut Ctx,
    ) {
        self.cursor.ack_partially(ordinal, set);
        match self.cursor.state(ordinal) {
            State::DeliveryDelay => self.delayed.ack_part(ordinal, acked),
            State::Held(port) => self.release_held(port, ordinal, acked.into(), cx),
            _ => {}
        }
        self.stats.count_acked(acked.into());
        self.after_acks(cx);
    }

    /// Acks what was delivered up to and including `last`, except for its messages in `unacked`.
    pub(in crate::subscription) fn ack_cumulative(
        &mut self,
        last: u64,
        unacked: &[u64],
        cx: &mut Ctx,
    ) {
        if !self.members.kind().is_single() {
            return cx.metrics.count(Counter::AcksCumulativeOnShared);
        }
        let whole = unacked.iter().all(|&word| word == 0);
        let end = last + u64::from(whole);
        if let Some(overtaken) = &self.per_entry.overtaken {
            let (mut earlier, mut others_end) = overtaken.before(last);
            if !self.per_entry.chunks.is_empty() {
                // A chunk beyond `last` may be of a message that the application has not received.
                others_end = others_end.min(end);
            }
            if overtaken.first_in(last..last + 1).is_none() {
                others_end = end;
            } else if whole {
                earlier.push(last);
            }
            let rest = self.cursor.advance_cumulative(others_end);
            self.ack_in_order(rest, cx);
            for ordinal in earlier {
                if !self.cursor.state(ordinal).is_leaving() {
                    self.ack(ordinal..ordinal + 1, cx);
                }
            }
        } else if cx.dead_letters.is_empty()
            && !cx.has_committing_inputs
            && self.per_entry.chunks.is_empty()
            && self.delayed.entries() == 0
        {
            self.ack(self.floor()..end, cx);
        } else {
            // An entry may hold back the floor for a long time, so each is visited once.
            let rest = self.cursor.advance_cumulative(end);
            self.ack_in_order(rest, cx);
        }
        if !whole {
            self.ack_batch(last, unacked, cx);
        }
    }

    /// Acks a range, except for the entries that are delayed or overtaken. A dead letter is acked only when
    /// its copy is durable, and likewise the input of an atomic write.
    pub(in crate::subscription) fn ack_in_order(&mut self, mut rest: Range<u64>, cx: &mut Ctx) {
        let stays = |it: State| it.is_leaving() || it == State::DeliveryDelay;
        while !rest.is_empty() {
            let overtaken = self.per_entry.overtaken.as_ref();
            let end = (overtaken.and_then(|it| it.first_in(rest.clone()))).unwrap_or(rest.end);
            let end = (self.cursor.window().find(rest.start..end, stays)).unwrap_or(end);
            self.ack(rest.start..end, cx);
            rest.start = end + 1;
        }
    }

    /// Applies every valid ack of a request, then fails if any position was unknown.
    pub(crate) fn apply_acks(&mut self, acks: &Acks, cx: &mut Ctx) -> Result<(), RequestError> {
        let slot = self.slot();
        let mut any_unknown = false;
        for (position, unacked) in &acks.entries {
            let ordinal = cx.log.ordinal(slot, *position);
            if let Some(it) = ordinal {
                self.take_back(it..it + 1, None, Exit::Stay, cx);
            }
            match ordinal {
                Some(last) if acks.cumulative => self.ack_cumulative(last, unacked, cx),
                Some(ordinal) => self.ack_batch(ordinal, unacked, cx),
                None => match removed_before(*position, slot, &cx.log) {
                    Some(last) if acks.cumulative && adjoins(*position, last, slot, &cx.log) => {
                        self.ack_cumulative(last, &[], cx);
                    }
                    Some(_) => {}
                    None => any_unknown |= !self.cursor.is_before_floor(*position, slot, &cx.log),
                },
            }
        }
        if any_unknown {
            return Err(self.info.not_possible(
                "has no such entry to ack: it is beyond the end, or in an unknown ledger",
            ));
        }
        Ok(())
    }

    /// Writes this turn's acks to the log.
    #[inline(always)]
    pub(crate) fn record_acks(&mut self, cx: &mut Ctx) {
        self.wakeup.dequeue_acks();
        if !self.pools.is_empty() {
            let pools = &mut self.pools;
            pools.observe(cx);
            // A cancellation is an ack, and may have started a check of the workers.
            pools.advance_timer(self.info.id, &mut self.wakeup, cx);
        }
        self.stats.observe_floor(self.floor(), cx.now.mono_ns);
        // Acks from before a pending seek must not follow its record in the log.
        if self.info.is_stored() && !self.seeks.is_pending() {
            self.cursor
                .write_journal(self.info.topic.slot, self.info.key, &mut cx.log);
            if self.probation.as_ref().is_some_and(|it| it.has_trial()) {
                // The ack may end the trial of a suspect.
                self.schedule(cx);
            }
        }
        self.cursor.clear_journal();
        self.update_charged_tracking(cx);
        self.update_samples(cx);
        if self.rate.waits_for_tokens()
            && !self
                .policy
                .dispatch_throttling_on_non_backlog_consumer_enabled
        {
            // It may have caught up, which exempts it from rate limits.
            self.schedule(cx);
        }
    }

    /// Removes entries on the engine's behalf. They are counted under `cause`, not as acked.
    pub(crate) fn discard(&mut self, ordinals: Range<u64>, cause: Removal, cx: &mut Ctx) {
        let before = self.stats.acked();
        self.samples.remove(&ordinals);
        let mut delivered = self.take_back(ordinals.clone(), None, Exit::Removal, cx);
        if self.has_writes {
            let window = self.cursor.window();
            let inputs = window
                .runs(ordinals.clone(), |it| it == State::Committing)
                .flatten();
            delivered += inputs.map(|it| u64::from(window.messages(it))).sum::<u64>();
        }
        self.ack(ordinals.clone(), cx);
        if !matches!(cause, Removal::DeadLettered | Removal::Rejected) {
            let undelivered = self.stats.acked() - before - delivered;
            self.missed.add_at(ordinals, undelivered, self.floor());
        }
        self.stats.reclassify_acks(before, cause, cx.now.wall_ms);
        self.schedule(cx);
    }

    /// Moves a non-durable cursor past entries that are being trimmed or removed.
    pub(crate) fn jump(&mut self, ordinals: Range<u64>, cx: &mut Ctx) {
        self.samples.remove(&ordinals);
        self.take_back(ordinals.clone(), None, Exit::Removal, cx);
        let (mut rest, mut missed) = (ordinals.clone(), 0);
        while let Some(ordinal) = self.cursor.window().find(rest.clone(), |_| true) {
            let (end, messages) = match self.cursor.unacked_in(ordinal, self.slot(), &cx.log) {
                Some(messages) => (ordinal + 1, messages.into()),
                None => self.estimates.count_unloaded(
                    ordinal..rest.end,
                    &self.cursor,
                    self.slot(),
                    &mut cx.log,
                ),
            };
            match self.cursor.state(ordinal) {
                State::Held(port) => {
                    self.release_held(port, ordinal, messages, cx);
                }
                waiting => {
                    self.stats.count_removed(Removal::Trimmed, messages);
                    missed += messages;
                    self.backpressure.request_pass();
                    self.unlist(&cx.log, ordinal, waiting);
                }
            }
            self.stats.count_skipped(messages);
            self.per_entry.forget(ordinal);
            rest.start = end;
        }
        self.cursor.forget(ordinals.clone());
        // Ranges with only holes between them share a count, or a stalled reader would collect them.
        let next = self.cursor.window().next_unacked(ordinals.end);
        self.missed
            .add_at(ordinals.start..next, missed, self.floor());
        self.update_charged_tracking(cx);
        self.wake_unblocked(cx);
        self.arm_timer(cx);
        if self.gaps.has_missing() {
            self.stop_if_at_gap(cx);
        }
    }
}

/// Returns the ordinal before a missing entry, if that may have been removed from between packed
/// entries because every subscription had acked it.
fn removed_before(position: Position, slot: TopicSlot, log: &Log) -> Option<u64> {
    let next = log.ordinal_after(slot, position);
    (log.first(slot) < next && next <= log.unpacked_start(slot)).then(|| next - 1)
}

/// Returns whether a missing entry is of the ledger of the entry at `last` or of the next. Any
/// other ledger may have been lost in a restore, and then says nothing about earlier entries.
fn adjoins(position: Position, last: u64, slot: TopicSlot, log: &Log) -> bool {
    let neighbors = [last, last + 1].map(|ordinal| log.position(slot, ordinal));
    (neighbors.into_iter().flatten()).any(|it| it.ledger == position.ledger)
}
