//! A backup's hold on the shards.

use std::time::Duration;

use pelton_sys::nanos;

use super::BackupError;
use crate::port::{BackupStep, Control, Overwritten, ReplyFrom, ReplyTo, ShardHandle, reply};

/// How long the shards have to finish their writes. This bounds the pause that one stuck shard
/// causes on the others.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);

/// Releases the shards when dropped, so that neither an error nor a panic leaves them held.
pub(super) struct Hold<'a>(&'a [ShardHandle]);

impl Hold<'_> {
    /// Waits until no shard changes any file.
    pub(super) fn freeze(shards: &[ShardHandle]) -> Result<Hold<'_>, BackupError> {
        let hold = Hold(shards);
        let clock = &shards[0].clock;
        let deadline_ns = clock.now_ns() + nanos(FREEZE_TIMEOUT);
        for (shard, frozen) in (0..).zip(hold.ask(BackupStep::Freeze)) {
            let left = Duration::from_nanos(deadline_ns.saturating_sub(clock.now_ns()));
            match frozen.wait_timeout(left) {
                Ok(Some(())) => {}
                Err(_) if hold.is_cancelled() => return Err(BackupError::EngineClosed),
                Ok(None) | Err(_) => return Err(BackupError::Stalled { shard }),
            }
        }
        Ok(hold)
    }

    pub(super) fn thaw(&self) {
        self.0
            .iter()
            .for_each(|shard| send(shard, BackupStep::Thaw));
    }

    /// Returns whether a shard has ended the hold because it is stopping.
    pub(super) fn is_cancelled(&self) -> bool {
        let is_stopping = |it: &ShardHandle| it.is_closed() || it.shared.stop.requested().is_some();
        self.0.iter().any(is_stopping)
    }

    /// Returns what each shard has written since it was frozen. Fails unless all were held until now.
    pub(super) fn release(mut self) -> Result<Vec<Overwritten>, BackupError> {
        let replies = self.ask(BackupStep::Release);
        self.0 = &[];
        let replies = replies.into_iter().map(ReplyFrom::wait);
        replies
            .collect::<Result<_, _>>()
            .map_err(|_| BackupError::EngineClosed)
    }

    fn ask<T>(&self, step: impl Fn(ReplyTo<T>) -> BackupStep) -> Vec<ReplyFrom<T>> {
        let ask = |shard| {
            let (to, from) = reply();
            send(shard, step(to));
            from
        };
        self.0.iter().map(ask).collect()
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.ask(BackupStep::Release);
    }
}

/// The overflow queue keeps the steps in order and is never full. A shard that has stopped drops
/// the step, and with it the reply.
fn send(shard: &ShardHandle, step: BackupStep) {
    let _stopped = shard.keep_control(Control::Backup(step));
}
