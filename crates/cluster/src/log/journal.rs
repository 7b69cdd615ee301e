//! Appends batches to a stream that two owners may contend for.
//!
//! Every append names the sequence that it must follow, and only one is in flight. With several, those
//! of a deposed owner could be accepted, because their numbers can match those of its successor's.

use std::borrow::Cow;
use std::ops::Range;

use bytes::{BufMut as _, Bytes};
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::time;

use crate::error::{Error, Result};
use crate::nats::RETRY_DELAY;

/// The newest format of messages. A release refuses a log with a newer one.
pub(crate) const FORMAT: u8 = LZ4;

/// The pieces add up to the batch.
const PLAIN: u8 = 1;
/// The pieces add up to the batch's length, as a little-endian `u32`, and an LZ4 block.
const LZ4: u8 = 2;

/// Compressing a smaller batch saves no time.
const COMPRESSED_BYTES_MIN: usize = 16 << 10;

/// Messages that a replay requests ahead.
const READS_IN_FLIGHT: usize = 32;

/// A replicated sequence of messages, numbered from 1.
pub(crate) trait Stream: Send + Sync {
    /// Returns the sequences that exist. The answer can be out of date.
    fn bounds(&self) -> impl Future<Output = Result<Range<u64>>> + Send;

    /// Appends a message if it gets `sequence`. After an error it may have been appended, or may be
    /// appended later.
    fn append(&self, sequence: u64, message: Bytes) -> impl Future<Output = Result<()>> + Send;

    /// Returns a message, unless it has been trimmed or is not known to exist yet.
    fn get(&self, sequence: u64) -> impl Future<Output = Result<Option<Bytes>>> + Send;

    /// Starts to remove the messages before `sequence`. This may fail silently.
    fn trim(&self, sequence: u64);

    fn message_bytes_max(&self) -> usize;
}

/// Precedes each piece of a batch.
#[derive(Debug, Serialize, Deserialize)]
struct Header {
    format: u8,
    epoch: u64,
    is_first: bool,
    is_last: bool,
}

impl Header {
    const BYTES_MAX: usize = 16;

    fn encode(format: u8, epoch: u64, [is_first, is_last]: [bool; 2], piece: &[u8]) -> Bytes {
        let header = Header {
            format,
            epoch,
            is_first,
            is_last,
        };
        let message = Vec::with_capacity(Self::BYTES_MAX + piece.len());
        let mut message = postcard::to_extend(&header, message).expect("a vector can grow");
        message.put_slice(piece);
        message.into()
    }

    fn decode(message: &[u8], sequence: u64) -> Result<(Header, &[u8])> {
        match (message.first(), postcard::take_from_bytes(message)) {
            (Some(&(PLAIN | LZ4)), Ok(decoded)) => Ok(decoded),
            (Some(&format), _) if format > FORMAT => Err(Error::Options(format!(
                "the replicated log has format {format} and this release reads up to {FORMAT}; upgrade this node"
            ))),
            _ => Err(Error::Damaged(format!("message {sequence} has no header"))),
        }
    }
}

/// The right to append to a stream, until a higher epoch fences it.
#[derive(Debug)]
pub(super) struct Journal<S> {
    stream: S,
    epoch: u64,
    next: u64,
}

impl<S: Stream> Journal<S> {
    /// Appends an empty batch, after which no earlier owner can append. Refuses a stream that ends before
    /// `reached`, and leaves it unchanged.
    pub(super) async fn fence(stream: S, epoch: u64, reached: u64) -> Result<Journal<S>> {
        let fence = Header::encode(PLAIN, epoch, [true, true], &[]);
        let mut attempts = 0;
        loop {
            let bounds = stream.bounds().await?;
            let (last, next) = (bounds.end - 1, bounds.end);
            if last < reached {
                return Err(Error::Damaged(format!(
                    "it ends at {last} but had reached {reached}"
                )));
            }
            if !bounds.is_empty() {
                let message = stream.get(last).await?;
                let message = message.ok_or_else(|| {
                    Error::nats("fence the log", "its last message is unavailable")
                })?;
                match Header::decode(&message, last)?.0.epoch {
                    // An earlier attempt has arrived.
                    found if found == epoch => {
                        return Ok(Journal {
                            stream,
                            epoch,
                            next,
                        });
                    }
                    found if found > epoch => return Err(Error::Fenced),
                    _ => {}
                }
            }
            match stream.append(next, fence.clone()).await {
                Ok(()) => {
                    return Ok(Journal {
                        stream,
                        epoch,
                        next: next + 1,
                    });
                }
                // The previous owner can win the race until its lease ends.
                Err(_) if attempts < 100 => attempts += 1,
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the sequence of the last message.
    pub(super) fn last(&self) -> u64 {
        self.next - 1
    }

    pub(super) fn stream(&self) -> &S {
        &self.stream
    }

    /// Calls `each` with every whole batch and its first sequence. Returns the first sequence of the
    /// stream. Fails if an earlier owner's trim overtakes the replay.
    pub(super) async fn replay(
        &self,
        mut each: impl FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<u64> {
        let first = self.stream.bounds().await?.start;
        let get = |sequence| async move { (sequence, self.stream.get(sequence).await) };
        let mut messages = stream::iter(first..self.next)
            .map(get)
            .buffered(READS_IN_FLIGHT);
        let (mut batch, mut start, mut epoch) = (Vec::new(), None, 0);
        while let Some((sequence, message)) = messages.next().await {
            let missing = || {
                Error::nats(
                    "replay the log",
                    format_args!("message {sequence} is unavailable"),
                )
            };
            let message = message?.ok_or_else(missing)?;
            let (header, piece) = Header::decode(&message, sequence)?;
            if header.epoch < std::mem::replace(&mut epoch, header.epoch) {
                return Err(Error::Damaged(format!(
                    "a fenced owner wrote message {sequence}"
                )));
            }
            // A batch that its owner did not finish was never acknowledged.
            if header.is_first {
                batch.clear();
                start = Some(sequence);
            }
            batch.extend_from_slice(piece);
            if let Some(start) = start.take_if(|_| header.is_last)
                && !batch.is_empty()
            {
                let corrupt = || Error::Damaged(format!("batch {start} cannot be decompressed"));
                each(
                    start,
                    &decompress(header.format, &batch).ok_or_else(corrupt)?,
                )?;
            }
        }
        // Only a later owner trims past this one's fence.
        match first < self.next {
            true => Ok(first),
            false => Err(Error::Fenced),
        }
    }

    /// Returns once a quorum has synced all of `batch`, however long NATS is away. After an error, or
    /// if the future is dropped, the journal must not be used again.
    pub(super) async fn append(&mut self, batch: &[u8]) -> Result<()> {
        let (format, batch) = compress(batch);
        let pieces = batch.chunks(self.stream.message_bytes_max() - Header::BYTES_MAX);
        let count = pieces.len();
        for (index, piece) in pieces.enumerate() {
            let message =
                Header::encode(format, self.epoch, [index == 0, index + 1 == count], piece);
            while let Err(error) = self.stream.append(self.next, message.clone()).await {
                if self.has_arrived(&message).await? {
                    break;
                }
                pelton_shard::log!(WARN, "append_delayed", "{error}; trying again");
                time::sleep(RETRY_DELAY).await;
            }
            self.next += 1;
        }
        Ok(())
    }

    /// Returns whether the message whose append has failed is in the stream. Fails if it never will be.
    async fn has_arrived(&self, message: &Bytes) -> Result<bool> {
        match self.stream.get(self.next).await {
            Ok(Some(found)) if found == *message => Ok(true),
            Ok(Some(_)) => Err(Error::Fenced),
            Ok(None) => match self.stream.bounds().await {
                Ok(bounds) if bounds.start > self.next => Err(Error::Fenced),
                Ok(bounds) if bounds.end < self.next => Err(Error::Damaged(format!(
                    "it ends at {} but had reached {}",
                    bounds.end - 1,
                    self.last()
                ))),
                _ => Ok(false),
            },
            Err(_) => Ok(false),
        }
    }
}

/// Returns the smaller form of a batch, and its format. NATS copies every byte several times on each of
/// three servers, which costs far more than this.
fn compress(batch: &[u8]) -> (u8, Cow<'_, [u8]>) {
    (batch.len() >= COMPRESSED_BYTES_MIN)
        .then(|| lz4_flex::compress_prepend_size(batch))
        .filter(|it| it.len() < batch.len())
        .map_or((PLAIN, batch.into()), |it| (LZ4, it.into()))
}

fn decompress(format: u8, stored: &[u8]) -> Option<Cow<'_, [u8]>> {
    match format {
        LZ4 => lz4_flex::decompress_size_prepended(stored)
            .ok()
            .map(Cow::Owned),
        _ => Some(stored.into()),
    }
}
