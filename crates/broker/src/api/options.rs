//! Configuration of the core.

use pelton_flow::DispatchRate;
use pelton_storage::EntryBuf;

use super::{AckSet, Letter, Retention};

/// The engine settings that a core needs.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// This shard's number, which is part of the durable keys it issues.
    pub shard: u32,
    /// The number of shards.
    pub shards: u32,
    /// Whether there is a directory; without one only memory topics can be opened.
    pub durable: bool,
    /// The engine's rate limit for this run, or `None` to use the stored one.
    pub dispatch_rate: Option<DispatchRate>,
    /// The retention for entries that only readers have passed, on topics without one of their own.
    pub read_retention: Retention,
    /// For how long such entries can be read again while their topic gets no new ones and there is room.
    pub reread_ms: u64,
    /// The payload bytes that nobody has passed at which a stored topic refuses sends.
    pub unclaimed_bytes_max: u64,
    /// Acked entries that a durable topic without retention keeps for seeks, as long as they are in
    /// the log's newest segments.
    pub acked_tail_entries: u64,
    /// The entries without a pause after which a durable topic gets a shared tail, or `None` for never. As many in one
    /// write are a stream.
    pub tail_entries: Option<u8>,
    /// The functions by which the core looks into entry bodies.
    pub format: EntryFormat,
    /// Messages that all Shared and KeyShared subscriptions of the engine may hold unacked
    /// (`maxUnackedMessagesPerBroker`); 0 means unlimited.
    pub max_unacked_messages: u64,
    /// Dead letters travel together if this returns the same for them. Without it, each travels alone.
    pub letter_kind: Option<LetterKindFn>,
}

impl Default for Options {
    /// A single in-memory shard.
    fn default() -> Self {
        Self {
            shard: 0,
            shards: 1,
            durable: false,
            dispatch_rate: None,
            read_retention: Retention::default(),
            reread_ms: 0,
            unclaimed_bytes_max: 1 << 30,
            acked_tail_entries: 0,
            tail_entries: None,
            format: EntryFormat::default(),
            max_unacked_messages: 0,
            letter_kind: Some(|_| None),
        }
    }
}

/// See [`Options::letter_kind`].
pub type LetterKindFn = fn(&Letter) -> Option<u64>;

/// Reads the producer's publish time from a body, in Unix milliseconds.
pub type PublishTimeFn = fn(&[u8]) -> Option<u64>;

/// A message that sets or deletes a key.
#[derive(Clone, Copy, Debug)]
pub struct KeyUpdate<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The message's place in its entry.
    pub index: u32,
    /// Whether it deletes the key.
    pub is_tombstone: bool,
}

/// Visits the messages with a key of the entry in a slot, in order. Returns the bytes that it has
/// read or decompressed, or `None` if the entry may have other keys too.
pub type ReadKeysFn = fn(&EntryBuf, u32, &mut dyn FnMut(KeyUpdate<'_>)) -> Option<usize>;

/// Returns the body of the batch in a slot, with an empty placeholder for each message that is not in the
/// set. Returns `None` if it cannot be rewritten.
pub type ThinBatchFn = fn(&EntryBuf, u32, &AckSet) -> Option<Vec<u8>>;

/// Functions that read and edit entry bodies. By default they are opaque.
#[derive(Clone, Copy, Debug, Default)]
pub struct EntryFormat {
    /// The time used for seeks. Defaults to the time at which an entry was stored.
    pub publish_time: Option<PublishTimeFn>,
    /// Removes the acked messages from the batch of a dead letter, if it can.
    pub remove_acked: Option<fn(&mut Letter)>,
    /// Without it, continuous compaction removes nothing.
    pub read_keys: Option<ReadKeysFn>,
    /// Without it, a batch in a compacted view keeps its size until its last message is superseded.
    pub thin_batch: Option<ThinBatchFn>,
}
