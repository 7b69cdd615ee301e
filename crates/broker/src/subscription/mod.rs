//! A subscription, composed of parts that each own one aspect of its state.
//!
//! The cursor holds the one state of every entry. The replay set, the redelivery timers and the
//! delayed index each list exactly the entries in the matching state. Each file defines a part
//! together with the `Subscription` methods that drive it.
//!
//! Fields ending in `_ns` are monotonic times; those ending in `_ms` are Unix times.

mod compaction;
mod cursor;
mod dispatch;
mod membership;
mod observe;
mod redelivery;
mod seek;
mod table;

use std::sync::Arc;

use pelton_storage::{CursorState, Durability, Log, Position, SubKey, TopicSlot};

use self::compaction::Compacted;
use self::cursor::Cursor;
use self::cursor::pages::Estimates;
use self::dispatch::backpressure::Backpressure;
use self::dispatch::chunks::Chunks;
use self::dispatch::lease::Leased;
use self::dispatch::reads::Reads;
use self::dispatch::throttle::RateState;
use self::observe::stats::Stats;
use self::observe::warnings::Warnings;
use self::redelivery::Redeliveries;
use self::redelivery::delayed::DelayedIndex;
use self::redelivery::replay::Replay;
use self::seek::Seeks;
use crate::api::{
    Policy, Subscribe, SubscriptionKind, SubscriptionProperties, SubscriptionRecord, TopicId,
    TopicSummary, Wait,
};
use crate::context::{Ctx, Serials};
use crate::ids::{Port, SubId};
use crate::scheduler::{Deadline, Timer};
use crate::selector::Selector;

pub(crate) use dispatch::Pass;
pub(crate) use observe::stats::Removal;
pub(crate) use redelivery::Return;
pub(crate) use redelivery::expiry::SWEEP_ENTRIES_MAX;
pub(crate) use redelivery::timing::Lifetime;
pub(crate) use seek::Start;
pub(crate) use table::Subscriptions;

/// The identity of a topic on this shard.
#[derive(Clone, Debug)]
pub(crate) struct TopicInfo {
    pub(crate) id: TopicId,
    pub(crate) name: Arc<str>,
    pub(crate) slot: TopicSlot,
    pub(crate) durability: Durability,
}

impl TopicInfo {
    /// Returns the partitioned topic's name and the partition number, if this is a partition.
    pub(crate) fn partition(&self) -> Option<(&str, u32)> {
        let (parent, number) = self.name.rsplit_once("-partition-")?;
        Some((parent, number.parse().ok()?))
    }

    pub(crate) fn summary(&self) -> TopicSummary {
        TopicSummary {
            name: self.name.to_string(),
            durability: self.durability,
        }
    }

    pub(crate) fn new_selector(&self, first: &Subscribe, policy: &Policy) -> Selector {
        let partition = self.partition().map(|(_, number)| number);
        Selector::new(first, &self.name, partition, policy)
    }
}

/// The identity of a subscription on this shard.
#[derive(Debug)]
pub(crate) struct SubInfo {
    pub(crate) id: SubId,
    pub(crate) name: Box<str>,
    pub(crate) key: SubKey,
    /// Whether it outlives its consumers and keeps unacked entries from being trimmed.
    pub(crate) durable: bool,
    pub(crate) topic: TopicInfo,
}

#[derive(Debug)]
pub(crate) struct Subscription {
    info: SubInfo,
    policy: Arc<Policy>,
    cursor: Cursor,
    dispatcher: Dispatcher,
    lease: Option<Box<Leased>>,
    backpressure: Backpressure,
    replay: Replay,
    redeliveries: Redeliveries,
    delayed: DelayedIndex,
    reads: Reads,
    estimates: Estimates,
    seeks: Seeks,
    rate: RateState,
    wakeup: Wakeup,
    stats: Stats,
    warnings: Warnings,
    /// Present if its consumers read the compacted view, or the last one did.
    compacted: Option<Compacted>,
    properties: SubscriptionProperties,
}

/// The attached consumers and how entries are routed to them.
#[derive(Debug)]
struct Dispatcher {
    kind: SubscriptionKind,
    reorders: Reorders,
    /// Port slots in order of arrival.
    consumers: Vec<Port>,
    selector: Selector,
    chunks: Chunks,
    /// Whether entries may have a delivery time, deadline or TTL. If not, dispatch skips those
    /// checks.
    timed: bool,
}

/// The causes for which later entries overtake an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reorders {
    /// Its delivery time.
    delays: bool,
    /// A nack. Otherwise that rewinds the subscription.
    nacks: bool,
}

impl Reorders {
    const SHARED: Reorders = Reorders {
        delays: true,
        nacks: true,
    };

    fn of(request: &Subscribe) -> Reorders {
        match request.kind.is_single() {
            true => Reorders {
                delays: request.delays.delivery,
                nacks: request.delays.redelivery.is_some(),
            },
            false => Reorders::SHARED,
        }
    }
}

/// The subscription's entries in the scheduler.
#[derive(Debug, Default)]
struct Wakeup {
    /// True while in the run queue, so repeated wake-ups cause one pass.
    dispatch_scheduled: bool,
    acks_queued: bool,
    deadline: Deadline,
}

impl Subscription {
    /// Creates a subscription whose first unacked entry is `floor`.
    pub(crate) fn new(info: SubInfo, policy: Arc<Policy>, floor: u64, now_ns: u64) -> Self {
        Self {
            info,
            policy,
            cursor: Cursor::new(floor),
            dispatcher: Dispatcher {
                kind: SubscriptionKind::Shared,
                reorders: Reorders::SHARED,
                consumers: Vec::new(),
                selector: Selector::default(),
                chunks: Chunks::default(),
                timed: false,
            },
            lease: None,
            backpressure: Backpressure::default(),
            replay: Replay::default(),
            redeliveries: Redeliveries::default(),
            delayed: DelayedIndex::default(),
            reads: Reads::default(),
            estimates: Estimates::default(),
            seeks: Seeks::default(),
            rate: RateState::default(),
            wakeup: Wakeup::default(),
            stats: Stats::new(floor, now_ns),
            warnings: Warnings::default(),
            compacted: None,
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
        self.set_own_rate(record.dispatch_rate);
        self.set_properties(record.properties.clone());
        self.set_paused(record.paused, cx);
    }

    pub(crate) fn record(&self) -> SubscriptionRecord {
        SubscriptionRecord {
            dispatch_rate: self.own_rate(),
            paused: self.backpressure.is_paused_by_operator(),
            starts_after: self.cursor.starts_after(),
            properties: self.properties.clone(),
            ..SubscriptionRecord::new(&self.info.name, self.info.key)
        }
    }

    pub(crate) fn info(&self) -> &SubInfo {
        &self.info
    }

    pub(crate) fn properties(&self) -> &SubscriptionProperties {
        &self.properties
    }

    pub(crate) fn set_properties(&mut self, properties: SubscriptionProperties) {
        self.properties = properties;
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.policy
    }

    #[inline]
    fn slot(&self) -> TopicSlot {
        self.info.topic.slot
    }

    /// Returns the port slots of the attached consumers.
    pub(crate) fn ports(&self) -> &[Port] {
        &self.dispatcher.consumers
    }

    /// Returns the first unacked ordinal.
    #[inline]
    pub(crate) fn floor(&self) -> u64 {
        self.cursor.window().floor()
    }

    /// Returns whether the subscription survives a restart.
    #[inline]
    pub(crate) fn is_stored(&self) -> bool {
        self.info.topic.durability.is_stored() && self.info.durable
    }

    #[inline]
    pub(crate) fn is_scheduled(&self) -> bool {
        self.wakeup.dispatch_scheduled
    }

    /// Returns the first ordinal that must not be trimmed. A non-durable subscription pins entries
    /// only for a scheduled pass.
    #[inline]
    pub(crate) fn pinned_from(&self) -> Option<u64> {
        let lowest = self.floor().min(self.seeks.lowest_target());
        (self.info.durable || self.is_scheduled()).then_some(lowest)
    }

    /// Applies a new policy, also to pending entries.
    pub(crate) fn set_policy(&mut self, policy: Arc<Policy>, cx: &mut Ctx) {
        self.policy = policy;
        self.apply_caps(&mut cx.consumers);
        self.dispatcher.selector.set_policy(&self.policy);
        self.update_pause(cx);
        self.release_delayed_if_disabled(cx);
        self.check_ack_ranges(cx);
        self.skip_damaged(cx);
        self.arm_timer(cx);
        self.schedule(cx);
    }

    /// Queues a dispatch pass for the next tick.
    #[inline(always)]
    pub(crate) fn schedule(&mut self, cx: &mut Ctx) {
        if !self.wakeup.dispatch_scheduled {
            self.wakeup.dispatch_scheduled = true;
            cx.scheduler.run_queue.push_back(self.info.id);
            if self.is_rate_limited() {
                cx.scheduler.claims.push(self.info.id);
            }
        }
    }

    /// Records that the subscription was taken from the run queue.
    #[inline]
    pub(crate) fn dequeue(&mut self) {
        self.wakeup.dispatch_scheduled = false;
    }

    /// Sets the monotonic timer to the earliest deadline of any part.
    pub(crate) fn arm_timer(&mut self, cx: &mut Ctx) {
        let election = match &self.dispatcher.selector {
            Selector::Failover(election) => election.next_deadline_ns(),
            _ => None,
        };
        let deadlines = [
            self.redeliveries.next_due_ns(),
            self.dispatcher.chunks.next_due_ns(),
            election,
            self.abandoned_at_ns(),
            self.rate.wake_ns(),
        ];
        let next_ns = deadlines.into_iter().flatten().min().unwrap_or(u64::MAX);
        let timer = Timer::Subscription(self.info.id);
        cx.scheduler
            .timers
            .set(timer, &mut self.wakeup.deadline, next_ns);
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Ctx) {
        let now_ns = cx.now.mono_ns;
        self.wakeup.deadline.clear();
        self.rate.expire(now_ns);
        if let Selector::Failover(election) = &mut self.dispatcher.selector {
            let step = election.tick(now_ns);
            self.apply_election(step, cx);
        }
        self.release_redeliveries(now_ns, &cx.log);
        self.copy_abandoned(cx);
        self.arm_timer(cx);
        self.schedule(cx);
    }

    /// Cancels the timers and queued work on this shard.
    fn unschedule(&mut self, cx: &mut Ctx) {
        cx.scheduler
            .timers
            .cancel(Timer::Subscription(self.info.id), &mut self.wakeup.deadline);
        self.wakeup = Wakeup::default();
        self.delayed.cancel_timer(self.info.id, &mut cx.scheduler);
        self.reads.set_starved(false);
        cx.dead_letters.cancel(self.info.id);
    }

    /// Marks the subscription as in transit to another shard.
    pub(crate) fn suspend(&mut self, now_ns: u64) {
        self.stats.interrupt(Wait::Moving, now_ns);
    }

    /// Rebinds a migrated subscription to its new shard.
    pub(crate) fn rebind(&mut self, id: SubId, topic: TopicInfo, log: &Log) {
        (self.info.id, self.info.topic) = (id, topic);
        // The new log has its own count of appended bytes.
        self.cursor.backlog_mut().forget_size();
        // The timers for read retries stayed on the old shard.
        self.retry_unreadable(log);
    }

    /// Restarts timers and dispatch after a migration.
    pub(crate) fn resume(&mut self, cx: &mut Ctx) {
        for port in self.dispatcher.consumers.clone() {
            if cx.consumers[port].rebind(self.info.id) {
                self.wake_consumer(port, cx);
            }
        }
        self.arm_timer(cx);
        self.arm_delayed(cx);
        self.schedule(cx);
    }
}
