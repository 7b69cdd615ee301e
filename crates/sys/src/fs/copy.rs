//! Copies files that an engine has open.

use std::io;

use pelton_rings::PageBuf;

use crate::fs::anchored::{Access, AnchoredPath};
use crate::fs::file::{IoMode, SegmentFile, is_direct_unsupported};
use crate::syscall::{retry, with_path};

const CHUNK_BYTES: usize = 1 << 20;

/// Copies a file to a new one that only its owner can access, syncs that and returns its length.
///
/// The page cache is bypassed where possible: a copy should evict nothing, leave no large sync for
/// commits to wait behind, and cache no page that a direct write is replacing.
///
/// # Errors
/// Any I/O error, with the path added; `Interrupted` as soon as `is_cancelled` returns true.
pub fn copy_file(
    from: &AnchoredPath,
    to: &AnchoredPath,
    is_cancelled: impl Fn() -> bool,
) -> io::Result<u64> {
    let source = SegmentFile::open(from, Access::Read, true)?;
    let target = SegmentFile::open(to, Access::CreateNew, true)?;
    let (from, to) = (source.path(), target.path());
    let (mut chunk, mut offset) = (PageBuf::new(CHUNK_BYTES), 0);
    loop {
        if is_cancelled() {
            return Err(with_path("copy", from, &io::ErrorKind::Interrupted.into()));
        }
        let len = read(&source, offset, &mut chunk).map_err(|it| with_path("read", from, &it))?;
        if len == 0 {
            break;
        }
        let bytes = &chunk.as_slice()[..len];
        write(&target, offset, bytes).map_err(|it| with_path("write to", to, &it))?;
        offset += len as u64;
    }
    target
        .sync_data()
        .map_err(|it| with_path("sync", to, &it))?;
    Ok(offset)
}

fn read(file: &SegmentFile, offset: u64, into: &mut PageBuf) -> io::Result<usize> {
    let mut mode = file.select_mode(true, into, offset, into.len());
    loop {
        match retry(|| file.read_once(mode, offset, into.as_mut_slice())) {
            Err(error) if mode != IoMode::Buffered && is_direct_unsupported(&error) => {
                mode = file.downgrade(mode);
            }
            result => return result,
        }
    }
}

fn write(file: &SegmentFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let mut done = file.write_direct_at(offset, bytes)?;
    while done < bytes.len() {
        done += file.write_at(offset + done as u64, &bytes[done..])?;
    }
    Ok(())
}
