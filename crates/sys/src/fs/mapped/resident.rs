//! Mappings whose pages are all in memory, so that an access takes no page fault.

use std::io;
use std::ptr::NonNull;
use std::sync::Arc;

use super::{MappedWords, Mapping, READ_WRITE};
use crate::fs::memory::MEMORY_ALIGN;

impl MappedWords {
    /// Maps `count` zeroed words that belong to no file, and touches each of their pages.
    ///
    /// # Errors
    /// If the kernel refuses the mapping.
    pub fn anonymous(count: usize) -> io::Result<MappedWords> {
        let bytes = count.checked_mul(8).ok_or(io::ErrorKind::OutOfMemory)?;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: it creates a new mapping.
        let address = unsafe { libc::mmap(std::ptr::null_mut(), bytes, READ_WRITE, flags, -1, 0) };
        let address = NonNull::new(address).filter(|it| it.as_ptr() != libc::MAP_FAILED);
        let address = address.ok_or_else(io::Error::last_os_error)?;
        // All of it is resident anyway, so huge pages waste nothing and save misses of the TLB.
        // SAFETY: the advice changes no contents. A kernel without huge pages refuses it.
        unsafe { libc::madvise(address.as_ptr(), bytes, libc::MADV_HUGEPAGE) };
        let words = NonNull::slice_from_raw_parts(address.cast(), count);
        let mapping = Arc::new(Mapping(words));
        let mut words = MappedWords { words, mapping };
        for word in words.as_mut().iter_mut().step_by(MEMORY_ALIGN / 8) {
            *word = std::hint::black_box(0);
        }
        Ok(words)
    }

    /// Keeps the kernel from evicting the pages of the whole mapping, until that ends.
    ///
    /// # Errors
    /// If the kernel refuses. The message names the limit on locked memory.
    pub fn lock(&self) -> io::Result<()> {
        let (address, bytes) = self.mapping.range();
        // SAFETY: it is our mapping, and locking changes no contents.
        if unsafe { libc::mlock(address, bytes) } == 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        let mut limit = libc::rlimit {
            rlim_cur: 0,
            rlim_max: 0,
        };
        // SAFETY: it writes one `rlimit`.
        unsafe { libc::getrlimit(libc::RLIMIT_MEMLOCK, &raw mut limit) };
        let limit = match limit.rlim_cur {
            libc::RLIM_INFINITY => "unlimited".to_owned(),
            bytes => format!("{bytes} bytes"),
        };
        let text = format!(
            "{bytes} more bytes cannot be locked ({error}), and RLIMIT_MEMLOCK is {limit}; raise it \
             with `ulimit -l` or LimitMEMLOCK, or do not set lock_memory"
        );
        Err(io::Error::new(error.kind(), text))
    }
}
