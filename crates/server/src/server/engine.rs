//! The engine settings that Pulsar clients depend on.

use pelton_shard::EngineOptions;
use pelton_shard::broker::Retention;
use pelton_shard::broker::storage::Options as LogOptions;

use super::error::SegmentTooSmall;
use crate::pulsar::entry_format;
use crate::state::Limits;

/// Keeps what readers have passed on a topic without subscriptions. Clients often read such a topic
/// several times, which works on Pulsar because it deletes nothing in the first ten minutes.
const READ_RETENTION: Retention = Retention {
    retention_time_in_minutes: 10,
    retention_size_in_mb: 1_024,
};

/// The allowance for a message's metadata and log framing.
const FRAMING_BYTES: u32 = 16 << 10;

/// The largest message that fits both a default segment and a protocol frame.
const MESSAGE_BYTES_LIMIT: u32 = 48 << 20;

/// Sets the entry format, maximum entry size and initial retention that a server needs.
///
/// # Errors
/// The segment size in `options` is too small for the message size in `limits`.
pub fn engine_options(
    mut options: EngineOptions,
    limits: &Limits,
) -> Result<EngineOptions, SegmentTooSmall> {
    // An entry cannot span segments, and publishing leaves a quarter of one, up to 1 MiB, to acks.
    let message_bytes = u64::from(limits.message_bytes_max);
    let min_bytes = (message_bytes / 3 * 4 + 4 * u64::from(FRAMING_BYTES))
        .min(message_bytes + (2 << 20))
        .next_multiple_of(4_096);
    if options.log.segment_bytes < min_bytes {
        return Err(SegmentTooSmall { min_bytes });
    }
    options.log.entry_bytes_max = limits.message_bytes_max.saturating_add(FRAMING_BYTES);
    options.read_retention = READ_RETENTION;
    options.format = entry_format::PULSAR;
    Ok(options)
}

/// Returns the size limit for clients of an engine that [`engine_options`] did not configure.
#[must_use]
pub fn message_bytes_max(log: &LogOptions, has_disk: bool) -> u32 {
    let segment = log.segment_bytes;
    let capacity = match has_disk {
        true => segment.saturating_sub((segment / 4).min(2 << 20)),
        false => log.memory_entry_bytes_max() as u64,
    };
    let entry = capacity.min(log.entry_bytes_max.into()) as u32;
    // With small entries, the full allowance would leave nothing for the payload.
    (entry - FRAMING_BYTES.min(entry / 2)).min(MESSAGE_BYTES_LIMIT)
}
