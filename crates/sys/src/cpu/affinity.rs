//! CPU affinity and thread pinning.

use std::fmt;
use std::io;
use std::mem;
use std::sync::OnceLock;

use crate::cpu::list::{CPUS_MAX, format_cpu_list};
use crate::syscall::check;

/// An affinity mask of CPUs 0 to 1,023.
#[derive(Clone, Copy)]
pub struct CpuSet(libc::cpu_set_t);

/// Returns the CPUs available to the process at the first call, or an empty set on error.
///
/// [`pin`] calls this first, so pinning does not affect the result.
#[must_use]
pub fn cpus_allowed() -> &'static CpuSet {
    static BEFORE_PINNING: OnceLock<CpuSet> = OnceLock::new();
    BEFORE_PINNING.get_or_init(|| CpuSet::of_this_thread().unwrap_or_else(|_| CpuSet::empty()))
}

/// Pins the calling thread to `cpu`.
///
/// # Errors
/// EINVAL if the CPU does not exist or is outside the cpuset. Callers should report this and
/// continue unpinned.
pub fn pin(cpu: usize) -> io::Result<()> {
    let _ = cpus_allowed();
    // `core_affinity` panics on a number that does not fit a mask.
    CpuSet::empty().add(cpu)?;
    match core_affinity::set_for_current(core_affinity::CoreId { id: cpu }) {
        true => Ok(()),
        false => Err(io::Error::last_os_error()),
    }
}

impl CpuSet {
    /// Creates an empty set.
    #[must_use]
    pub fn empty() -> Self {
        // SAFETY: a cpu_set_t is an array of integers; all zeros is the empty set.
        Self(unsafe { mem::zeroed() })
    }

    /// Returns the affinity mask of the calling thread.
    ///
    /// # Errors
    /// EINVAL if the kernel's mask is larger than a `CpuSet`.
    pub fn of_this_thread() -> io::Result<Self> {
        let mut set = Self::empty();
        let size = mem::size_of::<libc::cpu_set_t>();
        // SAFETY: the pointer covers `size` bytes that this call may write.
        check(unsafe { libc::sched_getaffinity(0, size, &raw mut set.0) })?;
        Ok(set)
    }

    /// Adds a CPU.
    ///
    /// # Errors
    /// `InvalidInput` if `cpu` is 1,024 or greater.
    pub fn add(&mut self, cpu: usize) -> io::Result<()> {
        if cpu >= CPUS_MAX {
            let text = format!("CPU {cpu} exceeds the set's capacity of {CPUS_MAX}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        // SAFETY: `cpu` is below the capacity of the set, checked above.
        unsafe { libc::CPU_SET(cpu, &mut self.0) };
        Ok(())
    }

    /// Returns whether the set contains `cpu`.
    #[must_use]
    pub fn contains(&self, cpu: usize) -> bool {
        if cpu >= CPUS_MAX {
            return false;
        }
        // SAFETY: `cpu` is below the capacity of the set, checked above.
        unsafe { libc::CPU_ISSET(cpu, &self.0) }
    }

    /// Iterates over the CPUs in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        (0..CPUS_MAX).filter(|cpu| self.contains(*cpu))
    }

    /// Returns the number of CPUs.
    #[must_use]
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// Sets the affinity mask of the calling thread.
    ///
    /// # Errors
    /// EINVAL if the set contains no available CPU.
    pub fn apply(&self) -> io::Result<()> {
        let size = mem::size_of::<libc::cpu_set_t>();
        // SAFETY: the pointer covers `size` bytes that outlive the call.
        check(unsafe { libc::sched_setaffinity(0, size, &raw const self.0) })?;
        Ok(())
    }

    pub(crate) fn raw(&self) -> &libc::cpu_set_t {
        &self.0
    }
}

impl PartialEq for CpuSet {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for CpuSet {}

impl fmt::Debug for CpuSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Uses the kernel's list format: `0-3,8`.
impl fmt::Display for CpuSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_cpu_list(self.iter()))
    }
}

#[cfg(test)]
mod tests {
    use super::{CpuSet, cpus_allowed, pin};

    fn current_cpu() -> Option<usize> {
        // SAFETY: sched_getcpu takes no arguments and accesses no user memory.
        usize::try_from(unsafe { libc::sched_getcpu() }).ok()
    }

    #[test]
    fn displays_in_kernel_list_format() {
        let mut set = CpuSet::empty();
        for cpu in [0, 1, 2, 5, 7, 8] {
            set.add(cpu).expect("a small number");
        }
        assert_eq!(set.to_string(), "0-2,5,7-8");
        assert_eq!(set.len(), 6);
        assert!(set.add(1024).is_err());
        assert!(!set.contains(4096));
    }

    #[test]
    fn pinning_does_not_change_cpus_allowed() {
        let before = *cpus_allowed();
        let cpu = before.iter().next().expect("one CPU at least");
        let seen = crate::spawn_named("pinned", move || {
            pin(cpu).expect("an allowed CPU");
            (
                CpuSet::of_this_thread().expect("a mask").len(),
                current_cpu(),
            )
        });
        let (len, ran_on) = seen.expect("a thread").join().expect("no panic");
        assert_eq!((len, ran_on), (1, Some(cpu)));
        assert_eq!(*cpus_allowed(), before);
    }

    #[test]
    fn pinning_to_missing_cpu_fails() {
        assert!(pin(1024).is_err());
        assert!(pin(1023).is_err() || cpus_allowed().contains(1023));
    }
}
