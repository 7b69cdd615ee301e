//! Thread-local test hooks that script system call results and record file operations.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::path::Path;

thread_local! {
    /// Errors for the next calls to `io_uring_enter`.
    static ENTERS: RefCell<VecDeque<i32>> = const { RefCell::new(VecDeque::new()) };
    /// File operations, while recording is on.
    static EFFECTS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
    /// A byte limit or errno for each of the next inline writes.
    static WRITES: RefCell<VecDeque<Result<usize, i32>>> = const { RefCell::new(VecDeque::new()) };
}

/// Scripts the results of this thread's next inline writes.
pub(crate) fn script_writes(script: impl IntoIterator<Item = Result<usize, i32>>) {
    WRITES.with_borrow_mut(|writes| {
        writes.clear();
        writes.extend(script);
    });
}

pub(crate) fn next_write() -> Option<Result<usize, i32>> {
    WRITES.with_borrow_mut(VecDeque::pop_front)
}

/// Fails this thread's next calls to `io_uring_enter` with these errors.
pub(crate) fn script_enters(script: impl IntoIterator<Item = i32>) {
    ENTERS.with_borrow_mut(|enters| enters.extend(script));
}

pub(crate) fn next_enter() -> Option<i32> {
    ENTERS.with_borrow_mut(VecDeque::pop_front)
}

/// Records a file operation if recording is on.
pub(crate) fn record_effect(what: &str, path: &Path) {
    EFFECTS.with_borrow_mut(|effects| {
        if let Some(effects) = effects {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            effects.push(format!("{what} {name}"));
        }
    });
}

/// Returns the file operations that `run` performs on this thread, in order.
pub(crate) fn recorded(run: impl FnOnce()) -> Vec<String> {
    EFFECTS.set(Some(Vec::new()));
    run();
    EFFECTS.take().unwrap_or_default()
}
