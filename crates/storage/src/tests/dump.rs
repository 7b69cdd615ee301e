//! Lists the blocks and entries of possibly damaged segments.
use crate::entry::{EntryMeta, TopicKey};
use crate::format::run::Walked;
use crate::format::{BlockHeader, Reader, Section, SegmentHeader};
use crate::page::PAGE_BYTES;
use crate::recovery::scan::{ReadAt, Window, scan_blocks};
use crate::recovery::{RecoverError, SegmentInfo};

/// An item of a dump.
pub(crate) enum DumpItem<'a> {
    /// A block of the chain.
    Block,
    /// An entry of the preceding block.
    Entry {
        topic: TopicKey,
        meta: &'a EntryMeta,
        properties: &'a [u8],
        body: &'a [u8],
    },
    /// An invalid block that ends a segment's chain.
    Bad {
        /// Byte offset of the block.
        offset: u64,
        /// Intact blocks after it.
        orphan_blocks: u32,
    },
}

/// Visits every valid block and its entries in storage order.
pub(crate) fn dump(
    segments: &[SegmentInfo],
    read: &mut ReadAt<'_>,
    show: &mut dyn FnMut(DumpItem<'_>),
) -> Result<(), RecoverError> {
    let mut scans = Vec::new();
    for &info in segments {
        let mut window = Window::new(read, info);
        let header = SegmentHeader::decode(window.get(0, PAGE_BYTES)?)
            .filter(|header| header.segment == info.id.0);
        if let Some(header) = header {
            scans.push((info, scan_blocks(&mut window, &header)?));
        }
    }
    scans.sort_by_key(|(info, scan)| (scan.order(), info.id));
    for (info, scan) in &scans {
        let mut window = Window::new(read, *info);
        let mut page = 1;
        while page < scan.end_page && scan.first.is_some() {
            let offset = u64::from(page) * PAGE_BYTES as u64;
            let Some(block) = BlockHeader::peek(window.get(offset, PAGE_BYTES)?) else {
                break;
            };
            let bytes = window.get(offset, block.pages as usize * PAGE_BYTES)?;
            show(DumpItem::Block);
            for section in block.sections(bytes).flatten() {
                show_entries(&section, show);
            }
            page += block.pages;
        }
        if scan.remains_end.is_some() {
            show(DumpItem::Bad {
                offset: u64::from(scan.end_page) * PAGE_BYTES as u64,
                orphan_blocks: scan.orphans.len() as u32,
            });
        }
    }
    Ok(())
}

fn show_entries(section: &Section<'_>, show: &mut dyn FnMut(DumpItem<'_>)) {
    let topic = Reader::new(section.payload).u64().unwrap_or(0);
    for Walked { stored, entry, .. } in section.entries().into_iter().flatten() {
        let Some(meta) = entry.map(|it| it.meta) else {
            return;
        };
        let (before, body) = stored.split_at(meta.offset as usize);
        show(DumpItem::Entry {
            topic: TopicKey(topic),
            meta: &meta,
            properties: &before[before.len() - meta.properties_bytes as usize..],
            body,
        });
    }
}

/// Returns the place of each entry in the blocks of a file, and that of its full header or its leader's.
pub(crate) fn places(file: &[u8]) -> Vec<(std::ops::Range<usize>, usize)> {
    let (mut places, mut leader) = (Vec::new(), 0);
    for start in (0..file.len()).step_by(PAGE_BYTES) {
        let block = &file[start..];
        let header = BlockHeader::peek(block).filter(|it| it.is_intact(block));
        for section in header.iter().flat_map(|it| it.sections(block)).flatten() {
            let mut at = start + section.at + crate::format::ENTRIES_HEADER_BYTES;
            for walked in section.entries().into_iter().flatten() {
                leader = walked.fields.map_or(at, |_| leader);
                places.push((at..at + walked.stored.len(), leader));
                at += walked.stored.len();
            }
        }
    }
    places
}
