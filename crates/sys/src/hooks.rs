//! Thread-local test hooks that script system call results and record file operations.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::path::Path;

thread_local! {
    /// Error numbers that the next enters of this thread's ring answer.
    static ENTERS: RefCell<VecDeque<i32>> = const { RefCell::new(VecDeque::new()) };
    /// What files and directories of this thread went through, while it is recorded.
    static EFFECTS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
    /// What the next inline writes of this thread do: so many bytes at most, or an error number.
    static WRITES: RefCell<VecDeque<Result<usize, i32>>> = const { RefCell::new(VecDeque::new()) };
}

/// Sets what the next inline writes of this thread do.
pub(crate) fn script_writes(script: impl IntoIterator<Item = Result<usize, i32>>) {
    WRITES.with_borrow_mut(|writes| {
        writes.clear();
        writes.extend(script);
    });
}

pub(crate) fn next_write() -> Option<Result<usize, i32>> {
    WRITES.with_borrow_mut(VecDeque::pop_front)
}

/// Sets the error numbers that the next enters of this thread's ring answer.
pub(crate) fn script_enters(script: impl IntoIterator<Item = i32>) {
    ENTERS.with_borrow_mut(|enters| enters.extend(script));
}

pub(crate) fn next_enter() -> Option<i32> {
    ENTERS.with_borrow_mut(VecDeque::pop_front)
}

/// Notes an effect on the disk, if this thread is recorded.
pub(crate) fn effect(what: &str, path: &Path) {
    EFFECTS.with_borrow_mut(|effects| {
        if let Some(effects) = effects {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            effects.push(format!("{what} {name}"));
        }
    });
}

/// The effects of `run` on this thread, in order.
pub(crate) fn recorded(run: impl FnOnce()) -> Vec<String> {
    EFFECTS.set(Some(Vec::new()));
    run();
    EFFECTS.take().unwrap_or_default()
}
