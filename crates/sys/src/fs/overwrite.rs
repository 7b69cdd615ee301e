//! Makes sure that a part of a file can be overwritten on a full disk.
//!
//! A file that was allocated in full can need space again once it has been copied. The copy may
//! have holes, and on btrfs each write to it takes new blocks. On XFS and btrfs, `cp` can also
//! share the blocks between both files, so the next write to either takes a new one.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::FallocateFlags;

use crate::fs::anchored::{Access, AnchoredPath, FileStatus};
use crate::fs::ballast::is_left_copied_on_write;
use crate::fs::copy::copy_file;
use crate::fs::extents::{first_extent, first_shared};
use crate::fs::file::fallocate;
use crate::syscall::{retry, with_path};

const CHUNK_BYTES: u64 = 256 << 10;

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
        if first_extent(&file, &range).is_ok() {
            allocate_holes(&file, range.clone())?;
            unshare(&file, range)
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
fn allocate_holes(file: &File, mut range: Range<u64>) -> io::Result<()> {
    while !range.is_empty() {
        let next = first_extent(file, &range)?.map_or(range.end..range.end, |it| it.range);
        if next.start > range.start {
            fallocate(file, range.start, next.start - range.start)?;
        }
        range.start = next.end;
    }
    Ok(())
}

/// Replaces the blocks in `range` that `file` shares with another. Nothing else may write to it meanwhile.
pub(crate) fn unshare(file: &File, mut range: Range<u64>) -> io::Result<()> {
    while let Some(shared) = first_shared(file, range.clone())? {
        let (mode, bytes) = (FallocateFlags::UNSHARE_RANGE, shared.end - shared.start);
        range.start = shared.end;
        match retry(|| Ok(rustix::fs::fallocate(file, mode, shared.start, bytes)?)) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => rewrite(file, shared)?,
            other => other?,
        }
    }
    Ok(())
}

/// btrfs cannot unshare blocks on request, but the first write to a shared block takes a new one. A crash
/// leaves either, with the same contents. Unlike a copy of the file, this needs room only for `range`.
fn rewrite(file: &File, range: Range<u64>) -> io::Result<()> {
    let (mut chunk, end) = (Vec::new(), range.end.min(file.metadata()?.len()));
    for offset in (range.start..end).step_by(CHUNK_BYTES as usize) {
        chunk.resize(CHUNK_BYTES.min(end - offset) as usize, 0);
        file.read_exact_at(&mut chunk, offset)?;
        file.write_all_at(&chunk, offset)?;
    }
    file.sync_data()
}

#[cfg(test)]
mod tests {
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
