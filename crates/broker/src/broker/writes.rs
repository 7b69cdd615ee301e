//! The life of an atomic write: it may wait for room, is accepted or fails, and then waits for its sync.
//!
//! Writes arrive in the data lane, so they keep their order with nacks and a consumer's close follows
//! them. One that has to wait leaves the lane, because the acks that make room are behind it.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_metrics::{Counter, Warning};
use pelton_ordered::OrderedSet;
use pelton_storage::{AtomicAck, Durability, Ticket};

use super::Broker;
use crate::api::{
    ConsumerId, Obstacle, ProducerId, ReceiveFallback, Refusal, Request, RequestId, Stall,
    SubmittedWrite, WriteOutcome,
};
use crate::context::Ctx;
use crate::ids::{Port, SubId};
use crate::scheduler::{Deadline, Timer};
use crate::subscription::Return;
use crate::topic::Unaccepted;

/// The most operations of waiting writes that one turn accepts.
const OPERATIONS_PER_TURN: usize = 1_000;

/// Waiting writes are tried in every turn. This interval covers the causes that end without an event.
const RETRY_NS: u64 = 100_000_000;

/// How long a writer waits for a quota in a cycle: one that only the acks in its own waiting writes would
/// lower, directly or by letting other writers go on. Other consumers may make room meanwhile, but they
/// may all be waiting in the same way.
const CYCLE_WAIT_NS: u64 = 30_000_000_000;

/// The unfinished atomic writes of a shard.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// Whether any list below has an item. Every turn asks.
    any: bool,
    blocked: VecDeque<Blocked>,
    retry: Deadline,
    /// Accepted writes in order, and the inputs of all of them.
    committing: VecDeque<Committing>,
    inputs: VecDeque<(SubId, AtomicAck)>,
    /// A seek changes the log's cursor at once, so it waits for the acks of earlier writes.
    seeks: Vec<(SubId, RequestId, Request)>,
    /// Memory for the acks of one write.
    acks: Vec<AtomicAck>,
    has_refused_at_close: bool,
}

/// The writes of a writer whose first has to wait.
#[derive(Debug)]
struct Blocked {
    writes: VecDeque<SubmittedWrite>,
    cause: (Obstacle, Option<ProducerId>),
    /// When the first write began to wait for a quota, or was last found not to wait for its own writer.
    since_ns: u64,
}

impl Blocked {
    /// Returns true each time that a quota has held the first write for [`CYCLE_WAIT_NS`].
    fn poll_overdue(&mut self, now_ns: u64) -> bool {
        let is_at_quota = self.cause.0 == Obstacle::BacklogQuota;
        let is_overdue = is_at_quota && now_ns >= self.since_ns + CYCLE_WAIT_NS;
        if is_overdue || !is_at_quota {
            self.since_ns = now_ns;
        }
        is_overdue
    }

    /// Returns the subscriptions of all inputs.
    fn sources(&self, cx: &mut Ctx) -> OrderedSet<SubId> {
        let inputs = self.writes.iter().flat_map(|it| &it.inputs);
        OrderedSet::from_iter(inputs.filter_map(|it| Some(cx.consumers.current(it.0)?.sub())))
    }
}

#[derive(Debug)]
struct Committing {
    write: SubmittedWrite,
    ticket: Ticket,
    outcome: WriteOutcome,
    inputs: usize,
}

/// Gives all deliveries of the consumers of a write's inputs a whole ack timeout from now on.
///
/// While the write waits, its worker has finished its inputs, and cannot begin a write for its next job.
/// If those timed out, a slow destination would turn them into dead letters, and a cycle would start again
/// before it could be detected.
fn excuse_consumers(write: &SubmittedWrite, cx: &mut Ctx) {
    for &(id, _) in &write.inputs {
        if let Some(consumer) = cx.consumers.current(id) {
            consumer.excuse(cx.now.mono_ns);
        }
    }
}

/// Returns whether a refusal lies in the messages of a write, or in a topic that will never take them. The
/// others lie in a state of a destination or of the engine that can end, and would meet any write.
fn is_fault_of_write(why: Refusal) -> bool {
    match why {
        Refusal::Invalid
        | Refusal::Malformed
        | Refusal::DelayTooLong
        | Refusal::Terminated
        | Refusal::PartlyDuplicate => true,
        Refusal::DiskFull
        | Refusal::NoSegment
        | Refusal::Poisoned
        | Refusal::Closed
        | Refusal::Fenced
        | Refusal::BacklogQuota
        | Refusal::IdMemoryFull
        | Refusal::IdUnsupported
        | Refusal::ViewFull
        | Refusal::Unclaimed
        | Refusal::UnreadLetters => false,
    }
}

impl Writes {
    /// Must precede the timeouts of deliveries.
    pub(super) fn excuse_waiting(&self, cx: &mut Ctx) {
        let waiting = self.blocked.iter().flat_map(|it| &it.writes);
        waiting.for_each(|it| excuse_consumers(it, cx));
    }

    #[inline(always)]
    pub(super) fn is_empty(&self) -> bool {
        !self.any
    }

    /// Returns whether all writes that are left wait for consumers or for disk space. A shutdown must not wait
    /// for those, except to refuse them once the broker `is_closed`.
    pub(super) fn is_quiescent(&self, is_closed: bool) -> bool {
        self.committing.is_empty()
            && (self.blocked.iter()).all(|it| it.cause.0 != Obstacle::Full && !is_closed)
    }

    pub(super) fn delays_seek(&self, sub: SubId) -> bool {
        self.has_seek(sub) || self.inputs.iter().any(|it| it.0 == sub)
    }

    pub(super) fn defer_seek(&mut self, sub: SubId, id: RequestId, seek: Request) {
        self.seeks.push((sub, id, seek));
    }

    fn has_seek(&self, sub: SubId) -> bool {
        self.seeks.iter().any(|it| it.0 == sub)
    }

    pub(super) fn on_timer(&mut self, cx: &mut Ctx) {
        (cx.scheduler.timers).cancel(Timer::RetryWrites, &mut self.retry);
    }
}

impl Broker {
    /// Returns the number of atomic writers that keep a topic on this shard.
    #[must_use]
    pub fn writers_of(&self, topic: &str) -> usize {
        self.topics
            .named(topic)
            .map_or(0, |it| it.access().writers())
    }

    /// Returns whether an atomic write waits only for the log, so that a shutdown should wait for it.
    #[must_use]
    pub fn has_queued_writes(&self) -> bool {
        self.writes
            .blocked
            .iter()
            .any(|it| it.cause.0 == Obstacle::Full)
    }

    /// Returns whether the shutdown has refused an atomic write.
    #[must_use]
    pub fn has_refused_writes(&self) -> bool {
        self.writes.has_refused_at_close
    }

    #[inline(never)]
    pub(super) fn on_write(&mut self, write: &SubmittedWrite) {
        self.writes.any = true;
        let mut blocked = self.writes.blocked.iter_mut();
        if let Some(earlier) = blocked.find(|it| Arc::ptr_eq(it.writes[0].writer(), write.writer()))
        {
            earlier.writes.push_back(write.clone());
        } else if let Err(cause) = self.try_write(write, &[]) {
            self.writes.blocked.push_back(Blocked {
                writes: VecDeque::from([write.clone()]),
                cause,
                since_ns: self.cx.now.mono_ns,
            });
        }
    }

    /// Returns the subscriptions that cannot make room until `writer` goes on: those of its inputs, and
    /// those of every other writer that waits for the quota of one of them.
    fn held_up_by(&mut self, writer: &Blocked) -> Vec<SubId> {
        let mut stuck = writer.sources(&mut self.cx);
        let at_quota = |it: &&Blocked| it.cause.0 == Obstacle::BacklogQuota;
        let mut others = Vec::from_iter(self.writes.blocked.iter().filter(at_quota));
        while let Some(index) = others.iter().position(|other| {
            let topic = (other.cause.1).and_then(|it| self.producers.topic_at(it.slot));
            let mut full =
                (topic.into_iter()).flat_map(|it| self.topics[it].at_quota(&self.subs, &self.cx));
            full.any(|sub| stuck.contains(&sub.info().id))
        }) {
            stuck.extend(others.swap_remove(index).sources(&mut self.cx));
        }
        Vec::from_iter(stuck)
    }

    /// Tries the writes that have had to wait.
    #[inline(never)]
    pub(super) fn retry_writes(&mut self) {
        let mut operations = 0;
        for _ in 0..self.writes.blocked.len() {
            // The writers take turns, so those that are left come first next time.
            let next = self
                .writes
                .blocked
                .pop_front_if(|_| operations < OPERATIONS_PER_TURN);
            let Some(mut blocked) = next else { break };
            let mut stuck = match blocked.poll_overdue(self.cx.now.mono_ns) {
                true => self.held_up_by(&blocked),
                false => Vec::new(),
            };
            while operations < OPERATIONS_PER_TURN
                && let Some(write) = blocked.writes.front()
            {
                if let Err(cause) = self.try_write(write, &stuck) {
                    blocked.cause = cause;
                    break;
                }
                operations += 1 + write.sends.len() + write.inputs.len();
                (blocked.cause.0, blocked.since_ns) = (Obstacle::Full, self.cx.now.mono_ns);
                stuck.clear();
                excuse_consumers(write, &mut self.cx);
                blocked.writes.pop_front();
            }
            if !blocked.writes.is_empty() {
                self.writes.blocked.push_back(blocked);
            }
        }
        let at_ns = match operations {
            _ if self.writes.blocked.is_empty() => u64::MAX,
            OPERATIONS_PER_TURN.. => self.cx.now.mono_ns,
            _ => self.writes.retry.at().min(self.cx.now.mono_ns + RETRY_NS),
        };
        (self.cx.scheduler.timers).set(Timer::RetryWrites, &mut self.writes.retry, at_ns);
    }

    /// Accepts or fails a write, or returns what it has to wait for. It does not wait for the quota of
    /// a subscription in `stuck`.
    fn try_write(
        &mut self,
        write: &SubmittedWrite,
        stuck: &[SubId],
    ) -> Result<(), (Obstacle, Option<ProducerId>)> {
        let first_input = self.writes.inputs.len();
        let appended = self.append_write(write, stuck);
        if appended.is_err() {
            self.writes.inputs.truncate(first_input);
        }
        let waits = match appended {
            Err(Unaccepted::Waits(obstacle, producer)) => Some((obstacle, producer)),
            _ => None,
        };
        self.producers.leave_lines(write, waits, &mut self.topics);
        match appended {
            Ok((ticket, outcome)) => {
                for &(sub, ack) in self.writes.inputs.range(first_input..) {
                    self.subs[sub].begin_commit(ack.ordinal, &mut self.cx);
                    self.cx.has_committing_inputs = true;
                }
                let (write, inputs) = (write.clone(), self.writes.inputs.len() - first_input);
                self.writes.committing.push_back(Committing {
                    write,
                    ticket,
                    outcome,
                    inputs,
                });
            }
            Err(Unaccepted::Waits(obstacle, producer)) => return Err((obstacle, producer)),
            Err(Unaccepted::Failed(outcome)) => self.fail_write(write, outcome),
        }
        Ok(())
    }

    /// Checks a write and gives it to the log. It adds to `Writes::inputs` even if it fails.
    fn append_write(
        &mut self,
        write: &SubmittedWrite,
        stuck: &[SubId],
    ) -> Result<(Ticket, WriteOutcome), Unaccepted> {
        let (writes, subs, cx) = (&mut self.writes, &mut self.subs, &mut self.cx);
        if let Some(stop) = write.writer().stop.get() {
            return Err(Unaccepted::Failed(stop.clone()));
        }
        if self.producers.is_closed() {
            writes.has_refused_at_close = true;
            return Err(Unaccepted::Failed(WriteOutcome::Refused(
                Refusal::Closed,
                None,
            )));
        }
        if let Some(&why) = write.failed_send.get() {
            return Err(Unaccepted::Failed(WriteOutcome::Refused(why, None)));
        }
        writes.acks.clear();
        for &(consumer, delivery) in &write.inputs {
            let (first, port) = (writes.acks.len(), Port(consumer.slot));
            let sub = cx.consumers.current(consumer).map(|it| it.sub());
            if let Some(sub) = sub.filter(|&it| subs[it].is_leased()) {
                // The input may have been taken under a lease, unknown to the subscription.
                let topic = &mut self.topics[subs[sub].info().topic.id];
                topic.reclaim_all(ReceiveFallback::Order, subs, cx);
            }
            let sub = sub.filter(|&it| {
                !writes.has_seek(it) && subs[it].plan_input(port, delivery, &mut writes.acks, cx)
            });
            let sub = sub.ok_or(Unaccepted::Failed(WriteOutcome::Conflict))?;
            writes
                .inputs
                .extend(writes.acks[first..].iter().map(|&ack| (sub, ack)));
        }
        // Like other sends, it must not overtake a subscribe, seek or policy change that was begun
        // before it. A subscription would miss its entries otherwise.
        let mut earlier = write.earlier_requests.iter();
        if let Some(&(id, _)) = earlier.find(|(id, it)| !it.poll(self.options.shard, id.slot)) {
            return Err(Unaccepted::Waits(Obstacle::Full, Some(id)));
        }
        // It also waits for a change from any other source that is being stored.
        let is_changing = |id: &ProducerId| {
            let topic = self.producers.topic_at(id.slot);
            topic.is_some_and(|it| self.metadata.is_busy(&self.topics[it].info().name))
        };
        if !self.metadata.is_idle()
            && let Some(id) = write.sends.iter().map(|it| it.producer).find(is_changing)
        {
            return Err(Unaccepted::Waits(Obstacle::Full, Some(id)));
        }
        self.producers
            .append_write(write, &writes.acks, stuck, &mut self.topics, subs, cx)
    }

    fn fail_write(&mut self, write: &SubmittedWrite, mut outcome: WriteOutcome) {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        let mut inputs = &write.inputs[..];
        if let WriteOutcome::Refused(why, producer) = outcome
            && let Some(origin) = &write.job
            && let Some((&(id, job), others)) = inputs.split_last()
        {
            inputs = others;
            // The refusal that has stopped a writer is that of an earlier write.
            let is_own = write.writer().stop.get().is_none();
            if is_own {
                outcome = WriteOutcome::JobRefused(why, producer);
            }
            let retry = match is_own && is_fault_of_write(why) {
                true => Return::Nacked { delay_ns: None },
                false => Return::Postponed { delay_ns: None },
            };
            subs.note_error(id, job, &origin.error_text(&outcome), cx);
            if let Some(sub) = cx.consumers.current(id).map(|it| it.sub()) {
                cx.warn(Warning::CommitRefused, 1, subs[sub].info().names());
                subs[sub].return_input(Port(id.slot), job, retry, cx);
            }
        }
        for &(id, delivery) in inputs {
            if let Some(consumer) = cx.consumers.current(id) {
                // The failure is no fault of this entry, so it does not count as an attempt.
                subs[consumer.sub()].return_input(Port(id.slot), delivery, Return::Rewound, cx);
            }
        }
        match outcome {
            WriteOutcome::Conflict => cx.metrics.count(Counter::WriteConflicts),
            WriteOutcome::JobRefused(..) => {}
            _ => _ = write.writer().stop.get_or_init(|| outcome.clone()),
        }
        // A conflict loses nothing, and a job runs again.
        if matches!(outcome, WriteOutcome::Refused(..)) && write.job.is_none() {
            write.writer().unseen.add(1, u64::MAX);
        }
        write.complete(outcome);
    }

    /// Completes the writes that are synced, or all of them if the log has failed. The inputs of those
    /// then stay as they are: only a restart shows whether they were acked.
    #[inline(never)]
    pub(super) fn complete_writes(&mut self) {
        let (writes, cx) = (&mut self.writes, &mut self.cx);
        let synced = cx.log.done_through(Durability::Synced);
        while let Some(done) = writes.committing.pop_front_if(|it| it.ticket <= synced) {
            for (id, ack) in writes.inputs.drain(..done.inputs) {
                if let Some(sub) = self.subs.get_mut(id) {
                    sub.end_commit(ack.ordinal, cx);
                }
            }
            cx.metrics.count(match done.outcome {
                WriteOutcome::Duplicate => Counter::Duplicates,
                _ => Counter::Writes,
            });
            done.write.complete(done.outcome);
        }
        if let Err(error) = cx.check_log() {
            let outcome = WriteOutcome::Unknown(Some(error.to_string()));
            let stop = || WriteOutcome::Refused(Refusal::Poisoned, None);
            for Committing { write, .. } in writes.committing.drain(..) {
                if write.job.is_none() {
                    write.writer().stop.get_or_init(stop);
                }
                write.complete(outcome.clone());
            }
            writes.inputs.clear();
        }
        cx.has_committing_inputs = !writes.inputs.is_empty();
        writes.any = !writes.committing.is_empty() || !writes.blocked.is_empty();
        for (sub, id, seek) in std::mem::take(&mut writes.seeks) {
            match self.writes.delays_seek(sub) {
                true => self.writes.defer_seek(sub, id, seek),
                false => self.on_request(id, seek),
            }
        }
    }

    /// Returns what a write with an input of this consumer waits for.
    pub(super) fn write_stall(&self, consumer: ConsumerId, source: &str) -> Option<Stall> {
        let has_input = |write: &SubmittedWrite| write.inputs.iter().any(|it| it.0 == consumer);
        let (cause, producer) = self
            .writes
            .blocked
            .iter()
            .find(|it| it.writes.iter().any(has_input))?
            .cause;
        let topic = producer.and_then(|it| self.producers.topic_at(it.slot));
        let topic = topic
            .map_or(source, |it| &self.topics[it].info().name)
            .to_owned();
        Some(Stall::Destination {
            topic,
            cause: Some(cause),
        })
    }
}
