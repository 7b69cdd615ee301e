//! The outbox of entries that are being copied to a dead-letter topic.
//!
//! That topic may be on another shard, so each copy leaves as an effect and its result returns as
//! an event. The original is acked only once the copy is durable: a crash can duplicate a dead
//! letter but cannot lose it.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_metrics::Counter;
use pelton_ordered::OrderedMap;
pub(crate) use pelton_storage::DeadReason;
use pelton_storage::{Log, TopicSlot};

use crate::api::{Policy, SourceGate};
use crate::ids::SubId;
use crate::scheduler::DueQueue;

/// The maximum number of copies in flight.
const SENT_MAX: usize = 64;
/// No further copy is sent while this many bytes are in flight.
const SENT_BYTES_MAX: u64 = 8 << 20;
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
    entry: DeadEntry,
    failure: Option<AppendFailure>,
}

/// The result of trying to send a copy.
pub(crate) enum SendOutcome {
    /// This many bytes were sent.
    Sent(u64),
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

/// Pending copies by token. Each job's token is in exactly one of `unsent`, `sent` and `retries`.
/// Tokens are never reused, so late results for cancelled jobs are ignored.
#[derive(Debug, Default)]
pub(crate) struct DeadLetters {
    jobs: OrderedMap<u64, Job>,
    next_token: u64,
    unsent: VecDeque<u64>,
    /// Bytes in flight, by token.
    sent: OrderedMap<u64, u64>,
    retries: DueQueue,
    /// Of the subscriptions that have sent a letter from this shard.
    gates: OrderedMap<SubId, SourceGate>,
}

impl DeadLetters {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    #[inline]
    pub(crate) fn next_retry_ns(&self) -> Option<u64> {
        self.retries.next_due()
    }

    pub(crate) fn is_copying(&self) -> bool {
        !(self.is_empty() || (self.unsent.is_empty() && self.sent.is_empty()))
    }

    pub(crate) fn push(&mut self, entry: DeadEntry) {
        self.unsent.push_back(self.next_token);
        self.jobs.insert(
            self.next_token,
            Job {
                entry,
                failure: None,
            },
        );
        self.next_token += 1;
    }

    /// Returns the pending copies of a subscription, oldest first.
    pub(crate) fn pending(
        &self,
        sub: SubId,
    ) -> impl Iterator<Item = (&DeadEntry, Option<&AppendFailure>)> {
        let jobs = self.jobs.values().filter(move |job| job.entry.sub == sub);
        jobs.map(|job| (&job.entry, job.failure.as_ref()))
    }

    pub(crate) fn cancel(&mut self, sub: SubId) {
        self.jobs.retain(|_, job| job.entry.sub != sub);
        self.gates.remove(&sub);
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
        while let Some(token) = self.retries.pop_due(now_ns) {
            self.unsent.push_back(token);
        }
    }

    /// Returns the next copy to send, if the in-flight limits allow one.
    pub(crate) fn peek(&mut self) -> Option<(u64, DeadEntry)> {
        while self.sent.len() < SENT_MAX && self.sent.values().sum::<u64>() < SENT_BYTES_MAX {
            let token = *self.unsent.front()?;
            if let Some(job) = self.jobs.get(&token) {
                return Some((token, job.entry.clone()));
            }
            self.unsent.pop_front();
        }
        None
    }

    /// Returns how many ordinals to read for `next`, the copy from [`Self::peek`], whose topic is in `slot`.
    ///
    /// Copies are sent one after the other, so each would otherwise wait for a read of its own. The read
    /// therefore includes the subscription's next copies, for as long as they lie close together on disk.
    pub(crate) fn plan_read(&self, next: &DeadEntry, slot: TopicSlot, log: &Log) -> u32 {
        let (first, tokens) = (next.ordinal, self.unsent.iter().take(READ_COPIES_MAX));
        let entries = tokens.filter_map(|token| Some(&self.jobs.get(token)?.entry));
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

    /// Returns how a copy of `sub` must wait so as not to overtake an earlier one, if any is pending.
    pub(crate) fn wait_for_earlier(
        &self,
        token: u64,
        sub: SubId,
        now_ns: u64,
    ) -> Option<SendOutcome> {
        let (earlier, _) = (self.jobs.range(..token)).rfind(|(_, job)| job.entry.sub == sub)?;
        Some(match self.sent.contains_key(earlier) {
            true => SendOutcome::Waiting,
            // It may fail for long, which must not stop other subscriptions.
            false => SendOutcome::RetryAt(now_ns + RETRY_FIRST_NS),
        })
    }

    /// Records the outcome for the copy from [`Self::peek`]. Returns false if the queue has to
    /// wait.
    pub(crate) fn advance(&mut self, token: u64, outcome: SendOutcome, now_ns: u64) -> bool {
        match outcome {
            SendOutcome::Sent(bytes) => {
                self.sent.insert(token, bytes);
            }
            SendOutcome::Obsolete => {
                self.jobs.remove(&token);
            }
            SendOutcome::RetryAt(at_ns) => self.retries.arm(at_ns, token),
            SendOutcome::Refused(why) => self.fail(token, why.to_owned(), now_ns),
            SendOutcome::Waiting => return false,
        }
        self.unsent.pop_front();
        true
    }

    /// Removes the job of a copy that is durable.
    pub(crate) fn complete(&mut self, token: u64) -> Option<DeadEntry> {
        self.sent.remove(&token);
        Some(self.jobs.remove(&token)?.entry)
    }

    /// Schedules a retry with exponential backoff.
    pub(crate) fn fail(&mut self, token: u64, error: String, now_ns: u64) {
        self.sent.remove(&token);
        let Some(job) = self.jobs.get_mut(&token) else {
            return;
        };
        let earlier = job.failure.as_ref();
        let (attempts, since_ns) = earlier.map_or((0, now_ns), |it| (it.attempts, it.since_ns));
        let retry_ns = now_ns + (RETRY_FIRST_NS << attempts.min(16)).min(RETRY_MAX_NS);
        job.failure = Some(AppendFailure {
            attempts: attempts + 1,
            error,
            since_ns,
            retry_ns,
        });
        self.retries.arm(retry_ns, token);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_back_off_until_the_job_is_cancelled() {
        let (mut outbox, sub) = (DeadLetters::default(), SubId::default());
        outbox.push(DeadEntry {
            sub,
            ordinal: 3,
            reason: DeadReason::Rejected,
            policy: Arc::default(),
            chunk: None,
        });
        for factor in [1, 2, 4] {
            let (token, _) = outbox.peek().unwrap();
            outbox.advance(token, SendOutcome::Refused("full"), 0);
            assert!(outbox.peek().is_none());
            assert_eq!(outbox.next_retry_ns(), Some(factor * RETRY_FIRST_NS));
            outbox.requeue_due(u64::MAX);
        }
        outbox.cancel(sub);
        assert!(outbox.peek().is_none() && outbox.complete(0).is_none());
    }
}
