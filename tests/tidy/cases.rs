//! Checks that every case in `tests/CASES.md` has a test.

use crate::{expect_none, read, root, sources};

const TABLE: &str = "tests/CASES.md";

/// Returns each case id with the folders that must test it.
fn rows() -> Vec<(String, Vec<String>)> {
    let table = read(root().join(TABLE)).text;
    let rows: Vec<_> = table.lines().filter_map(row).collect();
    assert!(rows.len() > 50, "{TABLE} has {} rows", rows.len());
    rows
}

fn row(line: &str) -> Option<(String, Vec<String>)> {
    let mut cells = line.strip_prefix("| ")?.split(" | ");
    let id = cells.next()?;
    let is_id = id.contains('-')
        && id
            .chars()
            .all(|c| c.is_ascii_uppercase() || "-0123456789".contains(c));
    let folders = cells.last()?.split('`').skip(1).step_by(2);
    is_id.then(|| (id.to_owned(), folders.map(str::to_owned).collect()))
}

/// Returns `true` if `text` has a test whose name contains `id`.
fn has_test(text: &str, id: &str) -> bool {
    let name = id.to_lowercase().replace('-', "_");
    let tests = text.split("#[test]\n").skip(1);
    tests
        .filter_map(|test| test.split("fn ").nth(1)?.split('(').next())
        .any(|test| test.contains(&name))
}

#[test]
fn every_case_has_the_tests_that_its_row_names() {
    let sources = sources();
    let mut findings = Vec::new();
    for (id, folders) in rows() {
        if folders.is_empty() {
            findings.push(format!("{id} names no folder"));
        }
        for folder in folders {
            let mut inside = sources
                .iter()
                .filter(|source| source.path.starts_with(&folder));
            if !inside.any(|source| has_test(&source.text, &id)) {
                findings.push(format!("{id}: no test of that name in {folder}"));
            }
        }
    }
    expect_none(&findings, "tests/CASES.md refers to missing tests:");
}

#[test]
fn parser_matches_only_tests_and_case_rows() {
    let id = "A-CASE";
    assert!(has_test("#[test]\nfn a_case_of_two() {}", id));
    assert!(has_test("#[test]\n#[ignore]\npub fn it_is_a_case() {}", id));
    assert!(!has_test("fn a_case() {}", id));
    assert!(!has_test("// fn a_case\n#[test]\nfn other() {}", id));
    assert_eq!(row("| case | what | tests in |"), None);
    assert_eq!(
        row("| A-CASE | what | `a.rs`, `b.rs` |"),
        Some((id.to_owned(), vec!["a.rs".to_owned(), "b.rs".to_owned()]))
    );
}
