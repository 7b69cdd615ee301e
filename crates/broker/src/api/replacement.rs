//! The rule for a message that replaces another: a removal is never durable before what replaces
//! it.
//!
//! A dead letter, a returned letter, the output of a stage and the follow-up of a job each replace
//! an original, which is then acked. That ack can be synced at any time, in any shard's log. A
//! `Written` topic gives its receipts before a sync, so a power cut could keep the ack and lose the
//! replacement. Even in one log the order of the blocks is not enough, because a full disk moves
//! acks ahead of entries.
//!
//! So whatever acks on behalf of a message that it has sent first waits for
//! [`durability_before_ack`]. An atomic write needs no wait, because its acks are in the block of
//! its messages.

use pelton_storage::Durability;

/// Returns the durability that a message in a topic of durability `replacement` must reach before
/// its `original` may be acked.
#[must_use]
pub fn durability_before_ack(original: Durability, replacement: Durability) -> Durability {
    match original.is_stored() && replacement.is_stored() {
        true => Durability::Synced,
        // No crash keeps both messages, so a sync would protect nothing.
        false => replacement,
    }
}

/// Returns whether that is more than the receipt of the replacement stands for.
#[must_use]
pub fn needs_sync_before_ack(original: Durability, replacement: Durability) -> bool {
    durability_before_ack(original, replacement) != replacement
}
