//! Finds the sequence ids of a batch whose client states only the first, as those for Go, C++ and Python do.
//!
//! Deduplication must know the last id of each batch that it stores, or it could not tell a resend from
//! a longer batch with the same start. But batches that are split by key share one range of ids, as in
//! 0, 2, 4 and 1, 3, and the second would then be dropped as a duplicate. Their first ids do rise. So a
//! batch that could be one of those keeps only its first id.

use pelton_codec::decompress;
use pelton_wire::{Batch, Entry};

/// Returns the last id of the batch in `content`, unless other batches may have ids before that one.
#[inline(never)]
pub(super) fn last_id(content: &[u8]) -> Option<u64> {
    let Entry {
        metadata, payload, ..
    } = Entry::decode_trusted(content).ok()?;
    let payload = decompress(&metadata, payload).ok()?;
    let mut singles = Batch::new(&payload, metadata.message_count()).map(|it| {
        let it = it.ok()?.metadata;
        Some((it.sequence_id?, it.ordering_key.or(it.partition_key)))
    });
    let (mut last, first_key) = singles.next()??;
    if last != metadata.sequence_id {
        return None; // Some releases of the C++ client state the last id.
    }
    let (mut has_gaps, mut has_other_keys) = (false, false);
    for single in singles {
        let (id, key) = single?;
        has_gaps |= last.checked_add(1) != Some(id);
        has_other_keys |= key != first_key;
        last = id;
    }
    (has_other_keys || !has_gaps).then_some(last)
}
