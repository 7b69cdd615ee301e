//! A read lease: the only consumer takes entries from the topic's shared tail without a pass.
//!
//! The subscription learns of takes and acks afterwards, and accounts for them as a pass and an ack
//! would have. While it has a lease, no pass delivers anything and only settling reads the ack
//! counter.

use std::ops::Range;
use std::sync::Arc;

use pelton_storage::ReadLease;

use super::Taken;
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

impl Subscription {
    #[inline(always)]
    pub(crate) fn is_leased(&self) -> bool {
        self.lease.is_some()
    }

    /// Returns whether a pass would have nothing to do before the next append.
    pub(crate) fn has_read_all(&self, end: u64) -> bool {
        self.cursor.read() >= end || self.cursor.first_unread() >= end
    }

    /// Returns whether every consumer is a handle of the library, to which a pass runs no user code.
    pub(crate) fn has_only_handles(&self, cx: &Ctx) -> bool {
        self.attached(cx).all(|it| it.accepts_leases())
    }

    /// Like [`Self::has_only_handles`], but `false` if there are too many to check in each pass.
    pub(crate) fn has_few_handles(&self, cx: &Ctx) -> bool {
        self.ports().len() <= 16 && self.has_only_handles(cx)
    }

    /// Returns the consumer to which a pass would give every unread entry that its permits allow.
    pub(crate) fn lessee(&self, cx: &Ctx) -> Option<Port> {
        let &[port] = &self.dispatcher.consumers[..] else {
            return None;
        };
        let is_selected = match &self.dispatcher.selector {
            Selector::Exclusive(_) | Selector::Shared(_) => true,
            Selector::Failover(election) => election.may_start() == Some(port.0),
            Selector::KeyShared(_) => false,
        };
        let needs_pass = !self.info.durable
            || self.dispatcher.timed
            || self.is_rate_limited()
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
        self.stats.samples.remove(&(next..u64::MAX));
        self.stats.waits.enter(Wait::CaughtUp, cx.now.mono_ns);
        self.lease = Some(Box::new(Leased {
            lease: Arc::clone(reader.lease()),
            port,
            taken: next,
            acked: 0..0,
            more_acked: Vec::new(),
            is_quiet: false,
            waiting: None,
        }));
        self.set_lease_terms(cx);
        cx.effects.push_back(Effect::Lease { consumer, reader });
        true
    }

    fn set_lease_terms(&self, cx: &Ctx) {
        let Some(leased) = &self.lease else { return };
        let consumer = &cx.consumers[leased.port];
        let headroom = self.backpressure.headroom(consumer.capped_unacked());
        let limit = (consumer.account().delivered()).saturating_add_signed(headroom);
        let interval_ns = cx.sampler.interval_ns(cx.scheduler.tails.listed().len());
        leased.lease.set_terms(limit, interval_ns);
    }

    /// Stops further takes. The lease ends when the topic is next settled.
    pub(crate) fn revoke_lease(&mut self, cx: &mut Ctx) {
        if let Some(leased) = &self.lease {
            leased.lease.revoke();
            cx.consumers[leased.port].lose_lease();
        }
    }

    /// Reads the acks and then the takes. The appends must be read after both, so that acked entries
    /// are known as taken, and taken ones as appended. Returns whether there are any.
    pub(crate) fn observe_lease(&mut self, cx: &Ctx) -> bool {
        self.lease.as_mut().is_some_and(|leased| {
            let account = cx.consumers[leased.port].account();
            leased.acked = account.take_acks(&mut leased.more_acked);
            let before = std::mem::replace(&mut leased.taken, leased.lease.taken());
            before < leased.taken || !leased.acked.is_empty() || !leased.more_acked.is_empty()
        })
    }

    /// Applies what [`Self::observe_lease`] has read. Returns `false` if the lease has ended.
    pub(crate) fn settle_lease(&mut self, cx: &mut Ctx) -> bool {
        let Some(leased) = &mut self.lease else {
            return false;
        };
        let (port, taken) = (leased.port, leased.taken);
        let acked = std::mem::take(&mut leased.acked);
        let mut more_acked = std::mem::take(&mut leased.more_acked);
        let is_revoked = leased.lease.is_revoked();
        let was_free = !self.backpressure.blocked() && cx.consumers[port].can_hold_lease();
        while self.cursor.read() < taken {
            self.hold_taken(taken, port, cx);
        }
        while let Some(timing) = cx.consumers[port].account().take_timing(taken) {
            self.adopt_sample(timing, cx);
        }
        self.apply_counted_acks(port, acked, cx);
        self.apply_ack_ranges(port, &mut more_acked, cx);
        if was_free {
            // The acks may have come before the takes, and then no limit was reached.
            self.backpressure.forget_peak(&mut cx.consumers[port]);
        }
        if is_revoked {
            self.lease = None;
            self.sample_untaken(cx);
            self.schedule(cx);
        } else if let Some(leased) = &mut self.lease {
            leased.more_acked = more_acked;
        }
        self.set_lease_terms(cx);
        !is_revoked
    }

    /// Accounts for the unread entries of one block before `end` as delivered.
    fn hold_taken(&mut self, end: u64, port: Port, cx: &mut Ctx) {
        let ordinal = self.cursor.read();
        let most = u32::try_from(end - ordinal).unwrap_or(u32::MAX);
        let run = cx.log.run(self.slot(), ordinal, most);
        let (block, first_slot, count) = run.expect("taken entries are settled and not trimmed");
        let taken = Taken::whole(&block, first_slot..first_slot + count);
        self.hold(ordinal, port, &block, first_slot, &taken);
        self.cursor.read_to(ordinal + u64::from(count));
        let consumer = &mut cx.consumers[port];
        self.debit(&taken, taken.messages, consumer, cx.now.mono_ns);
        cx.metrics.count_taken(count, taken.messages);
    }

    /// Chooses whether acks notify the shard. Returns `true` if some were counted without notice and
    /// must now be collected.
    pub(crate) fn set_quiet_acks(&mut self, may_be_quiet: bool, cx: &Ctx) -> bool {
        // A sample that the shard tracks ends when the shard sees its ack.
        let is_quiet = may_be_quiet && self.stats.samples.is_empty();
        let Some(leased) = self.lease.as_mut().filter(|it| it.is_quiet != is_quiet) else {
            return false;
        };
        leased.is_quiet = is_quiet;
        cx.consumers[leased.port].account().set_quiet_acks(is_quiet) && !is_quiet
    }

    /// Returns whether the same entry was waiting for the lessee at the previous call.
    pub(crate) fn is_lease_stalled(&mut self, end: u64) -> bool {
        let waiting = Some(self.cursor.read()).filter(|&next| next < end);
        let leased = self.lease.as_mut();
        leased.is_some_and(|it| std::mem::replace(&mut it.waiting, waiting) == waiting)
            && waiting.is_some()
    }
}
