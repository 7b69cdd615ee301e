//! The interface between a log and JetStream.

use std::ops::Range;

use bytes::Bytes;

use super::spills::Spills;
use crate::error::Result;
use crate::retries::Retries;

/// A replicated sequence of messages, numbered from 1.
pub(crate) trait Stream: Send + Sync {
    /// Returns the sequences that exist. The answer can be out of date.
    fn bounds(&self) -> impl Future<Output = Result<Range<u64>>> + Send;

    /// Appends a message if it gets `sequence`. After an error it may have been appended, or may be
    /// appended later. [`Error::Options`](crate::Error::Options) means that repeating it is of no use.
    fn append(&self, sequence: u64, message: Bytes) -> impl Future<Output = Result<()>> + Send;

    /// Returns a message, unless it has been trimmed or is not known to exist yet.
    fn get(&self, sequence: u64) -> impl Future<Output = Result<Option<Bytes>>> + Send;

    /// Waits for a new leader, after which the requests in flight may get no answer.
    fn elected(&self) -> impl Future<Output = ()> + Send;

    /// Starts to remove the messages before `sequence`. This may never complete.
    fn trim(&self, sequence: u64);

    /// Returns the messages that have moved to the object store.
    fn spills(&self) -> &Spills;

    /// Returns the most messages that a reader may ask for at once.
    fn read_ahead(&self) -> usize;

    /// Returns the size of the largest message now. An operator can change it at any time.
    fn message_bytes_max(&self) -> usize;

    /// Returns the number of its logical shard.
    fn shard(&self) -> u32;

    fn retries(&self) -> &Retries;
}
