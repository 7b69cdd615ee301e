//! Read leases: consumers take entries from the topic's shared tail without a pass.
//!
//! A subscription grants leases to all the consumers that a pass would choose among, or to none.
//! Each lease has a filter that selects the entries which a pass would have given that consumer, and
//! terms that hold the subscription's limits. While they last, no pass delivers anything.
//!
//! The subscription learns of takes and acks afterwards, when the topic is *reconciled*, and
//! accounts for them as a pass and an ack would have. Only reconciling reads a lessee's ack
//! counter.
//!
//! | file | job |
//! |---|---|
//! | `eligibility` | whether the subscription's present state allows leases, and for whom |
//! | `grant` | the filters and the starting points of new leases |
//! | `terms` | widens the terms, and answers a consumer that has stopped |
//! | `reconcile` | applies takes and acks, and ends revoked leases |

mod eligibility;
mod grant;
mod reconcile;
mod terms;

use std::ops::Range;
use std::sync::Arc;

use pelton_flow::{Amounts, Filter, Halt, Judgement, Need, Spent};
use pelton_storage::{Log, ReadLease, TopicSlot};

use super::Candidate;
use crate::api::{RECEIVE_FALLBACK_COUNTERS, ReceiveFallback};
use crate::context::Ctx;
use crate::ids::{Port, SubId};
use crate::scheduler::{BACKOFF_MAX, next_backoff};
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;
use crate::subscription::members::Members;

/// The rate limits, as far as leases need them.
pub(crate) trait TokenSource {
    /// Debits what a subscription's leases have `spent`, reserves more tokens, and returns what they
    /// may still take. Returns `None` if its limits cannot be leased. The reservation lasts until the
    /// subscription is listed in [`Scheduler::ended_leases`](crate::scheduler::Scheduler).
    fn reserve(&mut self, sub: &Subscription, spent: Spent, cx: &mut Ctx) -> Option<Amounts>;
}

/// A subscription's leases, and what it remembers between them.
#[derive(Debug, Default)]
pub(crate) struct LeaseState {
    open: Option<Box<LeaseGroup>>,
    left: Option<Box<LeftBehind>>,
    /// No entry from this ordinal on has come back from a consumer.
    returned_end: u64,
    /// The passes that must run before the next grant, and how many that was last time. Without
    /// them, leases that keep ending early would be granted again at once.
    passes_left: u16,
    backoff: u16,
    /// Why the last grant failed although the subscription was eligible.
    refusal: Option<ReceiveFallback>,
    /// Whether a request has ended its leases in this turn. Its consumers then get new ones at once, even
    /// if they are behind.
    is_interrupted: bool,
}

/// The entries that slower consumers had not taken when their leases ended, although others had taken
/// later ones. They stay unread, and passes deliver them.
#[derive(Debug)]
struct LeftBehind {
    /// The range in which they lie.
    ordinals: Range<u64>,
    /// The consumer of each turn, if the consumers took turns.
    turns: Vec<Port>,
}

/// The leases that were granted together. They also end together.
#[derive(Debug)]
struct LeaseGroup {
    each: Vec<Lessee>,
    granted_ns: u64,
    /// The takes that the rate limits have not been told of.
    spent: Spent,
    /// The furthest that any consumer has got, and the number of entries before that ordinal whose
    /// own consumer has not taken them yet.
    front: u64,
    left_behind: u64,
    /// The first ordinal that must not be trimmed. See [`LeaseState::kept_from`].
    kept_from: u64,
    /// Whether acks are counted without notice to the shard.
    is_quiet: bool,
}

/// A consumer that has a lease, and what the shard knows of its progress.
#[derive(Debug)]
struct Lessee {
    lease: Arc<ReadLease>,
    port: Port,
    /// The lease's cursor and the sum of its takes, as of the last reconciliation.
    reconciled: u64,
    taken: Amounts,
    /// A snapshot of the consumer's cursor and acks, which reconciling applies.
    observed: u64,
    acked: Range<u64>,
    more_acked: Vec<Range<u64>>,
    /// What the consumer has stopped for, until it has been answered.
    need: Need,
    /// The cursor at the last check for a stall, if an entry was waiting then.
    waiting: Option<u64>,
}

impl Lessee {
    fn is_filtered(&self) -> bool {
        !matches!(self.lease.rules().filter, Filter::All)
    }
}

impl LeaseState {
    /// Returns the first ordinal that the leases need, which can be below the subscription's floor.
    ///
    /// A consumer walks from block to block by their links, which trimming cuts. One with a filter
    /// may not have skipped the entries yet that other consumers have taken and acked.
    #[inline(always)]
    pub(crate) fn kept_from(&self) -> u64 {
        self.open.as_ref().map_or(u64::MAX, |it| it.kept_from)
    }

    /// Returns the consumer whose turn an unread entry was under the last leases, if that can have it.
    ///
    /// The entry had a permit of that consumer, so it was as good as in its window. Another consumer may
    /// have taken later entries already, and would get it out of order.
    #[inline(always)]
    pub(super) fn dealt_to(
        &mut self,
        next: Candidate,
        members: &Members,
        cx: &Ctx,
    ) -> Option<Port> {
        let left = self.left.as_ref().filter(|_| next.state == State::Unread)?;
        if !left.ordinals.contains(&next.ordinal) {
            self.left = None;
            return None;
        }
        let port = left.turns[next.ordinal.checked_rem(left.turns.len() as u64)? as usize];
        (members.ports().contains(&port) && cx.consumers[port].is_eligible()).then_some(port)
    }

    /// Forgets the entries that leases have left behind, for a cursor that moves.
    pub(crate) fn forget_left_behind(&mut self) {
        self.left = None;
    }

    /// Records that a delivered entry has come back.
    pub(crate) fn on_returned(&mut self, ordinal: u64) {
        self.returned_end = self.returned_end.max(ordinal + 1);
    }

    /// Counts a pass over an open tail.
    pub(crate) fn count_pass(&mut self) {
        self.passes_left = self.passes_left.saturating_sub(1);
    }

    /// Delays the next grant after an atomic write has acked an entry, because each such write ends the leases.
    pub(crate) fn on_atomic_write(&mut self) {
        self.passes_left = BACKOFF_MAX;
    }

    /// Delays the next grant, after leases that have served `entries` in `lasted_ns`.
    fn back_off(&mut self, entries: u64, lasted_ns: u64) {
        self.backoff = next_backoff(self.backoff, entries, lasted_ns);
        self.passes_left = self.backoff;
    }

    fn each(&self) -> &[Lessee] {
        self.open.as_ref().map_or(&[], |it| &it.each)
    }

    /// Returns each lessee with its lease, and that lease's cursor as of the last reconciliation.
    #[cfg(debug_assertions)]
    pub(crate) fn cursors(&self) -> impl Iterator<Item = (Port, &ReadLease, u64)> {
        (self.each().iter()).map(|it| (it.port, &*it.lease, it.reconciled))
    }

    /// Returns whether a request has ended the leases in this turn, and no new ones are open.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.is_interrupted && self.open.is_none()
    }

    /// Returns whether the consumer at `port` has a lease.
    #[inline(always)]
    pub(crate) fn is_leased_to(&self, port: Port) -> bool {
        self.each().iter().any(|it| it.port == port)
    }

    /// Stops further takes. The leases end when the topic is next reconciled.
    pub(crate) fn revoke(&mut self, cause: ReceiveFallback, cx: &mut Ctx) {
        if (self.each().first()).is_none_or(|it| it.lease.is_revoked()) {
            return;
        }
        (cx.metrics).count_fallback(&RECEIVE_FALLBACK_COUNTERS, cause);
        self.is_interrupted = cause == ReceiveFallback::Request;
        for lessee in self.each() {
            lessee.lease.revoke();
            cx.consumers[lessee.port].lose_lease(&lessee.lease);
        }
    }

    /// Returns whether a lessee had to move at the last check for a stall, so that it needs another.
    pub(crate) fn may_stall(&self) -> bool {
        self.each().iter().any(|it| it.waiting.is_some())
    }

    /// Returns the first ordinal that a lessee has not got past, as of the last reconciliation.
    pub(crate) fn first_leased(&self) -> u64 {
        (self.each().iter().map(|it| it.reconciled)).fold(u64::MAX, u64::min)
    }

    /// Returns whether a lessee has not moved since the previous call, although it had to: an entry of
    /// its own was waiting, or it was keeping a block from being freed.
    pub(crate) fn is_stalled(&mut self, slot: TopicSlot, cx: &Ctx) -> bool {
        let mut is_stalled = false;
        let Some(leases) = &mut self.open else {
            return false;
        };
        let block_first = cx.log.tail_view(slot).map_or(0, |it| it.block_first);
        for lessee in &mut leases.each {
            let is_due = lessee.reconciled < block_first.min(cx.log.ready_end(slot))
                || lessee.has_untaken(slot, &cx.log);
            let waiting = is_due.then_some(lessee.reconciled);
            is_stalled |= std::mem::replace(&mut lessee.waiting, waiting) == waiting && is_due;
        }
        is_stalled
    }

    /// Reads the acks and then the takes. The appends must be read after both, so that acked entries
    /// are known as taken, and taken ones as appended. Returns whether there are any.
    pub(crate) fn observe(&mut self, cx: &Ctx) -> bool {
        let mut has_moved = false;
        for lessee in self.open.iter_mut().flat_map(|it| &mut it.each) {
            has_moved |= lessee.observe(cx);
        }
        has_moved
    }

    /// Wakes the consumers that had stopped and can go on. Returns `false` if one needs a pass.
    fn answer_needs(&mut self, slot: TopicSlot, cx: &Ctx) -> bool {
        let leases = self.open.as_mut().expect("it is leased");
        for lessee in &mut leases.each {
            let next = match lessee.need {
                Need::Nothing => continue,
                // Find out whether the widened terms get it past the entry that stopped it.
                Need::Terms => lessee.judge_next(slot, &cx.log),
                Need::Pass => return false,
            };
            match (next, &lessee.lease.rules().filter) {
                // At the look-ahead limit of Key_Shared, where a pass would stop too. The need
                // stays, and is examined again when the slower consumers have moved.
                (Some(Judgement::Stop(Halt::End)), Filter::Hashes(_)) => {}
                // The limit really binds. A pass can give the entry to another consumer, overdraw
                // the limit by one entry, or wait for it with a timer.
                (Some(Judgement::Stop(_)), _) => return false,
                _ => {
                    lessee.need = Need::Nothing;
                    lessee.lease.terms().announce(|| lessee.lease.wake());
                }
            }
        }
        true
    }
}

/// Has the rate limits take back the tokens that were reserved for a subscription's leases.
fn release_tokens(id: SubId, spent: Spent, cx: &mut Ctx) {
    cx.scheduler.ended_leases.push((id, spent));
}

impl Subscription {
    #[inline(always)]
    pub(crate) fn is_leased(&self) -> bool {
        self.lease_state.open.is_some()
    }

    /// Returns whether Shared consumers of a lower priority level stand by without a lease. They get
    /// the entries that the lessees have no permits for. A lessee that is busy does not notice those,
    /// so the shard has to watch the appends.
    pub(crate) fn has_lower_levels(&self) -> bool {
        self.is_leased()
            && matches!(self.selector, Selector::Shared(_))
            && self.lease_state.each().len() < self.ports().len()
    }

    /// Returns whether a pass would have nothing to do before the next append.
    pub(crate) fn has_read_all(&self, end: u64) -> bool {
        self.cursor.read() >= end
            || match self.selector.keyed_pool() {
                // Its unread entries wait for their own keys, and the next one may have another.
                Some(pool) => !pool.scan.is_full,
                None => self.cursor.first_unread() >= end,
            }
    }

    /// Queues the entries that leases have left behind with those that come back, when the last
    /// consumer leaves. The next consumer may need them in the order of the topic, and a pass delivers
    /// returned entries before unread ones.
    pub(in crate::subscription) fn replay_left_behind(&mut self, log: &Log) {
        let mut rest = self.lease_state.left.take().map_or(0..0, |it| it.ordinals);
        while let Some(ordinal) =
            (self.cursor.window()).find(rest.clone(), |it| it == State::Unread)
        {
            self.queue_replay(log, ordinal);
            rest.start = ordinal + 1;
        }
    }

    /// Chooses whether acks notify the shard. Returns `true` if some were counted without notice and
    /// must now be collected.
    pub(crate) fn set_quiet_acks(&mut self, may_be_quiet: bool, cx: &Ctx) -> bool {
        let is_quiet = may_be_quiet && !self.samples.awaits_ack();
        let Some(leases) = (self.lease_state.open.as_mut()).filter(|it| it.is_quiet != is_quiet)
        else {
            return false;
        };
        leases.is_quiet = is_quiet;
        let mut has_acks = false;
        for lessee in &leases.each {
            has_acks |= cx.consumers[lessee.port].account().set_quiet_acks(is_quiet);
        }
        has_acks && !is_quiet
    }

    pub(crate) fn leases(&self) -> &LeaseState {
        &self.lease_state
    }

    pub(crate) fn leases_mut(&mut self) -> &mut LeaseState {
        &mut self.lease_state
    }
}
