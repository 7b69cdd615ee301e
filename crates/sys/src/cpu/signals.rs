//! Keeps asynchronous signals away from Pelton's threads.
//!
//! The kernel gives a signal for the process to any thread that does not block it. One of Pelton's
//! could otherwise take a signal that the program awaits with `sigwait` or `signalfd`.

use std::{mem, ptr};

/// The signals that Pelton's threads do not block. The first seven report a fault of the thread
/// itself, and blocking them would bypass the program's crash handler. The last two are the timers
/// of profilers, which must interrupt the thread that uses the CPU.
const UNBLOCKED: [libc::c_int; 9] = [
    libc::SIGSEGV,
    libc::SIGBUS,
    libc::SIGFPE,
    libc::SIGILL,
    libc::SIGTRAP,
    libc::SIGSYS,
    libc::SIGABRT,
    libc::SIGPROF,
    libc::SIGVTALRM,
];

/// Runs `start` with asynchronous signals blocked. The threads that it creates inherit that mask, so
/// there is no moment in which they accept one.
pub(super) fn with_signals_blocked<T>(start: impl FnOnce() -> T) -> T {
    let _restore = RestoreSignals(block_signals());
    start()
}

/// Blocks asynchronous signals in the calling thread, and returns its previous mask.
pub(super) fn block_signals() -> libc::sigset_t {
    // SAFETY: a sigset_t contains only integers; all zeros is a valid value.
    let [mut blocked, mut previous]: [libc::sigset_t; 2] = unsafe { mem::zeroed() };
    // SAFETY: the set is valid for writes.
    unsafe { libc::sigfillset(&raw mut blocked) };
    for signal in UNBLOCKED {
        // SAFETY: the set is initialized and valid for writes.
        unsafe { libc::sigdelset(&raw mut blocked, signal) };
    }
    // SAFETY: both sets outlive the call, which writes only the second.
    unsafe { libc::pthread_sigmask(libc::SIG_BLOCK, &raw const blocked, &raw mut previous) };
    previous
}

/// Sets the signal mask of the calling thread when dropped.
struct RestoreSignals(libc::sigset_t);

impl Drop for RestoreSignals {
    fn drop(&mut self) {
        // SAFETY: the set outlives the call, and the pointer for the old mask may be null.
        unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &raw const self.0, ptr::null_mut()) };
    }
}
