//! The individual host checks.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use pelton_ordered::CompactSort;
use pelton_rings::PageBuf;

use crate::clock::nanos;
use crate::cpu::cgroup::quota;
use crate::cpu::process::cpus_allowed;
use crate::cpu::spin::{SpinInput, SpinVerdict, spin_verdict};
use crate::disk::plan::{
    Backend, DiskChoice, DiskPlan, kernel_release, memlock_limit, read_trimmed,
};
use crate::fs::anchored::{Access, AnchoredPath};
use crate::fs::descriptors::descriptors_needed;
use crate::fs::file::{IoMode, SegmentFile};
use crate::host::Fact;
use crate::host::limits::raw_fdatasync_ns;
use crate::syscall::{Resource, check, rlimit};
use crate::uring::{CQ_ENTRIES, SQ_ENTRIES};

pub(crate) fn kernel() -> Fact {
    let (release, version) = kernel_release();
    match version {
        Some(version) if version >= (6, 1) => Fact::ok("kernel", release),
        _ => Fact::warn(
            "kernel",
            release,
            "upgrade to Linux 6.1 or newer for the io_uring features that Pelton uses",
        ),
    }
}

pub(crate) fn disk_driver(shards: usize) -> Fact {
    let choice = match DiskChoice::from_env() {
        Ok(choice) => choice,
        Err(why) => {
            let remedy = "set the environment variable PELTON_DISK to one of these";
            return Fact::fail("disk driver", why, remedy);
        }
    };
    match DiskPlan::decide(choice, shards.max(1)) {
        Err(error) => Fact::fail("disk driver", error.why, error.remedy),
        Ok(plan) => {
            let report = plan.report();
            match (&report.why, &report.remedy) {
                (Some(why), Some(remedy)) => {
                    let name = match report.backend {
                        Backend::Uring => "io_uring",
                        Backend::Pread => "pread pool",
                    };
                    Fact::warn("disk driver", format!("{name}: {why}"), remedy.clone())
                }
                _ => Fact::ok("disk driver", report.to_string()),
            }
        }
    }
}

/// Returns the locked memory of a ring. Each of its two mappings takes whole pages.
fn ring_bytes(page_bytes: u64) -> u64 {
    const HEADER_BYTES: u64 = 320;
    let submissions = u64::from(SQ_ENTRIES) * 64;
    let queues = HEADER_BYTES + u64::from(CQ_ENTRIES) * 16 + u64::from(SQ_ENTRIES) * 4;
    submissions.next_multiple_of(page_bytes) + queues.next_multiple_of(page_bytes)
}

/// Returns whether the process with this folder of `/proc` is exempt from the locked memory limit.
/// Root in a container usually is not: it lacks the capability, or has it only in a user namespace.
fn has_ipc_lock(process: &Path) -> bool {
    const CAP_IPC_LOCK: u64 = 1 << 14;
    let status = read_trimmed(&process.join("status")).unwrap_or_default();
    let mask = status.lines().find_map(|it| it.strip_prefix("CapEff:"));
    let mask = mask.and_then(|it| u64::from_str_radix(it.trim(), 16).ok());
    let maps_all_users = |map: String| map.split_whitespace().eq(["0", "0", "4294967295"]);
    mask.is_some_and(|it| it & CAP_IPC_LOCK != 0)
        && read_trimmed(&process.join("uid_map")).is_none_or(maps_all_users)
}

pub(crate) fn memory_and_files(shards: usize) -> Vec<Fact> {
    let shards = shards.max(1);
    // SAFETY: sysconf takes an integer and accesses no user memory.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    let need = shards as u64 * ring_bytes(page_bytes.try_into().unwrap_or(4096));
    let text = format!("limit {}, {} KiB needed", memlock_limit(), need / 1024);
    let memory = if has_ipc_lock(Path::new("/proc/self")) {
        Fact::ok("locked memory", format!("{text}, exempt with CAP_IPC_LOCK"))
    } else if rlimit(Resource::LockedMemory).is_ok_and(|limit| limit.rlim_cur >= need) {
        Fact::ok("locked memory", text)
    } else {
        Fact::warn(
            "locked memory",
            text,
            "ulimit -l unlimited, or LimitMEMLOCK=infinity",
        )
    };

    let need = descriptors_needed(shards);
    // The hard limit: an engine that runs short raises the soft one to it.
    let limit = rlimit(Resource::OpenFiles).map_or(0, |limit| limit.rlim_max);
    let text = format!("limit {limit}, {need} needed");
    let files = if limit >= need {
        Fact::ok("open files", text)
    } else {
        Fact::fail(
            "open files",
            text,
            format!("ulimit -Hn {}", need.next_power_of_two()),
        )
    };
    vec![memory, files]
}

pub(crate) fn cpus(shards: usize) -> Vec<Fact> {
    let allowed = cpus_allowed();
    let count = allowed.len();
    let text = format!("{allowed} allowed, {shards} shards");
    let cpus = if shards <= count {
        Fact::ok("CPUs", text)
    } else {
        Fact::warn("CPUs", text, format!("use at most {count} shards"))
    };
    let limit = quota();
    let quota_milli_cpus = limit.as_ref().map(|quota| quota.milli_cpus);
    let quota = match &limit {
        None => Fact::ok("CPU quota", "none"),
        Some(quota) => {
            let text = format!(
                "{}.{:03} CPUs, set by {}",
                quota.milli_cpus / 1000,
                quota.milli_cpus % 1000,
                quota.set_by.display()
            );
            if (quota.milli_cpus as usize) < count * 1000 {
                let remedy = "raise cpu.max to the allowed CPUs, or allow fewer CPUs: an exhausted \
                              quota stalls the engine for up to 100 ms";
                Fact::warn("CPU quota", text, remedy)
            } else {
                Fact::ok("CPU quota", text)
            }
        }
    };
    let verdict = spin_verdict(&SpinInput {
        shards,
        polling_consumers: 0,
        consumer_shares_cpu: false,
        cpus_allowed: count,
        quota_milli_cpus,
    });
    let spinning = match verdict {
        SpinVerdict::Off(_) => {
            let remedy =
                "add CPUs or use fewer shards; a wake-up without spinning takes 13 to 31 us";
            Fact::warn("spinning", verdict.to_string(), remedy)
        }
        _ => Fact::ok("spinning", verdict.to_string()),
    };
    vec![cpus, quota, spinning]
}

pub(crate) fn scheduler() -> Vec<Fact> {
    let tick = match tick_hz() {
        Some(hz) => Fact::ok("tick", format!("{hz} Hz, {} us", 1_000_000 / hz)),
        None => Fact::ok("tick", "unknown"),
    };
    let preemption = match read_trimmed(Path::new("/sys/kernel/debug/sched/preempt")) {
        Some(text) => Fact::ok("preemption", text),
        None => {
            let version = read_trimmed(Path::new("/proc/sys/kernel/version")).unwrap_or_default();
            let word = version.split(' ').find(|word| word.starts_with("PREEMPT"));
            Fact::ok("preemption", word.unwrap_or("none").to_owned())
        }
    };
    let autogroup = match read_trimmed(Path::new("/proc/sys/kernel/sched_autogroup_enabled")) {
        Some(text) if text == "1" => Fact::ok("autogroup", "on"),
        Some(_) => Fact::ok("autogroup", "off"),
        None => Fact::ok("autogroup", "not there"),
    };
    vec![tick, preemption, autogroup]
}

/// Returns `CONFIG_HZ` if the kernel configuration is readable.
fn tick_hz() -> Option<u32> {
    let release = read_trimmed(Path::new("/proc/sys/kernel/osrelease"))?;
    let config = fs::read_to_string(format!("/boot/config-{release}")).ok()?;
    let line = config
        .lines()
        .find_map(|line| line.strip_prefix("CONFIG_HZ="))?;
    line.trim().parse().ok().filter(|hz| *hz > 0)
}

pub(crate) fn clock_source() -> Fact {
    let path = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
    match read_trimmed(Path::new(path)) {
        None => Fact::ok("clock", "unknown"),
        Some(name) if ["tsc", "kvm-clock", "arch_sys_counter"].contains(&name.as_str()) => {
            Fact::ok("clock", name)
        }
        Some(name) => {
            let remedy =
                "a clock read is a system call; boot with clocksource=tsc where it is stable";
            Fact::warn("clock", name, remedy)
        }
    }
}

pub(crate) fn data_dir(dir: &Path) -> Vec<Fact> {
    if !dir.is_dir() {
        let text = format!("{} is not a directory", dir.display());
        return vec![Fact::fail(
            "data directory",
            text,
            format!("mkdir -p {}", dir.display()),
        )];
    }
    let kind = file_system(dir);
    let text = format!("{} on {kind}", dir.display());
    let location = match kind.as_str() {
        "tmpfs" | "ramfs" => Fact::warn(
            "data directory",
            text,
            "use a disk: this file system is lost on reboot",
        ),
        "nfs" | "overlayfs" => Fact::warn(
            "data directory",
            text,
            "use a local file system (ext4, xfs)",
        ),
        _ => Fact::ok("data directory", text),
    };
    let direct = match with_scratch(dir, 0, |file| (file.io_mode(), file.direct_align())) {
        Err(error) => Fact::fail(
            "O_DIRECT",
            error.to_string(),
            "make the directory writable for this user",
        ),
        Ok((IoMode::Direct, align)) => Fact::ok("O_DIRECT", format!("{align} bytes aligned")),
        Ok(_) => Fact::warn(
            "O_DIRECT",
            format!("not supported by {kind}"),
            "use ext4 or xfs: backlog reads go through the page cache here",
        ),
    };
    vec![location, direct, synced_write(dir)]
}

/// Makes the call with which the commit thread writes.
fn synced_write(dir: &Path) -> Fact {
    const NAME: &str = "synced write";
    let commit = |file: &SegmentFile| {
        let written = file.commit_once(IoMode::Buffered, 0, &[0; 4096]);
        written.map(|_| file.lacks_dsync())
    };
    match with_scratch(dir, 0, commit).flatten() {
        Ok(false) => Fact::ok(NAME, "RWF_DSYNC"),
        Ok(true) => Fact::warn(
            NAME,
            "RWF_DSYNC is refused, so a commit is a write and an fdatasync",
            "allow pwritev2 with that flag, which saves a system call",
        ),
        Err(error) => Fact::fail(NAME, error.to_string(), "check the directory and its disk"),
    }
}

/// Measures durable writes for half of the time and cold reads for the other.
pub(crate) fn measure(dir: &Path, time: Duration) -> Vec<Fact> {
    let half = time / 2;
    let durable = match durable_ns(dir, half) {
        Err(error) => Fact::fail(
            "durable 4 KiB",
            error.to_string(),
            "check the directory and its disk",
        ),
        Ok(ns) => {
            let text = format!("{} us", ns / 1000);
            if near_tick(ns, tick_hz().unwrap_or(250)) {
                let remedy = "CPUs oversubscribed: a sync takes whole scheduler ticks; give this \
                              machine fewer busy threads or more CPUs";
                Fact::warn("durable 4 KiB", text, remedy)
            } else {
                Fact::ok("durable 4 KiB", text)
            }
        }
    };
    let read = match read_ns(dir, half) {
        Err(error) => Fact::fail(
            "read 4 KiB",
            error.to_string(),
            "check the directory and its disk",
        ),
        Ok(ns) => Fact::ok("read 4 KiB", format!("{} us", ns / 1000)),
    };
    vec![durable, read]
}

/// Returns whether `ns` is within 5% of a multiple of the scheduler tick.
fn near_tick(ns: u64, hz: u32) -> bool {
    let tick = 1_000_000_000 / u64::from(hz.max(1));
    let times = (ns + tick / 2) / tick;
    times > 0 && ns.abs_diff(times * tick) * 20 <= times * tick
}

fn durable_ns(dir: &Path, time: Duration) -> std::io::Result<u64> {
    let one = raw_fdatasync_ns(dir, 1)?.max(1);
    let rounds = nanos(time) / one;
    raw_fdatasync_ns(dir, usize::try_from(rounds.clamp(3, 10_000)).unwrap_or(3))
}

fn read_ns(dir: &Path, time: Duration) -> std::io::Result<u64> {
    const PAGES: u64 = 1024;
    with_scratch(dir, PAGES, |file| {
        let mut memory = PageBuf::new(4096);
        let (start, mut took) = (Instant::now(), Vec::new());
        while took.len() < 3 || (start.elapsed() < time && took.len() < 10_000) {
            // Stride through the file to defeat readahead.
            let page = (took.len() as u64 * 389) % PAGES;
            let before = Instant::now();
            file.read_once(file.io_mode(), page * 4096, memory.as_mut_slice())?;
            took.push(before.elapsed().as_nanos());
        }
        took.compact_sort();
        Ok(u64::try_from(took[took.len() / 2]).unwrap_or(u64::MAX))
    })?
}

/// Calls `run` with a synced temporary file of `pages` 4 KiB pages.
fn with_scratch<T>(
    dir: &Path,
    pages: u64,
    run: impl FnOnce(&SegmentFile) -> T,
) -> std::io::Result<T> {
    let path = dir.join(format!(".pelton-check-{}", std::process::id()));
    let _ = fs::remove_file(&path);
    let file = SegmentFile::open(&AnchoredPath::of_file(&path)?, Access::CreateNew, true)?;
    let filled = crate::fs::file::zero_range(&file, 0, pages * 4096);
    let result = filled.map(|()| run(&file));
    let _ = fs::remove_file(&path);
    result
}

/// Returns the name of the file system that contains `dir`.
fn file_system(dir: &Path) -> String {
    let Ok(path) = crate::fs::file::c_path(dir) else {
        return "unknown".to_owned();
    };
    // SAFETY: a statfs contains only integers; all zeros is a valid value.
    let mut stat: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: the path is a C string and `stat` is writable; both outlive the call.
    if check(unsafe { libc::statfs(path.as_ptr(), &raw mut stat) }).is_err() {
        return "unknown".to_owned();
    }
    // Constants from linux/magic.h. Their type varies by target, but the low 32 bits do not.
    match stat.f_type as u32 {
        0xef53 => "ext4".to_owned(),
        0x5846_5342 => "xfs".to_owned(),
        0x9123_683e => "btrfs".to_owned(),
        0x0102_1994 => "tmpfs".to_owned(),
        0x8584_58f6 => "ramfs".to_owned(),
        0x794c_7630 => "overlayfs".to_owned(),
        0x6969 => "nfs".to_owned(),
        0xf2f5_2010 => "f2fs".to_owned(),
        0x2fc1_2fc1 => "zfs".to_owned(),
        other => format!("file system {other:#x}"),
    }
}

#[cfg(test)]
mod tests {
    use super::{has_ipc_lock, near_tick, ring_bytes};

    #[test]
    fn a_ring_takes_whole_pages() {
        let kib = [4, 16, 64].map(|page| ring_bytes(page << 10) >> 10);
        assert_eq!(kib, [36, 48, 128]);
    }

    #[test]
    fn root_in_a_container_is_not_exempt_from_the_locked_memory_limit() {
        let dir = tempfile::tempdir().unwrap();
        for (mask, users, is_exempt) in [
            ("000001ffffffffff", "  0  0 4294967295", true),
            ("00000000a80425fb", "  0  0 4294967295", false),
            ("000001ffffffffff", "  0  1000  1", false),
        ] {
            std::fs::write(dir.path().join("status"), format!("CapEff:\t{mask}\n")).unwrap();
            std::fs::write(dir.path().join("uid_map"), users).unwrap();
            assert_eq!(has_ipc_lock(dir.path()), is_exempt, "{mask} {users}");
        }
    }

    #[test]
    fn detects_latency_near_a_tick_multiple() {
        for (ns, expected) in [
            (160_000, false),
            (3_900_000, true),
            (4_000_000, true),
            (8_300_000, true),
            (6_000_000, false),
            (0, false),
        ] {
            assert_eq!(near_tick(ns, 250), expected, "{ns}");
        }
    }
}
