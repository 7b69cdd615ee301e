//! Tests that need a process to themselves, because they fork, or measure its memory or its
//! threads.
//!
//! Each test starts this program again for itself alone, so they can share one build.

mod atomic_bank;
#[path = "../../../../tests/bank.rs"]
mod bank;
#[path = "../../../../tests/failed.rs"]
mod failed;
#[path = "../../../../tests/first_message.rs"]
mod first_message;
mod fork;
mod guest;
mod idle_memory;
mod job_memory;
#[path = "../../../../tests/mappable.rs"]
mod mappable;
mod memory_limit;
mod page_faults;
mod sender_memory;
#[path = "../../../../tests/skip.rs"]
mod skip;
#[path = "../../../../tests/snapshot.rs"]
mod snapshot;
#[path = "../../../../tests/spooling.rs"]
mod spooling;
mod spools;
#[path = "../../../../tests/volume.rs"]
mod volume;
mod zero_alloc;

use std::io::Write;
use std::process::Command;

use pelton_sys::alloc::Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting::new();

/// Returns the arguments with which this program runs only the calling test.
fn only_this_test() -> [String; 4] {
    let thread = std::thread::current();
    let name = thread.name().expect("the harness names a test's thread");
    assert!(name.contains("::"), "{name} is not the name of a test");
    // With several threads, the harness allocates to report a test that has been running for a
    // minute.
    ["--exact", name, "--nocapture", "--test-threads=1"].map(String::from)
}

/// Runs `test` in a new process, in which no other test runs.
fn in_own_process(test: impl FnOnce()) {
    const IS_CHILD: &str = "PELTON_TEST_IS_CHILD";
    if std::env::var_os(IS_CHILD).is_some() {
        return test();
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child
        .args(only_this_test())
        .env(IS_CHILD, "1")
        .output()
        .unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    print!("{stdout}");
    // A skip must be seen although the test passes, and the harness would hide `eprint!`.
    let skips = stderr
        .split_inclusive('\n')
        .filter(|it| it.starts_with("skipped: "));
    std::io::stderr()
        .write_all(String::from_iter(skips).as_bytes())
        .unwrap();
    let has_passed = output.status.success() && stdout.contains("ok. 1 passed");
    assert!(has_passed, "{}\n{stderr}", output.status);
}
