//! A test that only prints that it was skipped would pass unnoticed in CI.

use crate::{expect_none, sources};

#[test]
fn skipped_tests_use_the_skip_function() {
    let findings: Vec<_> = sources()
        .into_iter()
        .filter(|source| source.text.contains("println!(\"skipped"))
        .map(|source| source.path)
        .collect();
    expect_none(&findings, "call `skip` from tests/skip.rs:");
}
