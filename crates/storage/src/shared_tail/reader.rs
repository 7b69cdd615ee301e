//! The consumer's side of a read lease: takes runs of entries within the lease's terms.

use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use pelton_flow::{
    Amounts, Filter, Granter, Halt, Judge, Judgement, LeaseTerms, Need, PermitsLeft,
};
use pelton_rings::{Found, SharedCursor, Watermark};

use super::ReadLease;
use crate::cache::buffer::EntryBuf;

/// The consumer has the shard reconcile its takes at every multiple of 2 to this power. That frees
/// memory, bounds the work of one turn, and keeps the ack counter from overflowing.
pub(super) const RECONCILE_BITS: u32 = 13;

/// A consumer that finds nothing this many times in a row is waiting for a lone entry. In a stream,
/// [prefetching](LeaseReader::on_empty_poll) would take cache lines from the producer while it writes them.
const IDLE_POLLS: u8 = 4;

/// The consumer's side of a [`ReadLease`].
#[derive(Debug)]
pub struct LeaseReader {
    lease: Arc<ReadLease>,
    block: Arc<EntryBuf>,
    /// The slot and the ordinal of the next entry.
    slot: u32,
    ordinal: u64,
    /// This lease's bit among the sleepers of a cell.
    bit: u64,
    /// Absent if the lease's rules are plain, and its tail has no watermark.
    usage: Option<Box<Usage>>,
    /// The ordinal and the [limit](LeaseTerms::received) at which it last told the shard that it has
    /// stopped. A consumer that polls would otherwise do that with every poll.
    reported: Option<(u64, u64)>,
    /// Whether the shard has to be notified.
    has_notice: bool,
    /// The polls since the last take, up to [`IDLE_POLLS`].
    empty_polls: u8,
}

/// How much of its terms a consumer has used.
#[derive(Debug, Default)]
struct Usage {
    taken: Amounts,
    /// The terms as it last read them.
    terms: LeaseTerms,
    /// The ordinal and the totals at which it has used half of what those terms added. It then asks
    /// for wider ones, which usually arrive before it has to stop.
    halfway: Option<(u64, Amounts)>,
    /// The entries that it had taken when it last ran out of permits.
    entries_at_pause: u64,
    /// The watermark at which it stops, and the entry number of ordinal 0, which may have wrapped.
    watermark: Option<(Arc<Watermark>, u64)>,
}

/// The result of [`LeaseReader::take`].
#[derive(Debug)]
pub enum Taken {
    /// Entries, which count as delivered.
    Run(TakenRun),
    /// No entry can be taken now.
    Nothing,
    /// The lease has ended. Later entries are dispatched.
    Revoked,
}

/// Consecutive entries of the [reader's block](LeaseReader::block).
#[derive(Debug)]
pub struct TakenRun {
    /// The slot of the first entry.
    pub first_slot: u32,
    /// The ordinal of the first entry.
    pub first_ordinal: u64,
    /// The number of entries, at least 1.
    pub count: u32,
    /// The number of their messages.
    pub messages: u32,
}

/// The size of a run that ends at the reader's position. It has no entries if nothing was taken.
/// It fits in registers, so the call for leases with terms costs the plain ones nothing.
#[derive(Clone, Copy, Debug, Default)]
struct RunSize {
    count: u32,
    messages: u32,
}

/// The entries that a judge has got past: first some that it skips, then some that it takes.
#[derive(Debug, Default)]
struct Scanned {
    skipped: u32,
    count: u32,
    messages: u32,
    bytes: u64,
    /// The judgement of the entry after them, if that exists.
    next: Option<Judgement>,
}

impl LeaseReader {
    pub(super) fn new(
        lease: Arc<ReadLease>,
        block: Arc<EntryBuf>,
        slot: u32,
        bit: u64,
        watermark: Option<Arc<Watermark>>,
    ) -> Self {
        let is_plain = lease.rules().is_plain() && watermark.is_none();
        let usage = || Usage {
            watermark: watermark.map(|it| (it, block.shared_block().header().zero.entry)),
            ..Usage::default()
        };
        LeaseReader {
            ordinal: lease.taken(),
            usage: (!is_plain).then(|| Box::new(usage())),
            lease,
            block,
            slot,
            bit,
            reported: None,
            has_notice: false,
            empty_polls: 0,
        }
    }

    /// Converts a new reader into the cursor of a pool.
    pub(super) fn into_shared(self) -> (Arc<ReadLease>, SharedCursor<EntryBuf>) {
        let watermark = self.usage.and_then(|it| it.watermark);
        (
            self.lease,
            SharedCursor::new(self.block, self.bit, watermark),
        )
    }

    /// Returns the shared state.
    #[inline(always)]
    #[must_use]
    pub fn lease(&self) -> &Arc<ReadLease> {
        &self.lease
    }

    /// Returns the block of the last entries taken.
    #[inline(always)]
    #[must_use]
    pub fn block(&self) -> &Arc<EntryBuf> {
        &self.block
    }

    /// Takes as many consecutive entries as the permits and the terms allow. All earlier ones must
    /// have been received. [`LeaseReader::take_notice`] must follow.
    ///
    /// If there are none and `will_sleep` is set, the [waker](ReadLease::set_waker) is called when
    /// that changes, unless only permits are missing. `now` returns the monotonic time in nanoseconds
    /// and the Unix time in milliseconds, and is called only if the lease's rules need them.
    #[inline(always)]
    pub fn take(
        &mut self,
        granter: &Granter,
        will_sleep: bool,
        now: impl FnMut() -> (u64, u64),
    ) -> Taken {
        // Two limits apply to every lease: the permits, which the application grants, and the cap
        // on unacked messages. Only the shard can raise that cap, once it has seen the acks.
        let limit = self.lease.terms().received();
        let headroom = limit.saturating_sub(granter.received_total());
        let permits = headroom.min(granter.outstanding().max(0).cast_unsigned());
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        if headroom == 0 {
            self.report(Need::Terms, limit);
        }
        let run = if self.usage.is_some() {
            self.take_within_terms(permits, limit, will_sleep, now)
        } else if self.find_entry(will_sleep) && permits > 0 {
            // The usual lease has no filter, rate or expiry, and takes whatever the permits cover.
            let scanned = self.scan(Judge::new(PermitsLeft::new(permits)));
            self.advance(&scanned).unwrap_or_default()
        } else {
            RunSize::default()
        };
        match run.count {
            0 if self.lease.is_revoked() => Taken::Revoked,
            0 => {
                self.on_empty_poll();
                Taken::Nothing
            }
            count => Taken::Run(TakenRun {
                first_slot: self.slot.wrapping_sub(count),
                first_ordinal: self.ordinal.wrapping_sub(count.into()),
                count,
                messages: run.messages,
            }),
        }
    }

    /// Lets the next record travel from the producer's core together with its cell. Otherwise the consumer
    /// would learn its place from the cell, and wait for two cache misses in a row.
    #[inline]
    fn on_empty_poll(&mut self) {
        if self.empty_polls < IDLE_POLLS {
            self.empty_polls = self.empty_polls.wrapping_add(1);
        } else if let Some(last) = self.slot.checked_sub(1) {
            self.block.shared_block().prefetch_after(last);
        }
    }

    /// Returns the first ordinal that is not stored yet, or `u64::MAX` if entries need no watermark.
    #[inline]
    fn ready_end(&self) -> u64 {
        let watermark = self.usage.as_ref().and_then(|it| it.watermark.as_ref());
        watermark.map_or(u64::MAX, |(it, zero)| it.end().wrapping_sub(*zero))
    }

    /// Returns whether the tail has no stored entry after those that the reader has got past.
    #[inline]
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.block.shared_block().find(self.slot) == Found::Empty
            || self.ordinal >= self.ready_end()
    }

    /// Returns whether the shard has to be notified because of the last take.
    #[inline(always)]
    pub fn take_notice(&mut self) -> bool {
        std::mem::take(&mut self.has_notice)
    }

    /// Makes the next [`LeaseReader::take_notice`] return `true`.
    pub fn raise_notice(&mut self) {
        self.has_notice = true;
    }

    /// Takes a run under a lease that has a filter, a rate limit, an age limit or a watermark. `limit` is the
    /// cap on received messages that the caller has read.
    ///
    /// Each round scans past the entries of other consumers, and then over as many of this
    /// consumer's as the terms allow. Nothing is delivered until the shared cursor has moved, which
    /// fails if the shard has revoked the lease meanwhile. If a round takes nothing, the reason for
    /// the stop decides whether the shard has to hear of it.
    #[inline(never)]
    fn take_within_terms(
        &mut self,
        permits: u32,
        limit: u64,
        will_sleep: bool,
        mut now: impl FnMut() -> (u64, u64),
    ) -> RunSize {
        // A consumer at the watermark does not sleep on a cell. The log wakes it with each advance.
        while let ready_end = self.ready_end()
            && self.ordinal < ready_end
            && self.find_entry(will_sleep)
        {
            let (rules, terms) = (self.lease.rules(), self.lease.terms().load());
            let usage = self.usage.as_mut().expect("the rules are not plain");
            // The shard has changed the terms. If they stop us again, that is news to it, even at
            // the same entry.
            if usage.terms != terms {
                usage.adopt(terms, self.ordinal);
                self.reported = None;
            }
            // Reading the clock is expensive, so it is done only if the rules need the time.
            let now = (rules.is_rated || rules.max_age_ms.is_some()).then(&mut now);
            let now_ms = rules.max_age_ms.and(now).map(|(_, now_ms)| now_ms);
            let judge = Judge::new(PermitsLeft::new(permits))
                .with_filter(&rules.filter)
                .with_end(terms.end.min(ready_end))
                .with_room(terms.totals.zip(usage.taken, u64::saturating_sub))
                .with_time(now_ms, rules.max_age_ms.unwrap_or(0));
            let scanned = self.scan(judge);
            // The shard debits the rate limit later, as of the time of the take. Moving the cursor
            // publishes that time, so it is stored first.
            if let Some((now_ns, _)) = now.filter(|_| scanned.count > 0) {
                self.lease.set_taken_ns(now_ns);
            }
            // Skipped entries move the cursor too. Otherwise they would be scanned again, and the
            // shard would have to keep their blocks.
            if scanned.skipped + scanned.count > 0 {
                let Some(run) = self.advance(&scanned) else {
                    // The lease is revoked. A pass will deliver the scanned entries.
                    break;
                };
                let usage = self.usage.as_mut().expect("the rules are not plain");
                self.has_notice |= usage.add(&scanned, self.ordinal);
                if run.count > 0 {
                    return run;
                }
            }
            match scanned.next {
                Some(Judgement::Stop(Halt::End)) if self.ordinal >= ready_end => continue,
                // The terms are used up, and the shard may be able to widen them.
                Some(Judgement::Stop(Halt::End | Halt::Room)) => self.report(Need::Terms, limit),
                // No terms help here. Only a pass can remove an expired entry, or assign a batch
                // among consumers that take turns.
                Some(Judgement::Stop(Halt::Batch | Halt::Expired)) => {
                    self.report(Need::Pass, limit)
                }
                // The shard cannot help. The application grants permits itself, and polls again
                // then.
                Some(Judgement::Stop(Halt::Permits)) => self.report_pause(),
                // All entries so far belonged to others. Look at the next cell again, which enters
                // the next block or registers the sleep.
                _ => continue,
            }
            break;
        }
        RunSize::default()
    }

    /// Returns whether there is an entry to judge, after moving on to the next block if this one
    /// has ended. If there is none and `will_sleep` is set, the next append wakes the consumer.
    #[inline(always)]
    fn find_entry(&mut self, will_sleep: bool) -> bool {
        loop {
            let block = self.block.shared_block();
            match block.find(self.slot) {
                Found::Record(_) => return true,
                // The holder of a revoked lease must neither sleep on a cell nor enter another
                // block.
                _ if self.lease.is_revoked() => return false,
                // Registering fails if the cell was filled after `find`. Nobody would wake us for
                // that entry, so look again.
                Found::Empty if will_sleep && !block.sleep(self.slot, self.bit) => {}
                Found::Seal if self.enter_next_block() => {}
                // The cell is empty, or the block has ended and has no successor yet. In the second
                // case the log wakes all leases when it links one.
                _ => return false,
            }
        }
    }

    #[inline(always)]
    fn scan(&self, mut judge: Judge<'_, PermitsLeft>) -> Scanned {
        let mut scanned = Scanned::default();
        // A block has at most 1,024 entries, so none of the sums overflows.
        for entry in self.block.appended_from(self.slot, self.ordinal) {
            match judge.judge(&entry) {
                Judgement::Take => {
                    scanned.count = scanned.count.wrapping_add(1);
                    scanned.bytes = scanned.bytes.wrapping_add(entry.bytes.into());
                }
                Judgement::Skip if scanned.count == 0 => {
                    scanned.skipped = scanned.skipped.wrapping_add(1);
                }
                next => {
                    scanned.next = Some(next);
                    break;
                }
            }
        }
        scanned.messages = judge.permits().spent();
        scanned
    }

    /// Moves the shared cursor past the scanned entries, which delivers those that were taken.
    /// Returns `None` if the lease is revoked.
    #[inline(always)]
    fn advance(&mut self, scanned: &Scanned) -> Option<RunSize> {
        let passed = scanned.skipped.wrapping_add(scanned.count);
        let (from, to) = (self.ordinal, self.ordinal.wrapping_add(passed.into()));
        if !self.lease.advance(from, to) {
            return None;
        }
        // The cursor has crossed a multiple of 2^RECONCILE_BITS.
        if (from ^ to) >> RECONCILE_BITS != 0 {
            self.has_notice = true;
        }
        (self.slot, self.ordinal) = (self.slot.wrapping_add(passed), to);
        self.empty_polls = 0;
        Some(RunSize {
            count: scanned.count,
            messages: scanned.messages,
        })
    }

    /// Tells the shard that the consumer has stopped, unless it knows.
    #[cold]
    fn report(&mut self, need: Need, limit: u64) {
        let place = Some((self.ordinal, limit));
        let is_known = std::mem::replace(&mut self.reported, place) == place;
        if !is_known {
            self.lease.terms().report(need);
            self.has_notice = true;
        }
    }

    /// Has the shard reconcile the takes of a Key_Shared consumer that is out of permits. The
    /// others may be waiting at the look-ahead limit for the room that those takes have made.
    #[cold]
    fn report_pause(&mut self) {
        if let (Some(usage), Filter::Hashes(_)) = (&mut self.usage, &self.lease.rules().filter) {
            self.has_notice |= usage.entries_at_pause != usage.taken.entries;
            usage.entries_at_pause = usage.taken.entries;
        }
    }

    /// Follows the link of a sealed block. Returns `false` if there is none yet.
    ///
    /// A reader cannot sleep on a seal, since that cell is filled. Instead, the log checks for the
    /// seal after it has linked a block, and then wakes every lease (`Buffers::refill_tail`).
    #[inline(never)]
    fn enter_next_block(&mut self) -> bool {
        let next = block_after(&self.block);
        next.map(|next| (self.block, self.slot) = (next, 0))
            .is_some()
    }
}

/// Returns the successor of a sealed block. If there is none yet, the log wakes the leases when it links one.
#[inline]
pub(super) fn block_after(block: &EntryBuf) -> Option<Arc<EntryBuf>> {
    block.next().or_else(|| {
        // We have read the seal and now read the link, while the log writes the link and then
        // reads the seal. With a fence on both sides, either we see the link, or the log sees
        // the seal and wakes us.
        fence(Ordering::SeqCst);
        block.next()
    })
}

impl Usage {
    /// Starts on new terms, at the entry `ordinal`.
    #[inline(never)]
    fn adopt(&mut self, terms: LeaseTerms, ordinal: u64) {
        let totals = terms.totals.zip(self.taken, u64::midpoint);
        (self.terms, self.halfway) = (terms, Some((terms.end.midpoint(ordinal), totals)));
    }

    /// Counts a run that ends before `ordinal`. Returns whether it is time to ask for wider terms.
    #[inline(always)]
    fn add(&mut self, run: &Scanned, ordinal: u64) -> bool {
        let run = Amounts {
            entries: run.count.into(),
            messages: run.messages.into(),
            bytes: run.bytes,
        };
        self.taken = self.taken.zip(run, u64::wrapping_add);
        let is_past =
            |&mut (end, totals): &mut (u64, Amounts)| ordinal > end || !totals.covers(self.taken);
        self.halfway.take_if(is_past).is_some()
    }
}
