//! Probes io_uring and thread priorities in a child process, because a seccomp filter may kill the caller.

use std::ffi::{c_int, c_void};
use std::{io, mem, ptr};

use crate::cpu::priority::{Priority, seccomp_filters};
use crate::cpu::spawn::ThreadPolicy;
use crate::syscall::{check, retry};

/// The outcome of the probe.
#[derive(Debug)]
pub(crate) enum ChildVerdict {
    /// All calls succeeded.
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

const STACK_BYTES: usize = 64 << 10;

unsafe extern "C" {
    // ThreadSanitizer intercepts `clone` and takes it for a fork, but not glibc's other name for it.
    #[cfg_attr(target_env = "gnu", link_name = "__clone")]
    fn clone(
        body: extern "C" fn(*mut c_void) -> c_int,
        stack: *mut c_void,
        flags: c_int,
        argument: *mut c_void,
        ...
    ) -> c_int;
}

/// Tries the system calls of io_uring.
pub(crate) fn try_in_child() -> ChildVerdict {
    run_in_child(child_calls)
}

/// Lets `policy` set priorities under the caller's filters, if a child survives doing so.
pub(crate) fn try_priorities(policy: ThreadPolicy) -> ThreadPolicy {
    let calls = || {
        let _a_refusal_is_harmless = [Priority::Prompt, Priority::Background].map(Priority::apply);
        0
    };
    match seccomp_filters() {
        Some(filters @ 1..) if matches!(run_in_child(calls), ChildVerdict::Works) => {
            policy.with_tested_filters(filters)
        }
        _ => policy,
    }
}

/// Starts a child that makes only raw system calls, and waits for it.
///
/// This must not disturb an embedding program, so it does not re-execute it, raise SIGCHLD or run
/// `pthread_atfork` handlers. The child shares the program's memory, as with `vfork`: after a `fork`,
/// the program's next write to each of its pages would be a page fault.
///
/// It needs Linux 5.16. Before that, SIGSYS also kills every process that shares the memory.
fn run_in_child(mut calls: fn() -> i32) -> ChildVerdict {
    let mut stack = vec![0_u128; STACK_BYTES / size_of::<u128>()];
    let top = stack.as_mut_ptr_range().end.cast();
    let flags = libc::CLONE_VM | libc::CLONE_VFORK;
    // SAFETY: the child writes only to `stack`, which is aligned, and to this thread's `errno`.
    // CLONE_VFORK suspends this thread until the child has exited.
    let pid = match check(unsafe { clone(child, top, flags, (&raw mut calls).cast()) }) {
        Ok(pid) => pid,
        Err(error) => return ChildVerdict::Unknown(error),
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
extern "C" fn child(calls: *mut c_void) -> c_int {
    // No handler of the program may run here. A filter's SIGSYS kills a process that blocks it.
    let (all, none) = (u64::MAX, ptr::null_mut::<u64>());
    let call = libc::SYS_rt_sigprocmask;
    // SAFETY: the mask has the stated size, and the pointer for the old one may be null.
    unsafe {
        libc::syscall(
            call,
            libc::SIG_SETMASK,
            &raw const all,
            none,
            size_of::<u64>(),
        )
    };
    // Being killed is expected, and should leave no core dump. PR_SET_DUMPABLE would affect the
    // program too. Unlike a limit of 0, one of a single byte also stops a dump to a pipe.
    let limit = [1_u64; 2];
    // SAFETY: the array is a soft and a hard limit, and the pointer for the old ones may be null.
    unsafe {
        libc::syscall(
            libc::SYS_prlimit64,
            0,
            libc::RLIMIT_CORE,
            &raw const limit,
            none,
        )
    };
    // SAFETY: this points to the argument of `run_in_child`, whose thread is suspended.
    let calls = unsafe { *calls.cast::<fn() -> i32>() };
    calls()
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
