//! Lets the small batches of `Written` topics share a page.
//!
//! Such a batch is written at once, and a block takes whole pages. With a block for each batch, a
//! steady stream of small entries would send mostly padding to the disk. So a batch that fits
//! *extends* the last block, whose page is then written again. That is allowed only until a sync of
//! the block starts, because a power cut during a later write could destroy what has been synced.
//!
//! Of the bytes in use, an extension changes only the header. If its write is cut short, recovery
//! takes the previous header from [its copy](crate::format::HEADER_COPY_AT) at the end of the page.

use crate::format::builder::BlockBuilder;
use crate::format::{BLOCK_HEADER_BYTES, BlockHeader, HEADER_COPY_AT};
use crate::write::batch::Batch;

/// A copy of the last block of the chain, if batches may extend it.
#[derive(Debug, Default)]
pub(super) struct LastBlock {
    is_enabled: bool,
    is_suspended: bool,
    header: Option<BlockHeader>,
    bytes: Vec<u8>,
}

impl LastBlock {
    pub(super) fn enable(&mut self) {
        self.is_enabled = true;
    }

    /// While suspended, every write leaves the earlier blocks as they are.
    pub(super) fn suspend(&mut self, is_suspended: bool) {
        self.is_suspended = is_suspended;
        self.close();
    }

    /// Makes the next batch start a new block.
    pub(super) fn close(&mut self) {
        self.header = None;
    }

    /// Keeps a block that has just been encoded, if it leaves room in its page.
    ///
    /// A block without sections is not kept. The copy of its header would be a whole block, which
    /// recovery could find in a page whose start never reached the disk.
    pub(super) fn keep(&mut self, header: BlockHeader, block: &mut [u8]) {
        let used = header.used as usize;
        if self.is_enabled && !self.is_suspended && used <= HEADER_COPY_AT && header.sections > 0 {
            block.copy_within(..BLOCK_HEADER_BYTES, HEADER_COPY_AT);
            block[..used].clone_into(&mut self.bytes);
            self.header = Some(header);
        }
    }

    /// Starts the block of `batch` in `buffer`. If that continues the last block, it also returns
    /// the header that this had so far.
    pub(super) fn begin<'a>(
        &mut self,
        batch: &Batch,
        needs_sync: bool,
        buffer: &'a mut [u8],
    ) -> (BlockBuilder<'a>, Option<BlockHeader>) {
        let mut out = BlockBuilder::new(buffer);
        // Recovery applies some records before all entries of their block. Those need a sync, so
        // they never follow the entries of an earlier batch in the same block.
        let extended = self.header.take().filter(|_| {
            !needs_sync
                && self.bytes.len() + batch.encoded_bytes() - BLOCK_HEADER_BYTES <= HEADER_COPY_AT
        });
        if let Some(header) = extended {
            out.put_sections(&self.bytes[BLOCK_HEADER_BYTES..], header.sections);
        }
        (out, extended)
    }
}
