//! Configuration of a log.

use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::cache::pool::{CLASSES, class_bytes, class_charge};
use crate::entry::NewEntry;
use crate::event::Refused;
use crate::format::entry::PAYLOAD_BYTES_MAX;
use crate::format::gate::FormatGate;
use crate::page::{HugePages, PAGE_BYTES};

/// The default of [`Options::read_buffer_bytes`].
pub const READ_BUFFER_BYTES: u32 = 256 << 10;

/// Smallest [`Options::memory_backlog_bytes`].
const MEMORY_BACKLOG_BYTES_MIN: u64 = 64 << 10;

/// Multiples of `log_bytes` at which the collector stops pausing, and at which appends wait.
pub(crate) const HURRY_AT: u64 = 2;
pub(crate) const HOLD_AT: u64 = 4;

/// Ledger ids stay below this, so that they are exact as JSON numbers.
pub(crate) const LEDGER_LIMIT: u64 = 1 << 53;
/// The latest [`Options::opened_us`] that counts, in the year 2246.
const OPENED_US_MAX: u64 = LEDGER_LIMIT - (1 << 48);
/// The least number of ledger ids that a log ahead of the clock skips, and the random rest's bound.
const LEDGER_SKIP: (u64, u128) = (1 << 20, 1 << 24);

/// Returns the producer's publish time in a body, in Unix milliseconds.
pub type PublishTime = fn(&[u8]) -> Option<u64>;

/// Sizes and limits of one shard's log.
#[derive(Clone, Debug)]
pub struct Options {
    /// Length that segments grow to; at least 64 KiB, a multiple of 4 KiB, below 4 GiB.
    pub segment_bytes: u64,
    /// Length of the first segments, unless `segment_bytes` is less. A power of two from 64 KiB on.
    pub first_segment_bytes: u64,
    /// Whether the log accepts more entries than its segments hold, once they have their final length.
    /// That suits storage in which a segment reserves no space, and tests that need many waiting commits.
    pub overcommits: bool,
    /// Whether the files and the memory of a steady load are allocated and touched in advance.
    /// The caller has the files written by [`crate::Log::prepare_files`].
    pub prepare: bool,
    /// Whether the tail file and the reserves of topics are locked in memory, by those who map them.
    pub lock_memory: bool,
    /// A segment's live entries are moved to packs once this many bytes of newer segments are
    /// sealed. At four times as many, appends wait for that. A pack holds up to half of it.
    /// With `u64::MAX` nothing is moved, not even on a full disk.
    pub log_bytes: u64,
    /// Whether a segment that is mostly live becomes a pack without a copy, by a [link](crate::DiskOpKind::Link).
    pub links_segments: bool,
    /// The log formats that may be written.
    pub format_gate: FormatGate,
    /// Memory for caching recently written entries of durable topics.
    pub tail_bytes: u64,
    /// Read buffers of `read_buffer_bytes` each, in flight or cached.
    pub read_buffers: u32,
    /// Maximum size of a merged read.
    pub read_buffer_bytes: u32,
    /// Bytes in flight at which no further read starts.
    pub reads_in_flight_bytes: u64,
    /// Whether reads and commits use one device, so that reads have to give way.
    pub shares_device: bool,
    /// Limit on the bytes of entries that wait for the write or sync that their topic needs. Up to three
    /// times as many bytes of `Written` topics may be unsynced besides. Small segments lower both limits.
    pub gather_bytes_max: u64,
    /// Size at which a commit block is cut.
    pub block_bytes: u32,
    /// Maximum size of a commit of several blocks.
    pub commit_bytes: u32,
    /// The source of huge pages, which large commits and long runs of reads then use.
    pub huge_pages: Option<Arc<dyn HugePages>>,
    /// Maximum buffered write per turn. With `Written` topics it also limits the block size.
    pub slice_bytes: u32,
    /// Whether small batches of `Written` topics share a block, which is written again for each.
    pub extends_blocks: bool,
    /// Spare segments to keep: one for the next roll, and the rest for acks on a full disk. With two
    /// for acks, each can replace the other indefinitely.
    pub spares_min: u32,
    /// Consumed segments beyond this many are unlinked, not recycled.
    pub spares_max: u32,
    /// Bound on the memory of memory topics' backlog, 64 KiB or more:
    /// [`Options::memory_entry_bytes_max`].
    pub memory_backlog_bytes: u64,
    /// Limit on released memory that deliveries still hold; see [`crate::Log::exceeds_lent_limit`].
    pub lent_bytes_max: u64,
    /// Memory for the index pages of packs. Records that subscriptions are using stay beyond it.
    pub index_bytes: u64,
    /// Memory for the index of the entries in segments, with a `log_bytes` of up to its default. A
    /// segment of small live entries is sealed before it is full, so that they are packed sooner.
    pub log_index_bytes: u64,
    /// Memory for what subscriptions know of their unacked and delayed entries.
    pub tracking_bytes: u64,
    /// Memory for the ids of idempotent sends.
    pub id_bytes: u64,
    /// Size of the collector's buffer; a multiple of 4 KiB.
    pub collect_bytes: u32,
    /// The most that the collector writes at once while it keeps up; a multiple of 4 KiB.
    pub collect_write_bytes: u32,
    /// Maximum size of an entry's body.
    pub entry_bytes_max: u32,
    /// Longest time acks wait for a commit if nothing else is committed, nanoseconds.
    pub ack_delay_ns: u64,
    /// A random id for a new log. An existing log keeps its own. It also seeds the tables of message ids.
    pub log_id: u128,
    /// The time at which the log is opened, in Unix microseconds. New ledger ids count from it.
    /// Without it they continue those of the log, so an older copy of the log reuses some.
    pub opened_us: Option<u64>,
    /// The last block known to have been synced, or 0. A log that ends before it has lost data; see
    /// [`crate::Log::synced_sequence`].
    pub reached: u64,
    /// The bytes by which the files can grow before they reach the margin of their disk, which is closed to
    /// sends. Without it, sends may fill the disk.
    pub room_bytes: Option<u64>,
    /// Reports missing segments or a truncated log instead of failing to open.
    pub accept_loss: bool,
    /// Reads the producer's publish time from a body, so that packs can record its bounds.
    pub publish_time: Option<PublishTime>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            segment_bytes: 64 << 20,
            first_segment_bytes: 1 << 20,
            overcommits: false,
            prepare: false,
            lock_memory: false,
            log_bytes: 128 << 20,
            links_segments: true,
            format_gate: FormatGate::default(),
            tail_bytes: 32 << 20,
            read_buffers: 64,
            read_buffer_bytes: READ_BUFFER_BYTES,
            reads_in_flight_bytes: 64 << 20,
            shares_device: true,
            gather_bytes_max: 8 << 20,
            block_bytes: 256 << 10,
            commit_bytes: 2 << 20,
            huge_pages: None,
            slice_bytes: 64 << 10,
            extends_blocks: true,
            spares_min: 3,
            spares_max: 4,
            memory_backlog_bytes: 256 << 20,
            lent_bytes_max: 64 << 20,
            index_bytes: 16 << 20,
            log_index_bytes: 48 << 20,
            tracking_bytes: 64 << 20,
            id_bytes: 100 << 20,
            collect_bytes: 8 << 20,
            collect_write_bytes: 256 << 10,
            entry_bytes_max: (5 << 20) + (16 << 10),
            ack_delay_ns: 100_000_000,
            log_id: 0,
            opened_us: None,
            reached: 0,
            room_bytes: None,
            accept_loss: false,
            publish_time: None,
        }
    }
}

impl Options {
    /// Refuses a new entry that is too large. One that is stored already has passed the limit of its time.
    #[inline(always)]
    pub(crate) fn check_size(&self, entry: &NewEntry<'_>) -> Result<(), Refused> {
        let bytes_max = self.entry_bytes_max as usize;
        // Properties are the engine's own, so they must not make an accepted body too large.
        if entry.payload_bytes() > bytes_max
            && (entry.body.len() > bytes_max || entry.payload_bytes() > PAYLOAD_BYTES_MAX)
        {
            return Err(Refused::TooLarge);
        }
        Ok(())
    }

    /// Returns the largest payload whose buffer fits `memory_backlog_bytes`.
    #[must_use]
    pub fn memory_entry_bytes_max(&self) -> usize {
        let fits = |class: &u8| class_charge(*class) <= self.memory_backlog_bytes;
        let largest = (0..CLASSES as u8).rev().find(fits);
        largest.map_or(0, class_bytes)
    }

    /// Returns the length of the log whose index has to fit [`Options::log_index_bytes`]. It is 0 without
    /// collection, because sealing a segment early then frees nothing.
    pub(crate) fn indexed_log_bytes(&self) -> u64 {
        if self.log_bytes == u64::MAX {
            return 0;
        }
        let log_bytes = self.log_bytes.min(Options::default().log_bytes);
        let log_bytes = log_bytes.max(self.segment_bytes);
        // The log is longest when the collector starts to hurry, and has yet to write a pack.
        let pack_bytes = log_bytes / 2;
        HURRY_AT * log_bytes + pack_bytes
    }

    /// Returns how many bytes of `Written` entries may wait for a sync without holding appends back.
    pub(crate) fn cached_bytes_max(&self) -> u64 {
        // A segment is not reused before its sync, so with small ones more would only add files.
        self.gather_bytes_max
            .saturating_mul(3)
            .min(self.segment_bytes)
    }

    pub(crate) fn segment_sizes(&self) -> RangeInclusive<u64> {
        self.first_segment_bytes.min(self.segment_bytes)..=self.segment_bytes
    }

    /// Returns the first new ledger id of a log whose files show only ids below `next`.
    ///
    /// The files may be an old copy, or lack their end, and nothing in them tells. But no log opens
    /// a ledger every microsecond, so the time is above every id that was ever issued. If the clock
    /// is behind the log, a random step at least keeps the ids distinct from those.
    pub(crate) fn first_ledger(&self, next: u64) -> u64 {
        let Some(opened_us) = self.opened_us else {
            return next;
        };
        match opened_us.clamp(1, OPENED_US_MAX) {
            now if now >= next => now,
            _ => next.saturating_add(LEDGER_SKIP.0 + (self.log_id % LEDGER_SKIP.1) as u64),
        }
    }

    /// Validates the options.
    ///
    /// # Errors
    /// Returns a message with the invalid option, its value and the valid range.
    pub fn check(&self) -> Result<(), String> {
        let page = PAGE_BYTES as u64;
        let lengths = [
            ("segment_bytes", self.segment_bytes),
            ("read_buffer_bytes", u64::from(self.read_buffer_bytes)),
            ("collect_bytes", u64::from(self.collect_bytes)),
            ("collect_write_bytes", u64::from(self.collect_write_bytes)),
            ("block_bytes", u64::from(self.block_bytes)),
            ("commit_bytes", u64::from(self.commit_bytes)),
            ("slice_bytes", u64::from(self.slice_bytes)),
        ];
        if self.segment_bytes < 16 * page || self.segment_bytes > u64::from(u32::MAX) {
            let bytes = self.segment_bytes;
            return Err(format!(
                "segment_bytes is {bytes}: it must be at least 64 KiB and below 4 GiB"
            ));
        }
        for (name, bytes) in lengths {
            if bytes == 0 || !bytes.is_multiple_of(page) {
                return Err(format!("{name} is {bytes}: it must be a multiple of 4 KiB"));
            }
        }
        if self.read_buffers == 0 {
            return Err("read_buffers is 0: it must be 1 or more".to_owned());
        }
        if self.reads_in_flight_bytes == 0 {
            return Err("reads_in_flight_bytes is 0: it must be 1 or more".to_owned());
        }
        if self.spares_min < 2 || self.spares_max < self.spares_min {
            let (min, max) = (self.spares_min, self.spares_max);
            return Err(format!(
                "spares_min is {min}, spares_max {max}: 2 <= spares_min <= spares_max"
            ));
        }
        if self.memory_backlog_bytes < MEMORY_BACKLOG_BYTES_MIN {
            let bytes = self.memory_backlog_bytes;
            return Err(format!(
                "memory_backlog_bytes is {bytes}: it must be at least 64 KiB"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_US: u64 = 1_800_000_000_000_000;

    fn first_ledger(opened_us: u64, log_id: u128, next: u64) -> u64 {
        let options = Options {
            opened_us: Some(opened_us),
            log_id,
            ..Options::default()
        };
        options.first_ledger(next)
    }

    #[test]
    fn ledger_ids_follow_the_clock_and_are_exact_in_json() {
        assert_eq!(first_ledger(NOW_US, 7, 3), NOW_US);
        assert_eq!(first_ledger(NOW_US, 7, NOW_US - 1), NOW_US);
        assert_eq!(first_ledger(0, 7, 1), 1);
        assert!(first_ledger(u64::MAX, 7, 1) + (1 << 40) < 1 << 53);
    }

    #[test]
    fn copies_that_are_opened_behind_the_clock_get_higher_and_distinct_ids() {
        for opened_us in [0, NOW_US - 3_600_000_000, NOW_US - 1] {
            let [one, other] = [0x1_0001, 0x2_0001].map(|id| first_ledger(opened_us, id, NOW_US));
            assert!(one.min(other) >= NOW_US + (1 << 20));
            assert_ne!(one, other);
        }
    }
}
