//! Runs the sans-I/O broker (`pelton-broker`) on threads, disks and sockets (`pelton-sys`).
//!
//! A shard is one thread that owns a set of topics, their log, and their producers and consumers.
//! Other threads reach it only through [`port`]. Start reading at `turn.rs`, the event loop.
//!
//! Each module imports only from those below it:
//!
//! | module | purpose |
//! |---|---|
//! | [`repair`] | replaces the damaged files of a data directory |
//! | [`inspect`] | read-only verification of a data directory |
//! | [`cluster`] | the interface between a cluster and the programs on its nodes |
//! | [`exposition`] | the Prometheus series that the library and the server share |
//! | `lifecycle` | opens an engine, runs its shards and shuts them down |
//! | `backup` | copies the directory of a running engine |
//! | `turn` | `Shard`, which composes the parts below |
//! | `migration` | moves live topics between shards |
//! | `event_loop` | inbox, idle strategy, pending requests, frontend, shutdown state |
//! | `observe` | metrics, turn timing, stall detection, the flight recorder |
//! | `trace` | collects the flight recorders' contents, on request or after a stall |
//! | `placement` | topic ownership, load samples, the balancer |
//! | `mesh` | rings and messages between shards |
//! | `endpoint` | the shard's side of producers and consumers |
//! | `backend` | disk and metadata I/O, real or simulated; recovery |
//! | `volume` | the interface of the replicated storage that replaces a directory in a cluster |
//! | `operations` | deletions and other operations that take several requests |
//! | [`port`] | the lanes, handles and replies by which other threads reach a shard |
//! | `health`, `stats` | what a shard reports about itself: failures, turn statistics, spans |
//! | [`names`], [`partition`] | the spellings of topic names; the rules for partitioned topics |
//! | `wall_clock`, `error` | a cheap estimate of the wall-clock time; the errors of startup |
#![forbid(unsafe_code)]

pub mod cluster;
pub mod exposition;
pub mod inspect;
pub mod names;
pub mod partition;
pub mod port;
pub mod repair;

mod backend;
mod backup;
mod endpoint;
mod error;
mod event_loop;
mod health;
mod lifecycle;
mod mesh;
mod migration;
mod observe;
mod operations;
mod placement;
mod stats;
mod trace;
mod turn;
mod volume;
mod wall_clock;

#[cfg(test)]
mod tests;

pub use backend::layout::{SERVER_FILE, SERVER_MARK};
pub use backend::simulated::World;
pub use backup::{BackupError, BackupReport, Backups};
pub use cluster::host_name;
pub use error::OpenError;
pub use event_loop::idle::Idle;
pub use event_loop::shutdown::ShardReport;
pub use health::{FailureKind, ShardHealth, Unhealthy};
pub use lifecycle::budget::MemoryOptions;
pub use lifecycle::driver::Driver;
pub use lifecycle::options::{EngineOptions, auto_shards, default_shards};
pub use lifecycle::runtime::{DROP_DEADLINE, Runtime, ShutdownReport};
pub use lifecycle::spawn::{open, open_driven, open_simulated};
pub use lifecycle::split::Split;
pub use lifecycle::start::Attachment;
pub use observe::cycles::STUCK_NS;
pub use operations::deletion::delete_topics;
pub use operations::{Caller, take_back_here};
pub use placement::balancer::{Balancer, HotSpot, Outlook, Rounds, TopicMove, TopicMoved};
pub use placement::routes::{Owners, Router};
pub use placement::walk::{Retry, Walked};
pub use port::*;
pub use stats::{
    Activity, DiskOperation, LONG_TURN_NS, LaneLevels, LongTurn, ShardLoad, Span, TurnWork,
};
pub use trace::{StallTraces, Trace};
pub use turn::Work;
pub use volume::{Done, LetterRoute, Replica, Table, Volume, wait_for};
pub use wall_clock::WallClock;

// Re-exported so that the library and the server need not depend on these crates directly.
pub use pelton_balance as balance;
pub use pelton_broker as broker;
pub use pelton_broker::fake::Fault;
pub use pelton_metrics as metrics;
pub use pelton_sys::{
    AnchoredPath, Clock, CpuSet, DescriptorBudget, DiskChoice, DiskReport, Fact, Flag,
    HeldDescriptors, HostReport, Kv, KvWrite, ManualClock, MappedWords, PerThread,
    Verdict as FactVerdict, confine, cpus_allowed, create_private_dir, disable_huge_pages, fork,
    format_cpu_list, has_lost_reader, host_report, log, logging, make_absolute, nanos, parallelism,
    parse_cpu_list, raise_open_files, spawn_named, start_threads, text,
};

/// Maximum number of shards. The number of mesh rings grows quadratically with it.
pub const SHARDS_MAX: usize = 64;

/// Socket types for a [`Frontend`].
pub mod net {
    pub use pelton_sys::{Ready, SendLimit, Sockets, TcpListener, TcpStream, check_writable, send};
}

/// The rings that handles and shards share.
pub mod rings {
    pub use pelton_rings::{
        Announced, AtomicArc, Full, Lender, Loan, OnceBox, Passage, Place, Queue, QueueReceiver,
        QueueSender, Receiver, Replied, ReplyState, Sender, SlotReceiver, SlotSender, WaitEntry,
        WaitHost, WaitList, Watermark, slots, spsc, unbounded,
    };
}
