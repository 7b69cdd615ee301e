//! Reads a range of a stream, as far ahead as the link allows.
//!
//! A replay asks for up to 32 MiB at once, at most half of the shard's memory, and for less after a
//! slow or failed answer. The slowest link that is tested has 12 Mbit/s.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use tokio::time::{self, Instant};

use super::stream::Stream;
use crate::error::{Error, Result};
use crate::jetstream::nats::RETRY_DELAY;

/// An answer that takes this long has waited in a queue, which must not grow until requests time out.
const SLOW: Duration = Duration::from_secs(2);

/// The attempts at one message.
const ATTEMPTS: u32 = 5;

const SPILL_BYTES: usize = 4 << 20;

type Answer = (Result<Option<Bytes>>, Duration);

pub(super) struct Reader<'a, S> {
    stream: &'a S,
    unread: Range<u64>,
    requests: FuturesOrdered<BoxFuture<'a, Answer>>,
    /// The limit of `requests`.
    window: usize,
}

impl<'a, S: Stream> Reader<'a, S> {
    pub(super) fn new(stream: &'a S, unread: Range<u64>) -> Self {
        Reader {
            stream,
            unread,
            requests: FuturesOrdered::new(),
            window: stream.read_ahead(),
        }
    }

    /// Returns the next message. Fails if a trim has overtaken the reader.
    pub(super) async fn next(&mut self) -> Result<Bytes> {
        let mut attempts = 1;
        loop {
            let (stream, began) = (self.stream, Instant::now());
            for sequence in self
                .unread
                .clone()
                .take(self.window)
                .skip(self.requests.len())
            {
                let get = async move { (stream.get(sequence).await, began.elapsed()) };
                self.requests.push_back(Box::pin(get));
            }
            match self.requests.next().await {
                Some((Ok(Some(message)), took)) => {
                    let window = if took < SLOW {
                        self.window + 1
                    } else {
                        self.window / 2
                    };
                    self.window = window.clamp(1, stream.read_ahead());
                    self.unread.start += 1;
                    return Ok(message);
                }
                Some((Err(error), _)) if attempts == ATTEMPTS => return Err(error),
                Some((Err(_), _)) => {
                    (self.requests, self.window) = (FuturesOrdered::new(), 1);
                    attempts += 1;
                    time::sleep(RETRY_DELAY).await;
                }
                Some((Ok(None), _)) | None => {
                    let cause = format!("message {} is unavailable", self.unread.start);
                    return Err(Error::nats("read the log", cause));
                }
            }
        }
    }
}

/// Copies all messages but the last, which a fence must read. Returns the sequence before which the
/// stream can then be purged.
pub(super) async fn copy_to_spills(stream: &impl Stream) -> Result<Option<u64>> {
    let bounds = stream.bounds().await?;
    let range = bounds.start..bounds.end - 1;
    let (mut reader, mut end) = (Reader::new(stream, range.clone()), range.start);
    while end < range.end {
        let (first, mut messages, mut bytes) = (end, Vec::new(), 0);
        while end < range.end && bytes < SPILL_BYTES {
            let message = reader.next().await?;
            (end, bytes) = (end + 1, bytes + message.len());
            messages.push(message);
        }
        stream.spills().write(first..end, messages).await?;
    }
    Ok((!range.is_empty()).then_some(end))
}
