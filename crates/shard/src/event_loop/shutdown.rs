//! The state machine of an orderly shutdown.
//!
//! ```text
//! Draining: publishes already in the rings are accepted and later ones refused;
//!           topics in transit reach their new shard; handlers stop forwarding, and once the
//!           outputs of all shards are stored, forwarders stop too; queued acks and nacks are
//!           applied, and the dead letters that they cause are stored
//! Closing:  the broker commits everything, marks the log clean and issues receipts
//! Stopped:  the rest is refused, the backend shuts down, handles are closed
//! ```
//!
//! The drain covers the entries counted at its start, so a fast producer cannot prolong it. It
//! waits for the disk to make room for them, but not for consumers. An abort or an expired deadline
//! skips to the last phase.

use std::time::Duration;

use pelton_broker::Broker;

use crate::mesh::Outbox;
use crate::port::StopRequest;

/// How often a shard checks whether the handlers of the others have finished forwarding.
const PEERS_RETRY_NS: u64 = 100_000;

/// The longest that the drain waits for dead letters. Their topics may be on a shard that is stuck, which
/// must not keep this one from closing its log. A letter that is not stored stays in its source.
const LETTERS_WAIT_NS: u64 = 10_000_000_000;

/// How long a shard that stops waits for its disk operations in flight, even after its deadline.
const DISK_GRACE: Duration = Duration::from_secs(1);

/// The result of shutting down one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardReport {
    /// Index of the shard.
    pub shard: u32,
    /// Whether nothing was lost: all is [`stored`](ShardReport::stored), no message was discarded, and no
    /// send has failed unseen.
    pub clean: bool,
    /// Whether every entry that was queued when the shutdown began is as durable as promised, the
    /// log is marked clean, and none of the shard's files was deleted or replaced.
    pub stored: bool,
    /// The unacked messages of memory topics, including prefetched ones and dead letters. A message counts
    /// once for each durable subscription that is not lossy, or once if it waits for its first subscriber.
    pub discarded_messages: u64,
    /// The sends of this run that were accepted and then refused, without the program having learnt of it
    /// from their receipt, from a later failed receipt of the same handle, or from a flush. A batch counts once.
    /// So does an atomic write, unless the program has learnt that its writer has stopped. The sends of a job
    /// that runs again do not count. Each shard reports those of the engine that no other has reported.
    pub unseen_failures: u64,
    /// Entries accepted from producer rings after the shutdown began.
    pub drained_entries: u64,
    /// Queued entries that were refused and are not stored.
    pub refused_entries: u64,
    /// Accepted entries without a receipt. They may or may not be stored.
    pub unknown_entries: u64,
    /// Control requests dropped without a reply.
    pub returned_control: u64,
    /// Acks and nacks dropped. Their entries are redelivered after a restart.
    pub returned_data: u64,
    /// Disk operations that did not complete. Their buffers are leaked.
    pub leaked_operations: usize,
    /// Duration of the shutdown, in nanoseconds.
    pub took_ns: u64,
}

/// A shutdown in progress. Phases only advance.
#[derive(Debug)]
pub(crate) struct Shutdown {
    request: StopRequest,
    started_ns: u64,
    phase: Phase,
    /// The broker was closed in this turn. The next turn submits the resulting disk operations.
    just_closed: bool,
    /// Set while forwarders still run.
    retry_ns: Option<u64>,
    entries_at_start: u64,
    /// The entries accepted up to the previous turn, if all of them had their receipts then.
    idle_entries: Option<u64>,
    /// An upper bound of the requests and settlements that were queued at the start and still are.
    earlier_items: usize,
    discarded_messages: u64,
    clean: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Draining,
    Closing,
    Stopped,
}

impl Shutdown {
    pub(crate) fn new(request: StopRequest, started_ns: u64, entries_at_start: u64) -> Shutdown {
        Shutdown {
            request,
            started_ns,
            phase: Phase::Draining,
            just_closed: false,
            retry_ns: None,
            entries_at_start,
            idle_entries: None,
            earlier_items: usize::MAX,
            discarded_messages: 0,
            clean: false,
        }
    }

    /// Enters the next phase if possible. Called at the end of each turn with the latest request.
    pub(crate) fn advance(
        &mut self,
        request: StopRequest,
        is_drained: impl Fn() -> bool,
        broker: &mut Broker,
        outbox: &Outbox,
        now_ns: u64,
    ) {
        self.request = request;
        self.just_closed = false;
        match self.phase {
            _ if request.abort => self.phase = Phase::Stopped,
            Phase::Draining if is_drained() && !broker.has_queued_writes() => {
                self.phase = Phase::Closing;
                self.just_closed = true;
                self.discarded_messages = broker.close();
            }
            Phase::Closing
                if broker.is_quiescent()
                    && !broker.has_work()
                    && !outbox.has_deliverable_data() =>
            {
                self.phase = Phase::Stopped;
                self.clean = !broker.is_poisoned() && !broker.has_refused_writes();
            }
            _ => {}
        }
        if now_ns >= request.deadline_ns {
            self.phase = Phase::Stopped;
        }
    }

    /// Returns true once the items that were in the lanes at the start have been handled. Called once
    /// per turn. A turn takes at least one, so consumers that keep sending cannot prolong the drain.
    pub(crate) fn has_drained_lanes(&mut self, queued: usize) -> bool {
        self.earlier_items = self.earlier_items.saturating_sub(1).min(queued);
        self.earlier_items == 0
    }

    /// Returns whether there is still time for dead letters. Half of the wait is left for closing.
    pub(crate) fn may_await_letters(&self, now_ns: u64) -> bool {
        let half_ns = self.request.deadline_ns.saturating_sub(self.started_ns) / 2;
        now_ns.saturating_sub(self.started_ns) < half_ns.min(LETTERS_WAIT_NS)
    }

    /// Returns true if a whole turn has accepted no entry, although none awaited its receipt.
    pub(crate) fn has_stalled(&mut self, is_idle: bool, entries_total: u64) -> bool {
        let entries = is_idle.then_some(entries_total);
        std::mem::replace(&mut self.idle_entries, entries) == entries && is_idle
    }

    /// Returns true if the shutdown can progress without an external event.
    pub(crate) fn wants_turn(&self) -> bool {
        (self.phase != Phase::Closing && self.retry_ns.is_none()) || self.just_closed
    }

    /// Sets whether the drain waits for handlers, whose receipts may need the disk or another shard.
    pub(crate) fn await_handlers(&mut self, awaits: bool, now_ns: u64) {
        self.retry_ns = awaits.then(|| now_ns.saturating_add(PEERS_RETRY_NS));
    }

    pub(crate) fn next_deadline_ns(&self) -> u64 {
        (self.retry_ns.unwrap_or(u64::MAX)).min(self.request.deadline_ns)
    }

    pub(crate) fn request(&self) -> StopRequest {
        self.request
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.phase == Phase::Stopped
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.clean
    }

    pub(crate) fn discarded_messages(&self) -> u64 {
        self.discarded_messages
    }

    pub(crate) fn started_ns(&self) -> u64 {
        self.started_ns
    }

    pub(crate) fn drained_entries(&self, entries_total: u64) -> u64 {
        entries_total - self.entries_at_start
    }
}

/// Returns how long a shard that has stopped waits for the disk operations that are still in flight.
///
/// Background work, such as the deletion of a segment, can take seconds on a busy disk. Giving up on it
/// makes the shutdown unclean, so one that is clean so far uses the time that it has left.
pub(crate) fn disk_grace(shutdown: Option<&Shutdown>, now_ns: u64) -> Duration {
    let clean = shutdown.filter(|it| it.clean);
    let left_ns = clean.map_or(0, |it| it.request.deadline_ns.saturating_sub(now_ns));
    DISK_GRACE.max(Duration::from_nanos(left_ns))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clean_shutdown_waits_for_the_disk_until_its_deadline() {
        const SECOND: u64 = 1_000_000_000;
        let request = StopRequest {
            deadline_ns: 120 * SECOND,
            abort: false,
        };
        let mut shutdown = Shutdown::new(request, 0, 0);
        assert_eq!(disk_grace(Some(&shutdown), SECOND), DISK_GRACE);
        shutdown.clean = true;
        let graces = [20, 120].map(|now| disk_grace(Some(&shutdown), now * SECOND).as_secs());
        assert_eq!(graces, [100, 1]);
    }
}
