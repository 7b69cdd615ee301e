//! The Linux interface of Pelton: clocks, polling, disk I/O, metadata, CPU affinity and host
//! checks.
//!
//! A shard sleeps in a [`Poller`] and is woken through a [`Notifier`]. It submits operations to its
//! [`Disk`], which runs them on io_uring or on the shared [`IoPool`].
//!
//! This crate is independent of the log format. Files are identified by a caller-assigned
//! [`FileId`], and buffers are passed by value.
#![expect(unsafe_code, reason = "this crate wraps system calls and io_uring")]
#![expect(clippy::disallowed_types, reason = "this crate wraps files and locks")]
#![expect(
    clippy::disallowed_methods,
    reason = "this crate wraps the system clocks"
)]

#[cfg(feature = "counting-alloc")]
pub mod alloc;
pub mod fork;
pub mod logging;
#[cfg(all(feature = "test-pause", target_arch = "x86_64"))]
pub mod pause;
pub mod text;
pub mod unix;

mod clock;
mod cpu;
mod disk;
mod event;
mod fs;
#[cfg(test)]
mod hooks;
mod host;
mod per_thread;
mod send;
mod syscall;
#[cfg(test)]
mod tests;
mod uring;

pub use clock::{Clock, ManualClock, nanos, system_time_us};
pub use cpu::affinity::CpuSet;
pub use cpu::cgroup::{Quota, memory_limit, quota};
pub use cpu::list::{format_cpu_list, parse_cpu_list};
pub use cpu::priority::Priority;
pub use cpu::process::{confine, cpus_allowed, parallelism, pin};
pub use cpu::reservation::{CpuReservation, cpus_free, usable_cpus};
pub use cpu::spawn::{ThreadPolicy, set_priority, spawn_named, start_threads};
pub use cpu::spin::{SpinInput, SpinOff, SpinVerdict, spin_verdict};
pub use cpu::times::{ThreadTimer, ThreadTimes, thread_runnable_ns};
pub use disk::op::{CommitRoute, Completion, FileId, FileTask, Fill, IoFault, KvBatch, Op};
pub use disk::plan::{Backend, DiskChoice, DiskPlan, DiskPlanError, DiskReport};
pub use disk::pool::{IoCalls, IoPool, pool_threads, thread_policy};
pub use disk::tasks::Ballasts;
pub use disk::{Disk, DiskStats, Shutdown};
pub use event::flag::{Flag, SetOnDrop};
pub use event::notify::Notifier;
pub use event::poller::{Poller, Woken};
pub use event::sockets::{Ready, Sockets, TcpListener, TcpStream};
pub use fs::anchored::{Access, AnchoredPath, FileStatus, Inode};
pub use fs::ballast::{Ballast, disable_copy_on_write, is_on_btrfs, take_space};
pub use fs::copy::copy_file;
pub use fs::descriptors::{
    DescriptorBudget, HeldDescriptors, raise_open_files, raise_open_files_on_demand,
};
pub use fs::file::{
    IoMode, SegmentFile, create_dir_tree, create_private_dir, drop_page_cache, make_absolute,
    private_file, sync_dir, zero_range,
};
#[cfg(feature = "test-syncs")]
pub use fs::held_syncs::HeldSyncs;
pub use fs::kv::{Kv, KvWrite};
pub use fs::lock::{DirLock, LOCK_FILE, LockError};
pub use fs::mapped::MappedWords;
pub use fs::mapped::huge::map_huge_buffers;
pub use fs::margin::room_bytes;
pub use fs::overwrite::own_blocks;
pub use host::limits::{Switches, process_rss_bytes, thread_cpu_ns, thread_switches};
pub use host::{
    Fact, HostReport, Verdict, disable_huge_pages, host_report, release_arena_end,
    release_free_memory,
};
pub use per_thread::PerThread;
pub use send::{SendLimit, check_writable, has_lost_reader, send};
