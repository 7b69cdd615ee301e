//! Tells the kernel which threads a message waits for, and which can wait themselves.

use std::{fs, io, mem};

use crate::syscall::check;

/// The shortest time slice that Linux grants.
const SHORT_SLICE_NS: u64 = 100_000;
/// Leaves about a tenth of a busy CPU. A thread with less could hold a lock of the file system for
/// so long that commits wait for it.
const BACKGROUND_NICENESS: i32 = 10;
/// The lowest level of the best-effort class. The idle class can wait for seconds.
const BACKGROUND_IO: libc::c_long = 2 << 13 | 7;
const IOPRIO_WHO_PROCESS: libc::c_int = 1;

/// How a thread competes with those of the program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Priority {
    /// Like the thread that starts it.
    #[default]
    Inherited,
    /// With a short time slice. From Linux 6.12 on, such a thread preempts a busy one when it wakes.
    /// Its share of the CPU stays the same.
    Prompt,
    /// With a small share of a busy CPU and disk. Only a privileged thread could undo this.
    Background,
}

impl Priority {
    /// Applies to the calling thread. A seccomp filter may kill the caller. Does not allocate.
    pub(crate) fn apply(self) -> io::Result<()> {
        match self {
            Priority::Inherited => Ok(()),
            Priority::Prompt => change_scheduling(|it| it.sched_runtime = SHORT_SLICE_NS),
            Priority::Background => {
                change_scheduling(|it| it.sched_nice += BACKGROUND_NICENESS).and(lower_io())
            }
        }
    }
}

/// Changes the attributes of the calling thread, unless the program has chosen a policy for it.
fn change_scheduling(change: impl FnOnce(&mut libc::sched_attr)) -> io::Result<()> {
    // SAFETY: a sched_attr contains only integers; all zeros is a valid value.
    let mut attributes: libc::sched_attr = unsafe { mem::zeroed() };
    let (pointer, size) = (&raw mut attributes, size_of::<libc::sched_attr>());
    // SAFETY: the pointer covers `size` bytes that this call may write.
    check(unsafe { libc::syscall(libc::SYS_sched_getattr, 0, pointer, size, 0) } as libc::c_int)?;
    if attributes.sched_policy != libc::SCHED_OTHER.cast_unsigned() {
        return Ok(());
    }
    change(&mut attributes);
    // SAFETY: the attributes outlive the call, and state their own size.
    let code = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    check(code as libc::c_int).map(drop)
}

fn lower_io() -> io::Result<()> {
    // SAFETY: the call takes only integers.
    if unsafe { libc::syscall(libc::SYS_ioprio_get, IOPRIO_WHO_PROCESS, 0) } >= BACKGROUND_IO {
        return Ok(());
    }
    // SAFETY: the call takes only integers.
    let code = unsafe { libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, BACKGROUND_IO) };
    check(code as libc::c_int).map(drop)
}

/// Returns the number of seccomp filters of the calling thread, if the kernel tells.
pub(crate) fn seccomp_filters() -> Option<u32> {
    let status = fs::read_to_string("/proc/thread-self/status").ok()?;
    let count = (status.lines()).find_map(|line| line.strip_prefix("Seccomp_filters:"))?;
    count.trim().parse().ok()
}
