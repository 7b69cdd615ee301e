//! Blocking file tasks, run on the I/O pool.

use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use crate::disk::op::{FileTask, Fill};
use crate::fs::file::{Access, SegmentFile, c_path, sync_dir};
use crate::fs::memory::Memory;
use crate::syscall::{check, record_effect, retry, with_path};

/// Zeros are synced in chunks of this size. Concurrent commits had a p99 of 0.36 ms with it, and of
/// 7.6 ms with one sync per 64 MiB.
const CHUNK_BYTES: u64 = 256 << 10;

static ZEROS: LazyLock<Memory> = LazyLock::new(|| Memory::new(CHUNK_BYTES as usize));

/// A task and the open file it refers to, if any.
#[derive(Debug)]
pub(crate) struct TaskWork {
    pub(crate) task: FileTask,
    pub(crate) file: Option<Arc<SegmentFile>>,
}

/// Runs a task and returns its result and buffer. `closing` cancels one that writes zeros.
pub(crate) fn run(work: TaskWork, closing: &AtomicBool) -> (io::Result<usize>, Option<Memory>) {
    match work.task {
        FileTask::Create {
            path,
            bytes,
            header,
            fill,
        } => (create(&path, bytes, &header, fill, closing), Some(header)),
        FileTask::Recycle {
            from_path,
            to_path,
            header,
        } => (recycle(&from_path, &to_path, &header), Some(header)),
        FileTask::Prewrite {
            path,
            offset,
            bytes,
        } => {
            let range = offset..offset.saturating_add(bytes);
            (prewrite(&path, range, closing), None)
        }
        FileTask::Unlink { path } => (unlink(&path), None),
        FileTask::DropCache { .. } => (
            work.file.map_or(Ok(()), |file| file.forget()).map(|()| 0),
            None,
        ),
        FileTask::SyncDir { path } => (sync_dir(&path).map(|()| 0), None),
        FileTask::Kv(batch) => (
            batch.kv.apply(&batch.writes).map(|()| batch.writes.len()),
            None,
        ),
    }
}

fn create(
    path: &Path,
    bytes: u64,
    header: &Memory,
    fill: Fill,
    closing: &AtomicBool,
) -> io::Result<usize> {
    let file = SegmentFile::open(path, Access::CreateNew, false)?;
    let initialize = || {
        match fill {
            Fill::Zeros => write_zeros(&file, 0..bytes, closing)?,
            Fill::Allocate => allocate(&file, bytes, closing)?,
        }
        write_header(&file, header)?;
        sync_dir(parent(path))?;
        // An O_DIRECT commit over cached pages would have to evict them first.
        let _ = file.forget();
        Ok(())
    };
    initialize()
        .map(|()| usize::try_from(bytes).unwrap_or(usize::MAX))
        .map_err(|error| {
            // A failed fallocate can leave blocks allocated.
            remove_failed(path);
            with_path("create", path, &error)
        })
}

fn recycle(from: &Path, to: &Path, header: &Memory) -> io::Result<usize> {
    rename_new(from, to).map_err(|error| with_path("rename to", to, &error))?;
    record_effect("rename to", to);
    let finish = || {
        // Make the rename durable first. The new header may reach the disk at any time after the
        // write, and under the old name recovery would treat it as corruption.
        sync_dir(parent(to))?;
        write_header(&SegmentFile::open(to, Access::ReadWrite, false)?, header)
    };
    finish().map(|()| header.len()).map_err(|error| {
        remove_failed(to);
        with_path("recycle", to, &error)
    })
}

fn prewrite(path: &Path, range: Range<u64>, closing: &AtomicBool) -> io::Result<usize> {
    let file = SegmentFile::open(path, Access::ReadWrite, true)?;
    write_zeros(&file, range, closing)
        .map(|()| 0)
        .map_err(|error| with_path("write zeros to", path, &error))
}

fn unlink(path: &Path) -> io::Result<usize> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(with_path("unlink", path, &error));
        }
        _ => record_effect("unlink", path),
    }
    sync_dir(parent(path))?;
    Ok(0)
}

fn write_header(file: &SegmentFile, header: &Memory) -> io::Result<()> {
    write_all(file, 0, header.as_slice())?;
    file.sync_data()
}

fn write_all(file: &SegmentFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let mut done = 0;
    while done < bytes.len() {
        done += file.write_at(offset + done as u64, &bytes[done..])?;
    }
    Ok(())
}

fn write_zeros(file: &SegmentFile, range: Range<u64>, closing: &AtomicBool) -> io::Result<()> {
    let bytes = range.end - range.start;
    let mut done = 0;
    while done < bytes {
        if closing.load(Ordering::Relaxed) {
            return Err(io::Error::from_raw_os_error(libc::ECANCELED));
        }
        let chunk = (bytes - done).min(CHUNK_BYTES);
        let (offset, zeros) = (range.start + done, &ZEROS.as_slice()[..chunk as usize]);
        let written = file.write_direct_at(offset, zeros)?;
        write_all(file, offset + written as u64, &zeros[written..])?;
        file.sync_data()?;
        done += chunk;
    }
    Ok(())
}

fn allocate(file: &SegmentFile, bytes: u64, closing: &AtomicBool) -> io::Result<()> {
    let (fd, len) = (
        file.raw_fd(),
        libc::off_t::try_from(bytes).unwrap_or(libc::off_t::MAX),
    );
    // SAFETY: fallocate takes integers and an open descriptor.
    match retry(|| check(unsafe { libc::fallocate(fd, 0, 0, len) })) {
        // Without fallocate, reserve the space by writing it.
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
            write_zeros(file, 0..bytes, closing)
        }
        other => other.map(drop),
    }
}

/// Renames a file, failing if the target exists.
fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    let (from_c, to_c) = (c_path(from)?, c_path(to)?);
    let (here, flags) = (libc::AT_FDCWD, libc::RENAME_NOREPLACE);
    // SAFETY: both paths are C strings that outlive the call.
    match check(unsafe { libc::renameat2(here, from_c.as_ptr(), here, to_c.as_ptr(), flags) }) {
        // The file system does not support RENAME_NOREPLACE.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            if to.exists() {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            fs::rename(from, to)
        }
        other => other.map(drop),
    }
}

/// Removes the file of a failed task. Errors are ignored so as not to mask the original one.
fn remove_failed(path: &Path) {
    let _ = fs::remove_file(path);
    let _ = sync_dir(parent(path));
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("."))
}
