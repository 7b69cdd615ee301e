//! Asks a file system where a file has blocks, and which of them it shares with other files.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;

use crate::syscall::check;

/// `FIEMAP_EXTENT_SHARED` of `linux/fiemap.h`.
const SHARED: u32 = 0x2000;

/// `struct fiemap` of `linux/fiemap.h`, without its extents.
#[repr(C)]
#[derive(Default)]
struct Query {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    capacity: u32,
    reserved: u32,
}

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Default)]
struct Answer {
    logical: u64,
    physical: u64,
    length: u64,
    reserved: [u64; 2],
    flags: u32,
    more_reserved: [u32; 3],
}

/// Consecutive blocks of a file.
pub(super) struct Extent {
    /// Their offsets in the file. This is never empty.
    pub(super) range: Range<u64>,
    is_shared: bool,
}

/// Returns the first extent in `range`, cut to fit it. Fails on a file system that does not tell.
pub(super) fn first_extent(file: &File, range: &Range<u64>) -> io::Result<Option<Extent>> {
    #[repr(C)]
    struct Map(Query, Answer);
    if range.is_empty() {
        return Ok(None);
    }
    let query = Query {
        start: range.start,
        length: range.end - range.start,
        capacity: 1,
        ..Query::default()
    };
    let mut map = Map(query, Answer::default());
    let request = libc::_IOWR::<Query>(b'f'.into(), 11);
    // SAFETY: the descriptor is open, and FS_IOC_FIEMAP accesses the query and `capacity` extents
    // after it.
    check(unsafe { libc::ioctl(file.as_raw_fd(), request, &raw mut map) })?;
    let Map(query, found) = map;
    let extent = Extent {
        range: found.logical.max(range.start)..range.end.min(found.logical + found.length),
        is_shared: found.flags & SHARED != 0,
    };
    Ok((query.mapped > 0 && !extent.range.is_empty()).then_some(extent))
}

/// Like [`first_extent`], for the first one that is shared.
pub(super) fn first_shared(file: &File, mut range: Range<u64>) -> io::Result<Option<Range<u64>>> {
    while let Some(extent) = first_extent(file, &range)? {
        if extent.is_shared {
            return Ok(Some(extent.range));
        }
        range.start = extent.range.end;
    }
    Ok(None)
}
