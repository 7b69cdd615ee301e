//! The source's side of a migration.

use std::collections::VecDeque;

use pelton_broker::{CopyId, DetachedTopic, Now, Reason, TopicId, Why};
use pelton_metrics::Counter;

use crate::mesh::message::{
    AbortReason, Adoption, MoveId, MoveMessage, MovePeer, Redirected, TopicTransfer,
};
use crate::migration::catch_up::{PAUSE_NS_MAX, Verdict};
use crate::migration::copy::{Export, ExportProgress};
use crate::migration::locations::{Location, Locations};
use crate::migration::transfer::MoveCtx;
use crate::port::{Barrier, Control, MoveError, MoveRecord, MoveTopic, ReplyTo, Stamped};

/// How long to wait for the target, for the topic to become movable, or for a thread to push its
/// request. It is generous because the target or that thread may just have been preempted.
const TIMEOUT_NS: u64 = 2_000_000_000;
/// Extends the offer for a target on another file system, which has to copy the packs: 20 MB/s.
const PACK_NS_PER_BYTE: u64 = 50;
/// How long to wait for the pack that is being written of a topic. Nothing is paused meanwhile.
const PACKING_TIMEOUT_NS: u64 = 30_000_000_000;
/// Interval between attempts to detach the topic, or to queue the barrier.
const RETRY_NS: u64 = 100_000;

/// The topics leaving this shard. They move one at a time, in request order.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    /// Requests not yet started, with the time of each.
    queue: VecDeque<(MoveTopic, u64)>,
    /// Set while the first of them waits for the collector.
    packing_deadline_ns: Option<u64>,
    active: Option<Migration>,
    last_id: MoveId,
}

#[derive(Debug)]
struct Migration {
    target: MovePeer,
    reply: ReplyTo<Result<MoveRecord, MoveError>>,
    record: MoveRecord,
    phase: Phase,
    /// Set for a durable topic.
    export: Option<Export>,
    /// Set during [`Phase::Committing`].
    detached: Option<Box<TopicTransfer>>,
    /// When the publishes of a durable topic were paused.
    paused_ns: Option<u64>,
    sent_ns: u64,
    resumed_ns: u64,
    /// Set while the barrier waits for a [`HeldOwner`](crate::HeldOwner).
    barrier_retry_ns: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Offered {
        deadline_ns: u64,
    },
    /// The topic is being copied, or is waiting for work in flight.
    Accepted {
        deadline_ns: u64,
        retry_ns: u64,
    },
    /// The topic is detached, and the target is committing its copy.
    Committing,
    Transferred {
        topic: TopicId,
        unacked_messages: u64,
    },
}

impl Outgoing {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.active.is_none() && self.queue.is_empty()
    }

    pub(super) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    pub(crate) fn next_deadline_ns(&self) -> Option<u64> {
        let Some(active) = &self.active else {
            return self.packing_deadline_ns;
        };
        match active.phase {
            Phase::Offered { deadline_ns } => Some(deadline_ns),
            Phase::Accepted { retry_ns, .. } => Some(retry_ns),
            Phase::Committing => None,
            Phase::Transferred { .. } => active.barrier_retry_ns,
        }
    }

    /// Returns the topic that has left the broker but may still be put back.
    pub(crate) fn detached(&self) -> Option<&DetachedTopic> {
        Some(&self.active.as_ref()?.detached.as_ref()?.topic)
    }

    /// Returns the name of the moving topic and its progress.
    pub(crate) fn explain(&self, now: Now) -> Option<(&str, Reason)> {
        let active = self.active.as_ref()?;
        let phase = match active.phase {
            Phase::Offered { .. } => "asking",
            Phase::Accepted { .. } if active.export.is_some() && active.paused_ns.is_none() => {
                "copying"
            }
            Phase::Accepted { .. } => "draining",
            Phase::Committing => "storing",
            Phase::Transferred { .. } => return None,
        };
        let age_us = now.mono_ns.saturating_sub(active.record.requested_ns) / 1_000;
        let to = active.record.to;
        let reason = Reason {
            consumer: None,
            since_unix_ms: now.wall_ms.saturating_sub(age_us / 1_000),
            why: Why::Moving { to, phase, age_us },
        };
        Some((&active.record.topic, reason))
    }

    pub(super) fn count_redirect(&mut self) {
        if let Some(active) = &mut self.active {
            active.record.passed_on += 1;
        }
    }

    pub(super) fn enqueue(&mut self, request: MoveTopic, requested_ns: u64) {
        let active = self.active.iter().map(|active| &active.record.topic);
        let queued = self.queue.iter().map(|(queued, _)| &queued.topic);
        if active.chain(queued).any(|topic| *topic == request.topic) {
            let topic = request.topic;
            return request.reply.send(Err(MoveError::OwnerChanging { topic }));
        }
        self.queue.push_back((request, requested_ns));
    }

    pub(super) fn advance(&mut self, cx: &mut MoveCtx<'_>, locations: &mut Locations) {
        while self.active.is_none()
            && let Some((request, requested_ns)) = self.queue.pop_front()
        {
            self.start(cx, request, requested_ns);
            if self.packing_deadline_ns.is_some() {
                break;
            }
        }
        let Some(active) = &mut self.active else {
            return;
        };
        if active.barrier_retry_ns.is_some() {
            active.try_queue_barrier(cx);
        }
        let result = match active.phase {
            Phase::Offered { deadline_ns } if cx.now.mono_ns >= deadline_ns => {
                Err(active.error(&AbortReason::TimedOut))
            }
            Phase::Accepted { deadline_ns, .. } => active.try_detach(cx, locations, deadline_ns),
            _ => Ok(()),
        };
        if let Err(error) = result {
            self.fail(cx, error);
        }
    }

    /// Keeps every topic that is still attached. Dropping the replies reports the shutdown.
    pub(super) fn stop(&mut self, cx: &mut MoveCtx<'_>) {
        self.queue.clear();
        self.packing_deadline_ns = None;
        let Some(active) = &self.active else { return };
        match active.phase {
            Phase::Offered { .. } | Phase::Accepted { .. } => {
                active.roll_back(cx);
                self.active = None;
            }
            Phase::Committing => {
                let target = cx.outbox.peer(active.target.shard);
                if target.is_some_and(|target| target.inbox.is_closed()) && !cx.inbox.has_work() {
                    // No reply will come. The copy that the metadata refers to is complete.
                    self.active = None;
                }
            }
            Phase::Transferred { .. } => {}
        }
    }

    pub(super) fn on_accepted(&mut self, id: MoveId, now: Now) {
        if let Some(active) = self.get_mut(id) {
            active.phase = Phase::Accepted {
                deadline_ns: now.mono_ns + TIMEOUT_NS,
                retry_ns: now.mono_ns,
            };
        }
    }

    pub(super) fn on_batch_appended(&mut self, id: MoveId, now: Now) {
        if let Some(active) = self.get_mut(id)
            && let Some(export) = &mut active.export
        {
            export.on_batch_appended();
            if let Phase::Accepted {
                deadline_ns,
                retry_ns,
            } = &mut active.phase
            {
                *retry_ns = now.mono_ns;
                // Progress extends the deadline only while publishes are not paused.
                if active.paused_ns.is_none() {
                    *deadline_ns = now.mono_ns + TIMEOUT_NS;
                }
            }
        }
    }

    /// Fails the migration, reattaching the topic if needed. Returns the items deferred meanwhile.
    pub(super) fn on_refused(
        &mut self,
        cx: &mut MoveCtx<'_>,
        locations: &mut Locations,
        id: MoveId,
        reason: &AbortReason,
    ) -> Vec<Redirected> {
        let Some(active) = self.get_mut(id) else {
            return Vec::new();
        };
        let mut deferred = Vec::new();
        if let Some(transfer) = active.detached.take() {
            let topic = transfer.id;
            cx.attach(locations, *transfer);
            deferred = locations.finish_move(topic, Location::Local);
        }
        let error = active.error(reason);
        self.fail(cx, error);
        deferred
    }

    /// Sends the detached topic to the target. Returns the items deferred meanwhile.
    pub(super) fn on_committed(
        &mut self,
        cx: &mut MoveCtx<'_>,
        locations: &mut Locations,
        id: MoveId,
        copy: CopyId,
    ) -> Vec<Redirected> {
        let Some(active) = self.get_mut(id) else {
            return Vec::new();
        };
        let Some(mut transfer) = active.detached.take() else {
            return Vec::new();
        };
        let topic = transfer.id;
        cx.broker.discard_copy(transfer.topic.use_copy(copy));
        let paused_ns = active.paused_ns.unwrap_or(cx.now.mono_ns);
        active.send(cx, locations, transfer, paused_ns);
        locations.finish_move(topic, Location::Remote(active.target.shard))
    }

    pub(super) fn on_adopted(&mut self, cx: &MoveCtx<'_>, id: MoveId, adoption: Adoption) {
        let Some(active) = self.get_mut(id) else {
            return;
        };
        let record = &mut active.record;
        if let Phase::Transferred {
            unacked_messages, ..
        } = active.phase
        {
            record.redelivered_messages =
                unacked_messages.saturating_sub(adoption.unacked_messages);
        }
        record.travel_ns = adoption.arrived_ns.saturating_sub(active.sent_ns);
        record.resume_ns = adoption.resumed_ns.saturating_sub(adoption.arrived_ns);
        record.pause_ns = record.release_ns + record.travel_ns + record.resume_ns;
        active.resumed_ns = adoption.resumed_ns;
        active.try_queue_barrier(cx);
    }

    /// Completes the migration once both lanes are drained up to its barrier.
    pub(super) fn on_barrier(&mut self, cx: &mut MoveCtx<'_>, id: MoveId) {
        let Some(mut done) = self.active.take_if(|active| active.target.id == id) else {
            return;
        };
        if let Phase::Transferred { topic, .. } = done.phase {
            cx.outbox
                .send_move(done.target, MoveMessage::Drained(topic));
        }
        done.record.settle_ns = cx.now.mono_ns.saturating_sub(done.resumed_ns);
        cx.observer.record_move(&done.record);
        done.reply.send(Ok(done.record));
    }

    /// Returns `None` for a late message about a migration that has ended.
    fn get_mut(&mut self, id: MoveId) -> Option<&mut Migration> {
        self.active.as_mut().filter(|active| active.target.id == id)
    }

    fn start(&mut self, cx: &mut MoveCtx<'_>, request: MoveTopic, requested_ns: u64) {
        let (topic, to) = (&request.topic, request.to);
        let (from, shards) = (cx.shared.index, cx.outbox.shards());
        let checked = match cx.memory_bytes(topic) {
            missing @ Err(MoveError::NotFound { .. }) => missing,
            _ if to >= shards => Err(MoveError::NoShard { to, shards }),
            _ if to != from
                && let Err(error) = check_writers(topic, cx) =>
            {
                Err(error)
            }
            _ if to == from => Err(MoveError::AlreadyThere {
                topic: topic.clone(),
                to,
            }),
            checked => checked,
        };
        let memory_bytes = match checked {
            Ok(memory_bytes) => memory_bytes,
            Err(error) => return self.give_up(cx, request, error),
        };
        if !cx.broker.prepare_copy(topic) {
            let now_ns = cx.now.mono_ns;
            if now_ns
                < *self
                    .packing_deadline_ns
                    .get_or_insert(now_ns + PACKING_TIMEOUT_NS)
            {
                return self.queue.push_front((request, requested_ns));
            }
            let (topic, why) = (
                topic.clone(),
                "its entries cannot be packed at present".to_owned(),
            );
            return self.give_up(cx, request, MoveError::Refused { topic, to, why });
        }
        self.packing_deadline_ns = None;
        cx.observer.counters().increment(Counter::MovesBegun);
        self.last_id.0 += 1;
        let target = MovePeer {
            shard: to,
            id: self.last_id,
        };
        let copy = cx.broker.begin_copy(topic);
        let link_ns = copy
            .as_ref()
            .map_or(0, |it| it.pack_bytes() * PACK_NS_PER_BYTE);
        self.active = Some(Migration {
            target,
            reply: request.reply,
            record: MoveRecord::new((topic, from, to), &request.reason, requested_ns),
            phase: Phase::Offered {
                deadline_ns: cx.now.mono_ns + TIMEOUT_NS + link_ns,
            },
            export: copy.as_deref().map(Export::new),
            detached: None,
            paused_ns: None,
            sent_ns: 0,
            resumed_ns: 0,
            barrier_retry_ns: None,
        });
        cx.outbox
            .send_move(target, MoveMessage::Offer { memory_bytes, copy });
    }

    /// Fails a request that has not started.
    fn give_up(&mut self, cx: &mut MoveCtx<'_>, request: MoveTopic, error: MoveError) {
        if self.packing_deadline_ns.take().is_some() {
            cx.broker.abort_copy(&request.topic);
        }
        request.reply.send(Err(error));
    }

    fn fail(&mut self, cx: &mut MoveCtx<'_>, error: MoveError) {
        let Some(failed) = self.active.take() else {
            return;
        };
        failed.roll_back(cx);
        if let MoveError::Refused { .. } = error {
            pelton_sys::log!(WARN, "move_failed", "{error}");
        }
        failed.reply.send(Err(error));
    }
}

impl Migration {
    /// Queues the barrier behind everything that handles sent before they saw the new owner, unless
    /// a thread has yet to push its request.
    fn try_queue_barrier(&mut self, cx: &MoveCtx<'_>) {
        let now_ns = cx.now.mono_ns;
        // The target defers the topic's acks meanwhile, so a stopped thread is not awaited for ever.
        let must_wait = cx.shared.is_held() && now_ns < self.resumed_ns + TIMEOUT_NS;
        self.barrier_retry_ns = must_wait.then_some(now_ns + RETRY_NS);
        if !must_wait {
            let barrier = Control::Barrier(Barrier(self.target.id.0));
            cx.shared.push_to_self(Stamped::new(barrier, now_ns));
        }
    }

    /// Detaches the topic if nothing is in flight for it, and schedules a retry otherwise.
    fn try_detach(
        &mut self,
        cx: &mut MoveCtx<'_>,
        locations: &mut Locations,
        deadline_ns: u64,
    ) -> Result<(), MoveError> {
        let (topic, now) = (&self.record.topic, cx.now);
        cx.memory_bytes(topic)?;
        // A writer may have been opened during the copy.
        check_writers(topic, cx)?;
        if let Some(obstacle) = cx.broker.migration_blocker(topic) {
            return Err(self.error(&AbortReason::Broker(obstacle.to_string())));
        }
        if locations.is_arriving(topic) {
            return self.retry(deadline_ns, now, &AbortReason::StillArriving);
        }
        let paused_ns = self.paused_ns.unwrap_or_else(|| cx.clock.now_ns());
        if let Some(export) = &mut self.export {
            match export.send_batches(cx.broker, cx.outbox, topic, self.target, now.mono_ns) {
                ExportProgress::Damaged => return Err(self.error(&AbortReason::Damaged)),
                ExportProgress::Outpaced(Verdict::GiveUp) if self.paused_ns.is_none() => {
                    return Err(self.error(&AbortReason::Outpaced));
                }
                ExportProgress::CaughtUp | ExportProgress::Outpaced(Verdict::Pause)
                    if self.paused_ns.is_none() =>
                {
                    // Pause publishes, then copy the rest, with the entries that are still being committed.
                    self.paused_ns = Some(paused_ns);
                    cx.broker.hold(topic);
                    return self.retry(now.mono_ns + PAUSE_NS_MAX, now, &AbortReason::CopyStalled);
                }
                ExportProgress::Pending | ExportProgress::Outpaced(_) => {
                    return self.retry(deadline_ns, now, &AbortReason::CopyStalled);
                }
                ExportProgress::CaughtUp => {}
            }
        }
        let released = match cx.broker.release_topic(&self.record.topic) {
            Ok(released) => *released,
            Err(busy) => {
                return self.retry(deadline_ns, now, &AbortReason::Broker(busy.to_string()));
            }
        };
        self.record.prepare_ns = paused_ns.saturating_sub(self.record.requested_ns);
        self.record.bytes = match &self.export {
            Some(export) => export.bytes_sent(),
            None => released.memory_bytes(),
        };
        let mut transfer = cx.detach(locations, released);
        if let Some(end) = transfer.topic.take_end() {
            locations.record_departure(&transfer, Location::Detached);
            cx.outbox.send_move(self.target, MoveMessage::Commit(end));
            self.phase = Phase::Committing;
            self.detached = Some(transfer);
        } else {
            self.send(cx, locations, transfer, paused_ns);
        }
        Ok(())
    }

    /// Schedules another attempt, or fails with `reason` if the deadline has passed.
    fn retry(&mut self, deadline_ns: u64, now: Now, reason: &AbortReason) -> Result<(), MoveError> {
        if now.mono_ns >= deadline_ns {
            return Err(self.error(reason));
        }
        self.phase = Phase::Accepted {
            deadline_ns,
            retry_ns: now.mono_ns + RETRY_NS,
        };
        Ok(())
    }

    fn send(
        &mut self,
        cx: &mut MoveCtx<'_>,
        locations: &mut Locations,
        transfer: Box<TopicTransfer>,
        paused_ns: u64,
    ) {
        locations.record_departure(&transfer, Location::Remote(self.target.shard));
        self.phase = Phase::Transferred {
            topic: transfer.id,
            unacked_messages: transfer.topic.unacked_messages(),
        };
        self.sent_ns = cx.clock.now_ns();
        self.record.release_ns = self.sent_ns.saturating_sub(paused_ns);
        self.record.producers = transfer.producers.len();
        self.record.consumers = transfer.consumers.len();
        cx.outbox
            .send_move(self.target, MoveMessage::Transfer(transfer));
    }

    /// Resumes everything that was paused and cancels the migration at the target.
    fn roll_back(&self, cx: &mut MoveCtx<'_>) {
        let metrics = cx.observer.metrics();
        metrics.counters.increment(Counter::MovesAborted);
        if let Some(paused_ns) = self.paused_ns {
            metrics.move_pause.record(cx.clock.now_ns() - paused_ns);
        }
        if self.export.is_some() {
            cx.broker.abort_copy(&self.record.topic);
        }
        cx.outbox.send_move(self.target, MoveMessage::Cancel);
    }

    fn error(&self, reason: &AbortReason) -> MoveError {
        MoveError::Refused {
            topic: self.record.topic.clone(),
            to: self.target.shard,
            why: reason.to_string(),
        }
    }
}

/// Fails if an atomic writer needs the topic to stay with its other topics.
fn check_writers(topic: &str, cx: &MoveCtx<'_>) -> Result<(), MoveError> {
    match cx.broker.writers_of(topic) {
        0 => Ok(()),
        handles => Err(MoveError::HandlesStay {
            topic: topic.to_owned(),
            handles,
        }),
    }
}
