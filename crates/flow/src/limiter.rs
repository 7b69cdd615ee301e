//! Applies the broker, topic and subscription rate limits to one dispatcher.
//!
//! The shard, the topic and the subscription each own a [`Scope`], and a [`Limiter`] borrows all
//! three. Without limits, a pass only checks their flags. A complete pass:
//!
//! ```
//! # use pelton_flow::*;
//! # let (mut engine, mut topic, mut subscription) = Default::default();
//! # let (mut throttle, now_ns, id) = (Throttle::default(), 0, 7);
//! # let entries = [(Messages(10), Bytes(64)); 3];
//! # topic = Scope::default();
//! # Scope::set(&mut topic, 0, Limits { messages: Rate::per_second(20), bytes: None });
//! let mut limiter = Limiter {
//!     dispatcher: id,
//!     scopes: [&mut engine, &mut topic, &mut subscription],
//!     throttle: &mut throttle,
//! };
//! limiter.contend(); // when the dispatcher is scheduled
//!
//! let mut allowance = limiter.open(now_ns, Terms::default());
//! let mut budget = Budget::new(1000, Entries(100), Bytes(5 << 20)).with_tokens(&allowance);
//! let mut candidates = entries.iter().copied();
//! let mut refused = None;
//! while let Some((messages, bytes)) = candidates.clone().next() {
//!     match budget.admit(messages, bytes) {
//!         Ok(()) => allowance.spend(Entries(1), messages, bytes), // and plan or hand over the entry
//!         Err(Stop::Tokens | Stop::Step) => {
//!             // Compute the withheld amounts only if they will be counted.
//!             let counts = allowance.counts();
//!             refused = Some(if counts { budget.withheld(candidates) } else { Withheld::default() });
//!             break;
//!         }
//!         Err(_) => break,
//!     }
//!     candidates.next();
//! }
//! let closed = limiter.close(now_ns, &allowance, refused);
//! if closed.again { /* reschedule the dispatcher at the back of the run queue */ }
//!
//! // Now, or when the reads are back; with zeros if nothing of it was sent.
//! limiter.end_reservation(now_ns, closed.reservation, Entries(2), Messages(20), Bytes(128));
//! for wake in limiter.wakes() {
//!     // Arm the throttle timer of `wake.dispatcher` for `wake.at_ns`.
//!     assert_eq!((wake.dispatcher, wake.at_ns), (id, 50_000_000));
//! }
//! ```
//!
//! A dispatcher that closes or waits for reads calls [`Limiter::leave`], since it cannot use its
//! turns. After [`Scope::set`] or [`crate::Requester::on_allotment`], [`Scope::wake`] returns the
//! dispatcher to schedule.

use crate::scope::{Scope, ScopeKind, Unit, Wake};
use crate::throttle::{Buckets, Scopes, Throttle, Withheld};
use crate::{Bytes, Entries, Messages};

/// Queueing order. A dispatcher waits for its own limit first, so that it does not block a shared
/// queue while it cannot proceed anyway.
const NEAREST_FIRST: [ScopeKind; 3] =
    [ScopeKind::Subscription, ScopeKind::Topic, ScopeKind::Broker];

/// An unlimited step, in messages and bytes.
const NO_STEP: (u64, u64) = (u64::MAX, u64::MAX);

/// The rate limits that apply to one dispatcher.
#[derive(Debug)]
pub struct Limiter<'a> {
    /// Names the dispatcher in queues and in [`Wake`]; unique on the shard.
    pub dispatcher: u32,
    /// In the order of [`ScopeKind::ALL`].
    pub scopes: [&'a mut Scope; 3],
    /// The dispatcher's throttling state.
    pub throttle: &'a mut Throttle,
}

/// How a subscription is charged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// Bypasses all limits ([`crate::is_exempt`]).
    pub exempt: bool,
    /// One message token per entry (`dispatchThrottlingOnBatchMessageEnabled`).
    pub per_entry: bool,
    /// Bypasses the wait queues, for messages that are dropped unless they are delivered
    /// immediately.
    pub bypass_queue: bool,
}

/// The remaining and spent tokens of one pass. Starts at the minimum over all scopes. Balances
/// cannot change during a pass, so the total is reserved at its end.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    messages: i64,
    bytes: i64,
    /// None without other contenders.
    step: Option<Step>,
    per_entry: bool,
    /// Whether a refusal before anything is admitted would count as an event.
    first_counts: bool,
    buckets: Buckets,
    entries: Entries,
    spent_messages: u64,
    spent_bytes: u64,
}

/// Remaining tokens per unit. An entry is admitted while all are positive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TokensLeft {
    pub(crate) messages: i64,
    /// Applies when one token is charged per entry.
    pub(crate) entries: i64,
    pub(crate) bytes: i64,
}

/// The remainder of a step: the share of a contended bucket that one pass may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    messages: u64,
    bytes: u64,
    per_entry: bool,
    begun: bool,
}

/// Tokens held for entries that are not sent yet. Must be passed to [`Limiter::end_reservation`];
/// dropping it leaks bucket capacity.
#[derive(Debug, Default, PartialEq, Eq)]
#[must_use = "end it, with zeros if nothing was sent"]
pub struct Reservation {
    buckets: Buckets,
    per_entry: bool,
    messages: u64,
    bytes: u64,
}

/// The result of [`Limiter::close`].
#[derive(Debug, Default)]
#[must_use = "it holds a reservation"]
pub struct PassOutcome {
    /// The tokens reserved for the plan.
    pub reservation: Reservation,
    /// The pass used up its step but need not wait, so the dispatcher must be rescheduled.
    pub again: bool,
}

impl TokensLeft {
    pub(crate) const UNLIMITED: Self = Self {
        messages: i64::MAX,
        entries: i64::MAX,
        bytes: i64::MAX,
    };

    pub(crate) fn is_spent(&self) -> bool {
        self.messages <= 0 || self.entries <= 0 || self.bytes <= 0
    }
}

impl Step {
    /// Charges an entry if it is the first of the pass or fits in the step.
    #[inline]
    pub(crate) fn admit(&mut self, messages: Messages, bytes: Bytes) -> bool {
        let messages = if self.per_entry { 1 } else { messages.0 };
        let admits = !self.begun || (messages <= self.messages && bytes.0 <= self.bytes);
        if admits {
            self.spend(messages, bytes.0);
        }
        admits
    }

    #[inline]
    fn spend(&mut self, messages: u64, bytes: u64) {
        self.begun = true;
        self.messages = self.messages.saturating_sub(messages);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    fn is_used_up(&self) -> bool {
        self.messages == 0 || self.bytes == 0
    }
}

impl Allowance {
    /// Returns the tokens for messages that it has been charged.
    #[inline]
    #[must_use]
    pub fn spent_messages(&self) -> u64 {
        self.spent_messages
    }

    /// No limit at all.
    pub const UNLIMITED: Self = Self {
        messages: i64::MAX,
        bytes: i64::MAX,
        step: None,
        per_entry: false,
        first_counts: false,
        buckets: Buckets::NONE,
        entries: Entries(0),
        spent_messages: 0,
        spent_bytes: 0,
    };

    /// Charges entries that [`crate::Budget::admit`] admitted; `messages` is their cost in permits.
    pub fn spend(&mut self, entries: Entries, messages: Messages, bytes: Bytes) {
        let messages = if self.per_entry {
            entries.0
        } else {
            messages.0
        };
        self.messages = self.messages.saturating_sub_unsigned(messages);
        self.bytes = self.bytes.saturating_sub_unsigned(bytes.0);
        if let Some(step) = &mut self.step {
            step.spend(messages, bytes.0);
        }
        self.entries += entries;
        self.spent_messages += messages;
        self.spent_bytes += bytes.0;
    }

    /// Debits the spent tokens from an additional scope that did not limit the pass.
    pub fn charge(&self, now_ns: u64, scope: &mut Scope) {
        for (unit, spent) in Unit::ALL
            .into_iter()
            .zip([self.spent_messages, self.spent_bytes])
        {
            // An exempt pass has no buckets.
            if scope.bucket(unit).is_on() && !self.buckets.is_empty() {
                scope.bucket_mut(unit).end_reservation(now_ns, 0, spent);
            }
        }
    }

    /// Returns whether no bucket is charged.
    #[must_use]
    pub fn is_free(&self) -> bool {
        self.buckets.is_empty()
    }

    /// See [`Terms::per_entry`].
    #[must_use]
    pub fn is_per_entry(&self) -> bool {
        self.per_entry
    }

    /// Returns whether a refusal would be counted. If not, the caller can skip computing
    /// [`Withheld`].
    #[must_use]
    pub fn counts(&self) -> bool {
        self.first_counts || self.entries.0 > 0
    }

    /// Returns whether a bucket has no token left for the pass.
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.left().is_spent()
    }

    /// Returns whether a step is in progress and tokens remain for it.
    fn is_cut_short(&self) -> bool {
        self.messages > 0 && self.bytes > 0 && self.step.is_some_and(|step| step.begun)
    }

    #[inline]
    pub(crate) fn left(&self) -> TokensLeft {
        let unlimited = TokensLeft::UNLIMITED;
        let bytes = self.bytes;
        if self.per_entry {
            TokensLeft {
                entries: self.messages,
                bytes,
                ..unlimited
            }
        } else {
            TokensLeft {
                messages: self.messages,
                bytes,
                ..unlimited
            }
        }
    }

    #[inline]
    pub(crate) fn step(&self) -> Option<Step> {
        self.step
    }
}

impl Limiter<'_> {
    /// Registers the dispatcher as a contender. A scope with several contenders limits each pass to
    /// one step, so that the first cannot drain it (apache/pulsar#25061).
    pub fn contend(&mut self) {
        for kind in ScopeKind::ALL {
            if self.scopes[kind as usize].is_on() && !self.throttle.contended.contains(kind) {
                self.throttle.contended.insert(kind);
                self.scopes[kind as usize].contenders += 1;
            }
        }
    }

    /// Begins a pass: refills every bucket and returns the minimum balance.
    #[must_use]
    pub fn open(&mut self, now_ns: u64, terms: Terms) -> Allowance {
        let mut allowance = Allowance {
            per_entry: terms.per_entry,
            ..Allowance::UNLIMITED
        };
        if terms.exempt {
            return allowance;
        }
        let mut step = NO_STEP;
        for kind in ScopeKind::ALL {
            let scope = &mut *self.scopes[kind as usize];
            if !scope.is_on() {
                continue;
            }
            scope.refill(now_ns);
            for unit in Unit::ALL {
                if scope.bucket(unit).is_on() {
                    allowance.buckets.insert(kind, unit);
                }
            }
            allowance.messages = allowance.messages.min(scope.messages.tokens());
            allowance.bytes = allowance.bytes.min(scope.bytes.tokens());
            if terms.bypass_queue {
                continue;
            }
            if scope.contenders > u32::from(self.throttle.contended.contains(kind)) {
                let (messages, bytes) = scope.step();
                step = (step.0.min(messages), step.1.min(bytes));
            }
            if !self.is_its_turn(kind) {
                allowance.messages = allowance.messages.min(0);
            }
        }
        if step != NO_STEP {
            let left = self.throttle.step_left.unwrap_or(NO_STEP);
            allowance.step = Some(Step {
                messages: step.0.min(left.0),
                bytes: step.1.min(left.1),
                per_entry: terms.per_entry,
                begun: self.throttle.step_left.is_some(),
            });
        }
        if allowance.messages <= 0 || allowance.bytes <= 0 {
            allowance.first_counts = self.throttle.would_count(self.refusing(&allowance));
        }
        allowance
    }

    /// Ends a pass: reserves the spent tokens, updates the counters and queues the dispatcher at
    /// the scope that refused it. `refused` is `Some` if the pass ran out of tokens or used up its
    /// step.
    pub fn close(
        &mut self,
        now_ns: u64,
        allowance: &Allowance,
        refused: Option<Withheld>,
    ) -> PassOutcome {
        if allowance.buckets.is_empty() && self.throttle.is_idle() {
            return PassOutcome::default();
        }
        let reservation = self.reserve(allowance);
        let admitted = allowance.entries.0 > 0;
        if allowance.step.is_some() && admitted {
            self.charge_shares(allowance);
        }
        let admitted_by = if admitted {
            allowance.buckets
        } else {
            Buckets::NONE
        };
        let refusing = if refused.is_some() {
            self.refusing(allowance)
        } else {
            Buckets::NONE
        };
        self.throttle
            .note(now_ns, admitted_by, refusing, refused.unwrap_or_default());
        if refused.is_none() {
            self.leave();
        }
        let again = refused.is_some() && self.requeue(allowance);
        PassOutcome { reservation, again }
    }

    /// Ends a reservation with the amounts sent, refunding or debiting the difference.
    /// `messages` is the cost in permits.
    pub fn end_reservation(
        &mut self,
        now_ns: u64,
        reservation: Reservation,
        entries: Entries,
        messages: Messages,
        bytes: Bytes,
    ) {
        let messages = if reservation.per_entry {
            entries.0
        } else {
            messages.0
        };
        for (kind, unit) in reservation.buckets.iter() {
            let (reserved, sent) = match unit {
                Unit::Messages => (reservation.messages, messages),
                Unit::Bytes => (reservation.bytes, bytes.0),
            };
            let bucket = self.scopes[kind as usize].bucket_mut(unit);
            bucket.end_reservation(now_ns, reserved, sent);
        }
    }

    /// Ends a reservation that was sent in full within the same turn.
    pub fn spent(&mut self, now_ns: u64, reservation: Reservation) {
        for (kind, unit) in reservation.buckets.iter() {
            let sent = match unit {
                Unit::Messages => reservation.messages,
                Unit::Bytes => reservation.bytes,
            };
            let bucket = self.scopes[kind as usize].bucket_mut(unit);
            bucket.end_reservation(now_ns, sent, sent);
        }
    }

    /// Returns each scope's first waiter. Call this after every pass and ended reservation.
    pub fn wakes(&self) -> impl Iterator<Item = Wake> + '_ {
        self.scopes.iter().filter_map(|scope| scope.wake())
    }

    /// Removes the dispatcher from the queue and from the contenders when it closes, migrates or waits for reads.
    /// Its counters are kept and throttled time keeps accruing. Call [`Limiter::wakes`] afterwards.
    pub fn leave(&mut self) {
        self.leave_queue();
        self.throttle.saved_turns = Scopes::default();
        self.throttle.step_left = None;
        for kind in ScopeKind::ALL {
            if self.throttle.contended.contains(kind) {
                self.throttle.contended.remove(kind);
                self.scopes[kind as usize].contenders -= 1;
            }
        }
    }

    fn reserve(&mut self, allowance: &Allowance) -> Reservation {
        if allowance.entries.0 == 0 {
            return Reservation::default();
        }
        for (kind, unit) in allowance.buckets.iter() {
            let tokens = match unit {
                Unit::Messages => allowance.spent_messages,
                Unit::Bytes => allowance.spent_bytes,
            };
            self.scopes[kind as usize].bucket_mut(unit).reserve(tokens);
        }
        Reservation {
            buckets: allowance.buckets,
            per_entry: allowance.per_entry,
            messages: allowance.spent_messages,
            bytes: allowance.spent_bytes,
        }
    }

    #[inline(never)]
    fn charge_shares(&mut self, allowance: &Allowance) {
        let spent = (allowance.spent_messages, allowance.spent_bytes);
        for kind in ScopeKind::ALL {
            if self.is_contended(kind, allowance) {
                self.scopes[kind as usize].charge(&mut self.throttle.shares[kind as usize], spent);
            }
        }
    }

    /// Returns whether a scope has limited a pass in steps and has other contenders.
    fn is_contended(&self, kind: ScopeKind, allowance: &Allowance) -> bool {
        let own = u32::from(self.throttle.contended.contains(kind));
        allowance.step.is_some()
            && allowance.buckets.limits(kind)
            && self.scopes[kind as usize].contenders > own
    }

    /// Returns the buckets with less than one token.
    fn refusing(&self, allowance: &Allowance) -> Buckets {
        let mut refusing = Buckets::NONE;
        for (kind, unit) in allowance.buckets.iter() {
            if !self.scopes[kind as usize].bucket(unit).admits() {
                refusing.insert(kind, unit);
            }
        }
        refusing
    }

    /// Returns whether no waiter is ahead of this dispatcher, or it has a saved turn.
    fn is_its_turn(&self, kind: ScopeKind) -> bool {
        let scope = &self.scopes[kind as usize];
        !scope.has_waiting()
            || scope.is_first(self.dispatcher)
            || self.throttle.saved_turns.contains(kind)
    }

    /// Decides where a dispatcher waits after a pass that the rate limits have stopped. Returns
    /// `true` if it need not wait, because only its step was used up. The caller then schedules it
    /// again.
    ///
    /// There are two questions. Is its turn over, so that it goes to the back of the queue, or was
    /// it only interrupted? And which scope stops it now? It waits in that scope's queue alone.
    fn requeue(&mut self, allowance: &Allowance) -> bool {
        self.contend();
        let had_turn_at = self.throttle.queued.filter(|&kind| self.is_its_turn(kind));
        // A turn is over when the step has ended it. One that ran out of tokens in the middle of
        // its step resumes after the refill. Otherwise the dispatcher that is served at the end of
        // an allotment or refill would get less in every round.
        let tokens_left = self.refusing(allowance).is_empty();
        let used_up = allowance.step.is_some_and(|step| step.is_used_up());
        // A resumed turn admits nothing if the next entry exceeds the rest of its step. It still
        // counts as a turn, or the dispatcher would stay at the front with a rest that it cannot
        // use.
        let had_turn = allowance.entries.0 > 0 || allowance.is_cut_short();
        let turn_is_over = had_turn && (tokens_left || used_up);
        if turn_is_over {
            self.leave_queue();
            self.throttle.saved_turns = Scopes::default();
            self.throttle.step_left = None;
        } else if let Some(step) = allowance.step.filter(|step| step.begun) {
            self.throttle.step_left = Some((step.messages, step.bytes));
        }
        // It waits at the nearest scope that has no tokens, or at which others are ahead of it.
        let place = NEAREST_FIRST.into_iter().find(|&kind| {
            allowance.buckets.limits(kind)
                && (!self.scopes[kind as usize].admits() || !self.is_its_turn(kind))
        });
        // No scope stops it, but the first entry of a turn is admitted whatever its size. If that
        // was more than a step, running again at once would favour dispatchers with large entries.
        // The queue is ordered by what each has taken, so it lets the others catch up.
        let place = place.or_else(|| {
            NEAREST_FIRST.into_iter().find(|&kind| {
                let (messages, bytes) = self.scopes[kind as usize].step();
                self.is_contended(kind, allowance)
                    && (allowance.spent_messages > messages || allowance.spent_bytes > bytes)
            })
        });
        // If it waits at the same scope as before, it keeps its place there.
        if place != self.throttle.queued {
            self.leave_queue();
            // It was first in the queue that it leaves, and has not finished that turn.
            if let Some(kind) = had_turn_at.filter(|_| !turn_is_over) {
                self.throttle.saved_turns.insert(kind);
            }
            if let Some(kind) = place {
                self.enqueue(kind);
            }
        }
        place.is_none()
    }

    fn enqueue(&mut self, kind: ScopeKind) {
        let scope = &mut *self.scopes[kind as usize];
        if self.throttle.saved_turns.contains(kind) {
            self.throttle.saved_turns.remove(kind);
            scope.wait_first(self.dispatcher);
        } else {
            scope.wait(self.dispatcher, &self.throttle.shares[kind as usize]);
        }
        self.throttle.queued = Some(kind);
    }

    fn leave_queue(&mut self) {
        if let Some(kind) = self.throttle.queued.take() {
            self.scopes[kind as usize].leave(self.dispatcher);
        }
    }
}
