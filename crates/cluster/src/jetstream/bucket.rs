//! A JetStream key-value bucket, and a task that passes its changes on in order.
//!
//! The client library's watch rests on a consumer, which stalls for longer than a lease when its server
//! dies. So the bucket republishes each change, and the leader is asked only for those that were missed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use async_nats::header::NATS_SEQUENCE;
use async_nats::jetstream::ErrorCode;
use async_nats::jetstream::kv::{Config, Store, UpdateErrorKind};
use async_nats::jetstream::stream::{RawMessageErrorKind, Republish};
use async_nats::{Message, Subscriber};
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time;

use super::elections::Elections;
use super::nats::{
    Nats, REPLICAS, RETRY_DELAY, check_stream, current_bounds, error_code, retry_during_election,
};
use crate::error::{Error, Result};
use crate::retries::{Request, Retry};
use crate::task::boxed;

/// The silence after which the leader is asked whether a change was missed.
const POLL_INTERVAL: Duration = Duration::from_millis(750);

/// How often an update waits for a rival's to be stored.
const CONTENDED_RETRIES: u32 = 10;

/// Cheap to clone. The task ends with the last clone.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    nats: Nats,
    store: Store,
    applied: watch::Receiver<u64>,
    refreshes: mpsc::UnboundedSender<oneshot::Sender<Result<()>>>,
}

impl Bucket {
    /// Creates the bucket if it is missing. Calls `apply` with the key, value and revision of every
    /// record before it returns, and then with every change.
    pub(crate) async fn open(
        nats: &Nats,
        name: &str,
        apply: impl FnMut(&str, &[u8], u64) + Send + 'static,
    ) -> Result<Bucket> {
        let changes = format!("{name}.changes.");
        let store = retry_during_election(|| open_store(nats, name, &changes)).await?;
        let republished = nats.client.subscribe(format!("{changes}>")).await;
        let republished = republished.map_err(|it| Error::nats("subscribe", it))?;
        let (applied, follows) = watch::channel(0);
        let follower = Follower {
            store: store.clone(),
            elections: nats.elections.clone(),
            retry: nats.retries.begin(),
            changes,
            republished,
            order: Order {
                applied,
                held: Vec::new(),
                apply,
            },
        };
        let (refreshes, requests) = mpsc::unbounded_channel();
        tokio::spawn(boxed(follower.run(requests)));
        let bucket = Bucket {
            nats: nats.clone(),
            store,
            applied: follows,
            refreshes,
        };
        retry_during_election(|| bucket.refresh()).await?;
        Ok(bucket)
    }

    /// Returns once every earlier change has been applied.
    pub(crate) async fn refresh(&self) -> Result<()> {
        let (done, refreshed) = oneshot::channel();
        let _ = self.refreshes.send(done);
        refreshed.await.unwrap_or(Err(Error::Closed))
    }

    /// Returns the range of its revisions.
    pub(crate) async fn bounds(&self) -> Result<Range<u64>> {
        current_bounds(self.store.stream.get_info().await).map_err(|it| self.failed("query", it))
    }

    /// May store the value more than once.
    pub(crate) async fn put(&self, key: &str, value: Vec<u8>) -> Result<()> {
        let (store, value) = (&self.store, Bytes::from(value));
        let put = || store.put(key, value.clone());
        let put = self.nats.elections.repeat(&store.stream_name, put).await;
        put.map(drop)
            .map_err(|it| self.failed("write to", self.nats.on_write_failure(&it)))
    }

    /// Changes a record if it still has `revision`, which is 0 for a new one. Returns the new revision
    /// once the change has been applied, or `None` if the record had another. After an error the
    /// change may have been made.
    pub(crate) async fn update(
        &self,
        key: &str,
        value: Vec<u8>,
        revision: u64,
    ) -> Result<Option<u64>> {
        let (value, mut retries) = (Bytes::from(value), 0..CONTENDED_RETRIES);
        let revision = loop {
            let error = match self.store.update(key, value.clone(), revision).await {
                Ok(revision) => break revision,
                Err(error) => error,
            };
            if error.kind() == UpdateErrorKind::WrongLastRevision {
                return self.refresh().await.map(|()| None);
            }
            // Another change of the record is in flight, and a refresh might not show it yet.
            let is_contended =
                error_code(&error) == Some(ErrorCode::STREAM_WRONG_LAST_SEQUENCE_CONSTANT);
            if !is_contended || retries.next().is_none() {
                return Err(self.failed("write to", self.nats.on_write_failure(&error)));
            }
            time::sleep(RETRY_DELAY).await;
        };
        let mut applied = self.applied.clone();
        let republished = time::timeout(RETRY_DELAY, applied.wait_for(|it| *it >= revision));
        if republished.await.is_err() {
            self.refresh().await?;
        }
        Ok(Some(revision))
    }

    /// Removes a record without a trace. Followers are not told.
    pub(crate) async fn purge(&self, key: &str) -> Result<()> {
        let purge = self
            .store
            .stream
            .purge()
            .filter(format!("{}{key}", self.store.prefix));
        purge.await.map(drop).map_err(|it| self.failed("purge", it))
    }

    fn failed(&self, action: &str, cause: impl std::fmt::Display) -> Error {
        Error::nats(format_args!("{action} bucket {}", self.store.name), cause)
    }
}

async fn open_store(nats: &Nats, name: &str, changes: &str) -> Result<Store> {
    if nats.jetstream.get_key_value(name).await.is_err() {
        let config = Config {
            bucket: name.to_owned(),
            num_replicas: REPLICAS,
            republish: Some(Republish {
                source: format!("$KV.{name}.>"),
                destination: format!("{changes}>"),
                headers_only: false,
            }),
            ..Config::default()
        };
        nats.setup.create_key_value(config).await.map_err(|error| {
                Error::Nats(format!(
                    "cannot create bucket {name}: {error}; it takes a cluster of {REPLICAS} servers with JetStream"
                ))
            })?;
    }
    let store = nats.jetstream.get_key_value(name).await;
    let store = store.map_err(|it| Error::nats(format_args!("open bucket {name}"), it))?;
    check_stream(&store.stream.cached_info().config, true)?;
    Ok(store)
}

/// A key and its value.
type Change = (String, Bytes);

/// Applies changes so that their sum is always a state that the bucket has had.
///
/// The bucket keeps only the last change of each key. So after a gap, a heartbeat can come before the
/// change that has overwritten an earlier takeover, and by itself would extend a lease that was lost.
struct Order<F> {
    /// The revision of the last change that was applied.
    applied: watch::Sender<u64>,
    /// The changes since a gap.
    held: Vec<(u64, Change)>,
    apply: F,
}

impl<F: FnMut(&str, &[u8], u64)> Order<F> {
    fn next(&self) -> u64 {
        self.held.last().map_or(*self.applied.borrow(), |it| it.0) + 1
    }

    fn push(&mut self, revision: u64, change: Change) {
        self.held.push((revision, change));
        if revision == *self.applied.borrow() + 1 {
            self.release();
        }
    }

    /// Applies the held changes. The tasks that act on leases share this thread, and so see all or none.
    fn release(&mut self) {
        for (revision, (key, value)) in self.held.drain(..) {
            (self.apply)(&key, &value, revision);
            self.applied.send_replace(revision);
        }
    }
}

struct Follower<F> {
    store: Store,
    elections: Elections,
    retry: Retry,
    /// The prefix of republished subjects.
    changes: String,
    republished: Subscriber,
    order: Order<F>,
}

impl<F: FnMut(&str, &[u8], u64)> Follower<F> {
    async fn run(mut self, mut refreshes: mpsc::UnboundedReceiver<oneshot::Sender<Result<()>>>) {
        loop {
            // A failure to catch up leaves a gap, so the next event tries again.
            tokio::select! {
                Some(message) = self.republished.next() => if !self.apply_next(message) {
                    let _ = self.catch_up().await;
                },
                refresh = refreshes.recv() => {
                    let Some(first) = refresh else { return };
                    let mut waiting = vec![first];
                    waiting.extend(std::iter::from_fn(|| refreshes.try_recv().ok()));
                    let result = self.catch_up().await;
                    waiting.into_iter().for_each(|done| drop(done.send(result.clone())));
                }
                () = time::sleep(POLL_INTERVAL) => drop(self.catch_up().await),
            }
        }
    }

    /// Returns false if an earlier change is missing.
    fn apply_next(&mut self, message: Message) -> bool {
        match self.parse(message) {
            Some((revision, change)) if revision == self.order.next() => {
                self.order.push(revision, change);
                // Nothing was missed, and a busy bucket is not asked again.
                if self.order.held.is_empty() {
                    self.retry.on_success();
                }
            }
            Some((revision, _)) if revision < self.order.next() => {}
            _ => return false,
        }
        self.order.held.is_empty()
    }

    fn parse(&self, message: Message) -> Option<(u64, Change)> {
        let revision = message.headers?.get(NATS_SEQUENCE)?.as_str().parse().ok()?;
        let key = message.subject.strip_prefix(&self.changes)?.to_owned();
        Some((revision, (key, message.payload)))
    }

    async fn catch_up(&mut self) -> Result<()> {
        let result = self.read_to_end().await;
        self.retry.record(Request::Bucket, &result);
        result
    }

    async fn read_to_end(&mut self) -> Result<()> {
        let Store {
            name,
            prefix,
            stream,
            stream_name,
            ..
        } = &self.store;
        let mut arrived = BTreeMap::new();
        loop {
            // With a request for each change, the end of a busy bucket might never be reached.
            while let Some(Some(message)) = self.republished.next().now_or_never() {
                arrived.extend(self.parse(message));
            }
            while let Some((revision, change)) = arrived.remove_entry(&self.order.next()) {
                self.order.push(revision, change);
            }
            let next = self.order.next();
            let request = || async move {
                let request = stream.raw_message_builder().sequence(next);
                request.next_by_subject(format!("{prefix}>")).send().await
            };
            match self.elections.repeat(stream_name, request).await {
                Ok(message) => {
                    let key = message.subject.strip_prefix(prefix).unwrap_or_default();
                    self.order
                        .push(message.sequence, (key.to_owned(), message.payload));
                }
                Err(error) if error.kind() == RawMessageErrorKind::NoMessageFound => {
                    self.order.release();
                    return Ok(());
                }
                Err(error) => return Err(Error::nats(format_args!("read bucket {name}"), error)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn changes_after_a_gap_wait_for_the_end_of_the_bucket() {
        let seen = RefCell::new(Vec::new());
        let mut order = Order {
            applied: watch::Sender::new(0),
            held: Vec::new(),
            apply: |_: &str, _: &[u8], revision| seen.borrow_mut().push(revision),
        };
        for revision in [1, 3, 4] {
            order.push(revision, Change::default());
        }
        assert_eq!((seen.take(), order.next()), (vec![1], 5));
        order.release();
        order.push(5, Change::default());
        assert_eq!(seen.take(), [3, 4, 5]);
    }
}
