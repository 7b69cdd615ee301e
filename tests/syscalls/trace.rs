//! Counts the system calls of a child.

use nix::libc;

use crate::calls::Calls;
use crate::ptrace::{BEFORE, is_child, trace};

const AGAIN: i64 = -(libc::EAGAIN as i64);

/// Starts or stops counting by issuing an otherwise unused system call.
pub(crate) fn mark() {
    let _ = std::os::unix::process::parent_id();
}

/// In the child, runs `work` under the tracer and returns `None`. In the parent, returns the calls
/// between the two marks, or `None` if tracing is not permitted.
pub(crate) fn traced(test: &str, work: impl FnOnce()) -> Option<Calls> {
    count(test, work, true)
}

/// Like [`traced`], for the calls of the thread that sets the marks.
#[allow(dead_code, reason = "the benchmark does not use it")]
pub(crate) fn traced_thread(test: &str, work: impl FnOnce()) -> Option<Calls> {
    count(test, work, false)
}

fn count(test: &str, work: impl FnOnce(), has_all_threads: bool) -> Option<Calls> {
    if is_child(test) {
        work();
        return None;
    }
    // Pools may grow in any round. Heap padding keeps that from causing system calls;
    // `zero_alloc` checks separately that messages do not allocate.
    let padding = (4 << 20).to_string();
    let (mut round, mut counting) = (None::<Calls>, None);
    let is_traced = trace(test, ("MALLOC_TOP_PAD_", &padding), |stop| {
        match (
            stop.number,
            stop.result,
            round
                .as_mut()
                .filter(|_| counting.is_some_and(|it| has_all_threads || it == stop.thread)),
        ) {
            (libc::SYS_getppid, BEFORE, Some(_)) => counting = None,
            (libc::SYS_getppid, BEFORE, None) => {
                (round, counting) = (Some(Calls::default()), Some(stop.thread))
            }
            (libc::SYS_futex, AGAIN, Some(calls)) => calls.overtaken += 1,
            (number, BEFORE, Some(calls)) => calls.note(number),
            _ => {}
        }
        false
    });
    is_traced.then(|| {
        let calls = round.expect("the child set its marks");
        println!("{test}: {calls}");
        calls
    })
}
