//! CPU affinity masks.

use std::fmt;
use std::io;
use std::mem;

use crate::cpu::list::{CPUS_MAX, format_cpu_list};
use crate::syscall::check;

/// An affinity mask of CPUs 0 to 1,023.
#[derive(Clone, Copy)]
pub struct CpuSet(libc::cpu_set_t);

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
        Self::of_thread(0)
    }

    /// Returns the affinity mask of the thread with the kernel's id `thread`, where 0 is the caller.
    pub(crate) fn of_thread(thread: libc::pid_t) -> io::Result<Self> {
        let mut set = Self::empty();
        let size = mem::size_of::<libc::cpu_set_t>();
        // SAFETY: the pointer covers `size` bytes that this call may write.
        check(unsafe { libc::sched_getaffinity(thread, size, &raw mut set.0) })?;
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

    /// Like [`CpuSet::apply`], but leaves a mask alone that is right already. A seccomp filter may
    /// kill a process that sets one, and a mask that was never set follows the cpuset when that grows.
    pub(crate) fn apply_if_different(&self) -> io::Result<()> {
        match Self::of_this_thread() {
            Ok(own) if own == *self => Ok(()),
            _ => self.apply(),
        }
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
    use super::CpuSet;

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
}
