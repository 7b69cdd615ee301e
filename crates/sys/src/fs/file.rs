//! Blocking file I/O with fallback from O_DIRECT.

use std::ffi::CString;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use pelton_rings::{PAGE_BYTES, PageBuf};
use rustix::fs::{AtFlags, OFlags, StatxFlags, statx};
use rustix::io::{Errno, ReadWriteFlags, preadv2, pwritev2};

use crate::fs::anchored::{Access, AnchoredPath};
use crate::fs::descriptors::HeldDescriptors;
use crate::syscall::{check, record_effect, retry, with_path};

/// Returns options that create a file accessible to its owner only.
#[must_use]
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// Like [`create_dir_tree`], accessible to the owner only.
///
/// # Errors
/// As [`create_dir_tree`].
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    create_dir_tree(path, 0o700)
}

/// Creates a directory and any missing parents, and makes the name of each durable.
///
/// # Errors
/// The error of `mkdir` or of a sync.
pub fn create_dir_tree(path: &Path, mode: u32) -> io::Result<()> {
    let missing = Vec::from_iter(path.ancestors().take_while(|dir| !dir.exists()));
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    (missing.into_iter().filter_map(Path::parent)).try_for_each(sync_dir)
}

/// Resolves a path that is kept for later, so that it survives a change of the working directory.
/// One that cannot be resolved, such as an empty one, stays as it is and fails when it is used.
pub fn make_absolute(path: &mut PathBuf) {
    if let Ok(absolute) = std::path::absolute(&*path) {
        *path = absolute;
    }
}

/// The mode used for direct reads, in fallback order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum IoMode {
    /// O_DIRECT.
    Direct = 0,
    /// Through the page cache, which drops the pages afterwards (RWF_DONTCACHE, 6.14).
    DontCache = 1,
    /// Through the page cache.
    Buffered = 2,
}

/// An open file. The descriptors close with the last operation that uses them.
#[derive(Debug)]
pub struct SegmentFile {
    path: PathBuf,
    buffered: File,
    direct: Option<File>,
    /// An [`IoMode`]. Downgraded when the file system rejects it, never upgraded.
    mode: AtomicU8,
    /// O_DIRECT alignment of buffers, offsets and lengths, in bytes.
    align: usize,
    lacks_dsync: AtomicBool,
    _counted: HeldDescriptors,
}

impl SegmentFile {
    /// Opens `path`. With `direct`, also opens it with O_DIRECT if supported.
    ///
    /// # Errors
    /// The error of `open`, with the path added.
    pub fn open(path: &AnchoredPath, access: Access, direct: bool) -> io::Result<Self> {
        let shown = path.shown();
        let buffered =
            (path.open_file(access)).map_err(|error| with_path("open", &shown, &error))?;
        if access == Access::CreateNew {
            record_effect("create", &shown);
        }
        let (direct, mode) = if direct {
            open_direct(path, access)?
        } else {
            (None, IoMode::Buffered)
        };
        let align = direct.as_ref().map_or(1, alignment);
        let mode = AtomicU8::new(mode as u8);
        Ok(Self {
            _counted: HeldDescriptors::new(1 + u64::from(direct.is_some())),
            path: shown,
            buffered,
            direct,
            mode,
            align,
            lacks_dsync: AtomicBool::new(false),
        })
    }

    /// Returns the path that the file was opened with, for messages.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the mode currently used for direct reads.
    #[must_use]
    pub fn io_mode(&self) -> IoMode {
        match self.mode.load(Ordering::Relaxed) {
            0 => IoMode::Direct,
            1 => IoMode::DontCache,
            _ => IoMode::Buffered,
        }
    }

    /// Returns the O_DIRECT alignment in bytes (STATX_DIOALIGN), or 1 without O_DIRECT.
    #[must_use]
    pub fn direct_align(&self) -> usize {
        self.align
    }

    /// Performs one buffered `pwrite`, which may be short. Retries EINTR, and EAGAIN up to eight
    /// times.
    ///
    /// # Errors
    /// The error of `pwrite`, or `WriteZero` if it made no progress.
    pub fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        #[cfg(feature = "test-syncs")]
        crate::fs::held_syncs::wait(&self.path, true);
        let mut tries = 0;
        let written = loop {
            match retry(|| faulty_write(&self.buffered, bytes, offset)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && tries < 8 => tries += 1,
                other => break other?,
            }
        };
        if written == 0 && !bytes.is_empty() {
            return Err(io::ErrorKind::WriteZero.into());
        }
        record_effect("write", &self.path);
        Ok(written)
    }

    /// Repeats [`SegmentFile::write_at`] until all of `bytes` are written.
    ///
    /// # Errors
    /// The first error of that call.
    pub fn write_all_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            done += self.write_at(offset + done as u64, &bytes[done..])?;
        }
        Ok(())
    }

    /// Writes all of `bytes` durably, past the page cache if that is possible. Their address, their length and `offset`
    /// must be multiples of [`PAGE_BYTES`].
    ///
    /// # Errors
    /// After an error, any part of the bytes may be stored.
    pub fn commit_all_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        #[cfg(feature = "test-syncs")]
        crate::fs::held_syncs::wait(&self.path, false);
        let (mut done, mut mode) = (0, self.io_mode());
        while done < bytes.len() {
            match retry(|| self.commit_once(mode, offset + done as u64, &bytes[done..])) {
                Err(error) if mode == IoMode::Direct && is_direct_unsupported(&error) => {
                    mode = self.downgrade(mode);
                }
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                written => done += written?,
            }
        }
        self.committed();
        Ok(())
    }

    /// Performs one `pwrite` that bypasses the page cache. Returns the bytes written, which is 0 if
    /// the file or the alignment does not allow that.
    pub(crate) fn write_direct_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        let Some(direct) = &self.direct else {
            return Ok(0);
        };
        match retry(|| faulty_write(direct, bytes, offset)) {
            Err(error) if is_direct_unsupported(&error) => Ok(0),
            written => written.inspect(|_| record_effect("write", &self.path)),
        }
    }

    /// Reads until `into` is full or the file ends, and returns the byte count. Blocks, so it is
    /// meant for recovery and tools.
    ///
    /// # Errors
    /// The error of `pread`.
    pub fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < into.len() {
            match retry(|| {
                self.buffered
                    .read_at(&mut into[done..], offset + done as u64)
            })? {
                0 => break,
                more => done += more,
            }
        }
        Ok(done)
    }

    /// Calls `fdatasync`.
    ///
    /// # Errors
    /// After an error, earlier writes may be lost and the call must not be retried.
    pub fn sync_data(&self) -> io::Result<()> {
        #[cfg(feature = "test-syncs")]
        crate::fs::held_syncs::wait(&self.path, false);
        self.buffered.sync_data()?;
        record_effect("sync", &self.path);
        Ok(())
    }

    /// Selects the mode for a transfer. It is buffered if direct I/O is not `wanted` or misaligned.
    pub(crate) fn select_mode(
        &self,
        wanted: bool,
        memory: &PageBuf,
        offset: u64,
        len: usize,
    ) -> IoMode {
        let aligned = memory.is_aligned(self.align)
            && offset.is_multiple_of(self.align as u64)
            && len.is_multiple_of(self.align);
        match self.io_mode() {
            IoMode::Direct if !wanted || !aligned => IoMode::Buffered,
            IoMode::DontCache if !wanted => IoMode::Buffered,
            mode => mode,
        }
    }

    /// Falls back to the next mode after the kernel rejected `tried` (EINVAL, EOPNOTSUPP).
    pub(crate) fn downgrade(&self, tried: IoMode) -> IoMode {
        let next = if tried == IoMode::Direct {
            IoMode::DontCache
        } else {
            IoMode::Buffered
        };
        self.mode.fetch_max(next as u8, Ordering::Relaxed);
        next
    }

    fn file_for(&self, mode: IoMode) -> &File {
        match (mode, &self.direct) {
            (IoMode::Direct, Some(direct)) => direct,
            _ => &self.buffered,
        }
    }

    /// Returns the descriptor and flags for a read in `mode`.
    pub(crate) fn target(&self, mode: IoMode) -> (RawFd, i32) {
        let flags = match mode {
            IoMode::DontCache => libc::RWF_DONTCACHE,
            _ => 0,
        };
        (self.file_for(mode).as_raw_fd(), flags)
    }

    /// Reserves disk space for a range. Returns false if the file system cannot.
    ///
    /// # Errors
    /// The error of `fallocate`.
    pub fn allocate(&self, offset: u64, bytes: u64) -> io::Result<bool> {
        fallocate(&self.buffered, offset, bytes)
    }

    /// Performs one blocking read without retrying.
    pub(crate) fn read_once(&self, mode: IoMode, at: u64, into: &mut [u8]) -> io::Result<usize> {
        let file = self.file_for(mode);
        if mode == IoMode::DontCache {
            let flags = ReadWriteFlags::from_bits_retain(libc::RWF_DONTCACHE.cast_unsigned());
            match preadv2(file, &mut [IoSliceMut::new(into)], at, flags) {
                Err(errno) if is_refusal(errno) => self.downgrade(mode),
                read => return Ok(read?),
            };
        }
        file.read_at(into, at)
    }

    /// Performs one blocking durable write without retrying. Where RWF_DSYNC is refused, as under
    /// gVisor and qemu-user, that is a write and an `fdatasync`.
    pub(crate) fn commit_once(&self, mode: IoMode, at: u64, bytes: &[u8]) -> io::Result<usize> {
        let file = self.file_for(mode);
        if !self.lacks_dsync() {
            match pwritev2(file, &[IoSlice::new(bytes)], at, ReadWriteFlags::DSYNC) {
                Err(errno) if is_refusal(errno) => {}
                written => return Ok(written?),
            }
        }
        let written = file.write_at(bytes, at)?;
        // Only now is it clear that the flag was refused, and not O_DIRECT or the write itself.
        self.lacks_dsync.store(true, Ordering::Relaxed);
        file.sync_data()?;
        Ok(written)
    }

    /// Returns whether a commit has had to do without RWF_DSYNC.
    pub(crate) fn lacks_dsync(&self) -> bool {
        self.lacks_dsync.load(Ordering::Relaxed)
    }

    /// Returns the descriptor and flags for a durable write in `mode`.
    pub(crate) fn commit_target(&self, mode: IoMode) -> (RawFd, i32) {
        (self.file_for(mode).as_raw_fd(), libc::RWF_DSYNC)
    }

    /// Records a successful commit for ordering tests.
    pub(crate) fn committed(&self) {
        record_effect("commit", &self.path);
    }

    /// Drops the clean pages of the file from the page cache.
    ///
    /// # Errors
    /// The error of `posix_fadvise`.
    pub fn forget(&self) -> io::Result<()> {
        self.forget_front(0)
    }

    /// Like [`SegmentFile::forget`], for the first `bytes` unless that is 0.
    pub(crate) fn forget_front(&self, bytes: u64) -> io::Result<()> {
        drop_clean_pages(&self.buffered, bytes)
    }
}

/// Returns whether `errno` is how a kernel, an emulator or a seccomp filter refuses a call or a flag.
fn is_refusal(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::PERM | Errno::ACCESS
    )
}

#[cfg(not(test))]
fn faulty_write(file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
    file.write_at(bytes, offset)
}

#[cfg(test)]
fn faulty_write(file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
    match crate::hooks::next_write() {
        Some(Ok(limit)) => file.write_at(&bytes[..limit.min(bytes.len())], offset),
        Some(Err(errno)) => Err(io::Error::from_raw_os_error(errno)),
        None => file.write_at(bytes, offset),
    }
}

/// Allocates a range, extending the file. Returns false if the file system cannot do that.
pub(crate) fn fallocate(file: &File, offset: u64, bytes: u64) -> io::Result<bool> {
    let [offset, len] = [offset, bytes].map(|it| it.try_into().unwrap_or(libc::off_t::MAX));
    // SAFETY: fallocate takes integers and an open descriptor.
    match retry(|| check(unsafe { libc::fallocate(file.as_raw_fd(), 0, offset, len) })) {
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(false),
        other => other.map(|_| true),
    }
}

/// Opens a second descriptor with O_DIRECT, if the file system supports it.
fn open_direct(path: &AnchoredPath, access: Access) -> io::Result<(Option<File>, IoMode)> {
    let flags = match access {
        Access::Read => OFlags::RDONLY,
        Access::ReadWrite | Access::CreateNew => OFlags::RDWR,
    };
    match path.open_with(flags | OFlags::DIRECT) {
        Ok(file) => Ok((Some(file), IoMode::Direct)),
        Err(error) if is_direct_unsupported(&error) => Ok((None, IoMode::DontCache)),
        Err(error) => Err(with_path("open for O_DIRECT", &path.shown(), &error)),
    }
}

/// Returns whether an `open` error means that O_DIRECT is unsupported.
pub(crate) fn is_direct_unsupported(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP))
}

/// Returns the file's O_DIRECT alignment: a power of two up to [`PAGE_BYTES`].
fn alignment(file: &File) -> usize {
    let mask = StatxFlags::DIOALIGN;
    let stat = statx(file, c"", AtFlags::EMPTY_PATH, mask).ok();
    stat.filter(|it| it.stx_mask & mask.bits() != 0)
        .map(|it| it.stx_dio_mem_align.max(it.stx_dio_offset_align) as usize)
        .filter(|align| align.is_power_of_two())
        .map_or(PAGE_BYTES, |align| align.min(PAGE_BYTES))
}

/// Syncs a directory, which makes a create, rename or unlink in it durable.
///
/// # Errors
/// Any I/O error, with the path added.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    let dir = if dir.as_os_str().is_empty() {
        Path::new(".")
    } else {
        dir
    };
    let sync = || File::open(dir)?.sync_all();
    sync().map_err(|error| with_path("sync directory", dir, &error))?;
    record_effect("sync directory", dir);
    Ok(())
}

/// Syncs a file and evicts it from the page cache.
///
/// # Errors
/// Any I/O error, with the path added.
pub fn drop_page_cache(path: &Path) -> io::Result<()> {
    let drop = || {
        let file = File::open(path)?;
        file.sync_data()?;
        drop_clean_pages(&file, 0)
    };
    drop().map_err(|error| with_path("drop cached pages of", path, &error))
}

/// Drops the first `bytes`, or all if that is 0.
///
/// A cached segment takes a CPU for over 10 ms, and a thread that wakes on that CPU would wait for the end of a
/// time slice. So this works in steps, and gives way after each that has found pages.
fn drop_clean_pages(file: &File, bytes: u64) -> io::Result<()> {
    const STEP_BYTES: u64 = 1 << 20;
    const EMPTY_STEP_MAX: Duration = Duration::from_micros(20);
    for offset in (0..bytes).step_by(STEP_BYTES as usize) {
        let began = Instant::now();
        advise_unneeded(file, offset, STEP_BYTES.min(bytes - offset))?;
        if began.elapsed() > EMPTY_STEP_MAX {
            thread::yield_now();
        }
    }
    // A folio that is larger than a step is dropped only by a call that covers it.
    advise_unneeded(file, 0, bytes)
}

fn advise_unneeded(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    let [offset, len] = [offset, bytes].map(|it| it.try_into().unwrap_or(0));
    // SAFETY: fadvise takes integers and an open descriptor.
    match unsafe { libc::posix_fadvise(file.as_raw_fd(), offset, len, libc::POSIX_FADV_DONTNEED) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Zeroes a range and syncs it. Recovery uses this to erase a torn tail.
///
/// # Errors
/// Any I/O error, with the path added.
pub fn zero_range(file: &SegmentFile, offset: u64, bytes: u64) -> io::Result<()> {
    let zeros = vec![0; usize::try_from(bytes.min(256 << 10)).unwrap_or(256 << 10)];
    let run = || {
        let mut done = 0;
        while done < bytes {
            let chunk = usize::try_from(bytes - done)
                .unwrap_or(usize::MAX)
                .min(zeros.len());
            done += file.write_at(offset + done, &zeros[..chunk])? as u64;
        }
        file.sync_data()
    };
    run().map_err(|error| with_path("write zeros to", file.path(), &error))
}

pub(crate) fn c_path(path: &Path) -> io::Result<CString> {
    CString::new(path.as_os_str().as_bytes()).map_err(|_| io::ErrorKind::InvalidInput.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hooks::recorded;

    #[test]
    fn the_parent_of_every_new_directory_is_synced() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("old")).unwrap();
        let create = || create_private_dir(&dir.path().join("old/a/b/data")).unwrap();
        let synced = ["b", "a", "old"].map(|name| format!("sync directory {name}"));
        assert_eq!(recorded(create), synced);
        assert!(recorded(create).is_empty());
    }
}
