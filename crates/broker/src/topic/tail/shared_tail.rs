//! The shared tail of a topic: opening, reconciling, read leases and closing.
//!
//! While the tail is open, producers append to it and leased consumers take from it without the
//! shard. The topic's own state then lags behind. *Reconciling* reads what those threads have done
//! and counts it, after which the topic is as publishes and passes would have left it. Whatever the
//! tail cannot express closes it first.
//!
//! A topic gets a [`Tail`] when the first producer of the library attaches or, if that needs a
//! [watermark](super::watermarked), when it is first busy. It starts closed. A move,
//! a policy change, the close of its last producer, a refusal, a lack of memory or an entry that the tail
//! cannot take closes it. [`TailState`] decides when it opens and goes dormant, and this file carries that
//! out on the log and the subscriptions.
//!
//! # Between turns
//!
//! A turn that opens or reconciles the tail, or runs a pass over it, ends with a *renewal*
//! ([`Topic::renew_tail`]). That refills the spare blocks, grants or widens leases, and chooses how
//! the shard learns of the next append:
//!
//! | Mode | When | How |
//! |---|---|---|
//! | unwatched | The append needs no pass | By the next sweep, refill or notice of a lessee |
//! | watched | It may need one, or the tail is dormant | By its bit in the first empty cell |
//! | polled | It may need one, and the shard never sleeps | By reading that cell as it spins |

use std::sync::Arc;

use pelton_storage::{
    Durability, Encoding, IdHash, Ids, LEASES_MAX, Log, NewEntry, Opening, PlainEntry, Position,
    Reconciled, Refused, SHARED_BODY_BYTES_MAX, SharedTail, TailSize, TailView, payload_offset,
};

use super::slot::{Tail, TailSlot};
use super::state::{Needs, Retry};
use super::watermarked::closing_ns;
use crate::api::{ReceiveFallback, SEND_FALLBACK_COUNTERS, SendFallback, producer_number};
use crate::context::Ctx;
use crate::ids::SubId;
use crate::scheduler::Timer;
use crate::subscription::{Subscriptions, TokenSource};
use crate::topic::Topic;
use crate::topic::publishing::appends::Added;

/// How often one turn tries to renew a tail.
const RENEWAL_ROUNDS_MAX: u32 = 3;

impl Topic {
    /// Returns the tail to which a producer of the library may append, if that stores an entry at once.
    pub(crate) fn share_tail(&mut self, log: &Log) -> Option<Arc<SharedTail>> {
        self.has_library_producer = true;
        self.can_have_tail(log).then(|| {
            let tail = (self.tail).get_or_insert_with(|| Tail::new(SharedTail::default()));
            Arc::clone(tail.shared())
        })
    }

    /// Returns whether it can have a tail without a watermark.
    pub(super) fn can_have_tail(&self, log: &Log) -> bool {
        let is_mapped = self.info.durability == Durability::Written
            && log.maps_tails()
            && !self.tail.has_watermark();
        self.info.durability == Durability::Memory || is_mapped
    }

    /// Prepares the tail for a new producer with this `name`.
    pub(crate) fn before_attach(&mut self, name: &str, subs: &mut Subscriptions, cx: &mut Ctx) {
        // The credit of a producer for its sequence ids holds only while no other has its name.
        if self.policy.deduplication_enabled && self.names.is_open(producer_number(name)) {
            self.close_tail(subs, cx);
        }
    }

    /// Frees the blocks of a topic that has no producer left, unless they are its reserve.
    pub(crate) fn after_last_detach(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        if self.has_open_tail() && !self.has_reserve(&cx.log) {
            let needs = Needs::least(self.info.slot, &cx.log);
            self.close_tail_for(SendFallback::Pending, subs, cx);
            if let Some(tail) = &mut self.tail {
                tail.state.set_vacated(needs);
            }
        }
    }

    #[inline(always)]
    pub(crate) fn has_open_tail(&self) -> bool {
        self.tail.opened().is_some()
    }

    #[inline(always)]
    pub(crate) fn has_unreconciled_appends(&self, cx: &Ctx) -> bool {
        cx.log.has_unreconciled_appends(self.info.slot)
    }

    /// Returns why sends go through the shard, or `None` if they do not.
    pub(super) fn send_fallback(&self, cx: &Ctx) -> Option<SendFallback> {
        let Some(tail) = &self.tail else {
            return Some(SendFallback::Durability);
        };
        match tail.state.opened() {
            Some(_) => tail.state.fallback(),
            None if cx.scheduler.tails.is_disabled() => Some(SendFallback::Disabled),
            None if self.tail.has_watermark() => Some(SendFallback::Durability),
            None => self.credit(false, cx).err().or(tail.state.fallback()),
        }
    }

    /// Records why an entry has come through the shard although the tail is open, for the statistics.
    pub(in crate::topic) fn set_detour(&mut self, cause: Option<SendFallback>) {
        if let Some(open) = self.tail.opened_mut() {
            open.detour = cause;
        }
    }

    /// Appends an entry that came through a producer's ring to the open tail. Returns `None` if the
    /// tail is closed, or had to be closed because it cannot take the entry.
    ///
    /// While the tail is open, its cells decide the order of the topic. So the shard has to append
    /// like any other producer, or else close the tail before it appends to the log. That holds for the mark of
    /// an `id` too. If another producer has one for the same id, closing the tail decides whether that is stored.
    ///
    /// # Errors
    /// Returns `NoMemory` if the entry has to wait for the block that the next write makes room for.
    pub(in crate::topic) fn append_to_tail(
        &mut self,
        (new, id): (&NewEntry<'_>, Option<&IdHash>),
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Result<Option<Position>, Refused> {
        let Some(TailView {
            opening, credit, ..
        }) = cx.log.tail_view(self.info.slot)
        else {
            return Ok(None);
        };
        // A memory topic need not store an id, so without credit the shard can remember that beside the tail.
        let (marked_id, unmarked_id) = match credit.id_window != 0 || self.is_stored() {
            true => (id.copied(), None),
            false => (None, id.copied()),
        };
        let entry = PlainEntry {
            bytes: new.body.len(),
            payload_offset: payload_offset(new.body),
            messages: new.messages,
            key_hash: new.key_hash,
            producer: new.producer,
            sequence: new.sequence,
            publish_ms: new.publish_ms,
            arrived_ns: new.arrived_ns,
            appended_ns: cx.now.mono_ns,
            deadline_ms: new.deadline_ms,
            // The shard has already checked the ids for duplicates, so it gives itself credit.
            ids: new.is_numbered.then_some(Ids {
                highest: new.sequence,
                credit: opening,
            }),
            id: marked_id,
        };
        let (mut position, mut cause) = (None, SendFallback::Entry);
        let mut has_refilled = false;
        while is_plain(new) {
            position = self.try_append(&entry, new.body, cx);
            if position.is_some() || std::mem::replace(&mut has_refilled, true) {
                break;
            }
            // Producers often fall back to their ring because the spare blocks have run out.
            // Replace those and try once more, before giving up on the tail.
            self.reconcile_appends(subs, cx);
            cause = self.refill_tail(subs, cx).err().unwrap_or(cause);
        }
        if position.is_none() {
            let lacks_block = (self.tail.as_mut()).is_some_and(|it| it.appender.take_lacks_block());
            if lacks_block && self.tail.await_room(&self.info, cx) {
                return Err(Refused::NoMemory);
            }
            self.close_tail_for(cause, subs, cx);
        }
        if let Some((id, position)) = unmarked_id.zip(position) {
            (cx.log).remember_id(self.info.slot, id, position, new.publish_ms);
            self.apply_id_window(cx);
            self.set_detour(Some(SendFallback::Entry));
        }
        Ok(position)
    }

    #[inline(always)]
    fn try_append(&mut self, entry: &PlainEntry, body: &[u8], cx: &mut Ctx) -> Option<Position> {
        let tail = self.tail.as_mut()?;
        let position = tail.appender.append(entry, |to| to.copy_from_slice(body));
        // A worker is done with a short job before the next is appended, and would have to be woken for each. So the
        // later entries of a burst share one wake-up, when the tail is reconciled in this turn.
        if position.is_none() || tail.state.opened().is_some_and(|it| it.own.entries == 0) {
            tail.wake_readers();
        }
        let own = &mut position.and(tail.state.opened_mut())?.own;
        own.entries += 1;
        own.messages += u64::from(entry.messages);
        own.bytes += body.len() as u64;
        (cx.scheduler.published).push(self.info.id, &mut self.entries.wake_queued);
        position
    }

    /// Offers spare blocks. Fails if the memory or the backlog quota has no room for one.
    fn refill_tail(&mut self, subs: &Subscriptions, cx: &mut Ctx) -> Result<(), SendFallback> {
        let room_bytes = self.quota_room(subs, cx);
        match (cx.log).refill_tail(self.info.slot, room_bytes, cx.now.mono_ns) {
            true => Ok(()),
            false => Err(why_no_blocks(room_bytes)),
        }
    }

    /// Closes the tail for an entry that it cannot take, and keeps it closed for a while.
    pub(in crate::topic) fn bypass_tail(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.close_tail_for(SendFallback::Entry, subs, cx);
        if let Some(tail) = &mut self.tail {
            tail.state.on_other_entry();
        }
    }

    /// Brings the state that the checks of a publish read up to date, without closing the tail.
    pub(in crate::topic) fn prepare_checks(
        &mut self,
        id: Option<&IdHash>,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        // The topic does not remember an id without a mark, whatever has been appended.
        let shared = self
            .tail
            .as_ref()
            .map(|it| it.shared())
            .filter(|it| it.marks_ids());
        let is_marked = shared
            .zip(id)
            .is_some_and(|(it, &id)| !it.is_id_unmarked(id));
        match cx.log.tail_view(self.info.slot) {
            // The age of the backlog has to be found again, which needs the acks too.
            Some(tail) if cx.now.wall_ms >= tail.credit.until_ms => {
                self.close_tail_for(SendFallback::Limit, subs, cx)
            }
            Some(tail) if tail.credit.deduplicates || is_marked => self.reconcile_appends(subs, cx),
            _ => {}
        }
    }

    /// Counts a publish that has found the tail closed, and opens that once enough could have used it.
    pub(in crate::topic) fn consider_opening_tail(
        &mut self,
        new: &NewEntry<'_>,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let Some(tail) = &mut self.tail else { return };
        if !is_plain(new) {
            return tail.state.on_other_entry();
        }
        tail.state.on_plain(Needs {
            body_bytes: new.body.len(),
            has_deadlines: new.deadline_ms != 0,
        });
        match self.info.durability {
            Durability::Memory => self.open_tail_if_due(subs, cx),
            _ if self.tail.has_watermark() => {}
            _ => cx.log.prepare_mapped_tail(self.info.slot),
        }
    }

    /// Opens a mapped tail after a write, if enough publishes could have used it and all of them are
    /// written. Otherwise a crash could lose an entry that precedes one with a receipt.
    #[inline(never)]
    pub(in crate::topic) fn open_mapped_tail_if_due(
        &mut self,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let slot = self.info.slot;
        // Without a producer the topic may be about to be deleted, with its tail closed for that.
        if self.access.attached() > 0
            && !self.tail.has_watermark()
            && cx.log.ready_end(slot) == cx.log.end(slot)
        {
            self.open_tail_if_due(subs, cx);
        }
    }

    pub(super) fn open_tail_if_due(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        if let Some(needs) = self.tail.as_mut().and_then(|it| it.state.take_due()) {
            // While the tail is open, every reconciled entry has its subscriptions scheduled.
            self.schedule_subs(subs, cx);
            self.open_tail(needs, subs, cx);
        }
    }

    /// Opens a closed tail that need not wait for a publish.
    pub(crate) fn resume_tail(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        let has_reserve = self.has_reserve(&cx.log);
        // Without a producer the topic may be about to be deleted, with its tail closed for that.
        let may_resume = self.access.attached() > 0 && !self.tail.has_watermark();
        let tail = self.tail.as_mut().filter(|_| may_resume);
        if let Some(needs) = tail.and_then(|it| it.state.take_resumable(has_reserve))
            && cx.log.has_ledger(self.info.slot)
        {
            self.schedule_subs(subs, cx);
            self.open_tail(needs, subs, cx);
        }
    }

    /// Opens the tail, after closing it if it is open. Its credit and the size of its blocks last for an opening.
    ///
    /// If deadlines are among the `needs`, the topic must have had an entry with one.
    pub(super) fn open_tail(&mut self, needs: Needs, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.close_tail_for(SendFallback::Pending, subs, cx);
        debug_assert!(self.expiry.is_some() || !needs.has_deadlines);
        let Ok(credit) = self.credit(needs.has_deadlines, cx) else {
            return;
        };
        let opening = Opening {
            body_bytes: needs.body_bytes,
            credit,
            room_bytes: self.quota_room(subs, cx),
        };
        let Some(tail) = &mut self.tail else { return };
        let (slot, shared) = (self.info.slot, tail.appender.tail());
        let is_wanted = Arc::strong_count(shared) > 1 && !cx.scheduler.tails.is_disabled();
        if !is_wanted || !cx.log.open_tail(slot, shared, opening, cx.now.mono_ns) {
            let retry = match self.info.durability {
                Durability::Memory => Retry::AfterLongestBackoff,
                // A durable topic usually lacks only a spare segment, which is soon there.
                _ => Retry::AfterNextPublish,
            };
            let cause = is_wanted.then(|| why_no_blocks(opening.room_bytes));
            return tail.state.on_not_opened(needs, retry, cause);
        }
        tail.state.open(cx.log.end(slot), cx.now.mono_ns);
        cx.scheduler.tails.open.insert(self.info.id);
        if tail.shared().has_watermark() {
            cx.scheduler.tails.watermarked.insert(self.info.id);
        }
        self.set_tail_awake(cx);
        self.queue_renewal(cx);
    }

    /// Includes an open tail in the next sweep.
    pub(crate) fn set_tail_awake(&mut self, cx: &mut Ctx) {
        let Some(tail) = &mut self.tail else { return };
        tail.state.set_dormant(false);
        if tail.state.opened().is_some() && !std::mem::replace(&mut tail.is_listed, true) {
            cx.scheduler.list_tail(self.info.id, cx.now.mono_ns);
        }
    }

    /// Has [`Topic::renew_tail`] called at the end of the turn.
    pub(crate) fn queue_renewal(&mut self, cx: &mut Ctx) {
        if let Some(tail) = &mut self.tail {
            (cx.scheduler.tails.to_renew).push(self.info.id, &mut tail.renewal_queued);
        }
    }

    /// Counts the appends, takes and acks that have bypassed the shard, and ends revoked leases.
    pub(crate) fn reconcile_tail(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.reconcile(false, subs, cx);
    }

    /// Like [`Topic::reconcile_tail`], for the appends alone. The end of the turn does the rest.
    pub(in crate::topic) fn reconcile_appends(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        if self.has_unreconciled_appends(cx) {
            let first = cx.log.end(self.info.slot);
            let reconciled = cx.log.reconcile_tail(self.info.slot);
            self.on_reconciled(first, reconciled, subs, cx);
            (cx.scheduler.published).push(self.info.id, &mut self.entries.wake_queued);
        }
    }

    /// Reconciles the tail, and ends its leases if a lessee has not taken all reconciled entries.
    /// The caller can then deliver or remove any of those without racing a consumer.
    pub(crate) fn reclaim_untaken(
        &mut self,
        cause: ReceiveFallback,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        self.reconcile_tail(subs, cx);
        let end = cx.log.end(self.info.slot);
        if self
            .tail
            .leased()
            .iter()
            .any(|&id| !subs[id].has_read_all(end))
        {
            self.reclaim_all(cause, subs, cx);
        }
    }

    /// Like [`Topic::reclaim_untaken`], unless the lessees have taken all written entries.
    pub(crate) fn reclaim_written(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        let end = cx.log.written_end(self.info.slot);
        if self
            .tail
            .leased()
            .iter()
            .any(|&id| !subs[id].has_read_all(end))
        {
            self.reclaim_untaken(ReceiveFallback::Order, subs, cx);
        }
    }

    /// Reconciles the tail and ends its leases.
    pub(crate) fn reclaim_all(
        &mut self,
        cause: ReceiveFallback,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        self.revoke_leases(cause, subs, cx);
        self.reconcile_tail(subs, cx);
    }

    /// Closes the tail for a request.
    pub(crate) fn close_tail(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.close_tail_for(SendFallback::Request, subs, cx);
    }

    /// Revokes the leases and ends direct appends. Later entries come through the rings.
    pub(crate) fn close_tail_for(
        &mut self,
        cause: SendFallback,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        if !self.has_open_tail() {
            return;
        }
        (cx.metrics).count_fallback(&SEND_FALLBACK_COUNTERS, cause);
        // Once the request is executed, it is no reason for the tail to stay closed.
        let cause = match cause {
            SendFallback::Request => SendFallback::Pending,
            other => other,
        };
        self.revoke_leases(ReceiveFallback::Sends, subs, cx);
        self.reconcile(true, subs, cx);
        let Some(tail) = &mut self.tail else { return };
        (tail.state).close(cx.log.end(self.info.slot), cx.now.mono_ns, cause);
        tail.appender.leave();
        cx.scheduler.tails.open.remove(&self.info.id);
        cx.scheduler.tails.watermarked.remove(&self.info.id);
        cx.scheduler.tails.polled.retain(|&id| id != self.info.id);
        self.schedule_trim(cx);
    }

    /// Takes the tail out of the scheduler, for a topic that leaves it.
    pub(in crate::topic) fn unschedule_tail(&mut self, cx: &mut Ctx) {
        if let Some(tail) = &mut self.tail {
            (tail.renewal_queued, tail.is_listed, tail.awaits_room) = (false, false, false);
            // The topic is stored whole, and has other ordinals in the next log.
            tail.unstored = None;
            (tail.bursts.iter_mut()).for_each(|it| it.cancel(self.info.id, cx));
            (cx.scheduler.timers).cancel(Timer::ShrinkTail(self.info.id), &mut tail.shrink_at);
        }
    }

    /// The leases end when the tail is next reconciled.
    fn revoke_leases(&self, cause: ReceiveFallback, subs: &mut Subscriptions, cx: &mut Ctx) {
        (self.tail.leased().iter()).for_each(|&id| subs[id].leases_mut().revoke(cause, cx));
    }

    /// Brings the topic up to date with the appends, takes and acks that have bypassed the shard.
    /// With `closes`, it seals the blocks before it reads the appends, so that none can follow.
    ///
    /// Producers and consumers keep running meanwhile, so there is no consistent snapshot to read.
    /// But an entry is always appended, then taken, then acked. Reading in the opposite order
    /// therefore gives a state that makes sense: every ack that we have read belongs to a take that
    /// we read afterwards, and every take to an append. Had we read the appends first, a consumer
    /// could have taken and acked an entry that the log does not know. The three are then applied
    /// in their natural order. What happens after a read is left for the next call.
    fn reconcile(&mut self, closes: bool, subs: &mut Subscriptions, cx: &mut Ctx) {
        let Some(tail) = &mut self.tail else { return };
        tail.wake_readers();
        let Some(open) = tail.state.opened_mut() else {
            return;
        };
        let mut has_moved = false;
        // Read the acks and then the takes, without applying them.
        (open.leased.iter()).for_each(|&id| has_moved |= subs[id].leases_mut().observe(cx));
        // Read the appends, and add them to the log.
        let first = cx.log.end(self.info.slot);
        let reconciled = match closes {
            true => cx.log.close_tail(self.info.slot),
            false => cx.log.reconcile_tail(self.info.slot),
        };
        // Apply the takes and then the acks. Subscriptions with revoked leases return to passes.
        open.leased.retain(|&id| subs[id].reconcile_leases(cx));
        // The blocks of a durable topic can be reused or evicted once their entries are written,
        // except for those that lessees still have to read.
        if self.info.durability != Durability::Memory {
            let leased = open
                .leased
                .iter()
                .map(|&id| subs[id].leases().first_leased());
            let unacked = self.subs.iter().map(|&id| subs[id].floor());
            let (leased, unacked) = (
                leased.fold(u64::MAX, u64::min),
                unacked.fold(u64::MAX, u64::min),
            );
            (cx.log.stored_tails()).keep_blocks(self.info.slot, leased, unacked);
        }
        if has_moved {
            self.mark_active(cx);
            if self.tail.has_watermark() {
                self.tail.expect_fold(cx);
            }
        }
        self.on_reconciled(first, reconciled, subs, cx);
        self.queue_renewal(cx);
    }

    /// Accounts for what the log has found in the tail. The `new` entries start at the ordinal `first`.
    #[inline(always)]
    fn on_reconciled(
        &mut self,
        first: u64,
        new: Reconciled,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        self.count_appends(first, new, subs, cx);
        if new.has_spooled {
            self.on_spooled(subs, cx);
        }
    }

    fn count_appends(
        &mut self,
        first: u64,
        new: Reconciled,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let has_watermark = self.tail.has_watermark();
        let Some(open) = self.tail.opened_mut().filter(|_| new.entries > 0) else {
            return;
        };
        open.appended_ns = cx.now.mono_ns;
        // A tail with a watermark is reconciled after each entry from a ring, and a row of those counts once.
        let continues_row = has_watermark
            && std::mem::replace(&mut open.is_in_row, new.entries <= open.own.entries);
        if open.own.entries > 0 && !continues_row {
            let cause = open
                .detour
                .map_or(SendFallback::Blocks, |_| SendFallback::Entry);
            (cx.metrics).count_fallback(&SEND_FALLBACK_COUNTERS, cause);
        }
        // If the shard has not appended all of them itself, a producer is appending directly again.
        open.detour = open.detour.filter(|_| new.entries <= open.own.entries);
        let own = std::mem::take(&mut open.own);
        (cx.metrics).count_appended(new, own);
        if let Some(tail) = (self.tail.as_mut()).filter(|it| it.shared().has_watermark()) {
            let ready = cx.log.ready_end(self.info.slot);
            tail.unstored.get_or_insert_default().add(
                new.entries - own.entries,
                first + new.entries,
                ready,
            );
        }
        self.on_added(first, Added::Reconciled(&new), subs, cx);
        self.set_tail_awake(cx);
    }

    /// Returns whether a lease replaces a subscription's pass. If not, it has no lease afterwards.
    #[inline(never)]
    pub(crate) fn lease_for_pass(
        &mut self,
        id: SubId,
        may_grant: bool,
        tokens: &mut impl TokenSource,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> bool {
        self.queue_renewal(cx);
        if !subs[id].is_leased() {
            let is_granted = may_grant && self.grant_leases(id, tokens, subs, cx);
            subs[id].leases_mut().count_pass();
            return is_granted;
        }
        if let Err(cause) = subs[id].lessees(cx) {
            subs[id].leases_mut().revoke(cause, cx);
            self.reconcile_tail(subs, cx);
        }
        subs[id].is_leased()
    }

    /// Grants leases on a subscription, if it can have them. Returns whether it did.
    fn grant_leases(
        &mut self,
        id: SubId,
        tokens: &mut impl TokenSource,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> bool {
        // Once all leases are taken, every pass and renewal would examine the other subscriptions
        // in vain. An interrupted one is still tried, since that ends its right to a new lease.
        let may_grant = self.tail.leased().len() < LEASES_MAX || subs[id].leases().is_interrupted();
        let open = self.tail.opened_mut().filter(|_| may_grant);
        let Some(open) = open.filter(|_| subs[id].grant_leases(tokens, cx)) else {
            return false;
        };
        open.leased.push(id);
        if !subs[id].has_read_all(cx.log.ready_end(self.info.slot)) {
            self.set_tail_awake(cx);
        }
        true
    }

    /// Prepares the tail for the time between turns: offers blocks, updates the leases, and asks to
    /// be told of the next append if a pass would deliver it.
    ///
    /// Producers and consumers do not pause for this. If they have done something that the shard
    /// would otherwise sleep through, the tail is reconciled and the renewal starts again.
    pub(crate) fn renew_tail(
        &mut self,
        tokens: &mut impl TokenSource,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        if !self.has_open_tail() {
            self.resume_tail(subs, cx);
        } else if self.expiry.is_some() || self.ids.is_used() {
            self.update_credit(subs, cx);
        }
        let mut rounds = 1..=RENEWAL_ROUNDS_MAX;
        while self.has_open_tail() {
            // A topic without subscriptions needs no limit on the rounds. Its tail is watched only
            // while it is dormant or has nothing to write, and reconciling an append ends that.
            if let (None, Some(&sub)) = (rounds.next(), self.subs.first()) {
                // A fast producer can append between each reconciliation and the next attempt to
                // watch the tail, which would hold the shard here. A queued pass makes the next turn
                // follow at once and renew the tail again, after requests and other topics.
                subs[sub].schedule(cx);
                break;
            } else if let Err(cause) = self.refill_tail(subs, cx)
                && !self.tail.await_room(&self.info, cx)
            {
                // There is no memory or quota for a spare block. Entries go through the rings,
                // where the shard can hold or refuse each one.
                self.close_tail_for(cause, subs, cx);
            } else if self.is_stored() && cx.log.watermarks().has_lagging_lessee(self.info.slot) {
                self.reclaim_all(ReceiveFallback::Order, subs, cx);
            } else if self.try_renew(tokens, subs, cx) {
                break;
            } else {
                self.reconcile_tail(subs, cx);
            }
        }
        // Each reconciliation above has asked for another renewal. The flag stays set until here,
        // or else the topic would be queued again in this turn, and escape the limit on the rounds.
        if let Some(tail) = &mut self.tail {
            tail.renewal_queued = false;
        }
    }

    /// Updates the leases, and makes sure that the shard learns of the next append if it has to.
    /// Returns `false` if the tail has to be reconciled first, after which the caller tries again.
    ///
    /// The shard may sleep after this turn, and appends do not wake it unless it asks for that.
    /// Asking costs the producer a notification, so the loop finds out whether anything depends on
    /// the shard seeing the next append (`must_watch`). It also finds out whether something is
    /// already waiting to be applied (`is_reconciled` is false).
    fn try_renew(
        &mut self,
        tokens: &mut impl TokenSource,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> bool {
        let is_dormant = self.tail.as_ref().is_some_and(|it| it.state.is_dormant());
        let (slot, has_watermark) = (self.info.slot, self.tail.has_watermark());
        let end = cx.log.ready_end(slot);
        // The completion of a write reconciles the tail. Until then, no append or ack can be stored.
        // The same holds for the flush or the timer that ends a burst.
        let is_writing = has_watermark
            && (cx.log.watermarks().is_writing(slot)
                || (self.tail.as_mut()).is_some_and(|it| it.is_in_burst(&self.info, cx)));
        // The next commit lingers for the senders that this turn wakes, but their appends do not notify the shard. Unless
        // the next turn looks, threads in `store` split into two groups, each of which waits for the other's commit too.
        if is_writing
            && self.info.durability == Durability::Synced
            && cx.scheduler.tails.may_linger
            && cx.log.watermarks().have_advanced()
        {
            (cx.scheduler.published).push(self.info.id, &mut self.entries.wake_queued);
        }
        // A dormant tail has no sweeps, so nothing else would ever find its next append. On a tail with
        // a watermark, that append and the next ack need a write, which must not wait for a sweep.
        // A fold comes soon enough for the acks, and for the entries that senders write themselves.
        let needs_notice = (is_dormant || (has_watermark && !is_writing))
            && !self.tail.opened().is_some_and(|it| it.expects_fold);
        let (mut must_watch, mut is_reconciled) = (needs_notice, true);
        for index in 0..self.subs.len() {
            let id = self.subs[index];
            if subs[id].leases().is_interrupted() && !subs[id].is_scheduled() {
                self.grant_leases(id, tokens, subs, cx);
            }
            let sub = &subs[id];
            // Its consumers have everything so far, and would get the next entry from a pass. A
            // subscription that is behind waits for something else, such as permits, and an append
            // changes nothing for it.
            let awaits_append =
                !sub.is_leased() && !sub.ports().is_empty() && sub.has_read_all(end);
            // Leases would let them take that entry themselves. If a pass is queued, the grant is
            // left to it. Until they have leases, only a pass can deliver the entry, so the shard
            // has to see the append.
            if awaits_append && (sub.is_scheduled() || !self.grant_leases(id, tokens, subs, cx)) {
                must_watch = true;
            }
            let sub = &mut subs[id];
            // Shared consumers of a lower priority get what the lessees have no permits for. Only
            // the shard can notice such an entry while the lessees are busy.
            must_watch |= sub.has_lower_levels();
            if sub.is_leased() && !sub.renew_terms(tokens, cx) {
                // The subscription needs passes again. Revoking only stops the takes. Reconciling
                // counts the last of them and schedules the pass.
                let cause = sub.lessees(cx).err().unwrap_or(ReceiveFallback::Limit);
                sub.leases_mut().revoke(cause, cx);
                is_reconciled = false;
            } else if sub.set_quiet_acks(!needs_notice, cx) {
                // Acks have to notify the shard from now on, but some were counted without notice
                // since we last looked. Nobody would report those.
                is_reconciled = false;
            }
        }
        let tails = &mut cx.scheduler.tails;
        if is_dormant {
            // The shard polls only a few tails. Leave the place to one that is in use.
            tails.polled.retain(|&id| id != self.info.id);
        }
        // Polling is preferred, because it costs producers nothing. Otherwise `watch_tail` sets the
        // shard's bit in the first empty cell. That fails if a producer has filled the cell since
        // the last reconciliation, and then that entry has to be counted first.
        let mut is_polled = || !is_dormant && tails.poll(self.info.id);
        if !has_watermark {
            return is_reconciled && (!must_watch || is_polled() || cx.log.watch_tail(slot));
        }
        is_reconciled
            && cx.log.spooling().set_needs_notice(slot, must_watch)
            && (is_writing
                || is_polled()
                || match must_watch {
                    true => cx.log.watch_tail(slot),
                    false => cx.log.spooling().watch_not_undertaken(slot),
                })
    }

    /// The periodic check of a tail that is not dormant. Returns whether it needs another.
    pub(crate) fn sweep_tail(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) -> bool {
        self.reconcile_tail(subs, cx);
        let (slot, mut has_stalled) = (self.info.slot, false);
        for &id in self.tail.leased() {
            // The lessee has left entries waiting for a whole interval. Passes take over: they fill
            // the consumer's window, and record what it then waits for.
            if subs[id].leases_mut().is_stalled(slot, cx) {
                subs[id].leases_mut().revoke(ReceiveFallback::Stalled, cx);
                has_stalled = true;
            }
        }
        if has_stalled {
            self.reconcile_tail(subs, cx);
        }
        let size = cx.log.tail_size(slot, cx.now.mono_ns);
        let mut look_ns = closing_ns(&self.tail, size, cx);
        if look_ns <= cx.now.mono_ns {
            self.close_tail_for(SendFallback::Pending, subs, cx);
        } else if size == TailSize::Oversized {
            // The blocks of an opening never shrink, so a tail that has slowed down is opened anew.
            self.open_tail(Needs::least(slot, &cx.log), subs, cx);
        }
        let may_stall = self
            .tail
            .leased()
            .iter()
            .any(|&id| subs[id].leases().may_stall());
        let is_busy = size == TailSize::Grown || may_stall;
        let Some(tail) = &mut self.tail else {
            return false;
        };
        if let TailSize::Resting(until_ns) = size {
            look_ns = look_ns.min(until_ns);
        }
        if look_ns != u64::MAX && tail.state.opened().is_some() {
            let timer = Timer::ShrinkTail(self.info.id);
            (cx.scheduler.timers).set(timer, &mut tail.shrink_at, look_ns);
        }
        tail.state.set_dormant(!is_busy);
        tail.is_listed = is_busy && tail.state.opened().is_some();
        tail.is_listed
    }
}

/// Returns why a tail has no blocks to offer: its quota, if that leaves room for few.
fn why_no_blocks(quota_bytes: u64) -> SendFallback {
    match quota_bytes < 8 * SHARED_BODY_BYTES_MAX as u64 {
        true => SendFallback::Limit,
        false => SendFallback::Memory,
    }
}

fn is_plain(new: &NewEntry<'_>) -> bool {
    new.encoding == Encoding::Native && new.body.len() <= SHARED_BODY_BYTES_MAX
}
