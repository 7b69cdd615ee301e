//! Blocking file tasks, run on the I/O pool.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use pelton_rings::PageBuf;

use crate::disk::op::{FileTask, Fill};
use crate::fs::anchored::{Access, AnchoredPath};
use crate::fs::ballast::{Ballast, is_left_copied_on_write, take_space};
use crate::fs::file::SegmentFile;
use crate::fs::margin::room_bytes;
use crate::fs::overwrite::own_blocks;
use crate::fs::release::Leaving;
use crate::syscall::{record_effect, with_path};

/// Zeros are synced in chunks of this size. Concurrent commits had a p99 of 0.36 ms with it, and of
/// 7.6 ms with one sync per 64 MiB.
const CHUNK_BYTES: u64 = 256 << 10;
/// Data is written in chunks too, but synced in larger steps, because the writer waits for it and
/// each sync of new blocks commits the file system's journal.
const SYNC_BYTES: usize = 2 << 20;

static ZEROS: LazyLock<PageBuf> = LazyLock::new(|| PageBuf::new(CHUNK_BYTES as usize));

/// The ballasts of a disk. They are restored before a file is created or recycled, and after one is
/// removed.
#[derive(Debug)]
pub struct Ballasts {
    metadata: Ballast,
    dir: AnchoredPath,
    /// The size of the largest segment so far.
    segment_bytes: AtomicU64,
}

impl Ballasts {
    /// Returns the ballasts of the log in `dir` and of the metadata in `data_dir`, without creating
    /// them. The former grows when a segment of more than `segment_bytes` is created.
    #[must_use]
    pub fn new(data_dir: &AnchoredPath, dir: &AnchoredPath, segment_bytes: u64) -> Ballasts {
        Ballasts {
            metadata: Ballast::for_metadata(data_dir),
            dir: dir.clone(),
            segment_bytes: segment_bytes.into(),
        }
    }

    /// Restores both; see [`Ballast::restore`].
    pub fn restore(&self) {
        self.metadata.restore();
        self.appends().restore();
    }

    /// Runs `allocate`, and repeats it with space from the ballasts while the disk is full. Half of
    /// the metadata's stays.
    ///
    /// # Errors
    /// The last error of `allocate`.
    pub fn spend(&self, mut allocate: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        (self.appends().spend(&mut allocate, || false))
            .or_else(|_| self.metadata.spend(allocate, || true))
    }

    /// Returns the ballast of [`FileTask::Append`].
    pub(crate) fn appends(&self) -> Ballast {
        self.appends_for(self.segment_bytes.load(Ordering::Relaxed))
    }

    fn appends_for(&self, segment_bytes: u64) -> Ballast {
        // On a full disk, the log writes packs of at most a third of a segment.
        Ballast::new(&self.dir, segment_bytes / 2)
    }

    /// Sets aside the ballast for a segment of `bytes`, and keeps it if `create` then succeeds.
    fn cover(&self, bytes: u64, create: impl FnOnce() -> io::Result<usize>) -> io::Result<usize> {
        let covered = self.segment_bytes.load(Ordering::Relaxed);
        self.metadata.restore();
        self.appends_for(covered.max(bytes)).restore();
        let result = create();
        if result.is_ok() {
            self.segment_bytes.fetch_max(bytes, Ordering::Relaxed);
        }
        if bytes > covered {
            self.restore();
        }
        result
    }
}

/// A task and the open file it refers to, if any.
#[derive(Debug)]
pub(crate) struct TaskWork {
    pub(crate) task: FileTask,
    pub(crate) file: Option<Arc<SegmentFile>>,
    pub(crate) ballasts: Option<Arc<Ballasts>>,
}

impl TaskWork {
    /// Returns whether the task may run with a low priority. The collector cuts its writes into single
    /// chunks only while it keeps up, so it regains its priority long before sends have to wait for it.
    pub(super) fn is_background(&self) -> bool {
        matches!(&self.task, FileTask::Append { memory, .. } if memory.len() as u64 == CHUNK_BYTES)
    }
}

/// Runs a task and returns its result and buffer. `closing` cancels one that writes much.
pub(crate) fn run(work: TaskWork, closing: &AtomicBool) -> (io::Result<usize>, Option<PageBuf>) {
    let ballasts = work.ballasts.as_deref();
    let restore = || ballasts.map_or((), Ballasts::restore);
    let remove_in_steps = |path: &AnchoredPath, remove: fn(&AnchoredPath) -> io::Result<usize>| {
        let leaving = Leaving::open(path);
        remove(path)?;
        // After an error, the rest is freed at once.
        let _ = leaving.map(|it| it.shorten(closing));
        restore();
        Ok(0)
    };
    match work.task {
        FileTask::Create {
            path,
            bytes,
            header,
            fill,
        } => {
            let create = || take_space(|| create(&path, bytes, &header, fill, closing));
            let result = ballasts.map_or_else(create, |it| it.cover(bytes, create));
            (result, Some(header))
        }
        FileTask::Recycle {
            from_path,
            to_path,
            header,
            is_optional,
        } => {
            restore();
            let result = match is_better_removed(&from_path, is_optional, ballasts) {
                true => unlink(&from_path).and_then(|_| {
                    restore();
                    let error = io::ErrorKind::StorageFull.into();
                    Err(with_path("recycle", &from_path.shown(), &error))
                }),
                false => recycle(&from_path, &to_path, &header),
            };
            (result, Some(header))
        }
        FileTask::Append {
            path,
            offset,
            memory,
        } => {
            let ballast = ballasts.map(Ballasts::appends);
            let result = append(&path, offset, memory.as_slice(), ballast.as_ref(), closing);
            (result, Some(memory))
        }
        FileTask::Write { offset, memory, .. } => {
            let file = work
                .file
                .ok_or_else(|| io::Error::from_raw_os_error(libc::EBADF));
            (
                file.and_then(|it| it.write_at(offset, memory.as_slice())),
                Some(memory),
            )
        }
        FileTask::Link { paths } => (link_all(&paths, closing), None),
        FileTask::Prewrite {
            path,
            offset,
            bytes,
        } => {
            let range = offset..offset.saturating_add(bytes);
            (prewrite(&path, range, closing), None)
        }
        FileTask::Unlink { path } => (remove_in_steps(&path, unlink), None),
        FileTask::Discard { path } => (remove_in_steps(&path, discard), None),
        FileTask::DropCache { bytes, .. } => (
            work.file
                .map_or(Ok(()), |file| file.forget_front(bytes))
                .map(|()| 0),
            None,
        ),
        FileTask::Measure { dir, shares } => {
            let room = room_bytes(&dir, shares);
            (room.map(|it| it.try_into().unwrap_or(usize::MAX)), None)
        }
        FileTask::SyncDir { path } => (path.sync_dir().map(|()| 0), None),
        FileTask::Kv(batch) => (
            batch.kv.apply(&batch.writes).map(|()| batch.writes.len()),
            None,
        ),
    }
}

fn create(
    path: &AnchoredPath,
    bytes: u64,
    header: &PageBuf,
    fill: Fill,
    closing: &AtomicBool,
) -> io::Result<usize> {
    let file = SegmentFile::open(path, Access::CreateNew, false)?;
    let initialize = || {
        match fill {
            Fill::Allocate if file.allocate(0, bytes)? => {}
            // Without fallocate, writing reserves the space.
            Fill::Allocate | Fill::Zeros => write_zeros(&file, 0..bytes, closing)?,
        }
        write_header(&file, header)?;
        path.parent().sync_dir()?;
        // An O_DIRECT commit over cached pages would have to evict them first.
        let _ = file.forget();
        Ok(())
    };
    initialize()
        .map(|()| usize::try_from(bytes).unwrap_or(usize::MAX))
        .map_err(|error| {
            // A failed fallocate can leave blocks allocated.
            remove_failed(path);
            with_path("create", &path.shown(), &error)
        })
}

fn recycle(from: &AnchoredPath, to: &AnchoredPath, header: &PageBuf) -> io::Result<usize> {
    from.rename_new(to)
        .map_err(|error| with_path("rename to", &to.shown(), &error))?;
    record_effect("rename to", &to.shown());
    let finish = || {
        // Make the rename durable first. The new header may reach the disk at any time after the
        // write, and under the old name recovery would treat it as corruption.
        to.parent().sync_dir()?;
        take_space(|| own_blocks(to, 0..to.status()?.bytes))?;
        write_header(&SegmentFile::open(to, Access::ReadWrite, false)?, header)
    };
    finish().map(|()| header.len()).map_err(|error| {
        remove_failed(to);
        with_path("recycle", &to.shown(), &error)
    })
}

/// Space that moved from the ballast into appended files would never return if every freed file
/// were recycled. And a file that is copied on write reserves no space, so it is no use as a spare.
fn is_better_removed(path: &AnchoredPath, is_optional: bool, ballasts: Option<&Ballasts>) -> bool {
    is_optional && ballasts.is_some_and(|it| it.appends().is_low()) || is_left_copied_on_write(path)
}

fn append(
    path: &AnchoredPath,
    offset: u64,
    bytes: &[u8],
    ballast: Option<&Ballast>,
    closing: &AtomicBool,
) -> io::Result<usize> {
    let mut access = match offset {
        0 => Access::CreateNew,
        _ => Access::ReadWrite,
    };
    let mut write = || {
        let file = SegmentFile::open(path, access, true)?;
        access = Access::ReadWrite;
        // Allocating first finds a full disk before anything is written.
        file.allocate(offset, bytes.len() as u64)
            .and_then(|_| write_synced(&file, offset, bytes, closing))
            .map_err(|error| with_path("write to", &path.shown(), &error))
    };
    match ballast {
        Some(ballast) => ballast.spend(write, || false)?,
        None => write()?,
    }
    if offset == 0 {
        path.parent().sync_dir()?;
    }
    Ok(bytes.len())
}

fn link_all(paths: &[(AnchoredPath, AnchoredPath)], closing: &AtomicBool) -> io::Result<usize> {
    let (mut linked, mut copied) = (0, 0);
    let mut link_each = || {
        for (from, to) in paths {
            copied += usize::from(!link(from, to, closing)?);
            linked += 1;
        }
        paths
            .first()
            .map_or(Ok(()), |(_, to)| to.parent().sync_dir())
    };
    link_each().inspect_err(|_| paths[..linked].iter().for_each(|(_, to)| remove_failed(to)))?;
    Ok(copied)
}

/// Returns false if it had to copy the file.
fn link(from: &AnchoredPath, to: &AnchoredPath, closing: &AtomicBool) -> io::Result<bool> {
    use libc::{EMLINK, ENOSYS, EOPNOTSUPP, EPERM, EXDEV};
    let result = match from.hard_link(to) {
        Ok(()) => {
            record_effect("link", &to.shown());
            Ok(true)
        }
        Err(error) => match error.raw_os_error() {
            Some(EXDEV | EPERM | EMLINK | EOPNOTSUPP | ENOSYS) => {
                copy(from, to, closing).map(|()| false)
            }
            _ => Err(error),
        },
    };
    result.map_err(|error| with_path(&format!("link {} to", from.display()), &to.shown(), &error))
}

fn copy(from: &AnchoredPath, to: &AnchoredPath, closing: &AtomicBool) -> io::Result<()> {
    let source = SegmentFile::open(from, Access::Read, false)?;
    let target = SegmentFile::open(to, Access::CreateNew, true)?;
    let (mut chunk, mut offset) = (PageBuf::new(SYNC_BYTES), 0);
    let mut copy_chunks = || loop {
        match source.read_at(offset, chunk.as_mut_slice())? {
            0 => return Ok(()),
            bytes => write_synced(&target, offset, &chunk.as_slice()[..bytes], closing)?,
        }
        offset += SYNC_BYTES as u64;
    };
    copy_chunks().inspect_err(|_| remove_failed(to))
}

fn prewrite(path: &AnchoredPath, range: Range<u64>, closing: &AtomicBool) -> io::Result<usize> {
    let file = SegmentFile::open(path, Access::ReadWrite, true)?;
    // Beside commits the log asks for one chunk at a time, and otherwise more syncs would only take longer.
    zero_chunks(range)
        .try_for_each(|(offset, zeros)| write_chunk(&file, offset, zeros, closing))
        .and_then(|()| file.sync_data())
        .map(|()| 0)
        .map_err(|error| with_path("write zeros to", &path.shown(), &error))
}

fn unlink(path: &AnchoredPath) -> io::Result<usize> {
    discard(path)?;
    path.parent().sync_dir().map(|()| 0)
}

fn discard(path: &AnchoredPath) -> io::Result<usize> {
    match path.remove_file() {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(with_path("unlink", &path.shown(), &error));
        }
        _ => record_effect("unlink", &path.shown()),
    }
    Ok(0)
}

fn write_header(file: &SegmentFile, header: &PageBuf) -> io::Result<()> {
    file.write_all_at(0, header.as_slice())?;
    file.sync_data()
}

fn write_zeros(file: &SegmentFile, range: Range<u64>, closing: &AtomicBool) -> io::Result<()> {
    zero_chunks(range).try_for_each(|(offset, zeros)| write_synced(file, offset, zeros, closing))
}

/// Returns the offset and the zeros of each chunk of `range`.
fn zero_chunks(range: Range<u64>) -> impl Iterator<Item = (u64, &'static [u8])> {
    let offsets = range.clone().step_by(CHUNK_BYTES as usize);
    offsets.map(move |at| {
        (
            at,
            &ZEROS.as_slice()[..(range.end - at).min(CHUNK_BYTES) as usize],
        )
    })
}

/// Writes and syncs `bytes` in steps, bypassing the page cache if possible.
fn write_synced(
    file: &SegmentFile,
    mut offset: u64,
    bytes: &[u8],
    closing: &AtomicBool,
) -> io::Result<()> {
    for step in bytes.chunks(SYNC_BYTES) {
        for chunk in step.chunks(CHUNK_BYTES as usize) {
            write_chunk(file, offset, chunk, closing)?;
            offset += chunk.len() as u64;
        }
        file.sync_data()?;
    }
    Ok(())
}

fn write_chunk(
    file: &SegmentFile,
    offset: u64,
    chunk: &[u8],
    closing: &AtomicBool,
) -> io::Result<()> {
    if closing.load(Ordering::Relaxed) {
        return Err(io::Error::from_raw_os_error(libc::ECANCELED));
    }
    let written = file.write_direct_at(offset, chunk)?;
    file.write_all_at(offset + written as u64, &chunk[written..])
}

/// Removes the file of a failed task. Errors are ignored so as not to mask the original one.
fn remove_failed(path: &AnchoredPath) {
    let _ = path.remove_file();
    let _ = path.parent().sync_dir();
}
