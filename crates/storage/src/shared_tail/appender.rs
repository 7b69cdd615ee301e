//! A producer's access to a shared tail.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use pelton_rings::{BlockWriter, Filled};

use super::{SHARD, SHARED_BODY_BYTES_MAX, SharedTail};
use crate::cache::buffer::EntryBuf;
use crate::cache::record::{Credit, Origin, PlainEntry, RECORD_OVERHEAD_MAX, label_of, set_first};
use crate::position::Position;

/// Appends to a [`SharedTail`] from one thread. No call blocks.
#[derive(Debug)]
pub struct Appender {
    tail: Arc<SharedTail>,
    place: Option<Place>,
    /// The readers to wake. One that slept on a seal is woken after the entry that follows it.
    sleepers: u64,
}

#[derive(Debug)]
struct Place {
    // Dropped first, so that a buffer without other holders has no writer either.
    writer: BlockWriter<Origin>,
    buffer: Arc<EntryBuf>,
    // Copies of what each append checks.
    body_bytes_max: usize,
    credit: Credit,
    opening: u64,
    /// The earliest deadline and the last producer with sequence ids that it has added to the block's
    /// summary.
    deadline_ms: u64,
    numbering: Option<u64>,
}

impl Place {
    #[inline(always)]
    fn summarize(&mut self, entry: &PlainEntry) {
        let summary = &self.writer.block().header().summary;
        if entry.deadline_ms != 0 && entry.deadline_ms < self.deadline_ms {
            self.deadline_ms = entry.deadline_ms;
            summary.add_deadline(entry.deadline_ms);
        }
        if entry.ids.is_some() && self.numbering.replace(entry.producer) != Some(entry.producer) {
            summary.add_numbering();
        }
    }
}

/// Returns the largest body that a block of `capacity` takes.
pub(crate) fn body_bytes_max(capacity: usize) -> usize {
    (capacity / 2 - RECORD_OVERHEAD_MAX).min(SHARED_BODY_BYTES_MAX)
}

impl Appender {
    /// Creates an appender, which holds no block before its first append.
    #[must_use]
    pub fn new(tail: Arc<SharedTail>) -> Appender {
        Appender {
            tail,
            place: None,
            sleepers: 0,
        }
    }

    /// Returns the tail.
    #[inline(always)]
    #[must_use]
    pub fn tail(&self) -> &Arc<SharedTail> {
        &self.tail
    }

    /// Appends an entry whose body `fill` writes, possibly more than once. Returns `None` if the tail
    /// is closed, or has no block or no credit for it. [`Appender::wake`] must follow in either case.
    #[inline(always)]
    pub fn append(&mut self, entry: &PlainEntry, fill: impl Fn(&mut [u8])) -> Option<Position> {
        loop {
            let seal = match &mut self.place {
                Some(place)
                    if entry.bytes <= place.body_bytes_max
                        && let Some(entry) = entry.within(&place.credit, place.opening) =>
                {
                    place.summarize(&entry);
                    let appended = place.writer.append(
                        entry.shape(),
                        #[inline(always)]
                        |head, body| {
                            entry.write_head(head);
                            fill(body);
                        },
                    );
                    match appended {
                        Ok(Filled { index, sleepers }) => {
                            if sleepers != 0 {
                                self.sleepers |= self.tail.to_wake(&place.buffer, index, sleepers);
                            }
                            return Some(place.writer.block().header().position(index));
                        }
                        Err(seal) => Some(seal),
                    }
                }
                _ => None,
            };
            if !self.advance(seal) {
                return None;
            }
        }
    }

    /// Wakes the consumers that wait for the appended entries. Returns whether the shard has to be
    /// told of them.
    #[inline(always)]
    #[must_use]
    pub fn wake(&mut self) -> bool {
        self.sleepers != 0 && self.wake_sleepers()
    }

    #[inline(never)]
    fn wake_sleepers(&mut self) -> bool {
        let sleepers = std::mem::take(&mut self.sleepers);
        self.tail.wake(sleepers);
        sleepers & SHARD != 0
    }

    /// Lets go of the block, so that the log can reuse it.
    pub fn leave(&mut self) {
        self.place = None;
    }

    /// Enters a later block. Returns `false` if there is none.
    #[cold]
    #[inline(never)]
    fn advance(&mut self, seal: Option<Filled>) -> bool {
        self.sleepers |= seal.map_or(0, |seal| seal.sleepers);
        let left = self.place.as_ref().map(|it| it.writer.block().header());
        // The link is read first: the log ends it only after it has entered a later block.
        let linked = seal
            .and(self.place.as_ref())
            .and_then(|it| it.buffer.next());
        let Some(current) = self.tail.current.load_full() else {
            self.leave();
            return false;
        };
        let number = current.shared_block().header().number;
        let next = match (left, seal.zip(linked)) {
            (None, _) => current,
            (Some(left), _) if left.number < number => current,
            (Some(left), Some((seal, next))) => {
                let first = left.first.load(Ordering::Relaxed) + u64::from(seal.index);
                set_first(next.shared_block(), first);
                let origin = next.shared_block().header();
                self.sleepers |= if origin.is_refill_due { SHARD } else { 0 };
                next
            }
            (Some(_), None) => return false,
        };
        let (block, origin) = (
            Arc::clone(next.shared_block()),
            next.shared_block().header(),
        );
        self.place = Some(Place {
            credit: origin.credit,
            opening: origin.opening,
            deadline_ms: u64::MAX,
            numbering: None,
            writer: match label_of(next.shared_block()) {
                Some(label) => BlockWriter::stamping(block, label.stamper()),
                None => BlockWriter::new(block),
            },
            body_bytes_max: body_bytes_max(next.capacity()),
            buffer: next,
        });
        true
    }
}
