//! Counts the system calls of a child by ptrace, which needs no privilege for one's own children.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};

use nix::errno::Errno;
use nix::libc;
use nix::sys::ptrace::{self, Options};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::calls::Calls;

/// Set to the name of its test in the child's environment.
const CHILD: &str = "PELTON_SYSCALLS_CHILD";

/// Starts or stops counting by issuing an otherwise unused system call.
pub(crate) fn mark() {
    let _ = std::os::unix::process::parent_id();
}

/// In the child, runs `work` under the tracer and returns `None`. In the parent, returns the calls
/// between the two marks, or `None` if tracing is not permitted.
pub(crate) fn traced(test: &str, work: impl FnOnce()) -> Option<Calls> {
    if std::env::var(CHILD).is_ok_and(|child| child == test) {
        let read = std::io::stdin().read_exact(&mut [0]);
        read.expect("the parent signals the start");
        work();
        return None;
    }
    match count(test) {
        Ok(mut rounds) => {
            let calls = rounds.pop().expect("the child set its marks");
            println!("{test}: {calls}");
            Some(calls)
        }
        Err(why) => {
            crate::skip::skip("ptrace", why);
            None
        }
    }
}

#[expect(
    clippy::zombie_processes,
    reason = "its tracer waits for it, in follow()"
)]
fn count(test: &str) -> Result<Vec<Calls>, String> {
    let mut child = Command::new(std::env::current_exe().expect("a test binary"))
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .env(CHILD, test)
        // Pools may grow in any round. Heap padding keeps that from causing system calls;
        // `zero_alloc` checks separately that messages do not allocate.
        .env("MALLOC_TOP_PAD_", (4 << 20).to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("the child starts");
    if let Err(error) = seize(&child) {
        let _ = child.kill();
        let _ = child.wait();
        return Err(format!("this process may not trace its child: {error}"));
    }
    let stdin = child.stdin.as_mut().expect("piped");
    stdin.write_all(&[0]).expect("the child reads");
    Ok(follow(pid(child.id())))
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

/// Counts system calls until the child exits.
fn follow(child: Pid) -> Vec<Calls> {
    let mut rounds: Vec<Calls> = Vec::new();
    let mut counting = false;
    loop {
        // Do not reap the children of other test threads.
        let any = WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD;
        let (thread, signal) = match waitpid(None, Some(any)).expect("there is a child") {
            WaitStatus::PtraceSyscall(thread) => {
                match stopped_at(thread) {
                    Some((libc::SYS_getppid, BEFORE)) if counting => counting = false,
                    Some((libc::SYS_getppid, BEFORE)) => {
                        counting = true;
                        rounds.push(Calls::default());
                    }
                    Some((libc::SYS_futex, AGAIN)) if counting => {
                        rounds.last_mut().expect("a round").overtaken += 1;
                    }
                    Some((number, BEFORE)) if counting => {
                        rounds.last_mut().expect("a round").note(number);
                    }
                    _ => {}
                }
                (thread, None)
            }
            WaitStatus::PtraceEvent(thread, ..) => (thread, None),
            WaitStatus::Stopped(thread, signal) => (thread, Some(signal)),
            WaitStatus::Exited(thread, code) if thread == child => {
                assert_eq!(code, 0, "the child failed: its output is above");
                return rounds;
            }
            WaitStatus::Signaled(thread, signal, _) if thread == child => {
                panic!("the child was killed by {signal}");
            }
            _ => continue,
        };
        match ptrace::syscall(thread, signal) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => panic!("cannot resume thread {thread}: {error}"),
        }
    }
}

/// The result register on system call entry. No traced call returns this value.
const BEFORE: i64 = -(libc::ENOSYS as i64);
const AGAIN: i64 = -(libc::EAGAIN as i64);

/// Returns the number and result of the system call at which the thread stopped.
#[cfg(target_arch = "x86_64")]
fn stopped_at(thread: Pid) -> Option<(i64, i64)> {
    let registers = ptrace::getregs(thread).ok()?;
    Some((
        registers.orig_rax.cast_signed(),
        registers.rax.cast_signed(),
    ))
}

#[cfg(target_arch = "aarch64")]
fn stopped_at(thread: Pid) -> Option<(i64, i64)> {
    let x = ptrace::getregs(thread).ok()?.regs.map(u64::cast_signed);
    // On entry x0 is still an argument. The kernel tells a tracer of that by clearing x7.
    Some((x[8], if x[7] == 0 { BEFORE } else { x[0] }))
}
