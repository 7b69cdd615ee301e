//! Runs faulty variants of a loom model. Crates include this file with `#[path]`.

use std::fmt::Debug;
use std::process::Command;

/// Passes the index of a case to the child.
const VARIABLE: &str = "PELTON_LOOM_MUTANT";

/// Checks that `run` fails for each case with the error that `expected` returns, or passes if that
/// is `None`.
///
/// Loom may abort on a failure, so each case runs in a child process, which executes the calling
/// test again. `test` is its full name.
pub(crate) fn check_each<C: Copy + Debug>(
    test: &str,
    cases: &[C],
    expected: impl Fn(C) -> Option<&'static str>,
    run: impl FnOnce(C),
) {
    if let Ok(index) = std::env::var(VARIABLE) {
        return run(cases[index.parse::<usize>().unwrap()]);
    }
    for (index, &case) in cases.iter().enumerate() {
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", test, "--nocapture"])
            .env(VARIABLE, index.to_string())
            .output()
            .unwrap();
        let error = expected(case);
        let stderr = String::from_utf8_lossy(&child.stderr);
        assert!(
            child.status.success() == error.is_none() && stderr.contains(error.unwrap_or("")),
            "{case:?} should give {error:?}; child stderr:\n{stderr}"
        );
    }
}
