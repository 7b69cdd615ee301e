//! Checks whether the host is suitable for running an engine.

mod facts;
mod interrupts;
pub(crate) mod limits;

use std::fmt;
use std::path::Path;
use std::time::Duration;

/// The outcome of a host check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No problem was found.
    Ok,
    /// The engine works, but is degraded.
    Warn,
    /// A requirement is not met.
    Fail,
}

/// One line of the report.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fact {
    /// The name of the check.
    pub name: &'static str,
    /// The observed value.
    pub value: String,
    /// The outcome.
    pub verdict: Verdict,
    /// The suggested fix; empty if none is needed.
    pub remedy: String,
}

/// The results of all host checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HostReport {
    /// The results, in display order.
    pub facts: Vec<Fact>,
}

impl Fact {
    pub(crate) fn ok(name: &'static str, value: impl Into<String>) -> Self {
        Self {
            name,
            value: value.into(),
            verdict: Verdict::Ok,
            remedy: String::new(),
        }
    }

    pub(crate) fn warn(
        name: &'static str,
        value: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            name,
            value: value.into(),
            verdict: Verdict::Warn,
            remedy: remedy.into(),
        }
    }

    pub(crate) fn fail(
        name: &'static str,
        value: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            name,
            value: value.into(),
            verdict: Verdict::Fail,
            remedy: remedy.into(),
        }
    }
}

impl HostReport {
    /// Returns the worst verdict.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let has = |verdict| self.facts.iter().any(|fact| fact.verdict == verdict);
        match () {
            () if has(Verdict::Fail) => Verdict::Fail,
            () if has(Verdict::Warn) => Verdict::Warn,
            () => Verdict::Ok,
        }
    }
}

/// Checks the host for an engine with `shards` shards and its data in `dir`.
///
/// `probe` is how long to measure disk latency; 2 s gives a stable median. `None` skips it.
#[must_use]
pub fn host_report(dir: Option<&Path>, shards: usize, probe: Option<Duration>) -> HostReport {
    let mut facts = vec![facts::kernel(), facts::disk_driver(shards)];
    facts.extend(facts::memory_and_files(shards));
    facts.extend(facts::cpus(shards));
    facts.extend(facts::scheduler());
    facts.push(facts::clock_source());
    if let Some(dir) = dir {
        facts.extend(facts::data_dir(dir));
        facts.push(interrupts::disk_interrupts(dir));
        if let Some(time) = probe {
            facts.extend(facts::measure(dir, time));
        }
    }
    HostReport { facts }
}

/// Stops the kernel from backing this process with transparent huge pages. Errors are ignored.
pub fn disable_huge_pages() {
    let (disable, unused): (libc::c_ulong, libc::c_ulong) = (1, 0);
    // SAFETY: this prctl takes only integers.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, disable, unused, unused, unused) };
}

/// Returns the free pages of glibc's allocator to the kernel. It otherwise keeps them in the arena of
/// the thread that allocated them, where other threads cannot use them.
pub fn release_free_memory() {
    #[cfg(all(target_env = "gnu", not(miri)))]
    // SAFETY: it takes only an integer, and is thread-safe.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Returns the free end of the calling thread's glibc arena to the kernel. It takes a few milliseconds.
///
/// [`release_free_memory`] does that only for the main thread's arena. glibc shortens the others when
/// a `free` leaves more at their end than a threshold, which rises to as much as 64 MiB once the process
/// has freed a large allocation. An exiting thread would leave that much resident. So this extends the
/// arena with allocations whose contents it does not touch, and frees them again. That fails to reach the
/// threshold only if the arena has large free gaps, or the threshold is near its maximum.
pub fn release_arena_end() {
    const THRESHOLD_BYTES_MAX: usize = 64 << 20;
    /// A larger allocation could get a mapping of its own instead of extending the arena.
    const CHUNK_BYTES: usize = 120 << 10;
    if cfg!(all(target_env = "gnu", not(miri))) {
        // SAFETY: it takes only an integer.
        let allocate = |_| std::hint::black_box(unsafe { libc::malloc(CHUNK_BYTES) });
        let chunks: [_; THRESHOLD_BYTES_MAX / CHUNK_BYTES] = std::array::from_fn(allocate);
        for chunk in chunks {
            // SAFETY: each pointer is null or from `malloc`, and is freed once.
            unsafe { libc::free(chunk) };
        }
        // Some allocations outlive this thread's work, with free gaps below them. Once they are freed, the
        // gaps become the arena's end, where nothing would release them.
        release_free_memory();
    }
}

impl fmt::Display for HostReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self
            .facts
            .iter()
            .map(|fact| fact.name.len())
            .max()
            .unwrap_or(0);
        for fact in &self.facts {
            writeln!(f, "{:<4}  {:<width$}  {fact}", fact.verdict, fact.name)?;
        }
        Ok(())
    }
}

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.value)?;
        if !self.remedy.is_empty() {
            write!(f, "; {}", self.remedy)?;
        }
        Ok(())
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "fail",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Fact, HostReport, Verdict, host_report};
    use std::time::Duration;

    #[test]
    fn report_has_one_line_per_fact() {
        let dir = tempfile::tempdir().expect("a directory");
        let report = host_report(Some(dir.path()), 1, Some(Duration::from_millis(50)));
        let text = report.to_string();
        for name in [
            "kernel",
            "disk driver",
            "locked memory",
            "open files",
            "CPUs",
            "CPU quota",
            "spinning",
            "tick",
            "preemption",
            "autogroup",
            "clock",
            "data directory",
            "O_DIRECT",
            "synced write",
            "disk interrupts",
            "durable 4 KiB",
            "read 4 KiB",
        ] {
            let count = report.facts.iter().filter(|fact| fact.name == name).count();
            assert_eq!(count, 1, "{name} in\n{text}");
        }
        assert_eq!(text.lines().count(), report.facts.len(), "{text}");
        for fact in &report.facts {
            assert_eq!(
                fact.verdict == Verdict::Ok,
                fact.remedy.is_empty(),
                "{fact:?}"
            );
        }
    }

    #[test]
    fn overall_verdict_is_the_worst() {
        let mut report = HostReport::default();
        assert_eq!(report.verdict(), Verdict::Ok);
        report.facts.push(Fact::fail("a", "x", "y"));
        report.facts.push(Fact::warn("b", "x", "y"));
        assert_eq!(report.verdict(), Verdict::Fail);
    }

    #[test]
    fn missing_directory_fails() {
        let dir = tempfile::tempdir().expect("a directory");
        let report = host_report(Some(&dir.path().join("none")), 1, None);
        assert_eq!(report.verdict(), Verdict::Fail, "{report}");
    }
}
