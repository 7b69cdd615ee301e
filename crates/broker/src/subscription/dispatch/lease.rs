//! A read lease: the only consumer takes entries from the topic's shared tail without a pass.
//!
//! The subscription learns of takes and acks afterwards, and accounts for them as a pass and an ack
//! would have. While it has a lease, no pass delivers anything and only settling reads the ack
//! counter.

use std::ops::Range;
use std::sync::Arc;

use pelton_storage::ReadLease;

use super::Taken;
use super::backpressure::Backpressure;
use crate::api::{Effect, Wait};
use crate::context::Ctx;
use crate::ids::Port;
use crate::selector::Selector;
use crate::subscription::Subscription;

#[derive(Debug)]
pub(crate) struct Leased {
    lease: Arc<ReadLease>,
    port: Port,
    /// A snapshot of the consumer's takes and acks, which settling applies.
    taken: u64,
    acked: Range<u64>,
    more_acked: Vec<Range<u64>>,
    /// Whether acks are counted without notice to the shard.
    is_quiet: bool,
    /// The first entry that was waiting at the last check for a stall.
    waiting: Option<u64>,
}

/// The takes and acks that [`Leased::observe`] has read.
struct Observed {
    taken: u64,
    acked: Range<u64>,
    more_acked: Vec<Range<u64>>,
}

impl Leased {
    fn new(lease: &Arc<ReadLease>, port: Port, next: u64) -> Self {
        Self {
            lease: Arc::clone(lease),
            port,
            taken: next,
            acked: 0..0,
            more_acked: Vec::new(),
            is_quiet: false,
            waiting: None,
        }
    }

    fn port(&self) -> Port {
        self.port
    }

    fn is_revoked(&self) -> bool {
        self.lease.is_revoked()
    }

    fn set_terms(&self, backpressure: &Backpressure, cx: &Ctx) {
        let consumer = &cx.consumers[self.port];
        let headroom = backpressure.headroom(consumer.capped_unacked());
        let limit = (consumer.account().delivered()).saturating_add_signed(headroom);
        let interval_ns = cx.sampler.interval_ns(cx.scheduler.tails.listed().len());
        self.lease.set_terms(limit, interval_ns);
    }

    fn revoke(&self, cx: &mut Ctx) {
        self.lease.revoke();
        cx.consumers[self.port].lose_lease();
    }

    fn observe(&mut self, cx: &Ctx) -> bool {
        let account = cx.consumers[self.port].account();
        self.acked = account.take_acks(&mut self.more_acked);
        let before = std::mem::replace(&mut self.taken, self.lease.taken());
        before < self.taken || !self.acked.is_empty() || !self.more_acked.is_empty()
    }

    fn take_observed(&mut self) -> Observed {
        Observed {
            taken: self.taken,
            acked: std::mem::take(&mut self.acked),
            more_acked: std::mem::take(&mut self.more_acked),
        }
    }

    /// Keeps the memory of an emptied [`Observed::more_acked`].
    fn recycle(&mut self, more_acked: Vec<Range<u64>>) {
        self.more_acked = more_acked;
    }

    fn set_quiet(&mut self, is_quiet: bool, cx: &Ctx) -> bool {
        std::mem::replace(&mut self.is_quiet, is_quiet) != is_quiet
            && cx.consumers[self.port].account().set_quiet_acks(is_quiet)
            && !is_quiet
    }

    fn is_stalled(&mut self, waiting: Option<u64>) -> bool {
        std::mem::replace(&mut self.waiting, waiting) == waiting && waiting.is_some()
    }
}

impl Subscription {
    #[inline(always)]
    pub(crate) fn is_leased(&self) -> bool {
        self.lease.is_some()
    }

    /// Returns whether a pass would have nothing to do before the next append.
    pub(crate) fn has_read_all(&self, end: u64) -> bool {
        self.cursor.read() >= end || self.cursor.first_unread() >= end
    }

    /// Returns the consumer to which a pass would give every unread entry that its permits allow.
    pub(crate) fn lessee(&self, cx: &Ctx) -> Option<Port> {
        let &[port] = self.ports() else {
            return None;
        };
        let is_selected = match &self.selector {
            Selector::Exclusive(_) | Selector::Shared(_) => true,
            Selector::Failover(election) => election.may_start() == Some(port.0),
            Selector::KeyShared(_) => false,
        };
        let needs_pass = !self.info.durable
            || self.is_timed
            || self.rate.is_limited()
            || self.is_seeking()
            || self.backpressure.blocked()
            || self.compacted.is_some()
            || self.replay.first().is_some();
        (is_selected && !needs_pass && cx.consumers[port].can_hold_lease()).then_some(port)
    }

    /// Grants a lease if there is a lessee that is caught up or asks for entries. Returns whether it
    /// did.
    pub(crate) fn grant_lease(&mut self, cx: &mut Ctx) -> bool {
        let Some(port) = self.lessee(cx) else {
            return false;
        };
        let (next, consumer) = (self.cursor.first_unread(), &cx.consumers[port]);
        let is_wanted = consumer.wants_lease(next >= cx.log.end(self.slot()));
        let is_all_unread =
            self.cursor.window().end() <= next && self.cursor.partials_from(next).next().is_none();
        let granted = (is_wanted && is_all_unread).then(|| cx.log.grant_lease(self.slot(), next));
        let Some(reader) = granted.flatten() else {
            return false;
        };
        let consumer = consumer.id();
        self.cursor.read_to(next);
        // The consumer takes the samples of these entries.
        self.samples.remove(&(next..u64::MAX));
        self.stats.enter_wait(Wait::CaughtUp, cx.now.mono_ns);
        let leased = Box::new(Leased::new(reader.lease(), port, next));
        leased.set_terms(&self.backpressure, cx);
        self.lease = Some(leased);
        cx.effects.push_back(Effect::Lease { consumer, reader });
        true
    }

    /// Stops further takes. The lease ends when the topic is next settled.
    pub(crate) fn revoke_lease(&mut self, cx: &mut Ctx) {
        if let Some(leased) = &self.lease {
            leased.revoke(cx);
        }
    }

    /// Reads the acks and then the takes. The appends must be read after both, so that acked entries
    /// are known as taken, and taken ones as appended. Returns whether there are any.
    pub(crate) fn observe_lease(&mut self, cx: &Ctx) -> bool {
        self.lease.as_mut().is_some_and(|leased| leased.observe(cx))
    }

    /// Applies what [`Self::observe_lease`] has read. Returns `false` if the lease has ended.
    pub(crate) fn settle_lease(&mut self, cx: &mut Ctx) -> bool {
        let Some(leased) = &mut self.lease else {
            return false;
        };
        let port = leased.port();
        let Observed {
            taken,
            acked,
            mut more_acked,
        } = leased.take_observed();
        let is_revoked = leased.is_revoked();
        let was_free = !self.backpressure.blocked() && cx.consumers[port].can_hold_lease();
        while self.cursor.read() < taken {
            self.hold_taken(taken, port, cx);
        }
        while let Some(timing) = cx.consumers[port].account().take_timing(taken) {
            self.samples.adopt(timing, &self.cursor, cx);
        }
        self.apply_counted_acks(port, acked, cx);
        self.apply_ack_ranges(port, &mut more_acked, cx);
        if was_free {
            // The acks may have come before the takes, and then no limit was reached.
            self.backpressure.forget_peak(&mut cx.consumers[port]);
        }
        if is_revoked {
            self.lease = None;
            self.samples
                .add_untaken(self.cursor.read(), self.slot(), cx);
            self.schedule(cx);
        } else if let Some(leased) = &mut self.lease {
            leased.recycle(more_acked);
            leased.set_terms(&self.backpressure, cx);
        }
        !is_revoked
    }

    /// Accounts for the unread entries of one block before `end` as delivered.
    fn hold_taken(&mut self, end: u64, port: Port, cx: &mut Ctx) {
        let ordinal = self.cursor.read();
        let most = u32::try_from(end - ordinal).unwrap_or(u32::MAX);
        let run = cx.log.run(self.slot(), ordinal, most);
        let (block, first_slot, count) = run.expect("taken entries are settled and not trimmed");
        let taken = Taken::whole(&block, first_slot..first_slot + count);
        taken.hold(&mut self.cursor, ordinal, port, &block, first_slot);
        self.cursor.read_to(ordinal + u64::from(count));
        let consumer = &mut cx.consumers[port];
        self.debit(&taken, taken.messages, consumer, cx.now.mono_ns);
        cx.metrics.count_taken(count, taken.messages);
    }

    /// Chooses whether acks notify the shard. Returns `true` if some were counted without notice and
    /// must now be collected.
    pub(crate) fn set_quiet_acks(&mut self, may_be_quiet: bool, cx: &Ctx) -> bool {
        // A sample that the shard tracks ends when the shard sees its ack.
        let is_quiet = may_be_quiet && self.samples.is_empty();
        let leased = self.lease.as_mut();
        leased.is_some_and(|it| it.set_quiet(is_quiet, cx))
    }

    /// Returns whether the same entry was waiting for the lessee at the previous call.
    pub(crate) fn is_lease_stalled(&mut self, end: u64) -> bool {
        let waiting = Some(self.cursor.read()).filter(|&next| next < end);
        let leased = self.lease.as_mut();
        leased.is_some_and(|it| it.is_stalled(waiting))
    }
}
