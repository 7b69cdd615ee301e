//! Consumer permits, tracked as two monotonic counters.
//!
//! `granted` is written by the consumer's side alone, `delivered` by its shard alone; permits are the
//! difference, debt included, and nothing is ever clamped. So no grant is lost, nothing needs a
//! compare-exchange, and `granted = delivered + available + revoked` can be checked at any time.
//! Source: CommandFlow of the Pulsar protocol; apache/pulsar#10396 on debt, #6054 on sums.

use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;

use crate::Messages;
use crate::acks::AckCounter;
use crate::counted::Counted;
use crate::notices::{Fate, Notices, Question, Removed};
use crate::sync::{AtomicBool, AtomicU64, Ordering, fence};
use crate::timings::{Timing, Timings};

/// Maximum outstanding permits. Grants beyond it are ignored.
pub const AVAILABLE_MAX: u64 = 1 << 40;

/// The counters shared by a consumer's handle and its shard, on cache lines of their own.
#[derive(Debug)]
#[repr(align(128))]
pub struct Permits {
    granted: AtomicU64,
    /// Set while the dispatcher waits for permits. The grant that clears it wakes the shard.
    parked: AtomicBool,
    /// The requests for a rewind that the shard has answered.
    rewinds: AtomicU64,
    /// The messages delivered before the last rewind.
    stale: AtomicU64,
    /// The highest number of a delivery that was taken back although the application may have had it.
    revoked: AtomicU64,
    notices: Notices,
    acks: AckCounter,
    asked: Asked,
    offered: Offered,
    timings: Timings,
}

/// One more than the messages received when the consumer last found no message. It has its own
/// cache line, because the consumer writes it often and the shard rarely reads it.
#[derive(Debug)]
#[repr(align(64))]
struct Asked(AtomicU64);

/// The progress of a pool, whose workers have no common count of what they have received.
#[derive(Debug)]
struct Offered {
    /// See [`AckSender::offered`].
    messages: AtomicU64,
    /// The number of the last question that [`AckSender::ask_once`] has sent, or 0.
    questioned: AtomicU64,
    has_had_question: AtomicBool,
}

/// The outcome of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the shard must be woken on `Grant::Ring`"]
pub enum Grant {
    /// Counted; the dispatcher is not waiting for it.
    Taken,
    /// Counted; the dispatcher is parked on this consumer: mark it ready and ring the shard.
    Ring,
    /// Zero, or more than [`AVAILABLE_MAX`] outstanding: not counted.
    Ignored,
}

impl Permits {
    fn add(&self, granted: u64) -> bool {
        self.granted.store(granted, Ordering::Release);
        // Pairs with the fence in `Account::park`. Either the parker sees the grant, or we its flag.
        fence(Ordering::SeqCst);
        self.parked.load(Ordering::Relaxed) && self.parked.swap(false, Ordering::AcqRel)
    }
}

/// The consumer's side of a pair: the only writer of `granted`.
#[derive(Debug)]
pub struct Granter {
    permits: Arc<Permits>,
    granted: u64,
    received: u64,
}

impl Granter {
    /// Creates the consumer's and the shard's sides, with no permits.
    #[must_use]
    pub fn pair() -> (Granter, Account) {
        let permits = Arc::new(Permits {
            granted: AtomicU64::new(0),
            parked: AtomicBool::new(false),
            rewinds: AtomicU64::new(0),
            stale: AtomicU64::new(0),
            revoked: AtomicU64::new(0),
            notices: Notices::default(),
            acks: AckCounter::new(),
            asked: Asked(AtomicU64::new(0)),
            offered: Offered {
                messages: AtomicU64::new(0),
                questioned: AtomicU64::new(0),
                has_had_question: AtomicBool::new(false),
            },
            timings: Timings::new(),
        });
        let account = Account {
            permits: Arc::clone(&permits),
            delivered: 0,
            revoked: 0,
            accepts_leases: false,
            accepts_removals: false,
            window: None,
        };
        (
            Granter {
                permits,
                granted: 0,
                received: 0,
            },
            account,
        )
    }

    /// Grants `n` messages. Cancel safe: one store.
    pub fn grant(&mut self, n: u32) -> Grant {
        let outstanding = self.granted.saturating_sub(self.received);
        if n == 0 || outstanding + u64::from(n) > AVAILABLE_MAX {
            return Grant::Ignored;
        }
        self.granted += u64::from(n);
        if self.permits.add(self.granted) {
            Grant::Ring
        } else {
            Grant::Taken
        }
    }

    /// Records received messages for [`Granter::outstanding`].
    #[inline(always)]
    pub fn received(&mut self, messages: u32) {
        self.received = self.received.wrapping_add(messages.into());
    }

    /// Returns the total number of messages received.
    #[inline(always)]
    #[must_use]
    pub fn received_total(&self) -> u64 {
        self.received
    }

    /// Returns the stopwatches of this pair.
    #[inline(always)]
    #[must_use]
    pub fn timings(&self) -> &Timings {
        &self.permits.timings
    }

    /// Records that the application wants a message and has none queued.
    #[inline(always)]
    pub fn ask(&self) {
        let asked = self.received.wrapping_add(1);
        self.permits.asked.0.store(asked, Ordering::Relaxed);
    }

    /// Records that the application takes every message at once.
    pub fn ask_always(&self) {
        self.permits.asked.0.store(u64::MAX, Ordering::Relaxed);
    }

    /// Returns the number of messages granted and not yet received; negative while an entry
    /// overshot.
    #[inline(always)]
    #[must_use]
    pub fn outstanding(&self) -> i64 {
        self.granted.wrapping_sub(self.received).cast_signed()
    }

    /// Returns the total number of permits granted.
    #[must_use]
    pub fn granted(&self) -> u64 {
        self.granted
    }

    /// Returns the number of calls to [`Account::answer_rewind`].
    #[must_use]
    pub fn answered_rewinds(&self) -> u64 {
        self.permits.rewinds.load(Ordering::Acquire)
    }

    /// Returns whether the next message was dispatched before a rewind, and so will come again.
    #[must_use]
    pub fn is_next_stale(&self) -> bool {
        self.received < self.stale()
    }

    /// Returns whether the shard has taken back a delivery that the application has received, or a later
    /// one. `number` has the low bits of what [`Granter::received_total`] was then.
    #[inline]
    #[must_use]
    pub fn is_revoked(&self, number: u32) -> bool {
        let since = (self.received as u32).wrapping_sub(number);
        self.received - u64::from(since) <= self.permits.revoked.load(Ordering::Relaxed)
    }

    /// Returns the number of messages that were dispatched before the last rewind.
    pub(crate) fn stale(&self) -> u64 {
        self.permits.stale.load(Ordering::Acquire)
    }

    /// Returns the notices of this pair.
    #[inline(always)]
    #[must_use]
    pub fn notices(&self) -> &Notices {
        &self.permits.notices
    }

    /// Returns a handle for acking through this pair.
    #[must_use]
    pub fn ack_sender(&self) -> AckSender {
        AckSender(Arc::clone(&self.permits))
    }
}

/// Counts a consumer's acks, from any thread.
#[derive(Clone, Debug)]
pub struct AckSender(Arc<Permits>);

impl AckSender {
    /// Acks `entries` (at least 1) ordinals from `first` on, for [`Account::take_acks`]. The
    /// acks that have not been taken yet can form 28 ranges of 65,535.
    #[inline(always)]
    pub fn add(&self, first: u64, entries: u32) -> Counted {
        self.0.acks.add(first, entries)
    }

    /// Returns the notices of this pair.
    #[inline(always)]
    #[must_use]
    pub fn notices(&self) -> &Notices {
        &self.0.notices
    }

    /// Returns the messages that a pool has been offered. If a worker finds no offer afterwards, this is
    /// what the pool has received.
    #[must_use]
    pub fn offered(&self) -> u64 {
        self.0.offered.messages.load(Ordering::Acquire)
    }

    /// Like [`Granter::ask`], for a pool that has `received` this many messages.
    pub fn ask(&self, received: u64) {
        // Workers repeat this while they poll, and must not take the cache line from each other.
        if self.0.asked.0.load(Ordering::Relaxed) <= received {
            self.0.asked.0.fetch_max(received + 1, Ordering::Relaxed);
        }
    }

    /// Calls `send`, unless a worker of the pool has asked what follows `received` messages. A question counts
    /// only once it is sent, so a worker that is preempted before that holds up no other.
    pub fn ask_once(&self, received: u64, send: impl FnOnce(Question)) {
        let (offered, question) = (&self.0.offered, self.0.notices.question(received));
        if offered.questioned.load(Ordering::Acquire) < question.number {
            offered.has_had_question.swap(true, Ordering::AcqRel);
            send(question);
            offered
                .questioned
                .fetch_max(question.number, Ordering::AcqRel);
        }
    }

    /// Returns the stopwatches of this pair.
    #[inline(always)]
    #[must_use]
    pub fn timings(&self) -> &Timings {
        &self.0.timings
    }
}

/// The shard's view of one of a consumer's [`Timings`]. Dropping it frees that.
#[derive(Debug)]
pub struct Stopwatch(Arc<Permits>, usize);

impl Stopwatch {
    /// Returns when a lessee or a worker of a pool took the entry.
    #[must_use]
    pub fn taken_ns(&self) -> Option<u64> {
        self.0.timings.taken_ns(self.1)
    }

    /// Returns when the entry was acked, unless that was by its position.
    #[must_use]
    pub fn acked_ns(&self) -> Option<u64> {
        self.0.timings.acked_ns(self.1)
    }

    /// Returns whether that ack has covered other entries too, so that any of them may have taken
    /// the time.
    #[must_use]
    pub fn was_acked_with_others(&self) -> bool {
        self.0.timings.was_acked_with_others(self.1)
    }

    /// Returns whether enough others are left for a lessee.
    #[must_use]
    pub fn may_be_kept(&self) -> bool {
        self.0.timings.has_room()
    }
}

impl Drop for Stopwatch {
    fn drop(&mut self) {
        self.0.timings.free(self.1);
    }
}

/// The shard's side of a pair: the only writer of `delivered`.
#[derive(Debug)]
pub struct Account {
    permits: Arc<Permits>,
    delivered: u64,
    /// Total permits revoked. Negative if debt was revoked.
    revoked: i64,
    accepts_leases: bool,
    accepts_removals: bool,
    window: Option<NonZeroU32>,
}

impl Account {
    /// Returns the available permits. Negative values are debt, which only grants repay.
    #[must_use]
    pub fn available(&self) -> i64 {
        let granted = self.permits.granted.load(Ordering::Acquire);
        granted
            .wrapping_sub(self.delivered)
            .cast_signed()
            .wrapping_sub(self.revoked)
    }

    /// Returns the total number of permits granted.
    #[must_use]
    pub fn granted(&self) -> u64 {
        self.permits.granted.load(Ordering::Acquire)
    }

    /// Returns the total permits revoked, which is negative if debt was revoked.
    #[must_use]
    pub fn revoked(&self) -> i64 {
        self.revoked
    }

    /// Returns a range of ordinals acked through [`AckSender`] since the last call, and appends any
    /// other ranges to `extras`.
    #[inline(always)]
    #[must_use]
    pub fn take_acks(&self, extras: &mut Vec<Range<u64>>) -> Range<u64> {
        self.permits.acks.take_extras(extras);
        self.permits.acks.take()
    }

    /// Appends the ranges that [`Account::take_acks`] would, and leaves them in place.
    pub fn peek_acks(&self, ranges: &mut Vec<Range<u64>>) {
        self.permits.acks.peek(ranges);
    }

    /// Sets whether later acks are [`Counted::Quiet`]. Returns whether any are waiting.
    pub fn set_quiet_acks(&self, is_quiet: bool) -> bool {
        self.permits.acks.set_quiet(is_quiet)
    }

    /// Tells the consumer that acks have no effect from the next [`Account::take_acks`] on. The first one
    /// after that is not [`Counted::Quiet`], so the consumer need not look for this with every ack.
    pub fn refuse_acks(&self) {
        self.permits.notices.refuse_acks();
        self.permits.acks.set_quiet(false);
    }

    /// Sets aside 4 KiB in which the consumer can count acks of entries that are not consecutive.
    /// Acks must not be [quiet](Account::set_quiet_acks) at the time.
    pub fn expect_scattered_acks(&self) {
        self.permits.acks.expect_scattered();
    }

    /// Returns a new latency sample of a lessee whose ordinal is below `end`.
    #[inline]
    #[must_use]
    pub fn take_timing(&self, end: u64) -> Option<(Timing, Stopwatch)> {
        let (index, timing) = self.permits.timings.collect(end).next()?;
        Some((timing, Stopwatch(Arc::clone(&self.permits), index)))
    }

    /// Has a handle, a pool or a handler time an entry that it holds, if it has a stopwatch to spare.
    #[must_use]
    pub fn start_stopwatch(&self, ordinal: u64, is_pool: bool) -> Option<Stopwatch> {
        let timings = &self.permits.timings;
        let is_local = is_pool || self.accepts_leases || self.is_handler();
        let index =
            (is_local && timings.has_room()).then(|| timings.start_delivered(ordinal))??;
        Some(Stopwatch(Arc::clone(&self.permits), index))
    }

    /// Returns whether the application takes every message at once, as only a handler does.
    #[must_use]
    pub fn is_handler(&self) -> bool {
        self.permits.asked.0.load(Ordering::Relaxed) == u64::MAX
    }

    /// Has a handle, a pool or a handler time its jobs, for the flight recorder.
    pub fn time_jobs(&self) {
        self.permits.timings.add_job_timer();
        if self.accepts_leases {
            self.permits.notices.raise_attention();
        }
    }

    /// Has a handle time an entry that it holds, and also the receive if that is yet to come. The
    /// stopwatch can be one of those that are left to a lessee.
    #[must_use]
    pub fn watch_receive(&self, ordinal: u64, now_ns: u64) -> Option<Stopwatch> {
        let timings = &self.permits.timings;
        let index = timings.start_delivered(ordinal)?;
        let _is_raised_anyway = timings.job_timer().map(|it| it.resume(now_ns));
        self.permits.notices.raise_attention();
        Some(Stopwatch(Arc::clone(&self.permits), index))
    }

    /// Declares that the consumer is a handle of the library. It can take entries under a read lease, and
    /// reads all notices.
    pub fn accept_leases(&mut self) {
        (self.accepts_leases, self.accepts_removals) = (true, true);
    }

    /// Declares that the consumer reads the notices of [`Account::report_removed`].
    pub fn accept_removals(&mut self) {
        self.accepts_removals = true;
    }

    /// Declares that the consumer renews a window of this size by itself, as it receives.
    pub fn set_window(&mut self, messages: u32) {
        self.window = NonZeroU32::new(messages);
    }

    /// Returns the size from [`Account::set_window`].
    #[must_use]
    pub fn window(&self) -> Option<u32> {
        self.window.map(NonZeroU32::get)
    }

    /// Creates a pair without permits for the same consumer, as a seek needs.
    #[must_use]
    pub fn renewed(&self) -> (Granter, Account) {
        let (granter, mut account) = Granter::pair();
        account.accepts_leases = self.accepts_leases;
        account.accepts_removals = self.accepts_removals;
        account.window = self.window;
        if self.permits.timings.job_timer().is_some() {
            account.time_jobs();
        }
        (granter, account)
    }

    /// Returns whether [`Account::accept_leases`] was called.
    #[must_use]
    pub fn accepts_leases(&self) -> bool {
        self.accepts_leases
    }

    /// Returns the notices of this pair.
    #[inline(always)]
    #[must_use]
    pub fn notices(&self) -> &Notices {
        &self.permits.notices
    }

    /// Records that the workers of a pool can see all deliveries so far.
    pub fn set_offered(&self) {
        self.permits
            .offered
            .messages
            .store(self.delivered, Ordering::Release);
    }

    /// Returns whether a worker has ever called [`AckSender::ask_once`].
    #[must_use]
    pub fn has_had_question(&self) -> bool {
        self.permits
            .offered
            .has_had_question
            .load(Ordering::Acquire)
    }

    /// Debits the messages of one delivery.
    pub fn spend(&mut self, messages: Messages) {
        self.delivered += messages.0;
    }

    /// Answers the consumer's request for a rewind. It must follow the notices of what is stale.
    pub fn answer_rewind(&self) {
        self.permits.rewinds.fetch_add(1, Ordering::Release);
    }

    /// Records that all deliveries so far have been taken back.
    pub fn mark_stale(&self) {
        self.mark_timed_out(self.delivered);
        self.mark_queue_stale();
    }

    /// Records that the delivery which ends with the message `number` has been taken back.
    pub fn mark_timed_out(&self, number: u64) {
        self.permits.revoked.fetch_max(number, Ordering::Relaxed);
    }

    /// Records that the deliveries which the application has not received yet have been taken back.
    pub fn mark_queue_stale(&self) {
        self.permits.stale.store(self.delivered, Ordering::Release);
        self.permits.notices.raise_attention();
    }

    /// Tells the consumer that entries that it holds, with this many messages, have left the subscription
    /// without an ack. It counts them as [missed](crate::Removals) if its application never gets them.
    pub fn report_removed(&self, ordinals: Range<u64>, messages: u64) {
        if self.accepts_removals {
            self.push_removed(ordinals, messages, Fate::Lost);
        }
    }

    /// Tells the consumer to skip an entry that it holds. Only the library's handles can do that.
    #[cold]
    pub fn report_cancelled(&self, ordinal: u64) {
        if self.accepts_leases {
            self.push_removed(ordinal..ordinal + 1, 0, Fate::Cancelled);
        }
    }

    /// Tells the consumer to skip the copies of an entry that it has been given so far, because the entry
    /// will come again. Only the library's handles can do that.
    #[cold]
    pub fn report_recalled(&self, ordinal: u64) {
        self.push_removed(ordinal..ordinal + 1, 0, Fate::Recalled);
    }

    fn push_removed(&self, ordinals: Range<u64>, messages: u64, fate: Fate) {
        self.permits.notices.push_removed(Removed {
            first: ordinals.start,
            end: ordinals.end,
            messages,
            delivered: self.delivered,
            stale: self.stale(),
            fate,
        });
    }

    /// Returns the number of messages that were delivered before the last [`Account::mark_stale`].
    #[must_use]
    pub fn stale(&self) -> u64 {
        self.permits.stale.load(Ordering::Relaxed)
    }

    /// Returns the total number of messages delivered.
    #[must_use]
    pub fn delivered(&self) -> u64 {
        self.delivered
    }

    /// Returns whether the application has received every delivery and [asked](Granter::ask) for
    /// another.
    #[must_use]
    pub fn is_asking(&self) -> bool {
        self.permits.asked.0.load(Ordering::Relaxed) > self.delivered
    }

    /// Makes [`Account::is_asking`] false until the application asks again.
    pub fn forget_ask(&self) {
        self.permits.asked.0.store(0, Ordering::Relaxed);
    }

    /// Parks the dispatcher, so that the next grant returns [`Grant::Ring`]. Returns `false`
    /// without parking if permits are available.
    #[must_use]
    pub fn park(&self) -> bool {
        self.permits.parked.swap(true, Ordering::AcqRel);
        // Pairs with the fence in `Permits::add`.
        fence(Ordering::SeqCst);
        if self.available() > 0 {
            self.permits.parked.swap(false, Ordering::AcqRel);
            return false;
        }
        true
    }

    /// Resets the available permits or debt to zero and returns the previous balance.
    pub fn revoke(&mut self) -> i64 {
        let available = self.available();
        self.revoked = self.revoked.wrapping_add(available);
        available
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn debt_is_kept_until_it_is_granted_back() {
        let (mut granter, mut account) = Granter::pair();
        assert_eq!(granter.grant(20), Grant::Taken);
        account.spend(Messages(100));
        assert_eq!(account.available(), -80);
        assert_eq!(granter.grant(80), Grant::Taken);
        assert_eq!(account.available(), 0);
        assert_eq!(granter.grant(1), Grant::Taken);
        account.spend(Messages(100));
        assert_eq!((account.available(), account.revoke()), (-99, -99));
        assert_eq!(granter.grant(5), Grant::Taken);
        assert_eq!((account.available(), account.revoked()), (5, -99));
    }

    #[test]
    fn a_parked_dispatcher_is_rung_once() {
        let (mut granter, account) = Granter::pair();
        assert!(account.park());
        assert_eq!(granter.grant(1), Grant::Ring);
        assert_eq!(granter.grant(1), Grant::Taken);
        assert!(!account.park());
    }

    #[test]
    fn hostile_grants_are_ignored() {
        let (mut granter, account) = Granter::pair();
        assert_eq!(granter.grant(0), Grant::Ignored);
        let taken = (0..300)
            .filter(|_| granter.grant(u32::MAX) != Grant::Ignored)
            .count();
        assert_eq!(taken, 256);
        assert!(account.available() as u64 <= AVAILABLE_MAX);
    }

    #[test]
    fn conservation_holds_over_a_long_random_walk() {
        let (mut granter, mut account) = Granter::pair();
        let (mut seed, mut granted, mut delivered) = (7u64, 0u64, 0u64);
        for _ in 0..1_000_000 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let n = (seed >> 33) % 50 + 1;
            if seed >> 63 == 0 {
                if granter.grant(n as u32) != Grant::Ignored {
                    granted += n;
                }
            } else if account.available() > 0 {
                account.spend(Messages(n));
                granter.received(n as u32);
                delivered += n;
            }
            assert_eq!(granted as i64, delivered as i64 + account.available());
            assert!(account.available() >= -49);
        }
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use super::*;
    use loom::sync::Arc as LoomArc;
    use loom::sync::atomic::AtomicUsize;

    /// A dispatcher that parks and a granter: every grant is either seen before the sleep or rings.
    #[test]
    fn a_grant_is_seen_or_rings() {
        for grants in 1..=3u32 {
            loom::model(move || {
                let (mut granter, account) = Granter::pair();
                let rung = LoomArc::new(AtomicUsize::new(0));
                let bell = LoomArc::clone(&rung);
                let handle = loom::thread::spawn(move || {
                    for _ in 0..grants {
                        if granter.grant(1) == Grant::Ring {
                            bell.fetch_add(1, Ordering::AcqRel);
                        }
                    }
                });
                let parked = account.park();
                handle.join().unwrap();
                let rings = rung.load(Ordering::Acquire);
                assert!(!parked || rings == 1, "parked {parked}, rung {rings} times");
                assert_eq!(account.available(), i64::from(grants));
            });
        }
    }
}
