//! An attached consumer: its permits, its unacked messages and whether it can receive.

mod activity;
mod cap;
mod demand;

use pelton_flow::{Account, Average, Entries, Granter, Messages};
use pelton_ordered::OrderedSet;
use pelton_storage::ReadLease;

use self::activity::Activity;
use self::demand::Receives;
use crate::api::{AttemptLimit, Backoff, ConsumerId, Effect, Limits, OnGap, Policy, Subscribe};
use crate::ids::{IdMap, Port, SubId};

pub(crate) use cap::Cap;

/// See [`Consumer::wants_lease`]. Each revoked lease in a ring keeps a block from being reused.
const MISSED_LEASES_MAX: u8 = 2;

/// The consumers of a shard, by port slot.
pub(crate) type Consumers = IdMap<Port, Consumer>;

impl Consumers {
    /// Returns the consumer with exactly this id. A seek changes the id.
    #[inline(always)]
    pub(crate) fn current(&mut self, id: ConsumerId) -> Option<&mut Consumer> {
        self.get_mut(Port(id.slot))
            .filter(|it| it.id.serial == id.serial)
    }

    /// Returns the consumer that has this id or had it before a seek.
    #[inline]
    pub(crate) fn attached(&mut self, id: ConsumerId) -> Option<&mut Consumer> {
        self.get_mut(Port(id.slot)).filter(|it| {
            let age = |serial: u32| serial.wrapping_sub(it.first_serial);
            age(id.serial) <= age(it.id.serial)
        })
    }
}

/// One consumer. A consumer that dispatch skipped for lack of permits is always parked, so its next
/// grant raises an event.
#[derive(Debug)]
pub(crate) struct Consumer {
    id: ConsumerId,
    /// The serial before any seek.
    first_serial: u32,
    /// See [`Subscribe::token`].
    token: u64,
    name: String,
    sub: SubId,
    priority_level: i32,
    /// Replaces the policy's redelivery backoff.
    backoff: Option<Box<Backoff>>,
    attempts: AttemptLimit,
    account: Account,
    is_pool: bool,
    on_gap: OnGap,
    is_embedded: bool,
    /// See [`Subscribe::keeps_order`].
    keeps_order: bool,
    /// True while the selector considers this consumer.
    listed: bool,
    parked: bool,
    /// True while at the unacked cap.
    blocked: bool,
    /// True while writable, not paused and not awaiting demand.
    open: bool,
    /// Whether it gets nothing until its application receives again.
    awaits_demand: bool,
    /// The bytes that passes have given it since then, counted at least on a lossy subscription.
    prefetched_bytes: u64,
    /// The entries that it has been given since then, while its subscription was on probation.
    recorded_entries: u32,
    /// Present if it has an ack timeout.
    receives: Option<Box<Receives>>,
    /// The sum of [`crate::Run::missed`] in this attachment.
    missed: u64,
    unwritable_ns: Option<u64>,
    end_notified: bool,
    /// The key hashes of the entries that it has returned since its last rewind, if it keeps the order.
    returned_keys: OrderedSet<u32>,
    /// How many leases in a row were revoked before the application had taken them from the ring.
    missed_leases: u8,
    /// How many entries its handler was last measured to take in a short turn, or else 0.
    handler_entries: u32,
    /// The held messages that count towards the unacked caps.
    unacked: u64,
    /// The held chunks that do not.
    uncapped: u64,
    average: Average,
    activity: Activity,
    /// Permits revoked by seeks, or because a pool may have less on offer.
    revoked_permits: i64,
    /// The time of the last delivery, or of attaching.
    sent_ns: u64,
}

/// A shard that is aborted closes no consumer, and their acks are lost all the same.
impl Drop for Consumer {
    fn drop(&mut self) {
        self.account.refuse_acks();
    }
}

impl Consumer {
    pub(crate) fn on_gap(&self) -> OnGap {
        self.on_gap
    }

    pub(crate) fn new(
        request: Subscribe,
        is_pool: bool,
        serial: u32,
        sub: SubId,
        now_ns: u64,
    ) -> Self {
        Self {
            is_embedded: request.is_embedded,
            keeps_order: !is_pool && request.keeps_order(),
            id: ConsumerId {
                slot: request.slot,
                serial,
            },
            first_serial: serial,
            attempts: AttemptLimit::of(&request),
            token: request.token,
            name: request.consumer,
            sub,
            priority_level: request.priority_level,
            backoff: request.delays.redelivery.map(Box::new),
            account: request.account,
            is_pool,
            on_gap: request.on_gap,
            listed: false,
            parked: false,
            blocked: false,
            open: true,
            awaits_demand: false,
            prefetched_bytes: 0,
            recorded_entries: 0,
            receives: Receives::new(request.delays.ack_timeout_ms),
            missed: 0,
            unwritable_ns: None,
            end_notified: false,
            returned_keys: OrderedSet::new(),
            missed_leases: 0,
            handler_entries: 0,
            unacked: 0,
            uncapped: 0,
            average: Average::default(),
            activity: Activity::default(),
            revoked_permits: 0,
            sent_ns: now_ns,
        }
    }

    pub(crate) fn id(&self) -> ConsumerId {
        self.id
    }

    pub(crate) fn token(&self) -> u64 {
        self.token
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn sub(&self) -> SubId {
        self.sub
    }

    pub(crate) fn priority_level(&self) -> i32 {
        self.priority_level
    }

    /// See [`Subscribe::is_embedded`].
    pub(crate) fn is_embedded(&self) -> bool {
        self.is_embedded
    }

    /// Returns the delay after the `count`-th nack of an entry, given the backoff of the `policy`.
    pub(crate) fn backoff_ns(&self, policy: &Backoff, count: u32) -> u64 {
        match &self.backoff {
            Some(own) => own.delay_ns(count),
            None if policy.initial_ms > 0 => policy.delay_ns(count),
            // A Pulsar client has waited before its nack.
            None if !self.is_embedded || count == 1 => 0,
            None => Backoff::AFTER_FIRST_RETRY.delay_ns(count - 1),
        }
    }

    /// Returns the limits after which an entry that fails with this consumer is given up.
    pub(crate) fn attempt_limits(&self, policy: &Policy) -> Option<Limits> {
        self.attempts.under(policy)
    }

    pub(crate) fn account(&self) -> &Account {
        &self.account
    }

    pub(crate) fn unacked(&self) -> u64 {
        self.unacked.wrapping_add(self.uncapped)
    }

    pub(crate) fn capped_unacked(&self) -> u64 {
        self.unacked
    }

    pub(crate) fn listed(&self) -> bool {
        self.listed
    }

    pub(crate) fn port(&self) -> Port {
        Port(self.id.slot)
    }

    fn first_id(&self) -> ConsumerId {
        ConsumerId {
            serial: self.first_serial,
            ..self.id
        }
    }

    /// Starts a new attachment without permits in the same port, after a seek. Returns the source
    /// of its permits.
    pub(crate) fn reset(&mut self, serial: u32, paused: bool, now_ns: u64) -> Granter {
        let (granter, account) = self.account.renewed();
        self.revoke_permits();
        self.account = account;
        self.activity = Activity::default();
        self.average = Average::default();
        (self.parked, self.blocked, self.end_notified) = (false, false, false);
        (self.unacked, self.returned_keys) = (0, OrderedSet::new());
        self.reset_demand();
        self.sent_ns = now_ns;
        self.set_writable(true, paused, now_ns);
        self.id.serial = serial;
        granter
    }

    /// Revokes the remaining permits, including any debt.
    pub(crate) fn close(mut self) {
        debug_assert_eq!(self.unacked(), 0, "closed with unacked messages");
        let _revoked = self.account.revoke();
        self.account.refuse_acks();
        let _too_late = self.account.take_acks(&mut Vec::new());
    }

    /// Rebinds the consumer after a migration. Returns true if a grant unparked it in transit.
    pub(crate) fn rebind(&mut self, sub: SubId) -> bool {
        self.sub = sub;
        let unparked = self.parked && !self.account.park();
        self.parked &= !unparked;
        unparked
    }

    /// Records that it has returned an entry with this key, which its next rewind keeps from being
    /// overtaken.
    pub(crate) fn want_rewind(&mut self, key_hash: u32) {
        if self.keeps_order {
            self.returned_keys.insert(key_hash);
        }
    }

    /// Returns the keys for which it wants a rewind, once.
    pub(crate) fn take_rewind(&mut self) -> OrderedSet<u32> {
        std::mem::take(&mut self.returned_keys)
    }

    pub(crate) fn set_paused(&mut self, paused: bool) {
        self.open = self.unwritable_ns.is_none() && !paused && !self.awaits_demand;
    }

    pub(crate) fn set_writable(&mut self, writable: bool, paused: bool, now_ns: u64) {
        self.unwritable_ns = (!writable).then(|| self.unwritable_ns.unwrap_or(now_ns));
        self.set_paused(paused);
    }

    /// Returns the previous value.
    #[inline]
    pub(crate) fn set_listed(&mut self, listed: bool) -> bool {
        std::mem::replace(&mut self.listed, listed)
    }

    /// Returns false if a seek reset the consumer and it has granted no permits since.
    pub(crate) fn has_resumed(&self) -> bool {
        self.id.serial == self.first_serial || self.account.granted() > 0
    }

    pub(crate) fn accepts_leases(&self) -> bool {
        self.account.accepts_leases()
    }

    #[inline(always)]
    pub(crate) fn is_pool(&self) -> bool {
        self.is_pool
    }

    /// Returns whether it is a consumer or a pool of the library, and not a handler or a Pulsar client.
    pub(crate) fn is_handle(&self) -> bool {
        self.accepts_leases() || self.is_pool
    }

    /// Takes back the unused permits.
    pub(crate) fn revoke_permits(&mut self) {
        self.revoked_permits = self.revoked_permits.saturating_add(self.account.revoke());
    }

    pub(crate) fn set_handler_entries(&mut self, entries: u32) {
        self.handler_entries = entries;
    }

    /// Returns how many entries it is known to take without making the turn long.
    pub(crate) fn entries_per_turn(&self) -> u32 {
        match self.is_handle() {
            true => u32::MAX,
            false => self.handler_entries,
        }
    }

    /// Returns whether only its permits limit what it receives, and it can enforce those itself.
    pub(crate) fn can_hold_lease(&self) -> bool {
        self.is_handle() && !self.blocked && self.open && self.returned_keys.is_empty()
    }

    /// Returns whether a new read lease would be used. After a few missed ones the application must ask
    /// for entries, or leases would pile up in the ring of one that has stopped receiving.
    pub(crate) fn wants_lease(&self, is_caught_up: bool) -> bool {
        if self.is_pool {
            return is_caught_up || self.account.is_asking();
        }
        (is_caught_up && self.missed_leases < MISSED_LEASES_MAX)
            || (self.account.is_asking() && self.account.available() > 0)
    }

    /// Returns whether an earlier lease may still be in its ring. Consumers that get their leases
    /// together need not ask, since one that has no entries would never be woken to do so.
    pub(crate) fn has_unseen_lease(&self) -> bool {
        self.missed_leases > 0 && !self.account.is_asking()
    }

    pub(crate) fn lose_lease(&mut self, lease: &ReadLease) {
        self.account.forget_ask();
        self.missed_leases = match lease.is_accepted() {
            true => 0,
            false => self.missed_leases.saturating_add(1),
        };
        self.account.set_quiet_acks(false);
    }

    /// Like [`Consumer::poll_ready`], without parking.
    pub(crate) fn is_eligible(&self) -> bool {
        !self.blocked && self.open && self.account.available() > 0
    }

    /// Returns whether the consumer can receive an entry, and parks it if it has no permits.
    #[inline(always)]
    pub(crate) fn poll_ready(&mut self) -> bool {
        if self.blocked || !self.open {
            return false;
        }
        if self.account.available() > 0 || !self.account.park() {
            return true;
        }
        self.parked = true;
        false
    }

    /// Handles a grant. Returns true if the consumer was parked.
    #[inline]
    pub(crate) fn unpark(&mut self, now_ns: u64) -> bool {
        self.activity.observe_grants(self.account.granted(), now_ns);
        std::mem::take(&mut self.parked)
    }

    /// Debits the permits for a delivery.
    #[inline(always)]
    pub(crate) fn spend(&mut self, messages: Messages, bytes: u64, now_ns: u64) {
        self.account.spend(messages);
        self.count_sent(bytes, now_ns);
    }

    /// Updates the average batch size.
    #[inline(always)]
    pub(crate) fn observe_batches(&mut self, messages: Messages, entries: Entries) {
        self.average.observe(messages, entries);
    }

    #[inline(always)]
    pub(crate) fn add_unacked(&mut self, messages: u64, cap: &Cap) {
        self.unacked += messages;
        self.apply_cap(cap);
    }

    pub(crate) fn add_uncapped(&mut self) {
        self.uncapped += 1;
    }

    /// Turns an uncapped chunk into an ordinary message that is about to be removed.
    pub(crate) fn recap(&mut self) {
        (self.uncapped, self.unacked) = (self.uncapped - 1, self.unacked + 1);
    }

    /// Returns true if this unblocks the consumer.
    #[inline(always)]
    pub(crate) fn remove_unacked(&mut self, messages: u64, cap: &Cap) -> bool {
        self.unacked -= messages;
        if !self.blocked {
            return false;
        }
        self.apply_cap(cap);
        !self.blocked
    }

    #[inline(always)]
    pub(crate) fn apply_cap(&mut self, cap: &Cap) {
        self.blocked = cap.blocks(self.blocked, self.unacked);
    }

    /// Blocks the consumer only if it is at the limit now.
    pub(crate) fn forget_peak(&mut self, cap: &Cap) {
        self.blocked = cap.blocks(false, self.unacked);
    }

    /// Returns the end-of-topic notification, once per attachment.
    pub(crate) fn notify_end(&mut self) -> Option<Effect> {
        let is_first = !std::mem::replace(&mut self.end_notified, true);
        is_first.then_some(Effect::EndOfTopic { consumer: self.id })
    }
}
