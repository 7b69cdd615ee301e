//! Engine configuration.

use std::path::PathBuf;
use std::time::Duration;

use pelton_shard::broker::EntryFormat;
use pelton_shard::{EngineOptions, StallTraces, World, default_shards};

use super::control::{ControlSocket, Reserved};
use super::{Driver, Engine};
use crate::message::MESSAGE_HEADER_BYTES;
use crate::ownership::Ownership;
use crate::{Clock, Disk, DispatchRate, Idle, OpenError, ignored};

/// Configures and opens an [`Engine`]. Created by [`Engine::builder`] or [`Engine::in_memory`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct Builder {
    pub(super) options: EngineOptions,
    shards: ShardCount,
    /// `None` uses `PELTON_DISK`.
    disk: Option<Disk>,
    waiting: Option<Idle>,
    control: ControlSocket,
}

/// How [`Builder::open`] chooses the number of shards.
#[derive(Clone, Copy, Debug)]
enum ShardCount {
    Default,
    Auto,
    Given,
}

/// How an engine runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Threads,
    Driven,
    /// As a member of an active/standby pair.
    Pair,
}

impl Builder {
    pub(super) fn new(dir: Option<PathBuf>) -> Builder {
        Builder {
            options: EngineOptions {
                dir,
                format: EntryFormat {
                    remove_acked: Some(pelton_codec::remove_acked),
                    read_keys: Some(pelton_codec::read_keys),
                    thin_batch: Some(pelton_codec::thin_batch),
                    ..EntryFormat::default()
                },
                ..EngineOptions::default()
            },
            shards: ShardCount::Default,
            disk: None,
            waiting: None,
            control: ControlSocket::Off,
        }
    }

    /// Sets the number of shards, each of which is a thread. The default is the number that the
    /// directory has, or 1.
    ///
    /// New topics are assigned to shards by a hash of their name. A directory can be reopened with
    /// any number. With fewer, opening first moves the topics of the surplus shards.
    pub fn shards(mut self, shards: usize) -> Builder {
        self.options.shards = shards;
        self.shards = ShardCount::Given;
        self
    }

    /// Uses one shard for each CPU in [`Builder::cpus`], or else for each that the process may use.
    ///
    /// CPUs that another engine in this process is pinned to, or that exceed the cgroup's CPU
    /// quota, do not count. There are no more shards than the [memory](Builder::memory_limit) has
    /// room for, but at least one, and a directory keeps those it has. A
    /// [driven](Builder::open_driven) engine has one.
    pub fn auto_shards(mut self) -> Builder {
        self.options.shards = 1;
        self.shards = ShardCount::Auto;
        self
    }

    /// Selects the disk driver.
    ///
    /// The default comes from the environment variable `PELTON_DISK` ([`Disk::from_env`]). If that
    /// is unset, [`Disk::Auto`] uses io_uring where available and a thread pool otherwise.
    ///
    /// Under a seccomp filter, io_uring is first tried in a child process that shares the program's
    /// memory. If the filter kills that child, it leaves no core dump. A crash handler can still be
    /// offered one, if it listens on a socket or the hard `RLIMIT_CORE` is 0.
    pub fn disk(mut self, disk: Disk) -> Builder {
        self.disk = Some(disk);
        self
    }

    /// Sets how idle shards wait. By default they spin adaptively for up to 20 µs and then park.
    pub fn idle(mut self, idle: Idle) -> Builder {
        self.options.idle = idle;
        self
    }

    /// Sets how blocking calls wait.
    ///
    /// By default they spin adaptively for up to 20 µs if there are more CPUs than shards, and
    /// otherwise park immediately. While as many threads wait as there are CPUs, they yield between
    /// polls. They do not spin for a receipt that needs a sync, because a sync outlasts the spin.
    /// [`Idle::Busy`] occupies one CPU per waiting thread.
    pub fn waiting(mut self, idle: Idle) -> Builder {
        self.waiting = Some(idle);
        self
    }

    /// Pins each shard to its own CPU. Disabled by default.
    ///
    /// Shards take the lowest CPUs that no other engine in this process holds, until the engine
    /// has shut down. If too few are free, no shard is pinned, and this is reported as
    /// [`FailureKind::PinFailed`](crate::FailureKind::PinFailed) and in [`Engine::notes`].
    /// [`Engine::cpus`] lists the CPUs of the pinned shards.
    pub fn pin(mut self, pin: bool) -> Builder {
        self.options.pin = pin;
        self
    }

    /// Pins the shards to CPUs of this list, in its order. This overrides [`Builder::pin`].
    ///
    /// CPUs that another engine in this process holds are skipped, so engines can share a list.
    /// Opening fails with [`OpenError::Cpus`] if too few are left, or if a CPU is repeated or
    /// unavailable. A [driven](Builder::open_driven) engine pins the calling thread for good.
    ///
    /// # Examples
    /// ```no_run
    /// let engine = pelton::Engine::in_memory().cpus([2, 3]).auto_shards().open()?;
    /// assert_eq!(engine.cpus(), [2, 3]);
    /// # Ok::<(), pelton::error::OpenError>(())
    /// ```
    pub fn cpus(mut self, cpus: impl IntoIterator<Item = usize>) -> Builder {
        self.options.cpus = Some(cpus.into_iter().collect());
        self
    }

    /// Confines the engine's helper threads to these CPUs, so that they never interrupt a thread on
    /// another. By default they use all CPUs of the process.
    ///
    /// Helpers are the threads for commits, files, metadata, backups, balancing, traces and an
    /// embedded server, and the workers of io_uring. Shards follow [`Builder::cpus`] instead, and the
    /// two lists may overlap. The process has one thread for log messages, which follows the engine
    /// that was last opened with this option. The network threads of a cluster are not confined.
    ///
    /// Opening fails with [`OpenError::Cpus`] if the list is empty, or if a CPU is repeated or
    /// unavailable.
    ///
    /// # Examples
    /// ```no_run
    /// // The program keeps the CPUs from 2 on for itself.
    /// let engine = pelton::Engine::builder("data").helper_cpus([0]).cpus([1]).open()?;
    /// # Ok::<(), pelton::error::OpenError>(())
    /// ```
    pub fn helper_cpus(mut self, cpus: impl IntoIterator<Item = usize>) -> Builder {
        self.options.helper_cpus = Some(cpus.into_iter().collect());
        self
    }

    /// Replaces the system clock.
    ///
    /// With [`Clock::manual`] and [`Builder::open_driven`], tests can exercise delays and rate
    /// limits without waiting. Shards on their own threads need a clock that advances by itself.
    pub fn clock(mut self, clock: Clock) -> Builder {
        self.options.clock = clock;
        self
    }

    /// Sets the size to which log segments grow with use. The default is 64 MiB. They start at 1 MiB,
    /// or at this size if it is smaller.
    ///
    /// It must be a multiple of 4 KiB, at least 64 KiB and less than 4 GiB. An entry must fit in
    /// one segment. At most half a segment of sends waits for a commit, up to 8 MiB, so a size below
    /// 16 MiB can lower their rate.
    ///
    /// Traffic that consists of small `Synced` commits keeps reusing small segments. The send of an
    /// entry that is too large for the present segments waits for larger ones.
    pub fn segment_bytes(mut self, bytes: u64) -> Builder {
        self.options.log.segment_bytes = bytes;
        self
    }

    /// Sets how far each shard's log grows before its oldest live entries are moved to packs. The
    /// default is 128 MiB, and a value below [`Builder::segment_bytes`] counts as that.
    ///
    /// Entries that are acknowledged within this many bytes of later writes are never copied, nor are
    /// those of a segment that is mostly unacknowledged and has few topics. A larger log takes more disk space and memory, and longer to open.
    ///
    /// If the log reaches four times this size, sends wait for the collector, unless that is
    /// failing.
    ///
    /// Sparse packs are merged once all packs together waste more than a third of their live bytes
    /// plus a slack. The slack is a quarter of this size, so 32 MiB by default, and at most 512
    /// MiB. On a full disk there is none.
    pub fn log_bytes(mut self, bytes: u64) -> Builder {
        self.options.log.log_bytes = bytes;
        self
    }

    /// Limits the memory of all shards together. The default is 400 MiB a shard, and at most three
    /// quarters of the cgroup's memory limit.
    ///
    /// The limit covers the queues of producers, the backlog of memory topics, caches, reads,
    /// indexes and unread deliveries. When a part of it is full, sends or large deliveries wait,
    /// and [`Engine::explain`] reports [`Why::MemoryFull`](crate::Why::MemoryFull).
    /// [`Engine::memory`] shows what is in use.
    ///
    /// [`Builder::tail_bytes`], [`Builder::memory_backlog_bytes`] and
    /// [`Builder::reads_in_flight_bytes`] fix their parts, and the others share what is left.
    /// Opening fails if that is too little: a shard needs 16 MiB plus nine times
    /// [`Builder::entry_bytes_max`], which is 62 MiB by default. If you fix a part without setting
    /// a limit, the other parts keep their sizes and the total changes.
    ///
    /// Opening and shutting down a durable engine return the free pages of glibc's allocator to the
    /// kernel (`malloc_trim`). Other threads that allocate wait meanwhile, for a time that grows
    /// with the free memory in their arena.
    ///
    /// A batch counts towards the limit once it is queued, a claim once it is committed, and a
    /// stage's output once it is sent. A delivery stays in memory until the program drops it, so
    /// deliveries that the program keeps can exceed the limit.
    ///
    /// # Examples
    /// ```
    /// let engine = pelton::Engine::in_memory().memory_limit(128 << 20).open()?;
    /// assert_eq!(engine.memory()?[0].limit, 128 << 20);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn memory_limit(mut self, bytes: u64) -> Builder {
        self.options.memory.limit = Some(bytes);
        self
    }

    /// Sets the size of each shard's cache of recent entries, which are dispatched without a disk
    /// read. The default is 32 MiB, and scales with [`Builder::memory_limit`]. Unless this is set, the
    /// cache also borrows unused memory for entries that a consumer is about to read.
    ///
    /// With the default limit it borrows up to 96 MiB, less what the backlog, deliveries, tracking
    /// and reserves use. It shrinks again when the consumer has caught up, when the unread entries
    /// outgrow the loan, or when others need the memory. In an engine without a directory it
    /// borrows nothing.
    pub fn tail_bytes(mut self, bytes: u64) -> Builder {
        self.options.log.tail_bytes = bytes;
        self.options.memory.keeps_tail_bytes = true;
        self
    }

    /// Sets each shard's memory limit for the backlog of memory topics. The minimum is 64 KiB. The
    /// default is 208 MiB, or 80 MiB with a directory, and scales with [`Builder::memory_limit`].
    ///
    /// The last eighth is reserved for topics with little backlog, so the producers of the others
    /// wait earlier. An entry counts with its whole buffer, which can be several times its length.
    /// One that could never fit is refused.
    ///
    /// Messages that must not wait for this limit share an *overdraft* beside it, which counts in
    /// [`Builder::memory_limit`]. That is a quarter as large, but at least 1 MiB, and no larger than
    /// for the default limit.
    ///
    /// Sends wait only for lossless subscriptions. [Compacted views](crate::Topic::set_compaction) can
    /// have seven eighths of this limit, and [lossy](crate::SubscribeBuilder::keep_newest) subscriptions
    /// a quarter, as far as the overdraft has room. So can lossless ones, whose quarter includes the
    /// reserved eighth. If their unacked messages occupy the memory of the views, a new key waits for their acks.
    /// The [reserves](crate::Topic::reserve) of topics are subtracted before these shares are
    /// computed, and are reported as `backlog` even while they are empty.
    ///
    /// Entries that stalled readers have prefetched stay in memory after their topic has removed
    /// them. Once they fill half of this limit, deliveries above 260 KiB wait. A non-persistent
    /// topic cannot wait, so its consumers then miss entries while they have unread ones, and can
    /// miss large ones in any case.
    ///
    /// Spare memory for the fast path counts as backlog: up to 1 MiB for a topic in use, though
    /// normally 4 KiB or less, and up to 72 KiB for each producer or consumer. While it exceeds an
    /// eighth of this limit, topics get no more of it, and their sends go through the shard.
    pub fn memory_backlog_bytes(mut self, bytes: u64) -> Builder {
        self.options.log.memory_backlog_bytes = bytes;
        self.options.memory.keeps_backlog_bytes = true;
        self
    }

    /// Limits the bytes of concurrent disk reads per shard. The default is 32 MiB, and scales with
    /// [`Builder::memory_limit`].
    ///
    /// The limit must be positive, and can be exceeded by one read. It corresponds to Pulsar's
    /// `managedLedgerMaxReadsInFlightSizeInMB`.
    pub fn reads_in_flight_bytes(mut self, bytes: u64) -> Builder {
        self.options.log.reads_in_flight_bytes = bytes;
        self.options.memory.keeps_reads_bytes = true;
        self
    }

    /// Sets how long unflushed acks may wait for a commit. The default is 100 ms; values below 1 ms
    /// are rounded up.
    ///
    /// Entries acknowledged within this time before a crash may be redelivered.
    pub fn ack_flush_max_delay(mut self, delay: Duration) -> Builder {
        let delay_ns = delay.max(Duration::from_millis(1)).as_nanos();
        self.options.log.ack_delay_ns = u64::try_from(delay_ns).unwrap_or(u64::MAX);
        self
    }

    /// Gives [`Written`](crate::Durability::Written) topics nearly the latency of memory topics.
    /// Disabled by default.
    ///
    /// Producers then append to a file of 16 MiB that each shard maps into memory, and consumers read
    /// it in place. The shard copies the entries to its log afterwards. An entry with a receipt
    /// survives a crash of the process, and a power cut loses only a topic's newest entries.
    ///
    /// **A disk error can then kill the process.** An access to a mapped file cannot report one, so it
    /// raises SIGBUS. Without this option, such an error only makes sends fail.
    ///
    /// Opening fails with [`OpenError::MapTail`] unless the directory is on ext4, XFS or tmpfs. On
    /// XFS with reflinks, which is the default of `mkfs.xfs`, the option only logs a warning. A
    /// cluster refuses the option, and an engine in memory or in a simulation ignores it.
    ///
    /// A message that all subscriptions have acked before the shard writes it is usually not
    /// written at all, if their consumers are on the fast path and no retention or deduplication
    /// needs it. So a stream whose consumers keep up is several times faster than one with a
    /// backlog.
    ///
    /// A delivery keeps its block of the file, and sends go through the shard while no block is
    /// free, so copy a payload that you keep for long. What a handler or stage forwards from a
    /// durable topic always goes through the shard, because the input's ack waits for a sync.
    ///
    /// Segments grow to at least 8 MiB if [`Builder::segment_bytes`] allows. Each topic on the fast
    /// path reserves at least 12 KiB of the log. With segments of 8 MiB, all of them together may
    /// reserve 2 MiB, and further topics send through the shard. With segments of 256 KiB or less,
    /// so do entries of about 2 KB or more.
    ///
    /// Acks reach the shard up to 100 ms later, which adds to `ack_flush_max_delay`; `flush_acks`
    /// still waits for them. The first store to a page after the kernel has written it back is a
    /// page fault, in which a journalling file system can block. That can delay a producer, a
    /// consumer or the whole shard.
    ///
    /// # The file after a fault
    /// The next open after a crash, or after a failed write or sync, replays the file's intact
    /// entries into the log under their own positions.
    ///
    /// - Intact entries that follow lost ones are discarded and logged as `tail_cut`, so that the
    ///   topic has no gap. After a repair, which keeps the file, they are replayed too.
    /// - If the disk has no room for the replay, the engine opens and delivers the entries, and
    ///   stores them once there is space. It logs `tail_not_mapped`, and keeps the file until a
    ///   clean shutdown.
    /// - If a write or sync of the replay fails, the open fails with `ReplayTail` and keeps the
    ///   file.
    /// - If there is no room for the file, the shard logs `tail_not_mapped` and runs without it.
    ///   Otherwise a full disk refuses sends as it does without this option.
    /// - A move or a backup first writes the entries to the log, and a backup omits the file. So a
    ///   backup fails after 10 seconds if a full disk has no room for them, or if a poisoned log
    ///   lacks them.
    /// - If [`Builder::accept_loss`] opens a log that has lost its end, the file is discarded.
    ///
    /// # Examples
    /// ```no_run
    /// use pelton::{Durability, Engine};
    ///
    /// let engine = Engine::builder("data").mapped_tail(true).open()?;
    /// let topic = engine.topic("orders").durability(Durability::Written).open()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn mapped_tail(mut self, is_mapped: bool) -> Builder {
        self.options.mapped_tail = is_mapped;
        self
    }

    /// Makes opening allocate and touch the files and the memory that a steady load needs, so that
    /// no message waits for them later. Disabled by default.
    ///
    /// With a directory, each open fills five [segments](Builder::segment_bytes) a shard with zeros,
    /// which is 320 MiB by default. If the disk has no room for them, the engine logs `not_prepared` and
    /// opens all the same. A member of a cluster prepares only its memory.
    pub fn prepare(mut self, is_prepared: bool) -> Builder {
        self.options.log.prepare = is_prepared;
        self
    }

    /// Locks the [reserves](crate::Topic::reserve) of topics and the [tail file](Builder::mapped_tail)
    /// in memory, so that the kernel cannot evict their pages. Disabled by default.
    ///
    /// They count against `RLIMIT_MEMLOCK`, which is often 8 MiB. If that is too low, opening or
    /// reserving fails with an error that names it.
    pub fn lock_memory(mut self, is_locked: bool) -> Builder {
        self.options.log.lock_memory = is_locked;
        self
    }

    /// Sets the maximum encoded size of an entry. The default is 5 MiB + 16 KiB.
    ///
    /// [`Builder::segment_bytes`] and [`Builder::memory_backlog_bytes`] can impose a lower limit.
    pub fn entry_bytes_max(mut self, bytes: u32) -> Builder {
        self.options.log.entry_bytes_max = bytes;
        self
    }

    /// Limits the combined dispatch rate of all subscriptions, for this run only.
    ///
    /// The default is the limit last stored by [`Engine::set_dispatch_rate`], if any. Shards lease
    /// 20 ms' worth of tokens at a time, so in any period `T` they dispatch at most `rate * T +
    /// burst`, plus one lease and one entry per shard.
    pub fn dispatch_rate(mut self, rate: DispatchRate) -> Builder {
        self.options.dispatch_rate = Some(rate);
        self
    }

    /// Limits the unacknowledged messages of all Shared and KeyShared subscriptions combined. The
    /// default, 0, means no limit. The jobs of a pool count once a worker has them.
    ///
    /// The limit is checked once per second. When it is reached, subscriptions that hold more than
    /// 16% of it get no new messages until they or the engine drop below half of their limit.
    pub fn max_unacked_messages(mut self, messages: u64) -> Builder {
        self.options.max_unacked_messages = messages;
        self
    }

    /// Opens the engine even if log data is missing, and reports the loss. Disabled by default.
    ///
    /// This covers missing files that held live entries, the missing folder of a shard with durable
    /// topics, a log that is shorter than when the engine was last opened or closed, and a `meta.redb`
    /// that is older than a subscription.
    pub fn accept_loss(mut self, accept: bool) -> Builder {
        self.options.log.accept_loss = accept;
        self
    }

    /// Makes each shard record its recent turns, parks and disk operations for [`Engine::trace`].
    /// Disabled by default.
    ///
    /// It takes 600 KiB a shard, and three system calls at most once a millisecond while the shard has
    /// work. In a [driven](Builder::open_driven) engine, a turn lasts until the next call to the
    /// [`Driver`].
    ///
    /// It also keeps the slowest messages. Waits come from samples, but these jobs are always
    /// found:
    ///
    /// - Every slow call of a handler, up to 500,000 calls a second and in bursts of 5,000. Beyond
    ///   that, up to 64 calls are timed together, and the last of them is named.
    /// - Every job of a consumer, a stage or a worker of a pool, from its receive until it is settled
    ///   or the next receive. Each of them times up to 100,000 a second and bursts of 1,000, and
    ///   only some beyond that.
    ///   Entries that one `pelton_recv_many` of the C library returns together are not.
    /// - The oldest unacked message of any consumer, once it has been that for 200 ms. Its time can
    ///   be 150 ms too short. If it is still waiting and was not sampled, its wait counts only from
    ///   when it was found.
    /// - Every job of a pool that takes 200 ms or more, whatever its rate, up to 256 that run at once.
    pub fn flight_recorder(mut self, is_on: bool) -> Builder {
        self.options.flight_recorder = is_on;
        self
    }

    /// Writes a [`Trace`](crate::Trace) to `dir` when a turn, a commit, a read or a loss of the CPU
    /// lasts `threshold` or longer. This turns the [flight recorder](Builder::flight_recorder) on.
    ///
    /// A threshold below 1 ms counts as 1 ms. At most one file is written in 10 s, by a separate
    /// thread, and the newest ten are kept. `dir` must be outside the data directory.
    pub fn trace_stalls(mut self, dir: impl Into<PathBuf>, threshold: Duration) -> Builder {
        let mut dir = dir.into();
        // A member of a pair opens its engine only when it takes over.
        pelton_shard::make_absolute(&mut dir);
        self.options.stall_traces = Some(StallTraces { dir, threshold });
        self
    }

    /// Opens a Unix socket through which the `pelton` command looks inside the running engine: in the data
    /// directory with `true`, or else at a path. Disabled by default.
    ///
    /// `pelton top`, `explain`, `peek`, `trace`, `backup`, the lists and statistics, and the commands that steer
    /// a subscription then take `--dir` with that directory or path. Only the engine's user and root may connect,
    /// and nothing that they can ask for drops a message other than a dead letter. It adds no work per message:
    /// one thread sleeps until a command connects.
    ///
    /// The shutdown removes the socket, and one that a crash has left is replaced. Opening fails with
    /// [`OpenError::Control`] if anything else has the path. A simulation ignores the option.
    ///
    /// # Examples
    /// ```no_run
    /// use pelton::Engine;
    ///
    /// // pelton top --dir data
    /// let durable = Engine::builder("data").control(true).open()?;
    /// // pelton top --dir /run/feed/pelton.sock
    /// let in_memory = Engine::in_memory().control("/run/feed/pelton.sock").open()?;
    /// # Ok::<(), pelton::error::OpenError>(())
    /// ```
    pub fn control(mut self, socket: impl Into<ControlSocket>) -> Builder {
        self.control = socket.into();
        if let ControlSocket::At(path) = &mut self.control {
            pelton_shard::make_absolute(path);
        }
        self
    }

    pub(super) fn reserve_control(&self) -> Result<Reserved, OpenError> {
        self.control.reserve(self.options.dir.as_deref())
    }

    /// Opens the engine.
    ///
    /// Creates and locks the data directory, recovers its contents and starts the shards. Blocks
    /// until they are running.
    ///
    /// # Errors
    /// Fails if the options are invalid, or the directory is locked, inaccessible or corrupt.
    /// Recovery can safely be retried, and keeps the repairs already made.
    ///
    /// # Examples
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// use pelton::Engine;
    ///
    /// let engine = Engine::builder(dir.path()).shards(2).open()?;
    /// assert_eq!(engine.shards(), 2);
    ///
    /// // The directory is locked while the engine runs.
    /// assert!(Engine::builder(dir.path()).open().is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open(mut self) -> Result<Engine, OpenError> {
        self.check_effects(Mode::Threads)?;
        self.options.shards = match self.shards {
            ShardCount::Default => default_shards(self.options.dir.as_deref()),
            ShardCount::Auto => self.options.auto_shards(),
            ShardCount::Given => self.options.shards,
        };
        let control = self.reserve_control()?;
        let (options, waiting) = self.clone().resolve()?;
        let log = options.log.clone();
        let runtime = pelton_shard::open(options)?;
        let mut engine = Engine::new(runtime, log, waiting, Ownership::default());
        engine.serve_control(control)?;
        Ok(engine)
    }

    /// Opens a single-shard engine that runs on the calling thread.
    ///
    /// The engine makes progress only inside calls to the [`Driver`]. No shard thread is started,
    /// though the disk driver may use threads.
    ///
    /// # Errors
    /// Fails like [`Builder::open`], and if more than one shard is configured.
    pub fn open_driven(self) -> Result<(Engine, Driver), OpenError> {
        self.check_effects(Mode::Driven)?;
        let control = self.reserve_control()?;
        let (options, waiting) = self.clone().resolve()?;
        let log = options.log.clone();
        let driven = pelton_shard::open_driven(options)?;
        let (mut engine, driver) = Engine::driven(driven, log, waiting);
        engine.serve_control(control)?;
        Ok((engine, driver))
    }

    /// Refuses the options that would do nothing in an engine of this kind.
    pub(super) fn check_effects(&self, mode: Mode) -> Result<(), OpenError> {
        let (log, default) = (&self.options.log, EngineOptions::default());
        let memory = &self.options.memory;
        if self.options.dir.is_none() && mode != Mode::Pair {
            let checks = [
                (self.disk.is_some(), "disk"),
                (self.options.mapped_tail, "mapped_tail"),
                (log.accept_loss, "accept_loss"),
                (
                    log.ack_delay_ns != default.log.ack_delay_ns,
                    "ack_flush_max_delay",
                ),
                (
                    log.segment_bytes != default.log.segment_bytes,
                    "segment_bytes",
                ),
                (log.log_bytes != default.log.log_bytes, "log_bytes"),
                (memory.keeps_tail_bytes, "tail_bytes"),
                (memory.keeps_reads_bytes, "reads_in_flight_bytes"),
            ];
            ignored::check(&checks).map_err(|option| {
                OpenError::Options(format!(
                    "{option} needs a data directory; use Engine::builder, or remove the option"
                ))
            })?;
        }
        let is_auto = matches!(self.shards, ShardCount::Auto);
        let checks = [
            (
                mode == Mode::Driven && self.options.idle != default.idle,
                "idle has no effect, because the driver decides when the engine waits",
            ),
            (
                mode == Mode::Pair && self.disk.is_some(),
                "disk has no effect, because a pair has no local log",
            ),
            (
                mode == Mode::Pair && is_auto,
                "auto_shards has no effect, because a pair has one shard",
            ),
        ];
        let rate = self.options.dispatch_rate.unwrap_or_default();
        let checked = ignored::check(&checks).and(ignored::check_engine_rate(&rate));
        checked.map_err(|why| OpenError::Options(why.to_owned()))
    }

    /// Sets the memory with which each shard tracks unacked entries.
    pub(super) fn tracking_bytes(mut self, bytes: u64) -> Builder {
        self.options.log.tracking_bytes = bytes;
        self
    }

    /// Sets the memory for each shard's ids.
    pub(super) fn id_bytes(mut self, bytes: u64) -> Builder {
        self.options.log.id_bytes = bytes;
        self
    }

    /// Like [`Builder::open_driven`], with a simulated clock and disk.
    pub(super) fn open_simulated(self, world: &World) -> Result<(Engine, Driver), OpenError> {
        let log = self.options.log.clone();
        let driven = pelton_shard::open_simulated(self.options, world)?;
        Ok(Engine::driven(driven, log, Some(Idle::Park)))
    }

    pub(super) fn resolve(mut self) -> Result<(EngineOptions, Option<Idle>), OpenError> {
        self.options.disk = match self.disk {
            Some(disk) => disk,
            None => Disk::from_env().map_err(|why| {
                OpenError::Options(format!("environment variable PELTON_DISK: {why}"))
            })?,
        };
        let bytes = self.options.log.entry_bytes_max;
        if bytes as usize <= MESSAGE_HEADER_BYTES {
            return Err(OpenError::Options(format!(
                "entry_bytes_max is {bytes}: it must be more than the {MESSAGE_HEADER_BYTES} bytes of framing"
            )));
        }
        Ok((self.options, self.waiting))
    }
}
