//! The blocks of the mapped tail file that no topic has.

use std::sync::Arc;

use pelton_rings::{LentMemory, lent_words};

use crate::cache::buffer::EntryBuf;
use crate::cache::pool::{class_bytes, class_for};
use crate::cache::record::{Origin, SharedBlock, label_of};
use crate::format::tail::{BLOCKS, HEADER_WORDS, Owner, block_capacities};

#[derive(Debug, Default)]
pub(crate) struct MappedBlocks {
    /// In the order of [`BLOCKS`], each with the latest last. Handles and deliveries may still hold
    /// some of them.
    released: [Vec<Arc<EntryBuf>>; BLOCKS.len()],
    last_serial: u64,
}

/// Returns where in [`BLOCKS`] a size class is, if the file has such blocks.
pub(crate) fn index_of(class: u8) -> Option<usize> {
    BLOCKS
        .iter()
        .position(|&(bytes, _)| bytes == class_bytes(class))
}

fn unshared_block(buf: &mut Arc<EntryBuf>) -> Option<&mut SharedBlock> {
    Arc::get_mut(buf)?.unshared_block()
}

impl MappedBlocks {
    /// See [`crate::Log::map_tails`].
    pub(crate) fn new(mut take_words: impl FnMut(usize) -> LentMemory) -> MappedBlocks {
        drop(take_words(HEADER_WORDS));
        let mut blocks = MappedBlocks::default();
        for bytes in block_capacities() {
            let index = index_of(class_for(bytes)).expect("it is a size class");
            let block =
                SharedBlock::within(bytes, take_words(lent_words(bytes)), Origin::default());
            blocks.released[index].push(Arc::new(EntryBuf::of_block(block)));
        }
        blocks
    }

    /// Returns an empty block for `owner`, unless all of that class are in use.
    pub(crate) fn take(
        &mut self,
        class: u8,
        origin: Origin,
        owner: Owner,
    ) -> Option<Arc<EntryBuf>> {
        let released = &mut self.released[index_of(class)?];
        // The latest is the most likely to be cached, and to be dirty, so that a store does not fault.
        let free = (released.iter_mut()).rposition(|it| unshared_block(it).is_some())?;
        let mut buf = released.remove(free);
        let (block, ledger) = (unshared_block(&mut buf)?, origin.zero.ledger);
        block.reset(origin);
        self.last_serial += 1;
        label_of(block)?.assign(self.last_serial, owner, ledger);
        Some(buf)
    }

    /// Returns whether less than a quarter of the blocks of some size are free.
    pub(crate) fn is_short(&self) -> bool {
        (self.released.iter().zip(BLOCKS)).any(|(free, (_, count))| free.len() < count / 4)
    }

    /// Returns whether a topic may keep a block of `class` whose entries are in the log. Only the large blocks
    /// of a stream are worth that, and a topic that stays idle afterwards must leave enough for the others.
    /// So up to a third of them are kept, which lets a consumer that is a little behind still get a lease.
    pub(crate) fn can_spare(&self, class: u8) -> bool {
        let large = BLOCKS.len() - 1;
        index_of(class) == Some(large) && self.released[large].len() > BLOCKS[large].1 / 3 * 2
    }

    /// Takes back a block whose entries are in the log, or are no longer wanted.
    #[inline(never)]
    pub(crate) fn put(&mut self, buf: Arc<EntryBuf>, class: u8) {
        label_of(buf.shared_block()).expect("it is mapped").free();
        self.released[index_of(class).expect("it is mapped")].push(buf);
    }
}
