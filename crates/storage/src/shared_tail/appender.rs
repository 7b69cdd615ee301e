//! A producer's access to a shared tail.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use pelton_rings::{BlockWriter, Filled, Mark, OVERDUE};

use super::guests::{Place, Role};
use super::{SHARD, SHARED_BODY_BYTES_MAX, SharedTail};
use crate::cache::buffer::EntryBuf;
use crate::cache::record::{PlainEntry, RECORD_OVERHEAD_MAX, label_of, set_first};
use crate::entry::IdHash;
use crate::position::Position;

/// The bit of [`Appender::sleepers`] that makes a [guest](super::guests) shelve its place after an append. An
/// append checks those bits anyway, so other appenders pay nothing for this.
const SHELVE: u64 = SHARD << 1;
/// The bit that asks the shard for more blocks. Unlike [`SHARD`], it is no duty to get an entry written.
const REFILL: u64 = SHARD << 2;
/// The bit that makes [`Appender::wake`] leave the others as they are.
const HOLD: u64 = SHARD << 3;

/// Appends to a [`SharedTail`] from one thread. No call blocks.
#[derive(Debug)]
pub struct Appender {
    tail: Arc<SharedTail>,
    place: Option<Place>,
    /// The bits of the readers that [`Appender::wake`] has to wake. A reader that slept on the cell
    /// which became a seal is woken only after the entry is in the next block, so that it finds
    /// something to take. It can also have [`SHELVE`], [`REFILL`] and [`HOLD`].
    sleepers: u64,
    role: Role,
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
            role: Role::default(),
        }
    }

    /// Returns the tail.
    #[inline(always)]
    #[must_use]
    pub fn tail(&self) -> &Arc<SharedTail> {
        &self.tail
    }

    /// Appends an entry whose body `fill` writes, possibly more than once. Returns `None` if the tail
    /// is closed, has no block or no credit for it, or its id may be a duplicate. [`Appender::wake`] must follow in either case.
    #[inline(always)]
    pub fn append(&mut self, entry: &PlainEntry, fill: impl Fn(&mut [u8])) -> Option<Position> {
        loop {
            let seal = match &mut self.place {
                // The block decides what it takes: its size limits the body, and it carries the
                // credit of the opening that it belongs to.
                Some(place)
                    if entry.bytes <= place.body_bytes_max as usize
                        && let Some(entry) =
                            entry.within(&place.credit, place.writer.block().header()) =>
                {
                    // Before the append, because filling the cell publishes the summary too.
                    place.summarize(&entry);
                    let mark = match entry.id {
                        Some(id) => place.try_mark(id, &self.tail.id_marks)?,
                        None => Mark::default(),
                    };
                    let appended = place.writer.append(
                        entry.shape(),
                        #[inline(always)]
                        |head, body| {
                            // Stores complete in order, and those of the head wait for the clock.
                            fill(body);
                            entry.write_head(head, mark);
                        },
                    );
                    match appended {
                        Ok(Filled { index, sleepers }) => {
                            if sleepers != 0 {
                                self.sleepers |= self.tail.to_wake(&place.buffer, index, sleepers);
                            }
                            return Some(place.writer.block().header().position(index));
                        }
                        // The block is full, or the shard has closed the tail.
                        Err(seal) => {
                            // The shard may store the same id while the tail is closed, so the next attempt
                            // needs a new mark.
                            if let Some((id, marks)) = entry.id.zip(place.marks.as_ref()) {
                                marks.release(id.0, mark);
                            }
                            Some(seal)
                        }
                    }
                }
                // There is no block yet, or this one does not take the entry. A later one may, if
                // the blocks have grown or the tail has opened again with other credit.
                _ => None,
            };
            if !self.advance(seal) {
                return None;
            }
        }
    }

    /// Starts loading what the append of an entry with this id has to check.
    #[inline(always)]
    pub fn prefetch_mark(&self, id: IdHash) {
        if let Some(marks) = self.place.as_ref().and_then(|it| it.marks.as_ref()) {
            marks.prefetch(id.0);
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
        if self.sleepers & HOLD != 0 {
            return false;
        }
        let sleepers = std::mem::take(&mut self.sleepers);
        self.tail.wake(sleepers & (SHARD - 1));
        if let Some(place) = self.place.take_if(|_| sleepers & SHELVE != 0) {
            self.role.shelve(place, &self.tail.guests);
            // The log may have looked at the shelves for the last time during the append.
            if !self.tail.is_open() {
                self.leave();
            }
        }
        sleepers & (SHARD | REFILL) != 0
    }

    /// Sets whether [`Appender::wake`] does nothing. A sender that will write its entry holds the wake-ups of its append
    /// until it has done so, and must call `wake` afterwards.
    #[inline]
    pub fn hold_wake(&mut self, holds: bool) {
        self.sleepers = self.sleepers & !HOLD | if holds { HOLD } else { 0 };
    }

    /// Follows an attempt to undertake the entries up to `last`. Returns whether the shard has to be notified.
    ///
    /// An appender that clears the shard's wake-up bit in a cell must wake the shard or write the entry itself. If it
    /// will write, it sets the bit in the next cell. So a sender that is stuck in its write delays no later entry.
    #[inline]
    #[must_use]
    pub(super) fn after_undertaking(&mut self, last: u64, is_undertaken: bool) -> bool {
        let has_duty = self.sleepers & SHARD != 0;
        self.sleepers &= !SHARD;
        let pass_on = |buffer: &EntryBuf| {
            let block = buffer.shared_block();
            block.pass_over((last - block.header().position(0).entry) as u32, SHARD)
        };
        has_duty && !(is_undertaken && self.block().is_some_and(pass_on))
    }

    /// Returns the block of its last append, unless it has let go of that.
    #[inline]
    pub(crate) fn block(&self) -> Option<&EntryBuf> {
        self.place.as_ref().map(|it| &*it.buffer)
    }

    /// Returns whether an append has failed since the last call because the spare blocks had run out.
    pub fn take_lacks_block(&mut self) -> bool {
        std::mem::take(&mut self.role.lacks_block)
    }

    /// Lets go of the block, so that the log can reuse it.
    pub fn leave(&mut self) {
        self.place = None;
        self.role.leave(&self.tail.guests);
    }

    /// Enters a later block, after an append has failed. `seal` is the end of the present block, if
    /// the append has run into that. Returns `false` if there is no later block, and the entry has
    /// to go through the producer's ring.
    ///
    /// There are two ways forward. Each block links to a spare, which lets producers move on while
    /// the shard sleeps. And `SharedTail::current` is the last block that the shard knows to be in
    /// use, which lets a new or idle producer catch up: the block that it holds may be long gone
    /// from the log, and its link cut.
    #[cold]
    #[inline(never)]
    fn advance(&mut self, seal: Option<Filled>) -> bool {
        match (&self.place, seal) {
            (Some(place), Some(Filled { sleepers, .. })) if sleepers & OVERDUE != 0 => {
                self.sleepers |= sleepers & !OVERDUE | place.writer.block().take_overdue(sleepers);
            }
            (Some(_), _) => self.sleepers |= seal.map_or(0, |seal| seal.sleepers),
            (None, _) => {
                self.place = self.role.unshelve();
                if self.place.is_some() {
                    self.sleepers |= SHELVE;
                    return true;
                }
            }
        }
        self.role.has_streamed |= seal.is_some();
        let left = self.place.as_ref().map(|it| it.writer.block().header());
        // Read the link before `current`. The log cuts a link only after it has moved `current` on,
        // so if the link is gone, the load below sees that. In the other order we could see the old
        // `current` and then the cut link, and give up although there is a block.
        let linked = seal
            .and(self.place.as_ref())
            .and_then(|it| it.buffer.next());
        let Some(current) = self.tail.current.load() else {
            // The tail is closed. Holding on to the block would keep it from being reused.
            self.leave();
            return false;
        };
        let number = current.shared_block().header().number;
        let next = match (left, seal.zip(linked)) {
            // The first append, or the first since the appender has let go of its block.
            (None, _) => {
                // A producer may be preempted with the sleepers of an earlier block, whose marks this
                // one does not see. The entry has to wake such a reader in any case.
                self.sleepers |= self.tail.unfiltered();
                current
            }
            // The shard is ahead. All blocks before `current` are sealed, so they can be skipped.
            (Some(left), _) if left.number < number => current,
            // The shard has not seen the seal yet, so the spare does not know its first ordinal,
            // from which positions are computed. Every producer that follows the link stores it,
            // and they cannot disagree, since a block has only one seal.
            (Some(left), Some((seal, next))) => {
                let first = left.first.load(Ordering::Relaxed) + u64::from(seal.index);
                set_first(next.shared_block(), first);
                let origin = next.shared_block().header();
                // Some spares are marked, so that the shard is asked for more when about half are
                // used.
                self.sleepers |= if origin.is_refill_due { REFILL } else { 0 };
                next
            }
            // The spares have run out, or the block is open but does not take this entry.
            (Some(_), None) => {
                self.role.lacks_block = seal.is_some();
                return false;
            }
        };
        let (block, origin) = (
            Arc::clone(next.shared_block()),
            next.shared_block().header(),
        );
        let place = self.place.insert(Place {
            credit: origin.credit,
            deadline_ms: u64::MAX,
            numbering: 0,
            has_numbering: false,
            marks: None,
            uses_budget: false,
            writer: match label_of(next.shared_block()) {
                Some(label) => BlockWriter::stamping(block, label.stamper()),
                None => BlockWriter::new(block),
            },
            body_bytes_max: body_bytes_max(next.capacity()) as u32,
            buffer: next,
        });
        self.sleepers = match self.role.try_keep(place, &self.tail.guests) {
            true => self.sleepers & !SHELVE,
            false => self.sleepers | SHELVE,
        };
        true
    }
}

impl Drop for Appender {
    fn drop(&mut self) {
        self.leave();
    }
}
