//! The object store.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path;
use object_store::{ClientConfigKey, ObjectStore, ObjectStoreExt as _, RetryConfig};

use crate::error::{Error, Result};
use crate::security::provider;

/// The objects below one prefix. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Objects {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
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
                "the object store {url:?} is not of the form s3://BUCKET/PREFIX"
            ))
        };
        let rest = url.strip_prefix("s3://").ok_or_else(invalid)?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let prefix = Path::parse(prefix).ok().filter(|_| !bucket.is_empty());
        let prefix = prefix.ok_or_else(invalid)?;
        // The HTTP client uses the process's provider. A program may have installed its own.
        let _ = provider().install_default();
        // Callers repeat what must succeed, and report each failure.
        let retry = RetryConfig {
            max_retries: 2,
            retry_timeout: Duration::from_secs(5),
            ..RetryConfig::default()
        };
        let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
        check_endpoint(&builder)?;
        let store = Arc::new(builder.with_retry(retry).build().map_err(failed)?);
        Ok(Objects { store, prefix })
    }

    #[cfg(test)]
    pub(crate) fn in_memory() -> Objects {
        Objects {
            store: Arc::new(object_store::memory::InMemory::new()),
            prefix: Path::default(),
        }
    }

    pub(crate) fn folder(&self, name: &str) -> Objects {
        Objects {
            store: Arc::clone(&self.store),
            prefix: self.path(name),
        }
    }

    pub(crate) async fn put(&self, name: &str, bytes: Bytes) -> Result<()> {
        let put = self.store.put(&self.path(name), bytes.into()).await;
        put.map(drop).map_err(failed)
    }

    /// Returns `None` if there is no such object.
    pub(crate) async fn get(&self, name: &str) -> Result<Option<Bytes>> {
        match self.store.get(&self.path(name)).await {
            Ok(object) => object.bytes().await.map(Some).map_err(failed),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }

    /// Returns `None` if there is no such object.
    pub(crate) async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        match self.store.get_range(&self.path(name), range).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            result => result.map(Some).map_err(failed),
        }
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        match self.store.delete(&self.path(name)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(failed(error)),
        }
    }

    pub(crate) async fn names(&self) -> Result<Vec<String>> {
        let objects = self.store.list(Some(&self.prefix));
        let names = objects.map_ok(|it| it.location.filename().unwrap_or_default().to_owned());
        names.try_collect().await.map_err(failed)
    }

    fn path(&self, name: &str) -> Path {
        Path::from_iter(self.prefix.parts().chain([name.into()]))
    }
}

/// The client panics on an endpoint without a scheme, and names no variable when it refuses HTTP.
fn check_endpoint(builder: &AmazonS3Builder) -> Result<()> {
    let allows_http =
        builder.get_config_value(&AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp));
    let allows_http = allows_http
        .is_some_and(|it| ["1", "true", "on", "yes", "y"].contains(&&*it.to_lowercase()));
    let Some(endpoint) = builder.get_config_value(&AmazonS3ConfigKey::Endpoint) else {
        return Ok(());
    };
    let url = reqwest::Url::parse(&endpoint)
        .ok()
        .filter(|_| !endpoint.contains(char::is_whitespace));
    let remedy = match url.as_ref().map(reqwest::Url::scheme) {
        Some("https") => return Ok(()),
        Some("http") if allows_http => return Ok(()),
        Some("http") => "use https://, or set AWS_ALLOW_HTTP=true",
        _ => "expected https://HOST[:PORT]",
    };
    Err(Error::Options(format!(
        "AWS_ENDPOINT is {endpoint:?}: {remedy}"
    )))
}

/// The message of a failed request names its cause only in its sources.
fn failed(error: object_store::Error) -> Error {
    let sources = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
    let (text, cause) = (error.to_string(), sources.last().map(ToString::to_string));
    Error::Objects(match cause.filter(|cause| !text.contains(cause)) {
        Some(cause) => format!("{text}: {cause}"),
        None => text,
    })
}
