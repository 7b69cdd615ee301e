//! The memory of a [`Block`](crate::Block): its own allocations, or a part of a mapped file.
//!
//! A block in a file is laid out as follows, in the host's byte order. Each record there follows a
//! *stamp*, so that [`StoredBlock`] can tell it from what an earlier use of the memory has left.
//!
//! ```text
//! label: 8 words | a cell for every 64 bytes of capacity | stamp, record, stamp, record, ...
//! ```

use std::cell::UnsafeCell;
use std::mem::MaybeUninit;
use std::ptr::NonNull;
use std::sync::atomic::AtomicU64;

use crate::cell::{Cell, RECORD, Shape, offset_of};

/// The words of a label, whose meaning is up to the block's owner.
pub const LABEL_WORDS: usize = 8;

/// A block has a cell for every this many bytes.
pub(crate) const BYTES_PER_CELL: usize = 64;

/// The size of a record's stamp.
pub(crate) const STAMP_BYTES: usize = 8;

/// Memory that is lent to a block for as long as that exists.
pub type LentMemory = Box<dyn AsMut<[u64]> + Send + Sync>;

/// Returns the words of [`LentMemory`] that a block with a capacity of `bytes` takes.
#[must_use]
pub const fn lent_words(bytes: usize) -> usize {
    LABEL_WORDS + bytes / BYTES_PER_CELL + bytes / 8
}

/// The cells and the bytes of a block. Both stay valid, and are accessed only through this value,
/// until it is dropped.
pub(crate) struct BlockMemory {
    cells: NonNull<[Cell]>,
    bytes: NonNull<[MaybeUninit<UnsafeCell<u64>>]>,
    /// Without it, `cells` and `bytes` are boxes.
    lender: Option<Box<Lender>>,
}

struct Lender {
    label: Option<NonNull<[AtomicU64; LABEL_WORDS]>>,
    /// A box. It is not touched before it is dropped, because its words are borrowed until then.
    owner: NonNull<dyn AsMut<[u64]> + Send + Sync>,
}

// SAFETY: it owns what its pointers refer to, and all of that can be sent.
unsafe impl Send for BlockMemory {}

impl BlockMemory {
    /// The bytes are not initialised.
    pub(crate) fn allocate(bytes: usize) -> BlockMemory {
        let cells = (0..bytes / BYTES_PER_CELL).map(|_| Cell::default());
        BlockMemory {
            cells: Box::leak(cells.collect()).into(),
            bytes: Box::leak(Box::new_uninit_slice(bytes / 8)).into(),
            lender: None,
        }
    }

    /// # Panics
    /// Unless `memory` has [`lent_words`] words, and its label and cells are zero.
    pub(crate) fn borrow(bytes: usize, memory: LentMemory) -> BlockMemory {
        // A model checker's atomics are not plain words.
        assert!(!cfg!(all(test, loom)) && align_of::<Cell>() <= align_of::<u64>());
        let mut owner = NonNull::from(Box::leak(memory));
        // SAFETY: the box has just been leaked, and this is the only use of it before its drop.
        let words = unsafe { owner.as_mut() }.as_mut();
        assert_eq!(words.len(), lent_words(bytes));
        let (label, rest) = words.split_at_mut(LABEL_WORDS);
        let (cells, bytes) = rest.split_at_mut(bytes / BYTES_PER_CELL);
        // Any other cell could refer to bytes beyond the block.
        assert!(label.iter().chain(&*cells).all(|&word| word == 0));
        let label = Some(NonNull::from(label).cast());
        BlockMemory {
            cells: cast_slice(cells),
            bytes: cast_slice(bytes),
            lender: Some(Box::new(Lender { label, owner })),
        }
    }

    #[inline(always)]
    pub(crate) fn cells(&self) -> &[Cell] {
        // SAFETY: see the type. A cell has the size and the valid values of a word.
        unsafe { self.cells.as_ref() }
    }

    pub(crate) fn cells_mut(&mut self) -> &mut [Cell] {
        // SAFETY: as in `cells`, and the borrow of `self` is exclusive.
        unsafe { self.cells.as_mut() }
    }

    #[inline(always)]
    pub(crate) fn bytes(&self) -> &[MaybeUninit<UnsafeCell<u64>>] {
        // SAFETY: see the type.
        unsafe { self.bytes.as_ref() }
    }

    #[inline]
    pub(crate) fn label(&self) -> Option<&[AtomicU64; LABEL_WORDS]> {
        // SAFETY: it is a part of the same words as the cells.
        (self.lender.as_ref()?.label).map(|it| unsafe { it.as_ref() })
    }

    pub(crate) fn remove_label(&mut self) {
        if let Some(lender) = &mut self.lender {
            lender.label = None;
        }
    }
}

fn cast_slice<T>(words: &mut [u64]) -> NonNull<[T]> {
    let len = words.len();
    NonNull::slice_from_raw_parts(NonNull::from(words).cast(), len)
}

impl Drop for BlockMemory {
    fn drop(&mut self) {
        if let Some(lender) = &self.lender {
            // SAFETY: `borrow` has leaked this box, and the borrow of its words ends here.
            return drop(unsafe { Box::from_raw(lender.owner.as_ptr()) });
        }
        // SAFETY: `allocate` has leaked this box.
        drop(unsafe { Box::from_raw(self.cells.as_ptr()) });
        // SAFETY: and this one.
        drop(unsafe { Box::from_raw(self.bytes.as_ptr()) });
    }
}

/// How the records of one use of a block are checksummed.
#[derive(Clone, Copy, Debug)]
pub struct Stamper {
    /// Computes the checksum of a record's head and body.
    pub checksum: fn(&[u8]) -> u32,
    /// Is mixed into each checksum. It must differ from that of any other use of the memory.
    pub seed: u32,
}

impl Stamper {
    /// Returns the stamp of a record in cell 0. That of another cell has the index in its low bits.
    pub(crate) fn stamp(self, shape: Shape, record: &[u8]) -> u64 {
        shape.to_word(0) ^ u64::from((self.checksum)(record) ^ self.seed) << 16
    }
}

/// A copy of a block's [`LentMemory`] from a little-endian host, as a crash has left it. Its sectors
/// may be of different times, or damaged.
#[derive(Clone, Copy, Debug)]
pub struct StoredBlock<'a> {
    /// The block's label.
    pub label: [u64; LABEL_WORDS],
    cells: &'a [[u8; 8]],
    bytes: &'a [u8],
}

/// An intact record of a [`StoredBlock`].
#[derive(Clone, Copy, Debug)]
pub struct StoredRecord<'a> {
    /// The index of its cell.
    pub index: u64,
    /// Its head.
    pub head: &'a [u8],
    /// Its body.
    pub body: &'a [u8],
    /// The tag of its [`Shape`].
    pub tag: u32,
}

impl<'a> StoredBlock<'a> {
    /// Divides the memory of a block with a capacity of `bytes`. Returns `None` if it is too short.
    #[must_use]
    pub fn new(memory: &'a [u8], bytes: usize) -> Option<StoredBlock<'a>> {
        let words = memory.as_chunks().0.get(..lent_words(bytes))?;
        let (label, rest) = words.split_first_chunk()?;
        let (cells, bytes) = rest.split_at(bytes / BYTES_PER_CELL);
        Some(StoredBlock {
            label: label.map(u64::from_le_bytes),
            cells,
            bytes: bytes.as_flattened(),
        })
    }

    /// Returns the records that `stamper` has stamped for their cells, in order. Any others are left
    /// out, so the indexes can have gaps.
    pub fn records(self, stamper: Stamper) -> impl Iterator<Item = StoredRecord<'a>> {
        (0..).zip(self.cells).filter_map(move |(index, &cell)| {
            let word = Some(u64::from_le_bytes(cell)).filter(|&word| word >= RECORD)?;
            let (shape, start) = (Shape::of(word), offset_of(word).checked_sub(STAMP_BYTES)?);
            let (stamp, rest) = self.bytes.get(start..)?.split_first_chunk()?;
            let record = rest.get(..shape.len())?;
            let (head, body) = record.split_at(shape.head.into());
            let is_intact = u64::from_le_bytes(*stamp) == stamper.stamp(shape, record) | index;
            is_intact.then_some(StoredRecord {
                index,
                head,
                body,
                tag: shape.tag,
            })
        })
    }
}
