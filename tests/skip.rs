//! Reports a test that cannot run on this host. Test binaries include this file with `#[path]`.

use std::fmt::Display;
use std::io::Write;

const ALLOWED: &str = include_str!("allowed-skips.txt");

/// Records that the calling test is skipped because `requirement` is missing.
///
/// # Panics
/// Under `CI=true`, unless `requirement` is a line of `tests/allowed-skips.txt`.
#[track_caller]
pub(crate) fn skip(requirement: &str, reason: impl Display) {
    let in_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    assert!(
        !in_ci || ALLOWED.lines().any(|line| line == requirement),
        "CI=true requires {requirement} (see tests/allowed-skips.txt): {reason}"
    );
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("test");
    // The harness would hide `eprintln!` output of a passing test.
    let _ = writeln!(
        std::io::stderr(),
        "skipped: {test} requires {requirement}: {reason}"
    );
}
