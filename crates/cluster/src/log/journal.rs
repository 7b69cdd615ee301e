//! Appends batches to a stream that two owners may contend for.
//!
//! Every append names the sequence that it must follow, and only one is in flight. With several, those
//! of a deposed owner could be accepted, because their numbers can match those of its successor's.

use std::borrow::Cow;
use std::ops::Range;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use serde::{Deserialize, Serialize};
use tokio::time::{self, Instant};

use super::reader::Reader;
use super::stream::Stream;
use crate::error::{Error, Result};
use crate::jetstream::nats::RETRY_DELAY;
use crate::retries::{Request, Retry};

/// The newest format of messages. A release refuses a log with a newer one.
pub(crate) const FORMAT: u8 = LZ4;

/// The pieces add up to the batch.
const PLAIN: u8 = 1;
/// The pieces add up to the batch's length, as a little-endian `u32`, and an LZ4 block.
const LZ4: u8 = 2;

/// Compressing a smaller batch saves no time.
const COMPRESSED_BYTES_MIN: usize = 16 << 10;

/// How long a stream must look too short before that counts as a loss. A leader that was replaced can
/// answer for a few seconds.
const CONFIRM_LOSS_FOR: Duration = Duration::from_secs(5);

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
        let mut message = Vec::with_capacity(Self::BYTES_MAX + piece.len());
        postcard::to_extend(&header, &mut message).expect("a vector can grow");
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
            let bounds = bounds_reaching(&stream, reached).await?;
            let (last, next) = (bounds.end - 1, bounds.end);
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

    /// Returns once a quorum has synced all of `batch`, however long NATS is away. After an error, or
    /// if the future is dropped, the journal must not be used again.
    pub(super) async fn append(&mut self, batch: &[u8]) -> Result<()> {
        let (format, batch) = compress(batch);
        let pieces = batch.chunks(self.stream.message_bytes_max() - Header::BYTES_MAX);
        let count = pieces.len();
        for (index, piece) in pieces.enumerate() {
            let message =
                Header::encode(format, self.epoch, [index == 0, index + 1 == count], piece);
            let mut retry = self.stream.retries().begin();
            loop {
                tokio::select! {
                    biased;
                    stored = self.store(&message, &mut retry) => break stored?,
                    () = self.stream.elected() => {}
                }
            }
            self.next += 1;
        }
        Ok(())
    }

    /// Appends the next message. It can be interrupted and called again.
    async fn store(&self, message: &Bytes, retry: &mut Retry) -> Result<()> {
        while let Err(error) = self.stream.append(self.next, message.clone()).await {
            if self.has_arrived(message).await? {
                break;
            }
            if let Error::Options(_) = error {
                return Err(error);
            }
            retry.on_failure(Request::Append(self.stream.shard()), &error);
            pelton_shard::log!(WARN, "append_delayed", "{error}; trying again");
            time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Returns whether the message whose append has failed is in the stream. Fails if it never will be.
    async fn has_arrived(&self, message: &Bytes) -> Result<bool> {
        match self.stream.get(self.next).await {
            Ok(Some(found)) if found == *message => Ok(true),
            Ok(Some(_)) => Err(Error::Fenced),
            Ok(None) => match bounds_reaching(&self.stream, self.last()).await {
                Ok(bounds) if bounds.start > self.next => Err(Error::Fenced),
                Err(error @ Error::Damaged(_)) => Err(error),
                _ => Ok(false),
            },
            Err(_) => Ok(false),
        }
    }
}

/// Returns the sequences that exist. Fails if they end before `reached`, which was acknowledged.
pub(crate) async fn bounds_reaching(stream: &impl Stream, reached: u64) -> Result<Range<u64>> {
    let began = Instant::now();
    loop {
        let bounds = stream.bounds().await?;
        match bounds.end - 1 {
            last if last >= reached => return Ok(bounds),
            _ if began.elapsed() < CONFIRM_LOSS_FOR => time::sleep(RETRY_DELAY).await,
            last => {
                return Err(Error::Damaged(format!(
                    "it ends at {last} but had reached {reached}"
                )));
            }
        }
    }
}

/// Calls `each` with every whole batch and its first sequence. `spilled` are the spills just before
/// `range`, of which one at a time is in memory.
pub(super) async fn read_batches(
    stream: &impl Stream,
    spilled: Vec<Range<u64>>,
    range: Range<u64>,
    mut each: impl FnMut(u64, &[u8]) -> Result<()>,
) -> Result<()> {
    let sequences = spilled.first().unwrap_or(&range).start..range.end;
    let (mut loaded, mut reader) = (Vec::new().into_iter(), Reader::new(stream, range.clone()));
    let (mut batch, mut start, mut epoch) = (Vec::new(), None, 0);
    for sequence in sequences {
        if let Some(spill) = spilled.iter().find(|it| it.start == sequence) {
            loaded = stream.spills().read(spill).await?.into_iter();
        }
        let message = match loaded.next().filter(|_| sequence < range.start) {
            Some(message) => message,
            None => reader.next().await?,
        };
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
    Ok(())
}

/// Returns the smaller form of a batch, and its format. NATS copies every byte several times on each of
/// three servers, which costs far more than this.
fn compress(batch: &[u8]) -> (u8, Cow<'_, [u8]>) {
    (batch.len() >= COMPRESSED_BYTES_MIN)
        .then(|| lz4_flex::block::compress_prepend_size(batch))
        .filter(|it| it.len() < batch.len())
        .map_or((PLAIN, batch.into()), |it| (LZ4, it.into()))
}

fn decompress(format: u8, stored: &[u8]) -> Option<Cow<'_, [u8]>> {
    match format {
        LZ4 => lz4_flex::block::decompress_size_prepended(stored)
            .ok()
            .map(Cow::Owned),
        _ => Some(stored.into()),
    }
}
