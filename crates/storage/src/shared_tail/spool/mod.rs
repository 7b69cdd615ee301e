//! Spools: small prewritten files, to which a thread writes the entries that it would otherwise wait for.
//!
//! The thread takes a spool, copies the entries from the watermark on into a *frame*, writes that, and advances the
//! watermark ([`Spooler`]). Each frame begins at a watermark, so frames may overlap and complete in any order. The log
//! takes the entries from their blocks later, which is called *folding* them. Only the replay after a crash reads a spool.
//!
//! A spool belongs to one thread from its choice of an offset until its write has returned, so a write that is
//! delayed for any time overwrites nothing. It is filled in halves. Leaving a half requests a fold, and the half is
//! used again only when that fold is as durable as the frames.

mod folds;
mod spooler;

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};

use pelton_rings::{CachePadded, Rounds, Shelf};

use crate::entry::Durability;
use crate::format::spool::{FRAME_ALIGN, SPOOL_BYTES};
use crate::page::{PAGE_BYTES, PageBuf};

pub(crate) use folds::Folds;
pub use spooler::{Frame, Spooler};

/// The most spools of `Written` topics. That many threads can be preempted in their writes before the others need
/// the shard.
const WRITTEN_SPOOLS: usize = 4;

/// Beyond this size, a write takes longer than waking the shard for it.
const FRAME_BYTES_MAX: usize = 64 << 10;

const HALF_BYTES: usize = SPOOL_BYTES / 2;

/// A file of [`SPOOL_BYTES`] whose blocks are allocated and written.
pub trait SpoolFile: Debug + Send {
    /// Writes all of `frame`, as durably as the topics of this spool promise. If they are `Synced`, it consists of
    /// whole pages. Returns the nanoseconds that this took, or `None` after a failure, which it has to report itself.
    fn write(&mut self, offset: u64, frame: &[u8]) -> Option<u64>;
}

/// Creates the spools of a log.
pub trait SpoolSource: Debug + Send {
    /// Begins to create a new file, without blocking. It has to stay until the log is closed cleanly, or until the
    /// next log has [replayed](crate::StoredTails::load_spools) it.
    fn create(&mut self, order: SpoolOrder);
}

/// A request for a spool. If it is dropped instead of fulfilled, the log asks again later.
#[derive(Debug)]
pub struct SpoolOrder(Arc<Spools>);

impl SpoolOrder {
    /// Returns the durability of its topics.
    #[must_use]
    pub fn durability(&self) -> Durability {
        self.0.durability
    }

    /// Returns a number that no other spool of this log and durability has.
    #[must_use]
    pub fn index(&self) -> usize {
        self.0.made.load(Ordering::Relaxed)
    }

    /// Lets the log's senders use a file, whose name must be synced.
    pub fn fulfil(self, file: Box<dyn SpoolFile>) {
        let index = self.0.made.fetch_add(1, Ordering::Relaxed);
        self.0.put_back(Box::new(Spool {
            file,
            buffer: PageBuf::new(FRAME_BYTES_MAX),
            index,
            half: 0,
            used_bytes: 0,
            other_half_round: 0,
        }));
    }
}

impl Drop for SpoolOrder {
    fn drop(&mut self) {
        self.0.is_short.store(false, Ordering::Relaxed);
        self.0.is_ordered.store(false, Ordering::Release);
    }
}

/// The spools of one log for one durability.
#[derive(Debug)]
pub(crate) struct Spools {
    durability: Durability,
    /// `Synced` topics have a single spool. Entries that meet are better off sharing a sync of the log.
    shelves: Box<[CachePadded<Shelf<Box<Spool>>>]>,
    /// The spools that have been created. Those whose writes have failed are not replaced.
    made: AtomicUsize,
    /// Whether a thread has found no spool, and whether another is being created.
    is_short: AtomicBool,
    is_ordered: AtomicBool,
    folds: Rounds,
    /// Whether the log is syncing entries that somebody waits for. The next ones then join its next commit.
    is_log_syncing: AtomicBool,
    is_closed: AtomicBool,
}

// A thread that panics while it has a spool drops that.
impl UnwindSafe for Spools {}
impl RefUnwindSafe for Spools {}

impl Spools {
    fn new(durability: Durability) -> Spools {
        let count = match durability {
            Durability::Synced => 1,
            _ => WRITTEN_SPOOLS,
        };
        Spools {
            durability,
            shelves: (0..count).map(|_| CachePadded::default()).collect(),
            made: AtomicUsize::new(0),
            is_short: AtomicBool::new(false),
            is_ordered: AtomicBool::new(false),
            folds: Rounds::default(),
            is_log_syncing: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Returns the multiple of which the offsets and lengths of its writes are. A synced frame has its pages to
    /// itself, so that a torn write cannot damage one whose entries have receipts.
    fn unit_bytes(&self) -> usize {
        match self.durability {
            Durability::Synced => PAGE_BYTES,
            _ => FRAME_ALIGN,
        }
    }

    /// Takes the free spools one after another.
    #[inline]
    fn take_each(&self) -> impl Iterator<Item = Box<Spool>> {
        self.shelves.iter().filter_map(|it| it.take())
    }

    #[inline]
    fn put_back(&self, spool: Box<Spool>) {
        self.shelves[spool.index].put(0, spool);
        // Either this sees the flag, or `close` finds the spool.
        fence(Ordering::SeqCst);
        if self.is_closed.load(Ordering::Relaxed) {
            self.take_each().for_each(drop);
        }
    }

    /// Closes the files, which handles that outlive the log would keep open.
    fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.take_each().for_each(drop);
    }
}

#[derive(Debug)]
struct Spool {
    file: Box<dyn SpoolFile>,
    /// The frame that its owner is writing.
    buffer: PageBuf,
    /// Its place among the shelves.
    index: usize,
    /// The half that is being filled, and how much of it is.
    half: usize,
    used_bytes: usize,
    /// The fold after which the other half is free.
    other_half_round: u64,
}

impl Spool {
    /// Returns the offset for a frame of `bytes`, and whether that has requested a fold. Returns `None` if both halves
    /// are in use.
    #[inline]
    fn allocate(&mut self, bytes: usize, folds: &Rounds) -> Option<(usize, bool)> {
        let is_full = self.used_bytes + bytes > HALF_BYTES;
        if is_full {
            if !folds.is_done(self.other_half_round) {
                return None;
            }
            (self.half, self.used_bytes) = (1 - self.half, 0);
            self.other_half_round = folds.request();
        }
        let offset = self.half * HALF_BYTES + self.used_bytes;
        self.used_bytes += bytes;
        Some((offset, is_full))
    }
}
