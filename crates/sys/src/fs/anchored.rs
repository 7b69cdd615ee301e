//! Paths that are resolved from an open directory.
//!
//! An ordinary path names whatever is there when it is used. If a data directory is renamed and
//! another takes its place, such a path leads into the files of another engine. So everything that
//! works on a data directory takes an [`AnchoredPath`], which `std::fs` does not accept.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Display, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, RenameFlags, Stat};
use rustix::io::{Errno, retry_on_intr};

use crate::fs::descriptors::{HeldDescriptors, open_with_room};
use crate::syscall::{record_effect, with_path};

/// Permissions for the owner only.
const PRIVATE_FILE: u32 = 0o600;
const PRIVATE_DIR: u32 = 0o700;

/// A path relative to a directory descriptor, its anchor. It keeps naming the same place when that
/// directory or one above it is renamed, or when the working directory changes.
///
/// The methods mirror those of [`Path`] and `std::fs`, and their errors do not name the path either.
#[derive(Clone, Debug)]
pub struct AnchoredPath {
    anchor: Arc<(OwnedFd, HeldDescriptors)>,
    /// Empty for the anchor itself.
    relative: PathBuf,
    shown: PathBuf,
}

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read-only.
    Read,
    /// Read and write an existing file.
    ReadWrite,
    /// Create a file for reading and writing; fails if it exists. Does not sync the directory.
    CreateNew,
}

/// The device and inode of a file. No other file gets them while this one is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inode {
    /// The file system.
    pub device: u64,
    number: u64,
}

/// The result of `stat`.
#[derive(Clone, Copy, Debug)]
pub struct FileStatus {
    /// Which file it is.
    pub inode: Inode,
    /// Its length.
    pub bytes: u64,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// The size of its blocks, which can also lie past its end.
    pub(crate) allocated_bytes: u64,
    /// Whether it has holes.
    pub(crate) is_sparse: bool,
}

impl FileStatus {
    pub(crate) fn of(file: &File) -> io::Result<FileStatus> {
        Ok(FileStatus::new(&fs::fstat(file)?))
    }

    #[allow(clippy::unnecessary_cast, reason = "the types depend on the target")]
    fn new(stat: &Stat) -> FileStatus {
        let (device, number) = (stat.st_dev as u64, stat.st_ino as u64);
        FileStatus {
            inode: Inode { device, number },
            bytes: stat.st_size as u64,
            is_dir: FileType::from_raw_mode(stat.st_mode) == FileType::Directory,
            allocated_bytes: stat.st_blocks as u64 * 512,
            is_sparse: stat.st_blocks as u64 * 512 < stat.st_size as u64,
        }
    }
}

impl AnchoredPath {
    /// Opens the directory `dir` as an anchor.
    pub fn open(dir: &Path) -> io::Result<AnchoredPath> {
        AnchoredPath::open_anchor(fs::CWD, dir, dir)
    }

    /// Returns `file`, which need not exist, anchored at the directory that contains it.
    pub fn of_file(file: &Path) -> io::Result<AnchoredPath> {
        let (Some(dir), Some(name)) = (file.parent(), file.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        Ok(AnchoredPath::open_anchor(fs::CWD, or_dot(dir), dir)?.join(name))
    }

    /// Opens this directory as an anchor of its own.
    pub fn anchor(&self) -> io::Result<AnchoredPath> {
        AnchoredPath::open_anchor(self.fd(), self.name(), &self.shown)
    }

    fn open_anchor(from: BorrowedFd<'_>, dir: &Path, shown: &Path) -> io::Result<AnchoredPath> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let fd = retry_on_intr(|| fs::openat(from, dir, flags, Mode::empty()))?;
        Ok(AnchoredPath {
            anchor: Arc::new((fd, HeldDescriptors::new(1))),
            relative: PathBuf::new(),
            shown: shown.to_owned(),
        })
    }

    /// Appends the relative path `name`.
    #[must_use]
    pub fn join(&self, name: impl AsRef<Path>) -> AnchoredPath {
        debug_assert!(name.as_ref().is_relative());
        AnchoredPath {
            anchor: Arc::clone(&self.anchor),
            relative: self.relative.join(&name),
            shown: self.shown.join(&name),
        }
    }

    /// Returns the directory that contains this path. That of the anchor is the anchor.
    #[must_use]
    pub fn parent(&self) -> AnchoredPath {
        let mut parent = self.clone();
        if parent.relative.pop() {
            parent.shown.pop();
        }
        parent
    }

    /// Returns the path as the user knows it, for errors and reports. It may lead elsewhere by now.
    #[must_use]
    pub fn shown(&self) -> PathBuf {
        self.shown.clone()
    }

    /// Formats [`AnchoredPath::shown`].
    #[must_use]
    pub fn display(&self) -> Display<'_> {
        self.shown.display()
    }

    /// Returns where this path is now, if its anchor has been renamed and `/proc` can tell.
    #[must_use]
    pub fn moved_to(&self) -> Option<PathBuf> {
        let own = self.status().ok()?.inode;
        let leads_here =
            |path: &Path| fs::stat(path).is_ok_and(|it| FileStatus::new(&it).inode == own);
        if leads_here(&self.shown) {
            return None;
        }
        let mut path =
            std::fs::read_link(format!("/proc/self/fd/{}", self.fd().as_raw_fd())).ok()?;
        path.extend(&self.relative);
        leads_here(&path).then_some(path)
    }

    /// Describes the file, following a symbolic link.
    pub fn status(&self) -> io::Result<FileStatus> {
        // Without a name to look up, this works for an anchor that has been deleted too.
        let stat = fs::statat(self.fd(), &self.relative, AtFlags::EMPTY_PATH)?;
        Ok(FileStatus::new(&stat))
    }

    /// Returns whether the path is known to exist.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.status().is_ok()
    }

    /// Like [`AnchoredPath::exists`], but fails if that cannot be determined.
    pub fn try_exists(&self) -> io::Result<bool> {
        match self.status() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            status => status.map(|_| true),
        }
    }

    /// Returns whether the path is a symbolic link.
    #[must_use]
    pub fn is_symlink(&self) -> bool {
        fs::readlinkat(self.fd(), self.name(), Vec::new()).is_ok()
    }

    /// Returns "deleted" if nothing is at this path any more, and "replaced" if another file than
    /// `expected` is. Other errors prove neither.
    #[must_use]
    pub fn find_loss(&self, expected: Option<Inode>) -> Option<&'static str> {
        use io::ErrorKind::{NotADirectory, NotFound};
        match self.status() {
            Ok(found) => (expected.is_some_and(|it| it != found.inode)).then_some("replaced"),
            Err(error) => matches!(error.kind(), NotFound | NotADirectory).then_some("deleted"),
        }
    }

    /// Opens a file. A new one is accessible to its owner only.
    pub fn open_file(&self, access: Access) -> io::Result<File> {
        self.open_with(match access {
            Access::Read => OFlags::RDONLY,
            Access::ReadWrite => OFlags::RDWR,
            Access::CreateNew => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
        })
    }

    /// Opens a file for reading and writing, and creates it for its owner only if it is missing.
    pub fn open_or_create(&self) -> io::Result<File> {
        self.open_with(OFlags::RDWR | OFlags::CREATE)
    }

    /// Opens an empty file for writing. A new one gets the permissions `mode`, less the umask.
    pub fn create_file(&self, mode: u32) -> io::Result<File> {
        self.open_with_mode(OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC, mode)
    }

    /// Creates a file without a name in this directory.
    pub fn create_unnamed_file(&self) -> io::Result<File> {
        static CREATED: AtomicU64 = AtomicU64::new(0);
        self.open_with(OFlags::RDWR | OFlags::TMPFILE).or_else(|_| {
            // Not every file system has O_TMPFILE.
            let number = CREATED.fetch_add(1, Ordering::Relaxed);
            let path = self.join(format!(".unnamed-{}-{number}", std::process::id()));
            let _left_by_a_crash = path.remove_file();
            let file = path.open_file(Access::CreateNew)?;
            path.remove_file().map(|()| file)
        })
    }

    pub(crate) fn open_with(&self, flags: OFlags) -> io::Result<File> {
        self.open_with_mode(flags, PRIVATE_FILE)
    }

    fn open_with_mode(&self, flags: OFlags, mode: u32) -> io::Result<File> {
        let (flags, mode) = (flags | OFlags::CLOEXEC, Mode::from_raw_mode(mode));
        let open = || retry_on_intr(|| fs::openat(self.fd(), self.name(), flags, mode));
        Ok(open_with_room(open)?.into())
    }

    /// Reads a whole file.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open_file(Access::Read)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Returns the names in this directory, in no particular order.
    pub fn list(&self) -> io::Result<Vec<OsString>> {
        let mut names = Vec::new();
        for entry in fs::Dir::new(self.open_with(OFlags::RDONLY | OFlags::DIRECTORY)?)? {
            match entry?.file_name().to_bytes() {
                b"." | b".." => {}
                name => names.push(OsStr::from_bytes(name).to_owned()),
            }
        }
        Ok(names)
    }

    /// Creates this directory and any missing parents for their owner only, and makes the name of
    /// each durable.
    pub fn create_dir(&self) -> io::Result<()> {
        if self.status().is_ok_and(|it| it.is_dir) {
            return Ok(());
        }
        let parent = self.parent();
        if parent.relative != self.relative {
            parent.create_dir()?;
        }
        fs::mkdirat(self.fd(), self.name(), Mode::from_raw_mode(PRIVATE_DIR))?;
        parent.sync_dir()
    }

    /// Syncs this directory, which makes a create, rename or unlink in it durable. The error names
    /// the path.
    pub fn sync_dir(&self) -> io::Result<()> {
        let sync = || self.open_file(Access::Read)?.sync_all();
        sync().map_err(|error| with_path("sync directory", &self.shown, &error))?;
        record_effect("sync directory", &self.shown);
        Ok(())
    }

    /// Removes a file or a symbolic link.
    pub fn remove_file(&self) -> io::Result<()> {
        Ok(fs::unlinkat(self.fd(), self.name(), AtFlags::empty())?)
    }

    /// Removes a file, or a directory with its contents. Symbolic links are not followed.
    pub fn remove_all(&self) -> io::Result<()> {
        match self.remove_file() {
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => {}
            removed => return removed,
        }
        (self.list()?.iter()).try_for_each(|name| self.join(name).remove_all())?;
        Ok(fs::unlinkat(self.fd(), self.name(), AtFlags::REMOVEDIR)?)
    }

    /// Renames the file, replacing `to` if that exists.
    pub fn rename(&self, to: &AnchoredPath) -> io::Result<()> {
        Ok(fs::renameat(self.fd(), self.name(), to.fd(), to.name())?)
    }

    /// Renames the file, failing if `to` exists.
    pub(crate) fn rename_new(&self, to: &AnchoredPath) -> io::Result<()> {
        let flags = RenameFlags::NOREPLACE;
        match fs::renameat_with(self.fd(), self.name(), to.fd(), to.name(), flags) {
            // The file system does not support the flag.
            Err(Errno::INVAL) if to.exists() => Err(io::ErrorKind::AlreadyExists.into()),
            Err(Errno::INVAL) => self.rename(to),
            renamed => Ok(renamed?),
        }
    }

    /// Creates `to` as a hard link to this file.
    pub fn hard_link(&self, to: &AnchoredPath) -> io::Result<()> {
        let flags = AtFlags::empty();
        Ok(fs::linkat(
            self.fd(),
            self.name(),
            to.fd(),
            to.name(),
            flags,
        )?)
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.anchor.0.as_fd()
    }

    pub(crate) fn name(&self) -> &Path {
        or_dot(&self.relative)
    }
}

fn or_dot(dir: &Path) -> &Path {
    match dir.as_os_str().is_empty() {
        true => Path::new("."),
        false => dir,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_path_follows_its_directory_and_shows_the_old_name() {
        let root = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|it| root.path().canonicalize().unwrap().join(it));
        fs::create_dir(&old).unwrap();
        let dir = AnchoredPath::open(&old).unwrap();
        assert_eq!(dir.moved_to(), None);
        fs::rename(&old, &new).unwrap();
        fs::create_dir(&old).unwrap();
        assert_eq!(dir.moved_to().as_ref(), Some(&new));

        let [first, second, third] = ["a/b/1", "a/b/2", "a/3"].map(|it| dir.join(it));
        first.parent().create_dir().unwrap();
        first.open_file(Access::CreateNew).unwrap();
        first.hard_link(&second).unwrap();
        first.rename_new(&second).expect_err("it exists");
        first.rename_new(&third).unwrap();
        dir.create_unnamed_file().unwrap();
        assert!(new.join("a/b/2").exists() && new.join("a/3").exists());
        assert_eq!(third.shown(), old.join("a/3"));
        assert_eq!(dir.list().unwrap(), ["a"]);
        assert_eq!(fs::read_dir(&old).unwrap().count(), 0);

        fs::write(old.join("kept"), "").unwrap();
        std::os::unix::fs::symlink(&old, new.join("a/link")).unwrap();
        dir.join("a").remove_all().unwrap();
        assert!(dir.list().unwrap().is_empty() && old.join("kept").exists());
    }
}
