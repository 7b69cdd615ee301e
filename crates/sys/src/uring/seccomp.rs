//! Probes io_uring in a child process, because a seccomp filter may kill the caller.

use std::io;
use std::mem;

use crate::syscall::{check, retry};

/// The outcome of the probe.
#[derive(Debug)]
pub(crate) enum ChildVerdict {
    /// Setup, register and enter all succeeded.
    Works,
    /// A call failed with this errno.
    Errno(i32),
    /// The filter sent this signal.
    Signal(i32),
    /// `clone` or `waitpid` failed.
    Unknown(io::Error),
}

/// `struct io_uring_params`: 120 bytes; all zeros selects the defaults.
#[repr(C)]
struct Params([u64; 15]);

const REGISTER_PROBE: libc::c_uint = 8;
/// Added to the errno in the exit code if a call after `io_uring_setup` failed.
const LATER_STAGE: i32 = 128;

/// Forks a child that makes only raw system calls.
///
/// This must not disturb an embedding application, so it does not re-execute the program, raise
/// SIGCHLD or run `pthread_atfork` handlers.
pub(crate) fn try_in_child() -> ChildVerdict {
    // SAFETY: `clone` without flags is `fork`, so the child has its own copy of the address space.
    // It makes only calls that are safe between fork and exec (see `child`) and never returns.
    let pid = unsafe { libc::syscall(libc::SYS_clone, 0, 0, 0, 0, 0) };
    if pid == 0 {
        child();
    }
    let Ok(pid @ 1..) = libc::pid_t::try_from(pid) else {
        return ChildVerdict::Unknown(io::Error::last_os_error());
    };
    let mut status = 0;
    let pointer = &raw mut status;
    // A child without an exit signal is a "clone" child: only __WALL finds it.
    // SAFETY: the pointer covers one integer that this call may write.
    match retry(|| check(unsafe { libc::waitpid(pid, pointer, libc::__WALL) })) {
        Err(error) => ChildVerdict::Unknown(error),
        Ok(_) if libc::WIFSIGNALED(status) => ChildVerdict::Signal(libc::WTERMSIG(status)),
        Ok(_) => match libc::WEXITSTATUS(status) {
            0 => ChildVerdict::Works,
            code => ChildVerdict::Errno(code % LATER_STAGE),
        },
    }
}

/// Runs in the child, where allocating and locking are not allowed.
fn child() -> ! {
    // Being killed is expected, so disable core dumps and the application's SIGSYS handler.
    // SAFETY: this prctl takes only integers.
    unsafe { libc::prctl(libc::PR_SET_DUMPABLE, 0, 0, 0, 0) };
    // SAFETY: setting a signal to its default accesses no user memory.
    unsafe { libc::signal(libc::SIGSYS, libc::SIG_DFL) };
    let code = child_calls();
    // SAFETY: _exit does not return and runs no handlers.
    unsafe { libc::_exit(code) }
}

/// Tries setup, register and enter, since a filter may block any one of them.
fn child_calls() -> i32 {
    let mut params = Params([0; 15]);
    let pointer = &raw mut params;
    // SAFETY: the pointer covers one params that this call may write.
    let fd = unsafe { libc::syscall(libc::SYS_io_uring_setup, 4, pointer) };
    if fd < 0 {
        return errno().clamp(1, LATER_STAGE - 1);
    }
    // 16 bytes of header and 256 entries of 8 bytes.
    // SAFETY: an array of integers; all zeros is a valid value.
    let mut probe: [u64; 2 + 256] = unsafe { mem::zeroed() };
    let pointer = probe.as_mut_ptr();
    // SAFETY: the pointer covers a probe with the stated 256 entries.
    let code = unsafe {
        libc::syscall(
            libc::SYS_io_uring_register,
            fd,
            REGISTER_PROBE,
            pointer,
            256,
        )
    };
    if code < 0 {
        return LATER_STAGE + errno().clamp(1, LATER_STAGE - 1);
    }
    // SAFETY: the call submits nothing, waits for nothing and passes no pointer.
    let code = unsafe { libc::syscall(libc::SYS_io_uring_enter, fd, 0, 0, 0, 0, 0) };
    if code < 0 {
        LATER_STAGE + errno().clamp(1, LATER_STAGE - 1)
    } else {
        0
    }
}

fn errno() -> i32 {
    io::Error::last_os_error().raw_os_error().unwrap_or(0)
}
