//! Raw disk performance and resource usage, as baselines for benchmarks.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::mem;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use io_uring::types::Fd;
use io_uring::{IoUring, opcode};
use pelton_ordered::CompactSort;

use crate::fs::file::is_direct_unsupported;
use crate::fs::memory::Memory;
use crate::syscall::with_path;

const PAGE_BYTES: usize = 4096;
/// Matches the size of the commit buffer.
const SYNC_EACH_BYTES: u64 = 4 << 20;
const WRITE_BYTES: usize = 256 << 10;
const READ_BYTES: usize = 256 << 10;
/// Reads in flight.
const READ_DEPTH: usize = 4;
/// Size of the prewritten region that measured commits cycle through.
const COMMIT_REGION_BYTES: u64 = 4 << 20;

/// Raw performance of the disk that holds a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawLimits {
    /// Median of one `pwrite` of 4 KiB and one `fdatasync` over written blocks, in nanoseconds.
    pub fdatasync_ns: u64,
    /// Sequential writes over written blocks with a sync each 4 MiB, in bytes per second.
    pub write_bytes_per_s: u64,
    /// O_DIRECT reads of 256 KiB, four in flight, in bytes per second.
    pub read_bytes_per_s: u64,
}

/// Context switches of a thread since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Switches {
    /// Times the thread blocked.
    pub voluntary: u64,
    /// Times the thread was preempted.
    pub involuntary: u64,
}

/// Measures [`RawLimits`] with files of `bytes` bytes and `rounds` commits.
///
/// # Errors
/// Any I/O error, with the path added.
pub fn raw_limits(dir: &Path, bytes: u64, rounds: usize) -> io::Result<RawLimits> {
    Ok(RawLimits {
        fdatasync_ns: raw_fdatasync_ns(dir, rounds)?,
        write_bytes_per_s: raw_write_bytes_per_s(dir, bytes)?,
        read_bytes_per_s: raw_read_bytes_per_s(dir, bytes)?,
    })
}

/// Returns the median nanoseconds to overwrite 4 KiB and `fdatasync`, over `rounds` rounds (at
/// least one).
///
/// # Errors
/// Any I/O error, with the path added.
pub fn raw_fdatasync_ns(dir: &Path, rounds: usize) -> io::Result<u64> {
    let scratch = Scratch::new(dir, COMMIT_REGION_BYTES)?;
    let page = [1; PAGE_BYTES];
    let mut samples = Vec::with_capacity(rounds.max(1));
    for round in 0..rounds.max(1) {
        let offset = (round as u64 * PAGE_BYTES as u64) % COMMIT_REGION_BYTES;
        let start = Instant::now();
        scratch
            .file
            .write_all_at(&page, offset)
            .map_err(|error| scratch.with_path("write", &error))?;
        scratch
            .file
            .sync_data()
            .map_err(|error| scratch.with_path("sync", &error))?;
        samples.push(start.elapsed().as_nanos());
    }
    samples.compact_sort();
    Ok(u64::try_from(samples[samples.len() / 2]).unwrap_or(u64::MAX))
}

/// Measures sequential overwrites of `bytes` bytes with a sync every 4 MiB, in bytes per second.
///
/// # Errors
/// Any I/O error, with the path added.
pub fn raw_write_bytes_per_s(dir: &Path, bytes: u64) -> io::Result<u64> {
    let scratch = Scratch::new(dir, bytes)?;
    let start = Instant::now();
    write_through(&scratch.file, scratch.bytes)
        .map_err(|error| scratch.with_path("write", &error))?;
    Ok(per_second(scratch.bytes, start))
}

/// Measures 256 KiB O_DIRECT reads of a file of `bytes` bytes at queue depth 4, in bytes per
/// second. Uses four threads if io_uring is unavailable.
///
/// # Errors
/// Any I/O error, with the path added; `Unsupported` if the file system lacks O_DIRECT.
pub fn raw_read_bytes_per_s(dir: &Path, bytes: u64) -> io::Result<u64> {
    let scratch = Scratch::new(dir, bytes)?;
    let mut options = OpenOptions::new();
    let file = options
        .read(true)
        .custom_flags(libc::O_DIRECT)
        .open(&scratch.path);
    let file =
        file.map_err(|error| scratch.with_path("open for O_DIRECT", &classify_open_error(error)))?;
    let start = Instant::now();
    match IoUring::new(8) {
        Ok(ring) => read_by_ring(ring, &file, scratch.bytes),
        Err(_) => read_by_threads(&file, scratch.bytes),
    }
    .map_err(|error| scratch.with_path("read", &error))?;
    Ok(per_second(scratch.bytes, start))
}

/// Returns the CPU time of the calling thread in nanoseconds.
#[must_use]
pub fn thread_cpu_ns() -> u64 {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer covers one timespec that this call may write.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds * 1_000_000_000 + u64::try_from(time.tv_nsec).unwrap_or(0)
}

/// Returns the context switch counts of the calling thread.
#[must_use]
pub fn thread_switches() -> Switches {
    // SAFETY: a rusage contains only integers; all zeros is a valid value.
    let mut usage: libc::rusage = unsafe { mem::zeroed() };
    // SAFETY: the pointer covers one rusage that this call may write.
    if unsafe { libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage) } != 0 {
        return Switches::default();
    }
    Switches {
        voluntary: u64::try_from(usage.ru_nvcsw).unwrap_or(0),
        involuntary: u64::try_from(usage.ru_nivcsw).unwrap_or(0),
    }
}

/// Returns the resident set size in bytes, or 0 if it cannot be read.
#[must_use]
pub fn process_rss_bytes() -> u64 {
    // SAFETY: sysconf takes an integer.
    let page = u64::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(4096);
    let statm = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm
        .split(' ')
        .nth(1)
        .and_then(|word| word.parse::<u64>().ok());
    pages.unwrap_or(0) * page
}

/// Maps EINVAL from an O_DIRECT open to `Unsupported` instead of `InvalidInput`.
fn classify_open_error(error: io::Error) -> io::Error {
    if is_direct_unsupported(&error) {
        io::Error::new(io::ErrorKind::Unsupported, error)
    } else {
        error
    }
}

/// A prewritten temporary file, removed on drop.
struct Scratch {
    file: File,
    path: PathBuf,
    bytes: u64,
}

impl Scratch {
    fn new(dir: &Path, bytes: u64) -> io::Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = dir.join(format!(".pelton-raw-{}-{number}", std::process::id()));
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).open(&path);
        let file = file.map_err(|error| with_path("create", &path, &error))?;
        let bytes = bytes
            .next_multiple_of(WRITE_BYTES as u64)
            .max(WRITE_BYTES as u64);
        let scratch = Self { file, path, bytes };
        write_through(&scratch.file, bytes).map_err(|error| scratch.with_path("write", &error))?;
        Ok(scratch)
    }

    fn with_path(&self, what: &str, error: &io::Error) -> io::Error {
        with_path(what, &self.path, error)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

fn write_through(file: &File, bytes: u64) -> io::Result<()> {
    let chunk = vec![1; WRITE_BYTES];
    let mut done = 0;
    while done < bytes {
        file.write_all_at(&chunk, done)?;
        done += WRITE_BYTES as u64;
        if done.is_multiple_of(SYNC_EACH_BYTES) {
            file.sync_data()?;
        }
    }
    file.sync_data()
}

fn per_second(bytes: u64, start: Instant) -> u64 {
    let rate = u128::from(bytes) * 1_000_000_000 / start.elapsed().as_nanos().max(1);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

fn read_by_ring(mut ring: IoUring, file: &File, bytes: u64) -> io::Result<()> {
    // Leaked if an error leaves reads in flight: the kernel may still write there.
    let mut memory = mem::ManuallyDrop::new(Memory::new(READ_BYTES * READ_DEPTH));
    let base = memory.as_mut_slice().as_mut_ptr();
    let mut next = 0;
    let mut in_flight = 0;
    let mut free: Vec<usize> = (0..READ_DEPTH).collect();
    while next < bytes || in_flight > 0 {
        while next < bytes
            && let Some(slot) = free.pop()
        {
            let into = base.wrapping_add(slot * READ_BYTES);
            let read = opcode::Read::new(Fd(file.as_raw_fd()), into, READ_BYTES as u32);
            let entry = read.offset(next).build().user_data(slot as u64);
            // SAFETY: each slot is in flight at most once, and `memory` outlives them all.
            unsafe { ring.submission().push(&entry) }
                .expect("the queue is larger than the read depth");
            next += READ_BYTES as u64;
            in_flight += 1;
        }
        match ring.submit_and_wait(1) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        for done in ring.completion() {
            let got = usize::try_from(done.result())
                .map_err(|_| io::Error::from_raw_os_error(-done.result()))?;
            if got != READ_BYTES {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            free.push(usize::try_from(done.user_data()).expect("a slot index"));
            in_flight -= 1;
        }
    }
    drop(mem::ManuallyDrop::into_inner(memory));
    Ok(())
}

fn read_by_threads(file: &File, bytes: u64) -> io::Result<()> {
    let next = AtomicU64::new(0);
    let read = || -> io::Result<()> {
        let mut memory = Memory::new(READ_BYTES);
        loop {
            let offset = next.fetch_add(READ_BYTES as u64, Ordering::Relaxed);
            if offset >= bytes {
                return Ok(());
            }
            file.read_exact_at(memory.as_mut_slice(), offset)?;
        }
    };
    std::thread::scope(|scope| {
        let threads = crate::start_threads(|prepare| {
            let body = move || {
                prepare();
                read()
            };
            Vec::from_iter((0..READ_DEPTH).map(|_| scope.spawn(body)))
        });
        for thread in threads {
            thread
                .join()
                .map_err(|_| io::Error::other("a reader panicked"))??;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Clock, drop_page_cache};

    #[test]
    fn measurement_removes_its_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let limits = raw_limits(dir.path(), 8 << 20, 5).expect("limits");
        assert!(limits.fdatasync_ns > 1_000, "{limits:?}");
        assert!(limits.write_bytes_per_s > 100_000, "{limits:?}");
        assert!(limits.read_bytes_per_s > 100_000, "{limits:?}");
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 0);
    }

    #[test]
    fn missing_o_direct_is_reported_as_unsupported() {
        for (errno, kind) in [
            (libc::EINVAL, io::ErrorKind::Unsupported),
            (libc::EOPNOTSUPP, io::ErrorKind::Unsupported),
            (libc::EACCES, io::ErrorKind::PermissionDenied),
        ] {
            let error = with_path(
                "open",
                Path::new("p"),
                &classify_open_error(io::Error::from_raw_os_error(errno)),
            );
            assert_eq!(error.kind(), kind, "{error}");
        }
    }

    #[test]
    fn threaded_read_fallback() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("file");
        fs::write(&path, vec![1; 1 << 20]).expect("a file");
        let file = std::fs::File::open(&path).expect("the file");
        read_by_threads(&file, 1 << 20).expect("all of it");
        assert!(
            read_by_threads(&file, 2 << 20).is_err(),
            "read beyond the end"
        );
        drop_page_cache(&path).expect("dropped");
    }

    #[test]
    fn thread_cpu_time_and_switches_increase() {
        let clock = Clock::new();
        let (cpu, switches) = (thread_cpu_ns(), thread_switches());
        let until = clock.now_ns() + 2_000_000;
        while clock.now_ns() < until {}
        assert!(thread_cpu_ns() > cpu);
        let mut poller = crate::Poller::new().expect("a poller");
        // A wait that expires before it blocks causes no context switch.
        assert!((0..100).any(|_| {
            poller.wait(Some(100_000)).expect("a wait");
            thread_switches().voluntary > switches.voluntary
        }));
        assert!(process_rss_bytes() > 100_000);
    }
}
