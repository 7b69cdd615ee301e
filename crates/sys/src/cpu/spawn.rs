//! Starts threads that do not inherit the pinning or the signals of the thread that starts them.

use std::io;
use std::thread::{Builder, JoinHandle};

use crate::cpu::process::unpin;
use crate::cpu::signals::{block_signals, with_signals_blocked};

/// Starts a thread called `name` (the kernel keeps the first 15 bytes). It blocks asynchronous
/// signals, and runs on [the CPUs of the process](crate::cpus_allowed) even if the caller is pinned.
///
/// # Errors
/// If the thread cannot be spawned.
pub fn spawn_named<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    start_threads(|prepare| {
        Builder::new().name(name.to_owned()).spawn(move || {
            prepare();
            body()
        })
    })
}

/// Like [`spawn_named`], for threads that `start` creates in another way, such as those of a
/// runtime. Each of them must first call the function that `start` receives.
pub fn start_threads<T>(start: impl FnOnce(fn()) -> T) -> T {
    let prepare = || {
        // A runtime may add threads later, from a thread of the program.
        block_signals();
        unpin();
    };
    with_signals_blocked(|| start(prepare))
}
