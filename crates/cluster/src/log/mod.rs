//! The replicated log of a logical shard: every change to its files and tables, in order.

mod jetstream;
mod journal;
mod leader;
mod reader;
mod record;
mod replay;
#[cfg(test)]
pub(crate) mod simulated;
mod spills;
mod stream;
#[cfg(test)]
mod tests;
mod trimmer;

use tokio::sync::watch;

pub(crate) use self::jetstream::JetStream;
use self::journal::Journal;
pub(crate) use self::journal::bounds_reaching;
pub(crate) use self::record::{Manifest, Part, Record};
use self::replay::Replay;
pub(crate) use self::replay::export;
pub(crate) use self::spills::Spills;
pub(crate) use self::stream::Stream;
use crate::error::{Error, Result};

/// A snapshot is written only after this many times its size, to bound its share of the stream.
const BYTES_PER_SNAPSHOT_BYTE: usize = 2;

/// One owner's end of a log.
#[derive(Debug)]
pub(crate) struct Log<S> {
    journal: Journal<S>,
    /// The sum of the acknowledged records.
    manifest: watch::Sender<Manifest>,
    /// The bytes to append before the next snapshot may be written.
    bytes_until_snapshot: usize,
    /// Whether a segment was removed since the last trim.
    can_trim: bool,
}

impl<S: Stream> Log<S> {
    /// Fences all lower epochs, and then passes every record to `each`. If the log has spills, that
    /// starts again from an earlier record.
    pub(crate) async fn open(
        stream: S,
        epoch: u64,
        reached: u64,
        mut each: impl FnMut(&Record) -> Result<()>,
    ) -> Result<Log<S>> {
        let journal = Journal::fence(stream, epoch, reached).await?;
        let stream = journal.stream();
        let range = stream.bounds().await?.start..journal.last() + 1;
        // This owner's fence is removed only after a later one's.
        if range.is_empty() {
            return Err(Error::Fenced);
        }
        let mut replay = Replay::run(stream, Vec::new(), range.clone(), &mut each).await?;
        // Spills are rare, and other takeovers must not wait for the object store.
        if replay.check().is_err() {
            let spilled = stream.spills().before(range.start).await?;
            if !spilled.is_empty() {
                replay = Replay::run(stream, spilled, range.clone(), each).await?;
            }
        }
        // A later owner's trim rests on a snapshot that this replay has not reached.
        if replay.check().is_err() && stream.bounds().await?.end > range.end {
            return Err(Error::Fenced);
        }
        replay.check()?;
        Ok(Log {
            journal,
            can_trim: replay.can_trim(),
            manifest: watch::Sender::new(replay.manifest),
            bytes_until_snapshot: 0,
        })
    }

    pub(crate) fn manifest(&self) -> watch::Receiver<Manifest> {
        self.manifest.subscribe()
    }

    /// Returns the sequence of the last acknowledged message.
    pub(crate) fn last(&self) -> u64 {
        self.journal.last()
    }

    /// Appends all of the records or none. After an error, or if the future is dropped, the log must
    /// not be used again.
    pub(crate) async fn append(&mut self, records: &[Record]) -> Result<()> {
        let (sequence, batch) = (self.last() + 1, encode(records));
        self.journal.append(&batch).await?;
        self.bytes_until_snapshot = self.bytes_until_snapshot.saturating_sub(batch.len());
        self.manifest.send_modify(|manifest| {
            for record in records {
                let segments = manifest.segments.len();
                manifest.apply(record, sequence);
                self.can_trim |= manifest.segments.len() < segments;
            }
        });
        Ok(())
    }

    /// Removes the messages that only removed segments need, if that is due. Fails like an append.
    pub(crate) async fn trim(&mut self) -> Result<()> {
        match self.can_trim && self.bytes_until_snapshot == 0 {
            true => self.trim_now().await,
            false => Ok(()),
        }
    }

    pub(crate) fn can_trim(&self) -> bool {
        self.can_trim
    }

    /// Trims even if the last snapshot is recent.
    pub(crate) async fn trim_now(&mut self) -> Result<()> {
        let manifest = Box::new(self.manifest.borrow().clone());
        let keep_from = manifest.oldest_write().unwrap_or(self.last() + 1);
        let batch = encode(&[Record::Snapshot(manifest)]);
        self.journal.append(&batch).await?;
        self.journal.stream().trim(keep_from);
        self.can_trim = false;
        self.bytes_until_snapshot = BYTES_PER_SNAPSHOT_BYTE * batch.len();
        Ok(())
    }
}

pub(crate) fn encode(records: &[Record]) -> Vec<u8> {
    postcard::to_vec(records).expect("records have known lengths")
}
