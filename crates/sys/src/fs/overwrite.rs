//! Makes sure that a part of a file can be overwritten on a full disk.
//!
//! A file that was allocated in full can need space again once it has been copied. The copy may
//! have holes, and on btrfs each write to it takes new blocks. On XFS, `cp` shares the blocks
//! between both files, so the next write to either takes a new one.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;

use rustix::fs::FallocateFlags;

use crate::fs::anchored::{Access, AnchoredPath, FileStatus};
use crate::fs::copy::copy_file;
use crate::fs::file::fallocate;
use crate::fs::reserve::is_left_copied_on_write;
use crate::syscall::{check, retry, with_path};

/// The file systems on which a file can be that of an XFS: XFS itself and overlayfs.
const MAY_SHARE: [u32; 2] = [0x5846_5342, 0x794c_7630];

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
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved: [u64; 2],
    flags: u32,
    more_reserved: [u32; 3],
}

/// Gives the file at `path` blocks of its own throughout `range`. Its contents stay as they are.
/// The file may be replaced, so the caller must not have it open.
///
/// # Errors
/// Any I/O error, with the path added.
pub fn own_blocks(path: &AnchoredPath, range: Range<u64>) -> io::Result<()> {
    let own = || {
        if is_left_copied_on_write(path) {
            return replace_by_copy(path);
        }
        let file = path.open_file(Access::ReadWrite)?;
        // The type varies by target, but its low 32 bits do not.
        let may_share = MAY_SHARE.contains(&(rustix::fs::fstatfs(&file)?.f_type as u32));
        if may_share && first_extent(&file, &range).is_ok() {
            own_extents(&file, range)
        } else if FileStatus::of(&file)?.is_sparse {
            fallocate(&file, range.start, range.end - range.start).map(drop)
        } else {
            Ok(())
        }
    };
    own().map_err(|error| with_path("allocate the blocks of", &path.shown(), &error))
}

/// btrfs lets only an empty file give up copy-on-write, and a new one takes the setting of its
/// directory. Only recovery gets here, with one file of a folder at a time.
fn replace_by_copy(path: &AnchoredPath) -> io::Result<()> {
    let draft = path.parent().join(".segment.new");
    let _left_by_a_crash = draft.remove_file();
    let replaced = copy_file(path, &draft, || false).and_then(|_| draft.rename(path));
    replaced.inspect_err(|_| drop(draft.remove_file()))?;
    path.parent().sync_dir()
}

/// On a full XFS, `fallocate` fails even for blocks that the file has, so it gets only the others.
fn own_extents(file: &File, mut range: Range<u64>) -> io::Result<()> {
    while !range.is_empty() {
        let extent = first_extent(file, &range)?;
        let start = (extent.as_ref()).map_or(range.end, |it| it.logical.max(range.start));
        if start > range.start {
            fallocate(file, range.start, start - range.start)?;
        }
        let Some(extent) = extent else { break };
        range.start = range.end.min(extent.logical + extent.length);
        if extent.flags & SHARED != 0 {
            let (mode, bytes) = (FallocateFlags::UNSHARE_RANGE, range.start - start);
            match retry(|| Ok(rustix::fs::fallocate(file, mode, start, bytes)?)) {
                // An overlay can also lie on btrfs, which cannot do that.
                Err(error) if error.kind() == io::ErrorKind::Unsupported => break,
                other => other?,
            }
        }
    }
    Ok(())
}

fn first_extent(file: &File, range: &Range<u64>) -> io::Result<Option<Extent>> {
    #[repr(C)]
    struct Map(Query, Extent);
    let query = Query {
        start: range.start,
        length: range.end - range.start,
        capacity: 1,
        ..Query::default()
    };
    let mut map = Map(query, Extent::default());
    let request = libc::_IOWR::<Query>(b'f'.into(), 11);
    // SAFETY: the descriptor is open, and FS_IOC_FIEMAP accesses the query and `capacity` extents
    // after it.
    check(unsafe { libc::ioctl(file.as_raw_fd(), request, &raw mut map) })?;
    Ok((map.0.mapped > 0).then_some(map.1))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn the_holes_of_a_copy_are_allocated_and_its_contents_stay() {
        let dir = tempfile::tempdir().unwrap();
        let path = AnchoredPath::open(dir.path()).unwrap().join("segment");
        let file = path.open_or_create().unwrap();
        file.set_len(1 << 20).unwrap();
        file.write_all_at(&[7; 4_096], 64 << 10).unwrap();
        let before = path.read().unwrap();
        own_blocks(&path, 0..1 << 20).unwrap();
        assert!(!path.status().unwrap().is_sparse && path.read().unwrap() == before);
    }
}
