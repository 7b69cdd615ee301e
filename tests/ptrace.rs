//! Runs a test as a child under ptrace, which needs no privilege for one's own children. Test binaries
//! include this file with `#[path]`.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};

use nix::errno::Errno;
use nix::libc;
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// Set to the name of its test in the child's environment.
const CHILD: &str = "PELTON_TRACED_CHILD";

/// The result register on system call entry. No traced call returns this value.
pub(crate) const BEFORE: i64 = -(libc::ENOSYS as i64);

/// A thread that has stopped before or after a system call.
#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "not every test binary reads all fields")]
pub(crate) struct Stop {
    pub(crate) thread: Pid,
    pub(crate) number: i64,
    /// They are valid only before the call.
    pub(crate) arguments: [u64; 3],
    pub(crate) result: i64,
}

/// Returns whether this process is the child of `test`. If so, it is traced from now on.
pub(crate) fn is_child(test: &str) -> bool {
    let is_child = std::env::var(CHILD).is_ok_and(|child| child == test);
    if is_child {
        let read = std::io::stdin().read_exact(&mut [0]);
        read.expect("the parent signals the start");
    }
    is_child
}

/// Runs `test` in a child with a further environment `variable`, and passes each stop of its threads to
/// `on_stop`. If that returns true before a call, no other thread gets past a stop until the call has
/// returned, so it must not wait for one.
///
/// Returns false, and reports the test as skipped, if tracing is not permitted.
#[expect(
    clippy::zombie_processes,
    reason = "its tracer waits for it, in follow()"
)]
pub(crate) fn trace(test: &str, variable: (&str, &str), on_stop: impl FnMut(Stop) -> bool) -> bool {
    let mut child = Command::new(std::env::current_exe().expect("a test binary"))
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .envs([(CHILD, test), variable])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("the child starts");
    if let Err(error) = seize(&child) {
        let _ = child.kill();
        let _ = child.wait();
        let why = format!("this process may not trace its child: {error}");
        crate::skip::skip("ptrace", why);
        return false;
    }
    let stdin = child.stdin.as_mut().expect("piped");
    stdin.write_all(&[0]).expect("the child reads");
    follow(pid(child.id()), on_stop);
    true
}

fn pid(id: u32) -> Pid {
    Pid::from_raw(id.try_into().expect("a process number"))
}

/// Attaches to all of the child's threads. The kernel attaches later ones automatically.
fn seize(child: &Child) -> Result<(), Errno> {
    let options =
        Options::PTRACE_O_TRACESYSGOOD | Options::PTRACE_O_TRACECLONE | Options::PTRACE_O_EXITKILL;
    let mut taken = BTreeSet::new();
    loop {
        let threads = std::fs::read_dir(format!("/proc/{}/task", child.id()));
        let threads = threads.expect("the child waits for its start");
        let names = threads.map(|thread| thread.expect("a thread").file_name());
        let ids = names.map(|name| name.to_str().and_then(|name| name.parse().ok()));
        let new: Vec<u32> = ids.flatten().filter(|id| !taken.contains(id)).collect();
        if new.is_empty() {
            return Ok(());
        }
        for id in new {
            match ptrace::seize(pid(id), options) {
                Ok(()) => ptrace::interrupt(pid(id))?,
                // Already attached automatically, as the child of a traced thread.
                Err(Errno::EPERM) if !taken.is_empty() => {}
                Err(error) => return Err(error),
            }
            taken.insert(id);
        }
    }
}

/// Reports the stops of the child until it exits.
fn follow(child: Pid, mut on_stop: impl FnMut(Stop) -> bool) {
    let mut alone = None;
    loop {
        // Do not reap the children of other test threads.
        let any = WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD;
        match waitpid(alone.take(), Some(any)).expect("there is a child") {
            WaitStatus::PtraceSyscall(thread) => {
                alone = stopped_at(thread)
                    .is_some_and(&mut on_stop)
                    .then_some(thread);
                resume(thread, None);
            }
            WaitStatus::PtraceEvent(thread, ..) => resume(thread, None),
            WaitStatus::Stopped(thread, signal) => resume(thread, Some(signal)),
            WaitStatus::Exited(thread, code) if thread == child => {
                return assert_eq!(code, 0, "the child failed: its output is above");
            }
            WaitStatus::Signaled(thread, signal, _) if thread == child => {
                panic!("the child was killed by {signal}");
            }
            _ => {}
        }
    }
}

fn resume(thread: Pid, signal: Option<Signal>) {
    match ptrace::syscall(thread, signal) {
        Ok(()) | Err(Errno::ESRCH) => {}
        Err(error) => panic!("cannot resume thread {thread}: {error}"),
    }
}

#[cfg(target_arch = "x86_64")]
fn stopped_at(thread: Pid) -> Option<Stop> {
    let registers = ptrace::getregs(thread).ok()?;
    Some(Stop {
        thread,
        number: registers.orig_rax.cast_signed(),
        arguments: [registers.rdi, registers.rsi, registers.rdx],
        result: registers.rax.cast_signed(),
    })
}

#[cfg(target_arch = "aarch64")]
fn stopped_at(thread: Pid) -> Option<Stop> {
    let x = ptrace::getregs(thread).ok()?.regs;
    Some(Stop {
        thread,
        number: x[8].cast_signed(),
        arguments: [x[0], x[1], x[2]],
        // On entry x0 is still an argument. The kernel tells a tracer of that by clearing x7.
        result: if x[7] == 0 {
            BEFORE
        } else {
            x[0].cast_signed()
        },
    })
}
