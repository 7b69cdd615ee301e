//! Selects one disk driver for all shards.

use std::fmt;
use std::fs;
use std::io;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::OnceLock;

use crate::cpu::process::cpus_allowed;
use crate::cpu::spawn::spawn_named;
use crate::syscall::{Resource, rlimit};
use crate::uring::seccomp::{ChildVerdict, try_in_child};
use crate::uring::self_test::self_test;
use crate::uring::setup::{Step, builder, negotiate};
use crate::uring::{CQ_ENTRIES, SQ_ENTRIES, UringOptions};

const SECCOMP_REMEDY: &str =
    "allow io_uring_setup, io_uring_enter and io_uring_register in the container's seccomp profile";

/// The requested disk driver, from `PELTON_DISK` or the engine builder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskChoice {
    /// Use io_uring if available, otherwise the pread pool.
    #[default]
    Auto,
    /// Require io_uring at the open.
    Uring,
    /// Always use the pread pool.
    Pread,
}

/// A disk driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// One io_uring per shard.
    Uring,
    /// Threads that call pread and pwrite.
    Pread,
}

/// The driver configuration shared by all disks of an engine.
#[derive(Clone, Debug)]
pub struct DiskPlan {
    report: DiskReport,
    pub(crate) options: UringOptions,
}

/// The selected driver and the reason for any fallback. Displays as one line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskReport {
    /// The driver.
    pub backend: Backend,
    /// The io_uring setup flags in use, from 1 (all) to 5 (the fewest).
    pub step: Option<u8>,
    /// Whether the ring is restricted to its six opcodes.
    pub restricted: bool,
    /// The reason for falling back to the pool or to fewer flags.
    pub why: Option<String>,
    /// The suggested fix.
    pub remedy: Option<String>,
}

/// io_uring is required but unavailable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "io_uring is required but unavailable: {why}; {remedy}, or choose the driver auto (PELTON_DISK=auto)"
)]
pub struct DiskPlanError {
    /// The cause.
    pub why: String,
    /// The suggested fix.
    pub remedy: String,
}

/// Why io_uring is not used.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Unavailable {
    why: String,
    remedy: String,
}

impl DiskChoice {
    /// Reads the environment variable `PELTON_DISK`: `auto`, `uring` or `pread`, in any case.
    ///
    /// If it is unset or empty, `DISK` is read instead. Other programs use that name too, so any
    /// other value of `DISK` means `Auto`.
    ///
    /// # Errors
    /// `PELTON_DISK` has another value.
    pub fn from_env() -> Result<Self, String> {
        let var = |name| std::env::var_os(name).unwrap_or_default();
        match var("PELTON_DISK").to_string_lossy().trim() {
            "" => Ok(Self::parse(&var("DISK").to_string_lossy()).unwrap_or_default()),
            value => Self::parse(value),
        }
    }

    /// Parses `auto`, `uring` or `pread`.
    ///
    /// # Errors
    /// A message that quotes any other value.
    pub fn parse(value: &str) -> Result<Self, String> {
        match value.trim().to_ascii_lowercase().as_str() {
            "" | "auto" => Ok(Self::Auto),
            "uring" => Ok(Self::Uring),
            "pread" => Ok(Self::Pread),
            _ => Err(format!("disk is auto, uring or pread, not {value:?}")),
        }
    }
}

impl DiskPlan {
    /// Selects the driver for an engine with `shards` shards.
    ///
    /// Probes io_uring once per process. Each call checks that the seccomp filter still allows it,
    /// and that the locked memory limit allows one ring per shard.
    ///
    /// # Errors
    /// If io_uring is required but not available to every shard.
    pub fn decide(choice: DiskChoice, shards: usize) -> Result<Self, DiskPlanError> {
        let probed = match choice {
            DiskChoice::Pread => Err(Unavailable {
                why: "selected explicitly".to_owned(),
                remedy: "choose auto (PELTON_DISK=auto) for io_uring".to_owned(),
            }),
            // Some time after a ring is closed, the kernel interrupts each thread that has used it.
            // On the caller's thread, a system call of the program could then fail with EINTR.
            _ => match spawn_named("pelton-probe", move || probe_for_shards(shards)) {
                Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
                Err(error) => Err(Unavailable {
                    why: format!("cannot start a thread to probe it ({error})"),
                    remedy: "raise the limit of threads".to_owned(),
                }),
            },
        };
        Self::from_probe(choice, probed)
    }

    fn from_probe(
        choice: DiskChoice,
        probed: Result<Step, Unavailable>,
    ) -> Result<Self, DiskPlanError> {
        let mut report = DiskReport {
            backend: Backend::Uring,
            step: None,
            restricted: false,
            why: None,
            remedy: None,
        };
        match probed {
            Ok(step) => report.set_step(step),
            Err(Unavailable { why, remedy }) if choice == DiskChoice::Uring => {
                return Err(DiskPlanError { why, remedy });
            }
            Err(cause) => {
                report.backend = Backend::Pread;
                report.why = Some(cause.why);
                report.remedy = Some(cause.remedy);
            }
        }
        Ok(Self {
            report,
            options: UringOptions::new(Step(1), cpus_allowed()),
        })
    }

    /// Starts flag negotiation at `step`, to test the fallbacks for older kernels.
    #[must_use]
    pub fn from_step(mut self, step: u8) -> Self {
        self.options.first_step = Step(step.clamp(1, 5));
        self
    }

    /// Returns the selected driver.
    #[must_use]
    pub fn backend(&self) -> Backend {
        self.report.backend
    }

    /// Returns a description of the selection.
    #[must_use]
    pub fn report(&self) -> &DiskReport {
        &self.report
    }

    pub(crate) fn uring_options(&self) -> UringOptions {
        self.options
    }

    /// Adds a cause and remedy to an error from creating a shard's ring.
    #[expect(clippy::unused_self, reason = "the plan is what the error is about")]
    pub(crate) fn explain_build(&self, error: &io::Error) -> io::Error {
        let cause = diagnose(error);
        let text = format!("a shard's io_uring: {}; {}", cause.why, cause.remedy);
        io::Error::new(error.kind(), text)
    }
}

impl DiskReport {
    /// Describes a disk that has given up its ring, because `io_uring_enter` failed with `errno`.
    pub(crate) fn of_refused_ring(errno: i32) -> Self {
        Self {
            backend: Backend::Pread,
            step: None,
            restricted: false,
            why: Some(format!(
                "io_uring_enter began to return {}",
                errno_name(errno)
            )),
            remedy: Some(SECCOMP_REMEDY.to_owned()),
        }
    }

    /// Records the properties of the ring that was created.
    pub(crate) fn built(&mut self, step: Step, restricted: bool) {
        self.restricted = restricted;
        self.set_step(step);
    }

    fn set_step(&mut self, step: Step) {
        self.step = Some(step.0);
        self.why =
            (step.0 > 1).then(|| format!("the kernel rejected flags before step {}", step.0));
        self.remedy = (step.0 > 1).then(|| {
            let lost = match step.0 {
                2 => "no measurable cost",
                3 => "completions interrupt sleeps, which is slower",
                4 => "the kernel does not enforce a single submitter",
                _ => "one more system call before each sleep",
            };
            format!("Linux 6.6 supports all flags (until then: {lost})")
        });
    }
}

impl fmt::Display for DiskReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.backend, self.step) {
            (Backend::Uring, Some(step)) => write!(f, "io_uring, flags of step {step}")?,
            (Backend::Uring, None) => f.write_str("io_uring")?,
            (Backend::Pread, _) => f.write_str("pread pool")?,
        }
        if let Some(why) = &self.why {
            write!(f, ": {why}")?;
        }
        if let Some(remedy) = &self.remedy {
            write!(f, "; {remedy}")?;
        }
        Ok(())
    }
}

fn probe_for_shards(shards: usize) -> Result<Step, Unavailable> {
    static PROBED: OnceLock<Result<Step, Unavailable>> = OnceLock::new();
    let proc = Path::new("/proc");
    if let Some(Ok(_)) = PROBED.get() {
        // The program may have installed a filter since then.
        check_seccomp(proc)?;
    }
    let step = PROBED.get_or_init(|| probe(proc)).clone()?;
    let build = || builder(step, CQ_ENTRIES).build(SQ_ENTRIES);
    // These rings are dropped again; `Disk::open` retries until their memory is released.
    let rings: io::Result<Vec<_>> = (0..shards).map(|_| build()).collect();
    rings.map(|_| step).map_err(|error| {
        let Unavailable { why, remedy } = diagnose(&error);
        let why = format!("unavailable for {shards} shards: {why}");
        Unavailable { why, remedy }
    })
}

/// Checks the sysctl, seccomp, ring creation and the self-test, in that order.
fn probe(proc: &Path) -> Result<Step, Unavailable> {
    let sysctl = read_trimmed(&proc.join("sys/kernel/io_uring_disabled"));
    if sysctl.as_deref() == Some("2") {
        return Err(Unavailable {
            why: "kernel.io_uring_disabled is 2".to_owned(),
            remedy: "sysctl kernel.io_uring_disabled=0".to_owned(),
        });
    }
    check_seccomp(proc)?;
    let (ring, step) = negotiate(Step(1), |step| builder(step, CQ_ENTRIES).build(SQ_ENTRIES))
        .map_err(|error| match sysctl.as_deref() {
            Some("1") if error.raw_os_error() == Some(libc::EPERM) => Unavailable {
                why: "kernel.io_uring_disabled is 1 and this user is not in io_uring_group"
                    .to_owned(),
                remedy: "sysctl kernel.io_uring_disabled=0, or add the group".to_owned(),
            },
            _ => diagnose(&error),
        })?;
    self_test(ring).map_err(|why| Unavailable {
        why: format!("the self-test failed: {why}"),
        remedy: "allow io_uring_enter and io_uring_register, or upgrade the kernel".to_owned(),
    })?;
    Ok(step)
}

/// Runs an uncached probe against a substitute for `/proc`.
#[cfg(test)]
pub(crate) fn probed_report(choice: DiskChoice, proc: &Path) -> Result<DiskReport, DiskPlanError> {
    DiskPlan::from_probe(choice, probe(proc)).map(|plan| plan.report)
}

/// Fails if a seccomp filter forbids io_uring. It may kill the caller, so a child process tries.
fn check_seccomp(proc: &Path) -> Result<(), Unavailable> {
    if seccomp_mode(proc) != Some(2) {
        return Ok(());
    }
    if kernel_release().1 < Some((5, 16)) {
        return Err(Unavailable {
            why: "a seccomp filter (Seccomp: 2) cannot be probed before Linux 5.16".to_owned(),
            remedy: "upgrade to Linux 6.1 or newer".to_owned(),
        });
    }
    let what = match try_in_child() {
        ChildVerdict::Works => return Ok(()),
        ChildVerdict::Errno(errno) => format!("returns {} for io_uring", errno_name(errno)),
        ChildVerdict::Signal(signal) => format!("kills io_uring with signal {signal}"),
        ChildVerdict::Unknown(error) => format!("is active and could not be probed ({error})"),
    };
    Err(Unavailable {
        why: format!("a seccomp filter (Seccomp: 2) {what}"),
        remedy: SECCOMP_REMEDY.to_owned(),
    })
}

/// Returns the name of the kernel's release, and its major and minor version.
pub(crate) fn kernel_release() -> (String, Option<(u32, u32)>) {
    let release = rustix::system::uname()
        .release()
        .to_string_lossy()
        .into_owned();
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    let mut next = || numbers.next()?.parse().ok();
    let version = next().zip(next());
    (release, version)
}

fn diagnose(error: &io::Error) -> Unavailable {
    let errno = error.raw_os_error().unwrap_or(0);
    let (why, remedy) = match errno {
        libc::ENOMEM => {
            let limit = memlock_limit();
            (
                format!("ENOMEM: no locked memory left for a ring (limit {limit})"),
                "raise it: ulimit -l unlimited, or LimitMEMLOCK=infinity in the unit",
            )
        }
        libc::ENOSYS => (
            "ENOSYS: the kernel has no io_uring".to_owned(),
            "upgrade to Linux 6.1 or newer",
        ),
        libc::EPERM => (
            "EPERM: io_uring is forbidden here".to_owned(),
            "allow it: kernel.io_uring_disabled, seccomp profile, security module",
        ),
        libc::EINVAL => (
            "EINVAL: the kernel is older than 5.18".to_owned(),
            "upgrade to Linux 6.1 or newer",
        ),
        _ => (
            format!("{} ({error})", errno_name(errno)),
            "fix this error or use the pread pool",
        ),
    };
    Unavailable {
        why,
        remedy: remedy.to_owned(),
    }
}

/// Formats the soft limit of locked memory.
pub(crate) fn memlock_limit() -> String {
    match rlimit(Resource::LockedMemory).map(|limit| limit.rlim_cur) {
        Ok(libc::RLIM_INFINITY) => "unlimited".to_owned(),
        Ok(bytes) => format!("{} KiB", bytes / 1024),
        _ => "unknown".to_owned(),
    }
}

/// Returns this thread's seccomp mode, which shards inherit: 0 none, 1 strict, 2 filter.
pub(crate) fn seccomp_mode(proc: &Path) -> Option<u32> {
    let status = fs::read_to_string(proc.join("thread-self/status")).ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("Seccomp:"))?;
    line.trim().parse().ok()
}

pub(crate) fn read_trimmed(path: &Path) -> Option<String> {
    fs::read_to_string(path)
        .ok()
        .map(|text| text.trim().to_owned())
}

fn errno_name(errno: i32) -> String {
    match errno {
        libc::EPERM => "EPERM".to_owned(),
        libc::ENOSYS => "ENOSYS".to_owned(),
        libc::EACCES => "EACCES".to_owned(),
        libc::ENOMEM => "ENOMEM".to_owned(),
        libc::EMFILE => "EMFILE".to_owned(),
        other => format!("errno {other}"),
    }
}
