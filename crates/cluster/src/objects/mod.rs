//! The object store.

mod aws_variables;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, RetryConfig};
use pelton_shard::log;
use pelton_shard::text::{argument_without_secrets, without_secrets};
use tokio::sync::Semaphore;

use self::aws_variables::Variables;
use crate::error::{Error, Result};
use crate::holds::{Hold, Holds};
use crate::retries::{Request, Retries};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The most deletes that a node makes or repeats at a time. Each collection adds some, so a store that
/// refuses them would otherwise get ever more requests.
const DELETES_MAX: usize = 16;

/// The objects below one prefix. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Objects {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
    requests: Arc<AtomicU64>,
    failures: Arc<AtomicU64>,
    deletes: Arc<Semaphore>,
    holds: Holds,
    retries: Retries,
}

/// Omits the store, which holds credentials.
impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Objects").field(&self.prefix).finish()
    }
}

impl Objects {
    /// Makes no request.
    pub(crate) fn new(url: &str) -> Result<Objects> {
        let invalid = || {
            Error::Options(format!(
                "the object store {:?} is not of the form s3://BUCKET/PREFIX",
                argument_without_secrets(url)
            ))
        };
        let rest = url.strip_prefix("s3://").ok_or_else(invalid)?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        // Keys in the URL would be sent as the name of the bucket. Ceph has names like `tenant:bucket`.
        let has_keys = bucket.contains(':') && prefix.contains('@');
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
        let is_bucket = !bucket.is_empty() && bucket.bytes().all(is_allowed) && !has_keys;
        let prefix = Path::parse(prefix).ok().filter(|_| is_bucket);
        let prefix = prefix.ok_or_else(invalid)?;
        // The HTTP client uses the process's provider. A program may have installed its own.
        let _ = pelton_tls::provider().install_default();
        // Callers repeat what must succeed, and report each failure.
        let retry = RetryConfig {
            max_retries: 2,
            retry_timeout: Duration::from_secs(5),
            ..RetryConfig::default()
        };
        let variables = Variables::new(std::env::vars_os())?;
        let store = variables.builder(bucket)?.with_retry(retry).build();
        let store = Arc::new(
            store.map_err(|error| variables.blame(&error).unwrap_or_else(|| failed(error)))?,
        );
        Ok(Objects::with_store(store, prefix))
    }

    #[cfg(test)]
    pub(crate) fn in_memory() -> Objects {
        let store = Arc::new(object_store::memory::InMemory::new());
        Objects::with_store(store, Path::default())
    }

    fn with_store(store: Arc<dyn ObjectStore>, prefix: Path) -> Objects {
        Objects {
            store,
            prefix,
            requests: Arc::default(),
            failures: Arc::default(),
            deletes: Arc::new(Semaphore::new(DELETES_MAX)),
            holds: Holds::default(),
            retries: Retries::default(),
        }
    }

    pub(crate) fn folder(&self, name: &str) -> Objects {
        Objects {
            prefix: self.path(name),
            ..self.clone()
        }
    }

    /// Makes deletes wait for `holds`.
    pub(crate) fn with_holds(self, holds: Holds) -> Objects {
        Objects { holds, ..self }
    }

    /// Makes [`Objects::persist`] report to `retries`.
    pub(crate) fn with_retries(self, retries: Retries) -> Objects {
        Objects { retries, ..self }
    }

    /// Repeats a request for as long as it fails. An error would stop the engine's collector, and with it
    /// the backpressure that bounds the log.
    pub(crate) async fn persist<T, F: Future<Output = Result<T>>>(
        &self,
        request: Request,
        attempt: impl Fn() -> F,
    ) -> T {
        let mut retry = self.retries.begin();
        loop {
            let error = match attempt().await {
                Ok(value) => return value,
                Err(error) => error,
            };
            log!(WARN, "object_store_delayed", "{error}; trying again");
            retry.on_failure(request, &error);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Like [`Objects::put`], for as long as it takes.
    pub(crate) async fn upload(&self, name: &str, bytes: Bytes) {
        let put = || self.put(name, bytes.clone());
        self.persist(Request::Upload(bytes.len()), put).await;
    }

    /// Like [`Objects::delete`], for as long as it takes.
    pub(crate) async fn remove(&self, name: &str) {
        let _permit = self.deletes.acquire().await;
        self.persist(Request::Delete, || self.delete(name)).await;
    }

    pub(crate) async fn put(&self, name: &str, bytes: Bytes) -> Result<()> {
        let put = self.request().put(&self.path(name), bytes.into()).await;
        put.map(drop).map_err(|it| self.failed(it))
    }

    /// Returns `None` if there is no such object.
    pub(crate) async fn get(&self, name: &str) -> Result<Option<Bytes>> {
        match self.request().get(&self.path(name)).await {
            Ok(object) => object.bytes().await.map(Some).map_err(|it| self.failed(it)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed(error)),
        }
    }

    /// Returns `None` if there is no such object.
    pub(crate) async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        match self.request().get_range(&self.path(name), range).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            result => result.map(Some).map_err(|it| self.failed(it)),
        }
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        self.holds.wait(Hold::Deletes).await;
        match self.request().delete(&self.path(name)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.denied(error, "s3:DeleteObject")),
        }
    }

    pub(crate) async fn names(&self) -> Result<Vec<String>> {
        let objects = self.request().list(Some(&self.prefix));
        let names = objects.map_ok(|it| it.location.filename().unwrap_or_default().to_owned());
        names.try_collect().await.map_err(|it| self.failed(it))
    }

    /// Returns the folders directly below this one.
    pub(crate) async fn folders(&self) -> Result<Vec<String>> {
        let listed = self.request().list_with_delimiter(Some(&self.prefix)).await;
        let listed = listed.map_err(|error| self.denied(error, "s3:ListBucket"))?;
        let names = listed.common_prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_owned).collect())
    }

    /// Returns the number of failed requests, in all folders.
    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Returns the number of requests, in all folders.
    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    fn request(&self) -> &Arc<dyn ObjectStore> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        &self.store
    }

    fn failed(&self, error: object_store::Error) -> Error {
        self.failures.fetch_add(1, Ordering::Relaxed);
        failed(error)
    }

    /// Like [`Objects::failed`], and names `permission` if the keys lack one.
    fn denied(&self, error: object_store::Error, permission: &str) -> Error {
        match self.failed(error) {
            Error::Objects(text) if text.contains("AccessDenied") => {
                Error::Objects(format!("{text}; the keys need the permission {permission}"))
            }
            other => other,
        }
    }

    fn path(&self, name: &str) -> Path {
        Path::from_iter(self.prefix.parts().chain([name.into()]))
    }
}

/// Repeats a request for about half a minute, so that a short outage does not end a long copy.
pub(crate) async fn retry_briefly<T, F: Future<Output = Result<T>>>(
    attempt: impl Fn() -> F,
) -> Result<T> {
    for seconds in [1, 2, 4, 8, 16] {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(_) => tokio::time::sleep(Duration::from_secs(seconds)).await,
        }
    }
    attempt().await
}

/// The message of a failed request names its cause only in its sources.
fn failed(error: object_store::Error) -> Error {
    let sources = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
    let (mut text, cause) = (error.to_string(), sources.last().map(ToString::to_string));
    if let Some(cause) = cause.filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    // After its code and message, S3's refusal repeats the request, with its key ID and session token.
    let mut ends = ["</Message>", "</Code>"].into_iter();
    if let Some(end) = ends.find_map(|tag| Some(text.find(tag)? + tag.len())) {
        text.truncate(end);
    }
    // A proxy answers with a page of several lines.
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    Error::Objects(without_secrets(&line))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use object_store::memory::InMemory;
    use object_store::throttle::{ThrottleConfig, ThrottledStore};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn deletes_that_do_not_end_are_limited_in_number() {
        let slow = ThrottleConfig {
            wait_delete_per_call: Duration::from_secs(60),
            ..ThrottleConfig::default()
        };
        let store = Arc::new(ThrottledStore::new(InMemory::new(), slow));
        let objects = Objects::with_store(store, Path::default());
        let folders = Vec::from_iter((0..25).map(|it| objects.folder(&format!("shard-{it}"))));
        let mut deletes = Box::pin(join_all(folders.iter().map(|it| it.remove("pack"))));
        assert!((&mut deletes).now_or_never().is_none());
        assert_eq!(objects.requests(), DELETES_MAX as u64);
        deletes.await;
        assert_eq!(objects.requests(), 25);
    }

    #[test]
    fn errors_hold_no_credentials() {
        let body = "403 from https://me:hunter2@s3/b: <Error><Code>ExpiredToken</Code>\
                    <Message>It has expired.</Message><Token-0>hunter2</Token-0></Error>";
        let refusal = failed(object_store::Error::Generic {
            store: "S3",
            source: body.into(),
        });
        for (error, cause) in [
            (Err(refusal), "It has expired."),
            (Objects::new("s3://me:hunter2@b/p").map(drop), "s3://BUCKET"),
            (Objects::new("s3://me:hunter2/x@b").map(drop), "s3://BUCKET"),
            (Objects::new("http://me:hunter2@b").map(drop), "s3://BUCKET"),
            (Objects::new("s3://me:hunter2 x@b").map(drop), "s3://BUCKET"),
            (
                Objects::new("s3://b?secret=hunter2").map(drop),
                "s3://BUCKET",
            ),
            (Objects::new("s3://my bucket").map(drop), "s3://BUCKET"),
        ] {
            let text = error.unwrap_err().to_string();
            assert!(text.contains(cause) && !text.contains("hunter2"), "{text}");
        }
    }
}
