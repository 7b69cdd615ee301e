//! Engine configuration.

use std::path::{Path, PathBuf};

use pelton_broker::flow::DispatchRate;
use pelton_broker::storage::Options as LogOptions;
use pelton_broker::{EntryFormat, Retention};
use pelton_rings::{CONTROL_LANE_SLOTS, DATA_LANE_SLOTS};
use pelton_sys::{Clock, CpuSet, DiskChoice, cpus_free, memory_limit, usable_cpus};

use crate::SHARDS_MAX;
use crate::backend::layout::{count_shards, open_dir};
use crate::error::OpenError;
use crate::event_loop::idle::Idle;
use crate::lifecycle::budget::{MemoryOptions, Sizing};
use crate::port::memory::Budget;
use crate::trace::StallTraces;
use crate::volume::Replica;

/// A durable topic gets a shared tail after this many entries without a pause.
const TAIL_ENTRIES: u8 = 32;

/// Options for opening an engine. The default is one shard in memory.
#[derive(Clone, Debug)]
pub struct EngineOptions {
    /// The data directory; `None` for an in-memory engine.
    pub dir: Option<PathBuf>,
    /// Replicated storage in place of `dir`, for one shard. See [`Self::check_replicated`].
    pub replica: Option<Replica>,
    /// Number of shards, 1 to [`SHARDS_MAX`].
    pub shards: usize,
    /// The disk driver.
    pub disk: DiskChoice,
    /// The idle strategy.
    pub idle: Idle,
    /// Pins each shard to its own CPU if enough are free. A failure is reported but not fatal.
    pub pin: bool,
    /// Pins the shards to the first free CPUs of this list, or fails to open. Overrides `pin`.
    pub cpus: Option<Vec<usize>>,
    /// Confines all threads but the shards to these CPUs, or fails to open.
    pub helper_cpus: Option<Vec<usize>>,
    /// The source of all time in the engine.
    pub clock: Clock,
    /// Options of each shard's log. A `log_id` of 0 is replaced by a random one.
    pub log: LogOptions,
    /// Gives `Written` topics a shared tail, in a mapped file. It has no effect without `dir`.
    pub mapped_tail: bool,
    /// The memory limit, which sets the sizes in `log` that have their defaults.
    pub memory: MemoryOptions,
    /// Dispatch rate limit across all shards; `None` keeps the stored limit, if any.
    pub dispatch_rate: Option<DispatchRate>,
    /// Retention for entries that only readers have passed; none by default.
    pub read_retention: Retention,
    /// Acked entries that a durable topic without retention keeps for seeks; by default none.
    pub acked_tail_entries: u64,
    /// See [`pelton_broker::Options::tail_entries`].
    pub tail_entries: Option<u8>,
    /// How entry bodies are encoded.
    pub format: EntryFormat,
    /// Limit on unacked messages across all Shared and KeyShared subscriptions; 0 is unlimited.
    pub max_unacked_messages: u64,
    /// Capacity of a shard's control lane, a power of two.
    pub control_slots: usize,
    /// Capacity of a shard's data lane, a power of two.
    pub data_slots: usize,
    /// Whether each shard keeps its recent turns, parks and disk operations.
    pub flight_recorder: bool,
    /// Writes a trace after each stall. This turns the flight recorder on.
    pub stall_traces: Option<StallTraces>,
}

impl Default for EngineOptions {
    fn default() -> EngineOptions {
        EngineOptions {
            dir: None,
            replica: None,
            shards: 1,
            disk: DiskChoice::Auto,
            idle: Idle::default(),
            pin: false,
            cpus: None,
            helper_cpus: None,
            clock: Clock::new(),
            log: LogOptions {
                ..LogOptions::default()
            },
            mapped_tail: false,
            memory: MemoryOptions::default(),
            dispatch_rate: None,
            read_retention: Retention::default(),
            acked_tail_entries: 0,
            tail_entries: Some(TAIL_ENTRIES),
            format: EntryFormat::default(),
            max_unacked_messages: 0,
            control_slots: CONTROL_LANE_SLOTS,
            data_slots: DATA_LANE_SLOTS,
            flight_recorder: false,
            stall_traces: None,
        }
    }
}

/// Returns one shard for each CPU of `cpus`, or of the allowed ones, that no other engine holds
/// and the CPU quota covers. Returns at least 1, and at least as many as `dir` already has.
#[must_use]
pub fn auto_shards(cpus: Option<&[usize]>, dir: Option<&Path>) -> usize {
    cpus_free(cpus).clamp(default_shards(dir), SHARDS_MAX)
}

/// Returns the number of shards that `dir` has, or 1.
#[must_use]
pub fn default_shards(dir: Option<&Path>) -> usize {
    // Opening reports a directory that cannot be read.
    let stored = dir.and_then(|dir| count_shards(&open_dir(dir).ok()?).ok());
    stored.unwrap_or(0).clamp(1, SHARDS_MAX)
}

impl EngineOptions {
    /// Like [`auto_shards`], but returns no more shards than the memory has room for, unless the directory
    /// has them already.
    #[must_use]
    pub fn auto_shards(&self) -> usize {
        let (cpus, dir) = (self.cpus.as_deref(), self.dir.as_deref());
        let most = self.sizing(self.is_durable(), memory_limit()).shards_max();
        (auto_shards(cpus, dir).min(most.try_into().unwrap_or(usize::MAX))).max(default_shards(dir))
    }

    pub(super) fn is_durable(&self) -> bool {
        self.dir.is_some() || self.replica.is_some()
    }

    /// Checks the options of an engine that will be opened once it has a replica.
    ///
    /// # Errors
    /// Those that opening would return for them.
    pub fn check_replicated(&self) -> Result<(), OpenError> {
        if self.shards != 1 || self.dir.is_some() {
            let text = "a replicated engine has 1 shard and no data directory";
            return Err(OpenError::Options(text.to_owned()));
        }
        if self.mapped_tail {
            let text = "a replicated engine cannot use mapped_tail: its entries must reach the \
                        other nodes before their receipts";
            return Err(OpenError::Options(text.to_owned()));
        }
        self.validate()?;
        self.usable_helper_cpus()?;
        self.size_memory(true, memory_limit()).map(drop)
    }

    /// Fits `log` to the memory limit, and returns the budget of each shard. The options must be
    /// valid. A simulation does not depend on the host's cgroup.
    pub(super) fn apply_memory_limit(&mut self, is_simulated: bool) -> Result<Budget, OpenError> {
        let cgroup_limit = memory_limit().filter(|_| !is_simulated);
        let (budget, log) = self.size_memory(is_simulated || self.is_durable(), cgroup_limit)?;
        self.log = log;
        Ok(budget)
    }

    fn size_memory(
        &self,
        has_disk: bool,
        cgroup_limit: Option<u64>,
    ) -> Result<(Budget, LogOptions), OpenError> {
        (self.sizing(has_disk, cgroup_limit).resolve()).map_err(OpenError::Options)
    }

    fn sizing(&self, has_disk: bool, cgroup_limit: Option<u64>) -> Sizing<'_> {
        Sizing {
            memory: self.memory,
            log: &self.log,
            shards: self.shards as u64 * (1 + u64::from(self.memory.peers)),
            has_disk,
            cgroup_limit,
        }
    }

    pub(super) fn usable_helper_cpus(&self) -> Result<Option<CpuSet>, OpenError> {
        let cpus = self.helper_cpus.as_deref().map(usable_cpus).transpose();
        cpus.map_err(|why| OpenError::Cpus(format!("helper_cpus: {why}")))
    }

    pub(super) fn validate(&self) -> Result<(), OpenError> {
        let invalid = |text: String| Err(OpenError::Options(text));
        if !(1..=SHARDS_MAX).contains(&self.shards) {
            return invalid(format!(
                "shards must be 1 to {SHARDS_MAX}, not {}",
                self.shards
            ));
        }
        for (name, slots) in [
            ("control_slots", self.control_slots),
            ("data_slots", self.data_slots),
        ] {
            if slots < 2 || !slots.is_power_of_two() {
                return invalid(format!(
                    "{name} must be a power of two and at least 2, not {slots}"
                ));
            }
        }
        self.log.check().or_else(invalid)
    }
}
