//! A subscription, composed of parts that each own one aspect of its state.
//!
//! The cursor holds the one state of every entry. The replay set, the redelivery timers and the
//! delayed index each cover exactly the entries in the matching state.
//!
//! Only a part's own methods change its fields. `Subscription` has the methods that join several
//! parts, each in the file of the part that it is mostly about.
//!
//! | folder | parts |
//! |---|---|
//! | `continuous` | the key table and the pace of a compacted view that the shard keeps up to date |
//! | `cursor` | the state of each entry, acks, skips and the size of the backlog |
//! | `deliveries` | whether a held entry has started, its number and timeout, and how it is taken back |
//! | `dispatch` | passes, and what holds them back: caps, rates, reads, memory and chunks; read leases |
//! | `redelivery` | nacks, timeouts, stored attempts, the replay set, delays, expiry and dead letters |
//! | `overrides` | the limits and pauses of single keys |
//! | `per_entry` | the owner of what `deliveries`, `redelivery` and chunks keep for single entries |
//! | `pool` | the entries that are on offer to the workers of pools |
//! | `observe` | counters, latency samples, wait times, explanations and warnings |
//!
//! Fields ending in `_ns` are monotonic times; those ending in `_ms` are Unix times.

mod candidate;
mod compaction;
mod continuous;
mod cursor;
mod deliveries;
mod dispatch;
mod gaps;
mod info;
#[cfg(debug_assertions)]
mod invariants;
mod lossy;
mod members;
mod membership;
mod missed;
mod observe;
mod overrides;
mod per_entry;
mod pool;
mod redelivery;
mod seek;
mod table;
mod wakeup;

use std::sync::Arc;

use pelton_storage::{CursorState, Log, Position, TopicSlot};

use self::compaction::Compacted;
use self::continuous::Compactor;
use self::cursor::pages::Estimates;
use self::deliveries::{ALL, Deliveries, Exit};
use self::dispatch::backpressure::Backpressure;
use self::dispatch::drained::Questions;
use self::dispatch::key_shared::Drains;
use self::dispatch::lease::LeaseState;
use self::dispatch::memory::MemoryWait;
use self::dispatch::reads::Reads;
use self::dispatch::throttle::RateState;
use self::dispatch::tracking::Tracked;
use self::gaps::Gaps;
use self::members::Members;
use self::missed::Missed;
use self::observe::stages::Samples;
use self::observe::stats::Stats;
use self::observe::warnings::Warnings;
use self::per_entry::PerEntry;
use self::redelivery::delayed_index::DelayedIndex;
use self::redelivery::probation::Probation;
use self::redelivery::release::Release;
use self::redelivery::replay::Replay;
use self::seek::Seeks;
use self::wakeup::Wakeup;
use crate::api::{
    KeepNewest, Pause, Policy, SubscriptionProperties, SubscriptionRecord, SubscriptionSettings,
    Wait,
};
use crate::context::{Ctx, Serials};
use crate::ids::{Port, SubId};
use crate::selector::Selector;

pub(crate) use continuous::Growth;
pub(crate) use cursor::Cursor;
pub(crate) use dispatch::Pass;
pub(crate) use dispatch::lease::TokenSource;
pub(crate) use info::{SubInfo, TopicInfo};
pub(crate) use observe::stages::Picked;
pub(crate) use observe::stats::Removal;
pub(crate) use overrides::Overrides;
pub(crate) use pool::Pools;
pub(crate) use redelivery::Return;
pub(crate) use redelivery::expiry::SWEEP_ENTRIES_MAX;
pub(crate) use redelivery::timing::Lifetime;
pub(crate) use seek::Start;
pub(crate) use table::Subscriptions;

#[derive(Debug)]
pub(crate) struct Subscription {
    info: SubInfo,
    policy: Arc<Policy>,
    cursor: Cursor,
    members: Members,
    selector: Selector,
    per_entry: PerEntry,
    pools: Pools,
    /// Whether entries may have a delivery time, deadline or TTL. If not, dispatch skips those
    /// checks.
    is_timed: bool,
    /// Whether an atomic write has acked one of its entries.
    has_writes: bool,
    lease_state: LeaseState,
    backpressure: Backpressure,
    replay: Replay,
    release: Release,
    probation: Option<Box<Probation>>,
    keep_newest: Option<Box<KeepNewest>>,
    missed: Missed,
    questions: Questions,
    delayed: DelayedIndex,
    reads: Reads,
    memory: MemoryWait,
    tracked: Tracked,
    estimates: Estimates,
    seeks: Seeks,
    gaps: Gaps,
    rate: RateState,
    overrides: Overrides,
    wakeup: Wakeup,
    stats: Stats,
    samples: Samples,
    drains: Drains,
    warnings: Warnings,
    /// Present if its consumers read the compacted view, or the last one did.
    compacted: Option<Box<Compacted>>,
    /// Present if it holds the compacted view, and the shard keeps that up to date.
    compactor: Option<Box<Compactor>>,
    properties: SubscriptionProperties,
}

impl Subscription {
    /// Creates a subscription whose first unacked entry is `floor`.
    pub(crate) fn new(info: SubInfo, policy: Arc<Policy>, floor: u64, now_ns: u64) -> Self {
        let mut per_entry = PerEntry::default();
        per_entry.deliveries.apply_policy(&policy);
        Self {
            info,
            policy,
            cursor: Cursor::new(floor),
            members: Members::default(),
            selector: Selector::default(),
            per_entry,
            pools: Pools::default(),
            is_timed: false,
            has_writes: false,
            lease_state: LeaseState::default(),
            backpressure: Backpressure::default(),
            replay: Replay::default(),
            release: Release::default(),
            probation: None,
            keep_newest: None,
            missed: Missed::default(),
            questions: Questions::new(),
            delayed: DelayedIndex::default(),
            reads: Reads::default(),
            memory: MemoryWait::default(),
            tracked: Tracked::default(),
            estimates: Estimates::default(),
            seeks: Seeks::default(),
            gaps: Gaps::default(),
            rate: RateState::default(),
            overrides: Overrides::default(),
            wakeup: Wakeup::default(),
            stats: Stats::new(floor, now_ns),
            samples: Samples::default(),
            drains: Drains::default(),
            warnings: Warnings::default(),
            compacted: None,
            compactor: None,
            properties: SubscriptionProperties::new(),
        }
    }

    /// Opens the cursor of a new subscription on a topic that has had `appended` messages.
    pub(crate) fn open(&mut self, appended: u64, serials: Serials, log: &mut Log) {
        self.on_placed(appended, log);
        self.seeks.fence(serials);
        if self.info.durable {
            self.cursor.open(self.info.topic.slot, self.info.key, log);
        }
    }

    /// Restores the stored settings and the recovered cursor, on a topic that holds `appended`
    /// messages.
    pub(crate) fn restore(
        &mut self,
        record: &SubscriptionRecord,
        state: Option<&CursorState>,
        appended: u64,
        cx: &mut Ctx,
    ) {
        cx.log.open_sub(self.slot(), self.info.key, None);
        match (state, record.starts_after) {
            (Some(state), _) => self.cursor.restore(state, self.info.topic.slot, &cx.log),
            (None, Some((ledger, entry))) => self.cursor.restore_start(
                Position { ledger, entry },
                self.info.topic.slot,
                self.info.key,
                &mut cx.log,
            ),
            (None, None) => {}
        }
        self.stats = Stats::new(self.floor(), cx.now.mono_ns);
        self.on_placed(appended, &mut cx.log);
        self.members.on_restored();
        self.restore_attempts(state, cx);
        self.restore_settings(record, cx);
    }

    /// The caller must configure the topic's rate limits afterwards.
    pub(crate) fn restore_settings(&mut self, record: &SubscriptionRecord, cx: &mut Ctx) {
        self.rate.set_own(record.dispatch_rate);
        self.set_properties(record.properties.clone(), cx);
        self.overrides.restore(&record.key_overrides, cx);
        self.set_paused(Pause::of_fields(record.paused, record.paused_until_ms), cx);
        if let Some(limit) = record.keep_newest {
            self.set_keep_newest(limit, cx);
        }
    }

    /// Adds the settings that differ from the defaults to `all`.
    pub(crate) fn describe_settings(&self, all: &mut SubscriptionSettings) {
        let name = || self.info.name.to_string();
        if let Some(rate) = self.rate.own() {
            all.rates.insert(name(), rate);
        }
        if self.is_lossy() {
            all.keep_newest.insert(name(), self.keep_newest());
        }
        if !self.properties.is_empty() {
            all.properties.insert(name(), self.properties.clone());
        }
        let pause = self.backpressure.own_pause();
        if pause != Pause::Off {
            all.paused.insert(name());
            (all.paused_until_ms).extend(pause.until_ms().map(|it| (name(), it)));
        }
        if !self.overrides.table().is_empty() {
            (all.key_overrides).insert(name(), self.overrides.table().clone());
        }
    }

    pub(crate) fn record(&self) -> SubscriptionRecord {
        SubscriptionRecord {
            dispatch_rate: self.rate.own(),
            key_overrides: self.overrides.table().clone(),
            starts_after: self.cursor.starts_after(),
            keep_newest: self.keep_newest().if_lossy(),
            properties: self.properties.clone(),
            ..SubscriptionRecord::new(&self.info.name, self.info.key)
                .with_pause(self.backpressure.own_pause())
        }
    }

    pub(crate) fn info(&self) -> &SubInfo {
        &self.info
    }

    #[inline]
    pub(crate) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    #[inline]
    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    #[inline]
    pub(crate) fn backpressure(&self) -> &Backpressure {
        &self.backpressure
    }

    #[inline]
    pub(crate) fn deliveries(&self) -> &Deliveries {
        &self.per_entry.deliveries
    }

    #[inline]
    pub(crate) fn seeks(&self) -> &Seeks {
        &self.seeks
    }

    #[inline]
    pub(crate) fn counters(&self) -> &Stats {
        &self.stats
    }

    #[inline]
    pub(crate) fn rate(&self) -> &RateState {
        &self.rate
    }

    #[inline(always)]
    pub(crate) fn pools(&self) -> &Pools {
        &self.pools
    }

    #[inline(always)]
    pub(crate) fn pools_mut(&mut self) -> &mut Pools {
        &mut self.pools
    }

    pub(crate) fn rate_mut(&mut self) -> &mut RateState {
        &mut self.rate
    }

    pub(crate) fn samples_mut(&mut self) -> &mut Samples {
        &mut self.samples
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.policy
    }

    #[inline]
    fn slot(&self) -> TopicSlot {
        self.info.topic.slot
    }

    /// Returns the port slots of the attached consumers.
    #[inline]
    pub(crate) fn ports(&self) -> &[Port] {
        self.members.ports()
    }

    /// Returns the first unacked ordinal.
    #[inline]
    pub(crate) fn floor(&self) -> u64 {
        self.cursor.window().floor()
    }

    /// Returns the end of the entries that no longer wait for a subscriber because of this one.
    pub(crate) fn passed_end(&self) -> u64 {
        if self.info.only_looks() {
            0
        } else {
            self.floor()
        }
    }

    #[inline]
    pub(crate) fn is_scheduled(&self) -> bool {
        self.wakeup.is_scheduled()
    }

    /// Returns the first ordinal that must not be trimmed. A non-durable subscription keeps entries
    /// only for a scheduled pass, unless it is lossy and so has a bounded backlog.
    #[inline]
    pub(crate) fn kept_from(&self) -> Option<u64> {
        let lowest = self.floor().min(self.seeks.lowest_target());
        let lowest = lowest.min(self.lease_state.kept_from());
        (self.info.durable || self.is_scheduled() || self.is_lossy()).then_some(lowest)
    }

    /// Applies a new policy, also to pending entries.
    pub(crate) fn set_policy(&mut self, policy: Arc<Policy>, cx: &mut Ctx) {
        // An offer has the expiry time of the old policy.
        self.take_back(ALL, None, Exit::Stay, cx);
        self.per_entry.deliveries.apply_policy(&policy);
        self.policy = policy;
        self.backpressure
            .apply_caps(&self.members, &self.policy, &mut cx.consumers);
        self.selector.set_policy(&self.policy);
        self.update_pause(cx);
        if !self.members.parks_delayed(&self.policy) {
            self.release_delayed(cx);
        }
        self.check_ack_ranges(cx);
        self.skip_damaged(cx);
        self.arm_timer(cx);
        self.schedule(cx);
    }

    /// Queues a dispatch pass for the next tick.
    #[inline(always)]
    pub(crate) fn schedule(&mut self, cx: &mut Ctx) {
        if self.wakeup.queue_pass(self.info.id, &mut cx.scheduler) && self.rate.is_limited() {
            cx.scheduler.contenders.push(self.info.id);
        }
    }

    /// Records that the subscription was taken from the run queue.
    #[inline]
    pub(crate) fn dequeue(&mut self) {
        self.wakeup.dequeue_pass();
    }

    /// Sets the monotonic timer to the earliest deadline of any part.
    pub(crate) fn arm_timer(&mut self, cx: &mut Ctx) {
        let selector = match &self.selector {
            Selector::Failover(election) => election.next_deadline_ns(),
            Selector::KeyedPool(pool) => pool.queues.next_due_ns(),
            _ => None,
        };
        let deadlines = [
            self.per_entry
                .history
                .next_due_ns()
                .filter(|_| !self.release.is_behind()),
            self.per_entry.history.next_clock_check_ns(cx.now.mono_ns),
            // Timeouts that one turn has left are due in the next, not again in this one.
            self.per_entry
                .deliveries
                .next_timeout_ns()
                .map(|it| it.max(cx.now.mono_ns + 1)),
            self.probation.as_ref().and_then(|it| it.next_deadline_ns()),
            self.per_entry.chunks.next_due_ns(),
            self.pools.next_tick_ns(),
            selector,
            self.abandoned_at_ns(),
            self.rate.wake_ns(),
            (self.overrides).next_end_ns(self.backpressure.own_pause(), cx.now),
            self.compactor.as_ref().and_then(|it| it.due_ns()),
        ];
        let next_ns = deadlines.into_iter().flatten().min().unwrap_or(u64::MAX);
        self.wakeup
            .set_timer(self.info.id, next_ns, &mut cx.scheduler);
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Ctx) {
        let now_ns = cx.now.mono_ns;
        self.wakeup.on_timer(self.info.id, &mut cx.scheduler);
        self.rate.expire(now_ns);
        if (self.backpressure.own_pause().until_ms()).is_some_and(|it| it <= cx.now.wall_ms) {
            self.set_paused(Pause::Off, cx);
        }
        let resumed = self.overrides.resumed(cx.now.wall_ms);
        if !resumed.is_empty() {
            self.change_overrides(resumed, cx);
        }
        if let Some(pool) = self.selector.keyed_pool_mut() {
            pool.queues.advance(now_ns);
            if pool.queues.has_overruns() {
                self.check_overruns(cx);
            }
        }
        self.per_entry
            .deliveries
            .tick(&mut self.pools, &self.info, self.cursor.window(), cx);
        if let Selector::Failover(election) = &mut self.selector {
            let step = election.tick(now_ns);
            self.apply_election(step, cx);
        }
        self.follow_wall_clock(cx);
        self.release_redeliveries(now_ns, cx);
        self.update_probation(cx);
        self.per_entry
            .chunks
            .copy_abandoned(&self.info, self.cursor.window(), cx);
        self.arm_timer(cx);
        self.schedule(cx);
    }

    /// See [`crate::Broker::follow_wall_clock`].
    pub(crate) fn on_clock_check(&mut self, cx: &mut Ctx) {
        if !self.per_entry.history.is_empty() {
            self.follow_wall_clock(cx);
            self.arm_timer(cx);
        }
    }

    /// Stores what the next run needs to know, and returns the unacked messages that the shutdown discards.
    /// The topic has had `appended` messages, and the acks so far must have been collected.
    pub(crate) fn before_shutdown(&mut self, appended: u64, cx: &mut Ctx) -> u64 {
        self.store_search(cx);
        match self.keeps_backlog()
            && self.info.topic.durability == pelton_storage::Durability::Memory
        {
            true => self.stats.backlog_messages(appended),
            false => 0,
        }
    }

    /// Marks the subscription as in transit to another shard.
    pub(crate) fn suspend(&mut self, now_ns: u64) {
        self.stats.interrupt(Wait::Moving, now_ns);
    }

    /// Rebinds a migrated subscription to its new shard.
    pub(crate) fn rebind(&mut self, id: SubId, topic: TopicInfo, log: &Log) {
        (self.info.id, self.info.topic) = (id, topic);
        self.samples.on_moved();
        // The new log has its own count of appended bytes.
        self.cursor.forget_backlog_bytes();
        if let Some(compactor) = &mut self.compactor {
            compactor.forget_ticket();
        }
        // The timers for read retries stayed on the old shard.
        self.retry_unreadable(log);
        if let Some(probation) = &mut self.probation {
            probation.on_moved();
        }
    }

    /// Restarts timers and dispatch after a migration.
    pub(crate) fn resume(&mut self, cx: &mut Ctx) {
        for port in self.ports().to_vec() {
            if cx.consumers[port].rebind(self.info.id) {
                self.wake_consumer(port, cx);
            }
            self.check_demand(port, cx);
        }
        self.register_share(cx);
        self.overrides.charge(self.overrides.bytes(), cx);
        self.arm_timer(cx);
        self.release_delayed(cx);
        self.schedule(cx);
    }
}
