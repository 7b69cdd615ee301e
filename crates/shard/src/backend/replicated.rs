//! Segments, packs and metadata in a [`Volume`](crate::Volume), whose threads do all the I/O.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pelton_broker::storage::{
    DiskOp, DiskOpKind, FormatGate, Log, Options as LogOptions, Recovered,
};
use pelton_broker::{Letters, MetaDone, MetaOp};
use pelton_metrics::{Counter, ShardMetrics};
use pelton_rings::{QueueReceiver, QueueSender, unbounded};
use pelton_sys::{Flag, KvWrite, Notifier};

use crate::backend::BackendDone;
use crate::error::OpenError;
use crate::health::Monitor;
use crate::volume::{Done, Replica, Table};

/// Selects the metrics of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Commit,
    Read,
    Other,
}

#[derive(Debug)]
struct Completion {
    kind: Kind,
    submitted_ns: u64,
    done: BackendDone,
}

/// The shard's end of a volume.
#[derive(Debug)]
pub(crate) struct ReplicatedDisk {
    replica: Replica,
    monitor: Arc<Monitor>,
    notifier: Notifier,
    sender: QueueSender<Completion>,
    completions: QueueReceiver<Completion>,
    /// Set after each completion. A shutdown waits for it, because the shard no longer polls then.
    has_completed: Arc<Flag>,
    in_flight: usize,
}

/// Recovers the log of a volume and applies its repairs in order.
pub(crate) fn recover(replica: &Replica, mut options: LogOptions) -> Result<Recovered, OpenError> {
    // A volume stores only what is written, so small segments would save nothing.
    options.first_segment_bytes = options.segment_bytes.next_power_of_two();
    // For the same reason, a new segment is never refused for lack of space, and appends need not wait for it.
    options.overcommits = true;
    options.shares_device = false;
    // A pack is uploaded in any case.
    options.links_segments = false;
    let volume = Arc::clone(&replica.volume);
    options.format_gate = FormatGate::new(move || volume.log_format());
    let (volume, dir) = (&replica.volume, || PathBuf::from("the replicated log"));
    let mut read = |file, offset, into: &mut [u8]| volume.read(file, offset, into);
    let recovered = Log::recover(options, &volume.files(), &mut read)
        .map_err(|source| OpenError::Recover { dir: dir(), source })?;
    for &repair in &recovered.repairs {
        volume.repair(repair).map_err(|error| OpenError::Repair {
            path: dir(),
            source: io::Error::other(error),
        })?;
    }
    Ok(recovered)
}

impl ReplicatedDisk {
    pub(crate) fn new(replica: Replica, monitor: Arc<Monitor>, notifier: Notifier) -> Self {
        let (sender, completions) = unbounded();
        ReplicatedDisk {
            replica,
            monitor,
            notifier,
            sender,
            completions,
            has_completed: Arc::default(),
            in_flight: 0,
        }
    }

    pub(super) fn submit(&mut self, op: DiskOp, now_ns: u64, metrics: &mut ShardMetrics) {
        let (kind, counter) = match op.kind {
            DiskOpKind::Commit { .. } | DiskOpKind::Write { .. } => {
                metrics.counters.increment(Counter::DiskSyncs);
                self.monitor.set_sync_began(Some(now_ns));
                (Kind::Commit, Counter::DiskWrites)
            }
            DiskOpKind::Read { .. } => (Kind::Read, Counter::DiskReads),
            _ => (Kind::Other, Counter::DiskTasks),
        };
        metrics.counters.increment(counter);
        let done = self.expect(kind, now_ns, BackendDone::Disk);
        self.replica.volume.submit(op, done);
    }

    pub(super) fn submit_meta(&mut self, MetaOp { token, writes }: MetaOp, now_ns: u64) {
        let done = self.expect(Kind::Other, now_ns, move |result: Result<(), _>| {
            let result = result.map_err(|error| format!("{error}"));
            BackendDone::Meta(MetaDone { token, result })
        });
        let writes = writes
            .into_iter()
            .map(|(key, value)| KvWrite { key, value });
        (self.replica.volume).write_records(Table::Engine, writes.collect(), done);
    }

    /// Sends a letter to the engine that has its topic, or returns it if that is this one.
    pub(super) fn send_letter(&mut self, token: u64, letter: Box<Letters>) -> Option<Box<Letters>> {
        let route = self.replica.letters.clone();
        let Some(route) = route.filter(|it| !it.is_local(&letter.topic)) else {
            return Some(letter);
        };
        let done = self.expect(Kind::Other, 0, move |stored| BackendDone::Letter {
            token,
            stored,
        });
        // A shutdown need not wait for it: the original is acked only after the reply.
        self.in_flight -= 1;
        route.send(letter, done);
        None
    }

    pub(super) fn has_work(&self) -> bool {
        !self.completions.is_empty()
    }

    pub(super) fn is_busy(&self) -> bool {
        self.in_flight > 0
    }

    /// Appends finished operations to `done`. Every turn starts here, so a shard whose ownership
    /// lease has ended delivers nothing.
    #[inline(never)]
    pub(super) fn reap(
        &mut self,
        now_ns: u64,
        metrics: &mut ShardMetrics,
        done: &mut VecDeque<BackendDone>,
    ) {
        self.replica.volume.wait_for_ownership_lease();
        while let Some(completion) = self.completions.pop() {
            done.push_back(self.complete(completion, now_ns, metrics));
        }
    }

    /// Waits up to `grace` for each operation in flight. Returns how many did not complete.
    pub(super) fn shutdown(
        &mut self,
        grace: Duration,
        now_ns: u64,
        metrics: &mut ShardMetrics,
        done: &mut VecDeque<BackendDone>,
    ) -> usize {
        while self.in_flight > 0
            && let Some(completion) = self.wait_for_completion(grace)
        {
            done.push_back(self.complete(completion, now_ns, metrics));
        }
        self.in_flight
    }

    /// Returns the next completion, or `None` if none comes within `time`.
    fn wait_for_completion(&self, time: Duration) -> Option<Completion> {
        loop {
            // Clear the flag first, so that a completion which the pop misses sets it again.
            self.has_completed.clear();
            let completion = self.completions.pop();
            if completion.is_some() || !self.has_completed.wait(Some(time)) {
                return completion;
            }
        }
    }

    /// Returns the callback of a new operation.
    fn expect<T>(
        &mut self,
        kind: Kind,
        submitted_ns: u64,
        wrap: impl FnOnce(T) -> BackendDone + Send + 'static,
    ) -> Done<T> {
        self.in_flight += 1;
        let (sender, notifier) = (self.sender.clone(), self.notifier.clone());
        let has_completed = Arc::clone(&self.has_completed);
        Box::new(move |result| {
            let _ = sender.send(Completion {
                kind,
                submitted_ns,
                done: wrap(result),
            });
            notifier.wake();
            has_completed.set();
        })
    }

    fn complete(&mut self, it: Completion, now_ns: u64, metrics: &mut ShardMetrics) -> BackendDone {
        self.in_flight -= usize::from(!matches!(it.done, BackendDone::Letter { .. }));
        let BackendDone::Disk(done) = &it.done else {
            return it.done;
        };
        let took_ns = now_ns.saturating_sub(it.submitted_ns);
        let bytes = done.result.as_ref().map_or(0, |&bytes| bytes as u64);
        if it.kind == Kind::Read {
            metrics.read.record(took_ns);
            metrics.counters.add(Counter::BytesRead, bytes);
        } else {
            metrics.counters.add(Counter::BytesWritten, bytes);
        }
        if it.kind == Kind::Commit {
            metrics.sync.record(took_ns);
            self.monitor.set_sync_began(None);
        }
        if done.result.is_err() {
            metrics.counters.increment(Counter::DiskErrors);
        }
        it.done
    }
}
