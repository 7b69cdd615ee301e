//! Backups of the data directory.
//!
//! The response has `path`, `files`, `bytes`, `pauseNs` and `tookNs`.

use std::path::PathBuf;

use pelton_control::report::Backup;
use pelton_shard::BackupError;
use serde::Deserialize;

use crate::admin::context::Context;
use crate::admin::response::{self, HttpError, Result};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    path: PathBuf,
}

/// Writes a backup on the server's host, and responds once it is durable.
pub(in crate::admin) async fn create(cx: &Context) -> Result {
    if cx.front().is_some() {
        let reason = "a node has no data of its own; use `pelton cluster backup`";
        return Err(HttpError::invalid(reason));
    }
    let Body { path } = serde_json::from_slice(cx.request().body()).map_err(|error| {
        HttpError::invalid(format!(
            r#"expected {{"path": "/a/new/directory"}}: {error}"#
        ))
    })?;
    // A client does not know the server's working directory.
    if !path.is_absolute() {
        return Err(HttpError::invalid(format!(
            "{path:?} is not an absolute path"
        )));
    }
    let store = cx.catalog().database().await??;
    let report = cx.shared().backups.start(path, store).await??;
    Ok(response::json(Backup::from(report)))
}

impl From<BackupError> for HttpError {
    fn from(error: BackupError) -> Self {
        let reason = error.to_string();
        match error {
            BackupError::Exists { .. } | BackupError::Unfinished { .. } | BackupError::Busy => {
                Self::conflict(reason)
            }
            BackupError::Stalled { .. } | BackupError::EngineClosed => Self::unavailable(reason),
            BackupError::Io(_) => Self::internal(reason),
            _ => Self::invalid(reason),
        }
    }
}
