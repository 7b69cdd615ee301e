//! The segment log of one shard as a state machine: append, group commit, read, collect and
//! recover.
//!
//! The crate does no I/O and uses no threads, clocks or randomness. The caller supplies entries and
//! the time, executes the [`DiskOp`]s that [`Log`] returns, and reports their results.
//!
//! Each module imports only from the rows below its own:
//!
//! | module | purpose |
//! |---|---|
//! | `fake` | the in-memory disk of simulations, tests and fuzz targets |
//! | `log` | [`Log`], the crate's interface |
//! | `salvage` | finds the intact entries and records of a damaged log |
//! | `recovery` | scans segments, tells a torn tail from damage and rebuilds state |
//! | `store` | the durable half of a log; routes disk completions |
//! | `line` | the order in which appends get room that they had to wait for |
//! | `collect`, `links` | writes and merges packs; adopts the packs of a moved topic |
//! | `write` | group commit, sync tracking, rolls and checkpoints |
//! | `read` | read planning, verification and retries |
//! | `topic` | each topic's index, ledgers, cursors and deduplication state |
//! | `segment` | the life cycle of segments and packs; the full-disk state |
//! | `shared_tail` | what producers and leased consumers share with the log, including the spools |
//! | `cache` | entry buffers, eviction and memory limits |
//! | `format` | byte layouts |
//!
//! # Terms
//!
//! - An *entry* holds one or more messages. It is *live* until it is trimmed.
//! - A [`Position`] is an entry's durable address, and an *ordinal* is its dense number in memory.
//! - A *segment* is a file, and a *block* is a checksummed unit of whole pages in it.
//! - A *pack* is an immutable file of the entries that were still live when their segment grew old.
//!   It consists of *extents*, each with an *index page* that is read on demand.
//!   A segment that is mostly live becomes a pack *in place*.
//! - A *hole* is an ordinal whose entry was removed although an earlier one is live.
//! - An *entry buffer* holds entries in memory, and a *run* is consecutive entries of one buffer.
//! - A *mark* is a cursor's mark-delete position.
//! - A *barrier* is a block written on open and close, even if there is nothing to commit.
//! - The *epoch* increases each time the log is opened.
#![forbid(unsafe_code)]

mod cache;
mod collect;
mod entry;
mod event;
pub mod fake;
mod format;
mod line;
mod links;
mod log;
mod op;
mod options;
mod page;
mod position;
mod queue;
mod read;
mod recovery;
mod salvage;
mod segment;
mod shared_body;
mod shared_tail;
mod stats;
mod store;
mod topic;
mod write;

#[cfg(test)]
mod tests;

pub use cache::buffer::{EntryAt, EntryBuf, EntrySize};
pub use cache::limits::{
    BacklogLimit, LARGE_BYTES, MemoryLimits, MemoryUse, SharedMemoryLimit, StateBytes,
};
pub use cache::record::{Credit, Ids, PlainEntry};
pub use collect::Readers;
pub use collect::sweep::{AckedExtent, Removal};
pub use entry::{
    AtomicAck, AtomicEntry, Durability, Encoding, EntryMeta, Hints, IdHash, NewEntry, SubKey,
    Ticket, TopicKey, TopicSlot, payload_offset,
};
pub use event::{Appended, Fetch, LogEvent, Refused};
pub use format::attempts::{Attempts, DeadReason, Running};

pub use cache::pool::{Overhead, buffer_bytes, condensed_bytes};
pub use cache::reserve::{RESERVE_STEP_BYTES, ReserveBlocks};
pub use cache::shortage::Shortage;
pub use format::gate::FormatGate;
pub use format::pack::{has_pack_directory, pack_directory_offset};
pub use format::spool::{SPOOL_BYTES, SpoolContents};
pub use format::tail::TailFile;
pub use log::invariants::Invariants;
pub use log::migration::{CopyStart, CopyState, ExportedTopic};
pub use log::recent::RecentSegments;
pub use log::salvaged::FoundTopic;
pub use log::spools::Spooling;
pub use log::stored_tails::StoredTails;
pub use log::tail_replay::Replayed;
pub use log::watermarks::Watermarks;
pub use log::{Log, Recovered};
pub use op::{DiskDone, DiskError, DiskOp, DiskOpKind, Execute, Fill, SegmentId};
pub use options::{Options, PublishTime, READ_BUFFER_BYTES};
pub use page::{HugePages, PAGE_BYTES, PageBuf};
pub use pelton_rings::{Bodies, LentMemory, WakerSeat, Watermark};
pub use position::{ParsePositionError, Position};
pub use recovery::scan::ReadAt;
pub use recovery::{RecoverError, RecoverReport, Repair, SegmentInfo, Truncated, Unwritten};
pub use salvage::{Damage, KeptTopic, Salvage, Salvaged, SalvagedTopic, flipped_tail};
pub use segment::margin::MarginLoan;
pub use segment::table::INDEX_RECORD_BYTES;
pub use shared_body::{BodyPool, SharedBody};
pub use shared_tail::spool::{Frame, SpoolFile, SpoolOrder, SpoolSource, Spooler};
pub use shared_tail::{
    Appender, AtCursor, LEASES_MAX, LeaseReader, PoolLease, PoolReader, ReadLease,
    SHARED_BODY_BYTES_MAX, SharedTail, Taken, TakenRun,
};
pub use stats::{LogStats, PATIENCE_SECONDS};
pub use topic::bitmap::Bitmap;
pub use topic::cursor::{AckDelta, CursorState};
pub use topic::ids::clock_step::ClockStep;
pub use topic::ids::{ID_MEMORY_BYTES, IdUpkeep, SentIds};
pub use topic::positions::Positions;
pub use topic::reads::{Place, ReadFailure};
pub use topic::{Condensation, Kept, Opening, Reconciled, TailRun, TailSize, TailView, Thinned};
