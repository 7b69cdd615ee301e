//! Disk space that is set aside for the writes that free space on a full disk.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::{PoisonError, RwLock};

use rustix::fs::FallocateFlags;

use crate::fs::anchored::{Access, AnchoredPath, FileStatus};
use crate::fs::extents::first_shared;
use crate::fs::file::fallocate;
use crate::syscall::{check, retry};

const BALLAST_FILE: &str = ".reserve";
/// Enough for hundreds of transactions, even if redb reused none of its pages.
const METADATA_BYTES: u64 = 2 << 20;
/// A ballast shrinks and grows in this many steps, so that other programs get little of it.
const STEPS: u64 = 16;
/// `FS_NOCOW_FL` of `linux/fs.h`.
const NO_COPY_ON_WRITE: libc::c_int = 0x0080_0000;

/// Held exclusively while released space is being used, and shared by whatever would take it. Even
/// an `fallocate` that fails holds all free blocks until its file is removed.
static RELEASED: RwLock<()> = RwLock::new(());

/// A file without contents that holds disk space. The file is the only state, so any number of
/// values may refer to it.
///
/// On btrfs, `cp` shares even the blocks that were never written, and releasing those would free nothing.
/// It does not share blocks past the end of a file, so there the file is empty and its blocks lie past its end.
#[derive(Clone, Debug)]
pub struct Ballast {
    path: AnchoredPath,
    bytes: u64,
}

impl Ballast {
    /// Returns the ballast of `bytes` in `dir`, without creating it.
    #[must_use]
    pub fn new(dir: &AnchoredPath, bytes: u64) -> Ballast {
        let path = dir.join(BALLAST_FILE);
        Ballast { path, bytes }
    }

    /// Returns the ballast that each [`Kv`](crate::Kv) in `dir` uses, if it has been created.
    #[must_use]
    pub fn for_metadata(dir: &AnchoredPath) -> Ballast {
        Ballast::new(dir, METADATA_BYTES)
    }

    /// Creates the file, and brings it as close to its size as the disk allows. Errors are ignored,
    /// because the next real write reports their cause.
    pub fn restore(&self) {
        let is_whole = |file: File| {
            let status = FileStatus::of(&file);
            status.is_ok_and(|it| held_by(&it) == self.bytes && !it.is_sparse) && !is_shared(&file)
        };
        if !self.path.open_file(Access::Read).is_ok_and(is_whole) {
            let _ = take_space(|| self.resize());
        }
    }

    /// Returns whether more than a quarter is missing.
    pub(crate) fn is_low(&self) -> bool {
        self.held() < self.bytes - self.bytes / 4
    }

    /// Runs `write`, and repeats it with more released space while the disk is full. If
    /// `keeps_half` then returns true, half of the ballast stays for more urgent writes.
    pub(crate) fn spend<T>(
        &self,
        mut write: impl FnMut() -> io::Result<T>,
        keeps_half: impl FnOnce() -> bool,
    ) -> io::Result<T> {
        match write() {
            Err(error) if is_full(&error) => {}
            other => return other,
        }
        let floor = if keeps_half() { self.bytes / 2 } else { 0 };
        let _exclusive = RELEASED.write().unwrap_or_else(PoisonError::into_inner);
        loop {
            match write() {
                Err(error) if is_full(&error) && self.release(floor) => {}
                other => return other,
            }
        }
    }

    fn held(&self) -> u64 {
        self.path.status().map_or(0, |file| held_by(&file))
    }

    fn step(&self) -> u64 {
        (self.bytes / STEPS).max(1).next_multiple_of(4_096)
    }

    fn resize(&self) -> io::Result<()> {
        let file = self.path.open_or_create()?;
        if is_shared(&file) {
            file.set_len(0)?;
        }
        let status = FileStatus::of(&file)?;
        let is_past_end = status.bytes == 0 && btrfs_flags(&file).is_some();
        let mut held = match is_past_end {
            true => status.allocated_bytes,
            false => status.bytes,
        };
        if held > self.bytes {
            held = self.bytes;
            shrink(&file, held)?;
        }
        // A copy of the directory may have left holes, which reserve nothing.
        if FileStatus::of(&file)?.is_sparse {
            fallocate(&file, 0, held)?;
        }
        while held < self.bytes {
            let bytes = self.step().min(self.bytes - held);
            if is_past_end {
                let mode = FallocateFlags::KEEP_SIZE;
                retry(|| Ok(rustix::fs::fallocate(&file, mode, held, bytes)?))?;
            } else if !fallocate(&file, held, bytes)? {
                file.write_all_at(&vec![0; bytes as usize], held)?;
            }
            held += bytes;
        }
        Ok(())
    }

    /// Gives up one step above `floor`. Returns whether there was any.
    fn release(&self, floor: u64) -> bool {
        let held = self.held();
        let release = || {
            let file = self.path.open_file(Access::ReadWrite)?;
            shrink(&file, held.saturating_sub(self.step()).max(floor))?;
            // A journaling file system reuses blocks only after their release is committed.
            file.sync_all()
        };
        held > floor && release().is_ok() && self.held() < held
    }
}

fn held_by(ballast: &FileStatus) -> u64 {
    match ballast.bytes {
        0 => ballast.allocated_bytes,
        bytes => bytes,
    }
}

/// Frees the blocks of a ballast beyond the first `bytes`.
fn shrink(ballast: &File, bytes: u64) -> io::Result<()> {
    let status = FileStatus::of(ballast)?;
    if status.bytes > 0 {
        return ballast.set_len(bytes);
    }
    let mode = FallocateFlags::KEEP_SIZE | FallocateFlags::PUNCH_HOLE;
    let excess = status.allocated_bytes.saturating_sub(bytes);
    retry(|| Ok(rustix::fs::fallocate(ballast, mode, bytes, excess)?))
}

fn is_shared(ballast: &File) -> bool {
    let bytes = ballast.metadata().map_or(0, |it| it.len());
    first_shared(ballast, 0..bytes).is_ok_and(|it| it.is_some())
}

/// Runs `allocate` at a time when it cannot take the space that a ballast has just released.
pub fn take_space<T>(allocate: impl FnOnce() -> T) -> T {
    let _shared = RELEASED.read().unwrap_or_else(PoisonError::into_inner);
    allocate()
}

/// Returns whether an error is ENOSPC or EDQUOT.
pub(crate) fn is_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// On btrfs, makes the files that are created in `dir` from now on overwrite their blocks in place.
/// Otherwise every write needs new space, and preallocation reserves nothing. Best effort.
pub fn disable_copy_on_write(dir: &AnchoredPath) {
    let Ok(dir) = dir.open_file(Access::Read) else {
        return;
    };
    if let Some(flags) = btrfs_flags(&dir).filter(|flags| flags & NO_COPY_ON_WRITE == 0) {
        let flags = flags | NO_COPY_ON_WRITE;
        // SAFETY: the descriptor is open, and this request reads one int.
        unsafe { libc::ioctl(dir.as_raw_fd(), libc::FS_IOC_SETFLAGS, &raw const flags) };
    }
}

/// Returns whether `path` is a file on btrfs that is copied on write, although a new one in its
/// place would not be.
pub(crate) fn is_left_copied_on_write(path: &AnchoredPath) -> bool {
    is_copied_on_write(path) && !is_copied_on_write(&path.parent())
}

fn is_copied_on_write(path: &AnchoredPath) -> bool {
    let flags = path
        .open_file(Access::Read)
        .ok()
        .and_then(|file| btrfs_flags(&file));
    flags.is_some_and(|flags| flags & NO_COPY_ON_WRITE == 0)
}

/// Returns whether `path` is on btrfs.
#[must_use]
pub fn is_on_btrfs(path: &AnchoredPath) -> bool {
    (path.open_file(Access::Read)).is_ok_and(|file| btrfs_flags(&file).is_some())
}

/// Returns the inode flags of a file on btrfs.
fn btrfs_flags(file: &File) -> Option<libc::c_int> {
    // SAFETY: a statfs contains only integers; all zeros is a valid value.
    let mut stat: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: the descriptor is open and `stat` is writable.
    check(unsafe { libc::fstatfs(file.as_raw_fd(), &raw mut stat) }).ok()?;
    if stat.f_type as u32 != libc::BTRFS_SUPER_MAGIC as u32 {
        return None;
    }
    let mut flags: libc::c_int = 0;
    // SAFETY: the descriptor is open, and this request writes one int.
    check(unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut flags) }).ok()?;
    Some(flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 1 << 20;

    /// Tries a write that succeeds once the ballast has given up `needed` bytes.
    fn spend(ballast: &Ballast, needed: u64, keeps_half: bool) -> io::Result<()> {
        let write = || match BYTES - ballast.held() >= needed {
            true => Ok(()),
            false => Err(io::ErrorKind::StorageFull.into()),
        };
        ballast.spend(write, || keeps_half)
    }

    #[test]
    fn releases_only_what_a_write_needs() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::new(&AnchoredPath::open(dir.path()).unwrap(), BYTES);
        ballast.restore();
        spend(&ballast, 0, false).unwrap();
        assert_eq!(ballast.held(), BYTES);
        spend(&ballast, 1, false).unwrap();
        assert_eq!(ballast.held(), BYTES - BYTES / STEPS);
        assert!(!ballast.is_low());
        spend(&ballast, BYTES, true).unwrap_err();
        assert_eq!(ballast.held(), BYTES / 2);
        assert!(ballast.is_low());
        spend(&ballast, BYTES, false).unwrap();
        assert!(is_full(&spend(&ballast, BYTES + 1, false).unwrap_err()));
        ballast.restore();
        assert_eq!(ballast.held(), BYTES);
    }

    #[test]
    fn a_sparse_copy_of_any_length_is_restored() {
        for len in [BYTES / 2, BYTES, 2 * BYTES] {
            let dir = tempfile::tempdir().unwrap();
            let ballast = Ballast::new(&AnchoredPath::open(dir.path()).unwrap(), BYTES);
            let file = ballast.path.open_or_create().unwrap();
            file.set_len(len).unwrap();
            ballast.restore();
            assert!(ballast.held() == BYTES && !FileStatus::of(&file).unwrap().is_sparse);
        }
    }

    #[test]
    fn other_errors_release_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::new(&AnchoredPath::open(dir.path()).unwrap(), BYTES);
        ballast.restore();
        let failed = ballast.spend(|| Err::<(), _>(io::Error::other("no")), || false);
        assert_eq!(failed.unwrap_err().to_string(), "no");
        assert_eq!(ballast.held(), BYTES);
    }
}
