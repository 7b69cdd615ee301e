//! Divides the memory limit among the shards, and each shard's share among its uses.

use pelton_broker::storage::{BacklogLimit, MemoryLimits, Options as LogOptions};
use pelton_sys::memory_limit;

use crate::port::memory::Budget;

const MIB: u64 = 1 << 20;

/// A shard's share without a limit, in MiB. The parts below are stated for this share, and scale
/// with it.
const DEFAULT_MIB: u64 = 400;

/// Code, lanes, topics and the allocator's slack, which nothing counts.
const BASE: u64 = 24;
const QUEUES: u64 = 48;
const SLOTS: u64 = 16;
const OUTPUT: u64 = 16;
const FREE: u64 = 16;
/// The part of `FREE` that is for the slots of rings.
const SPARE_SLOTS: u64 = 2;
/// The copies that consumers prefetch while deliveries are short of memory.
const COPIES: u64 = 4;
/// The backlog, deliveries, tracking and ids share what the other parts leave. Each can have this much.
const FLOOR: u64 = 8;
/// The most for the tracking of unacked and delayed entries.
const TRACKING: u64 = 64;
/// Likewise for the ids of idempotent sends.
const IDS: u64 = 100;

// The parts that only durable topics use.
const LOG_INDEX: u64 = 48;
const PACK_INDEX: u64 = 16;
const COLLECTOR: u64 = 8;
/// Half for unsynced entries, half for their encoded blocks.
const WRITES: u64 = 16;
const TAIL: u64 = 32;
/// Once for read buffers of the usual size, and once for larger ones.
const READS: u64 = 16;

/// A larger share changes nothing on any machine, and this one cannot overflow.
const SHARE_MAX: u64 = 1 << 48;

/// The memory limit of an engine, and what it must leave as it is.
///
/// A size in [`LogOptions`] that differs from its default always stays.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryOptions {
    /// The limit for all shards together. `None` is 400 MiB a shard, and at most three quarters of
    /// the cgroup's limit.
    pub limit: Option<u64>,
    /// The number of other engines like this one that the limit covers too.
    pub peers: u32,
    /// Divides the limit for memory topics although the engine has a directory.
    pub favors_memory_topics: bool,
    /// Keeps `tail_bytes` even if it has its default.
    pub keeps_tail_bytes: bool,
    /// Keeps `memory_backlog_bytes` even if it has its default.
    pub keeps_backlog_bytes: bool,
    /// Keeps `reads_in_flight_bytes` even if it has its default.
    pub keeps_reads_bytes: bool,
}

impl MemoryOptions {
    /// Returns the given limit, or else the one that the cgroup sets.
    #[must_use]
    pub fn effective_limit(&self) -> Option<u64> {
        self.limit.or_else(|| memory_limit().map(part_of_cgroup))
    }

    /// Returns whether a shard's share will be below the default.
    #[must_use]
    pub fn is_below_default(&self, shards: usize) -> bool {
        let limit = self.effective_limit();
        limit.is_some_and(|bytes| bytes < shards as u64 * DEFAULT_MIB * MIB)
    }
}

/// Leaves a quarter of a cgroup's limit to the kernel and the rest of the process.
fn part_of_cgroup(bytes: u64) -> u64 {
    bytes / 4 * 3
}

/// The facts about an engine that its budget depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizing<'a> {
    pub(super) memory: MemoryOptions,
    pub(super) log: &'a LogOptions,
    pub(super) shards: u64,
    pub(super) has_disk: bool,
    pub(super) cgroup_limit: Option<u64>,
}

impl Sizing<'_> {
    /// Returns a shard's budget and the options of its log, or why the limit is too small.
    pub(super) fn resolve(&self) -> Result<(Budget, LogOptions), String> {
        let (entry_bytes, least) = (self.log.entry_bytes_max, self.least_share());
        let Some(limit) = self.memory.limit else {
            let allowed = self.cgroup_limit.map_or(u64::MAX, part_of_cgroup);
            let most = DEFAULT_MIB * MIB;
            return Ok(self.largest_within(allowed, least.min(most), most));
        };
        let needed = self.divide(least).0.limit.saturating_mul(self.shards);
        if limit < needed {
            return Err(format!(
                "memory_limit is {limit}: it must be at least {needed} ({} MiB) for {} shard(s), entries of {entry_bytes} bytes and the other sizes that are set",
                needed.div_ceil(MIB),
                self.shards
            ));
        }
        Ok(self.largest_within(limit, least, SHARE_MAX))
    }

    /// Each part lets one entry through whatever its size, so the smallest share has room for one in each.
    fn least_share(&self) -> u64 {
        (16 * MIB + 9 * u64::from(self.log.entry_bytes_max)).next_multiple_of(MIB)
    }

    /// Returns how many shards the limit, or else that of the cgroup, has room for.
    pub(super) fn shards_max(&self) -> u64 {
        let limit = self.memory.limit.or(self.cgroup_limit.map(part_of_cgroup));
        limit.map_or(u64::MAX, |it| it / self.divide(self.least_share()).0.limit)
    }

    /// Divides the largest share from `low` to `high` that stays within `limit` together with the
    /// sizes that are set, or else `low`.
    fn largest_within(&self, limit: u64, mut low: u64, mut high: u64) -> (Budget, LogOptions) {
        while low < high {
            let middle = high - (high - low) / 2;
            match self.divide(middle).0.limit <= limit / self.shards {
                true => low = middle,
                false => high = middle - 1,
            }
        }
        self.divide(low)
    }

    /// Divides `share`. Sizes that are set replace their parts, so the sum can differ from it.
    fn divide(&self, share: u64) -> (Budget, LogOptions) {
        let (memory, given, default) = (self.memory, self.log, LogOptions::default());
        let is_durable = self.has_disk && !memory.favors_memory_topics;
        let part = |mib: u64| share * mib / DEFAULT_MIB;
        let stored = |mib: u64| part(mib) / if is_durable { 1 } else { 8 };
        let common = part(BASE + QUEUES + SLOTS + OUTPUT + FREE + COPIES);
        // Without a disk, nothing ever takes the parts for durable topics.
        let taken = |bytes: u64| if self.has_disk { bytes } else { 0 };
        let fixed = stored(LOG_INDEX + PACK_INDEX + COLLECTOR + WRITES + READS);
        let rest = share - common - taken(fixed + stored(TAIL) + stored(READS));

        let mut log = given.clone();
        macro_rules! derive {
            ($field:ident, $is_kept:expr, $value:expr) => {
                if !$is_kept && given.$field == default.$field {
                    log.$field = $value;
                }
            };
        }
        // The backlog leaves the floors of the other uses, and a fifth of its own memory is the overdraft.
        let floors = 2 * part(FLOOR) + taken(part(FLOOR));
        let backlog = (rest - floors) / 5 * 4;
        let buffers = stored(READS) / u64::from(given.read_buffer_bytes);
        let collector = stored(COLLECTOR).clamp(64 << 10, 64 * MIB) / 4_096 * 4_096;
        derive!(memory_backlog_bytes, memory.keeps_backlog_bytes, backlog);
        derive!(tail_bytes, memory.keeps_tail_bytes, stored(TAIL));
        derive!(
            reads_in_flight_bytes,
            memory.keeps_reads_bytes,
            stored(2 * READS)
        );
        derive!(read_buffers, false, buffers.clamp(4, 256) as u32);
        derive!(
            gather_bytes_max,
            false,
            stored(WRITES / 2).min(default.gather_bytes_max)
        );
        // Two commit buffers share the other half. They are no smaller than the default, because small
        // commits leave most of them untouched.
        let has_full_writes = log.gather_bytes_max == default.gather_bytes_max;
        derive!(
            commit_bytes,
            !has_full_writes,
            (default.gather_bytes_max / 2) as u32
        );
        derive!(index_bytes, false, stored(PACK_INDEX));
        derive!(log_index_bytes, false, stored(LOG_INDEX));
        derive!(tracking_bytes, false, part(TRACKING));
        derive!(id_bytes, false, part(IDS));
        derive!(collect_bytes, false, collector as u32);
        derive!(
            lent_bytes_max,
            false,
            if is_durable { rest / 8 } else { rest / 4 }
        );

        // A backlog that is set gets no larger overdraft, so that it can have almost all of the limit.
        let overdraft = BacklogLimit(backlog.min(log.memory_backlog_bytes)).overdraft();
        let held_bytes = rest.max(log.memory_backlog_bytes.min(SHARE_MAX) + overdraft + floors);
        let large_read_bytes = match log.reads_in_flight_bytes == stored(2 * READS) {
            true => stored(READS),
            false => log.reads_in_flight_bytes.clamp(stored(READS), SHARE_MAX),
        };
        // A size that is set is a limit. The last quarter is for what others take within one turn.
        let is_tail_set = memory.keeps_tail_bytes || given.tail_bytes != default.tail_bytes;
        let tail_loan_bytes = if is_durable && !is_tail_set {
            rest / 4 * 3
        } else {
            0
        };
        let durable_bytes = fixed + log.tail_bytes.min(SHARE_MAX) + large_read_bytes;
        let budget = Budget {
            limit: common + taken(durable_bytes) + held_bytes,
            queue_bytes: part(QUEUES),
            slot_bytes: part(SLOTS),
            spare_slot_bytes: part(SPARE_SLOTS),
            output_bytes: part(OUTPUT),
            backlog_bytes: log.memory_backlog_bytes,
            entry_bytes: log.entry_bytes_max,
            log: MemoryLimits {
                // The log keeps a floor for deliveries even if there is no durable topic to use it.
                held_bytes: held_bytes + 3 * part(FLOOR) - floors,
                floor_bytes: part(FLOOR),
                overdraft_bytes: overdraft,
                copy_bytes: part(COPIES),
                tail_loan_bytes,
                large_read_bytes,
                free_bytes: part(FREE - SPARE_SLOTS),
            },
        };
        (budget, log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizing(log: &LogOptions, limit_mib: Option<u64>) -> Sizing<'_> {
        Sizing {
            memory: MemoryOptions {
                limit: limit_mib.map(|mib| mib * MIB),
                ..MemoryOptions::default()
            },
            log,
            shards: 2,
            has_disk: true,
            cgroup_limit: None,
        }
    }

    #[test]
    fn a_limit_or_a_cgroup_bounds_the_number_of_shards() {
        let log = LogOptions::default();
        let mut limited = sizing(&log, Some(1_024));
        let most = limited.shards_max();
        let fits = [most, most + 1].map(|shards| {
            limited.shards = shards;
            limited.resolve().is_ok()
        });
        assert_eq!((most, fits), (16, [true, false]));
        let mut unlimited = sizing(&log, None);
        assert_eq!(unlimited.shards_max(), u64::MAX);
        unlimited.cgroup_limit = Some(1_024 * MIB);
        assert_eq!(unlimited.shards_max(), 12);
    }

    #[test]
    fn the_default_keeps_the_default_sizes_and_respects_the_cgroup() {
        let default = LogOptions::default();
        let mut sizing = sizing(&default, None);
        let sizes = |log: &LogOptions| (log.tail_bytes, log.index_bytes, log.collect_bytes);
        let (budget, log) = sizing.resolve().unwrap();
        assert_eq!((budget.limit, sizes(&log)), (400 * MIB, sizes(&default)));
        let MemoryLimits {
            held_bytes,
            floor_bytes,
            ..
        } = budget.log;
        assert!(log.id_bytes + 3 * floor_bytes <= held_bytes);
        assert_eq!(budget.backlog_bytes, 80 * MIB);
        sizing.has_disk = false;
        assert_eq!(sizing.resolve().unwrap().0.backlog_bytes, 208 * MIB);
        for (cgroup_mib, share_mib) in [(8_000, 400), (512, 192), (10, 62)] {
            sizing.cgroup_limit = Some(cgroup_mib * MIB);
            assert_eq!(sizing.resolve().unwrap().0.limit, share_mib * MIB);
        }
    }

    #[test]
    fn every_limit_gives_valid_options_that_hold_the_largest_entry() {
        let default = LogOptions::default();
        for mib in [124, 125, 333, 800, 100_001, u64::MAX / MIB] {
            for has_disk in [false, true] {
                let sizing = Sizing {
                    has_disk,
                    ..sizing(&default, Some(mib))
                };
                let (budget, log) = sizing.resolve().unwrap();
                assert_eq!(budget.limit, (mib * MIB / 2).min(SHARE_MAX));
                assert_eq!(log.check(), Ok(()));
                assert!(log.collect_bytes >= 64 << 10 && log.collect_bytes % 4_096 == 0);
                assert!(log.memory_entry_bytes_max() >= log.entry_bytes_max as usize);
            }
        }
        let error = sizing(&default, Some(123)).resolve().unwrap_err();
        assert!(error.contains("(124 MiB) for 2 shard"), "{error}");
    }

    #[test]
    fn a_size_that_is_set_stays_and_the_other_parts_make_room() {
        let given = LogOptions {
            memory_backlog_bytes: 700 * MIB,
            ..LogOptions::default()
        };
        let (budget, log) = sizing(&given, Some(2_000)).resolve().unwrap();
        assert_eq!(log.memory_backlog_bytes, 700 * MIB);
        assert!(budget.limit <= 1_000 * MIB && log.tail_bytes < 32 * MIB);
        let (budget, log) = sizing(&given, None).resolve().unwrap();
        assert!(budget.limit > 1_000 * MIB && log.tail_bytes == 32 * MIB);
        assert!(sizing(&given, Some(1_400)).resolve().is_err());
    }
}
