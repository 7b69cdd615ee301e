//! The outbox of entries that are being copied to a dead-letter topic.
//!
//! That topic may be on another shard, so the copies of a subscription leave in groups, as effects, and each
//! group's result returns as an event. An original is acked only once its copy is durable: a crash can
//! duplicate a dead letter but cannot lose it.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_metrics::Counter;
use pelton_ordered::{OrderedMap, OrderedSet};
pub(crate) use pelton_storage::DeadReason;
use pelton_storage::{Log, TopicSlot};

use crate::api::{Effect, Letter, LetterKindFn, Letters, Policy, Reply, RequestId, SourceGate};
use crate::ids::SubId;

/// No further copy is sent while this many bytes or groups are in flight.
const SENT_BYTES_MAX: usize = 8 << 20;
const SENT_GROUPS_MAX: usize = 64;
/// A group that has this many bytes takes no further copy.
const GROUP_BYTES_MAX: usize = 256 << 10;
/// The copies that one turn sends. The replies to those cause further turns.
pub(crate) const COPIES_PER_TURN: usize = 2_048;
/// The pending copies that one read from disk considers, and the bytes that it spans at most.
const READ_COPIES_MAX: usize = 1_024;
const READ_BYTES_MAX: u64 = 256 << 10;
/// The delay after the first failed append. It doubles up to `RETRY_MAX_NS`.
const RETRY_FIRST_NS: u64 = 100_000_000;
const RETRY_MAX_NS: u64 = 10_000_000_000;

/// Returns the counter of the dead letters that have this reason.
pub(crate) fn counter_of(reason: DeadReason) -> Counter {
    match reason {
        DeadReason::MaxRedeliveries => Counter::DeadOfRedeliveries,
        DeadReason::MaxDeliveries => Counter::DeadOfDeliveries,
        DeadReason::Rejected => Counter::DeadRejected,
        DeadReason::Deadline => Counter::DeadOfDeadline,
    }
}

/// An entry to copy.
#[derive(Clone, Debug)]
pub(crate) struct DeadEntry {
    pub(crate) sub: SubId,
    pub(crate) ordinal: u64,
    pub(crate) reason: DeadReason,
    /// The policy at the time, used if the dead-letter policy is removed before the copy is stored.
    pub(crate) policy: Arc<Policy>,
    /// Set once the entry is copied as a part of its chunked message.
    pub(crate) chunk: Option<ChunkCopy>,
    /// Whether only the rejected messages of a batch are copied, while its others are retried.
    pub(crate) is_part: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkCopy {
    /// The message's key in its subscription.
    pub(crate) message: u64,
    /// Replaces [`crate::Chunk::message`] in the copy.
    pub(crate) name: u64,
}

/// The failed attempts to append one copy. Times are monotonic.
#[derive(Debug)]
pub(crate) struct AppendFailure {
    pub(crate) attempts: u32,
    pub(crate) error: String,
    pub(crate) since_ns: u64,
    pub(crate) retry_ns: u64,
}

#[derive(Debug)]
struct Job {
    /// Counts the jobs in the order in which they were added.
    number: u64,
    entry: DeadEntry,
    failure: Option<Box<AppendFailure>>,
}

/// The jobs of copies that travel together.
#[derive(Debug, Default)]
struct Group {
    jobs: Vec<Job>,
    bytes: usize,
}

/// The result of trying to send a copy.
pub(crate) enum SendOutcome {
    /// The copy is made. Unless it [can join](DeadLetters::can_join) a group, an empty one comes with it.
    Copied(Letter, Option<Box<Letters>>),
    /// The entry is being read, or follows a copy in flight, and the completion causes another turn.
    /// Or it waits for a read buffer, and is retried when the log reports room.
    Waiting,
    /// The read or an earlier copy failed. Other entries go first until this monotonic time.
    RetryAt(u64),
    /// The current policy does not allow the copy.
    Refused(&'static str),
    /// There is nothing left to copy.
    Obsolete,
}

/// The pending copies. Each job is in exactly one of `unsent`, `open`, `sent` and `retries`.
#[derive(Debug, Default)]
pub(crate) struct DeadLetters {
    jobs: usize,
    next_number: u64,
    unsent: VecDeque<Job>,
    /// The groups that are being filled. There are none between two turns.
    open: OrderedMap<SubId, (Group, Box<Letters>)>,
    /// The groups in flight, by token. One whose jobs are cancelled stays until its reply.
    sent: OrderedMap<u64, Group>,
    next_token: u64,
    /// Of `open` and `sent`.
    bytes: usize,
    /// By the time at which they are due, and their number.
    retries: OrderedMap<(u64, u64), Job>,
    /// The first of those times, for which every turn asks.
    next_retry_ns: Option<u64>,
    /// Of the subscriptions that have sent a letter from this shard.
    gates: OrderedMap<SubId, SourceGate>,
    /// Those of them whose default topic has another owner.
    displaced: OrderedSet<SubId>,
    /// Requests that wait for the copies of a subscription with numbers below some limit.
    waiters: Vec<(RequestId, SubId, u64)>,
    kind_of: Option<LetterKindFn>,
}

impl DeadLetters {
    pub(crate) fn new(kind_of: Option<LetterKindFn>) -> DeadLetters {
        DeadLetters {
            kind_of,
            ..DeadLetters::default()
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.jobs == 0 && self.waiters.is_empty()
    }

    #[inline]
    pub(crate) fn next_retry_ns(&self) -> Option<u64> {
        self.next_retry_ns
    }

    pub(crate) fn is_copying(&self) -> bool {
        self.jobs > self.retries.len()
    }

    pub(crate) fn push(&mut self, entry: DeadEntry) {
        self.unsent.push_back(Job {
            number: self.next_number,
            entry,
            failure: None,
        });
        self.jobs += 1;
        self.next_number += 1;
    }

    fn in_flight(&self) -> impl Iterator<Item = &Job> {
        let open = self.open.values().map(|it| &it.0);
        self.sent.values().chain(open).flat_map(|it| &it.jobs)
    }

    /// Returns the pending copies of a subscription, beginning with those that wait for a retry.
    pub(crate) fn pending(
        &self,
        sub: SubId,
    ) -> impl Iterator<Item = (&DeadEntry, Option<&AppendFailure>)> {
        let jobs = (self.retries.values().chain(self.in_flight())).chain(&self.unsent);
        jobs.filter(move |job| job.entry.sub == sub)
            .map(|job| (&job.entry, job.failure.as_deref()))
    }

    pub(crate) fn cancel(&mut self, sub: SubId) {
        self.jobs -= self.pending(sub).count();
        let stays = |job: &Job| job.entry.sub != sub;
        self.unsent.retain(stays);
        self.sent.values_mut().for_each(|it| it.jobs.retain(stays));
        self.retries.retain(|_, job| stays(job));
        self.update_next_retry();
        self.gates.remove(&sub);
        self.displaced.remove(&sub);
    }

    /// Returns whether the letters of `sub` go to its [second name](crate::LetterSource::second_name).
    pub(crate) fn is_displaced(&self, sub: SubId) -> bool {
        self.displaced.contains(&sub)
    }

    /// Makes a request wait until each pending copy of `sub` is stored or has failed.
    pub(crate) fn await_copies(&mut self, id: RequestId, sub: SubId) {
        self.waiters.push((id, sub, self.next_number));
    }

    /// Replies to the requests whose wait has ended.
    pub(crate) fn release_waiters(&mut self, effects: &mut VecDeque<Effect>) {
        let mut waiters = std::mem::take(&mut self.waiters);
        let has_ended = |&mut (_, sub, end): &mut (RequestId, SubId, u64)| {
            let mut jobs = self.in_flight().chain(&self.unsent);
            !jobs.any(|it| it.entry.sub == sub && it.number < end && it.failure.is_none())
        };
        for (id, ..) in waiters.extract_if(.., has_ended) {
            let reply = Ok(Reply::Done);
            effects.push_back(Effect::Reply { id, reply });
        }
        self.waiters = waiters;
    }

    /// Returns the gate that goes with each letter of `sub`.
    pub(crate) fn gate_of(&mut self, sub: SubId) -> SourceGate {
        self.gates.entry(sub).or_default().clone()
    }

    /// Returns whether too many letters of `sub` are unread.
    pub(crate) fn is_gate_closed(&self, sub: SubId) -> bool {
        self.gates.get(&sub).is_some_and(SourceGate::is_closed)
    }

    pub(crate) fn requeue_due(&mut self, now_ns: u64) {
        while self.next_retry_ns.is_some_and(|it| it <= now_ns) {
            self.unsent.extend(self.retries.pop_first().map(|it| it.1));
            self.update_next_retry();
        }
    }

    fn update_next_retry(&mut self) {
        self.next_retry_ns = self.retries.first_key_value().map(|(key, _)| key.0);
    }

    /// Returns the next copy to send, if the limits on what is in flight allow one.
    pub(crate) fn peek(&self) -> Option<DeadEntry> {
        let has_room = self.bytes < SENT_BYTES_MAX && self.sent.len() < SENT_GROUPS_MAX;
        (self.unsent.front().filter(|_| has_room)).map(|it| it.entry.clone())
    }

    /// Returns whether the copy of `entry` can travel with the last one of its subscription.
    pub(crate) fn can_join(&self, entry: &DeadEntry, copy: &Letter) -> bool {
        let open = self.open.get(&entry.sub).zip(self.kind_of);
        open.is_some_and(|((group, letters), kind_of)| {
            group.bytes < GROUP_BYTES_MAX
                && Arc::ptr_eq(&group.jobs[0].entry.policy, &entry.policy)
                && kind_of(&letters.all[0]) == kind_of(copy)
        })
    }

    /// Returns how many ordinals to read for `next`, the copy from [`Self::peek`], whose topic is in `slot`.
    ///
    /// Copies are sent one after the other, so each would otherwise wait for a read of its own. The read
    /// therefore includes the subscription's next copies, for as long as they lie close together on disk.
    pub(crate) fn plan_read(&self, next: &DeadEntry, slot: TopicSlot, log: &Log) -> u32 {
        let (first, jobs) = (next.ordinal, self.unsent.iter().take(READ_COPIES_MAX));
        let entries = jobs.map(|it| &it.entry);
        let later = entries.filter(|it| it.sub == next.sub && it.ordinal > first);
        let mut ordinals = Vec::from_iter(later.map(|it| it.ordinal));
        ordinals.sort_unstable();
        let mut last = first;
        for ordinal in ordinals {
            let span = log.stored_span(slot, first, ordinal);
            if span.is_none_or(|it| it > READ_BYTES_MAX)
                || !log.can_merge_reads(slot, last, ordinal)
            {
                break;
            }
            last = ordinal;
        }
        u32::try_from(last - first + 1).unwrap_or(1)
    }

    /// Returns how the copy from [`Self::peek`] must wait so as not to overtake an earlier one of its
    /// subscription, if any is pending.
    pub(crate) fn wait_for_earlier(&self, now_ns: u64) -> Option<SendOutcome> {
        let next = self.unsent.front()?;
        let is_earlier = |it: &Job| it.entry.sub == next.entry.sub && it.number < next.number;
        if self.in_flight().any(is_earlier) {
            return Some(SendOutcome::Waiting);
        }
        // It may fail for long, which must not stop other subscriptions.
        let mut others = self.retries.values().chain(&self.unsent);
        (others.any(is_earlier)).then_some(SendOutcome::RetryAt(now_ns + RETRY_FIRST_NS))
    }

    /// Records the outcome for the copy from [`Self::peek`]. Returns false if the queue has to
    /// wait. [`Self::send_open`] must follow the last call.
    pub(crate) fn advance(
        &mut self,
        outcome: SendOutcome,
        now_ns: u64,
        effects: &mut VecDeque<Effect>,
    ) -> bool {
        let waits = matches!(outcome, SendOutcome::Waiting);
        let Some(job) = self.unsent.pop_front_if(|_| !waits) else {
            return false;
        };
        match outcome {
            SendOutcome::Copied(copy, new) => self.add_to_group(job, copy, new, effects),
            SendOutcome::Obsolete | SendOutcome::Waiting => self.jobs -= 1,
            SendOutcome::RetryAt(at_ns) => self.retry_at(at_ns, job),
            SendOutcome::Refused(why) => self.back_off(job, why, now_ns),
        }
        true
    }

    fn add_to_group(
        &mut self,
        job: Job,
        copy: Letter,
        new: Option<Box<Letters>>,
        effects: &mut VecDeque<Effect>,
    ) {
        let sub = job.entry.sub;
        if let Some(earlier) = new.and_then(|it| self.open.insert(sub, (Group::default(), it))) {
            self.send(earlier, effects);
        }
        let (group, letters) = self
            .open
            .get_mut(&sub)
            .expect("it can join, or has opened one");
        let bytes = size_of::<(Job, Letter)>() + copy.body.len() + copy.properties.capacity();
        self.bytes += bytes;
        group.bytes += bytes;
        group.jobs.push(job);
        letters.all.push(copy);
        if self.kind_of.is_none() {
            self.send_open(effects);
        }
    }

    /// Sends the groups that are being filled.
    pub(crate) fn send_open(&mut self, effects: &mut VecDeque<Effect>) {
        while let Some((_, open)) = self.open.pop_first() {
            self.send(open, effects);
        }
    }

    fn send(&mut self, (group, letters): (Group, Box<Letters>), effects: &mut VecDeque<Effect>) {
        let token = self.next_token;
        self.next_token += 1;
        self.sent.insert(token, group);
        effects.push_back(Effect::DeadLetter { token, letters });
    }

    fn take_sent(&mut self, token: u64) -> Vec<Job> {
        let group = self.sent.remove(&token).unwrap_or_default();
        self.bytes -= group.bytes;
        group.jobs
    }

    /// Removes the first `stored` jobs of a group, whose copies are durable. The others are sent next.
    /// If none is stored, their topic has another owner.
    pub(crate) fn complete(&mut self, token: u64, stored: usize) -> Vec<DeadEntry> {
        let mut jobs = self.take_sent(token);
        if let Some(first) = jobs.get(stored) {
            if stored == 0 {
                self.displaced.insert(first.entry.sub);
            }
            // The rest of an earlier group may have come back just before.
            let earlier = self.unsent.iter().take_while(|it| it.number < first.number);
            let earlier = Vec::from_iter(self.unsent.drain(..earlier.count()));
            let again = earlier.into_iter().chain(jobs.drain(stored..));
            again.rev().for_each(|it| self.unsent.push_front(it));
        }
        self.jobs -= jobs.len();
        Vec::from_iter(jobs.into_iter().map(|it| it.entry))
    }

    /// Schedules the retries of a group. Removes and returns the [parts](DeadEntry::is_part), which get none.
    pub(crate) fn fail(&mut self, token: u64, error: &str, now_ns: u64) -> Vec<DeadEntry> {
        let mut parts = Vec::new();
        for job in self.take_sent(token) {
            match job.entry.is_part {
                true => parts.push(job.entry),
                false => self.back_off(job, error, now_ns),
            }
        }
        self.jobs -= parts.len();
        parts
    }

    fn back_off(&mut self, mut job: Job, error: &str, now_ns: u64) {
        let earlier = job.failure.as_ref();
        let (attempts, since_ns) = earlier.map_or((0, now_ns), |it| (it.attempts, it.since_ns));
        let retry_ns = now_ns + (RETRY_FIRST_NS << attempts.min(16)).min(RETRY_MAX_NS);
        job.failure = Some(Box::new(AppendFailure {
            attempts: attempts + 1,
            error: error.to_owned(),
            since_ns,
            retry_ns,
        }));
        self.retry_at(retry_ns, job);
    }

    fn retry_at(&mut self, at_ns: u64, job: Job) {
        self.retries.insert((at_ns, job.number), job);
        self.update_next_retry();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an outbox with the entries `0..count` of one subscription.
    fn outbox(kind_of: Option<LetterKindFn>, count: u64) -> DeadLetters {
        let (mut outbox, policy) = (DeadLetters::new(kind_of), Arc::default());
        for ordinal in 0..count {
            outbox.push(DeadEntry {
                sub: SubId::default(),
                ordinal,
                reason: DeadReason::Rejected,
                policy: Arc::clone(&policy),
                chunk: None,
                is_part: false,
            });
        }
        outbox
    }

    /// Sends what the limits allow, and returns each group's ordinals.
    fn send(outbox: &mut DeadLetters, bytes: usize) -> Vec<Vec<u32>> {
        let mut effects = VecDeque::new();
        while let Some(entry) = outbox.peek() {
            let copy = Letter {
                messages: 1,
                key_hash: entry.ordinal as u32,
                properties: Vec::new(),
                body: vec![0; bytes],
                encoding: Default::default(),
            };
            let new = (!outbox.can_join(&entry, &copy)).then(Box::default);
            outbox.advance(SendOutcome::Copied(copy, new), 0, &mut effects);
        }
        outbox.send_open(&mut effects);
        Vec::from_iter(effects.into_iter().map(|effect| match effect {
            Effect::DeadLetter { letters, .. } => {
                letters.all.iter().map(|it| it.key_hash).collect()
            }
            other => panic!("{other:?}"),
        }))
    }

    #[test]
    fn retries_back_off_until_the_job_is_cancelled() {
        let mut outbox = outbox(None, 1);
        for factor in [1, 2, 4] {
            outbox.requeue_due(u64::MAX);
            assert!(outbox.advance(SendOutcome::Refused("full"), 0, &mut VecDeque::new()));
            assert!(outbox.peek().is_none());
            assert_eq!(outbox.next_retry_ns(), Some(factor * RETRY_FIRST_NS));
        }
        outbox.cancel(SubId::default());
        assert!(outbox.is_empty() && outbox.next_retry_ns().is_none());
    }

    #[test]
    fn bytes_bound_the_copies_in_flight_and_a_count_bounds_their_groups() {
        let sizes = |kind_of, bytes| {
            let groups = send(&mut outbox(kind_of, 5_000), bytes);
            (groups.len(), groups.concat().len())
        };
        assert!(matches!(sizes(Some(|_| None), 100), (2..8, 5_000)));
        assert_eq!(sizes(Some(|_| None), 1 << 20), (8, 8));
        assert_eq!(sizes(None, 100), (SENT_GROUPS_MAX, SENT_GROUPS_MAX));
    }

    #[test]
    fn groups_that_another_owner_refuses_are_sent_again_in_their_order() {
        let mut outbox = outbox(None, 3);
        assert_eq!(send(&mut outbox, 1), [[0], [1], [2]]);
        assert!((0..3).all(|token| outbox.complete(token, 0).is_empty()));
        assert!(outbox.is_displaced(SubId::default()));
        assert_eq!(send(&mut outbox, 1), [[0], [1], [2]]);
    }

    #[test]
    fn a_request_waits_until_the_earlier_copies_are_stored_or_have_failed() {
        let (mut outbox, mut replies) = (outbox(None, 2), VecDeque::new());
        outbox.await_copies(RequestId(7), SubId::default());
        let later = outbox.peek().unwrap();
        outbox.push(later);
        send(&mut outbox, 1);
        outbox.complete(0, 1);
        outbox.release_waiters(&mut replies);
        assert!(replies.is_empty());
        outbox.fail(1, "full", 0);
        outbox.release_waiters(&mut replies);
        assert_eq!(replies.len(), 1);
    }

    #[test]
    fn a_group_has_one_kind_and_its_unstored_copies_are_sent_next() {
        let mut outbox = outbox(Some(|it| Some((it.key_hash / 3).into())), 5);
        assert_eq!(send(&mut outbox, 1), [vec![0, 1, 2], vec![3, 4]]);
        let stored = outbox.complete(0, 1);
        assert_eq!(Vec::from_iter(stored.iter().map(|it| it.ordinal)), [0]);
        assert_eq!(send(&mut outbox, 1), [[1, 2]]);
        outbox.cancel(SubId::default());
        assert!(outbox.complete(1, 2).is_empty() && outbox.fail(2, "full", 0).is_empty());
        assert!(outbox.is_empty() && outbox.bytes == 0);
    }
}
