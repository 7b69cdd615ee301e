//! Engine configuration.

use std::path::PathBuf;
use std::time::Duration;

use pelton_shard::{EngineOptions, World};

use super::{Driver, Engine};
use crate::message::MESSAGE_HEADER_BYTES;
use crate::{Clock, Disk, DispatchRate, Idle, OpenError};

/// How [`Engine::builder`] and [`Engine::in_memory`] open an engine.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct Builder {
    options: EngineOptions,
    /// `None` asks the environment.
    disk: Option<Disk>,
    waiting: Option<Idle>,
}

impl Builder {
    pub(super) fn new(dir: Option<PathBuf>) -> Builder {
        Builder {
            options: EngineOptions {
                dir,
                format: crate::message::FORMAT,
                ..EngineOptions::default()
            },
            disk: None,
            waiting: None,
        }
    }

    /// Shards: threads that own topics, 1 by default. Topics are spread over them by name and stay
    /// where they are; a directory can be opened with more shards than before, not with fewer.
    pub fn shards(mut self, shards: usize) -> Builder {
        self.options.shards = shards;
        self
    }

    /// How the disk is driven: [`Disk::Auto`] (io_uring where it can be had, else threads that call
    /// pread), `Uring` or `Pread`. By default what the environment variable `PELTON_DISK` says
    /// (see [`Disk::from_env`]), and `Auto` without it.
    pub fn disk(mut self, disk: Disk) -> Builder {
        self.disk = Some(disk);
        self
    }

    /// How shards wait for work: by default they spin for up to 20 us while that is worth it, then
    /// sleep.
    pub fn idle(mut self, idle: Idle) -> Builder {
        self.options.idle = idle;
        self
    }

    /// How blocking calls of handles wait: by default as shards do, if there are more CPUs than shards,
    /// else they park at once. [`Idle::Busy`] burns a CPU for each thread that waits.
    pub fn waiting(mut self, idle: Idle) -> Builder {
        self.waiting = Some(idle);
        self
    }

    /// Pins each shard to a CPU of its own, if there are enough. Off by default.
    pub fn pin(mut self, pin: bool) -> Builder {
        self.options.pin = pin;
        self
    }

    /// Where every time of the engine comes from: the process's clock by default. One of
    /// [`Clock::manual`] stands still until its hands are turned, so with [`Builder::open_driven`] an hour
    /// of delays and limits passes in as many turns as there are timers in it. Shards with threads of
    /// their own need a clock that goes by itself.
    pub fn clock(mut self, clock: Clock) -> Builder {
        self.options.clock = clock;
        self
    }

    /// Bytes of each segment file: at least 64 KiB, a multiple of 4 KiB, below 4 GiB; 64 MiB by
    /// default. An entry must fit into one.
    pub fn segment_bytes(mut self, bytes: u64) -> Builder {
        self.options.log.segment_bytes = bytes;
        self
    }

    /// Memory per shard, in bytes, in which the newest entries are kept for dispatch without a read
    /// from disk; 32 MiB by default.
    pub fn tail_bytes(mut self, bytes: u64) -> Builder {
        self.options.log.tail_bytes = bytes;
        self
    }

    /// Memory per shard, in bytes, for the backlog of memory topics; 256 MiB by default. When it is
    /// full their producers wait. At least 64 KiB; an entry needs up to twice its length, and one that
    /// does not fit in alone is refused.
    pub fn memory_backlog_bytes(mut self, bytes: u64) -> Builder {
        self.options.log.memory_backlog_bytes = bytes;
        self
    }

    /// Bytes that a shard reads from disk at a time, and one read more
    /// (`managedLedgerMaxReadsInFlightSizeInMB`); at least 1, 64 MiB by default.
    pub fn reads_in_flight_bytes(mut self, bytes: u64) -> Builder {
        self.options.log.reads_in_flight_bytes = bytes;
        self
    }

    /// How long acks that nobody flushes may wait for a commit (`ackFlushMaxDelayMs`); what they were
    /// for comes again after a crash within it. 100 ms by default; less than 1 ms counts as that.
    pub fn ack_flush_max_delay(mut self, delay: Duration) -> Builder {
        let delay_ns = delay.max(Duration::from_millis(1)).as_nanos();
        self.options.log.ack_delay_ns = u64::try_from(delay_ns).unwrap_or(u64::MAX);
        self
    }

    /// Longest entry in bytes, framing included; 5 MiB and 16 KiB by default. What does not fit
    /// into a segment ([`Builder::segment_bytes`]), or of a memory topic into its memory
    /// ([`Builder::memory_backlog_bytes`]), is refused as well.
    pub fn entry_bytes_max(mut self, bytes: u32) -> Builder {
        self.options.log.entry_bytes_max = bytes;
        self
    }

    /// Limits how fast all subscriptions of the engine together are given messages, in this run. By
    /// default what [`Engine::set_dispatch_rate`] said last, if there is a directory, else no limit.
    ///
    /// With several shards each leases its part, 20 ms' worth at a time: over any time T all together
    /// get at most rate x T + burst + one lease and one entry for each shard.
    pub fn dispatch_rate(mut self, rate: DispatchRate) -> Builder {
        self.options.dispatch_rate = Some(rate);
        self
    }

    /// Messages that all Shared and KeyShared subscriptions together may hold unacked; 0, the default:
    /// any number. It is compared once a second. At the limit, subscriptions that hold more than 16 % of
    /// it are given nothing new, until the engine or they themselves are below half.
    pub fn max_unacked_messages(mut self, messages: u64) -> Builder {
        self.options.max_unacked_messages = messages;
        self
    }

    /// Opens although segments with live entries are missing, or the end of a log that is known to have
    /// been there when the engine was last opened or closed: what they held is lost and reported. Off by
    /// default, when that is an error.
    pub fn accept_loss(mut self, accept: bool) -> Builder {
        self.options.log.accept_loss = accept;
        self
    }

    /// Opens the engine: takes the directory (made if missing), recovers what is in it and starts one
    /// thread per shard. Blocks until that is done.
    ///
    /// # Errors
    /// [`OpenError`]; nothing runs. What was repaired until then stays repaired, and a second open goes
    /// on from there.
    pub fn open(self) -> Result<Engine, OpenError> {
        let (options, waiting) = self.resolve()?;
        let log = options.log.clone();
        let runtime = pelton_shard::open(options)?;
        Ok(Engine::new(runtime, log, waiting))
    }

    /// Opens an engine of one shard that the calling thread drives: no thread is started but the disk's
    /// (none in memory), and nothing happens but in [`Driver::run_once`] and [`Driver::run_until`].
    ///
    /// # Errors
    /// As [`Builder::open`], and if more than one shard is asked for.
    pub fn open_driven(self) -> Result<(Engine, Driver), OpenError> {
        let (options, waiting) = self.resolve()?;
        let log = options.log.clone();
        let driven = pelton_shard::open_driven(options)?;
        Ok(Engine::driven(driven, log, waiting))
    }

    /// As [`Builder::open_driven`], in a world made from a seed.
    pub(super) fn open_simulated(self, world: &World) -> Result<(Engine, Driver), OpenError> {
        let log = self.options.log.clone();
        let driven = pelton_shard::open_simulated(self.options, world)?;
        Ok(Engine::driven(driven, log, Some(Idle::Park)))
    }

    fn resolve(mut self) -> Result<(EngineOptions, Option<Idle>), OpenError> {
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
