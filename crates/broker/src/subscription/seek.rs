//! Seeks.
//!
//! A seek immediately gives every consumer a new id, so acks for earlier deliveries are ignored.
//! The cursor moves once the seek's record is as durable as the topic. Until then nothing is
//! delivered or acked. If the log fails, the cursor stays and held entries are redelivered.

use std::num::NonZeroU64;

use pelton_storage::{Log, Position, Ticket, TopicSlot};

use super::Subscription;
use super::cursor::Cursor;
use super::cursor::moves::LaterAcks;
use super::cursor::window::State;
use super::deliveries::{ALL, Exit};
use super::dispatch::chunks::Chunks;
use super::missed::Missed;
use super::redelivery::release::Release;
use super::redelivery::timing::{Lifetime, Timing};
use crate::api::{
    AckSet, ConsumerId, Effect, InitialPosition, LastPosition, Policy, Reason, Reply, SeekTo, Why,
};
use crate::context::{Ctx, Serials};
use crate::selector::Selector;

/// The most undeliverable entries at the end of a topic that one request looks past.
const LOOK_BACK_ENTRIES_MAX: u64 = 65_536;

/// A resolved seek target.
#[derive(Debug)]
pub(crate) struct Start {
    ordinal: u64,
    acks: LaterAcks,
}

impl Start {
    pub(crate) fn ordinal(&self) -> u64 {
        self.ordinal
    }

    pub(crate) fn resolve(log: &Log, slot: TopicSlot, to: &SeekTo) -> Self {
        let ordinal = match *to {
            SeekTo::Start(InitialPosition::Earliest) => log.first(slot),
            SeekTo::Start(InitialPosition::Latest) => log.ready_end(slot),
            SeekTo::Start(InitialPosition::At(position)) => log.ordinal_at_or_after(slot, position),
            SeekTo::Start(InitialPosition::Since(ms)) => log.first_published_since(slot, ms),
            SeekTo::Message { position, index } => {
                return Self::within(log, slot, position, |set| {
                    index.checked_sub(1).map(|last| set.ack_through(last));
                });
            }
            SeekTo::Part {
                position,
                ref still,
            } => {
                return Self::within(log, slot, position, |set| {
                    set.merge(still);
                });
            }
        };
        Start::at(ordinal)
    }

    fn at(ordinal: u64) -> Self {
        let acks = LaterAcks::default();
        Start { ordinal, acks }
    }

    /// Returns the start of a rewind to here, which leaves the earlier entries of `cursor` acked or unacked.
    pub(crate) fn without_skipping(self, cursor: &Cursor, seeks: &Seeks) -> Self {
        let ordinal = (self.ordinal.min(cursor.window().floor())).min(seeks.lowest_target);
        // A pending seek is about to erase the cursor's acks.
        let acks = match seeks.is_pending() {
            true => LaterAcks::default(),
            false => cursor.acks_before(self.ordinal),
        };
        Start { ordinal, acks }
    }

    fn within(
        log: &Log,
        slot: TopicSlot,
        position: Position,
        ack: impl FnOnce(&mut AckSet),
    ) -> Self {
        let Some(ordinal) = log.ordinal(slot, position) else {
            return Start::at(log.ordinal_after(slot, position));
        };
        let messages = log.messages(slot, ordinal).unwrap_or(0);
        let mut set = AckSet::full(messages);
        ack(&mut set);
        match set.left() {
            0 => Start::at(ordinal + 1),
            left if left == messages => Start::at(ordinal),
            _ => {
                let acks = LaterAcks::within(ordinal, set);
                Start { ordinal, acks }
            }
        }
    }
}

/// The seeks of a subscription that are not yet durable.
#[derive(Debug)]
pub(crate) struct Seeks {
    pending: u32,
    /// The lowest pending target, or `u64::MAX`.
    lowest_target: u64,
    last_target: u64,
    last_ns: u64,
    /// Lower serials predate the last seek, or belong to an earlier subscription of the same name.
    first_serial: u32,
    /// How long a non-durable subscription waits for clients to reconnect after a seek.
    grace_until_ns: Option<NonZeroU64>,
}

impl Default for Seeks {
    fn default() -> Self {
        Self {
            pending: 0,
            lowest_target: u64::MAX,
            last_target: 0,
            last_ns: 0,
            first_serial: 0,
            grace_until_ns: None,
        }
    }
}

impl Seeks {
    pub(super) fn lowest_target(&self) -> u64 {
        self.lowest_target
    }

    /// Invalidates all serials issued so far.
    pub(super) fn fence(&mut self, serials: Serials) {
        self.first_serial = serials.peek();
    }

    pub(super) fn end_grace(&mut self) {
        self.grace_until_ns = None;
    }

    fn begin_grace(&mut self, policy: &Policy, now_ns: u64) {
        let grace_ns = policy.non_durable_seek_grace_ms.saturating_mul(1_000_000);
        self.grace_until_ns = NonZeroU64::new(now_ns.saturating_add(grace_ns).max(1));
    }

    fn grace_until_ns(&self) -> Option<u64> {
        self.grace_until_ns.map(NonZeroU64::get)
    }

    #[inline]
    pub(crate) fn is_pending(&self) -> bool {
        self.pending > 0
    }

    fn begin(&mut self, target: u64, now_ns: u64) {
        self.pending += 1;
        self.lowest_target = self.lowest_target.min(target);
        self.last_target = target;
        self.last_ns = now_ns;
    }

    fn end(&mut self) {
        self.pending -= 1;
        if !self.is_pending() {
            self.lowest_target = u64::MAX;
        }
    }

    /// Returns whether acks from a consumer, even a closed one, still apply.
    pub(crate) fn accepts_acks_from(&self, consumer: ConsumerId, serials: Serials) -> bool {
        let age = |serial: u32| serial.wrapping_sub(self.first_serial);
        !self.is_pending() && age(consumer.serial) < age(serials.peek())
    }

    pub(super) fn reason(&self, slot: TopicSlot, cx: &Ctx) -> Option<Reason> {
        self.is_pending().then(|| {
            let target = cx.log.position(slot, self.last_target);
            cx.now.reason(self.last_ns, Why::Seeking { target })
        })
    }
}

impl Subscription {
    /// Returns when a non-durable subscription without consumers is to be deleted.
    pub(crate) fn abandoned_at_ns(&self) -> Option<u64> {
        self.seeks
            .grace_until_ns()
            .filter(|_| self.ports().is_empty())
    }

    /// Takes back all entries and resets every consumer. Returns the number whose permits did not
    /// add up.
    pub(crate) fn reset_consumers(&mut self, serials: &mut Serials, cx: &mut Ctx) -> u64 {
        self.take_back(ALL, None, Exit::REWIND, cx);
        self.wake_unblocked(cx);
        self.seeks.fence(*serials);
        if let Some(probation) = &mut self.probation {
            probation.on_seek();
        }
        let (paused, now_ns) = (self.backpressure.is_paused(), cx.now.mono_ns);
        let mut violations = 0;
        for port in self.ports().to_vec() {
            self.resume_consumer(port, cx);
            let consumer = &mut cx.consumers[port];
            violations += u64::from(!self.stats.end_attachment(consumer, false));
            let old = consumer.id();
            let granter = consumer.reset(serials.issue(), paused, now_ns);
            let becomes = consumer.id();
            let pool = self.pools.get_mut(port);
            cx.effects.push_back(match pool {
                // A pool's permits stay in the core.
                Some(pool) => {
                    pool.reset(granter, consumer, now_ns);
                    Effect::PoolReset {
                        consumer: old,
                        becomes,
                    }
                }
                None => Effect::Reset {
                    consumer: old,
                    becomes,
                    granter,
                },
            });
            self.wake_consumer(port, cx);
        }
        self.pools.report_overruns(&mut self.selector, cx);
        if !self.info.durable {
            self.seeks.begin_grace(&self.policy, now_ns);
        }
        violations
    }

    /// Writes a seek to the log and suspends dispatch until [`Self::end_seek`].
    pub(crate) fn begin_seek(&mut self, start: &Start, cx: &mut Ctx) -> Ticket {
        self.seeks.begin(start.ordinal(), cx.now.mono_ns);
        let (slot, key) = (self.info.topic.slot, self.info.key);
        self.cursor
            .write_reset(start.ordinal, &start.acks, slot, key, &mut cx.log)
    }

    pub(crate) fn end_seek(&mut self) {
        self.seeks.end();
    }

    /// Moves the cursor, on a topic that has had `appended` messages.
    pub(crate) fn move_cursor(
        &mut self,
        Start { ordinal, acks }: Start,
        appended: u64,
        cx: &mut Ctx,
    ) {
        let mut next = 0;
        while let Some(waiting) = self
            .cursor
            .window()
            .find(next..u64::MAX, State::is_in_progress)
        {
            self.unlist(&cx.log, waiting, self.cursor.state(waiting));
            next = waiting + 1;
        }
        // There can be far more entries that wait for a redelivery, so their timers go at once below.
        if let Selector::KeyShared(_) = self.selector {
            let delayed = Vec::from_iter(self.per_entry.history.delayed());
            delayed
                .iter()
                .for_each(|&it| self.update_key(&cx.log, it, None));
        }
        self.reads.ahead = Default::default();
        self.release = Release::default();
        self.delayed.clear();
        self.per_entry.overtaken = None;
        self.lease_state.forget_left_behind();
        let mut missed = self.cursor.skipped_by(ordinal, &acks, self.slot(), &cx.log);
        // A reader or a lossy subscription seeks in order to start afresh.
        if self.keeps_backlog() && ordinal >= self.floor() {
            missed += self.missed.take_before(u64::MAX);
        }
        self.cursor.reset(ordinal, &acks);
        if let Some(pool) = self.selector.keyed_pool_mut() {
            pool.queues.forget_delayed();
            pool.restart();
        }
        cx.dead_letters.cancel(self.info.id);
        self.per_entry.chunks = Chunks::default();
        self.reset_attempts(cx);
        self.missed = Missed::default();
        self.missed.add(missed);
        self.stats.on_seek(ordinal);
        self.samples.remove(&(0..u64::MAX));
        self.on_placed(appended, &mut cx.log);
        self.arm_timer(cx);
        self.check_ack_ranges(cx);
        self.schedule(cx);
    }

    /// Returns the last entry that dispatch would not discard, with its message count.
    fn last_deliverable(
        &self,
        view: Option<&Self>,
        scheduled_until_ms: u64,
        cx: &Ctx,
    ) -> Option<(Position, u32)> {
        let (slot, policy) = (self.slot(), &self.policy);
        let mut ordinal = cx.log.ready_end(slot);
        for passed in 0.. {
            ordinal = match view {
                Some(view) => view.as_view().last_kept(ordinal)?,
                None => cx.log.live_before(slot, ordinal)?,
            };
            let is_expired = matches!(self.timings().of(ordinal, cx), Timing::Undeliverable(_));
            let is_discarded = is_expired || self.reads.is_damaged(ordinal);
            if is_discarded && passed >= LOOK_BACK_ENTRIES_MAX && ordinal < self.cursor.read() {
                // Dispatch has delivered whatever comes before.
                break;
            }
            if !is_discarded || passed >= LOOK_BACK_ENTRIES_MAX {
                // The request has loaded only the last page.
                let messages = view.and_then(|it| it.as_view().kept_end(ordinal));
                let messages = messages.or(cx.log.messages(slot, ordinal)).unwrap_or(1);
                return Some((cx.log.position(slot, ordinal)?, messages));
            }
            // If the policy alone expires it, however late it was scheduled, all earlier entries
            // have expired too.
            let mut hints = cx.log.hints(slot, ordinal)?;
            (hints.deliver_at_ms, hints.deadline_ms) = (scheduled_until_ms, 0);
            if Lifetime::of(&hints, policy).end_ms() <= cx.now.wall_ms {
                break;
            }
        }
        None
    }

    /// With a compacted `view`, the topic ends at the last message of that. No entry has a delivery
    /// time after `scheduled_until_ms`.
    pub(crate) fn last_position(
        &self,
        view: Option<&Self>,
        scheduled_until_ms: u64,
        cx: &Ctx,
    ) -> Reply {
        let ready_end = cx.log.ready_end(self.slot());
        let last_deliverable = self.last_deliverable(view, scheduled_until_ms, cx);
        let (last, last_messages) = match view {
            Some(_) => last_deliverable.unzip(),
            None => (
                cx.log.position_before(self.slot(), ready_end),
                (ready_end.checked_sub(1)).and_then(|last| cx.log.messages(self.slot(), last)),
            ),
        };
        Reply::LastPosition(LastPosition {
            last_deliverable,
            last_messages,
            last,
            mark_delete: cx.log.position_before(self.slot(), self.floor()),
        })
    }
}
