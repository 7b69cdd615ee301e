//! The engine settings that Pulsar clients depend on.

use pelton_shard::EngineOptions;
use pelton_shard::broker::Retention;

use super::error::SegmentTooSmall;
use crate::pulsar::entry_format;
use crate::state::Limits;

/// Retention of topics without subscriptions. Clients often publish first and then subscribe from the
/// earliest message, which works on Pulsar because it deletes nothing in the first ten minutes.
const UNCLAIMED: Retention = Retention {
    retention_time_in_minutes: 10,
    retention_size_in_mb: 1_024,
};

/// The allowance for a message's metadata and log framing.
const FRAMING_BYTES: u32 = 16 << 10;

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
    options.unclaimed = UNCLAIMED;
    options.format = entry_format::PULSAR;
    Ok(options)
}
