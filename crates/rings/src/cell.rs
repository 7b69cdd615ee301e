//! The two words by which threads share a [`Block`](crate::Block): a cell and a revocable cursor.
//!
//! All parties modify the same word, so neither protocol needs a fence.

use crate::sync::{AtomicU64, Ordering};

/// The bit of a cell that holds a record.
pub(crate) const RECORD: u64 = 1 << 63;
/// The value of the cell after a block's last record.
pub(crate) const SEAL: u64 = 1 << 62;

/// The sizes of a record's two parts, and a number that is read without touching them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// The length of the first part, which starts at a multiple of 8.
    pub head: u8,
    /// The length of the part that follows it.
    pub body: u16,
    /// Any number below 2^23.
    pub tag: u32,
}

impl Shape {
    #[inline(always)]
    pub(crate) fn len(self) -> usize {
        usize::from(self.head).wrapping_add(self.body.into())
    }

    /// `offset` must be below [`BLOCK_BYTES_MAX`](crate::BLOCK_BYTES_MAX).
    #[inline(always)]
    pub(crate) fn to_word(self, offset: usize) -> u64 {
        let (head, body, tag) = (self.head, self.body, self.tag);
        RECORD
            | u64::from(tag) << 40
            | u64::from(head) << 32
            | u64::from(body) << 16
            | offset as u64
    }

    #[inline(always)]
    pub(crate) fn of(word: u64) -> Shape {
        Shape {
            head: (word >> 32) as u8,
            body: (word >> 16) as u16,
            tag: ((word & !RECORD) >> 40) as u32,
        }
    }
}

#[inline(always)]
pub(crate) fn offset_of(word: u64) -> usize {
    usize::from(word as u16)
}

/// One place in a block's order. It is empty, with a bit for each reader that sleeps on it, until one
/// compare-exchange makes it a record or the seal.
#[derive(Debug, Default)]
#[repr(transparent)]
pub(crate) struct Cell(AtomicU64);

impl Cell {
    /// Acquire: makes the record's bytes visible.
    #[inline(always)]
    pub(crate) fn load(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    /// Stores a record or the seal in an empty cell, and returns the bits of the readers that were
    /// sleeping on it. Fails with the cell's word if another thread has filled it first.
    ///
    /// Publishing and collecting the sleepers are one atomic operation, so no wake-up can be lost.
    /// Either [`Cell::sleep`] comes first and its bit is returned here, or it comes second, sees
    /// the filled cell, and the reader does not park.
    #[inline(always)]
    pub(crate) fn fill(&self, word: u64) -> Result<u64, u64> {
        // Usually nobody sleeps, so the first attempt expects 0 instead of loading the cell.
        let mut sleepers = 0;
        loop {
            // Release publishes the record's bytes to `Cell::load`. Acquire makes visible what a
            // sleeper wrote before it set its bit, such as its waker.
            match (self.0).compare_exchange(sleepers, word, Ordering::AcqRel, Ordering::Acquire) {
                Ok(_) => return Ok(sleepers),
                // A record or the seal. A filled cell never changes while the block is shared.
                Err(found @ SEAL..) => return Err(found),
                // Still empty, but with other sleepers than expected.
                Err(found) => sleepers = found,
            }
        }
    }

    /// Adds a reader's bits, which must be below [`SEAL`], to an empty cell. Returns `true` if the
    /// cell was still empty: whoever fills it will get the bits, so the reader may park.
    #[inline]
    pub(crate) fn sleep(&self, sleepers: u64) -> bool {
        let mark = |word| (word < SEAL).then_some(word | sleepers);
        let marked = (self.0).try_update(Ordering::AcqRel, Ordering::Acquire, mark);
        marked.is_ok()
    }
}

const REVOKED: u64 = 1 << 63;

/// A position that one reader advances, until its owner revokes that right without waiting.
#[derive(Debug)]
pub struct RevocableCursor(AtomicU64);

impl RevocableCursor {
    /// Creates a cursor at `position`, which must stay below 2^63.
    #[must_use]
    pub fn new(position: u64) -> RevocableCursor {
        RevocableCursor(AtomicU64::new(position))
    }

    /// Moves the cursor from where the reader left it. Returns `false` if it is revoked.
    #[inline(always)]
    #[must_use]
    pub fn advance(&self, from: u64, to: u64) -> bool {
        // Release: an owner that sees the position also sees the records before it.
        let moved = (self.0).compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire);
        moved.is_ok()
    }

    /// Returns the position, which is final once the cursor is revoked.
    #[inline]
    #[must_use]
    pub fn position(&self) -> u64 {
        self.0.load(Ordering::Acquire) & !REVOKED
    }

    /// Makes every later [`RevocableCursor::advance`] fail.
    pub fn revoke(&self) {
        self.0.fetch_or(REVOKED, Ordering::AcqRel);
    }

    /// Returns whether [`RevocableCursor::revoke`] was called.
    #[inline(always)]
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.0.load(Ordering::Acquire) & REVOKED != 0
    }
}
