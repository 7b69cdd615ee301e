//! Accounts for what consumers have taken and acked under their read leases.

use std::ops::Range;
use std::sync::Arc;

use pelton_flow::{Amounts, Filter, Judge, Judged, Judgement, Need, Unlimited, routing_hash};
use pelton_storage::{EntryBuf, Log, TailRun, TopicSlot};

use super::{LeaseGroup, LeftBehind, Lessee, release_tokens};
use crate::context::Ctx;
use crate::scheduler::BACKOFF_MAX;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;
use crate::subscription::dispatch::Taken;

/// An entry that leases have left behind is delivered as a run of its own, which costs about as much
/// as this many leased entries save.
const LEFT_BEHIND_COST: u64 = 16;

impl Lessee {
    /// Reads the acks, the need and then the cursor, so that the cursor is no older than the others.
    /// Returns whether the consumer has moved or acked.
    pub(super) fn observe(&mut self, cx: &Ctx) -> bool {
        let account = cx.consumers[self.port].account();
        self.acked = account.take_acks(&mut self.more_acked);
        self.need = self.need.max(self.lease.terms().take_need());
        self.observed = self.lease.taken();
        self.reconciled < self.observed || !self.acked.is_empty() || !self.more_acked.is_empty()
    }

    /// Returns whether the log has an entry after the cursor that the consumer would not skip.
    pub(super) fn has_untaken(&self, slot: TopicSlot, log: &Log) -> bool {
        let mut judge = Judge::new(Unlimited).with_filter(&self.lease.rules().filter);
        let mut next = self.reconciled.max(log.first(slot));
        while next < log.ready_end(slot) {
            let TailRun {
                block,
                first_slot,
                count,
                ..
            } = run_of(next..log.ready_end(slot), slot, log);
            let mut entries = block.appended_from(first_slot, next).take(count as usize);
            if entries.any(|entry| judge.judge(&entry) != Judgement::Skip) {
                return true;
            }
            next += u64::from(count);
        }
        false
    }
}

impl LeaseGroup {
    /// See [`LeaseState::kept_from`](super::LeaseState::kept_from). The current block is never freed, and
    /// a consumer that sleeps in it is woken when it ends.
    pub(super) fn update_kept_from(&mut self, slot: TopicSlot, log: &Log) {
        if self.each[0].is_filtered() {
            let block_first = log.tail_view(slot).map_or(0, |it| it.block_first);
            let last = self.each.iter().map(|it| it.reconciled).min();
            self.kept_from = last.filter(|&it| it <= block_first).unwrap_or(u64::MAX);
        }
    }
}

fn sum_taken(each: &[Lessee]) -> Amounts {
    let add = |sum: Amounts, it: &Lessee| sum.zip(it.taken, u64::wrapping_add);
    each.iter().fold(Amounts::default(), add)
}

/// Returns those of some taken entries that are in the same block as the first.
fn run_of(ordinals: Range<u64>, slot: TopicSlot, log: &Log) -> TailRun {
    let most = u32::try_from(ordinals.end - ordinals.start).unwrap_or(u32::MAX);
    let run = log.tail_run(slot, ordinals.start, most);
    run.expect("taken entries are reconciled and not trimmed")
}

impl Subscription {
    /// Applies the takes and acks that [`super::LeaseState::observe`] has read, as if passes had
    /// delivered the entries and the acks had arrived one by one. Returns `false` if the leases
    /// have ended.
    ///
    /// The log must have counted its appends in between, so that it knows every taken entry. Takes
    /// are applied before acks, because only a held entry can be acked.
    pub(crate) fn reconcile_leases(&mut self, cx: &mut Ctx) -> bool {
        let Some(leases) = &mut self.lease_state.open else {
            return false;
        };
        // The methods below borrow the whole subscription, so the list is moved out meanwhile.
        let mut each = std::mem::take(&mut leases.each);
        let can_hold = |it: &Lessee| cx.consumers[it.port].can_hold_lease();
        let was_free = !self.backpressure.blocked() && each.iter().all(can_hold);
        let taken_before = sum_taken(&each);
        if each[0].is_filtered() || matches!(self.selector, Selector::KeyShared(_)) {
            // A cursor with a filter has also passed the entries of other consumers, and Key_Shared
            // tracks the holder of each key. Either way the entries have to be examined one by one.
            // Those that are already acked can skip most of that work, so they are removed first.
            each.iter_mut().for_each(|it| self.finish_acked(it, cx));
            each.iter_mut().for_each(|it| self.hold_own(it, cx));
        } else {
            // A sole consumer has taken everything before its cursor.
            let taken = each[0].reconciled..each[0].observed;
            self.hold_all(&mut each[0], cx);
            if let Some(tick_ns) = self.pools.lessee().and_then(|it| it.on_taken(taken, cx)) {
                self.wakeup
                    .advance_timer(self.info.id, tick_ns, &mut cx.scheduler);
            }
        }
        let taken = sum_taken(&each).zip(taken_before, u64::wrapping_sub);
        let taken_ns = each.iter().map(|it| it.lease.taken_ns()).fold(0, u64::max);
        let front = each.iter().map(|it| it.reconciled).fold(0, u64::max);
        self.cursor.next_unread(front);
        for lessee in &mut each {
            let port = lessee.port;
            // An ack ends a latency sample, so the consumer's samples are adopted before its acks.
            self.samples.adopt(port, lessee.reconciled, &self.info, cx);
            self.apply_counted_acks(port, std::mem::take(&mut lessee.acked), cx);
            self.apply_ack_ranges(port, &mut lessee.more_acked, cx);
        }
        if cx.sampler.slowest.is_some() && self.floor() < cx.log.end(self.slot()) {
            self.samples.plan_look(self.info.id, cx);
        }
        if was_free {
            // Applying all takes before all acks makes the unacked count peak, although the
            // consumer may have acked each entry before it took the next. A cap that was reached
            // stays in force until the count has fallen well below it, so that peak could block a
            // consumer which never was at its cap. Judge the caps by the final count alone.
            let forget = |it: &Lessee| self.backpressure.forget_peak(&mut cx.consumers[it.port]);
            each.iter().for_each(forget);
        }
        let (slot, is_revoked) = (self.slot(), each[0].lease.is_revoked());
        let leases = self.lease_state.open.as_mut().expect("it was above");
        leases.each = each;
        leases.spent.amounts = leases.spent.amounts.zip(taken, u64::wrapping_add);
        leases.spent.by_ns = taken_ns.min(cx.now.mono_ns);
        // Every entry that the front has passed is left behind until its own consumer takes it.
        let passed = front.saturating_sub(leases.front);
        leases.left_behind = leases.left_behind + passed - taken.entries;
        leases.front += passed;
        // Lessees with filters keep blocks from being trimmed until they have passed them, and
        // `u64::MAX` stands for no such block. That ends when the slowest advances or the leases
        // are revoked.
        let kept_from = leases.kept_from;
        leases.update_kept_from(slot, &cx.log);
        if kept_from < leases.kept_from || (is_revoked && kept_from != u64::MAX) {
            // The slowest lessee no longer needs some blocks, which may be fully acked already. No
            // later ack need come to trigger their trim, so join the subscriptions whose topics are
            // trimmed at the end of the turn.
            self.wakeup.queue_acks(self.info.id, &mut cx.scheduler);
        }
        // The shard revokes before it observes, so the cursors that were just applied are final.
        if is_revoked {
            self.end_leases(cx);
        }
        // The takes have added unacked entries without a pass, which normally checks the memory
        // that tracks them. A subscription that is not stored is exempt from that limit while it is
        // leased.
        if self.info.is_stored() {
            self.check_tracking(cx);
        }
        !is_revoked
    }

    /// Accounts for everything before the observed cursor as delivered, a block at a time.
    fn hold_all(&mut self, lessee: &mut Lessee, cx: &mut Ctx) {
        while lessee.reconciled < lessee.observed {
            let run = run_of(lessee.reconciled..lessee.observed, self.slot(), &cx.log);
            let taken = Taken::whole(&run);
            let TailRun {
                block,
                first_slot,
                count,
                ..
            } = run;
            taken.hold(
                &mut self.cursor,
                lessee.reconciled,
                lessee.port,
                &block,
                first_slot,
            );
            lessee.reconciled += u64::from(count);
            self.cursor.read_to(lessee.reconciled);
            self.debit_lease(lessee, &taken, taken.messages, cx);
        }
    }

    /// Accounts for the entries that were both taken and acked since the last reconciliation, and
    /// leaves the other acks in `leased`.
    ///
    /// In a stream those are most entries. An ack shows whose entry it was, and an entry that is never
    /// recorded as held needs no state for its key. So its record does not have to be read at all.
    fn finish_acked(&mut self, lessee: &mut Lessee, cx: &mut Ctx) {
        let ranges = &mut lessee.more_acked;
        ranges.push(std::mem::take(&mut lessee.acked));
        let (mut taken, mut block) = (Taken::default(), None::<(Arc<EntryBuf>, u32, Range<u64>)>);
        // The acks that have to take the ordinary path. Most are of entries before `reconciled`,
        // which are recorded as held. But a consumer can also hold entries from before its lease
        // that lie after its cursor, if it got them while it owned other keys.
        let mut older = Vec::new();
        for range in ranges {
            let mut new = range.start.max(lessee.reconciled).max(self.floor())
                ..range.end.min(lessee.observed);
            if range.end > lessee.observed {
                older.push(range.start.max(lessee.observed)..range.end);
            }
            range.end = range.end.min(lessee.reconciled);
            while !new.is_empty() {
                block.take_if(|(.., ordinals)| !ordinals.contains(&new.start));
                let (block, first_slot, ordinals) = block.get_or_insert_with(|| {
                    let TailRun {
                        block,
                        first_slot,
                        count,
                        ..
                    } = run_of(new.start..lessee.observed, self.slot(), &cx.log);
                    (block, first_slot, new.start..new.start + u64::from(count))
                });
                let slot = *first_slot + (new.start - ordinals.start) as u32;
                let count = new.end.min(ordinals.end) - new.start;
                for entry in block.appended_from(slot, new.start).take(count as usize) {
                    if self.cursor.state(entry.ordinal) != State::Unread {
                        older.push(entry.ordinal..entry.ordinal + 1);
                        continue;
                    }
                    self.cursor.begin_ack(entry.ordinal);
                    self.cursor.finish_ack(entry.ordinal);
                    taken.add(entry.messages, entry.bytes.into());
                    taken.messages += entry.messages;
                }
                new.start += count;
            }
        }
        lessee.more_acked.retain(|range| !range.is_empty());
        lessee.more_acked.append(&mut older);
        if taken.count > 0 {
            self.debit_lease(lessee, &taken, 0, cx);
            cx.consumers[lessee.port].count_ack(cx.now.mono_ns);
            self.stats.count_acked(taken.messages.into());
            self.after_acks(cx);
        }
    }

    /// Accounts for the unread entries before the observed cursor that the consumer's filter selects
    /// as delivered.
    fn hold_own(&mut self, lessee: &mut Lessee, cx: &mut Ctx) {
        let (port, mut taken) = (lessee.port, Taken::default());
        let mut judge = Judge::new(Unlimited).with_filter(&lessee.lease.rules().filter);
        // A consumer that is behind may have skipped entries that others have acked, and that are gone.
        let mut next = lessee.reconciled.max(self.floor());
        while next < lessee.observed {
            let TailRun {
                block,
                first_slot,
                count,
                ..
            } = run_of(next..lessee.observed, self.slot(), &cx.log);
            for entry in block.appended_from(first_slot, next).take(count as usize) {
                if self.cursor.state(entry.ordinal) == State::Unread
                    && judge.judge(&entry) == Judgement::Take
                {
                    taken.add(entry.messages, entry.bytes.into());
                    taken.messages += entry.messages;
                    (self.cursor).hold(entry.ordinal, port, std::iter::once(entry.messages));
                    if let Selector::KeyShared(order) = &mut self.selector {
                        let hash = routing_hash(entry.key_hash(), entry.ordinal);
                        order.hold(hash, port.0, entry.messages.into());
                    }
                }
            }
            next += u64::from(count);
        }
        lessee.reconciled = lessee.observed;
        if taken.count > 0 {
            self.debit_lease(lessee, &taken, taken.messages, cx);
        }
    }

    /// Charges taken entries like a delivery of a pass, of which `unacked` messages are still held.
    fn debit_lease(&mut self, lessee: &mut Lessee, taken: &Taken, unacked: u32, cx: &mut Ctx) {
        self.debit(
            taken,
            unacked,
            &mut cx.consumers[lessee.port],
            cx.now.mono_ns,
        );
        cx.metrics.count_taken(taken.count, taken.messages);
        lessee.taken.entries += u64::from(taken.count);
        lessee.taken.messages += u64::from(taken.messages);
        lessee.taken.bytes += taken.bytes;
    }

    /// Returns to passes after the last reconciliation of revoked leases.
    ///
    /// Consumers with filters advance at their own pace, so the slower ones leave unread entries
    /// before the front. Passes have to give those to the same consumers, or a consumer that is
    /// further ahead would receive them out of order.
    #[inline(never)]
    fn end_leases(&mut self, cx: &mut Ctx) {
        let leases = self.lease_state.open.take().expect("it is leased");
        if self.rate.is_limited() {
            release_tokens(self.info.id, leases.spent, cx);
        }
        if let Some(pool) = self.pools.lessee() {
            pool.end_lease(cx);
        }
        // Delay the next grant if these leases did not pay for themselves.
        if !leases.each[0].lease.rules().is_plain() || !self.pools.is_empty() {
            let taken = sum_taken(&leases.each).entries;
            self.lease_state.back_off(
                taken.saturating_sub(LEFT_BEHIND_COST * leases.left_behind),
                cx.now.mono_ns.saturating_sub(leases.granted_ns),
            );
        }
        if !self.pools.is_empty() && leases.each[0].need == Need::Pass {
            // The workers have met a batch or a burst, and more are likely to follow.
            self.lease_state.passes_left = BACKOFF_MAX;
        }
        let turn_of = |it: &Lessee| match it.lease.rules().filter {
            Filter::Turn { turn, .. } => Some((turn, it.port)),
            Filter::All | Filter::Hashes(_) => None,
        };
        let mut turns = Vec::from_iter(leases.each.iter().filter_map(turn_of));
        turns.sort_unstable_by_key(|&(turn, _)| turn);
        let turns = Vec::from_iter(turns.into_iter().map(|(_, port)| port));
        // The round robin continues with the consumer whose turn the entry at the front was.
        if let (Selector::Shared(rotation), false) = (&mut self.selector, turns.is_empty()) {
            rotation.resume_with(turns[(leases.front % turns.len() as u64) as usize].0);
        }
        let ordinals = self.cursor.first_unread()..leases.front;
        self.lease_state.left =
            (!ordinals.is_empty()).then(|| Box::new(LeftBehind { ordinals, turns }));
        self.samples.add_untaken(&self.cursor, self.slot(), cx);
        self.schedule(cx);
    }
}
