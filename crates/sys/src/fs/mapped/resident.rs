//! Mappings whose pages are all in memory, so that an access takes no page fault.

use std::io;
use std::ptr::NonNull;
use std::sync::Arc;

use pelton_rings::{HUGE_PAGE_BYTES, PAGE_BYTES};

use super::{MappedWords, Mapping, READ_WRITE};

impl MappedWords {
    /// Maps `count` zeroed words that belong to no file, and touches each of their pages.
    ///
    /// # Errors
    /// If the kernel refuses the mapping.
    pub fn anonymous(count: usize) -> io::Result<MappedWords> {
        let bytes = count.checked_mul(8).ok_or(io::ErrorKind::OutOfMemory)?;
        // Older kernels do not align a mapping to huge pages.
        let surplus = match bytes.is_multiple_of(HUGE_PAGE_BYTES) {
            true => HUGE_PAGE_BYTES,
            false => 0,
        };
        let (all, flags) = (
            bytes.saturating_add(surplus),
            libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
        );
        // SAFETY: it creates a new mapping.
        let address = unsafe { libc::mmap(std::ptr::null_mut(), all, READ_WRITE, flags, -1, 0) };
        let address = NonNull::new(address).filter(|it| it.as_ptr() != libc::MAP_FAILED);
        let first = address.ok_or_else(io::Error::last_os_error)?;
        let before = first.addr().get().wrapping_neg() % surplus.max(1);
        // SAFETY: `before` is less than the surplus, so this lies within the mapping.
        let address = unsafe { first.byte_add(before) };
        if surplus > 0 {
            let end = address.as_ptr().wrapping_byte_add(bytes);
            // SAFETY: this is the end of our mapping, which nothing refers to.
            unsafe { libc::munmap(end, surplus - before) };
        }
        if before > 0 {
            // SAFETY: and this is its start.
            unsafe { libc::munmap(first.as_ptr(), before) };
        }
        // All of it is resident anyway, so huge pages waste nothing and save misses of the TLB.
        // SAFETY: the advice changes no contents. A kernel without huge pages refuses it.
        unsafe { libc::madvise(address.as_ptr(), bytes, libc::MADV_HUGEPAGE) };
        let words = NonNull::slice_from_raw_parts(address.cast(), count);
        let mapping = Arc::new(Mapping(words));
        let mut words = MappedWords { words, mapping };
        for word in words.as_mut().iter_mut().step_by(PAGE_BYTES / 8) {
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
