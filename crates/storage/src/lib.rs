//! The segment log of one shard as a state machine: append, group commit, read, recover.
//!
//! Nothing here touches a file, a thread, a clock or a random source. The shell hands in entries,
//! `now` and the outcome of disk operations, and carries out the [`DiskOp`]s it is given.
#![forbid(unsafe_code)]

#[path = "segment/prezero.rs"]
mod ahead;
mod attach;
#[path = "cache/pool.rs"]
mod block;
mod carry;
#[path = "write/checkpoint.rs"]
mod checkpoint;
mod commit;
#[path = "log/migration.rs"]
mod copy;
#[path = "topic/cursor.rs"]
mod cursor;
#[path = "write/chain.rs"]
mod encode;
mod entry;
#[path = "recovery/chain.rs"]
mod files;
#[path = "format/footer.rs"]
mod footer;
#[path = "format/mod.rs"]
mod format;
#[path = "write/batch.rs"]
mod gather;
#[path = "topic/index.rs"]
mod index;
#[path = "log/mod.rs"]
mod log;
#[path = "log/lookup.rs"]
mod lookup;
mod op;
#[path = "recovery/rebuild.rs"]
mod opened;
mod options;
mod page;
#[path = "format/ack_set.rs"]
mod partial;
mod position;
#[path = "read/mod.rs"]
mod read;
#[path = "log/recent.rs"]
mod recent;
#[path = "recovery/mod.rs"]
mod recover;
#[path = "topic/reads.rs"]
mod retry;
#[path = "recovery/scan.rs"]
mod scan;
#[path = "segment/table.rs"]
mod segments;
#[path = "topic/dedup.rs"]
mod sequences;
#[path = "segment/allocator.rs"]
mod spares;
mod stats;
#[path = "cache/eviction.rs"]
mod tail;
#[path = "topic/mod.rs"]
mod topic;

#[cfg(test)]
mod tests;

pub use block::Block;
pub use carry::Carried;
pub use copy::{CopyStart, CopyState};
pub use cursor::{AckDelta, CursorState};
pub use entry::{Durability, EntryMeta, Hints, NewEntry, SubKey, Ticket, TopicKey, TopicSlot};
pub use log::{Appended, Fetch, Log, LogEvent, Place, Refused};
pub use op::{DiskDone, DiskError, DiskOp, DiskOpKind, Fill, SegmentId};
pub use options::Options;
pub use page::{PAGE_BYTES, PageBuf};
pub use position::Position;
pub use recent::RecentSegments;
pub use recover::{RecoverError, RecoverReport, Recovered, Repair, SegmentInfo};
pub use retry::ReadFailure;
pub use scan::ReadAt;
pub use stats::LogStats;
