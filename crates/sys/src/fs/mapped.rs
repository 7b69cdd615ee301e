//! A file that is mapped into memory and shared with the page cache.
//!
//! A store to it survives the death of the process without a system call. In return, an I/O error
//! cannot be reported: the access raises SIGBUS.

pub(crate) mod huge;
mod resident;

use std::io::{self, Write as _};
use std::os::fd::AsRawFd;
use std::ptr::NonNull;
use std::sync::Arc;

use crate::fork::{CloseOnFork, close_on_fork};
use crate::fs::anchored::{Access, AnchoredPath};

const XFS: u32 = 0x5846_5342;
/// The file systems that overwrite a file in place: ext4, tmpfs, and XFS unless the file
/// [shares its blocks](MappedWords::can_share_blocks). On one that copies on write, a store can fail
/// for lack of space although the file has all its blocks.
const IN_PLACE: [u32; 3] = [0xef53, XFS, 0x0102_1994];

const READ_WRITE: i32 = libc::PROT_READ | libc::PROT_WRITE;

/// A whole mapping, which ends with the last of its parts.
#[derive(Debug)]
struct Mapping(NonNull<[u64]>);

// SAFETY: it only holds the address. The words are accessed through `MappedWords`.
unsafe impl Send for Mapping {}
// SAFETY: likewise.
unsafe impl Sync for Mapping {}

impl Mapping {
    fn range(&self) -> (*mut libc::c_void, usize) {
        (self.0.as_ptr().cast(), self.0.len() * 8)
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        let (address, bytes) = self.range();
        // SAFETY: it is our mapping, and no part of it is left.
        unsafe { libc::munmap(address, bytes) };
    }
}

impl CloseOnFork for Mapping {
    /// Replaces the file by private zeros. The child would otherwise change the parent's file, and
    /// the parent would change what the child reads.
    fn close_in_child(&self) {
        let (address, bytes) = self.range();
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED;
        // SAFETY: it replaces only our mapping, by memory that allows the same accesses.
        unsafe { libc::mmap(address, bytes, READ_WRITE, flags, -1, 0) };
    }
}

/// A part of a mapped file. No other part overlaps it, and the file must not be changed in any other
/// way, which its permissions and the directory's lock see to.
#[derive(Debug)]
pub struct MappedWords {
    words: NonNull<[u64]>,
    mapping: Arc<Mapping>,
}

// SAFETY: it has exclusive access to its words, like a box.
unsafe impl Send for MappedWords {}
// SAFETY: a shared reference gives no access to them.
unsafe impl Sync for MappedWords {}

impl MappedWords {
    /// Checks that the file system of `dir` overwrites files in place.
    ///
    /// # Errors
    /// `Unsupported` if the file system is not known for that.
    pub fn check_file_system(dir: &AnchoredPath) -> io::Result<()> {
        let stat = rustix::fs::fstatfs(dir.open_file(Access::Read)?)?;
        // The type varies by target, but its low 32 bits do not.
        if IN_PLACE.contains(&(stat.f_type as u32)) && cfg!(target_endian = "little") {
            return Ok(());
        }
        let text = "only ext4, XFS and tmpfs on a little-endian host are supported";
        Err(io::Error::new(io::ErrorKind::Unsupported, text))
    }

    /// Returns whether `dir` is on XFS with reflinks. There, any `cp` of a file shares its blocks with
    /// the copy, and the next store needs a new block. The owner of a file cannot prevent that.
    ///
    /// # Errors
    /// If the directory cannot be examined.
    pub fn can_share_blocks(dir: &AnchoredPath) -> io::Result<bool> {
        /// `struct xfs_fsop_geom_v4`, of which only the word at `FLAGS` matters.
        type Geometry = [u32; 28];
        const FLAGS: usize = 23;
        const REFLINK: u32 = 1 << 20;
        let dir = dir.open_file(Access::Read)?;
        if rustix::fs::fstatfs(&dir)?.f_type as u32 != XFS {
            return Ok(false);
        }
        let mut geometry = Geometry::default();
        let request = libc::_IOR::<Geometry>(b'X'.into(), 124);
        // SAFETY: the descriptor is open, and XFS_IOC_FSGEOMETRY_V4 writes one geometry.
        let code = unsafe { libc::ioctl(dir.as_raw_fd(), request, &raw mut geometry) };
        // Reflinks are the default, so assume them if the request is refused.
        Ok(code < 0 || geometry[FLAGS] & REFLINK != 0)
    }

    /// Creates a file with these `contents`, syncs it and its directory, and maps it.
    ///
    /// # Errors
    /// Fails if the file exists. After any other failure it is removed again.
    pub fn create(path: &AnchoredPath, contents: &[u8]) -> io::Result<MappedWords> {
        let mut file = path.open_file(Access::CreateNew)?;
        let mut map = || {
            // A crash then leaves no short file, which would look like one that has been cut.
            file.set_len(contents.len() as u64)?;
            // Small writes keep the page cache from using large folios, which are dirtied whole.
            for chunk in contents.chunks(64 << 10) {
                file.write_all(chunk)?;
            }
            file.sync_all()?;
            path.parent().sync_dir()?;
            let (bytes, flags) = (
                contents.len() / 8 * 8,
                libc::MAP_SHARED | libc::MAP_POPULATE,
            );
            let (anywhere, fd) = (std::ptr::null_mut(), file.as_raw_fd());
            // SAFETY: it creates a new mapping, of bytes that the file has.
            let address = unsafe { libc::mmap(anywhere, bytes, READ_WRITE, flags, fd, 0) };
            let address = NonNull::new(address).filter(|it| it.as_ptr() != libc::MAP_FAILED);
            let address = address.ok_or_else(io::Error::last_os_error)?;
            Ok(NonNull::slice_from_raw_parts(address.cast(), bytes / 8))
        };
        let words = map().inspect_err(|_: &io::Error| drop(path.remove_file()))?;
        let mapping = Arc::new(Mapping(words));
        close_on_fork(&mapping);
        Ok(MappedWords { words, mapping })
    }

    /// Removes the first `count` words, and returns them as a part of their own.
    ///
    /// # Panics
    /// If there are fewer.
    #[must_use]
    pub fn take_front(&mut self, count: usize) -> MappedWords {
        let (front, rest) = self.as_mut().split_at_mut(count);
        let (words, rest) = (front.into(), rest.into());
        self.words = rest;
        let mapping = Arc::clone(&self.mapping);
        MappedWords { words, mapping }
    }
}

impl AsMut<[u64]> for MappedWords {
    fn as_mut(&mut self) -> &mut [u64] {
        // SAFETY: `mapping` keeps the words mapped, and no other part has them.
        unsafe { self.words.as_mut() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_reach_the_file_and_a_part_outlives_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let path = AnchoredPath::open(dir.path()).unwrap().join("file");
        let mut rest = MappedWords::create(&path, &[1; 32]).unwrap();
        let mut front = rest.take_front(1);
        assert_eq!(rest.as_mut().len(), 3);
        rest.as_mut()[0] = 0;
        drop(rest);
        front.as_mut()[0] = u64::MAX;
        let expected = [[255; 8], [0; 8], [1; 8], [1; 8]];
        assert_eq!(path.read().unwrap(), expected.as_flattened());
        let again = MappedWords::create(&path, &[0; 8]).unwrap_err();
        assert_eq!(again.kind(), io::ErrorKind::AlreadyExists);
        assert!(path.exists());
    }

    #[test]
    fn an_unknown_file_system_is_refused() {
        let dir = AnchoredPath::open("/proc".as_ref()).unwrap();
        let error = MappedWords::check_file_system(&dir).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Unsupported);
    }
}
