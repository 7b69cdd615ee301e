//! Named threads, identifiable in `perf`, `top` and core dumps.

use std::io;
use std::thread::{Builder, JoinHandle};

/// Starts a thread called `name` (the kernel keeps the first 15 bytes).
///
/// # Errors
/// If the thread cannot be spawned.
pub fn spawn_named<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    Builder::new().name(name.to_owned()).spawn(body)
}
