//! Takes the steps of a backup.
//!
//! A backup omits the tail file and the spools, so the log must have every entry with a receipt when it is frozen.
//! The tails of durable topics stay closed until all shards are frozen. Otherwise a stage on another shard could
//! store the ack of an input whose output is not in the backup.

use pelton_broker::Now;

use crate::port::BackupStep;
use crate::turn::Shard;

impl Shard {
    #[cold]
    pub(super) fn advance_backup(&mut self, step: BackupStep, now: Now) {
        let is_freeze = matches!(step, BackupStep::Freeze(_));
        // No further block is extended, and the backend waits for an extension that is still being written.
        self.broker.set_freezing(is_freeze, now);
        match step {
            BackupStep::Freeze(drained) => {
                self.pending_freeze = Some(drained);
                self.freeze_if_written(now);
            }
            step => {
                self.pending_freeze = None;
                (self.backend).advance_backup(step, now.mono_ns, self.observer.metrics());
            }
        }
    }

    #[cold]
    pub(super) fn freeze_if_written(&mut self, now: Now) {
        let is_written = !self.broker.log().has_unwritten_appends();
        if !is_written && self.broker.log().poisoned().is_some() {
            // The log has failed, so those entries will never be written. Dropping the reply fails
            // the backup, which lets the other shards go on.
            self.pending_freeze = None;
        }
        if let Some(drained) = self.pending_freeze.take_if(|_| is_written) {
            let step = BackupStep::Freeze(drained);
            (self.backend).advance_backup(step, now.mono_ns, self.observer.metrics());
        }
    }
}
