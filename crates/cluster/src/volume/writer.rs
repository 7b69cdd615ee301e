//! The task that appends a volume's changes to its log. Those that wait share one append.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pelton_shard::Done;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task;
use tokio::time::{self, Instant};

use super::cache::Cache;
use crate::error::{Error, Result};
use crate::log::{Log, Record, Stream};
use crate::task::boxed;

/// The time without changes after which a trim no longer waits for more of them.
const IDLE: Duration = Duration::from_secs(1);

type Change = (Vec<Record>, Done<Result<()>>);

/// A handle to the task.
#[derive(Debug)]
pub(super) struct Writer {
    changes: mpsc::UnboundedSender<Change>,
    state: Arc<State>,
}

#[derive(Debug)]
struct State {
    /// Why the log takes no more changes.
    failure: watch::Sender<Option<Error>>,
    sequence: AtomicU64,
    /// When the append in flight began.
    appending_since: watch::Sender<Option<Instant>>,
}

impl State {
    /// Keeps the first reason.
    fn close(&self, reason: Error) -> Error {
        self.failure
            .send_modify(|it| *it = it.take().or(Some(reason)));
        self.failure.borrow().clone().unwrap_or(Error::Closed)
    }

    async fn closed(&self) -> Error {
        let _ = self.failure.subscribe().wait_for(Option::is_some).await;
        self.close(Error::Closed)
    }
}

impl Writer {
    pub(super) fn start(
        log: Log<impl Stream + 'static>,
        cache: Arc<Cache>,
        runtime: &Handle,
    ) -> Writer {
        let (changes, receiver) = mpsc::unbounded_channel();
        let state = Arc::new(State {
            failure: watch::Sender::new(None),
            sequence: log.last().into(),
            appending_since: watch::Sender::new(None),
        });
        runtime.spawn(boxed(run(log, cache, receiver, Arc::clone(&state))));
        Writer { changes, state }
    }

    /// `done` is called exactly once.
    pub(super) fn write(&self, records: Vec<Record>, done: Done<Result<()>>) {
        if let Err(mpsc::error::SendError((_, done))) = self.changes.send((records, done)) {
            done(Err(self.state.close(Error::Closed)));
        }
    }

    /// Fails the changes in flight, whose outcome is unknown, and all later ones.
    pub(super) fn close(&self, reason: Error) {
        self.state.close(reason);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.failure.borrow().is_some()
    }

    pub(super) async fn closed(&self) -> Error {
        self.state.closed().await
    }

    pub(super) fn sequence(&self) -> u64 {
        self.state.sequence.load(Ordering::Relaxed)
    }

    pub(super) fn lag(&self) -> Duration {
        self.state
            .appending_since
            .borrow()
            .map_or(Duration::ZERO, |since| since.elapsed())
    }
}

async fn run(
    mut log: Log<impl Stream>,
    cache: Arc<Cache>,
    mut changes: mpsc::UnboundedReceiver<Change>,
    state: Arc<State>,
) {
    let mut waiting = Vec::new();
    let write = async {
        loop {
            let idle = async { time::sleep(IDLE).await };
            tokio::select! {
                biased;
                count = changes.recv_many(&mut waiting, usize::MAX) => if count == 0 {
                    return Ok(());
                },
                () = idle, if log.can_trim() => {
                    log.trim_now().await?;
                    continue;
                }
            }
            let records = Vec::from_iter(
                waiting
                    .iter_mut()
                    .flat_map(|it: &mut Change| it.0.drain(..)),
            );
            state.appending_since.send_replace(Some(Instant::now()));
            // The cache is written while the quorum syncs. If the append fails, it is discarded.
            let cached = async {
                task::yield_now().await;
                records.iter().try_for_each(|record| cache.apply(record))
            };
            let (appended, cached) = tokio::join!(log.append(&records), cached);
            appended?;
            state.appending_since.send_replace(None);
            state.sequence.store(log.last(), Ordering::Relaxed);
            cached?;
            waiting.drain(..).for_each(|(_, done)| done(Ok(())));
            log.trim().await?;
        }
    };
    let reason = tokio::select! {
        result = write => state.close(result.err().unwrap_or(Error::Closed)),
        reason = state.closed() => reason,
    };
    changes.close();
    while changes.recv_many(&mut waiting, usize::MAX).await > 0 {}
    for (_, done) in waiting {
        done(Err(reason.clone()));
    }
}
