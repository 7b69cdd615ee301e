//! The steps of a backup on one shard.

use pelton_broker::storage::SegmentId;
use pelton_ordered::OrderedMap;

use crate::port::ReplyTo;

/// The lowest offset that was written in each segment.
pub type Overwritten = OrderedMap<SegmentId, u64>;

/// A step of a backup. A shard that is stopping drops the reply, which fails the backup.
#[derive(Debug)]
pub enum BackupStep {
    /// Holds back all changes to the segments and the metadata. Replies once those in flight are
    /// complete.
    Freeze(ReplyTo<()>),
    /// Resumes writing, but still keeps every file under its name.
    Thaw,
    /// Resumes everything, and replies with what was written since the freeze.
    Release(ReplyTo<Overwritten>),
}
