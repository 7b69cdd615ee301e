//! A dispatch pass: pick an entry and a consumer, then deliver a run.
//!
//! [Replay entries](super::redelivery::replay) go first, then unread ones, except that the retries of
//! a pool take turns with the others. Entries in memory are delivered as runs of consecutive slots of
//! one block. Others are fetched, and the completed read schedules another pass. While the retry of a
//! pool's job is being read, unread entries go on.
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
mod offer;
mod ramp;
pub(super) mod reads;
pub(super) mod throttle;
pub(super) mod tracking;
mod usage;

use pelton_flow::{Allowance, Budget, Bytes, Entries, Messages, Withheld};
use pelton_storage::Durability;

use crate::api::Policy;
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::ids::Port;
use crate::selector::Selector;
use crate::subscription::Subscription;
pub(crate) use crate::subscription::candidate::Candidate;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;
use crate::subscription::redelivery::replay::Replay;
use crate::subscription::redelivery::timing::{Timing, Undeliverable};

pub(crate) use offer::Taken;

/// The most undeliverable entries that one pass examines. The next turn continues.
pub(crate) const EXAMINED_MAX: u64 = 400;

impl Candidate {
    #[inline(always)]
    fn unread(cursor: &mut Cursor, ready_end: u64, is_blocked: bool) -> Option<Candidate> {
        if is_blocked {
            return None;
        }
        cursor.next_unread(ready_end).map(|ordinal| Candidate {
            ordinal,
            end: ready_end,
            state: State::Unread,
        })
    }

    /// Moves on without delivering it.
    fn pass_over(self, cursor: &mut Cursor, replay: &mut Replay) {
        match self.state {
            State::Replay => replay.remove(self.ordinal),
            _ => cursor.read_past(self.ordinal..self.ordinal + 1),
        }
    }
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
    /// The entry is being read, or waits for memory or for a retry. The read, a timer, a skip or a seek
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

impl Subscription {
    #[inline(always)]
    pub(crate) fn dispatch(&mut self, pass: &mut Pass, cx: &mut Ctx) {
        if self.info.topic.durability == Durability::NonPersistent {
            return self.dispatch_non_persistent(pass, cx);
        }
        if self.gaps.has_missing() && self.stop_if_at_gap(cx) {
            return;
        }
        if self.is_lossy() || self.probation.is_some() {
            self.prepare_lossy_pass(pass, cx);
            self.update_probation(cx);
        }
        if !self.pools.is_empty() {
            self.begin_pool_pass(pass, cx);
        }
        let entries_max = pass.entries_left;
        match self.selector {
            Selector::KeyShared(_) => self.dispatch_by_key(pass, cx),
            Selector::KeyedPool(_) => keyed_pool::KeyedPass::run(self, pass, cx),
            _ => self.dispatch_in_turn(pass, cx),
        }
        if self.gaps.has_missing() {
            self.stop_if_at_gap(cx);
        }
        cx.metrics.plan(entries_max.wrapping_sub(pass.entries_left));
        if self.release.is_behind() {
            self.release.on_delivered(entries_max - pass.entries_left);
            self.release_redeliveries(cx.now.mono_ns, cx);
        }
        if self.is_timed {
            self.release_delayed(cx);
            if self.is_continuous() {
                self.plan_compaction(cx);
            }
        }
        let pools = &mut self.pools;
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
                let Some(paged) = self
                    .reads
                    .with_page(candidate, &self.info, &self.members, cx)
                else {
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
                    self.discard_undeliverable(candidate.ordinal, Undeliverable::Damaged, cx);
                    if self.gaps.has_missing() {
                        break;
                    }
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
                    let (history, slot) = (&self.per_entry.history, self.slot());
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
    }

    /// Returns an entry that is due for redelivery, unless it is the turn of the next unread one.
    ///
    /// A blocked subscription still redelivers, as long as its cap has room. Those entries may be
    /// the very ones whose acks would unblock it.
    #[inline(always)]
    fn next_candidate(&mut self, ready_end: u64, pass: &Pass) -> Option<Candidate> {
        if self.backpressure.is_full() {
            return None;
        }
        let (is_blocked, cursor) = (self.backpressure.blocked(), &mut self.cursor);
        if self.replay.entries() > 0 && pass.overtaken_ns.is_none() {
            let unread = || Candidate::unread(cursor, ready_end, is_blocked);
            let next = self.replay.next(self.stats.delivered().0.0, unread)?;
            return Some(
                match self.per_entry.chunks.is_empty() || !self.replay.has_turns() {
                    true => next,
                    false => self.per_entry.chunks.in_order(next, self.cursor.window()),
                },
            );
        }
        Candidate::unread(cursor, ready_end, is_blocked)
    }

    /// Parks a candidate that is early or waits for it, and discards one that has expired.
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
        match self.timings().of(candidate.ordinal, cx) {
            Timing::Due if self.delayed.entries() == 0 => Screened::Due,
            Timing::Due => self.follow_delayed(candidate, cx),
            Timing::NotBefore(due_ms) if !self.members.parks_delayed(&self.policy) => {
                match self.follow_delayed(candidate, cx) {
                    Screened::Due => {
                        self.delayed.await_next_in_order(due_ms);
                        Screened::EndOfPass
                    }
                    earlier_first => earlier_first,
                }
            }
            Timing::NotBefore(_) => {
                // The entries of a run cost less than single ones.
                let examined =
                    self.delay(candidate, |sub, at, cx| sub.timings().is_early(at, cx), cx) / 4;
                pass.examined_left = pass.examined_left.saturating_sub(examined);
                Screened::Removed
            }
            Timing::Undeliverable(why) => {
                self.discard_undeliverable(candidate.ordinal, why, cx);
                Screened::Removed
            }
        }
    }
}

#[inline]
fn entries_per_turn(policy: &Policy) -> u64 {
    u64::from(policy.dispatcher_max_round_robin_batch_size).max(1)
}
