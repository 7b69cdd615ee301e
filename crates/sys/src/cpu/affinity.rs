//! CPU affinity masks.

use std::fmt;
use std::io;
use std::mem;

use crate::cpu::list::{CPUS_MAX, format_cpu_list};
use crate::syscall::check;

const WORD_BITS: usize = libc::c_ulong::BITS as usize;

/// An affinity mask of CPUs 0 to 8,191.
///
/// The kernel refuses a mask with fewer bits than the host has possible CPUs, and libc's has only
/// 1,024.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct CpuSet([libc::c_ulong; CPUS_MAX / WORD_BITS]);

impl CpuSet {
    /// Creates an empty set.
    #[must_use]
    pub fn empty() -> Self {
        Self([0; _])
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
        let (size, mask) = (size_of::<CpuSet>(), set.0.as_mut_ptr().cast());
        // SAFETY: the pointer covers `size` bytes that this call may write.
        check(unsafe { libc::sched_getaffinity(thread, size, mask) })?;
        Ok(set)
    }

    /// Adds a CPU.
    ///
    /// # Errors
    /// `InvalidInput` if `cpu` is 8,192 or greater.
    pub fn add(&mut self, cpu: usize) -> io::Result<()> {
        if cpu >= CPUS_MAX {
            let text = format!("CPU {cpu} exceeds the set's capacity of {CPUS_MAX}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        self.0[cpu / WORD_BITS] |= 1 << (cpu % WORD_BITS);
        Ok(())
    }

    /// Returns whether the set contains `cpu`.
    #[must_use]
    pub fn contains(&self, cpu: usize) -> bool {
        (self.0.get(cpu / WORD_BITS)).is_some_and(|word| word >> (cpu % WORD_BITS) & 1 == 1)
    }

    /// Iterates over the CPUs in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        let words = self
            .0
            .iter()
            .rposition(|&it| it != 0)
            .map_or(0, |it| it + 1);
        (0..words * WORD_BITS).filter(|cpu| self.contains(*cpu))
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
        let (size, mask) = (size_of::<CpuSet>(), self.0.as_ptr().cast());
        // SAFETY: the pointer covers `size` bytes that outlive the call.
        check(unsafe { libc::sched_setaffinity(0, size, mask) })?;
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

    /// Returns the CPUs that fit libc's mask.
    pub(crate) fn to_libc(self) -> libc::cpu_set_t {
        // SAFETY: libc's mask is a shorter array of the same integers.
        unsafe { mem::transmute_copy(&self.0) }
    }
}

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
        set.add(8191).expect("the highest number");
        assert_eq!(set.to_string(), "0-2,5,7-8,8191");
        assert!(set.add(8192).is_err());
        assert!(!set.contains(4096) && !set.contains(10_000));
    }
}
