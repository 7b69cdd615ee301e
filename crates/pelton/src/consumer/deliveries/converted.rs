//! The result of converting an entry of a Pulsar client.

use pelton_codec::Decoded;

/// A decoded entry, which its delivery holds in place of a block of the log.
#[derive(Debug)]
pub(in crate::consumer) struct Converted {
    pub(in crate::consumer) entry: Decoded,
    /// The ordinal of an entry that is not chunked.
    pub(in crate::consumer) ordinal: u64,
}
