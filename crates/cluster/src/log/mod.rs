//! The replicated log of a logical shard: every change to its files and tables, in order.

mod jetstream;
mod journal;
mod leader;
mod record;
#[cfg(test)]
pub(crate) mod simulated;
#[cfg(test)]
mod tests;

use tokio::sync::watch;

pub(crate) use self::jetstream::JetStream;
use self::journal::Journal;
pub(crate) use self::journal::{FORMAT, Stream};
pub(crate) use self::record::{Manifest, Part, Record};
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
    /// Fences all lower epochs, and then passes every record to `each`.
    pub(crate) async fn open(
        stream: S,
        epoch: u64,
        reached: u64,
        mut each: impl FnMut(&Record) -> Result<()>,
    ) -> Result<Log<S>> {
        let journal = Journal::fence(stream, epoch, reached).await?;
        let (mut manifest, mut has_snapshot) = (Manifest::default(), false);
        let replay = journal.replay(|sequence, batch| {
            let records: Vec<Record> = postcard::from_bytes(batch)
                .map_err(|error| Error::Damaged(format!("batch {sequence}: {error}")))?;
            for record in &records {
                has_snapshot |= matches!(record, Record::Snapshot(_));
                manifest.apply(record, sequence);
                each(record)?;
            }
            Ok(())
        });
        let first = replay.await?;
        let oldest = manifest.oldest_write().unwrap_or(first);
        if first > 1 && (!has_snapshot || oldest < first) {
            // A later owner's trim rests on a snapshot that this replay has not reached.
            if journal.stream().bounds().await?.end > journal.last() + 1 {
                return Err(Error::Fenced);
            }
            return Err(Error::Damaged(format!(
                "its messages before {first} were removed"
            )));
        }
        Ok(Log {
            journal,
            manifest: watch::Sender::new(manifest),
            bytes_until_snapshot: 0,
            can_trim: false,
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
        if !self.can_trim || self.bytes_until_snapshot > 0 {
            return Ok(());
        }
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

fn encode(records: &[Record]) -> Vec<u8> {
    postcard::to_stdvec(records).expect("records have known lengths")
}
