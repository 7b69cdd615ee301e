//! The CPUs of the process, as opposed to those of one pinned thread.
//!
//! Linux has an affinity mask for each thread and none for a process. Like `taskset -p`, this module
//! takes the main thread's mask for that of the process. A program may also pin its main thread,
//! though, so the mask is recorded before `main` runs and whenever it is seen unpinned.

use std::cell::Cell;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread::Builder;
use std::{fs, io};

use crate::cpu::affinity::CpuSet;
use crate::cpu::cgroup::quota;
use crate::cpu::list::CPUS_MAX;
use crate::cpu::signals::with_signals_blocked;

/// The last mask of the main thread that was not the result of pinning it, by CPU. A lock could be
/// inherited by a forked child while it is held.
static RECORDED: [AtomicBool; CPUS_MAX] = [const { AtomicBool::new(false) }; CPUS_MAX];
/// The number of Pelton's threads that run on the CPUs of the process.
static UNPINNED_THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static UNPINNED: Cell<Option<Unpinned>> = const { Cell::new(None) };
}

/// Counts its thread in [`UNPINNED_THREADS`] until it is dropped.
struct Unpinned;

impl Drop for Unpinned {
    fn drop(&mut self) {
        UNPINNED_THREADS.fetch_sub(1, SeqCst);
    }
}

// SAFETY: the loader calls each entry of this section as a C function. This one takes no arguments,
// does not unwind, and needs nothing that Rust's runtime sets up.
#[cfg(not(miri))]
#[unsafe(link_section = ".init_array")]
#[used]
static RECORD_AT_LOAD: extern "C" fn() = {
    extern "C" fn record_at_load() {
        record(&main_thread_cpus());
    }
    record_at_load
};

/// Returns the CPUs of the process, or an empty set on error. `taskset` and the cpuset limit them,
/// but the pinning of a thread does not.
#[must_use]
pub fn cpus_allowed() -> CpuSet {
    let main = main_thread_cpus();
    if main.len() == 1 {
        let recorded = recorded();
        if recorded != main && !recorded.is_empty() && !is_whole_process_on(&main) {
            return within_cpuset(recorded).unwrap_or(recorded);
        }
    }
    record(&main);
    main
}

/// Returns how many threads of the process can run at once, given its CPUs and its quota. Unlike
/// [`std::thread::available_parallelism`], it does not depend on the pinning of the caller.
#[must_use]
pub fn parallelism() -> usize {
    let quota_cpus = quota().map_or(usize::MAX, |it| it.milli_cpus as usize / 1_000);
    cpus_allowed().len().min(quota_cpus).max(1)
}

/// Pins the calling thread to `cpu`.
///
/// # Errors
/// EINVAL if the CPU does not exist or is outside the cpuset. Callers should report this and
/// continue unpinned.
pub fn pin(cpu: usize) -> io::Result<()> {
    let mut only = CpuSet::empty();
    only.add(cpu)?;
    // The caller may be the main thread, whose mask must be recorded first.
    let _ = cpus_allowed();
    UNPINNED.set(None);
    // `core_affinity` panics on a number that does not fit libc's mask.
    if cpu >= 8 * size_of::<libc::cpu_set_t>() {
        return only.apply();
    }
    match core_affinity::set_for_current(core_affinity::CoreId { id: cpu }) {
        true => Ok(()),
        false => Err(io::Error::last_os_error()),
    }
}

/// Moves the calling thread, which Pelton has started, to `cpus` if it can.
pub fn confine(cpus: &CpuSet) {
    UNPINNED.set(None);
    // The cpuset may have lost the CPUs since they were checked.
    if cpus.apply_if_different().is_err() {
        unpin();
    }
}

/// Lets the calling thread, which is new, run on the CPUs of the process.
pub(super) fn unpin() {
    if cpus_allowed().apply_if_different().is_ok() {
        UNPINNED_THREADS.fetch_add(1, SeqCst);
        UNPINNED.set(Some(Unpinned));
    }
}

fn main_thread_cpus() -> CpuSet {
    CpuSet::of_thread(std::process::id().cast_signed()).unwrap_or_else(|_| CpuSet::empty())
}

fn record(cpus: &CpuSet) {
    for (cpu, is_allowed) in RECORDED.iter().enumerate() {
        is_allowed.store(cpus.contains(cpu), Relaxed);
    }
}

fn recorded() -> CpuSet {
    let mut cpus = CpuSet::empty();
    for cpu in (0..CPUS_MAX).filter(|&cpu| RECORDED[cpu].load(Relaxed)) {
        let _always_fits = cpus.add(cpu);
    }
    cpus
}

/// Returns whether every thread has been moved to `cpus`, as `taskset -a -p` does. The program's own
/// threads prove nothing, because they inherit the pinning of the main thread. So at least one must
/// be an unpinned thread of Pelton.
fn is_whole_process_on(cpus: &CpuSet) -> bool {
    let has_unpinned = || UNPINNED_THREADS.load(SeqCst) > 0;
    let all_match = |threads: fs::ReadDir| {
        let ids = (threads.flatten()).filter_map(|it| it.file_name().to_str()?.parse().ok());
        let masks = Vec::from_iter(ids.flat_map(CpuSet::of_thread));
        // A forked child inherits the count, but none of the threads.
        masks.len() > 1 && masks.iter().all(|mask| mask == cpus)
    };
    // The count is read again, because that thread may have exited during the scan.
    has_unpinned() && fs::read_dir("/proc/self/task").is_ok_and(all_match) && has_unpinned()
}

/// Returns those of `cpus` that the cpuset still has. The kernel tells that only to a thread that
/// asks for them, so a temporary thread does.
fn within_cpuset(cpus: CpuSet) -> Option<CpuSet> {
    let probe = move || {
        let _keeps_its_mask_on_error = cpus.apply();
        CpuSet::of_this_thread().ok()
    };
    // `spawn_named` would call this function again.
    let thread =
        with_signals_blocked(|| Builder::new().name("pelton-cpus".to_owned()).spawn(probe));
    thread.ok()?.join().ok()?
}

#[cfg(test)]
mod tests {
    use super::{CpuSet, cpus_allowed, pin};
    use crate::spawn_named;

    #[test]
    fn pinning_affects_neither_cpus_allowed_nor_new_threads() {
        let before = cpus_allowed();
        let cpu = before.iter().next().expect("one CPU at least");
        let own = || CpuSet::of_this_thread().expect("a mask");
        let pinned = spawn_named("pinned", move || {
            pin(cpu).expect("an allowed CPU");
            assert_eq!(Vec::from_iter(own().iter()), [cpu]);
            assert_eq!(cpus_allowed(), before);
            let child = spawn_named("child", own).expect("a thread");
            assert_eq!(child.join().expect("no panic"), before);
        });
        pinned.expect("a thread").join().expect("no panic");
    }

    #[test]
    fn pinning_to_missing_cpu_fails() {
        for cpu in [1023, 1024, 8192] {
            assert!(pin(cpu).is_err() || cpus_allowed().contains(cpu));
        }
    }
}
