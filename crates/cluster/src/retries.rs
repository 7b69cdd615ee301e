//! The requests that a node is repeating. A node is failing for as long as one of them keeps failing.
//!
//! Every loop that repeats a request without a limit holds a [`Retry`]. Health therefore follows the
//! requests that the node really makes, whatever their size, and whichever permission they need.

use std::collections::BTreeMap;
use std::time::Duration;

use pelton_shard::broker::storage::PATIENCE_SECONDS;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::Error;

pub(crate) const PATIENCE: Duration = Duration::from_secs(PATIENCE_SECONDS as u64);

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    List,
    Download,
    /// Of this many bytes.
    Upload(usize),
    Delete,
    /// To the log of this logical shard.
    Append(u32),
    /// Of the log of this logical shard.
    Trim(u32),
    /// Moving the logs out of a full JetStream.
    Spill,
    /// Filling the ballast.
    Ballast,
    /// To the bucket of the leases or that of the catalog.
    Bucket,
}

impl Request {
    /// Names no host, bucket or key, because the health check shows this to anyone.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Request::List => "a listing of the object store",
            Request::Download => "a read from the object store",
            Request::Upload(_) => "an upload to the object store",
            Request::Delete => "a delete in the object store",
            Request::Append(_) => "an append to a log in NATS",
            Request::Trim(_) => "a trim of a log",
            Request::Spill => "a move of a log to the object store",
            Request::Ballast => "a write to the ballast in NATS",
            Request::Bucket => "a request for the leases or the catalog in NATS",
        }
    }
}

/// A request that has failed, and is being repeated.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) request: Request,
    /// Of the last attempt.
    pub(crate) error: Error,
    since: Instant,
}

impl Failure {
    pub(crate) fn is_of_store(&self) -> bool {
        matches!(self.error, Error::Objects(_))
    }
}

/// Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Retries(watch::Sender<BTreeMap<u64, Failure>>);

impl Retries {
    /// Returns the handle of a request that has not failed yet.
    pub(crate) fn begin(&self) -> Retry {
        Retry {
            all: self.clone(),
            key: None,
        }
    }

    /// Returns the oldest of the requests that have been failing for `time` and that `selects` accepts.
    pub(crate) fn find(
        &self,
        time: Duration,
        selects: impl Fn(&Failure) -> bool,
    ) -> Option<Failure> {
        let all = self.0.borrow();
        let mut lasting = all.values().filter(|it| it.since.elapsed() >= time);
        lasting.find(|it| selects(it)).cloned()
    }

    /// Returns the size of the largest upload that is being repeated, or 0.
    pub(crate) fn upload_bytes(&self) -> usize {
        let bytes = |it: &Failure| match it.request {
            Request::Upload(bytes) => bytes,
            _ => 0,
        };
        self.0.borrow().values().map(bytes).max().unwrap_or(0)
    }

    /// Forgets for how long the requests to NATS have failed. That time says nothing about a request
    /// while NATS serves none, which health reports by itself.
    pub(crate) fn excuse_nats(&self) {
        self.0.send_modify(|all| {
            for failure in all.values_mut().filter(|it| !it.is_of_store()) {
                failure.since = Instant::now();
            }
        });
    }
}

/// One request through all of its attempts. It stops failing when it succeeds or is dropped.
#[derive(Debug)]
pub(crate) struct Retry {
    all: Retries,
    /// Set while it fails.
    key: Option<u64>,
}

impl Retry {
    pub(crate) fn on_failure(&mut self, request: Request, error: &Error) {
        self.all.0.send_modify(|all| {
            let next = all.last_key_value().map_or(0, |(key, _)| key + 1);
            let key = *self.key.get_or_insert(next);
            let failure = Failure {
                request,
                error: error.clone(),
                since: all.get(&key).map_or_else(Instant::now, |it| it.since),
            };
            all.insert(key, failure);
        });
    }

    pub(crate) fn on_success(&mut self) {
        if let Some(key) = self.key.take() {
            self.all.0.send_modify(|all| drop(all.remove(&key)));
        }
    }

    /// Records the result of an attempt.
    pub(crate) fn record<T>(&mut self, request: Request, result: &Result<T, Error>) {
        match result {
            Ok(_) => self.on_success(),
            Err(error) => self.on_failure(request, error),
        }
    }
}

impl Drop for Retry {
    fn drop(&mut self) {
        self.on_success();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time;

    use super::*;

    fn oldest(retries: &Retries) -> Option<Request> {
        retries.find(PATIENCE, |_| true).map(|it| it.request)
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_keeps_failing_until_it_ends_whatever_the_others_do() {
        let (retries, error) = (Retries::default(), Error::Objects("413".into()));
        let mut large = retries.begin();
        for _ in 0..PATIENCE.as_secs() {
            large.on_failure(Request::Upload(4 << 20), &error);
            let mut small = retries.begin();
            small.on_failure(Request::Upload(9), &error);
            small.on_success();
            assert_eq!(oldest(&retries), None);
            time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(oldest(&retries), Some(Request::Upload(4 << 20)));
        assert_eq!(retries.upload_bytes(), 4 << 20);
        drop(large);
        assert_eq!((oldest(&retries), retries.upload_bytes()), (None, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_of_nats_excuses_only_the_requests_to_it() {
        let retries = Retries::default();
        let (mut append, mut delete) = (retries.begin(), retries.begin());
        append.on_failure(Request::Append(3), &Error::Nats("timed out".into()));
        delete.on_failure(Request::Delete, &Error::Objects("403".into()));
        time::advance(PATIENCE).await;
        retries.excuse_nats();
        assert_eq!(oldest(&retries), Some(Request::Delete));
        time::advance(PATIENCE).await;
        assert_eq!(oldest(&retries), Some(Request::Append(3)));
    }
}
