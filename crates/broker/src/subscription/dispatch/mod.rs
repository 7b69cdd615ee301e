//! A dispatch pass: pick an entry and a consumer, then deliver a run.
//!
//! Replay entries go first, oldest first, then unread ones. Entries in memory are delivered as runs
//! of consecutive slots of one block. Others are fetched, and the completed read schedules another
//! pass. Unread entries overtake the replay set only while the retry of a pool's job is being read.
//! Permits are debited on delivery, by the exact message count of each entry.
//!
//! Key_Shared consumers and keyed pools choose their entries differently, in [`key_shared`] and
//! [`keyed_pool`].

pub(super) mod backpressure;
pub(super) mod chunks;
mod copies;
pub(super) mod drained;
pub(super) mod fetch;
pub(super) mod key_shared;
pub(super) mod keyed_pool;
pub(super) mod lease;
pub(super) mod memory;
pub(super) mod non_persistent;
pub(super) mod reads;
pub(super) mod throttle;
pub(super) mod tracking;

use std::ops::Range;

use pelton_flow::{Allowance, Budget, Bytes, Entries, Judge, Judgement, Messages, Withheld};
use pelton_storage::{Durability, EntryAt, EntryBuf, TailRun};

use crate::api::{AckSet, Chunk, Effect, Policy, Run};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::ids::Port;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;
use crate::subscription::redelivery::probation::Clearance;
use crate::subscription::redelivery::timing::{Timing, Undeliverable};

/// The most undeliverable entries that one pass examines. The next turn continues.
pub(crate) const EXAMINED_MAX: u64 = 400;

/// The next entry to consider.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) ordinal: u64,
    /// One past the last ordinal that may be in the same run.
    pub(crate) end: u64,
    pub(crate) state: State,
}

/// The remaining budget of a pass.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pass {
    pub(crate) entries_left: u64,
    bytes_left: u64,
    examined_left: u64,
    /// The tokens available, if rate limits apply.
    pub(crate) allowance: Option<Allowance>,
    /// The amount that the pass withheld because it ran out of tokens.
    pub(crate) refused: Option<Withheld>,
    /// Set once the pass has left the replay set because its first entry is being read, to the time
    /// since when that waits.
    overtaken_ns: Option<u64>,
}

/// The result of offering a candidate to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OfferOutcome {
    /// A run was delivered. Only its unacked messages count.
    Delivered {
        entries: u64,
        messages: u32,
        bytes: u64,
    },
    /// The entry is damaged and was skipped.
    Damaged,
    /// The entry is being read or waits for memory. The read, a timer, a skip or a seek
    /// schedules the next pass.
    Pending,
    /// The entry has to be fetched.
    OnDisk,
    /// The entry was set aside, as for a read retry, and others overtake it.
    Parked,
    /// The entry is a chunk that belongs to the consumer at this port.
    ChunkOf(Port),
    /// A rate limit has no tokens. The next token schedules a pass.
    Throttled,
}

/// The result of checking a candidate's times.
pub(crate) enum Screened {
    Due,
    Removed,
    EndOfPass,
}

impl Pass {
    #[inline(always)]
    pub(crate) fn new(policy: &Policy) -> Self {
        Self {
            entries_left: policy.dispatcher_max_read_batch_size.into(),
            bytes_left: policy.dispatcher_max_read_size_bytes,
            examined_left: EXAMINED_MAX,
            allowance: None,
            refused: None,
            overtaken_ns: None,
        }
    }

    /// Counts an examined entry. Returns true at the limit.
    pub(crate) fn examine(&mut self) -> bool {
        self.examined_left = self.examined_left.saturating_sub(1);
        self.examined_left == 0
    }

    #[inline]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.entries_left == 0 || self.bytes_left == 0 || self.examined_left == 0
    }

    pub(crate) fn limit_bytes(&mut self, bytes: u64) {
        self.bytes_left = self.bytes_left.min(bytes);
    }

    pub(crate) fn budget(&self, permits: i64) -> Budget {
        Budget::new(permits, Entries(self.entries_left), Bytes(self.bytes_left))
    }
}

/// The entries selected for one delivery.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    count: u32,
    /// Unacked messages, which the permits pay for.
    pub(crate) messages: u32,
    /// Messages as published, for the average batch size.
    whole_messages: u64,
    bytes: u64,
    redeliveries: u32,
    still: Option<Box<[u64]>>,
    has_properties: bool,
}

impl Taken {
    /// Returns the first delivery of entries without properties.
    pub(crate) fn whole(run: &TailRun) -> Taken {
        let (whole_messages, bytes) = run.totals();
        Taken {
            count: run.count,
            messages: whole_messages as u32,
            whole_messages,
            bytes,
            ..Taken::default()
        }
    }

    #[inline(always)]
    fn add(&mut self, messages: u32, bytes: u64) {
        // These sum fewer than 2^32 values of 32 bits.
        self.count = self.count.wrapping_add(1);
        self.whole_messages = self.whole_messages.wrapping_add(messages.into());
        self.bytes = self.bytes.wrapping_add(bytes);
    }

    /// Marks these entries, which start at `ordinal` and `first_slot`, as held.
    #[inline(always)]
    fn hold(
        &self,
        cursor: &mut Cursor,
        ordinal: u64,
        port: Port,
        block: &EntryBuf,
        first_slot: u32,
    ) {
        if self.count == 1 {
            return cursor.hold(ordinal, port, std::iter::once(self.messages));
        }
        let slots = first_slot..first_slot + self.count;
        if self.count == self.messages {
            let each = std::iter::repeat_n(1, slots.len());
            cursor.hold(ordinal, port, each);
        } else {
            let each = slots.map(|slot| block.messages(slot));
            cursor.hold(ordinal, port, each);
        }
    }
}

impl Subscription {
    #[inline(always)]
    pub(crate) fn dispatch(&mut self, pass: &mut Pass, cx: &mut Ctx) {
        if self.info.topic.durability == Durability::NonPersistent {
            return self.dispatch_non_persistent(pass, cx);
        }
        if self.is_lossy() || self.probation.is_some() {
            self.prepare_lossy_pass(pass, cx);
            self.update_probation(cx);
        }
        if !self.deliveries.pools().is_empty() {
            self.begin_pool_pass(pass, cx);
        }
        let entries_max = pass.entries_left;
        match self.selector {
            Selector::KeyShared(_) => self.dispatch_by_key(pass, cx),
            Selector::KeyedPool(_) => keyed_pool::KeyedPass::run(self, pass, cx),
            _ => self.dispatch_in_turn(pass, cx),
        }
        cx.metrics.plan(entries_max.wrapping_sub(pass.entries_left));
        if self.is_timed {
            self.release_delayed(cx);
            if self.is_continuous() {
                self.plan_compaction(cx);
            }
        }
        let pools = self.deliveries.pools_mut();
        if !pools.is_empty() && pools.publish(self.info.id, &mut self.wakeup, cx) {
            self.schedule(cx);
        }
        self.check_tracking(cx);
        if !self.questions.is_empty() {
            self.answer_if_drained(cx);
        }
    }

    /// Charges a delivery to the consumer's permits, and `capped` of its messages to the unacked
    /// caps.
    #[inline(always)]
    pub(in crate::subscription) fn debit(
        &mut self,
        taken: &Taken,
        capped: u32,
        consumer: &mut Consumer,
        now_ns: u64,
    ) {
        let messages = Messages(u64::from(taken.messages));
        let entries = u64::from(taken.count);
        self.reads.end_wait();
        consumer.spend(messages, taken.bytes, now_ns);
        self.backpressure.add(consumer, capped.into());
        self.stats
            .count_delivered(entries, messages.0, taken.bytes, now_ns);
        consumer.observe_batches(Messages(taken.whole_messages), Entries(entries));
    }

    /// Runs the pass of an Exclusive, Failover or Shared subscription: finds the next entry, lets
    /// the selector pick a consumer, and delivers a run, until entries, consumers or the budget run
    /// out.
    #[inline(always)]
    fn dispatch_in_turn(&mut self, pass: &mut Pass, cx: &mut Ctx) {
        let entries_per_turn = entries_per_turn(&self.policy);
        let mut chunk_owner = None;
        let ready_end = self.gaps.limit(cx.log.ready_end(self.slot()));
        let unpacked_start = cx.log.unpacked_start(self.slot());
        while let Some(mut candidate) = self.next_candidate(ready_end, pass) {
            // The index of an entry in a pack may have to be loaded first, which schedules a pass.
            if candidate.ordinal < unpacked_start {
                let Some(paged) = self.with_page(candidate, cx) else {
                    break;
                };
                candidate = paged;
            }
            if self.is_timed {
                match self.screen(candidate, pass, cx) {
                    Screened::Due => {}
                    Screened::Removed => continue,
                    Screened::EndOfPass => break,
                }
            }
            // Two kinds of entry are not the selector's to assign: a chunk goes to the consumer
            // that has the rest of its message, and an entry that a read lease has left behind goes
            // to the consumer whose turn it was.
            let owner = match chunk_owner.take() {
                None => self.lease_state.dealt_to(candidate, &self.members, cx),
                owner => owner,
            };
            let picked = match owner {
                Some(port) => Some((port, 1)),
                None => self.selector.pick(&mut cx.consumers, entries_per_turn),
            };
            let Some((port, turn_left)) = picked else {
                break;
            };
            // There is an entry and a consumer for it, so continue in the next turn.
            if pass.is_exhausted() {
                self.schedule(cx);
                break;
            }
            match self.offer(candidate, port, turn_left, pass, cx) {
                OfferOutcome::Delivered { entries, .. } => self.selector.took(port, entries),
                OfferOutcome::Damaged => {
                    self.discard_undeliverable(candidate.ordinal, Undeliverable::Damaged, cx)
                }
                OfferOutcome::ChunkOf(port) => {
                    chunk_owner = self.route_chunk(candidate, port, cx).then_some(port);
                    pass.examine();
                }
                OfferOutcome::Parked => {}
                outcome @ (OfferOutcome::Pending | OfferOutcome::OnDisk) => {
                    if outcome == OfferOutcome::OnDisk {
                        self.fetch(candidate, port, pass.allowance.as_ref(), cx);
                    }
                    let (history, slot) = (&self.redeliveries, self.slot());
                    if !history.is_retry_being_read(slot, candidate, port, &self.members, pass, cx)
                    {
                        break;
                    }
                    pass.overtaken_ns = Some(self.reads.begin_wait(cx.now.mono_ns));
                }
                OfferOutcome::Throttled => {
                    pass.refused = Some(self.withheld(pass, cx));
                    break;
                }
            }
        }
        self.selector.end_of_pass();
        if let Some(since_ns) = pass.overtaken_ns {
            // The deliveries have ended the wait, but the retry is still being read.
            self.reads.end_wait();
            self.reads.begin_wait(since_ns);
        }
        if self.gaps.has_missing() {
            self.stop_if_at_gap(cx);
        }
    }

    /// Returns the oldest entry that is due for redelivery, or else the next unread one.
    ///
    /// A blocked subscription still redelivers, as long as its cap has room. Those entries may be
    /// the very ones whose acks would unblock it.
    #[inline(always)]
    fn next_candidate(&mut self, ready_end: u64, pass: &Pass) -> Option<Candidate> {
        if self.backpressure.is_full() {
            return None;
        }
        if let Some((ordinal, end)) = self.replay.first()
            && pass.overtaken_ns.is_none()
        {
            return Some(Candidate {
                ordinal,
                end,
                state: State::Replay,
            });
        }
        if self.backpressure.blocked() {
            return None;
        }
        self.cursor.next_unread(ready_end).map(|ordinal| Candidate {
            ordinal,
            end: ready_end,
            state: State::Unread,
        })
    }

    /// Parks a candidate that is early, and discards one that has expired.
    #[inline(never)]
    pub(in crate::subscription) fn screen(
        &mut self,
        candidate: Candidate,
        pass: &mut Pass,
        cx: &mut Ctx,
    ) -> Screened {
        if pass.examine() {
            self.schedule(cx);
            return Screened::EndOfPass;
        }
        match self.timing(candidate.ordinal, cx) {
            Timing::Due if self.delayed.entries() == 0 => Screened::Due,
            Timing::Due => self.follow_delayed(candidate, cx),
            Timing::NotBefore(_) => {
                // The entries of a run cost less than single ones.
                let examined = self.delay(candidate, Self::is_early, cx) / 4;
                pass.examined_left = pass.examined_left.saturating_sub(examined);
                Screened::Removed
            }
            Timing::Undeliverable(why) => {
                self.discard_undeliverable(candidate.ordinal, why, cx);
                Screened::Removed
            }
        }
    }

    /// Delivers up to `entries_max` entries of the candidate's run that are in memory and within
    /// every limit.
    #[inline(always)]
    pub(in crate::subscription) fn offer(
        &mut self,
        candidate: Candidate,
        port: Port,
        entries_max: u64,
        pass: &mut Pass,
        cx: &mut Ctx,
    ) -> OfferOutcome {
        let ordinal = candidate.ordinal;
        if let Some(allowance) = &pass.allowance
            && !self.is_allowed(&cx.log, ordinal, allowance)
        {
            return OfferOutcome::Throttled;
        }
        if cx.log.exceeds_lent_limit() {
            if !self.memory.admit(&self.info.topic, ordinal, port, pass, cx) {
                return OfferOutcome::Pending;
            }
            copies::request_copies(
                &cx.consumers[port],
                self.members.kind(),
                self.cursor.window(),
            );
        }
        let mut wanted = (candidate.end - ordinal)
            .min(pass.entries_left)
            .min(entries_max);
        if self.is_timed {
            // Each entry costs at least one permit, which bounds the search.
            let permits = cx.consumers[port].account().available();
            wanted = self.due_run(ordinal, wanted.min(permits.max(1).cast_unsigned()), cx);
        }
        let most = u32::try_from(wanted).unwrap_or(u32::MAX);
        let Some((block, first_slot, mut found)) = cx.log.run(self.slot(), ordinal, most) else {
            return self.on_cache_miss(candidate, &mut cx.log, cx.now.mono_ns);
        };
        // The pass enters a buffer that came from the disk, so start reading the next ones.
        if block.was_read() && first_slot == 0 {
            self.read_ahead(candidate, block.len(), port, pass.allowance.as_ref(), cx);
        }
        let is_special = self.deliveries.is_special(&self.redeliveries, &self.missed);
        let mut recorded = None;
        if is_special {
            match self.check_history(ordinal, Chunk::at(&block, first_slot), pass, cx) {
                Ok(Some(most)) => (found, recorded) = (found.min(most), Some(most)),
                Ok(None) => {}
                Err(outcome) => return outcome,
            }
        }
        let mut chunk = None;
        if !block.properties(first_slot).is_empty() {
            chunk = Chunk::at(&block, first_slot);
            // An earlier chunk of its message may be in the replay set.
            if chunk.is_some() && pass.overtaken_ns.is_some() {
                return OfferOutcome::Pending;
            }
            if let Some(outcome) = chunk.and_then(|it| self.check_chunk(it, ordinal, port, cx)) {
                return outcome;
            }
            if !self.inherit_acks(ordinal, &block, first_slot, cx) {
                return OfferOutcome::Parked;
            }
        }

        let consumer = &mut cx.consumers[port];
        let permits = consumer.account().available();
        let mut budget = Budget::new(permits, Entries(wanted), Bytes(pass.bytes_left))
            .with_headroom(self.backpressure.headroom(consumer.capped_unacked()));
        if let Some(allowance) = &pass.allowance {
            budget = budget.with_tokens(allowance);
        }
        let taken = self.take(candidate, &block, first_slot, found, budget, port);

        let mut capped = taken.messages;
        if taken.has_properties {
            self.stats
                .count_chunked(consumer, &block, first_slot..first_slot + taken.count);
            if let Some(chunk) = chunk {
                capped -= u32::from(self.on_chunk_delivered(chunk, ordinal, consumer, &cx.log));
            }
        }
        self.debit(&taken, capped, consumer, cx.now.mono_ns);
        let entries = u64::from(taken.count);
        if let Some(allowance) = &mut pass.allowance {
            allowance.spend(
                Entries(entries),
                Messages(taken.messages.into()),
                Bytes(taken.bytes),
            );
        }
        pass.entries_left -= entries;
        pass.bytes_left = pass.bytes_left.saturating_sub(taken.bytes);

        let (consumer, is_pool, mut missed) = (consumer.id(), consumer.is_pool(), 0);
        if is_special {
            missed = self.after_special_run(
                ordinal..ordinal + entries,
                (taken.messages, taken.bytes),
                port,
                (recorded, candidate.state),
                cx,
            );
        }
        let run = Run {
            missed,
            block,
            first_slot,
            first_ordinal: ordinal,
            count: taken.count,
            messages: taken.messages,
            redeliveries: taken.redeliveries,
            still: taken.still,
        };

        match is_pool {
            true => self.offer_to_pool(port, run, taken.bytes, chunk, pass.allowance.as_ref(), cx),
            false => cx.effects.push_back(Effect::HandOver { consumer, run }),
        }
        if self.is_timed {
            let delivered = ordinal..ordinal + entries;
            self.warnings
                .check_delays(delivered, &self.info, &self.members, &self.policy, cx);
        }
        OfferOutcome::Delivered {
            entries,
            messages: taken.messages,
            bytes: taken.bytes,
        }
    }

    /// Applies what earlier runs of the engine have stored about an entry. Returns the length of its run
    /// if probation limits that, and an error if it cannot be delivered now.
    #[inline(never)]
    fn check_history(
        &mut self,
        ordinal: u64,
        chunk: Option<Chunk>,
        pass: &mut Pass,
        cx: &mut Ctx,
    ) -> Result<Option<u32>, OfferOutcome> {
        if self.resume_dead_letter(ordinal, chunk, cx) || self.resume_delay(ordinal, cx) {
            pass.examine();
            return Err(OfferOutcome::Parked);
        }
        // The application sees nothing of a message before its last chunk, so an earlier one cannot
        // crash it, and needs no clearance. On probation it is delivered alone, so that the run
        // does not include the last chunk.
        if chunk.is_some_and(|it| it.id + 1 < it.count.get()) {
            return Ok(self.is_on_probation().then_some(1));
        }
        match self.clear_for_delivery(ordinal, cx) {
            Clearance::Free => Ok(None),
            Clearance::Recorded(entries) => Ok(Some(entries)),
            Clearance::Wait => Err(OfferOutcome::Pending),
            Clearance::Dead(reason) => {
                self.dead_letter(ordinal, reason, cx);
                Err(OfferOutcome::Parked)
            }
        }
    }

    /// Does the bookkeeping for redeliveries, ack timeouts, lossy subscriptions and probation after
    /// the delivery of a run. `recorded` is the length that probation has allowed the run. Returns the
    /// missed messages that the run has to report.
    #[inline(never)]
    fn after_special_run(
        &mut self,
        run: Range<u64>,
        (messages, bytes): (u32, u64),
        port: Port,
        (recorded, state): (Option<u32>, State),
        cx: &mut Ctx,
    ) -> u64 {
        // When all of a consumer's entries are taken back, only those count as attempts that its
        // application has received. First deliveries ascend, so their ordinals tell which is which. A
        // redelivery can follow later entries, so it needs its delivery number recorded. That is
        // too slow for a subscription without a policy, where an attempt too many changes only a count.
        // A pool knows exactly what its workers have received.
        let needs_numbers = state == State::Replay
            && self.policy.dead_letter.is_some()
            && !cx.consumers[port].is_pool();
        let prefetch_max = self.prefetch_bytes_max(&cx.log);
        let has_share = recorded.is_some_and(|it| self.count_share(port, &run, it, cx));
        let (consumer, missed) = (&mut cx.consumers[port], self.missed.take_before(run.start));
        let before = consumer.account().delivered() - u64::from(messages);
        let history = (!needs_numbers).then_some(&self.redeliveries);
        self.deliveries
            .on_delivered(run, before, history, self.cursor.window());
        consumer.on_prefetched(before, cx.now.mono_ns);
        consumer.count_missed(missed);
        if consumer.count_prefetched(bytes) >= prefetch_max || has_share {
            cx.effects.extend(consumer.await_demand());
        }
        let (all, id) = (self.members.ports(), self.info.id);
        self.deliveries
            .watch_for_stall(port, all, id, &mut self.wakeup, cx);
        missed
    }

    /// Admits whole entries while the budget lasts, and marks them held. The entries of a run share
    /// one redelivery count, and a partially acked batch is a run of its own.
    #[inline(always)]
    fn take(
        &mut self,
        Candidate { ordinal, state, .. }: Candidate,
        block: &EntryBuf,
        first_slot: u32,
        found: u32,
        mut budget: Budget,
        port: Port,
    ) -> Taken {
        let part = self.cursor.partial(ordinal);
        let mut taken = Taken {
            redeliveries: self.reported_count(ordinal),
            still: part.map(|set| set.words().into()),
            ..Taken::default()
        };
        let mut same = self.cursor.window().run_of(ordinal, state, found);
        let run = ordinal..ordinal.wrapping_add(same.into());
        if self.cursor.has_partial() || self.redeliveries.has_any_in(&run) {
            let alike =
                |at: &u32| *at == 0 || self.can_extend_run(ordinal + u64::from(*at), &taken);
            same = (0..same).take_while(alike).count() as u32;
        }
        let part_messages = part.map(AckSet::left);
        block.visit_sizes(
            first_slot..first_slot + same,
            #[inline(always)]
            |size| {
                if size.has_properties {
                    taken.has_properties = true;
                    // `offer` examines only the first entry of a run. So a chunk, or a batch that
                    // may have inherited acks, has to start a run of its own.
                    let is_chunk = || Chunk::at(block, first_slot + taken.count).is_some();
                    if taken.count > 0 && (size.messages > 1 || is_chunk()) {
                        return false;
                    }
                }
                let entry = EntryAt {
                    buffer: block,
                    slot: first_slot.wrapping_add(taken.count),
                    ordinal: ordinal.wrapping_add(taken.count.into()),
                    messages: part_messages.unwrap_or(size.messages),
                    bytes: size.bytes,
                };
                let is_admitted = Judge::new(&mut budget).judge(&entry) == Judgement::Take;
                if is_admitted {
                    taken.add(size.messages, size.bytes.into());
                }
                is_admitted
            },
        );
        let whole = || u32::try_from(taken.whole_messages).expect("a block has few entries");
        taken.messages = part_messages.unwrap_or_else(whole);
        taken.hold(&mut self.cursor, ordinal, port, block, first_slot);
        match state {
            State::Unread => self
                .cursor
                .read_past(ordinal..ordinal + u64::from(taken.count)),
            _ => self.replay.remove_run(ordinal, u64::from(taken.count)),
        }
        debug_assert!(
            taken.count > 0,
            "a ready consumer accepts at least one entry"
        );
        taken
    }

    fn can_extend_run(&self, ordinal: u64, run: &Taken) -> bool {
        run.still.is_none()
            && self.cursor.partial(ordinal).is_none()
            && self.reported_count(ordinal) == run.redeliveries
            && self.redeliveries.used_attempts(ordinal)
                == self.redeliveries.used_attempts(ordinal - 1)
            && !self.redeliveries.is_withheld(ordinal)
    }

    #[inline]
    fn reported_count(&self, ordinal: u64) -> u32 {
        match self.redelivery_count(ordinal) {
            count @ 1.. if self.policy.subscription_redelivery_tracker_enabled => count,
            _ => 0,
        }
    }

    /// Moves on from a candidate without delivering it.
    pub(in crate::subscription) fn pass_over(&mut self, candidate: Candidate) {
        match candidate.state {
            State::Replay => self.replay.remove(candidate.ordinal),
            _ => self
                .cursor
                .read_past(candidate.ordinal..candidate.ordinal + 1),
        }
    }
}

#[inline]
fn entries_per_turn(policy: &Policy) -> u64 {
    u64::from(policy.dispatcher_max_round_robin_batch_size).max(1)
}
