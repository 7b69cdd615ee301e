//! The time of a raw sync, and the resource usage of threads and of the process.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::mem;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use pelton_ordered::CompactSort;
use pelton_rings::PAGE_BYTES;

use crate::syscall::with_path;

const WRITE_BYTES: usize = 256 << 10;
/// Size of the prewritten region that measured commits cycle through.
const COMMIT_REGION_BYTES: u64 = 4 << 20;

/// Context switches of a thread since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Switches {
    /// Times the thread blocked.
    pub voluntary: u64,
    /// Times the thread was preempted.
    pub involuntary: u64,
}

/// Returns the median nanoseconds to overwrite 4 KiB and `fdatasync`, over `rounds` rounds (at
/// least one).
///
/// # Errors
/// Any I/O error, with the path added.
pub(crate) fn raw_fdatasync_ns(dir: &Path, rounds: usize) -> io::Result<u64> {
    let scratch = Scratch::new(dir)?;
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

/// A prewritten temporary file, removed on drop.
struct Scratch {
    file: File,
    path: PathBuf,
}

impl Scratch {
    fn new(dir: &Path) -> io::Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = dir.join(format!(".pelton-raw-{}-{number}", std::process::id()));
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).open(&path);
        let file = file.map_err(|error| with_path("create", &path, &error))?;
        let scratch = Self { file, path };
        write_through(&scratch.file).map_err(|error| scratch.with_path("write", &error))?;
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

fn write_through(file: &File) -> io::Result<()> {
    let chunk = vec![1; WRITE_BYTES];
    for offset in (0..COMMIT_REGION_BYTES).step_by(WRITE_BYTES) {
        file.write_all_at(&chunk, offset)?;
    }
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Clock;

    #[test]
    fn measurement_removes_its_files() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(raw_fdatasync_ns(dir.path(), 5).expect("a median") > 1_000);
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 0);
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
