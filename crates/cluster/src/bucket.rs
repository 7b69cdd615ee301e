//! A JetStream key-value bucket, and a task that passes its changes on in order.
//!
//! The client library's watch rests on a consumer, which stalls for longer than a lease when its server
//! dies. So the bucket republishes each change, and the leader is asked only for those that were missed.

use std::time::Duration;

use async_nats::header::NATS_SEQUENCE;
use async_nats::jetstream::kv::{Config, Store, UpdateErrorKind};
use async_nats::jetstream::stream::{RawMessageErrorKind, Republish};
use async_nats::{Message, Subscriber};
use futures_util::StreamExt as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time;

use crate::error::{Error, Result};
use crate::nats::{
    Nats, REPLICAS, RETRY_DELAY, check_stream, retry_during_election, write_failure,
};
use crate::task::boxed;

/// The silence after which the leader is asked whether a change was missed.
const POLL_INTERVAL: Duration = Duration::from_millis(750);

/// Cheap to clone. The task ends with the last clone.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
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
            changes,
            applied,
            apply,
        };
        let (refreshes, requests) = mpsc::unbounded_channel();
        tokio::spawn(boxed(follower.run(republished, requests)));
        let bucket = Bucket {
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

    pub(crate) async fn put(&self, key: &str, value: Vec<u8>) -> Result<()> {
        let put = self.store.put(key, value.into()).await;
        put.map(drop)
            .map_err(|it| self.failed("write to", write_failure(&it)))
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
        let revision = match self.store.update(key, value.into(), revision).await {
            Ok(revision) => revision,
            Err(error) if error.kind() == UpdateErrorKind::WrongLastRevision => {
                return self.refresh().await.map(|()| None);
            }
            Err(error) => return Err(self.failed("write to", write_failure(&error))),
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

struct Follower<F> {
    store: Store,
    /// The prefix of republished subjects.
    changes: String,
    /// The revision of the last change that was applied.
    applied: watch::Sender<u64>,
    apply: F,
}

impl<F: FnMut(&str, &[u8], u64)> Follower<F> {
    async fn run(
        mut self,
        mut republished: Subscriber,
        mut refreshes: mpsc::UnboundedReceiver<oneshot::Sender<Result<()>>>,
    ) {
        loop {
            // A failure to catch up leaves a gap, so the next event tries again.
            tokio::select! {
                Some(message) = republished.next() => if !self.apply_next(&message) {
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
    fn apply_next(&mut self, message: &Message) -> bool {
        let revision = message
            .headers
            .as_ref()
            .and_then(|it| it.get(NATS_SEQUENCE));
        let revision = revision.and_then(|it| it.as_str().parse::<u64>().ok());
        let next = *self.applied.borrow() + 1;
        if let Some(key) = message.subject.strip_prefix(&self.changes)
            && revision == Some(next)
        {
            (self.apply)(key, &message.payload, next);
            self.applied.send_replace(next);
        }
        revision.is_some_and(|it| it <= next)
    }

    async fn catch_up(&mut self) -> Result<()> {
        let Store {
            name,
            prefix,
            stream,
            ..
        } = &self.store;
        loop {
            let next = *self.applied.borrow() + 1;
            let request = stream.raw_message_builder().sequence(next);
            match request.next_by_subject(format!("{prefix}>")).send().await {
                Ok(message) => {
                    let key = message.subject.strip_prefix(prefix).unwrap_or_default();
                    (self.apply)(key, &message.payload, message.sequence);
                    self.applied.send_replace(message.sequence);
                }
                Err(error) if error.kind() == RawMessageErrorKind::NoMessageFound => return Ok(()),
                Err(error) => return Err(Error::nats(format_args!("read bucket {name}"), error)),
            }
        }
    }
}
