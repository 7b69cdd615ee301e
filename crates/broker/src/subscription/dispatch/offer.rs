//! Delivers one run to one consumer.
//!
//! | Stage | Decides |
//! |---|---|
//! | `check_limits` | Whether redelivery delays, the rate limits and the memory allow a delivery |
//! | `find_run` | Which entries are due, and in one block in memory |
//! | `check_first` | Whether the history of the first entry, or its being a chunk, lets it go now |
//! | `take` | How many entries the permits, caps and tokens cover. Those are held from then on. |
//! | `charge` | What the consumer, the caps and the pass pay for them |
//! | `hand_over` | What the consumer is told with them |
//!
//! The first three can end the offer, and deliver nothing then.

use std::ops::Range;
use std::sync::Arc;

use pelton_flow::{Budget, Bytes, Entries, Judge, Judgement, Messages};
use pelton_storage::{EntryAt, EntryBuf, TailRun};

use super::key_shared::hash_of;
use super::{Candidate, OfferOutcome, Pass, copies, memory};
use crate::api::{AckSet, Chunk, Effect, Run};
use crate::context::Ctx;
use crate::ids::Port;
use crate::subscription::Subscription;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;
use crate::subscription::redelivery::probation::Clearance;

/// The entries that an offer may deliver. They start at its candidate.
struct Found {
    block: Arc<EntryBuf>,
    first_slot: u32,
    count: u32,
    /// See [`Deliveries::is_special`](crate::subscription::deliveries::Deliveries::is_special).
    is_special: bool,
    /// The length of the run that probation has recorded.
    recorded: Option<u32>,
    /// Present if the first entry is a chunk.
    chunk: Option<Chunk>,
}

/// The entries selected for one delivery.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    pub(super) count: u32,
    /// Unacked messages, which the permits pay for.
    pub(crate) messages: u32,
    /// Messages as published, for the average batch size.
    pub(super) whole_messages: u64,
    pub(super) bytes: u64,
    pub(super) redeliveries: u32,
    pub(super) still: Option<Box<[u64]>>,
    pub(super) has_properties: bool,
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
    pub(super) fn add(&mut self, messages: u32, bytes: u64) {
        // These sum fewer than 2^32 values of 32 bits.
        self.count = self.count.wrapping_add(1);
        self.whole_messages = self.whole_messages.wrapping_add(messages.into());
        self.bytes = self.bytes.wrapping_add(bytes);
    }

    /// Marks these entries, which start at `ordinal` and `first_slot`, as held.
    #[inline(always)]
    pub(super) fn hold(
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
        if let Err(outcome) = self.check_limits(candidate.ordinal, port, pass, cx) {
            return outcome;
        }
        let Some(mut found) = self.find_run(candidate, port, entries_max, pass, cx) else {
            return self.on_cache_miss(candidate, &mut cx.log, cx.now.mono_ns);
        };
        if let Err(outcome) = self.check_first(candidate.ordinal, &mut found, port, pass, cx) {
            return outcome;
        }
        let taken = self.take(candidate, &found, port, pass, cx);
        self.charge(candidate.ordinal, (&found, &taken), port, pass, cx);
        let outcome = OfferOutcome::Delivered {
            entries: taken.count.into(),
            messages: taken.messages,
            bytes: taken.bytes,
        };
        if cx.log.is_short_for_deliveries() {
            let run = (&mut found.block, &mut found.first_slot);
            memory::ration((self.slot(), port), run, (taken.count, taken.bytes), cx);
        }
        self.hand_over(candidate, (found, taken), port, pass, cx);
        outcome
    }

    #[inline(always)]
    fn check_limits(
        &mut self,
        ordinal: u64,
        port: Port,
        pass: &mut Pass,
        cx: &mut Ctx,
    ) -> Result<(), OfferOutcome> {
        if !self.per_entry.history.is_empty() {
            if (self.members.kind().is_single()
                && self.per_entry.history.has_delayed_before(ordinal))
                || self.per_entry.history.has_leaving_part(ordinal)
            {
                return Err(OfferOutcome::Pending);
            }
            if self.per_entry.history.has_restored_delay(ordinal) && self.resume_delay(ordinal, cx)
            {
                pass.examine();
                return Err(OfferOutcome::Parked);
            }
        }
        if let Some(allowance) = &pass.allowance
            && !self
                .cursor
                .is_allowed(ordinal, allowance, self.slot(), &cx.log)
        {
            return Err(OfferOutcome::Throttled);
        }
        let is_short = cx.log.exceeds_lent_limit();
        if is_short && !self.memory.admit(&self.info.topic, ordinal, port, pass, cx) {
            return Err(OfferOutcome::Pending);
        }
        if is_short || copies::may_pin_backlog(self.cursor.window(), self.slot(), &cx.log) {
            copies::request_copies(
                &cx.consumers[port],
                self.members.kind(),
                self.cursor.window(),
            );
        }
        Ok(())
    }

    /// Returns `None` if the candidate is not in memory.
    #[inline(always)]
    fn find_run(
        &mut self,
        candidate: Candidate,
        port: Port,
        entries_max: u64,
        pass: &Pass,
        cx: &mut Ctx,
    ) -> Option<Found> {
        let ordinal = candidate.ordinal;
        let mut wanted = (candidate.end - ordinal)
            .min(pass.entries_left)
            .min(entries_max);
        if self.is_timed {
            // Each entry costs at least one permit, which bounds the search.
            let permits = cx.consumers[port].account().available();
            wanted =
                self.timings()
                    .due_run(ordinal, wanted.min(permits.max(1).cast_unsigned()), cx);
        }
        let most = u32::try_from(wanted).unwrap_or(u32::MAX);
        let (block, first_slot, count) = cx.log.run(self.slot(), ordinal, most)?;
        // The pass enters a buffer that came from the disk, so start reading the next ones.
        if block.was_read() && first_slot == 0 {
            self.read_ahead(candidate, &block, port, pass.allowance.as_ref(), cx);
        }
        Some(Found {
            block,
            first_slot,
            count,
            is_special: (self.per_entry.deliveries)
                .is_special(&self.per_entry.history, &self.missed),
            recorded: None,
            chunk: None,
        })
    }

    /// Later entries need no such check, because `take` ends a run before one that would.
    #[inline(always)]
    fn check_first(
        &mut self,
        ordinal: u64,
        found: &mut Found,
        port: Port,
        pass: &mut Pass,
        cx: &mut Ctx,
    ) -> Result<(), OfferOutcome> {
        let (block, slot) = (&*found.block, found.first_slot);
        if found.is_special {
            found.recorded = self.check_history(ordinal, Chunk::at(block, slot), pass, cx)?;
            found.count = found.count.min(found.recorded.unwrap_or(u32::MAX));
        }
        if block.properties(slot).is_empty() {
            return Ok(());
        }
        found.chunk = Chunk::at(block, slot);
        // An earlier chunk of its message may be in the replay set.
        if found.chunk.is_some() && pass.overtaken_ns.is_some() {
            return Err(OfferOutcome::Pending);
        }
        if let Some(outcome) = found
            .chunk
            .and_then(|it| self.check_chunk(it, ordinal, port, cx))
        {
            return Err(outcome);
        }
        match self.inherit_acks(ordinal, block, slot, cx) {
            true => Ok(()),
            false => Err(OfferOutcome::Parked),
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
        if self.resume_dead_letter(ordinal, chunk, cx) {
            pass.examine();
            return Err(OfferOutcome::Parked);
        }
        // On probation, a chunk that needs no clearance is delivered alone, because the next entry may need one.
        let (chunks, history) = (&mut self.per_entry.chunks, &mut self.per_entry.history);
        let window = self.cursor.window();
        if chunk.is_some_and(|it| !chunks.needs_clearance(it, ordinal, window, history)) {
            return Ok(self.is_on_probation().then_some(1));
        }
        let clearance = self.clear_for_delivery(ordinal, cx);
        if let Some(chunk) = chunk.filter(|it| it.id == 0)
            && let Clearance::Excluded | Clearance::Dead(_) = clearance
        {
            // The later chunks then find what has become of their message.
            self.per_entry.chunks.add(chunk, ordinal);
        }
        match clearance {
            Clearance::Free => Ok(None),
            Clearance::Recorded(entries) => Ok(Some(entries)),
            // Entries that passed the last chunk of a message would make its consumer drop the others.
            Clearance::Excluded if chunk.is_none_or(|it| it.id == 0) => {
                self.unlist(&cx.log, ordinal, self.cursor.state(ordinal));
                self.per_entry.history.delay_suspect(ordinal);
                self.await_redelivery(ordinal, cx);
                pass.examine();
                Err(OfferOutcome::Parked)
            }
            Clearance::Wait | Clearance::Excluded => Err(OfferOutcome::Pending),
            Clearance::Dead(reason) => {
                self.dead_letter(ordinal, reason, cx);
                Err(OfferOutcome::Parked)
            }
        }
    }

    /// Admits whole entries while the budget lasts, and marks them held. The entries of a run share
    /// one redelivery count, and a partially acked batch is a run of its own.
    #[inline(always)]
    fn take(
        &mut self,
        Candidate { ordinal, state, .. }: Candidate,
        found: &Found,
        port: Port,
        pass: &Pass,
        cx: &Ctx,
    ) -> Taken {
        let (block, first_slot, consumer) = (&*found.block, found.first_slot, &cx.consumers[port]);
        let permits = consumer.account().available();
        let mut budget = Budget::new(permits, Entries(found.count.into()), Bytes(pass.bytes_left))
            .with_headroom(self.backpressure.headroom(consumer.capped_unacked()));
        if let Some(allowance) = &pass.allowance {
            budget = budget.with_tokens(allowance);
        }
        let (history, part) = (&self.per_entry.history, self.cursor.partial(ordinal));
        let reported_count = |ordinal| match history.count(ordinal, &self.members) {
            count @ 1.. if self.policy.subscription_redelivery_tracker_enabled => count,
            _ => 0,
        };
        let mut taken = Taken::default();
        let mut same = self.cursor.window().run_of(ordinal, state, found.count);
        let run = ordinal..ordinal.wrapping_add(same.into());
        if self.cursor.has_partial() || history.has_any_in(&run) {
            taken.redeliveries = reported_count(ordinal);
            taken.still = part.map(|set| set.words().into());
            let is_alike = |&at: &u64| {
                part.is_none()
                    && self.cursor.partial(at).is_none()
                    && reported_count(at) == taken.redeliveries
                    && history.used_attempts(at) == history.used_attempts(at - 1)
                    && !history.is_withheld(at)
            };
            same = 1 + run.skip(1).take_while(is_alike).count() as u32;
        }
        let part_messages = part.map(AckSet::left);
        block.visit_sizes(
            first_slot..first_slot + same,
            #[inline(always)]
            |size| {
                if size.has_properties {
                    taken.has_properties = true;
                    // `check_first` examines only the first entry of a run. So a chunk, a batch that may
                    // have inherited acks, or another subscription's letter has to start a run of its own.
                    let slot = first_slot + taken.count;
                    let is_chunk = || Chunk::at(block, slot).is_some();
                    let is_skipped = || self.info.skips_letter(block.properties(slot));
                    if taken.count > 0 && (size.messages > 1 || is_chunk() || is_skipped()) {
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
            _ => self
                .replay
                .take_run(ordinal, taken.count.into(), self.stats.delivered().0.0),
        }
        debug_assert!(
            taken.count > 0,
            "a ready consumer accepts at least one entry"
        );
        taken
    }

    #[inline(always)]
    fn charge(
        &mut self,
        ordinal: u64,
        (found, taken): (&Found, &Taken),
        port: Port,
        pass: &mut Pass,
        cx: &mut Ctx,
    ) {
        let (consumer, mut capped) = (&mut cx.consumers[port], taken.messages);
        if taken.has_properties {
            let slots = found.first_slot..found.first_slot + taken.count;
            self.stats.count_chunked(consumer, &found.block, slots);
            if let Some(chunk) = found.chunk {
                let hash = || hash_of(&cx.log, self.info.topic.slot, ordinal);
                if (self.per_entry.chunks).hold(chunk, ordinal, port, &mut self.selector, hash) {
                    self.backpressure.add_uncapped(consumer);
                    capped -= 1;
                }
                self.per_entry.chunks.unpark_first(port, &mut self.replay);
            }
        }
        self.debit(taken, capped, consumer, cx.now.mono_ns);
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
    }

    #[inline(always)]
    fn hand_over(
        &mut self,
        Candidate { ordinal, state, .. }: Candidate,
        (found, taken): (Found, Taken),
        port: Port,
        pass: &Pass,
        cx: &mut Ctx,
    ) {
        let (consumer, is_pool) = (cx.consumers[port].id(), cx.consumers[port].is_pool());
        let (ordinals, mut missed) = (ordinal..ordinal + u64::from(taken.count), 0);
        if found.is_special {
            let size = (taken.messages, taken.bytes);
            missed = self.after_special_run(ordinals, size, port, (found.recorded, state), cx);
        }
        let run = Run {
            missed,
            block: found.block,
            first_slot: found.first_slot,
            first_ordinal: ordinal,
            count: taken.count,
            messages: taken.messages,
            redeliveries: taken.redeliveries,
            still: taken.still,
            max_lag_ms: self.is_timed.then(|| self.policy.max_delivery_lag_millis),
        };
        match is_pool {
            true => self.offer_to_pool(
                port,
                run,
                taken.bytes,
                found.chunk,
                pass.allowance.as_ref(),
                cx,
            ),
            false => cx.effects.push_back(Effect::HandOver { consumer, run }),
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
        // too slow for a subscription without a limit, where an attempt too many changes only a count.
        // A pool knows exactly what its workers have received.
        let needs_numbers = state == State::Replay
            && self.members.counts_attempts(&self.policy)
            && !cx.consumers[port].is_pool();
        if let Some(overtaken) = &mut self.per_entry.overtaken {
            overtaken.on_delivered(run.clone());
        }
        let prefetch_max = self.prefetch_bytes_max(&cx.log);
        let (consumer, missed) = (&mut cx.consumers[port], self.missed.take_before(run.start));
        let has_share = (recorded.zip(self.probation.as_ref())).is_some_and(|(recorded, it)| {
            it.count_share(consumer, (run.end - run.start) as u32, recorded)
        });
        let before = consumer.account().delivered() - u64::from(messages);
        let history = (!needs_numbers).then_some(&self.per_entry.history);
        (self.per_entry.deliveries).on_delivered(run, before, history, self.cursor.window());
        consumer.on_prefetched(before, cx.now.mono_ns);
        consumer.count_missed(missed);
        if consumer.count_prefetched(bytes) >= prefetch_max || has_share {
            cx.effects.extend(consumer.await_demand());
        }
        let (all, id) = (self.members.ports(), self.info.id);
        (self.per_entry.deliveries).watch_for_stall(port, all, id, &mut self.wakeup, cx);
        missed
    }
}
