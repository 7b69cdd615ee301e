//! Reads the directories of packs, and the index pages that cursors point into.

use crate::format::pack::{Region, Summary, decode_directory, decode_trailer};
use crate::page::PAGE_BYTES;
use crate::recovery::scan::{ReadAt, Window};
use crate::recovery::{RecoverError, SegmentInfo};

/// Returns the checksum and contents of a pack's directory, and whether the pack was made in place.
pub(super) fn read_directory(
    read: &mut ReadAt<'_>,
    info: SegmentInfo,
) -> Result<(u32, Vec<Summary>, bool), RecoverError> {
    let last_page = info.bytes.saturating_sub(PAGE_BYTES as u64);
    let mut window = Window::new(read, info);
    let (region, is_in_place) = decode_trailer(window.get_exact(last_page..info.bytes)?)
        .filter(|(region, _)| region.end() <= info.bytes)
        .ok_or_else(|| damaged(info, last_page, "its trailer is corrupt"))?;
    let range = region.aligned();
    let summaries = (region.verified(window.get_exact(range.clone())?, range.start))
        .and_then(|bytes| decode_directory(bytes, region.offset))
        .ok_or_else(|| damaged(info, region.offset.into(), "its directory is corrupt"))?;
    Ok((region.crc, summaries, is_in_place))
}

/// Returns an index page, or `None` if it is damaged.
pub(super) fn read_page(
    read: &mut ReadAt<'_>,
    info: SegmentInfo,
    region: Region,
) -> Result<Option<Vec<u8>>, RecoverError> {
    let (mut window, range) = (Window::new(read, info), region.aligned());
    let bytes = window.get_exact(range.clone())?;
    Ok(region.verified(bytes, range.start).map(<[u8]>::to_vec))
}

pub(super) fn damaged(info: SegmentInfo, offset: u64, why: &str) -> RecoverError {
    RecoverError::Damaged {
        segment: info.id,
        offset,
        ledgers: Vec::new(),
        why: why.into(),
    }
}
