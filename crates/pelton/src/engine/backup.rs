//! Backups of a running engine.

use std::path::PathBuf;

use super::Engine;
use crate::BackupReport;
use crate::error::{Action, Error};
use crate::pending::{Pending, poll_reply};

use pelton_shard::BackupError;

impl Engine {
    /// Writes a consistent copy of the data directory to the new directory `to`. Blocks until the
    /// copy is durable.
    ///
    /// The copy opens like any data directory, and is what a crash at one instant during this call
    /// would have left. It has every entry with an earlier receipt, and no entry whose ack was durable
    /// is delivered again. Memory topics are not included.
    ///
    /// Writes pause briefly at the start. Until the copy is complete, the engine frees no disk space.
    ///
    /// The pause lasts until the writes in flight are complete and the metadata has been read. If a
    /// shard takes over 10 s for that, the backup fails. Files get mode 0600 and directories 0700.
    ///
    /// # Errors
    /// Fails if `to` exists, has no parent or is inside the data directory, if another backup is
    /// running, on an I/O error, and if the engine stops. Nothing is then left at `to`.
    ///
    /// # Examples
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// # let (data, copy) = (dir.path().join("data"), dir.path().join("copy"));
    /// let engine = pelton::Engine::builder(&data).segment_bytes(1 << 20).open()?;
    /// engine.backup(&copy)?;
    /// assert!(pelton::inspect::verify(&copy)?.is_sound());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn backup(&self, to: impl Into<PathBuf>) -> Result<BackupReport, Error> {
        self.wait_policy()
            .call(Action::Backup, || self.begin_backup(to))
    }

    /// The non-blocking form of [`Engine::backup`]. Dropping the result does not cancel the backup.
    pub fn begin_backup(&self, to: impl Into<PathBuf>) -> Pending<Result<BackupReport, Error>> {
        let wait = self.wait_policy();
        if wait.is_forked() {
            return Pending::ready(Err(Error::of_backup(BackupError::Forked)));
        }
        let server_store = self.context.link.database();
        let reply = self.runtime.backups().start(to.into(), server_store);
        Pending::new(wait, move |waker| {
            let closed = |_| Err(wait.forked_or(BackupError::Forked, BackupError::EngineClosed));
            Some(
                poll_reply(&reply, waker)?
                    .unwrap_or_else(closed)
                    .map_err(Error::of_backup),
            )
        })
    }
}
