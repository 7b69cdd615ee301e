//! A completed backup.

use pelton_shard::BackupReport;
use serde::{Deserialize, Serialize};

/// The JSON form of a [`BackupReport`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(missing_docs, reason = "the fields are those of the report")]
pub struct Backup {
    pub path: String,
    pub files: u64,
    pub bytes: u64,
    pub pause_ns: u64,
    pub took_ns: u64,
}

impl From<BackupReport> for Backup {
    fn from(report: BackupReport) -> Backup {
        Backup {
            path: report.path.to_string_lossy().into_owned(),
            files: report.files,
            bytes: report.bytes,
            pause_ns: report.pause_ns,
            took_ns: report.took_ns,
        }
    }
}
